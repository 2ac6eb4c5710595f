//! Tracks clients' usage, and computes the throttle time of those that exceed their quota.
//!
//! Kafka averages over the last `quota.window.num` samples. A leaky bucket that drains at the
//! quota's rate and holds one such window's worth allows the same sustained rate and burst, and
//! needs only two numbers per client.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::quota::Rate;

/// The maximum number of buckets, since clients choose their own ids. Further clients with the same
/// rate share one bucket.
const BUCKETS_MAX: usize = 100_000;
const SWEEP_INTERVAL_MS: i64 = 10_000;
/// The longest throttle time that the protocol can express.
const PAUSE_MS_MAX: f64 = i32::MAX as f64;

/// A leaky bucket.
#[derive(Debug, Clone, Copy, Default)]
struct Bucket {
    used: f64,
    at_ms: i64,
}

impl Bucket {
    /// Drains the bucket for the elapsed time, adds `amount`, and returns the new level.
    fn add(&mut self, amount: f64, per_second: f64, now_ms: i64) -> f64 {
        let drained = (now_ms - self.at_ms).max(0) as f64 / 1000.0 * per_second;
        self.used = (self.used - drained).max(0.0) + amount;
        self.at_ms = self.at_ms.max(now_ms);
        self.used
    }
}

/// A rate limit: the key of its bucket, and its rate.
#[derive(Debug, Clone, Copy)]
pub struct Limit {
    key: u64,
    pub rate: Rate,
}

impl Limit {
    /// The throttle time for a client with `left` quota remaining; zero unless that is negative.
    pub fn pause(self, left: f64) -> Duration {
        let pause_ms = -left / self.rate.per_second() * 1000.0;
        Duration::from_millis(pause_ms.clamp(0.0, PAUSE_MS_MAX).ceil() as u64)
    }
}

/// The buckets of all clients of one broker.
pub struct Throttles {
    window_seconds: f64,
    names: RandomState,
    buckets: Mutex<Buckets>,
}

#[derive(Default)]
struct Buckets {
    by_key: HashMap<u64, (Bucket, Rate)>,
    swept_at_ms: i64,
}

impl Throttles {
    /// An idle client may use `window_seconds` worth of its quota in one burst.
    pub fn new(window_seconds: f64) -> Self {
        Self {
            window_seconds,
            names: RandomState::new(),
            buckets: Mutex::default(),
        }
    }

    pub fn limit(&self, name: impl Hash, rate: Rate) -> Limit {
        Limit {
            key: self.names.hash_one(name),
            rate,
        }
    }

    /// Charges one unit, and returns the throttle time. If that exceeds `pause_max`, it undoes the
    /// charge and returns `None`.
    pub fn admit(&self, limit: Limit, pause_max: Duration, now_ms: i64) -> Option<Duration> {
        let pause = limit.pause(self.charge(limit, 1.0, now_ms));
        if pause > pause_max {
            self.charge(limit, -1.0, now_ms);
            return None;
        }
        Some(pause)
    }

    /// Charges `amount`. Returns the remaining quota, which is negative if the quota is exceeded.
    pub fn charge(&self, limit: Limit, amount: f64, now_ms: i64) -> f64 {
        let per_second = limit.rate.per_second();
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        let Buckets {
            by_key,
            swept_at_ms,
        } = &mut *buckets;
        if now_ms - *swept_at_ms >= SWEEP_INTERVAL_MS {
            *swept_at_ms = now_ms;
            by_key.retain(|_, (bucket, rate)| bucket.add(0.0, rate.per_second(), now_ms) > 0.0);
        }
        let has_own = by_key.len() < BUCKETS_MAX || by_key.contains_key(&limit.key);
        let key = if has_own {
            limit.key
        } else {
            per_second.to_bits()
        };
        let (bucket, rate) = by_key.entry(key).or_insert((Bucket::default(), limit.rate));
        *rate = limit.rate;
        per_second * self.window_seconds - bucket.add(amount, per_second, now_ms)
    }
}
