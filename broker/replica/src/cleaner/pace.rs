//! Throttles compaction to `log.cleaner.io.max.bytes.per.second`.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Maximum wait for one step, so that a very low rate does not stall a thread for hours.
const WAIT_MAX: Duration = Duration::from_secs(60);

pub struct Pace {
    bytes_per_second: f64,
    /// The time at which all I/O so far will be within the rate limit.
    free_at: Mutex<Option<Instant>>,
}

impl Pace {
    pub fn new(bytes_per_second: f64) -> Self {
        Self {
            bytes_per_second,
            free_at: Mutex::default(),
        }
    }

    /// Accounts for bytes read or written, and sleeps until they are within the rate limit.
    pub async fn spend(&self, bytes: usize) {
        let seconds = (bytes as f64 / self.bytes_per_second.max(1.0)).min(WAIT_MAX.as_secs_f64());
        let wait = Duration::from_secs_f64(seconds);
        if wait < Duration::from_micros(1) {
            tokio::task::yield_now().await;
            return;
        }
        let until = {
            let mut free_at = self.free_at.lock().unwrap_or_else(PoisonError::into_inner);
            let now = Instant::now();
            let until = free_at.map_or(now, |free_at| free_at.max(now)) + wait;
            *free_at = Some(until);
            until
        };
        sleep_until(until).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn threads_share_the_rate() {
        let pace = Pace::new(1_000_000.0);
        let begun = Instant::now();
        tokio::join!(pace.spend(500_000), pace.spend(1_000_000));
        assert_eq!(begun.elapsed().as_millis(), 1_500);
        Pace::new(f64::MAX).spend(usize::MAX).await;
        assert_eq!(begun.elapsed().as_millis(), 1_500);
    }
}
