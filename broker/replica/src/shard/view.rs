//! The state of a partition that readers use without contacting its shard, including its log below
//! the high watermark.
//!
//! The shard is the only writer. Readers load positions with acquire ordering and read the log's
//! files directly; a position is published only after the bytes below it are.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use arc_swap::ArcSwap;
use streamgauge_process::meters::Counter;
use streamgauge_storage::log::LogReader;
use tokio::sync::Notify;
use uuid::Uuid;

use super::changes::Changes;
use super::derived_times::DerivedTimes;
use super::mirror::SourceEnd;

/// Identifies a partition by its topic's id and its index. A recreated topic has a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PartitionKey {
    pub topic_id: Uuid,
    pub index: i32,
}

impl PartitionKey {
    /// The number of the partition's shard. Neighbouring partitions go to different shards.
    pub fn shard(self, shards: usize) -> usize {
        let hash =
            (self.topic_id.as_u128() as u64).wrapping_add(u64::from(self.index.unsigned_abs()));
        (hash % shards.max(1) as u64) as usize
    }
}

/// The records and bytes that a replica has appended as the leader since it was opened.
#[derive(Debug, Default)]
pub struct AppendCounts {
    pub records: Counter,
    pub bytes: Counter,
}

/// The published state of a partition.
pub struct PartitionView {
    key: PartitionKey,
    reader: LogReader,
    /// The epoch of the assignment that removed this replica's predecessor; see
    /// [`crate::replication::membership::Membership::joins_after`].
    joins_after: u64,
    high_watermark: AtomicI64,
    last_stable_offset: AtomicI64,
    leader: AtomicI32,
    /// On the leader: the brokers whose replicas are in sync.
    in_sync: ArcSwap<Vec<i32>>,
    leader_epoch: AtomicI32,
    /// The epoch of the last assignment that the group has reached.
    settled: AtomicU64,
    /// This replica leads, and the first entry of its term is committed.
    serving: AtomicBool,
    /// The replica takes part in its group and knows a leader.
    follows: AtomicBool,
    deleted: AtomicBool,
    damaged: AtomicBool,
    failure: OnceLock<String>,
    appended: AppendCounts,
    waiters: Waiters,
    /// The progress of an aggregation's results. Only its internal topic's first partition uses
    /// this.
    derived_times: Arc<DerivedTimes>,
    source_end: Mutex<Option<SourceEnd>>,
    source_stable_offset: AtomicI64,
    /// The offset below which all jobs had read the records at the last check.
    read_by_jobs: AtomicI64,
    /// Set when retention keeps expired records because jobs may not have read them.
    awaits_jobs: AtomicBool,
    /// Notified of every change except those of offsets.
    changes: Arc<Changes>,
}

impl PartitionView {
    pub fn new(key: PartitionKey, reader: LogReader, high_watermark: i64) -> Self {
        Self::of_replica(key, reader, high_watermark, 0, Arc::default())
    }

    /// Creates the view of a replica. `joins_after` is the epoch of the assignment that removed its
    /// predecessor from this broker; 0 if there was none.
    pub(super) fn of_replica(
        key: PartitionKey,
        reader: LogReader,
        high_watermark: i64,
        joins_after: u64,
        changes: Arc<Changes>,
    ) -> Self {
        Self {
            key,
            reader,
            joins_after,
            high_watermark: AtomicI64::new(high_watermark),
            last_stable_offset: AtomicI64::new(high_watermark),
            leader: AtomicI32::new(-1),
            in_sync: ArcSwap::default(),
            leader_epoch: AtomicI32::new(-1),
            settled: AtomicU64::new(0),
            serving: AtomicBool::new(false),
            follows: AtomicBool::new(false),
            deleted: AtomicBool::new(false),
            damaged: AtomicBool::new(false),
            failure: OnceLock::new(),
            appended: AppendCounts::default(),
            waiters: Waiters::default(),
            derived_times: Arc::default(),
            source_end: Mutex::default(),
            source_stable_offset: AtomicI64::new(i64::MAX),
            read_by_jobs: AtomicI64::new(0),
            awaits_jobs: AtomicBool::new(false),
            changes,
        }
    }

    pub fn key(&self) -> PartitionKey {
        self.key
    }

    /// Whether this replica was created after the assignment of that epoch removed its predecessor.
    /// A restarted broker may receive that assignment again, if it had not known that it was
    /// committed.
    pub fn has_come_after(&self, epoch: u64) -> bool {
        self.joins_after > 0 && self.joins_after >= epoch
    }

    pub fn reader(&self) -> &LogReader {
        &self.reader
    }

    /// The offset after the last committed record: consumers read below it.
    pub fn high_watermark(&self) -> i64 {
        self.high_watermark.load(Ordering::Acquire)
    }

    /// The first offset that an open transaction may still change; consumers with
    /// `read_committed` read below it.
    pub fn last_stable_offset(&self) -> i64 {
        self.last_stable_offset.load(Ordering::Acquire)
    }

    /// The first offset in the local log or the remote tier. [`Self::reader`] reads only the
    /// former.
    pub fn log_start_offset(&self) -> i64 {
        self.reader.earliest_offset()
    }

    pub fn appended(&self) -> &AppendCounts {
        &self.appended
    }

    /// Counts a batch that this replica has appended as the leader.
    pub(super) fn note_appended(&self, records: u64, bytes: u64) {
        // No atomic read-modify-write is needed: only the partition's shard writes these counters.
        self.appended.records.add_alone(records);
        self.appended.bytes.add_alone(bytes);
    }

    /// Whether the replica was found to be corrupt, or to have lost what it acknowledged.
    pub fn is_damaged(&self) -> bool {
        self.damaged.load(Ordering::Acquire)
    }

    /// Marks the replica as damaged. It still votes, unless it [has failed](Self::has_failed).
    pub fn publish_damaged(&self) {
        self.damaged.store(true, Ordering::Release);
        self.changes.note([self.key]);
    }

    /// Whether the replica takes no more writes until its broker starts again.
    pub fn has_failed(&self) -> bool {
        self.failure().is_some()
    }

    /// Whether retention has requested a new [`Self::publish_read_by_jobs`] since the last call.
    pub fn take_awaits_jobs(&self) -> bool {
        self.awaits_jobs.swap(false, Ordering::AcqRel)
    }

    pub fn publish_read_by_jobs(&self, offset: i64) {
        self.read_by_jobs.store(offset, Ordering::Release);
    }

    /// Returns the offset up to which all jobs are known to have read, and requests an update.
    pub(super) fn ask_read_by_jobs(&self) -> i64 {
        self.awaits_jobs.store(true, Ordering::Release);
        self.read_by_jobs.load(Ordering::Acquire)
    }

    /// Why the replica takes no more writes.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    /// Marks the replica as failed: it accepts no more writes, since its files' contents are
    /// unknown.
    pub fn publish_failed(&self, reason: &str) {
        self.failure.get_or_init(|| reason.to_owned());
        self.changes.note([self.key]);
        self.waiters.notify();
    }

    /// Whether the replica takes part in its group and knows a leader, so that it gets new records.
    pub fn follows(&self) -> bool {
        self.follows.load(Ordering::Acquire)
    }

    pub fn publish_follows(&self, follows: bool) {
        self.follows.store(follows, Ordering::Release);
    }

    /// The leader's broker id according to this replica; -1 if unknown. It may be stale if the
    /// replica cannot write.
    pub fn leader(&self) -> i32 {
        self.leader.load(Ordering::Acquire)
    }

    /// On the leader: the brokers whose replicas are in sync, itself included.
    pub fn in_sync(&self) -> Arc<Vec<i32>> {
        self.in_sync.load_full()
    }

    pub(super) fn publish_in_sync(&self, mut in_sync: Vec<i32>) {
        in_sync.sort_unstable();
        let before = self.in_sync.load();
        if **before != in_sync {
            // Do not count a new leader's first in-sync set as a shrink or an expansion.
            if self.is_serving() {
                match in_sync.len() < before.len() {
                    true => self.changes.in_sync_shrinks.add(1),
                    false => self.changes.in_sync_expands.add(1),
                }
            }
            self.in_sync.store(Arc::new(in_sync));
            self.changes.note([self.key]);
        }
    }

    /// The Raft term of the leader less one, or -1 before the first election.
    pub fn leader_epoch(&self) -> i32 {
        self.leader_epoch.load(Ordering::Acquire)
    }

    /// The epoch of the last assignment that the group's membership has reached.
    pub fn settled(&self) -> u64 {
        self.settled.load(Ordering::Acquire)
    }

    pub(super) fn publish_settled(&self, epoch: u64) {
        self.settled.store(epoch, Ordering::Release);
        self.waiters.notify();
    }

    /// Whether this broker may serve requests for the partition as its leader.
    pub fn is_serving(&self) -> bool {
        self.serving.load(Ordering::Acquire)
    }

    /// The progress of an aggregation's results, if this is the first partition of its internal
    /// topic.
    pub fn derived_times(&self) -> &Arc<DerivedTimes> {
        &self.derived_times
    }

    /// On the leader of a mirror: the source's end offset as of the last fetch from it.
    pub fn source_end(&self) -> Option<SourceEnd> {
        *self
            .source_end
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub fn publish_source_end(&self, end: SourceEnd) {
        *self
            .source_end
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(end);
    }

    /// The source's last stable offset, at least as recent as a [`Self::source_end`] read before.
    pub fn source_stable_offset(&self) -> i64 {
        self.source_stable_offset.load(Ordering::Acquire)
    }

    /// Publishes the source's last stable offset. Call this before [`Self::publish_source_end`].
    pub fn publish_source_stable_offset(&self, offset: i64) {
        self.source_stable_offset.store(offset, Ordering::Release);
    }

    pub fn is_deleted(&self) -> bool {
        self.deleted.load(Ordering::Acquire)
    }

    /// Registers a waiter to be notified when records are committed or the partition's state
    /// changes. It stays registered until it is notified once. Register before looking at the
    /// positions, or a change in between is missed.
    pub fn wake(&self, waiter: &Arc<Notify>) {
        self.waiters.add(waiter);
    }

    pub(super) fn publish_positions(&self, high_watermark: i64, last_stable_offset: i64) {
        let before = self.high_watermark.swap(high_watermark, Ordering::AcqRel);
        assert!(
            before <= high_watermark,
            "high watermark of {:?} would go back from {before} to {high_watermark}",
            self.key
        );
        self.last_stable_offset
            .store(last_stable_offset, Ordering::Release);
        self.waiters.notify();
    }

    pub fn publish_leadership(&self, leader: i32, leader_epoch: i32, serving: bool) {
        self.leader.store(leader, Ordering::Release);
        self.leader_epoch.store(leader_epoch, Ordering::Release);
        self.serving.store(serving, Ordering::Release);
        self.changes.note([self.key]);
        self.waiters.notify();
    }

    pub(super) fn publish_deleted(&self) {
        self.serving.store(false, Ordering::Release);
        self.deleted.store(true, Ordering::Release);
        self.changes.note([self.key]);
        self.waiters.notify();
    }

    /// Wakes readers without a change of positions, e.g. after the log start offset moved.
    pub(super) fn publish_change(&self) {
        self.waiters.notify();
    }
}

/// The readers that wait for a partition to change.
#[derive(Default)]
struct Waiters {
    /// Whether any waiter is registered. It avoids the lock when none is, which is common under
    /// load.
    any: AtomicBool,
    /// The address of the last waiter in the list, or 0. It avoids the lock when a consumer
    /// registers again with an idle partition. The list's reference keeps the address from being
    /// reused.
    last: AtomicUsize,
    list: Mutex<Vec<Weak<Notify>>>,
}

impl Waiters {
    fn add(&self, waiter: &Arc<Notify>) {
        if self.last.load(Ordering::SeqCst) == Arc::as_ptr(waiter).addr() {
            return;
        }
        let mut list = self.list.lock().unwrap_or_else(PoisonError::into_inner);
        // Clear `last` first: that waiter may be dropped below, which frees its address for reuse.
        self.last.store(0, Ordering::SeqCst);
        // Prune dead entries before the list grows, which bounds it by the number of live waiters.
        // Fetches that time out on an idle partition leave such entries behind.
        if list.len() == list.capacity() {
            list.retain(|other| other.strong_count() > 0);
        }
        if !list
            .iter()
            .any(|other| other.as_ptr() == Arc::as_ptr(waiter))
        {
            list.push(Arc::downgrade(waiter));
        }
        // Use a swap, not a store: if `notify` has just found no waiters, this reads its write, and
        // so observes the positions published before it. A store could be reordered after the
        // caller's next load of the positions, and the change would be missed.
        self.any.swap(true, Ordering::SeqCst);
        let last = list.last().map_or(0, |last| last.as_ptr().addr());
        self.last.store(last, Ordering::SeqCst);
    }

    fn notify(&self) {
        if !self.any.swap(false, Ordering::SeqCst) {
            return;
        }
        let mut list = self.list.lock().unwrap_or_else(PoisonError::into_inner);
        self.last.store(0, Ordering::SeqCst);
        let waiting = std::mem::take(&mut *list);
        drop(list);
        for waiter in waiting.iter().filter_map(Weak::upgrade) {
            waiter.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn each_registration_is_notified_once_however_often_it_is_repeated() {
        let (waiters, both) = (
            Waiters::default(),
            [(); 2].map(|()| Arc::new(Notify::new())),
        );
        for (order, expected) in [
            (&[0, 0][..], [true, false]),
            (&[0], [true, false]),
            (&[], [false, false]),
            (&[0, 1, 0, 1], [true, true]),
            (&[1], [false, true]),
        ] {
            order.iter().for_each(|at| waiters.add(&both[*at]));
            waiters.notify();
            let notified = both.each_ref().map(|it| it.notified().now_or_never());
            assert_eq!(notified.map(|it| it.is_some()), expected, "{order:?}");
        }
    }
}
