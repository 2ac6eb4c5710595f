//! The clocks of the broker. Nothing else in the broker reads them.

use std::sync::OnceLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Milliseconds since the Unix epoch, Kafka's time; 0 for a clock set before it.
pub fn now_ms() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| {
            i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
        })
}

/// Like [`now_ms`] when this is first asked, and passes evenly from then on, even if somebody sets
/// the wall clock.
pub fn steady_ms() -> i64 {
    static FIRST: OnceLock<(Instant, i64)> = OnceLock::new();
    let (then, then_ms) = FIRST.get_or_init(|| (Instant::now(), now_ms()));
    let since_ms = i64::try_from(then.elapsed().as_millis()).unwrap_or(i64::MAX);
    then_ms.saturating_add(since_ms)
}
