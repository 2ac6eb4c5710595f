//! How far the manifest of each partition reaches, and how far a save point needs it to.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use streamgauge_replica::shard::view::PartitionKey;
use tokio::sync::Notify;

/// Of the partitions that this broker leads.
#[derive(Default)]
pub struct Reaches {
    partitions: Mutex<HashMap<PartitionKey, Reach>>,
    /// Starts the next task interval early.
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

    /// Whether a restore has the records before this offset.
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
