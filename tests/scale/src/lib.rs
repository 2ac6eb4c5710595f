//! The number of cases and seeds that property tests and simulations run.
//!
//! Each test names a quick count and a full one. It runs `TEST_SCALE` times the full count, and at
//! least the quick one. The default is 0, and `tests/long.sh --all` sets 1.

use std::env;
use std::ops::Range;
use std::str::FromStr;

use proptest::test_runner::{Config, RngSeed};

pub use ctor::declarative::ctor;

/// Calls a function before the first test of this executable.
#[macro_export]
macro_rules! before_tests {
    ($function:path) => {
        $crate::ctor! {
            #[ctor(unsafe)]
            fn before_tests() {
                $function();
            }
        }
    };
}

/// By default, a property runs one in so many of its cases.
const QUICK_DIVISOR: u32 = 16;

pub fn count(quick: u64, full: u64) -> u64 {
    scaled(quick, full, scale())
}

/// True if every test runs at least its full count. Only then can a test require that its random
/// cases have met some rare situation.
pub fn is_full() -> bool {
    scale() >= 1.0
}

/// The configuration of a property with so many cases in a full run. Its seed is fixed, unless
/// `PROPTEST_RNG_SEED` names another.
pub fn cases(full: u32) -> Config {
    let cases = count(full.div_ceil(QUICK_DIVISOR).into(), full.into());
    Config {
        cases: cases.try_into().unwrap_or(u32::MAX),
        rng_seed: RngSeed::Fixed(variable("PROPTEST_RNG_SEED").unwrap_or(1)),
        ..Config::default()
    }
}

/// The seeds of a simulation. `{prefix}_SEED` selects one, and `{prefix}_FIRST` and
/// `{prefix}_SEEDS` a range.
pub fn seeds(prefix: &str, quick: u64, full: u64) -> Range<u64> {
    let number = |name| variable::<u64>(&format!("{prefix}_{name}"));
    if let Some(seed) = number("SEED") {
        return seed..seed + 1;
    }
    let first = number("FIRST").unwrap_or(0);
    first..first + number("SEEDS").unwrap_or_else(|| count(quick, full))
}

/// Evenly spaced items of a fixed list of cases. A full run has them all.
pub fn sample<T>(quick: usize, all: impl IntoIterator<Item = T>) -> Vec<T> {
    let all = Vec::from_iter(all);
    spaced(count(quick as u64, all.len() as u64) as usize, all)
}

fn spaced<T>(wanted: usize, all: Vec<T>) -> Vec<T> {
    let length = all.len();
    let items = all.into_iter().enumerate();
    let kept = items.filter(|(at, _)| at * wanted % length < wanted);
    kept.map(|(_, item)| item).collect()
}

fn scaled(quick: u64, full: u64, scale: f64) -> u64 {
    quick.max((full as f64 * scale).ceil() as u64)
}

fn scale() -> f64 {
    let scale: f64 = variable("TEST_SCALE").unwrap_or(0.0);
    assert!(
        scale.is_finite() && scale >= 0.0,
        "TEST_SCALE must be 0 or more"
    );
    scale
}

fn variable<T: FromStr>(name: &str) -> Option<T> {
    let text = env::var(name).ok()?;
    let number = text.parse().ok();
    Some(number.unwrap_or_else(|| panic!("{name} must be a number, not {text:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_grows_with_the_scale_from_the_quick_one() {
        let counts = [0.0, 0.01, 0.5, 1.0, 3.0].map(|scale| scaled(4, 60, scale));
        assert_eq!(counts, [4, 4, 30, 60, 180]);
    }

    #[test]
    fn a_sample_has_the_wanted_size_and_spans_the_list() {
        assert_eq!(spaced(3, Vec::from_iter(0..10)), [0, 4, 7]);
        for wanted in 0..25 {
            assert_eq!(spaced(wanted, vec![(); 10]).len(), wanted.min(10));
        }
    }
}
