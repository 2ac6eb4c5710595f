//! Distinguishes a broker outage from a job stall. Only an outage makes producers queue records.

use std::sync::{Mutex, PoisonError};

/// A shorter gap, such as a leader election, does not count as an outage.
const OUTAGE_MS_MIN: i64 = 5_000;
/// After an outage, alert rules wait for producers as long as it lasted, up to this limit.
const RECOVERY_MS_MAX: i64 = 120_000;

/// The start and the latest time of the current period in which this broker has run with a
/// controller.
#[derive(Debug, Default)]
pub struct Uptime(Mutex<Option<(i64, i64)>>);

impl Uptime {
    /// Updates the current period, and returns its start, or `None` during an outage. Call this at
    /// least once a second.
    pub(crate) fn since(&self, has_controller: bool, now_ms: i64) -> Option<i64> {
        let mut stretch = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        stretch.take_if(|(_, last_ms)| now_ms - *last_ms > OUTAGE_MS_MIN);
        let since_ms = stretch.map_or(now_ms, |(since_ms, _)| since_ms);
        *stretch = has_controller.then_some((since_ms, now_ms)).or(*stretch);
        has_controller.then_some(since_ms)
    }
}

/// Decides how long a job's alert rules wait after an outage for producers to drain their queues.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    /// When the job last ran outside an outage.
    pub ran_at_ms: Option<i64>,
    until_ms: i64,
}

impl Recovery {
    /// True while the rules must still wait. `up_since_ms` is the result of [`Uptime::since`].
    pub fn goes_on(&mut self, up_since_ms: Option<i64>, now_ms: i64) -> bool {
        if let Some(since_ms) = up_since_ms {
            let ran_at_ms = self.ran_at_ms.replace(now_ms);
            let outage_ms = ran_at_ms.map_or(0, |it| since_ms - it);
            if outage_ms > OUTAGE_MS_MIN {
                self.until_ms = since_ms + outage_ms.min(RECOVERY_MS_MAX);
            }
        }
        now_ms < self.until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds from 60 on in which a job waits, if it runs up to second 10 and from 60 on.
    /// `has_controller` is `None` while the broker does not run.
    fn waits(has_controller: impl Fn(i64) -> Option<bool>) -> usize {
        let (uptime, mut recovery) = (Uptime::default(), Recovery::default());
        let waiting = (0..300).filter(|&second| {
            let since_ms = has_controller(second).and_then(|it| uptime.since(it, second * 1_000));
            !(11..60).contains(&second) && recovery.goes_on(since_ms, second * 1_000)
        });
        waiting.count()
    }

    #[test]
    fn senders_get_as_long_as_the_brokers_were_down_and_no_time_after_a_stall() {
        assert_eq!(waits(|_| Some(true)), 0);
        assert_eq!(waits(|second| Some(!(20..23).contains(&second))), 0);
        assert_eq!(waits(|second| Some(!(11..60).contains(&second))), 50);
        assert_eq!(
            waits(|second| (!(11..60).contains(&second)).then_some(true)),
            50
        );
    }
}
