//! The trait through which jobs access a partition's log, so that they can run against the broker's
//! partitions or in-memory logs.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use streamgauge_protocol::batch::ReadError;
use streamgauge_replica::shard::derived_times::{DerivedTime, DerivedTimes};
use streamgauge_replica::shard::event::TimeBound;
use streamgauge_replica::shard::mirror::SourceEnd;
use thiserror::Error;
use tokio::sync::Notify;

pub use super::parts::LogParts;

/// The log of one partition, whichever broker leads it.
pub trait JobLog: Send + Sync + 'static {
    /// Appends one record batch (magic v2, base offset 0). Batches enter the log in call order,
    /// whether or not the futures are polled; each future resolves once its batch has committed, to
    /// the batch's first offset.
    fn append(&self, batch: Bytes) -> BoxFuture<'static, Result<i64, LogError>>;

    /// Reads whole batches below [`JobLog::stable_offset`], from the one that holds `offset` on,
    /// with the batches of aborted transactions emptied. Returns about `bytes_max` bytes, but at
    /// least one batch.
    fn read(&self, offset: i64, bytes_max: usize) -> BoxFuture<'static, Result<Chunk, LogError>>;

    /// A synchronous reader for parts of batches, if this broker has a replica.
    fn parts(&self) -> Option<Arc<dyn LogParts>> {
        None
    }

    /// The offset of the first record whose timestamp is at least `time_ms`;
    /// [`JobLog::stable_offset`] if there is none.
    fn offset_at(&self, time_ms: i64) -> BoxFuture<'static, Result<i64, LogError>>;

    /// Resolves once the local offsets have reached the leader's current ones.
    fn catch_up(&self) -> BoxFuture<'static, Result<(), LogError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// The end of what can be read: all records below are committed, and no transaction among them
    /// is open.
    fn stable_offset(&self) -> i64;

    /// A lower bound on the log's end offset. It may include acknowledged appends that
    /// [`JobLog::stable_offset`] does not show yet.
    fn appended_end(&self) -> i64 {
        self.stable_offset()
    }

    /// The offset after the last committed record.
    fn high_watermark(&self) -> i64;

    /// The first offset that is still in the log.
    fn start_offset(&self) -> i64;

    /// The partition's leader epoch.
    fn leader_epoch(&self) -> i32;

    /// True if the partition has a reachable leader.
    fn is_serving(&self) -> bool;

    /// Requests a guarantee that future records get append times later than `wanted_ms`, or than
    /// the closest time that the leader's clock allows.
    fn time_bound(&self, wanted_ms: i64) -> BoxFuture<'static, Result<TimeBound, LogError>>;

    /// The time up to which a derived partition's results are complete. Call this on the first
    /// partition of the job's internal topic. See [`DerivedTimes::ask`].
    fn derived_time(
        &self,
        derived_partition: i32,
        wanted_ms: i64,
    ) -> BoxFuture<'static, Result<DerivedTime, LogError>>;

    /// [`JobLog::derived_time`] with the job's [`DerivedTimes::lost_groups`].
    fn derived_progress(
        &self,
        derived_partition: i32,
        wanted_ms: i64,
    ) -> BoxFuture<'static, Result<(DerivedTime, Bytes), LogError>> {
        let (time, here) = (
            self.derived_time(derived_partition, wanted_ms),
            self.derived_times(),
        );
        Box::pin(async move {
            Ok((
                time.await?,
                here.map(|it| it.lost_groups()).unwrap_or_default(),
            ))
        })
    }

    /// The shared state in which a local job publishes the times that [`JobLog::derived_time`]
    /// returns. `None` unless this broker leads the partition.
    fn derived_times(&self) -> Option<Arc<DerivedTimes>>;

    /// For a mirror: the source partition's end offset, if the leader responds and has it.
    fn source_end(&self) -> BoxFuture<'static, Option<SourceEnd>> {
        Box::pin(std::future::ready(None))
    }

    /// [`JobLog::source_end`], plus the source's last stable offset (or its end offset if that is
    /// unknown). A link copies records only up to that offset.
    fn source_ends(&self) -> BoxFuture<'static, Option<(SourceEnd, i64)>> {
        let end = self.source_end();
        Box::pin(async move { end.await.map(|end| (end, end.offset)) })
    }

    /// Fails if a background task of the log has ended, so that the log no longer updates. It must
    /// then be reopened.
    fn check(&self) -> Result<(), LogError> {
        Ok(())
    }

    /// Registers `waiter` for one notification, at the next commit or change of state. Register
    /// before checking the log.
    fn wake(&self, waiter: &Arc<Notify>);

    /// Moves the start of the log up to `before_offset`.
    fn delete_records(&self, before_offset: i64) -> BoxFuture<'static, Result<(), LogError>>;

    /// The last committed sequence of a producer; `None` if the partition does not know the
    /// producer.
    fn last_sequence(&self, producer_id: i64) -> BoxFuture<'static, Result<Option<i32>, LogError>>;
}

/// The batches returned by one read of a log.
#[derive(Debug, Clone, Default)]
pub struct Chunk {
    /// Whole batches, one after another in each slice.
    pub slices: Vec<Bytes>,
    /// The offset to read next. If nothing was found, this is the requested offset.
    pub next_offset: i64,
    /// The stable offset at the time of reading.
    pub stable_offset: i64,
}

impl Chunk {
    /// The offset at which to continue after a read from `offset`.
    pub fn read_to(&self, offset: i64) -> i64 {
        // If the read found nothing and did not advance, compaction has removed everything below
        // the stable offset. (A read that did advance may have skipped aborted transactions.)
        match self.slices.is_empty() && self.next_offset <= offset {
            true => self.stable_offset.max(offset),
            false => self.next_offset,
        }
    }
}

/// The error message of [`JobLog::derived_time`] while the upstream job is not running.
pub(super) const NOT_STARTED: &str = "the job that writes the source topic has not started";

/// Why an operation on a log failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LogError {
    #[error("the partition has another leader, or none")]
    NotLeader,
    #[error("offset {offset} is outside the log, which starts at {start_offset}")]
    OutOfRange { offset: i64, start_offset: i64 },
    #[error("{0}")]
    Failed(String),
    /// A temporary failure that resolves if the caller waits.
    #[error("{1}")]
    Outage(Outage, String),
}

impl LogError {
    pub fn outage(&self) -> Option<Outage> {
        match self {
            LogError::Outage(outage, _) => Some(*outage),
            _ => None,
        }
    }

    /// True if the failure is due to a tiered topic's remote store being slow or unavailable.
    pub fn is_of_remote_store(&self) -> bool {
        self.outage() == Some(Outage::RemoteStore)
    }

    /// Converts an error from decoding a batch. A lack of working memory becomes an outage.
    pub fn of_batch(error: impl Into<ReadError>) -> LogError {
        match error.into() {
            error @ ReadError::Memory(_) => {
                LogError::Outage(Outage::WorkingMemory, error.to_string())
            }
            error => LogError::Failed(error.to_string()),
        }
    }
}

/// The cause of a [`LogError::Outage`]. The variant names are sent between brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outage {
    DiskSpace,
    RemoteStore,
    WorkingMemory,
}
