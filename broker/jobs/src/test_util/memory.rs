//! A cluster in memory for tests. Appends commit a moment later; a crash keeps some of those that
//! had not committed.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use streamgauge_aggregator::binding::discover;
use streamgauge_aggregator::check::{SourceTopic, compile, parse, reset_clears};
use streamgauge_aggregator::in_place::changed_text;
use streamgauge_aggregator::version::{Begin, Migration, Step, Version, Versions};
use streamgauge_cluster::controller::job_gaps::{JobGapChange, JobGaps};
use streamgauge_protocol::batch::validate::with_timestamps;
use streamgauge_protocol::batch::{BatchHeader, BatchRecords, RecordView, TimestampType};
use streamgauge_replica::shard::derived_times::{DerivedTime, DerivedTimes};
use streamgauge_replica::shard::event::TimeBound;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot, watch};
use uuid::Uuid;

use crate::config::Clock;
use crate::partitions::cluster::{DerivedTopic, JobCluster, NewJobTopic, TopicInfo};
use crate::partitions::cluster_log::PartitionPlace;
use crate::partitions::log::{Chunk, JobLog, LogError, LogParts};
use crate::partitions::partition_request::Operation;
use crate::partitions::reader::PartitionReader;
use crate::safeguards::budget::StateBudget;

const COMMIT_AFTER: Duration = Duration::from_millis(2);
const SLOW_READ: Duration = Duration::from_millis(25);

/// A log whose appends commit in order, [`COMMIT_AFTER`] later.
#[derive(Clone, Default)]
pub struct MemoryLog {
    inner: Arc<Mutex<Inner>>,
    crash: Arc<CrashPoint>,
    derived_times: Arc<DerivedTimes>,
}

#[derive(Default)]
struct Inner {
    committed: Vec<(BatchHeader, Bytes)>,
    pending: VecDeque<(Bytes, oneshot::Sender<Result<i64, LogError>>)>,
    start_offset: i64,
    committed_end: i64,
    end: i64,
    /// The last sequence of each producer, including batches that have not committed.
    tips: HashMap<i64, i32>,
    /// The last sequence of each producer in committed batches.
    committed_tips: HashMap<i64, i32>,
    waiters: Vec<Weak<Notify>>,
    deleted: bool,
    is_leaderless: bool,
    is_slow: bool,
    /// Batches whose parts come back changed, until a checked read has the replica replaced.
    damaged: BTreeSet<i64>,
    /// The lowest offset from which whole batches were read, and their bytes.
    #[cfg(test)]
    reads: Option<(i64, usize)>,
    /// The error with which all appends fail.
    refusal: Option<String>,
    /// Gives the records their append times, if the topic has any, and the least that the next one
    /// may have.
    append_clock: Option<(Clock, i64)>,
}

/// Notifies a test after a given number of appends, and refuses an append when told to.
#[derive(Default)]
pub struct CrashPoint {
    appends_left: AtomicI64,
    failure_in: AtomicI64,
    pub reached: Notify,
}

impl CrashPoint {
    pub fn arm(&self, appends: i64) {
        self.appends_left.store(appends, Ordering::SeqCst);
    }

    /// Refuses one append: the one with this number, counted from now. 0 refuses none.
    pub fn arm_failure(&self, appends: i64) {
        self.failure_in.store(appends, Ordering::SeqCst);
    }

    /// True if this append is to be refused.
    fn count(&self) -> bool {
        if self.appends_left.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.reached.notify_one();
        }
        self.failure_in.fetch_sub(1, Ordering::SeqCst) == 1
    }
}

impl MemoryLog {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends and commits at once, like records that clients wrote long ago.
    pub fn append_committed(&self, batch: Bytes) {
        let mut inner = self.lock();
        assert!(inner.pending.is_empty());
        let batch = inner.stamp(batch);
        inner.commit(batch);
        inner.notify();
    }

    /// Loses all but the first `kept` batches, like a restore from an old copy.
    #[cfg(test)]
    pub(crate) fn rewind(&self, kept: usize) {
        let mut inner = self.lock();
        inner.committed.truncate(kept);
        let last = inner.committed.last();
        inner.committed_end = last.map_or(0, |(header, _)| header.last_offset() + 1);
        inner.end = inner.committed_end;
    }

    /// Removes the last batch and keeps its offsets, like compaction.
    #[cfg(test)]
    pub(crate) fn compact_last_batch(&self) {
        self.lock().committed.pop();
    }

    /// Refuses all appends with this error, or with `None` takes them again.
    #[cfg(test)]
    pub(crate) fn set_refusal(&self, refusal: Option<&str>) {
        self.lock().refusal = refusal.map(str::to_owned);
    }

    #[cfg(test)]
    pub(crate) fn damage(&self, offset: i64) {
        self.lock().damaged.insert(offset);
    }

    /// The lowest offset from which whole batches were read, and their bytes.
    #[cfg(test)]
    pub(crate) fn reads(&self) -> (i64, usize) {
        self.lock().reads.unwrap_or((i64::MAX, 0))
    }

    /// Crashes the log. Only the first `kept` of the unanswered appends survive.
    pub fn crash(&self, kept: usize) {
        self.settle(kept);
        self.lock().waiters.clear();
    }

    /// Changes the leader. The new one has only the first `kept` of the unanswered appends, and
    /// nobody is told which.
    pub fn change_leader(&self, kept: usize) {
        self.settle(kept);
        self.lock().notify();
    }

    fn settle(&self, kept: usize) {
        let mut inner = self.lock();
        for (position, (batch, _)) in std::mem::take(&mut inner.pending).into_iter().enumerate() {
            if position < kept {
                inner.commit(batch);
            }
        }
        inner.end = inner.committed_end;
        let committed: Vec<BatchHeader> =
            inner.committed.iter().map(|(header, _)| *header).collect();
        inner.committed_tips = committed
            .iter()
            .filter(|header| header.has_producer_id())
            .map(|header| (header.producer_id, header.last_sequence()))
            .collect();
        inner.tips = inner.committed_tips.clone();
    }

    /// The last sequence of each producer in committed batches.
    pub fn committed_tips(&self) -> HashMap<i64, i32> {
        self.lock().committed_tips.clone()
    }

    pub fn set_leaderless(&self, is_leaderless: bool) {
        self.lock().is_leaderless = is_leaderless;
    }

    /// Makes each read return one batch, after [`SLOW_READ`].
    #[cfg(test)]
    pub(crate) fn slow_down(&self) {
        self.lock().is_slow = true;
    }

    pub fn forget_producers(&self) {
        let mut inner = self.lock();
        inner.tips.clear();
        inner.committed_tips.clear();
    }

    /// All committed records from the log's start.
    pub fn records(&self) -> Vec<RecordView> {
        let inner = self.lock();
        let mut records = Vec::new();
        for (header, batch) in &inner.committed {
            if header.last_offset() < inner.start_offset {
                continue;
            }
            let opened = BatchRecords::open(batch, 1 << 30).unwrap();
            records.extend(opened.views().map(Result::unwrap));
        }
        records
    }

    fn delete(&self) {
        let mut inner = self.lock();
        inner.deleted = true;
        inner.notify();
    }
}

impl Inner {
    fn append_time(&mut self) -> Option<i64> {
        let (clock, least_ms) = self.append_clock.as_mut()?;
        *least_ms = clock().max(*least_ms);
        Some(*least_ms)
    }

    fn stamp(&mut self, batch: Bytes) -> Bytes {
        let batch = match self.append_time() {
            Some(time_ms) => with_timestamps(&batch, TimestampType::LogAppendTime, time_ms),
            None => Ok(batch),
        };
        let mut stamped = batch.unwrap().to_vec();
        stamped[..8].copy_from_slice(&self.end.to_be_bytes());
        self.end = BatchHeader::parse(&stamped).unwrap().last_offset() + 1;
        Bytes::from(stamped)
    }

    fn commit(&mut self, batch: Bytes) {
        let header = BatchHeader::parse(&batch).unwrap();
        assert_eq!(header.base_offset, self.committed_end);
        self.committed_end = header.last_offset() + 1;
        if header.has_producer_id() {
            self.committed_tips
                .insert(header.producer_id, header.last_sequence());
        }
        self.committed.push((header, batch));
    }

    fn notify(&mut self) {
        for waiter in std::mem::take(&mut self.waiters)
            .iter()
            .filter_map(Weak::upgrade)
        {
            waiter.notify_one();
        }
    }

    fn check_sequence(&mut self, batch: &Bytes) -> Result<(), LogError> {
        let header = BatchHeader::parse(batch).unwrap();
        if !header.has_producer_id() {
            return Ok(());
        }
        if let Some(last) = self.tips.get(&header.producer_id)
            && header.base_sequence != last.wrapping_add(1) & i32::MAX
        {
            return Err(LogError::Failed(format!(
                "sequence {} after {last} of producer {}",
                header.base_sequence, header.producer_id
            )));
        }
        self.tips.insert(header.producer_id, header.last_sequence());
        Ok(())
    }
}

impl JobLog for MemoryLog {
    fn append(&self, batch: Bytes) -> BoxFuture<'static, Result<i64, LogError>> {
        if self.crash.count() {
            let error = LogError::Failed("the disk is full".to_owned());
            return Box::pin(std::future::ready(Err(error)));
        }
        let (reply, answer) = oneshot::channel();
        {
            let mut inner = self.lock();
            if inner.deleted {
                return Box::pin(std::future::ready(Err(LogError::NotLeader)));
            }
            if let Some(refusal) = inner.refusal.clone() {
                return Box::pin(std::future::ready(Err(LogError::Failed(refusal))));
            }
            if let Err(error) = inner.check_sequence(&batch) {
                return Box::pin(std::future::ready(Err(error)));
            }
            let batch = inner.stamp(batch);
            inner.pending.push_back((batch, reply));
        }
        let log = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(COMMIT_AFTER).await;
            let mut inner = log.lock();
            if let Some((batch, reply)) = inner.pending.pop_front() {
                let base_offset = BatchHeader::parse(&batch).unwrap().base_offset;
                inner.commit(batch);
                inner.notify();
                drop(reply.send(Ok(base_offset)));
            }
        });
        Box::pin(async move { answer.await.unwrap_or(Err(LogError::NotLeader)) })
    }

    fn read(&self, offset: i64, bytes_max: usize) -> BoxFuture<'static, Result<Chunk, LogError>> {
        let mut inner = self.lock();
        if bytes_max == 1 && inner.damaged.remove(&offset) {
            let error = LogError::Failed("the checksum is wrong".to_owned());
            return Box::pin(std::future::ready(Err(error)));
        }
        if offset < inner.start_offset || offset > inner.committed_end {
            return Box::pin(std::future::ready(Err(LogError::OutOfRange {
                offset,
                start_offset: inner.start_offset,
            })));
        }
        let mut chunk = Chunk {
            slices: Vec::new(),
            next_offset: offset,
            stable_offset: inner.committed_end,
        };
        let mut bytes = 0;
        for (header, batch) in &inner.committed {
            if header.last_offset() < offset {
                continue;
            }
            if bytes > 0 && (inner.is_slow || bytes + batch.len() > bytes_max) {
                break;
            }
            bytes += batch.len();
            chunk.slices.push(batch.clone());
            chunk.next_offset = header.last_offset() + 1;
        }
        #[cfg(test)]
        {
            let (first, before) = inner.reads.unwrap_or((offset, 0));
            inner.reads = Some((first.min(offset), before + bytes));
        }
        let is_slow = inner.is_slow;
        Box::pin(async move {
            if is_slow {
                tokio::time::sleep(SLOW_READ).await;
            }
            Ok(chunk)
        })
    }

    fn parts(&self) -> Option<Arc<dyn LogParts>> {
        Some(Arc::new(Parts(self.clone())))
    }

    fn offset_at(&self, time_ms: i64) -> BoxFuture<'static, Result<i64, LogError>> {
        let mut records = self.records().into_iter();
        let found = records.find(|record| record.timestamp >= time_ms);
        let offset = found.map_or_else(|| self.stable_offset(), |record| record.offset);
        Box::pin(std::future::ready(Ok(offset)))
    }

    fn stable_offset(&self) -> i64 {
        self.lock().committed_end
    }

    fn high_watermark(&self) -> i64 {
        self.lock().committed_end
    }

    fn start_offset(&self) -> i64 {
        self.lock().start_offset
    }

    fn leader_epoch(&self) -> i32 {
        1
    }

    fn is_serving(&self) -> bool {
        let inner = self.lock();
        !inner.deleted && !inner.is_leaderless
    }

    fn time_bound(&self, _: i64) -> BoxFuture<'static, Result<TimeBound, LogError>> {
        let mut inner = self.lock();
        let bound = match inner.append_time() {
            Some(time_ms) => Ok(TimeBound {
                end_offset: inner.end,
                time_ms: time_ms - 1,
            }),
            None => Err(LogError::Failed("no append times".to_owned())),
        };
        Box::pin(std::future::ready(bound))
    }

    fn derived_time(
        &self,
        derived_partition: i32,
        wanted_ms: i64,
    ) -> BoxFuture<'static, Result<DerivedTime, LogError>> {
        let time = self.derived_times.ask(derived_partition, wanted_ms);
        let time = time.ok_or_else(|| LogError::Failed("not started".to_owned()));
        Box::pin(std::future::ready(time))
    }

    fn derived_times(&self) -> Option<Arc<DerivedTimes>> {
        Some(Arc::clone(&self.derived_times))
    }

    fn wake(&self, waiter: &Arc<Notify>) {
        let mut inner = self.lock();
        if !inner
            .waiters
            .iter()
            .any(|other| other.as_ptr() == Arc::as_ptr(waiter))
        {
            inner.waiters.push(Arc::downgrade(waiter));
        }
    }

    fn delete_records(&self, before_offset: i64) -> BoxFuture<'static, Result<(), LogError>> {
        let mut inner = self.lock();
        assert!(before_offset <= inner.committed_end);
        inner.start_offset = inner.start_offset.max(before_offset);
        Box::pin(std::future::ready(Ok(())))
    }

    fn last_sequence(&self, producer_id: i64) -> BoxFuture<'static, Result<Option<i32>, LogError>> {
        let last = self.lock().committed_tips.get(&producer_id).copied();
        Box::pin(std::future::ready(Ok(last)))
    }
}

struct Parts(MemoryLog);

impl Parts {
    fn batch(&self, offset: i64) -> Result<Bytes, String> {
        let inner = self.0.lock();
        let at = (inner.committed).partition_point(|(header, _)| header.last_offset() < offset);
        let found = inner.committed.get(at);
        let found = found.filter(|_| offset >= inner.start_offset);
        let (_, batch) = found.ok_or_else(|| format!("offset {offset} is outside the log"))?;
        Ok(batch.clone())
    }
}

impl LogParts for Parts {
    fn head(&self, offset: i64) -> Result<Vec<u8>, String> {
        Ok(self.batch(offset)?.iter().take(128).copied().collect())
    }

    fn read(&self, offset: i64, from: usize, into: &mut [u8]) -> Result<(), String> {
        let batch = self.batch(offset)?;
        into.copy_from_slice(batch.get(from..from + into.len()).ok_or("past the batch")?);
        if self.0.lock().damaged.contains(&offset) {
            let at = offset as usize * 7 % into.len();
            into[at] ^= 1;
        }
        Ok(())
    }

    fn bytes_before(&self, offset: i64) -> u64 {
        let inner = self.0.lock();
        let batches = inner.committed.iter();
        let before =
            batches.filter(|(it, _)| (inner.start_offset..offset).contains(&it.base_offset));
        before.map(|(_, batch)| batch.len() as u64).sum()
    }
}

/// A partition whose only replica is here.
struct OnlyReplica(Option<MemoryLog>);

impl PartitionPlace for OnlyReplica {
    fn replica(&self) -> Option<Arc<dyn JobLog>> {
        Some(Arc::new(self.0.clone()?))
    }

    fn leader(&self) -> Option<i32> {
        None
    }

    fn ask(
        &self,
        _: i32,
        _: &Operation,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LogError>> {
        Box::pin(std::future::ready(Err(LogError::NotLeader)))
    }
}

/// A cluster of topics, by name.
pub struct MemoryCluster {
    topics: Mutex<BTreeMap<String, MemoryTopic>>,
    next_id: AtomicI64,
    version: watch::Sender<u64>,
    pub crash: Arc<CrashPoint>,
    state_bytes_max: AtomicUsize,
    memory_bytes_max: AtomicUsize,
    budget: Arc<StateBudget>,
    result_bytes_max: AtomicUsize,
    may_migrate: AtomicBool,
    may_write_runs: AtomicBool,
    disk_bytes_max: AtomicUsize,
    disk_room_bytes: AtomicUsize,
}

#[derive(Clone)]
struct MemoryTopic {
    topic_id: Uuid,
    logs: Vec<MemoryLog>,
    declaration: Option<String>,
    producer_id: Option<i64>,
    versions: Option<Versions>,
    is_paused: bool,
    gaps: Arc<JobGaps>,
    /// `delete.retention.ms`, if the topic is compacted.
    tombstone_retention_ms: Option<i64>,
    /// This many of the partitions are missing in the metadata until a job catches up with it.
    unknown_partitions: usize,
}

impl MemoryTopic {
    fn versions(&self) -> Option<Versions> {
        let first = Versions::first(self.declaration.clone()?, self.logs.len() as i32);
        Some(self.versions.clone().unwrap_or(first))
    }
}

impl MemoryCluster {
    pub fn new() -> Arc<MemoryCluster> {
        Arc::new(MemoryCluster {
            topics: Mutex::default(),
            next_id: AtomicI64::new(1),
            version: watch::channel(0).0,
            crash: Arc::default(),
            state_bytes_max: AtomicUsize::new(usize::MAX),
            memory_bytes_max: AtomicUsize::new(usize::MAX),
            budget: Arc::default(),
            result_bytes_max: AtomicUsize::new(usize::MAX),
            may_migrate: AtomicBool::new(false),
            may_write_runs: AtomicBool::new(false),
            disk_bytes_max: AtomicUsize::new(usize::MAX),
            disk_room_bytes: AtomicUsize::new(usize::MAX),
        })
    }

    pub fn set_result_bytes_max(&self, bytes: usize) {
        self.result_bytes_max.store(bytes, Ordering::SeqCst);
        self.changed();
    }

    pub fn set_memory_bytes_max(&self, bytes: usize) {
        self.memory_bytes_max.store(bytes, Ordering::SeqCst);
        self.changed();
    }

    pub fn set_state_bytes_max(&self, bytes: usize) {
        self.state_bytes_max.store(bytes, Ordering::SeqCst);
        self.changed();
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, MemoryTopic>> {
        self.topics.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn changed(&self) {
        self.version.send_modify(|version| *version += 1);
    }

    fn new_log(&self) -> MemoryLog {
        MemoryLog {
            crash: Arc::clone(&self.crash),
            ..MemoryLog::default()
        }
    }

    pub fn create(&self, name: &str, partitions: usize, declaration: Option<&str>) {
        let id = self.next_id.fetch_add(1, Ordering::SeqCst);
        let topic = MemoryTopic {
            topic_id: Uuid::from_u128(id as u128),
            logs: (0..partitions).map(|_| self.new_log()).collect(),
            declaration: declaration.map(str::to_owned),
            producer_id: None,
            versions: None,
            is_paused: false,
            gaps: Arc::default(),
            tombstone_retention_ms: None,
            unknown_partitions: 0,
        };
        self.lock().entry(name.to_owned()).or_insert(topic);
        self.changed();
    }

    /// From now on, records get the time of their append, or none if there is no clock.
    pub fn set_append_clock(&self, name: &str, clock: Option<Clock>) {
        for log in self.partitions(name) {
            let mut log = log.lock();
            let least_ms = log
                .append_clock
                .as_ref()
                .map_or(i64::MIN, |(_, least)| *least);
            log.append_clock = clock.clone().map(|clock| (clock, least_ms));
        }
        self.changed();
    }

    pub fn alter(&self, name: &str, declaration: &str) {
        if let Some(topic) = self.lock().get_mut(name) {
            topic.declaration = Some(declaration.to_owned());
        }
        self.changed();
    }

    /// Changes the only version of a job in place.
    pub fn change_in_place(&self, name: &str, declaration: &str) {
        if let Some(topic) = self.lock().get_mut(name) {
            let (mut versions, partitions) = (topic.versions().unwrap(), topic.logs.len() as i32);
            let old = &versions.front().declaration;
            let text = changed_text(name, old, declaration, partitions).unwrap();
            versions.change_in_place(text.clone());
            (topic.versions, topic.declaration) = (Some(versions), Some(text));
        }
        self.changed();
    }

    /// Adds a version, unless there are too many.
    pub fn add_version(
        &self,
        name: &str,
        declaration: &str,
        more_partitions: usize,
        begin: Begin,
    ) -> bool {
        let mut topics = self.lock();
        let topic = topics.get_mut(name).unwrap();
        let (mut versions, partitions) = (
            topic.versions().unwrap(),
            topic.logs.len() + more_partitions,
        );
        let producer_id = self.next_id.fetch_add(100, Ordering::SeqCst);
        let earlier = versions.all().iter().map(|old| old.declaration.as_str());
        let clears_topic =
            matches!(begin, Begin::Reset(_)) && reset_clears(name, earlier, declaration);
        let is_reset = matches!(begin, Begin::Reset(_));
        let mut version = Version::new(
            declaration.to_owned(),
            partitions as i32,
            Some(producer_id),
            begin,
        );
        version.clears_topic = clears_topic;
        if versions
            .add(version, compile(name, declaration).ok().as_ref())
            .is_err()
        {
            return false;
        }
        if let Some(newest) = versions.all().last().filter(|_| is_reset) {
            topic.gaps = Arc::new(JobGaps::after_reset(newest.number));
        }
        topic.versions = Some(versions);
        topic.declaration = Some(declaration.to_owned());
        drop(topics);
        self.grow(name, partitions);
        true
    }

    #[cfg(test)]
    pub(crate) fn set_compacted(&self, name: &str, tombstone_retention_ms: i64) {
        self.lock().get_mut(name).unwrap().tombstone_retention_ms = Some(tombstone_retention_ms);
        self.changed();
    }

    #[cfg(test)]
    pub(crate) fn allow_migrations(&self) {
        self.may_migrate.store(true, Ordering::SeqCst);
        self.changed();
    }

    /// Lets jobs keep their state on disk, with caches of this size if it is given.
    #[cfg(test)]
    pub(crate) fn allow_runs(&self, cache_bytes: Option<usize>) {
        if let Some(bytes) = cache_bytes {
            self.budget.limit_caches(bytes);
        }
        self.may_write_runs.store(true, Ordering::SeqCst);
        self.changed();
    }

    #[cfg(test)]
    pub(crate) fn set_disk(&self, bytes_max: usize, room_bytes: usize) {
        self.disk_bytes_max.store(bytes_max, Ordering::SeqCst);
        self.disk_room_bytes.store(room_bytes, Ordering::SeqCst);
        self.changed();
    }

    pub fn set_paused(&self, name: &str, is_paused: bool) {
        self.lock().get_mut(name).unwrap().is_paused = is_paused;
        self.changed();
    }

    pub fn grow(&self, name: &str, partitions: usize) {
        let mut topics = self.lock();
        let topic = topics.get_mut(name).unwrap();
        topic.logs.resize_with(partitions, || self.new_log());
        drop(topics);
        self.changed();
    }

    /// Grows a topic for its producers. The metadata lags, and the supervisor is too busy to notice
    /// before the next change.
    pub fn grow_unnoticed(&self, name: &str, partitions: usize) {
        let mut topics = self.lock();
        let topic = topics.get_mut(name).unwrap();
        topic.unknown_partitions = partitions - topic.logs.len();
        topic.logs.resize_with(partitions, || self.new_log());
    }

    pub fn delete(&self, name: &str) {
        if let Some(topic) = self.lock().remove(name) {
            topic.logs.iter().for_each(MemoryLog::delete);
        }
        self.changed();
    }

    /// All partitions of all topics.
    pub fn all(&self) -> Vec<(Uuid, i32, MemoryLog)> {
        let topics = self.lock();
        let partitions = topics.values().flat_map(|topic| {
            let logs = (0..).zip(&topic.logs);
            logs.map(|(index, log)| (topic.topic_id, index, log.clone()))
        });
        partitions.collect()
    }

    pub fn find(&self, topic_id: Uuid, partition: i32) -> Option<MemoryLog> {
        let topics = self.lock();
        let topic = topics.values().find(|topic| topic.topic_id == topic_id)?;
        topic.logs.get(usize::try_from(partition).ok()?).cloned()
    }

    pub fn partition(&self, name: &str, partition: usize) -> MemoryLog {
        self.lock()[name].logs[partition].clone()
    }

    pub fn partitions(&self, name: &str) -> Vec<MemoryLog> {
        self.lock()
            .get(name)
            .map(|topic| topic.logs.clone())
            .unwrap_or_default()
    }

    pub fn names(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    /// Crashes the broker. `kept` says how many of each log's unanswered appends survive.
    pub fn crash(&self, mut kept: impl FnMut() -> usize) {
        for topic in self.lock().values() {
            for log in &topic.logs {
                log.crash(kept());
            }
        }
    }
}

impl JobCluster for MemoryCluster {
    fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    fn derived_topics(&self) -> Vec<DerivedTopic> {
        let topics = self.lock();
        let derived = topics.iter().filter_map(|(name, topic)| {
            Some(DerivedTopic {
                name: name.clone(),
                topic_id: topic.topic_id,
                partitions: topic.logs.len() as i32,
                replication_factor: 1,
                declaration: topic.declaration.clone()?,
                producer_id: topic.producer_id,
                versions: Arc::new(topic.versions()?),
            })
        });
        derived.collect()
    }

    fn topics_with_prefix(&self, prefix: &str) -> Vec<(String, Uuid)> {
        let topics = self.lock();
        let found = topics.iter().filter(|(name, _)| name.starts_with(prefix));
        found
            .map(|(name, topic)| (name.clone(), topic.topic_id))
            .collect()
    }

    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.lock().get(name).map(|topic| TopicInfo {
            topic_id: topic.topic_id,
            partitions: (topic.logs.len() - topic.unknown_partitions) as i32,
        })
    }

    fn catch_up(&self) -> BoxFuture<'_, ()> {
        for topic in self.lock().values_mut() {
            topic.unknown_partitions = 0;
        }
        Box::pin(std::future::ready(()))
    }

    fn has_append_times(&self, topic: &str) -> bool {
        let logs = self.partitions(topic);
        logs.iter().all(|log| log.lock().append_clock.is_some())
    }

    fn log(&self, topic_id: Uuid, partition: i32) -> Option<Arc<dyn JobLog>> {
        Some(Arc::new(self.find(topic_id, partition)?))
    }

    fn reader(&self, topic_id: Uuid, partition: i32) -> PartitionReader {
        PartitionReader::new(OnlyReplica(self.find(topic_id, partition)))
    }

    fn runs_here(&self, _: &str) -> bool {
        true
    }

    fn worker(&self, _: Uuid, _: i32) -> Option<i32> {
        None
    }

    fn ask(&self, _: i32, _: Bytes, _: Duration) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(std::future::ready(Err(
            "there is no other broker".to_owned()
        )))
    }

    fn hold_question(&self) -> Option<OwnedSemaphorePermit> {
        None
    }

    fn step(
        &self,
        topic_id: Uuid,
        version: &Version,
        step: Step,
    ) -> BoxFuture<'static, Result<(), String>> {
        let mut topics = self.lock();
        let mut topic = topics.values_mut().find(|topic| topic.topic_id == topic_id);
        if let (Step::Rebind, Some(topic)) = (&step, &mut topic)
            && let Some(mut versions) = topic.versions()
            && let Some(known) = versions.get(version.number)
            && let Ok(job) = parse(&known.declaration)
            && let Some(how) = Migration::of(&job.topic, known, &|_| SourceTopic::Plain)
            && let Some(text) = versions.migrate(how, self.next_id.fetch_add(100, Ordering::SeqCst))
        {
            (topic.versions, topic.declaration) = (Some(versions), Some(text));
            self.changed();
        }
        if let (Step::Discover(found), Some(topic)) = (&step, &mut topic) {
            let job = parse(topic.declaration.as_ref().unwrap()).unwrap();
            let text = discover(&job, found, &|_| SourceTopic::Plain).unwrap();
            topic
                .versions
                .iter_mut()
                .for_each(|it| it.amend(text.clone()));
            topic.declaration = Some(text);
            self.changed();
        }
        let versions = topic.and_then(|topic| topic.versions.as_mut());
        if versions.is_some_and(|versions| versions.step(version.number, version.epoch, step)) {
            self.changed();
        }
        Box::pin(std::future::ready(Ok(())))
    }

    fn is_paused(&self, topic: &str) -> bool {
        self.lock().get(topic).is_some_and(|topic| topic.is_paused)
    }

    fn tombstone_retention_ms(&self, topic: &str) -> Option<i64> {
        self.lock().get(topic)?.tombstone_retention_ms
    }

    fn may_store_gaps(&self) -> bool {
        true
    }

    fn job_gaps(&self, topic_id: Uuid) -> Arc<JobGaps> {
        let topics = self.lock();
        let topic = topics.values().find(|topic| topic.topic_id == topic_id);
        topic.map(|it| Arc::clone(&it.gaps)).unwrap_or_default()
    }

    fn change_gaps(
        &self,
        topic_id: Uuid,
        change: JobGapChange,
    ) -> BoxFuture<'static, Result<(), String>> {
        for topic in self
            .lock()
            .values_mut()
            .filter(|it| it.topic_id == topic_id)
        {
            topic.gaps = Arc::new(topic.gaps.changed(&change));
        }
        self.changed();
        Box::pin(std::future::ready(Ok(())))
    }

    fn may_migrate(&self) -> bool {
        self.may_migrate.load(Ordering::SeqCst)
    }

    fn may_write_runs(&self) -> bool {
        self.may_write_runs.load(Ordering::SeqCst)
    }

    fn disk_bytes_max(&self) -> usize {
        self.disk_bytes_max.load(Ordering::SeqCst)
    }

    fn disk_room_bytes(&self) -> u64 {
        self.disk_room_bytes.load(Ordering::SeqCst) as u64
    }

    fn may_write_rule_marks(&self) -> bool {
        true
    }

    fn may_partition_joins(&self) -> bool {
        true
    }

    fn result_bytes_max(&self, _topic: &str) -> Option<usize> {
        Some(self.result_bytes_max.load(Ordering::SeqCst))
    }

    fn state_budget(&self) -> Arc<StateBudget> {
        Arc::clone(&self.budget)
    }

    fn memory_bytes_max(&self) -> usize {
        self.memory_bytes_max.load(Ordering::SeqCst)
    }

    fn state_bytes_max(&self) -> usize {
        self.state_bytes_max.load(Ordering::SeqCst)
    }

    fn create_topic(&self, new: NewJobTopic) -> BoxFuture<'static, Result<(), String>> {
        let partitions = if new.partitions < 0 {
            2
        } else {
            new.partitions
        };
        self.create(&new.name, partitions as usize, None);
        Box::pin(std::future::ready(Ok(())))
    }

    fn delete_topic(&self, topic_id: Uuid) -> BoxFuture<'static, Result<(), String>> {
        let topics = self.lock();
        let mut found = topics.iter();
        let found = found.find(|(_, topic)| topic.topic_id == topic_id);
        let name = found.map(|(name, _)| name.clone());
        drop(topics);
        if let Some(name) = name {
            self.delete(&name);
        }
        Box::pin(std::future::ready(Ok(())))
    }

    fn assign_producer_ids(
        &self,
        topic_id: Uuid,
        count: i64,
    ) -> BoxFuture<'static, Result<i64, String>> {
        let first = self.next_id.fetch_add(count, Ordering::SeqCst);
        let mut topics = self.lock();
        let topic = topics.values_mut().find(|topic| topic.topic_id == topic_id);
        let id = topic.map(|topic| *topic.producer_id.get_or_insert(first));
        drop(topics);
        self.changed();
        Box::pin(std::future::ready(
            id.ok_or_else(|| "no such topic".to_owned()),
        ))
    }
}
