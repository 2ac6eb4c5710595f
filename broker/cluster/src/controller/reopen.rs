//! The retry schedule for partitions that could not be opened.

use std::time::Duration;

use streamgauge_process::backoff::Backoff;
use tokio::time::Instant;

const WAIT_FIRST: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The backoff between attempts. It grows with each attempt that leaves some partitions closed.
pub(super) struct Reopen {
    backoff: Backoff,
    at: Instant,
}

impl Reopen {
    pub fn new(now: Instant) -> Self {
        let mut backoff = Backoff::new(WAIT_FIRST, WAIT_MAX);
        let at = now + backoff.next_wait();
        Self { backoff, at }
    }

    /// When to try again, if a partition is closed.
    pub fn at(&self) -> Instant {
        self.at
    }

    /// Schedules the next attempt. Call it after trying to open all closed partitions.
    pub fn tried(&mut self, some_are_closed: bool, now: Instant) {
        if !some_are_closed {
            self.backoff.reset();
        }
        self.at = now + self.backoff.next_wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_stays_closed_is_tried_less_often_and_never_given_up() {
        let mut now = Instant::now();
        let mut reopen = Reopen::new(now);
        let mut waits = Vec::new();
        for _ in 0..8 {
            waits.push((reopen.at() - now).as_secs());
            now = reopen.at();
            reopen.tried(true, now);
        }
        assert_eq!(waits, [1, 2, 4, 8, 16, 32, 60, 60]);
        reopen.tried(false, now);
        assert_eq!(reopen.at() - now, WAIT_FIRST);
    }
}
