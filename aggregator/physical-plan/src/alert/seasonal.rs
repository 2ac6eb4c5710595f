//! Learns a group's baseline by the time of the week, or of another season.
//!
//! A season is divided into slots; a week has one for each hour. For each slot, the baseline keeps
//! the medians of the last seasons and the variability of the values. The forecast is the median
//! over a slot and its neighbours in all these seasons, interpolated linearly between slots. So a
//! single abnormal hour or week does not distort it.
//!
//! Two more values are learned from past slots: the *level*, by which the last day differs from the
//! same hours in earlier seasons, and the *spread*, the remaining variation between slots. So a
//! growing series stays within its band, and a permanent change becomes normal after half a day.
//!
//! For a series without negative values, the band is symmetric on a square-root scale, since counts
//! and sums vary more upwards than downwards. A slot whose forecast is zero has no band.
//!
//! Numbers are kept in 16 bits. A group takes some 2 KB.

use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_signed, put_unsigned};

use super::baseline::{Band, Forecast};

/// The maximum number of slots in a season: one for each hour of a week.
const SLOTS_MAX: i64 = 168;
const SLOTS_MIN: i64 = 4;
/// How many seasons are remembered.
const SEASONS: usize = 4;
/// The maximum number of windows that are sampled in a slot.
const SAMPLES_MAX: i64 = 32;
const DAY_MS: i64 = 86_400_000;
/// The level is the median over about a day of slots, but at least this many.
const LEVEL_SLOTS_MIN: usize = 6;
/// The minimum width of the band on each side, as a fraction of the forecast value.
const WIDTH_MIN: f64 = 0.2;
/// The spread is a moving average over about this many slots.
const SPREAD_SLOTS: f64 = 128.0;

/// How a season is cut into slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Season {
    length_ms: i64,
    slots: i64,
    /// The sampling interval: one in every `stride` windows is sampled.
    stride: u32,
    level_slots: usize,
}

impl Season {
    /// Divides a season into slots. `window_ms` is the time between the ends of consecutive
    /// windows. Returns `None` if the season has too few windows.
    pub fn new(length_ms: i64, window_ms: i64) -> Option<Season> {
        let slots = (length_ms / window_ms.max(1)).min(SLOTS_MAX);
        if slots < SLOTS_MIN {
            return None;
        }
        let slot_ms = length_ms / slots;
        let windows = slot_ms / window_ms.max(1);
        let stride = (windows + SAMPLES_MAX - 1) / SAMPLES_MAX;
        let a_day = usize::try_from(DAY_MS / slot_ms.max(1)).unwrap_or(usize::MAX);
        Some(Season {
            length_ms,
            slots,
            stride: u32::try_from(stride).unwrap_or(u32::MAX).max(1),
            level_slots: a_day.clamp(LEVEL_SLOTS_MIN, SLOTS_MAX as usize),
        })
    }

    pub fn length_ms(&self) -> i64 {
        self.length_ms
    }

    /// How long a value affects the forecast.
    pub fn memory_ms(&self) -> i64 {
        self.length_ms.saturating_mul(SEASONS as i64 + 1)
    }

    fn slot_ms(&self) -> i64 {
        (self.length_ms / self.slots).max(1)
    }

    /// The learning period before a series has a band: one season, plus half of the period over
    /// which the level is computed.
    pub fn learning_ms(&self) -> i64 {
        let level_ms = self.slot_ms() * self.level_slots as i64;
        self.length_ms.saturating_add(level_ms / 2)
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Seasonal {
    /// The start time of the first window learned.
    begun_ms: Option<i64>,
    slots: Vec<Slot>,
    /// True once a value was negative. The level is then an offset instead of a factor.
    is_signed: bool,
    /// True once a value had a fraction, which shows that the values are not counts.
    has_fractions: bool,
    /// The levels of the last slots.
    levels: Vec<Short>,
    level: f32,
    spread: f32,
    /// The number of slots that have contributed to `spread`.
    spread_slots: u32,
    now: Now,
}

#[derive(Debug, Clone, Copy)]
struct Slot {
    /// The medians of the last seasons, with the latest one first.
    medians: [Short; SEASONS],
    scatter: Short,
}

/// The slot that has not ended yet.
#[derive(Debug, Clone, Default)]
struct Now {
    /// The slot's number, counted from the Unix epoch.
    number: i64,
    windows: u32,
    last: Option<f32>,
    values: Vec<f32>,
    /// The absolute difference between each sampled value and the previous window's value.
    steps: Vec<f32>,
}

/// The upper 16 bits of an `f32`, with two to three significant digits. NaN means no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Short(u16);

impl Short {
    const NONE: Short = Short(0x7fc0);

    fn of(number: f64) -> Short {
        let bits = (number as f32).to_bits();
        // Rounds to the nearest. Numbers near the end of the range become infinite.
        Short((bits.saturating_add(0x8000) >> 16) as u16)
    }

    fn get(self) -> Option<f64> {
        let number = f32::from_bits(u32::from(self.0) << 16);
        number.is_finite().then_some(f64::from(number))
    }
}

fn short(reader: &mut Reader<'_>) -> Result<Short, CodecError> {
    let [low, high] = [reader.byte()?, reader.byte()?];
    Ok(Short(u16::from_le_bytes([low, high])))
}

fn float(reader: &mut Reader<'_>) -> Result<f32, CodecError> {
    let mut bytes = [0; 4];
    bytes.copy_from_slice(reader.exact(4)?);
    Ok(f32::from_le_bytes(bytes))
}

/// Sorts `numbers` and returns their median, or `None` if there are none.
fn median(numbers: &mut [f64]) -> Option<f64> {
    numbers.sort_unstable_by(f64::total_cmp);
    let last = numbers.len().checked_sub(1)?;
    Some((numbers[last / 2] + numbers[numbers.len() / 2]) / 2.0)
}

impl Seasonal {
    /// The forecast for a window, with a band of `sensitivity` standard deviations on each side.
    pub fn forecast(&self, season: &Season, window: Window, sensitivity: f64) -> Forecast {
        let learning_ms = season.learning_ms();
        let Some(begun_ms) = self.begun_ms else {
            return Forecast::Learning {
                left_ms: learning_ms,
            };
        };
        let left_ms = begun_ms
            .saturating_add(learning_ms)
            .saturating_sub(window.start());
        if left_ms > 0 {
            return Forecast::Learning { left_ms };
        }
        match self.band(season, window.start(), sensitivity) {
            Some(band) => Forecast::Band(band),
            None => Forecast::Sparse,
        }
    }

    /// The start time and the band of each slot in the season that ends with the last window.
    pub fn last_bands(&self, season: &Season) -> impl Iterator<Item = (i64, Band)> {
        let slots = self.now.number.saturating_sub(season.slots - 1)..=self.now.number;
        let starts = slots.map(|slot| slot.saturating_mul(season.slot_ms()));
        starts.filter_map(|at_ms| Some((at_ms, self.band(season, at_ms, 3.0)?)))
    }

    fn band(&self, season: &Season, at_ms: i64, sensitivity: f64) -> Option<Band> {
        let before = self.before(season, at_ms)?;
        let level = f64::from(self.level);
        let usual = match self.is_signed {
            true => before + level,
            false => before * level,
        };
        let scatter = match self.is_signed || self.has_fractions {
            true => self.scatter(season, at_ms),
            // Counts vary by at least their square root through random (Poisson) noise alone.
            false => self.scatter(season, at_ms).max(usual.max(0.0).sqrt()),
        };
        let spread = match self.is_signed {
            true => f64::from(self.spread),
            false => f64::from(self.spread) * usual,
        };
        let width = sensitivity * (scatter * scatter + spread * spread).sqrt();
        let width = width.max(WIDTH_MIN * usual.abs());
        if self.is_signed {
            return Some(Band {
                usual,
                lower: usual - width,
                upper: usual + width,
            });
        }
        let root = usual.sqrt();
        let width = width / (2.0 * root);
        let square = |root: f64| root * root;
        (usual > 0.0).then(|| Band {
            usual,
            lower: square((root - width).max(0.0)),
            upper: square(root + width),
        })
    }

    /// The typical value at this time in earlier seasons, before applying the level. `None` if
    /// unknown.
    fn before(&self, season: &Season, at_ms: i64) -> Option<f64> {
        let slot_ms = season.slot_ms();
        // Interpolate between two slots, taking each median as the value at its slot's middle.
        let from_middle_ms = at_ms.saturating_sub(slot_ms / 2);
        let slot = from_middle_ms.div_euclid(slot_ms);
        let part = from_middle_ms.rem_euclid(slot_ms) as f64 / slot_ms as f64;
        let left = self.median_around(season, slot)?;
        let right = self.median_around(season, slot + 1)?;
        if !self.is_signed && (left <= 0.0 || right <= 0.0) {
            return None;
        }
        Some(left * (1.0 - part) + right * part)
    }

    fn around(&self, season: &Season, slot: i64) -> impl Iterator<Item = &Slot> {
        (slot - 1..=slot + 1).filter_map(|slot| {
            let at = slot.rem_euclid(season.slots);
            self.slots.get(usize::try_from(at).ok()?)
        })
    }

    /// The median over a slot and its two neighbours. Each has equal weight, even if it has data
    /// for one more season. Otherwise the last hour of a shop's day would outweigh the first two of
    /// its night.
    fn median_around(&self, season: &Season, slot: i64) -> Option<f64> {
        let known = |slot: &Slot| slot.medians.into_iter().filter_map(Short::get);
        let counts = self.around(season, slot).map(|slot| known(slot).count());
        let weight = counts.fold(1, |weight: usize, count| {
            let mut multiples = (1..).map(|factor| factor * weight);
            multiples
                .find(|it| it % count.max(1) == 0)
                .unwrap_or(weight)
        });
        let mut medians = Vec::with_capacity(3 * weight);
        for slot in self.around(season, slot) {
            medians.extend(known(slot).cycle().take(weight));
        }
        median(&mut medians)
    }

    fn scatter(&self, season: &Season, at_ms: i64) -> f64 {
        let slot = at_ms.div_euclid(season.slot_ms());
        let around = self.around(season, slot);
        let mut scatters: Vec<f64> = around.filter_map(|slot| slot.scatter.get()).collect();
        median(&mut scatters).unwrap_or(0.0)
    }

    /// Learns the value of the next window.
    pub fn learn(&mut self, season: &Season, window: Window, value: f64) {
        if !value.is_finite() {
            return;
        }
        let number = window.start().div_euclid(season.slot_ms());
        if self.begun_ms.is_none() {
            self.begun_ms = Some(window.start());
            let slot = Slot {
                medians: [Short::NONE; SEASONS],
                scatter: Short::NONE,
            };
            let slots = usize::try_from(season.slots).unwrap_or(0);
            self.slots = vec![slot; slots];
            self.level = 1.0;
        } else if number != self.now.number {
            self.end_slot(season);
        }
        if value < 0.0 && !self.is_signed {
            self.is_signed = true;
            (self.level, self.spread, self.spread_slots) = (0.0, 0.0, 0);
            self.levels.clear();
        }
        self.has_fractions |= value.fract() != 0.0;
        let now = &mut self.now;
        now.number = number;
        let value = value as f32;
        if now.windows.is_multiple_of(season.stride) {
            now.values.push(value);
            now.steps.extend(now.last.map(|last| (value - last).abs()));
        }
        now.last = Some(value);
        now.windows += 1;
    }

    /// The approximate memory usage, in bytes.
    pub fn bytes(&self) -> usize {
        let now = (self.now.values.capacity() + self.now.steps.capacity()) * size_of::<f32>();
        size_of::<Seasonal>()
            + self.slots.len() * size_of::<Slot>()
            + self.levels.len() * size_of::<Short>()
            + now
    }

    /// ```text
    /// begun u8, and then at signed | is signed u8 | has fractions u8 | level, spread: f32 each
    /// | spread slots unsigned | levels: count, each u16
    /// | slots: count, each: medians: 4 times u16, scatter u16
    /// | now: number signed, windows unsigned, last: u8 and then f32,
    ///     values: count, each f32, steps: count, each f32
    /// ```
    ///
    /// Fixed-width numbers are little-endian.
    pub fn save(&self, out: &mut Vec<u8>) {
        put_bool(out, self.begun_ms.is_some());
        if let Some(begun_ms) = self.begun_ms {
            put_signed(out, begun_ms);
        }
        put_bool(out, self.is_signed);
        put_bool(out, self.has_fractions);
        out.extend_from_slice(&self.level.to_le_bytes());
        out.extend_from_slice(&self.spread.to_le_bytes());
        put_unsigned(out, u64::from(self.spread_slots));
        put_unsigned(out, self.levels.len() as u64);
        for Short(level) in &self.levels {
            out.extend_from_slice(&level.to_le_bytes());
        }
        put_unsigned(out, self.slots.len() as u64);
        for slot in &self.slots {
            for Short(number) in slot.medians.iter().chain([&slot.scatter]) {
                out.extend_from_slice(&number.to_le_bytes());
            }
        }
        put_signed(out, self.now.number);
        put_unsigned(out, u64::from(self.now.windows));
        put_bool(out, self.now.last.is_some());
        if let Some(last) = self.now.last {
            out.extend_from_slice(&last.to_le_bytes());
        }
        for numbers in [&self.now.values, &self.now.steps] {
            put_unsigned(out, numbers.len() as u64);
            for number in numbers {
                out.extend_from_slice(&number.to_le_bytes());
            }
        }
    }

    pub fn restore(reader: &mut Reader<'_>) -> Result<Seasonal, CodecError> {
        let begun_ms = match reader.bool()? {
            true => Some(reader.signed()?),
            false => None,
        };
        let (is_signed, has_fractions) = (reader.bool()?, reader.bool()?);
        let (level, spread) = (float(reader)?, float(reader)?);
        let spread_slots = reader.unsigned32()?;
        let mut levels = Vec::new();
        for _ in 0..reader.count()? {
            levels.push(short(reader)?);
        }
        let mut slots = Vec::new();
        for _ in 0..reader.count()? {
            let mut medians = [Short::NONE; SEASONS];
            for median in &mut medians {
                *median = short(reader)?;
            }
            let scatter = short(reader)?;
            slots.push(Slot { medians, scatter });
        }
        let mut now = Now {
            number: reader.signed()?,
            windows: reader.unsigned32()?,
            last: match reader.bool()? {
                true => Some(float(reader)?),
                false => None,
            },
            ..Now::default()
        };
        for numbers in [&mut now.values, &mut now.steps] {
            for _ in 0..reader.count()? {
                numbers.push(float(reader)?);
            }
        }
        Ok(Seasonal {
            begun_ms,
            slots,
            is_signed,
            has_fractions,
            levels,
            level,
            spread,
            spread_slots,
            now,
        })
    }

    fn end_slot(&mut self, season: &Season) {
        let number = self.now.number;
        let mut values: Vec<f64> = self.now.values.drain(..).map(f64::from).collect();
        let mut steps: Vec<f64> = self.now.steps.drain(..).map(f64::from).collect();
        self.now.windows = 0;
        let Some(mut found) = median(&mut values) else {
            return;
        };
        let at_ms = number.saturating_mul(season.slot_ms()) + season.slot_ms() / 2;
        if let Some(before) = self.before(season, at_ms) {
            self.learn_level(season, before, found);
            // Clamp an outlier to the edge of the band, so that it hardly moves the band.
            if let Some(band) = self.band(season, at_ms, 3.0) {
                found = found.clamp(band.lower, band.upper);
            }
        }
        let at = usize::try_from(number.rem_euclid(season.slots)).unwrap_or(0);
        let Some(slot) = self.slots.get_mut(at) else {
            return;
        };
        slot.medians.rotate_right(1);
        slot.medians[0] = Short::of(found);
        if let Some(scatter) = scatter_of(&mut steps) {
            let known = slot.scatter.get().unwrap_or(scatter);
            slot.scatter = Short::of((known + scatter) / 2.0);
        }
    }

    /// Updates the level and the spread from a slot's median, `found`, and its past value,
    /// `before`.
    fn learn_level(&mut self, season: &Season, before: f64, found: f64) {
        let level = match self.is_signed {
            true => found - before,
            false => found / before,
        };
        if self.levels.len() >= season.level_slots {
            self.levels.remove(0);
        }
        self.levels.push(Short::of(level));
        let mut levels: Vec<f64> = self.levels.iter().filter_map(|level| level.get()).collect();
        if levels.len() * 2 >= season.level_slots {
            let median = median(&mut levels).unwrap_or(1.0);
            self.level = match self.is_signed {
                true => median as f32,
                false => median.clamp(0.1, 10.0) as f32,
            };
        }
        let spread = f64::from(self.spread);
        let off = match self.is_signed {
            true => (level - f64::from(self.level)).abs(),
            false => (level / f64::from(self.level) - 1.0).abs(),
        };
        // Scale by 1.2533, as the mean deviation is 0.8 standard deviations, and cap outliers.
        let most = match self.is_signed || self.spread_slots == 0 {
            true => off.max(3.0 * spread),
            false => 3.0 * spread + 0.1,
        };
        let off = (off * 1.2533).min(most);
        self.spread_slots = self.spread_slots.saturating_add(1);
        let part = (1.0 / f64::from(self.spread_slots)).max(1.0 / SPREAD_SLOTS);
        self.spread = (spread + part * (off - spread)) as f32;
    }
}

/// Estimates the standard deviation of values from their successive differences, so that a trend
/// does not distort it.
fn scatter_of(steps: &mut [f64]) -> Option<f64> {
    let of_median = median(steps)? * 1.048;
    // Also use the 90th percentile: counts are often unchanged, but sometimes jump.
    let high = steps.get(steps.len() * 9 / 10).copied().unwrap_or(0.0) / 2.326;
    Some(of_median.max(high))
}
