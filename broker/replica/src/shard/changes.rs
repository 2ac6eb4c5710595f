//! The partitions whose leadership or replicas have changed.
//!
//! Shards note a change when they make it, so that nobody has to search all partitions for it.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use streamgauge_process::meters::Counter;
use tokio::sync::watch;

use super::view::PartitionKey;

/// Partitions on this broker whose leader, in-sync replicas or own replica has changed.
#[derive(Debug, Default)]
pub struct Changes {
    /// The changes since the last [`Self::take`]. A set, since nobody may come to take them.
    partitions: Mutex<BTreeSet<PartitionKey>>,
    noted: watch::Sender<()>,
    /// How often a partition that is led here has lost a replica in sync…
    pub in_sync_shrinks: Counter,
    /// …and how often it has got one.
    pub in_sync_expands: Counter,
}

impl Changes {
    /// Call this after the change itself, so that whoever is woken sees it.
    pub fn note(&self, partitions: impl IntoIterator<Item = PartitionKey>) {
        let mut changed = self
            .partitions
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        changed.extend(partitions);
        drop(changed);
        self.noted.send_replace(());
    }

    /// Returns the changes since the last call. Only one task may call this.
    pub fn take(&self) -> BTreeSet<PartitionKey> {
        let mut changed = self
            .partitions
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut changed)
    }

    /// Wakes the caller at each change. Any number of tasks may subscribe.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.noted.subscribe()
    }
}
