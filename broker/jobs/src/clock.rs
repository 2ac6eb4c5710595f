//! The clocks, which tests replace.

use std::sync::Arc;

/// Milliseconds since the epoch.
pub type Clock = Arc<dyn Fn() -> i64 + Send + Sync>;

/// The steady clock by which a job's progress is measured. In tests it moves with the paused one.
pub fn progress_ms() -> i64 {
    let now_ms = streamgauge_process::clock::steady_ms();
    if !cfg!(test) {
        return now_ms;
    }
    let paused = tokio::time::Instant::now().into_std();
    now_ms + paused.duration_since(std::time::Instant::now()).as_millis() as i64
}
