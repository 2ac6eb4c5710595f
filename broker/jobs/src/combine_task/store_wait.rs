//! Waits for the records of a tiered source while its remote store is slow or fails.
//!
//! The task goes on flushing, so the windows before those records are reported. Their partition
//! has unread records, so no later window ends. No other partition is read meanwhile: its windows
//! would stay open, and could fill the state until merge takes nothing more.

use streamgauge_physical_plan::events::split_source;
use tokio::time::Instant;

use super::Running;
use crate::source::remote_store::{self, RETRY_INTERVAL};

/// A read that the store has failed.
pub(super) struct StoreWait {
    source: i32,
    offset: Option<i64>,
    retry_at: Instant,
}

impl Running<'_> {
    /// Call this if the store has failed the next read of a partition.
    pub(super) fn begin_store_wait(&mut self, source: i32) {
        self.show_store_wait(source);
        self.store_wait = Some(StoreWait {
            source,
            offset: self.combiner.next_offset(source),
            retry_at: Instant::now() + RETRY_INTERVAL,
        });
    }

    pub(super) fn show_store_wait(&self, source: i32) {
        let topics = self.task.plan.source_topics();
        let topic = topics.get(split_source(source).0).copied();
        let reason = remote_store::reason(topic);
        self.task.pauses.set_of_store(Some(reason));
    }

    /// True until it is time for the next attempt. The wait ends once the partition has advanced,
    /// also by another broker's pre-aggregate.
    pub(super) fn awaits_store(&mut self) -> bool {
        let Some(wait) = &self.store_wait else {
            return false;
        };
        if self.combiner.next_offset(wait.source) == wait.offset {
            return Instant::now() < wait.retry_at;
        }
        self.store_wait = None;
        self.task.pauses.set_of_store(None);
        false
    }
}
