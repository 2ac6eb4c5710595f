//! Tracks the end offset of each partition's manifest, and the offset that a save point needs.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use streamgauge_replica::shard::view::PartitionKey;
use tokio::sync::Notify;

/// The published and the requested end offsets of the partitions that this broker leads.
#[derive(Default)]
pub struct Reaches {
    partitions: Mutex<HashMap<PartitionKey, Reach>>,
    /// Notified when a save point needs uploads, to wake the archivers before the task interval
    /// ends.
    pub is_wanted: Notify,
}

#[derive(Default)]
struct Reach {
    published: i64,
    wanted: i64,
}

impl Reaches {
    pub fn want(&self, key: PartitionKey, offset: i64) {
        if !self.has(key, offset) {
            self.lock().entry(key).or_default().wanted = offset;
        }
    }

    pub fn wanted(&self, key: PartitionKey) -> i64 {
        self.lock().get(&key).map_or(0, |it| it.wanted)
    }

    pub fn note_published(&self, key: PartitionKey, offset: i64) {
        self.lock().entry(key).or_default().published = offset;
    }

    /// Whether the published manifest covers all records before `offset`.
    pub fn has(&self, key: PartitionKey, offset: i64) -> bool {
        self.lock().get(&key).map_or(0, |it| it.published) >= offset
    }

    pub fn retain(&self, is_led: impl Fn(PartitionKey) -> bool) {
        self.lock().retain(|key, _| is_led(*key));
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<PartitionKey, Reach>> {
        self.partitions
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
