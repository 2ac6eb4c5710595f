//! Time sources for jobs, which tests can replace.

use std::sync::Arc;
use std::time::Duration;

/// Milliseconds since the epoch.
pub type Clock = Arc<dyn Fn() -> i64 + Send + Sync>;

/// The monotonic time used to measure job progress. In tests it follows tokio's paused clock.
pub fn progress_ms() -> i64 {
    let now_ms = streamgauge_process::clock::steady_ms();
    if !cfg!(test) {
        return now_ms;
    }
    let paused = tokio::time::Instant::now().into_std();
    now_ms + paused.duration_since(std::time::Instant::now()).as_millis() as i64
}

/// Sleeps until the next multiple of an interval, so that the timers of all jobs wake a thread
/// once.
pub(crate) async fn next_tick(interval: Duration) {
    let interval_ms = interval.as_millis() as i64;
    let left_ms = interval_ms - progress_ms().rem_euclid(interval_ms);
    tokio::time::sleep(Duration::from_millis(left_ms.unsigned_abs())).await;
}
