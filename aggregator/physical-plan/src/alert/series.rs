//! Measures the detection rate and the false alerts of seasonal rules, on synthetic series with
//! injected anomalies.

#[allow(dead_code)]
#[path = "../../../../protocol/fuzz/src/random.rs"]
mod random;

use std::f64::consts::TAU;

use streamgauge_aggregates::window::Window;

use super::baseline::Forecast;
use super::seasonal::{Season, Seasonal};
use random::Random;

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
const WEEK_MS: i64 = 7 * DAY_MS;
const WINDOW_MS: i64 = 5 * MINUTE_MS;

impl Random {
    /// A uniform random number from 0 to 1.
    fn share(&mut self) -> f64 {
        (self.number() >> 11) as f64 / (1u64 << 53) as f64
    }

    fn normal(&mut self) -> f64 {
        let radius = (-2.0 * (1.0 - self.share()).ln()).sqrt();
        radius * (TAU * self.share()).cos()
    }

    /// A Poisson-distributed count with the mean `usual`.
    fn count(&mut self, usual: f64) -> f64 {
        if usual > 50.0 {
            return (usual + usual.sqrt() * self.normal()).round().max(0.0);
        }
        let (least, mut product, mut count) = ((-usual).exp(), 1.0, -1.0f64);
        while product > least {
            product *= self.share();
            count += 1.0;
        }
        count.max(0.0)
    }
}

/// A wave with its lowest point at night.
fn daily(time_ms: i64) -> f64 {
    0.55 + 0.45 * (TAU * (time_ms as f64 / DAY_MS as f64 - 0.3)).sin()
}

/// Like `daily`, with lower values at weekends.
fn weekly(time_ms: i64) -> f64 {
    let is_weekend = time_ms.div_euclid(DAY_MS) % 7 >= 5;
    daily(time_ms) * if is_weekend { 0.6 } else { 1.0 }
}

struct Series {
    name: &'static str,
    /// The expected value at a time.
    usual: fn(i64) -> f64,
    /// Draws a random value around the expected one.
    value: fn(&mut Random, f64) -> f64,
    season_ms: i64,
}

/// A factor of 1.5 on two days a month, and 1 otherwise.
fn promotion(time_ms: i64) -> f64 {
    let day = time_ms.div_euclid(DAY_MS) % 30;
    if matches!(day, 9 | 24) { 1.5 } else { 1.0 }
}

fn series() -> [Series; 9] {
    let counts = |random: &mut Random, usual| random.count(usual);
    let series = |name, usual| Series {
        name,
        usual,
        value: counts,
        season_ms: WEEK_MS,
    };
    [
        series("some 1,000 orders", |time| 1000.0 * weekly(time) + 50.0),
        series("some 100 orders", |time| 100.0 * weekly(time) + 5.0),
        series("some 10 orders", |time| 10.0 * weekly(time) + 0.5),
        series("1 order at most times", weekly),
        series("100 orders, growing by 10 % a week", |time| {
            100.0 * weekly(time) * 1.1f64.powf(time as f64 / WEEK_MS as f64) + 5.0
        }),
        series(
            "100 orders, half as many again on two days a month",
            |time| 100.0 * weekly(time) * promotion(time) + 5.0,
        ),
        Series {
            season_ms: DAY_MS,
            ..series("100 orders, all days alike, `season: 1d`", |time| {
                100.0 * daily(time) + 5.0
            })
        },
        Series {
            value: |random, usual| {
                let orders = random.count(usual) as i64;
                (0..orders)
                    .map(|_| (3.0 + 0.8 * random.normal()).exp())
                    .sum()
            },
            ..series("revenue of some 20 orders", |time| {
                20.0 * weekly(time) + 1.0
            })
        },
        Series {
            value: |random, usual| usual * (0.1 * random.normal()).exp(),
            ..series("response times around 30 ms", |time| {
                30.0 + 5.0 * daily(time)
            })
        },
    ]
}

/// The kinds of anomaly that the tests inject.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Anomaly {
    Stopped,
    Halved,
    Tripled,
    /// Falls to a quarter within six hours, and stays there for two.
    Drifted,
}

const ANOMALIES: [Anomaly; 4] = [
    Anomaly::Stopped,
    Anomaly::Halved,
    Anomaly::Tripled,
    Anomaly::Drifted,
];

impl Anomaly {
    /// The anomaly's duration: eight hours for a drift, otherwise from half an hour to four hours.
    fn length_ms(self, random: &mut Random) -> i64 {
        match self {
            Anomaly::Drifted => 8 * HOUR_MS,
            _ => (30 + (random.share() * 210.0) as i64) * MINUTE_MS,
        }
    }

    /// The factor on the expected value, `since_ms` after the anomaly began.
    fn factor(self, since_ms: i64) -> f64 {
        match self {
            Anomaly::Stopped => 0.0,
            Anomaly::Halved => 0.5,
            Anomaly::Tripled => 3.0,
            Anomaly::Drifted => {
                let part = (since_ms as f64 / (6 * HOUR_MS) as f64).min(1.0);
                1.0 - 0.75 * part
            }
        }
    }
}

#[derive(Default)]
struct Score {
    /// The numbers of injected and of detected anomalies, for each kind.
    planted: [(u32, u32); 4],
    false_alerts: u32,
    days: f64,
}

impl Score {
    /// The share of anomalies of a kind that were found.
    fn recall(&self, anomaly: Anomaly) -> f64 {
        let (planted, found) = self.planted[anomaly as usize];
        f64::from(found) / f64::from(planted.max(1))
    }

    /// The fraction of alerts that were true positives.
    fn precision(&self) -> f64 {
        let found: u32 = self.planted.iter().map(|(_, found)| found).sum();
        f64::from(found) / f64::from((found + self.false_alerts).max(1))
    }

    fn false_a_month(&self) -> f64 {
        30.0 * f64::from(self.false_alerts) / self.days
    }
}

/// Scores detection with an anomaly every one or two days. An alert needs two consecutive windows.
fn score(series: &Series, sensitivity: f64, seeds: std::ops::Range<u64>) -> Score {
    let mut total = Score::default();
    for seed in seeds {
        add_score(series, sensitivity, seed, &mut total);
    }
    total
}

fn add_score(series: &Series, sensitivity: f64, seed: u64, score: &mut Score) {
    let mut random = Random(seed);
    let season = Season::new(series.season_ms, WINDOW_MS).unwrap();
    let mut baseline = Seasonal::default();
    let (mut drift, mut unusual_for, mut last_false_ms) = (0.0, 0, i64::MIN / 2);
    // Inject the first anomaly only after two weeks.
    let mut planted = (0, 2 * WEEK_MS, Anomaly::Stopped);
    let mut is_found = true;
    for number in 0..6 * WEEK_MS / WINDOW_MS {
        let time_ms = number * WINDOW_MS;
        if time_ms >= planted.1 + 12 * HOUR_MS {
            let begin_ms = time_ms + (random.share() * 40.0) as i64 * HOUR_MS;
            let anomaly = ANOMALIES[(random.share() * 4.0) as usize];
            planted = (begin_ms, begin_ms + anomaly.length_ms(&mut random), anomaly);
        }
        let is_wrong = planted.0 > 0 && (planted.0..planted.1).contains(&time_ms);
        if is_wrong && time_ms == planted.0 {
            score.planted[planted.2 as usize].0 += 1;
            is_found = false;
        }
        // The whole level wanders by some 10 %, for hours at a time.
        drift = 0.98 * drift + 0.02 * random.normal();
        let mut usual = (series.usual)(time_ms) * f64::exp(drift);
        if is_wrong {
            usual *= planted.2.factor(time_ms - planted.0);
        }
        let value = (series.value)(&mut random, usual);
        let window = Window::new(time_ms, time_ms + WINDOW_MS).unwrap();
        let found = baseline.forecast(&season, window, sensitivity);
        let is_unusual = match found {
            Forecast::Band(band) => value < band.lower || value > band.upper,
            _ => false,
        };
        score.days += match found {
            Forecast::Learning { .. } => 0.0,
            _ => WINDOW_MS as f64 / DAY_MS as f64,
        };
        unusual_for = if is_unusual { unusual_for + 1 } else { 0 };
        if unusual_for == 2 {
            let is_near = (planted.0..planted.1 + 2 * HOUR_MS).contains(&time_ms);
            if is_wrong && !is_found {
                score.planted[planted.2 as usize].1 += 1;
                is_found = true;
            } else if !is_near && time_ms - last_false_ms > 4 * HOUR_MS {
                score.false_alerts += 1;
                last_false_ms = time_ms;
            }
        }
        baseline.learn(&season, window, value);
    }
    assert!(baseline.bytes() < 4096, "{}", baseline.bytes());
}

#[test]
fn outages_and_jumps_are_found_and_most_alerts_are_right() {
    for series in series() {
        let score = score(&series, 3.0, 1..3);
        let name = series.name;
        println!("{name}: {:?}, {} false", score.planted, score.false_alerts);
        assert!(
            score.false_a_month() <= 4.0,
            "{name}: {}",
            score.false_alerts
        );
        if name.contains("00 orders") {
            assert!(score.recall(Anomaly::Stopped) >= 1.0, "{name}");
            assert!(score.recall(Anomaly::Tripled) >= 1.0, "{name}");
            assert!(score.precision() >= 0.8, "{name}");
        }
    }
}

#[test]
fn a_season_and_a_half_day_are_learned_before_anything_is_evaluated() {
    let season = Season::new(DAY_MS, HOUR_MS).unwrap();
    let mut baseline = Seasonal::default();
    let mut left = Vec::new();
    for hour in 0..40 {
        let window = Window::new(hour * HOUR_MS, (hour + 1) * HOUR_MS).unwrap();
        if let Forecast::Learning { left_ms } = baseline.forecast(&season, window, 4.0) {
            left.push(left_ms / HOUR_MS);
        }
        baseline.learn(&season, window, 50.0);
    }
    let expected: Vec<i64> = [36].into_iter().chain((1..=35).rev()).collect();
    assert_eq!(left, expected);
}

#[test]
fn the_usual_night_of_a_shop_that_closes_abruptly_is_within_the_band() {
    let season = Season::new(DAY_MS, 10 * MINUTE_MS).unwrap();
    for closes_ms in (0..6).map(|it| 18 * HOUR_MS + it * 10 * MINUTE_MS) {
        let mut baseline = Seasonal::default();
        for time_ms in (0..6 * DAY_MS).step_by(10 * MINUTE_MS as usize) {
            let is_open = (closes_ms - 12 * HOUR_MS..closes_ms).contains(&(time_ms % DAY_MS));
            let value = if is_open { 500.0 } else { 0.0 };
            let window = Window::new(time_ms, time_ms + 10 * MINUTE_MS).unwrap();
            if let Forecast::Band(band) = baseline.forecast(&season, window, 3.0) {
                assert!(value >= band.lower, "{closes_ms}: at {time_ms}");
            }
            baseline.learn(&season, window, value);
        }
    }
}

#[test]
fn a_level_that_has_changed_for_good_is_usual_after_half_a_day() {
    let season = Season::new(WEEK_MS, WINDOW_MS).unwrap();
    let mut baseline = Seasonal::default();
    let mut random = Random(5);
    let change_ms = 3 * WEEK_MS;
    let mut last_unusual_ms = 0;
    for number in 0..4 * WEEK_MS / WINDOW_MS {
        let time_ms = number * WINDOW_MS;
        let factor = if time_ms < change_ms { 1.0 } else { 2.0 };
        let value = random.count(100.0 * weekly(time_ms) * factor + 5.0);
        let window = Window::new(time_ms, time_ms + WINDOW_MS).unwrap();
        if let Forecast::Band(band) = baseline.forecast(&season, window, 4.0)
            && value > band.upper
        {
            last_unusual_ms = time_ms;
        }
        baseline.learn(&season, window, value);
    }
    let took_ms = last_unusual_ms - change_ms;
    assert!(
        took_ms > 6 * HOUR_MS && took_ms < 30 * HOUR_MS,
        "{} h",
        took_ms / HOUR_MS
    );
}

#[test]
fn temperatures_below_zero_have_a_band_too() {
    let season = Season::new(DAY_MS, WINDOW_MS).unwrap();
    let mut baseline = Seasonal::default();
    let mut random = Random(7);
    let mut unusual = 0;
    for number in 0..7 * DAY_MS / WINDOW_MS {
        let time_ms = number * WINDOW_MS;
        let window = Window::new(time_ms, time_ms + WINDOW_MS).unwrap();
        let value = 8.0 * (daily(time_ms) - 0.5) + 0.3 * random.normal();
        if let Forecast::Band(band) = baseline.forecast(&season, window, 4.0) {
            unusual += u32::from(value < band.lower || value > band.upper);
            assert!(band.upper < value + 6.0, "{band:?}");
        }
        baseline.learn(&season, window, value);
    }
    assert!(unusual < 10, "{unusual}");
}

#[test]
fn a_baseline_goes_on_where_another_has_stopped() {
    use streamgauge_common::codec::Reader;

    let season = Season::new(DAY_MS, HOUR_MS).unwrap();
    let (mut baseline, mut other) = (Seasonal::default(), Seasonal::default());
    for hour in 0..100 {
        let window = Window::new(hour * HOUR_MS, (hour + 1) * HOUR_MS).unwrap();
        let mut bytes = Vec::new();
        other.save(&mut bytes);
        let mut reader = Reader::new("baseline", &bytes);
        other = Seasonal::restore(&mut reader).unwrap();
        reader.finish().unwrap();
        for baseline in [&mut baseline, &mut other] {
            baseline.learn(&season, window, (hour % 24) as f64 + 3.0);
        }
        let usual = baseline.forecast(&season, window, 4.0);
        assert_eq!(usual, other.forecast(&season, window, 4.0));
    }
}
