//! The partitions whose leadership or replicas have changed.
//!
//! Shards record each change as they make it, so that no task has to scan all partitions.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use streamgauge_process::meters::Counter;
use tokio::sync::watch;

use super::view::PartitionKey;

/// Partitions on this broker whose leader, in-sync replicas or own replica has changed.
#[derive(Debug, Default)]
pub struct Changes {
    /// The changes since the last [`Self::take`]. As a set, it stays bounded if that is never
    /// called.
    partitions: Mutex<BTreeSet<PartitionKey>>,
    noted: watch::Sender<()>,
    /// How often the in-sync replicas of a partition that is led here have shrunk.
    pub in_sync_shrinks: Counter,
    /// How often the in-sync replicas of a partition that is led here have expanded.
    pub in_sync_expands: Counter,
}

impl Changes {
    /// Records changed partitions and wakes the subscribers. Call it after making the change, so
    /// that they observe it.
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

    /// Returns a receiver that is notified of each change. Any number of tasks may subscribe.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.noted.subscribe()
    }
}
