//! A wall clock that somebody sets while coordinators run. It goes with tokio's time.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use tokio::time::Instant;

use crate::coordinator::clock::Clock;

const START_MS: i64 = 1_700_000_000_000;

pub struct WallClock {
    started: Instant,
    set_forward_ms: AtomicI64,
}

impl WallClock {
    pub fn start() -> Arc<Self> {
        Arc::new(Self {
            started: Instant::now(),
            set_forward_ms: AtomicI64::new(0),
        })
    }

    fn steady_ms(&self) -> i64 {
        START_MS + i64::try_from(self.started.elapsed().as_millis()).unwrap()
    }

    pub fn now_ms(&self) -> i64 {
        self.steady_ms() + self.set_forward_ms.load(Ordering::Relaxed)
    }

    pub fn set_forward(&self, by_ms: i64) {
        self.set_forward_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// The clock of coordinators on a broker that started when this clock did.
    pub fn of_coordinators(self: &Arc<Self>) -> Clock {
        let (steady, wall) = (Arc::clone(self), Arc::clone(self));
        Clock::new(move || steady.steady_ms(), move || wall.now_ms())
    }
}
