//! The time by which coordinators measure how long their clients have been silent.
//!
//! Somebody may set the wall clock, or it may be wrong when a machine starts. If sessions went by
//! it, such a jump would end all of them at once. So time inside a coordinator is steady: it starts
//! as the wall clock's and then passes evenly. Records hold the wall clock's time, because
//! coordinators on other brokers read them, too. [`Clock::wall_ahead_ms`] is what lies between.

use std::sync::Arc;

type Source = Arc<dyn Fn() -> i64 + Send + Sync>;

/// Tells the time in milliseconds since the epoch.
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

    /// The time for decisions.
    pub fn now_ms(&self) -> i64 {
        (self.steady)()
    }

    /// What has to be added to a time of [`Self::now_ms`] to have the wall clock's.
    pub fn wall_ahead_ms(&self) -> i64 {
        (self.wall)().saturating_sub((self.steady)())
    }
}

/// For coordinators that go by the wall clock alone.
impl<F: Fn() -> i64 + Send + Sync + 'static> From<Arc<F>> for Clock {
    fn from(wall: Arc<F>) -> Self {
        Self {
            steady: wall.clone(),
            wall,
        }
    }
}

/// Moves a time that a record holds. Negative ones stand for no time.
pub fn shift(time_ms: &mut i64, by_ms: i64) {
    if *time_ms >= 0 {
        *time_ms = time_ms.saturating_add(by_ms).max(0);
    }
}
