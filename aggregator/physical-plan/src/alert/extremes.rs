//! Learns the range of a group's past values, without assuming a distribution.
//!
//! Three signals each have a minimum and a maximum for each of the last 28 days:
//!
//! - the value, which finds spikes and outages;
//! - its moving average, which finds a lasting shift between the extremes;
//! - the moving average of its difference from the hour's profile, which finds a shift that is
//!   unusual only for the time of day.
//!
//! The band contains the values that keep all three signals within their ranges, plus a margin. The
//! margin is wider while the history is short, since new extremes are common then. An excursion
//! outside the band widens the ranges only once it has ended or lasted for hours, so that its alert
//! keeps firing.
//!
//! The constants were chosen on half of the series of `benches/anomalies`. A group takes 1.6 KB.

use std::collections::VecDeque;

use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_signed, put_unsigned};

use super::baseline::{Band, Forecast};

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
const DAYS: i64 = 28;
pub(super) const MEMORY_MS: i64 = DAYS * DAY_MS;
pub(super) const LEARNING_MS: i64 = DAY_MS;
/// The minimum number of windows to learn from, since long windows give too few values in a day.
const LEARNING_WINDOWS: u32 = 12;
/// An excursion that has lasted this long is the new normal.
const EXCURSION_MS_MAX: i64 = 6 * HOUR_MS;
/// The band's margin at the default sensitivity, as a fraction of the range. `YOUNG_MARGIN`,
/// divided by the baseline's age in days, is added to it.
const MARGIN: f64 = 0.015;
const YOUNG_MARGIN: f64 = 0.2;
/// The weight of the latest day in the hourly profile's moving average.
const PROFILE_WEIGHT: f64 = 0.3;
/// For each signal: the number of windows that it averages, its margin multiplier, and the days of
/// history that it needs.
const SIGNALS: [(f64, f64, i64); 3] = [(1.0, 1.0, 1), (12.0, 1.0, 1), (24.0, 2.0, 2)];

/// The minimum and the maximum of each signal.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Ranges([[f64; 2]; 3]);

impl Default for Ranges {
    fn default() -> Ranges {
        Ranges([[f64::INFINITY, f64::NEG_INFINITY]; 3])
    }
}

impl Ranges {
    fn with(mut self, other: Ranges) -> Ranges {
        for ([low, high], [other_low, other_high]) in self.0.iter_mut().zip(other.0) {
            (*low, *high) = (low.min(other_low), high.max(other_high));
        }
        self
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Extremes {
    /// The starts of the first and of the last window.
    begun_ms: i64,
    last_ms: i64,
    windows: u32,
    signals: [f64; 3],
    /// The ranges of each day, with its number since 1970, oldest first.
    days: VecDeque<(i64, Ranges)>,
    /// The start time and the ranges of the current excursion outside the band, if any.
    excursion: Option<(i64, Ranges)>,
    /// The moving average of the mean value in each hour of the day, in UTC.
    profile: [Option<f64>; 24],
    /// The mean and the number of the values in the hour of the last window.
    hour: (f64, u32),
}

fn hour_of_day(time_ms: i64) -> usize {
    (time_ms.rem_euclid(DAY_MS) / HOUR_MS) as usize
}

impl Extremes {
    /// Builds a baseline from the bands of another model, which must be in time order.
    pub fn of_bands(bands: impl Iterator<Item = (i64, Band)>) -> Extremes {
        let mut extremes = Extremes::default();
        for (at_ms, band) in bands {
            if extremes.windows == 0 {
                extremes.begun_ms = at_ms;
            }
            let (range, usual) = ([band.lower, band.upper], band.usual);
            (extremes.last_ms, extremes.signals) = (at_ms, [usual, usual, 0.0]);
            extremes.windows += 1;
            extremes.profile[hour_of_day(at_ms)] = Some(usual);
            extremes.widen(at_ms, Ranges([range, range, range.map(|it| it - usual)]));
        }
        extremes
    }

    /// The forecast for a window. The moving averages narrow its band only if the window is later
    /// than the last one learned.
    pub fn forecast(&self, window: Window, sensitivity: f64) -> Forecast {
        let at_ms = window.start();
        let left_ms = match self.windows {
            0 => LEARNING_MS,
            _ => (self.begun_ms.saturating_add(LEARNING_MS)).saturating_sub(at_ms),
        };
        if left_ms > 0 || self.windows < LEARNING_WINDOWS {
            let step_ms =
                self.last_ms.saturating_sub(self.begun_ms) / i64::from(self.windows.max(2) - 1);
            let windows_left = i64::from(LEARNING_WINDOWS.saturating_sub(self.windows));
            let left_ms = left_ms.max(windows_left.saturating_mul(step_ms));
            return Forecast::Learning { left_ms };
        }
        let first_day = at_ms.max(self.last_ms).div_euclid(DAY_MS) - DAYS;
        let days = self.days.iter().filter(|(day, _)| *day > first_day);
        let ranges = days.fold(Ranges::default(), |all, (_, it)| all.with(*it));
        let age_days = at_ms.saturating_sub(self.begun_ms) as f64 / DAY_MS as f64;
        let margin = (MARGIN + YOUNG_MARGIN / age_days.max(1.0)) * sensitivity / 3.0;
        let of_hour = self.profile[hour_of_day(at_ms)];
        let mut band: Option<[f64; 2]> = None;
        for (at, (windows, factor, days_min)) in SIGNALS.into_iter().enumerate() {
            let ([low, high], signal) = (ranges.0[at], self.signals[at]);
            let offset = [Some(0.0), Some(0.0), of_hour][at];
            let is_known = low <= high && age_days >= days_min as f64;
            let Some(offset) = offset.filter(|_| is_known && (at == 0 || at_ms > self.last_ms))
            else {
                continue;
            };
            // The second term keeps a constant series inside its band despite rounding errors.
            let width = (high - low) * margin * factor + 1e-9 * self.signals[0].abs();
            // Solve for the values that would move the moving average to the ends of its range.
            let [lower, upper] =
                [low - width, high + width].map(|it| offset + signal + (it - signal) * windows);
            band = Some(band.map_or([lower, upper], |[least, most]| {
                [lower, upper].map(|it| it.max(least).min(most))
            }));
        }
        band.map_or(Forecast::Sparse, |[lower, upper]| {
            let usual = of_hour.unwrap_or(self.signals[1]);
            Forecast::Band(Band {
                usual,
                lower,
                upper,
            })
        })
    }

    /// Learns the value of the next window.
    pub fn learn(&mut self, window: Window, value: f64, sensitivity: f64) {
        // Ignore values so large that differences between them could overflow.
        if !(value * 4.0).is_finite() {
            return;
        }
        let at_ms = window.start();
        let is_unusual = matches!(self.forecast(window, sensitivity),
            Forecast::Band(band) if value < band.lower || value > band.upper);
        if self.windows == 0 {
            self.begun_ms = at_ms;
        }
        self.add_to_profile(at_ms, value);
        (self.last_ms, self.windows) = (at_ms, self.windows.saturating_add(1));
        let residual = self.profile[hour_of_day(at_ms)].map(|usual| value - usual);
        let mut ranges = Ranges::default();
        for (at, input) in [Some(value), Some(value), residual].into_iter().enumerate() {
            let (windows, signal) = (SIGNALS[at].0, &mut self.signals[at]);
            if let Some(input) = input {
                *signal += (input - *signal) / windows.min(self.windows.into());
            }
            // Skip the average of the first few values, which varies more than later averages.
            if f64::from(self.windows) > windows / 2.0 {
                ranges.0[at] = [*signal; 2];
            }
        }
        let (since_ms, earlier) = self.excursion.take().unwrap_or((at_ms, ranges));
        ranges = ranges.with(earlier);
        self.excursion = is_unusual.then_some((since_ms, ranges));
        if !is_unusual || at_ms.saturating_sub(since_ms) >= EXCURSION_MS_MAX {
            self.widen(at_ms, ranges);
        }
    }

    fn add_to_profile(&mut self, at_ms: i64, value: f64) {
        if at_ms.div_euclid(HOUR_MS) != self.last_ms.div_euclid(HOUR_MS)
            && let (mean, 1..) = std::mem::take(&mut self.hour)
        {
            let usual = self.profile[hour_of_day(self.last_ms)].get_or_insert(mean);
            *usual += PROFILE_WEIGHT * (mean - *usual);
        }
        let (mean, count) = &mut self.hour;
        *count = count.saturating_add(1);
        *mean += (value - *mean) / f64::from(*count);
    }

    fn widen(&mut self, at_ms: i64, ranges: Ranges) {
        let today = at_ms.div_euclid(DAY_MS);
        self.days.retain(|(day, _)| *day > today - DAYS);
        match self.days.back_mut() {
            Some((day, known)) if *day >= today => *known = known.with(ranges),
            _ => self.days.push_back((today, ranges)),
        }
    }

    /// The approximate memory usage, in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<Extremes>() + self.days.len() * size_of::<(i64, Ranges)>()
    }

    /// ```text
    /// begun, last signed | windows unsigned | signals: 3 times f64
    /// | days: count, each: day signed, ranges: 6 times f64
    /// | has excursion u8, and then since signed, ranges
    /// | profile: 24 times f64, NaN if unknown | hour: mean f64, count unsigned
    /// ```
    ///
    /// Fixed-width numbers are little-endian.
    pub fn save(&self, out: &mut Vec<u8>) {
        let put_all = |out: &mut Vec<u8>, numbers: &[f64]| {
            out.extend(numbers.iter().flat_map(|it| it.to_le_bytes()));
        };
        let put_ranges = |out: &mut Vec<u8>, (time, ranges): &(i64, Ranges)| {
            put_signed(out, *time);
            put_all(out, ranges.0.as_flattened());
        };
        put_signed(out, self.begun_ms);
        put_signed(out, self.last_ms);
        put_unsigned(out, self.windows.into());
        put_all(out, &self.signals);
        put_unsigned(out, self.days.len() as u64);
        self.days.iter().for_each(|it| put_ranges(out, it));
        put_bool(out, self.excursion.is_some());
        self.excursion.iter().for_each(|it| put_ranges(out, it));
        put_all(out, &self.profile.map(|it| it.unwrap_or(f64::NAN)));
        put_all(out, &[self.hour.0]);
        put_unsigned(out, self.hour.1.into());
    }

    pub fn restore(reader: &mut Reader<'_>) -> Result<Extremes, CodecError> {
        let ranges = |reader: &mut Reader<'_>| -> Result<(i64, Ranges), CodecError> {
            let time = reader.signed()?;
            Ok((
                time,
                Ranges([floats(reader)?, floats(reader)?, floats(reader)?]),
            ))
        };
        Ok(Extremes {
            begun_ms: reader.signed()?,
            last_ms: reader.signed()?,
            windows: reader.unsigned32()?,
            signals: floats(reader)?,
            days: (0..reader.count()?)
                .map(|_| ranges(reader))
                .collect::<Result<_, _>>()?,
            excursion: reader.bool()?.then(|| ranges(reader)).transpose()?,
            profile: floats(reader)?.map(|it| (!it.is_nan()).then_some(it)),
            hour: (floats::<1>(reader)?[0], reader.unsigned32()?),
        })
    }
}

fn floats<const N: usize>(reader: &mut Reader<'_>) -> Result<[f64; N], CodecError> {
    let mut numbers = [0.0; N];
    let (chunks, _) = reader.exact(N * size_of::<f64>())?.as_chunks();
    for (number, bytes) in numbers.iter_mut().zip(chunks) {
        *number = f64::from_le_bytes(*bytes);
    }
    Ok(numbers)
}
