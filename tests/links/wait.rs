//! Polling with a deadline that holds on a busy machine.

use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

pub const TIME_MAX: Duration = Duration::from_secs(120);
/// Many scenarios poll at once, and some probes start a process or a consumer.
pub const INTERVAL: Duration = Duration::from_millis(250);

/// Repeats `attempt` until it succeeds. At the deadline, panics with its last error.
#[track_caller]
pub fn retry<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TIME_MAX;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "after {TIME_MAX:?}: {error}"),
        }
        thread::sleep(INTERVAL);
    }
}

/// Returns the first value of `probe` that meets `condition`.
#[track_caller]
pub fn until<T: Display>(mut probe: impl FnMut() -> T, condition: impl Fn(&T) -> bool) -> T {
    retry(|| match probe() {
        value if condition(&value) => Ok(value),
        value => Err(format!("still {value}")),
    })
}

/// Waits until `probe` returns two equal lists, the actual and the expected one.
#[track_caller]
pub fn until_equal<T: PartialEq + Display>(mut probe: impl FnMut() -> (Vec<T>, Vec<T>)) {
    retry(|| {
        let (actual, expected) = probe();
        let counts = format!("{} items of {}", actual.len(), expected.len());
        match actual
            .iter()
            .zip(&expected)
            .find(|(is, should)| is != should)
        {
            Some((is, should)) => Err(format!("{counts}, with\n{is}\ninstead of\n{should}")),
            None if actual.len() == expected.len() => Ok(()),
            None => Err(counts),
        }
    });
}

pub fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}
