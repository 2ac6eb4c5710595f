//! Counters that any code may update or read. `metrics` formats them as text.
//!
//! An update costs a few nanoseconds, even under load: threads do not write to the same cache
//! lines, nothing is locked or allocated, and nothing is looked up by name.

mod counter;
mod histogram;
pub mod history;
mod requests;
mod traffic;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use history::History;

pub use counter::{Counted, Counter, Gauge, OwnLine, Striped};
pub use histogram::{BOUNDS_NS, Histogram, Recorded, seconds};
pub use requests::{ApiTimes, Requests};
pub use traffic::{Served, Traffic};

/// The meters of a broker's connections, and its history. Shards, topics and partitions have their
/// own meters.
#[derive(Debug)]
pub struct Meters {
    /// Milliseconds since the epoch.
    pub started_at_ms: i64,
    pub requests: Requests,
    /// Memory of large requests that are being received or handled.
    pub request_bytes: Arc<Gauge>,
    connections: Mutex<BTreeMap<Arc<str>, Arc<Gauge>>>,
    /// HTTP requests that write records, by API and status.
    ingest: Mutex<BTreeMap<(&'static str, u16), u64>>,
    history: Mutex<History>,
}

impl Meters {
    pub fn new(started_at_ms: i64) -> Self {
        Self {
            started_at_ms,
            requests: Requests::default(),
            request_bytes: Arc::default(),
            connections: Mutex::default(),
            ingest: Mutex::default(),
            history: Mutex::default(),
        }
    }

    /// The number of open connections of a listener.
    pub fn connections_of(&self, listener: &Arc<str>) -> Arc<Gauge> {
        let mut connections = self.lock();
        Arc::clone(connections.entry(Arc::clone(listener)).or_default())
    }

    /// The open connections of all listeners, by name.
    pub fn connections(&self) -> Vec<(Arc<str>, i64)> {
        let connections = self.lock();
        let each = connections.iter();
        each.map(|(listener, open)| (Arc::clone(listener), open.get()))
            .collect()
    }

    pub fn count_ingest(&self, api: &'static str, status: u16) {
        let mut counts = self.ingest.lock().unwrap_or_else(PoisonError::into_inner);
        *counts.entry((api, status)).or_default() += 1;
    }

    pub fn ingest_requests(&self) -> BTreeMap<(&'static str, u16), u64> {
        let counts = self.ingest.lock().unwrap_or_else(PoisonError::into_inner);
        counts.clone()
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Arc<Gauge>>> {
        self.connections
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// The meters of a shard.
#[derive(Debug, Default)]
pub struct ShardMeters {
    /// The duration of each event loop iteration, excluding syncs.
    pub turns: Histogram,
    /// How long syncs took, with their time in the queue. Acknowledged writes wait for one.
    pub syncs: Histogram,
}
