//! Exponential backoff. It has no clock and no randomness of its own, so simulators can run it.

use std::time::Duration;

/// A sequence of retry delays that double from `min` to `max`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub const fn new(min: Duration, max: Duration) -> Backoff {
        Backoff {
            first: min,
            min,
            max,
            next: min,
        }
    }

    /// Makes the first retry immediate. The usual delays follow it.
    pub const fn retrying_at_once(mut self) -> Backoff {
        (self.first, self.next) = (Duration::ZERO, Duration::ZERO);
        self
    }

    pub fn next_wait(&mut self) -> Duration {
        let wait = self.next.min(self.max);
        self.next = (wait * 2).max(self.min);
        wait
    }

    pub fn next_wait_ms(&mut self) -> i64 {
        self.next_wait().as_millis() as i64
    }

    /// The next wait, shortened by up to half. `random` is any number.
    pub fn next_wait_with_jitter(&mut self, random: u64) -> Duration {
        let wait = self.next_wait();
        wait - wait / 2 * (random % 1024) as u32 / 1024
    }

    pub fn reset(&mut self) {
        self.next = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn waits_double_up_to_the_greatest() {
        let mut backoff = Backoff::new(ms(50), ms(1000));
        let waits: Vec<Duration> = (0..7).map(|_| backoff.next_wait()).collect();
        let expected = [50, 100, 200, 400, 800, 1000, 1000].map(ms);
        assert_eq!(waits, expected);
        backoff.reset();
        assert_eq!(backoff.next_wait(), ms(50));
        let mut backoff = backoff.retrying_at_once();
        assert_eq!([(); 3].map(|()| backoff.next_wait_ms()), [0, 50, 100]);
    }

    #[test]
    fn chance_shortens_a_wait_by_up_to_half() {
        for random in [0, 1, 511, 1023, u64::MAX] {
            let wait = Backoff::new(ms(50), ms(1000)).next_wait_with_jitter(random);
            assert!(wait > ms(25) && wait <= ms(50), "{wait:?}");
        }
    }
}
