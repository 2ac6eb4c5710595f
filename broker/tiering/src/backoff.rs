//! Spaces the attempts at something that only an operator may be able to mend.

const DELAY_MIN_MS: i64 = 1_000;

#[derive(Default)]
pub struct Backoff {
    delay_ms: i64,
}

impl Backoff {
    /// The time until the next attempt: none at first, and then twice as long after each failure.
    pub fn next_delay_ms(&mut self, max_ms: i64) -> i64 {
        let next_ms = (2 * self.delay_ms).max(DELAY_MIN_MS).min(max_ms);
        std::mem::replace(&mut self.delay_ms, next_ms)
    }
}
