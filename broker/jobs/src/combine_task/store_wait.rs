//! Waits for the records of a tiered source while its remote store is slow or fails.
//!
//! The task keeps flushing, so windows before those records are still emitted. Later windows cannot
//! close, since the partition has unread records. No other partition is read meanwhile, because its
//! windows would stay open and could fill merge's state to the limit.

use streamgauge_physical_plan::events::split_source;
use tokio::time::Instant;

use super::Running;
use crate::source::remote_store::{self, RETRY_INTERVAL};

/// A read that failed in the remote store and is to be retried.
pub(super) struct StoreWait {
    source: i32,
    offset: Option<i64>,
    retry_at: Instant,
}

impl Running<'_> {
    /// Schedules a retry after the remote store has failed a partition's next read.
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

    /// True until the failed read is due for a retry. The wait ends once the partition has
    /// advanced, which another broker's pre-aggregate can also cause.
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
