//! Limits the rate of a broker's uploads or downloads (KIP-956).
//!
//! An object is sent at full speed, and the next one waits until the average is back within the
//! rate. Idle time earns no credit, so in any period the uploads exceed the rate by at most one
//! object.

use std::time::Duration;

use streamgauge_process::meters::Counter;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

/// A change of the rate takes effect within this time.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

pub struct Throttle {
    /// Returns the current limit in bytes per second, or `None` for no limit.
    rate: Box<dyn Fn() -> Option<u64> + Send + Sync>,
    debt: Mutex<Debt>,
}

/// The bytes transferred in excess of the rate, as of `at`.
struct Debt {
    bytes: f64,
    at: Instant,
}

/// A permit for one transfer. If a rate is set, the next transfer waits while this is held.
#[derive(Default)]
pub struct Turn<'a>(Option<MutexGuard<'a, Debt>>);

impl Throttle {
    pub fn new(rate: impl Fn() -> Option<u64> + Send + Sync + 'static) -> Self {
        let (bytes, at) = (0.0, Instant::now());
        Self {
            rate: Box::new(rate),
            debt: Mutex::new(Debt { bytes, at }),
        }
    }

    /// Waits until the rate allows another transfer. Callers are served in order. Cancel-safe.
    pub async fn turn(&self, waited_ms: &Counter) -> Turn<'_> {
        if (self.rate)().is_none() {
            return Turn(None);
        }
        let mut debt = self.debt.lock().await;
        while let Some(rate) = (self.rate)() {
            let (rate, now) = (rate.max(1) as f64, Instant::now());
            debt.bytes = (debt.bytes - rate * (now - debt.at).as_secs_f64()).max(0.0);
            debt.at = now;
            if debt.bytes < 1.0 {
                return Turn(Some(debt));
            }
            let wait = Duration::from_secs_f64(debt.bytes / rate).min(RECHECK_INTERVAL);
            sleep(wait).await;
            waited_ms.add(now.elapsed().as_millis() as u64);
        }
        debt.bytes = 0.0;
        Turn(None)
    }
}

impl Turn<'_> {
    pub fn charge(self, bytes: usize) {
        if let Some(mut debt) = self.0 {
            debt.bytes += bytes as f64;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures_util::future::join_all;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        /// Each partition pauses for some milliseconds before each of its uploads.
        #[test]
        fn no_period_has_more_than_the_rate_and_one_object(
            rate in 1_000..1_000_000_u64,
            partitions in prop::collection::vec(
                prop::collection::vec((0..5_000_u64, 1..200_000_usize), 1..6),
                1..5,
            ),
        ) {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_time().start_paused(true).build().unwrap();
            let (waited_ms, sent) = (Counter::default(), std::sync::Mutex::new(Vec::new()));
            runtime.block_on(async {
                let throttle = Throttle::new(move || Some(rate));
                join_all(partitions.iter().map(|uploads| async {
                    for (pause_ms, bytes) in uploads.iter() {
                        sleep(Duration::from_millis(*pause_ms)).await;
                        let asked = Instant::now();
                        throttle.turn(&waited_ms).await.charge(*bytes);
                        sent.lock().unwrap().push((asked, Instant::now(), *bytes));
                    }
                }))
                .await;
            });
            let sent = sent.into_inner().unwrap();
            for (earlier, later) in sent.iter().zip(&sent[1..]) {
                let ((_, at, bytes), (asked, next_at, _)) = (*earlier, *later);
                let paid = at + Duration::from_secs_f64(bytes as f64 / rate as f64);
                let off_by = paid.max(asked).max(next_at) - paid.max(asked).min(next_at);
                prop_assert!(off_by <= Duration::from_millis(3), "{earlier:?} {later:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_upload_follows_a_new_rate() {
        for new_rate in [0, 1 << 30] {
            let (rate, waited_ms) = (Arc::new(AtomicU64::new(1)), Counter::default());
            let read = Arc::clone(&rate);
            let throttle =
                Throttle::new(move || Some(read.load(Ordering::Relaxed)).filter(|it| *it > 0));
            throttle.turn(&waited_ms).await.charge(1 << 20);
            let began = Instant::now();
            tokio::join!(throttle.turn(&waited_ms), async {
                sleep(Duration::from_millis(9_500)).await;
                rate.store(new_rate, Ordering::Relaxed);
            });
            assert_eq!(began.elapsed().as_secs(), 10);
            assert_eq!(waited_ms.get() / 1_000, 10);
        }
    }
}
