//! The baseline that an anomaly rule learns for a group: its `extremes`, or its `seasonal` medians
//! if the rule has a season.

use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader};

use super::extremes::{self, Extremes};
use super::seasonal::{Season, Seasonal};
use crate::canonical::Canonical;

const WEEK_MS: i64 = 7 * 86_400_000;

/// The predicted value at a time, and the band of normal values around it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Forecast {
    /// The baseline is still learning, and will have a band in `left_ms`.
    Learning {
        left_ms: i64,
    },
    /// Most windows at this time are empty, so there is no band to compare a window with.
    Sparse,
    Band(Band),
}

/// A predicted value, and the bounds within which a window's value is not an anomaly.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Band {
    pub usual: f64,
    pub lower: f64,
    pub upper: f64,
}

/// The kind of baseline that an anomaly rule learns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Model {
    Extremes,
    Seasonal(Season),
}

#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "the larger one is the default")]
pub(super) enum Baseline {
    Extremes(Extremes),
    Seasonal(Seasonal),
}

impl Model {
    /// The model for a rule's season, if it has one. `None` if the season has too few windows.
    pub fn new(season_ms: Option<i64>, window_ms: i64) -> Option<Model> {
        season_ms.map_or(Some(Model::Extremes), |season_ms| {
            Season::new(season_ms, window_ms).map(Model::Seasonal)
        })
    }

    /// A seasonal model of one week. Window lengths are capped at a quarter of a week.
    pub fn weekly(window_ms: i64) -> Model {
        let season = Season::new(WEEK_MS, window_ms.min(WEEK_MS / 4));
        season.map_or(Model::Extremes, Model::Seasonal)
    }

    /// The learning period: how much history a series needs before it has a band.
    pub fn learning_ms(&self) -> i64 {
        match self {
            Model::Extremes => extremes::LEARNING_MS,
            Model::Seasonal(season) => season.learning_ms(),
        }
    }

    /// How long a value affects the forecast.
    pub fn memory_ms(&self) -> i64 {
        match self {
            Model::Extremes => extremes::MEMORY_MS,
            Model::Seasonal(season) => season.memory_ms(),
        }
    }

    /// The longest gap in the data after which a baseline is still useful.
    pub fn pause_ms(&self) -> i64 {
        match self {
            Model::Extremes => WEEK_MS,
            Model::Seasonal(season) => season.length_ms(),
        }
    }

    pub fn forecast(
        &self,
        baseline: Option<&Baseline>,
        window: Window,
        sensitivity: f64,
    ) -> Forecast {
        match (self, baseline) {
            (Model::Seasonal(season), Some(Baseline::Seasonal(it))) => {
                it.forecast(season, window, sensitivity)
            }
            (_, Some(Baseline::Extremes(it))) => it.forecast(window, sensitivity),
            _ => Forecast::Learning {
                left_ms: self.learning_ms(),
            },
        }
    }
}

impl Canonical for Model {
    fn canonical(&self) -> String {
        match self {
            Model::Extremes => "None".to_owned(),
            Model::Seasonal(season) => format!("{season:?}"),
        }
    }
}

impl Baseline {
    pub fn new(model: &Model) -> Baseline {
        match model {
            Model::Extremes => Baseline::Extremes(Extremes::default()),
            Model::Seasonal(_) => Baseline::Seasonal(Seasonal::default()),
        }
    }

    /// Learns the value of the next window.
    pub fn learn(&mut self, model: &Model, window: Window, value: f64, sensitivity: f64) {
        match (self, model) {
            (Baseline::Extremes(it), _) => it.learn(window, value, sensitivity),
            (Baseline::Seasonal(it), Model::Seasonal(season)) => it.learn(season, window, value),
            (Baseline::Seasonal(_), Model::Extremes) => {}
        }
    }

    /// Converts the baseline when its rule changes models. `None` if it cannot be converted.
    pub fn converted(self, from: &Model, to: &Model) -> Option<Baseline> {
        match (self, from, to) {
            (same, ..) if from == to => Some(same),
            (Baseline::Seasonal(it), Model::Seasonal(season), Model::Extremes) => Some(
                Baseline::Extremes(Extremes::of_bands(it.last_bands(season))),
            ),
            _ => None,
        }
    }

    /// The approximate memory usage, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Baseline::Extremes(it) => it.bytes(),
            Baseline::Seasonal(it) => it.bytes(),
        }
    }

    /// Encoding: a u8 tag (0 none, 1 seasonal, 2 extremes from level 35 on), then the baseline.
    pub fn save(baseline: Option<&Baseline>, out: &mut Vec<u8>) {
        match baseline {
            None => out.push(0),
            Some(Baseline::Seasonal(it)) => {
                out.push(1);
                it.save(out);
            }
            Some(Baseline::Extremes(it)) => {
                out.push(2);
                it.save(out);
            }
        }
    }

    pub fn restore(reader: &mut Reader<'_>) -> Result<Option<Baseline>, CodecError> {
        Ok(match reader.byte()? {
            0 => None,
            1 => Some(Baseline::Seasonal(Seasonal::restore(reader)?)),
            2 => Some(Baseline::Extremes(Extremes::restore(reader)?)),
            other => return Err(reader.unknown(other.into())),
        })
    }
}
