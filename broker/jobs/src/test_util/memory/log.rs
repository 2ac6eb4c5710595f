//! A partition in memory. Appends commit a moment later; a crash keeps some of those that had not
//! committed.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use streamgauge_protocol::batch::retain::retain;
use streamgauge_protocol::batch::validate::with_timestamps;
use streamgauge_protocol::batch::{BatchHeader, BatchRecords, RecordView, TimestampType};
use streamgauge_replica::shard::derived_times::{DerivedTime, DerivedTimes};
use streamgauge_replica::shard::event::TimeBound;
use streamgauge_replica::shard::tiers::RemoteError;
use tokio::sync::{Notify, oneshot};

use crate::config::Clock;
use crate::partitions::log::{Chunk, JobLog, LogError, LogParts, Outage};

const COMMIT_AFTER: Duration = Duration::from_millis(2);
const SLOW_READ: Duration = Duration::from_millis(25);

/// A log whose appends commit in order, [`COMMIT_AFTER`] later.
#[derive(Clone, Default)]
pub struct MemoryLog {
    inner: Arc<Mutex<Inner>>,
    crash: Arc<CrashPoint>,
    hides_parts: Arc<AtomicBool>,
    derived_times: Arc<DerivedTimes>,
}

#[derive(Default)]
struct Inner {
    committed: Vec<(BatchHeader, Bytes)>,
    /// The byte position of the end of each committed batch.
    ends: Vec<u64>,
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
    is_stalled: bool,
    /// The offsets whose reads fail, as if they were in an unavailable remote store.
    unreachable: Range<i64>,
    /// The offsets of batches for which partial reads return corrupt bytes, until a checksummed
    /// read gets the replica replaced.
    damaged: BTreeSet<i64>,
    /// The lowest offset and the total bytes of all reads of whole batches.
    #[cfg(test)]
    reads: Option<(i64, usize)>,
    /// The error with which all appends fail.
    refusal: Option<String>,
    /// The next append is lost, and fails only after this time.
    loss: Option<Duration>,
    /// For a topic with append times: its clock, and the minimum timestamp for the next batch.
    append_clock: Option<(Clock, i64)>,
}

/// Fault injection: notifies a test after a given number of appends, or fails a chosen append.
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

    /// Fails the append with this number, counting from 1 at the next one. 0 fails none.
    pub fn arm_failure(&self, appends: i64) {
        self.failure_in.store(appends, Ordering::SeqCst);
    }

    /// Counts an append. Returns true if it must fail.
    fn count(&self) -> bool {
        if self.appends_left.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.reached.notify_one();
        }
        self.failure_in.fetch_sub(1, Ordering::SeqCst) == 1
    }
}

impl MemoryLog {
    pub(super) fn new(crash: Arc<CrashPoint>, hides_parts: Arc<AtomicBool>) -> MemoryLog {
        MemoryLog {
            crash,
            hides_parts,
            ..MemoryLog::default()
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_stalled(&self) -> bool {
        self.lock().is_stalled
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
    pub fn rewind(&self, kept: usize) {
        let mut inner = self.lock();
        inner.committed.truncate(kept);
        let last = inner.committed.last();
        inner.committed_end = last.map_or(0, |(header, _)| header.last_offset() + 1);
        inner.end = inner.committed_end;
    }

    /// Removes the records that later ones with their key replace, and all tombstones.
    pub fn compact(&self) {
        let last =
            HashMap::<_, _>::from_iter(self.records().into_iter().map(|it| (it.key, it.offset)));
        self.lock().committed.retain_mut(|(header, batch)| {
            let records = BatchRecords::open(batch, 1 << 30).unwrap();
            let is_kept =
                |it: RecordView| it.value.is_some() && last.get(&it.key) == Some(&it.offset);
            let is_kept = Vec::from_iter(records.views().map(Result::unwrap).map(is_kept));
            *batch = retain(&records, None, &is_kept).unwrap();
            *header = BatchHeader::parse(batch).unwrap();
            header.records_count > 0
        });
    }

    /// Removes the last batch and keeps its offsets, like compaction.
    #[cfg(test)]
    pub(crate) fn compact_last_batch(&self) {
        self.lock().committed.pop();
    }

    /// Fails all appends with this error, as a full disk does. `None` accepts them again.
    #[cfg(test)]
    pub(crate) fn set_refusal(&self, refusal: Option<&str>) {
        self.lock().refusal = refusal.map(str::to_owned);
    }

    /// Drops the next append, which fails only after `timeout`. Later appends commit in the
    /// meantime.
    #[cfg(test)]
    pub(crate) fn lose_next_append(&self, timeout: Duration) {
        self.lock().loss = Some(timeout);
    }

    #[cfg(test)]
    pub(crate) fn damage(&self, offset: i64) {
        self.lock().damaged.insert(offset);
    }

    /// The lowest offset and the total bytes of all reads of whole batches.
    #[cfg(test)]
    pub(crate) fn reads(&self) -> (i64, usize) {
        self.lock().reads.unwrap_or((i64::MAX, 0))
    }

    /// Simulates a crash, which only the first `kept` pending appends survive.
    pub fn crash(&self, kept: usize) {
        self.settle(kept);
        self.lock().waiters.clear();
    }

    /// Simulates a leader change. Only the first `kept` pending appends survive, and their callers
    /// are not told which.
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

    /// Makes reads wait, as on a disk that hangs.
    #[cfg(test)]
    pub(crate) fn set_stalled(&self, is_stalled: bool) {
        self.lock().is_stalled = is_stalled;
    }

    /// Fails reads of these offsets, and searches that end there, like an unavailable remote store.
    #[cfg(test)]
    pub(crate) fn set_unreachable(&self, offsets: Range<i64>) {
        self.lock().unreachable = offsets;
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

    pub(super) fn set_append_clock(&self, clock: Option<Clock>) {
        let mut inner = self.lock();
        let least_ms = (inner.append_clock.as_ref()).map_or(i64::MIN, |(_, least)| *least);
        inner.append_clock = clock.map(|clock| (clock, least_ms));
    }

    pub(super) fn has_append_clock(&self) -> bool {
        self.lock().append_clock.is_some()
    }

    pub(super) fn delete(&self) {
        let mut inner = self.lock();
        inner.deleted = true;
        inner.notify();
    }
}

impl Inner {
    fn reach(&self, offset: i64) -> Result<i64, LogError> {
        match self.unreachable.contains(&offset) {
            true => Err(LogError::Outage(
                Outage::RemoteStore,
                RemoteError::Pending.to_string(),
            )),
            false => Ok(offset),
        }
    }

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
        self.ends.truncate(self.committed.len());
        let position = self.ends.last().copied().unwrap_or(0);
        self.ends.push(position + batch.len() as u64);
        self.committed.push((header, batch));
    }

    /// The size of the committed batches that begin before an offset.
    fn position(&self, offset: i64) -> u64 {
        let count = (self.committed).partition_point(|(header, _)| header.base_offset < offset);
        self.ends[..count].last().copied().unwrap_or(0)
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
                let error = LogError::Outage(Outage::DiskSpace, refusal);
                return Box::pin(std::future::ready(Err(error)));
            }
            if let Some(timeout) = inner.loss.take() {
                return Box::pin(async move {
                    tokio::time::sleep(timeout).await;
                    Err(LogError::Failed("the request timed out".to_owned()))
                });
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
        if let Err(error) = inner.reach(offset) {
            return Box::pin(std::future::ready(Err(error)));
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
            if bytes > 0 && inner.reach(header.base_offset).is_err() {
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
        let (is_slow, log) = (inner.is_slow, self.clone());
        Box::pin(async move {
            while log.is_stalled() {
                tokio::time::sleep(SLOW_READ).await;
            }
            if is_slow {
                tokio::time::sleep(SLOW_READ).await;
            }
            Ok(chunk)
        })
    }

    fn parts(&self) -> Option<Arc<dyn LogParts>> {
        if self.hides_parts.load(Ordering::SeqCst) {
            return None;
        }
        Some(Arc::new(Parts(self.clone())))
    }

    fn offset_at(&self, time_ms: i64) -> BoxFuture<'static, Result<i64, LogError>> {
        let (mut records, start) = (self.records().into_iter(), self.start_offset());
        let found = records.find(|record| record.timestamp >= time_ms && record.offset >= start);
        let offset = found.map_or_else(|| self.stable_offset(), |record| record.offset);
        Box::pin(std::future::ready(self.lock().reach(offset)))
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
        let start = inner.position(inner.start_offset);
        inner.position(offset).saturating_sub(start)
    }
}
