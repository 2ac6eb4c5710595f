//! The clock with which coordinators measure session and other client timeouts.
//!
//! The wall clock can jump, because it is set or was wrong at boot, and a jump would expire all
//! sessions at once. So a coordinator uses a monotonic clock that starts at the wall-clock time.
//! Records hold wall-clock times, because coordinators on other brokers read them too.
//! [`Clock::wall_ahead_ms`] is the offset between the two clocks.

use std::sync::Arc;

type Source = Arc<dyn Fn() -> i64 + Send + Sync>;

/// A monotonic clock and the wall clock, both in milliseconds since the Unix epoch.
#[derive(Clone)]
pub struct Clock {
    steady: Source,
    wall: Source,
}

impl Clock {
    pub fn new(
        steady: impl Fn() -> i64 + Send + Sync + 'static,
        wall: impl Fn() -> i64 + Send + Sync + 'static,
    ) -> Self {
        Self {
            steady: Arc::new(steady),
            wall: Arc::new(wall),
        }
    }

    /// The current monotonic time, which coordinators use for all decisions.
    pub fn now_ms(&self) -> i64 {
        (self.steady)()
    }

    /// The offset to add to a time from [`Self::now_ms`] to get the wall-clock time.
    pub fn wall_ahead_ms(&self) -> i64 {
        (self.wall)().saturating_sub((self.steady)())
    }
}

/// Uses one wall clock for both the monotonic and the wall-clock time.
impl<F: Fn() -> i64 + Send + Sync + 'static> From<Arc<F>> for Clock {
    fn from(wall: Arc<F>) -> Self {
        Self {
            steady: wall.clone(),
            wall,
        }
    }
}

/// Shifts a record's timestamp by `by_ms`. A negative timestamp means none, and is left unchanged.
pub fn shift(time_ms: &mut i64, by_ms: i64) {
    if *time_ms >= 0 {
        *time_ms = time_ms.saturating_add(by_ms).max(0);
    }
}
