//! Lets the jobs of a broker read and decode each chunk of a source topic once.
//!
//! The first job that needs a chunk decodes the fields that any of the topic's jobs reads. The
//! chunk is cached until the others have passed it, within limits on memory and age. A job waits
//! for another only for a read that it would otherwise do itself, and briefly before it starts on a
//! backlog. A job that is too far behind misses the cache and does its own read.
//!
//! Only committed records outside open transactions are read, so a cached chunk never becomes
//! stale.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use streamgauge_formats::decode::columns::{ColumnDecoder, Columns, Wanted};
use streamgauge_logical_plan::declaration::Format;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use tokio::sync::{Notify, OnceCell};
use uuid::Uuid;

use super::arrivals::{Arrivals, Topics};
use crate::partitions::log::{Chunk, JobLog, LogError};

/// The maximum size of one read. Combining a chunk of this size takes about a millisecond, which
/// far outweighs the context switches to the thread that reads a backlog.
const READ_BYTES_MAX: usize = 1 << 20;
/// A busy stream is read once per this interval. Waking a job for each small batch would cost more
/// than processing its records.
const READ_INTERVAL_MS: i64 = 10;
/// See [`SharedReader::linger`].
const LINGER_TIME: Duration = Duration::from_secs(2);
/// The maximum size of all topics' cached chunks. About half of it is memory-mapped log data.
const KEPT_BYTES_MAX: usize = 128 << 20;
/// The maximum age of a cached chunk, which keeps its file on disk even after retention deletes it.
const KEPT_MS_MAX: u64 = 10_000;
/// See [`SharedReader::await_company`].
const BACKLOG_RECORDS_MIN: i64 = 100_000;
const COMPANY_INTERVAL: Duration = Duration::from_millis(100);
const COMPANY_INTERVALS_MAX: usize = 10;
/// This many consecutive small chunks are read again as one chunk, for jobs that were asleep.
const MERGED_CHUNKS_MIN: usize = 4;
const TRICKLE_BYTES_MAX: usize = 16 << 10;
const ENTRY_BYTES: usize = 512;

/// The maximum number of read-ahead threads per job. Each has two splits in flight.
const THREADS_MAX: usize = 16;
/// The maximum number of chunks in one pre-aggregate. More chunks mean fewer rows to send.
const PRE_AGGREGATE_CHUNKS_MAX: usize = 16;

/// A job's readers, one per input.
pub struct Readers {
    shared: SharedReads,
    /// Indexed by input; `None` for an input whose records the job decodes itself.
    inputs: Vec<Option<SharedReader>>,
    chunk_bytes: usize,
}

impl Readers {
    /// Reads the next chunk of a source partition. The chunk may begin with earlier batches.
    pub async fn read(
        &mut self,
        log: &dyn JobLog,
        source: i32,
        offset: i64,
        now_ms: i64,
    ) -> Result<(Chunk, Option<JobColumns>), LogError> {
        let (input, partition) = split_source(source);
        match self.inputs.get_mut(input) {
            Some(Some(reader)) => {
                reader
                    .read(log, partition, offset, self.chunk_bytes, now_ms)
                    .await
            }
            _ => Ok((log.read(offset, self.chunk_bytes).await?, None)),
        }
    }

    /// A reader of a source partition for other tasks of the job.
    pub(crate) fn of(&self, source: i32) -> ChunkReader {
        let reader = self.inputs.get(split_source(source).0);
        ChunkReader {
            member: reader.and_then(|it| Some(Arc::clone(&it.as_ref()?.member))),
            chunk_bytes: self.chunk_bytes,
        }
    }

    /// False for a chunk that is too small to be worth a task.
    pub(crate) fn is_full_size(&self, chunk_bytes: usize) -> bool {
        chunk_bytes >= self.chunk_bytes / 2
    }

    pub(crate) fn begin_backlog(&self) -> Backlog {
        self.shared.lock().backlogs += 1;
        Backlog(self.shared.clone())
    }

    /// See [`SharedReader::linger`].
    pub fn linger(self) {
        let readers = self.inputs.into_iter().flatten();
        readers.for_each(SharedReader::linger);
    }

    /// See [`SharedReader::expire`].
    pub fn expire(&self, now_ms: i64) {
        if let Some(reader) = self.inputs.iter().flatten().next() {
            reader.expire(now_ms);
        }
    }
}

/// A guard that a job holds while it reads a backlog. Such jobs share the read-ahead threads and
/// memory.
pub(crate) struct Backlog(SharedReads);

/// How far a job may read ahead.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Share {
    pub splits: usize,
    pub pre_aggregate_chunks: usize,
}

impl Backlog {
    /// Returns this job's read-ahead allowance. `chunk_bytes` is the size of a decoded chunk.
    pub fn share(&self, chunk_bytes: usize) -> Share {
        let kept = self.0.lock();
        let (Sizes { threads, .. }, jobs) = (kept.sizes, kept.backlogs.max(1));
        let chunks = kept.bytes_max / jobs / chunk_bytes.max(1);
        let splits = match jobs < threads {
            true => (2 * threads / jobs).min(2 * THREADS_MAX).min(chunks),
            false => 0,
        };
        Share {
            splits,
            pre_aggregate_chunks: (chunks / splits.max(1))
                .clamp(1, kept.sizes.pre_aggregate_chunks),
        }
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.0.lock().backlogs -= 1;
    }
}

/// Waits for the end of the read interval that contains `read_at_ms`, and then for a commit. The
/// intervals are aligned across jobs, so that they read the same chunks.
pub async fn more_records(committed: &Notify, read_at_ms: i64, now_ms: i64) {
    if read_at_ms.div_euclid(READ_INTERVAL_MS) == now_ms.div_euclid(READ_INTERVAL_MS) {
        let left_ms = READ_INTERVAL_MS - now_ms.rem_euclid(READ_INTERVAL_MS);
        tokio::time::sleep(Duration::from_millis(left_ms.unsigned_abs())).await;
    }
    committed.notified().await;
}

/// The broker's cache of read and decoded chunks. Clones share the same cache.
#[derive(Clone)]
pub struct SharedReads(Arc<Mutex<Kept>>);

#[derive(Clone, Copy, Default)]
struct Sizes {
    threads: usize,
    chunk_bytes: usize,
    pre_aggregate_chunks: usize,
}

#[derive(Default)]
struct Kept {
    sizes: Sizes,
    /// The number of [`Backlog`]s.
    backlogs: usize,
    bytes_max: usize,
    /// The last id that was assigned to a source, reader or entry.
    last_number: u64,
    sources: BTreeMap<u64, Source>,
    /// The next offset of each reader in each partition, with the reader's number.
    positions: BTreeSet<(Place, u64)>,
    watched: Topics,
    entries: BTreeMap<Place, Entry>,
    /// Each entry's key and creation time, ordered by entry number and thus oldest first.
    ages: BTreeMap<u64, (Place, i64)>,
    bytes: usize,
}

/// A cache key: the source's number, the partition, and the offset at which the chunk was read.
type Place = (u64, i32, i64);

/// A topic as read by all the jobs that declare the same format for it.
struct Source {
    topic_id: Uuid,
    format: Format,
    /// For each reader: the fields that it needs, and its next offset in each partition.
    readers: BTreeMap<u64, (Wanted, BTreeMap<i32, i64>)>,
    /// The readers kept alive by `SharedReader::linger`, each with its job's derived topic.
    lingering: BTreeMap<u64, String>,
    wanted: Arc<Wanted>,
}

#[derive(Clone)]
struct Entry {
    number: u64,
    wanted: Arc<Wanted>,
    cells: Arc<Cells>,
    /// The offset after the chunk. Until the chunk is read, this is its first offset plus one.
    end_offset: i64,
    bytes: usize,
}

/// An entry's raw chunk and decoded columns. The first job that needs either one fills it in.
#[derive(Default)]
struct Cells {
    chunk: OnceCell<Result<Chunk, LogError>>,
    columns: OnceCell<Arc<Columns>>,
}

/// The decoded prefix of a chunk, and the column indexes of one job's fields in it.
pub struct JobColumns {
    pub columns: Arc<Columns>,
    pub places: Vec<usize>,
}

impl Default for SharedReads {
    fn default() -> SharedReads {
        SharedReads::new(KEPT_BYTES_MAX)
    }
}

impl SharedReads {
    fn new(bytes_max: usize) -> SharedReads {
        SharedReads(Arc::new(Mutex::new(Kept {
            sizes: Sizes {
                threads: std::thread::available_parallelism().map_or(1, usize::from),
                chunk_bytes: READ_BYTES_MAX,
                pre_aggregate_chunks: PRE_AGGREGATE_CHUNKS_MAX,
            },
            bytes_max,
            ..Kept::default()
        })))
    }

    /// For simulations: uses tiny chunks, so that a few records count as a backlog, and reads ahead
    /// regardless of the number of CPUs.
    pub fn in_small_chunks() -> SharedReads {
        let shared = SharedReads::default();
        shared.lock().sizes = Sizes {
            threads: 3,
            chunk_bytes: 256,
            pre_aggregate_chunks: 2,
        };
        shared
    }

    pub(crate) fn arrivals(&self, topic_id: Uuid, event_time: String) -> Arrivals {
        let mut kept = self.lock();
        let number = kept.next_number();
        kept.watched.subscribe(topic_id, event_time, number)
    }

    /// Lowers the cache's size limit to `bytes`, for a broker with little memory.
    pub(crate) fn limit_to(&self, bytes: usize) {
        self.lock().bytes_max = bytes.min(KEPT_BYTES_MAX);
    }

    /// Registers a reader for a job's first input; `None` if the job needs that input's whole
    /// records.
    pub fn join(&self, topic_id: Uuid, plan: &Arc<Plan>) -> Option<SharedReader> {
        self.join_input(0, topic_id, plan)
    }

    /// Registers a job's readers. `topics` has the topic id of each input.
    pub(crate) fn join_all(&self, topics: impl Iterator<Item = Uuid>, plan: &Arc<Plan>) -> Readers {
        let (inputs, chunk_bytes) = (topics.enumerate(), self.lock().sizes.chunk_bytes);
        Readers {
            shared: self.clone(),
            inputs: Vec::from_iter(inputs.map(|(input, id)| self.join_input(input, id, plan))),
            chunk_bytes,
        }
    }

    fn join_input(&self, input: usize, topic_id: Uuid, plan: &Arc<Plan>) -> Option<SharedReader> {
        let (wanted, format) = (plan.wanted_of(input)?, &plan.inputs().get(input)?.0.format);
        let mut kept = self.lock();
        let number = kept.next_number();
        let known = kept
            .sources
            .iter()
            .find(|(_, source)| source.topic_id == topic_id && source.format == *format);
        let source = known.map_or(number, |(known, _)| *known);
        let joined = kept.sources.entry(source).or_insert_with(|| Source {
            topic_id,
            format: format.clone(),
            readers: BTreeMap::new(),
            lingering: BTreeMap::new(),
            wanted: Arc::default(),
        });
        let last = joined
            .lingering
            .extract_if(.., |_, topic| *topic == plan.topic)
            .next()
            .map(|(last, _)| last);
        let (_, positions) = last
            .and_then(|last| joined.readers.remove(&last))
            .unwrap_or_default();
        let is_new = positions.is_empty();
        joined
            .readers
            .insert(number, (wanted.clone(), positions.clone()));
        joined.unite();
        for (partition, offset) in positions {
            let place = (source, partition, offset);
            kept.positions.remove(&(place, last.unwrap_or_default()));
            kept.positions.insert((place, number));
        }
        let member = Arc::new(Member {
            shared: self.clone(),
            source,
            number,
            plan: Arc::clone(plan),
            format: format.clone(),
            wanted,
            decoders: Mutex::default(),
        });
        Some(SharedReader { member, is_new })
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One job's handle to [`SharedReads`].
pub struct SharedReader {
    member: Arc<Member>,
    /// True until the job has read for the first time.
    is_new: bool,
}

/// The state of a [`SharedReader`] that all tasks of its job share.
struct Member {
    shared: SharedReads,
    source: u64,
    number: u64,
    plan: Arc<Plan>,
    format: Format,
    wanted: Wanted,
    /// A pool of idle decoders, which are reused because they cache record layouts.
    decoders: Mutex<Vec<ColumnDecoder>>,
}

/// Reads and decodes in two steps, so that the next chunk can be read in between.
pub(crate) struct ChunkReader {
    member: Option<Arc<Member>>,
    chunk_bytes: usize,
}

/// A chunk that `ChunkReader::open` has read, but that is not decoded yet.
pub(crate) struct Undecoded {
    chunk: Chunk,
    entry: Option<(Entry, Vec<usize>)>,
}

impl Undecoded {
    pub fn chunk(&self) -> &Chunk {
        &self.chunk
    }
}

impl ChunkReader {
    pub async fn open(
        &self,
        log: &dyn JobLog,
        partition: i32,
        offset: i64,
        now_ms: i64,
    ) -> Result<Undecoded, LogError> {
        let bytes_max = self.chunk_bytes;
        let Some(member) = &self.member else {
            let chunk = log.read(offset, bytes_max).await?;
            return Ok(Undecoded { chunk, entry: None });
        };
        let reading = member.open(log, (partition, offset), bytes_max, now_ms);
        reading.await
    }

    pub async fn decode(&self, read: Undecoded) -> (Chunk, Option<JobColumns>) {
        match &self.member {
            Some(member) => member.decode(read).await,
            None => (read.chunk, None),
        }
    }
}

impl Member {
    async fn open(
        &self,
        log: &dyn JobLog,
        (partition, offset): (i32, i64),
        bytes_max: usize,
        now_ms: i64,
    ) -> Result<Undecoded, LogError> {
        let found = match offset < log.start_offset() {
            // Bypass the cache, which may still hold records that the log has deleted.
            true => None,
            false => self
                .shared
                .lock()
                .entry_for(self, partition, offset, now_ms),
        };
        let Some((entry, _)) = &found else {
            let chunk = log.read(offset, bytes_max).await?;
            return Ok(Undecoded { chunk, entry: None });
        };
        let read = || log.read(offset, bytes_max);
        let read = entry.cells.chunk.get_or_init(read).await.clone();
        let mut kept = self.shared.lock();
        match &read {
            Ok(chunk) if chunk.next_offset > offset => {
                let bytes = chunk.slices.iter().map(|slice| slice.len()).sum();
                kept.weigh(entry.number, chunk.next_offset, bytes);
                // With broadcast joins, keep the old position: the last records may wait for a
                // lookup, and are then read again.
                if !self.plan.has_broadcast_joins() {
                    kept.note_position(self, partition, chunk.next_offset);
                }
                kept.keep_bounds(now_ms);
            }
            _ => kept.remove(entry.number),
        }
        let entry = found;
        read.map(|chunk| Undecoded { chunk, entry })
    }

    async fn decode(&self, Undecoded { chunk, entry }: Undecoded) -> (Chunk, Option<JobColumns>) {
        let Some((entry, places)) = entry else {
            return (chunk, None);
        };
        let decoding = entry.cells.columns.get_or_init(|| async {
            let spare = self.decoders().pop();
            let spare = spare.filter(|decoder| *decoder.wanted() == entry.wanted);
            let mut decoder = spare.unwrap_or_else(|| {
                ColumnDecoder::new(&self.format, Arc::clone(&entry.wanted), &self.plan.schemas)
            });
            let columns = Arc::new(decoder.decode(&chunk.slices));
            self.decoders().push(decoder);
            let mut kept = self.shared.lock();
            kept.weigh(entry.number, chunk.next_offset, columns.bytes());
            kept.keep_size();
            columns
        });
        let columns = Arc::clone(decoding.await);
        (chunk, Some(JobColumns { columns, places }))
    }

    fn decoders(&self) -> MutexGuard<'_, Vec<ColumnDecoder>> {
        self.decoders.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SharedReader {
    async fn read(
        &mut self,
        log: &dyn JobLog,
        partition: i32,
        offset: i64,
        bytes_max: usize,
        now_ms: i64,
    ) -> Result<(Chunk, Option<JobColumns>), LogError> {
        let member = &*self.member;
        if std::mem::take(&mut self.is_new) && log.stable_offset() - offset >= BACKLOG_RECORDS_MIN {
            (member.shared.lock()).note_position(member, partition, offset);
            self.await_company().await;
        }
        let read = member.open(log, (partition, offset), bytes_max, now_ms);
        Ok(member.decode(read.await?).await)
    }

    /// Waits briefly while further jobs join this source. Jobs that are applied together start one
    /// after the other, and each would otherwise decode again what the earlier ones have already
    /// read.
    async fn await_company(&self) {
        let (shared, source) = (&self.member.shared, self.member.source);
        let readers = || {
            shared
                .lock()
                .sources
                .get(&source)
                .map(|source| source.readers.len())
        };
        for _ in 0..COMPANY_INTERVALS_MAX {
            let before = readers();
            tokio::time::sleep(COMPANY_INTERVAL).await;
            if readers() <= before {
                return;
            }
        }
    }

    /// Keeps the reader registered for `LINGER_TIME`, or until its job joins again. Other jobs then
    /// keep decoding its fields between two requests of a job that another broker leads.
    pub fn linger(self) {
        let member = &*self.member;
        member.decoders().clear();
        if let Some(source) = member.shared.lock().sources.get_mut(&member.source) {
            source
                .lingering
                .insert(member.number, member.plan.topic.clone());
        }
        tokio::spawn(async move {
            tokio::time::sleep(LINGER_TIME).await;
            drop(self);
        });
    }

    /// Evicts expired chunks. Call this periodically, so that they also expire while no job reads.
    pub fn expire(&self, now_ms: i64) {
        self.member.shared.lock().keep_bounds(now_ms);
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let mut kept = self.shared.lock();
        let Some(source) = kept.sources.get_mut(&self.source) else {
            return;
        };
        let (_, positions) = source.readers.remove(&self.number).unwrap_or_default();
        source.lingering.remove(&self.number);
        source.unite();
        if source.readers.is_empty() {
            kept.sources.remove(&self.source);
        }
        for (partition, offset) in positions {
            kept.positions
                .remove(&((self.source, partition, offset), self.number));
            kept.remove_passed(self.source, partition);
        }
    }
}

impl Source {
    fn unite(&mut self) {
        let mut all = Wanted::default();
        self.readers
            .values()
            .for_each(|(wanted, _)| all.add(wanted));
        self.wanted = Arc::new(all);
    }
}

impl Kept {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Finds or adds a cache entry that covers `offset` and the reader's fields. Also returns the
    /// column indexes of those fields.
    fn entry_for(
        &mut self,
        reader: &Member,
        partition: i32,
        offset: i64,
        now_ms: i64,
    ) -> Option<(Entry, Vec<usize>)> {
        self.note_position(reader, partition, offset);
        let place = (reader.source, partition, offset);
        self.forget_trickle(place);
        let mut before = self
            .entries
            .range((reader.source, partition, i64::MIN)..=place);
        if let Some((_, entry)) = before.next_back()
            && offset < entry.end_offset
            && let Some(places) = entry.wanted.columns_of(&reader.wanted)
        {
            return Some((entry.clone(), places));
        }
        if let Some(too_narrow) = self.entries.get(&place) {
            self.remove(too_narrow.number);
        }
        let wanted = Arc::clone(&self.sources.get(&reader.source)?.wanted);
        let places = wanted.columns_of(&reader.wanted)?;
        let entry = Entry {
            number: self.next_number(),
            wanted,
            cells: Arc::default(),
            end_offset: offset.saturating_add(1),
            bytes: 0,
        };
        self.ages.insert(entry.number, (place, now_ms));
        self.entries.insert(place, entry.clone());
        Some((entry, places))
    }

    /// Evicts a series of small chunks starting at `place`, so that they are read again as one. The
    /// overhead of each would exceed the cost of its records.
    fn forget_trickle(&mut self, place @ (source, partition, _): Place) {
        let bytes_max = TRICKLE_BYTES_MAX.min(self.sizes.chunk_bytes / MERGED_CHUNKS_MIN);
        let later = self.entries.range(place..=(source, partition, i64::MAX));
        let small = later.take_while(|(_, it)| (1..bytes_max).contains(&it.bytes));
        if small.clone().nth(MERGED_CHUNKS_MIN - 1).is_some() {
            for number in Vec::from_iter(small.map(|(_, it)| it.number)) {
                self.remove(number);
            }
        }
    }

    /// Updates an entry's end offset and size. The size grows when the chunk is decoded.
    fn weigh(&mut self, number: u64, end_offset: i64, bytes: usize) {
        if let Some((place, _)) = self.ages.get(&number)
            && let Some(entry) = self.entries.get_mut(place)
        {
            let more = (bytes + ENTRY_BYTES).saturating_sub(entry.bytes);
            (entry.end_offset, entry.bytes) = (end_offset, entry.bytes + more);
            self.bytes += more;
        }
    }

    fn note_position(&mut self, reader: &Member, partition: i32, offset: i64) {
        if let Some(source) = self.sources.get_mut(&reader.source)
            && let Some((_, positions)) = source.readers.get_mut(&reader.number)
            && let before = positions.insert(partition, offset)
            && before != Some(offset)
        {
            let key = |offset| ((reader.source, partition, offset), reader.number);
            self.positions.remove(&key(before.unwrap_or(offset)));
            self.positions.insert(key(offset));
            self.remove_passed(reader.source, partition);
        }
    }

    fn remove_passed(&mut self, source: u64, partition: i32) {
        let places = (source, partition, i64::MIN)..=(source, partition, i64::MAX);
        let mut readers = self
            .positions
            .range((*places.start(), 0)..=(*places.end(), u64::MAX));
        let least = readers.next().map(|((.., offset), _)| *offset);
        while let Some((_, first)) = self.entries.range(places.clone()).next()
            && least.is_none_or(|least| first.end_offset <= least)
        {
            self.remove(first.number);
        }
    }

    fn keep_bounds(&mut self, now_ms: i64) {
        while let Some((number, (_, at_ms))) = self.ages.first_key_value()
            && now_ms.abs_diff(*at_ms) > KEPT_MS_MAX
        {
            self.remove(*number);
        }
        self.keep_size();
    }

    fn keep_size(&mut self) {
        while let Some(number) = self.ages.keys().next()
            && self.bytes > self.bytes_max
        {
            self.remove(*number);
        }
    }

    fn remove(&mut self, number: u64) {
        if let Some((place, _)) = self.ages.remove(&number)
            && let Some(entry) = self.entries.remove(&place)
        {
            self.bytes -= entry.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::check::compile;
    use streamgauge_protocol::batch::BatchBuilder;

    use super::*;
    use crate::test_util::memory::MemoryLog;

    /// Has batches of two records.
    fn log_of(batches: usize) -> MemoryLog {
        let log = MemoryLog::default();
        (0..batches).for_each(|_| append(&log));
        log
    }

    fn append(log: &MemoryLog) {
        let batch = BatchBuilder::new()
            .record(0, None, Some(b"{}"))
            .record(0, None, None);
        log.append_committed(batch.build().unwrap());
    }

    fn join(shared: &SharedReads, topic: u128, format: &str, field: &str) -> SharedReader {
        let text = format!(
            "topic: t\nfrom: {{ topic: s, format: {format} }}\ntime: record\n\
             window: {{ tumbling: 1s }}\naggregate: {{ n: sum({field}) }}"
        );
        shared
            .join(
                Uuid::from_u128(topic),
                &Arc::new(compile("t", &text).unwrap()),
            )
            .unwrap()
    }

    async fn read(reader: &mut SharedReader, log: &MemoryLog, offset: i64) -> Arc<Columns> {
        let (chunk, decoded) = reader.read(log, 0, offset, 1, 0).await.unwrap();
        assert_eq!(chunk.next_offset, offset / 2 * 2 + 2);
        decoded.unwrap().columns
    }

    /// Two readers that have both read the first batch.
    async fn pair(shared: &SharedReads, log: &MemoryLog) -> [SharedReader; 2] {
        let mut readers = ["a", "b"].map(|field| join(shared, 1, "json", field));
        for reader in &mut readers {
            read(reader, log, 0).await;
        }
        readers
    }

    #[tokio::test]
    async fn a_chunk_is_decoded_once_for_the_jobs_that_it_serves() {
        let (shared, log) = (SharedReads::default(), log_of(3));
        let [mut first, mut second] = pair(&shared, &log).await;
        let columns = read(&mut first, &log, 2).await;
        for (topic, format, field) in [(2, "json", "a"), (1, "avro", "a"), (1, "json", "c")] {
            let other = read(&mut join(&shared, topic, format, field), &log, 3).await;
            assert!(!Arc::ptr_eq(&columns, &other));
        }
        assert!(Arc::ptr_eq(&columns, &read(&mut second, &log, 2).await));
        let columns = read(&mut first, &log, 4).await;
        assert!(Arc::ptr_eq(&columns, &read(&mut second, &log, 5).await));
        assert_eq!(shared.lock().bytes, 0, "all have passed everything");
    }

    #[tokio::test]
    async fn a_job_that_stays_behind_takes_bounded_memory_for_a_bounded_time() {
        let (shared, log) = (SharedReads::new(5_000), log_of(101));
        let [mut fast, mut slow] = pair(&shared, &log).await;
        for offset in (2..200).step_by(2) {
            read(&mut fast, &log, offset).await;
            assert!((1..=5_000).contains(&shared.lock().bytes));
        }
        read(&mut slow, &log, 2).await;
        fast.expire(KEPT_MS_MAX as i64 + 1);
        assert_eq!(shared.lock().bytes, 0);
        read(&mut fast, &log, 200).await;
        drop(slow);
        assert_eq!(shared.lock().bytes, 0);
        drop(fast);
        assert!(shared.lock().sources.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn jobs_that_start_one_after_the_other_share_a_backlog_from_its_beginning() {
        let (shared, log) = (SharedReads::default(), log_of(1));
        let backlog = (0..BACKLOG_RECORDS_MIN)
            .fold(BatchBuilder::new(), |batch, _| batch.record(0, None, None));
        log.append_committed(backlog.build().unwrap());
        let start = async |after_ms, field| {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            let mut reader = join(&shared, 1, "json", field);
            (read(&mut reader, &log, 0).await, reader)
        };
        let (first, _, last) = tokio::join!(start(0, "a"), start(80, "b"), start(160, "c"));
        assert!(Arc::ptr_eq(&first.0, &last.0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_keeps_its_place_between_two_requests() {
        let (shared, log) = (SharedReads::default(), log_of(2));
        let [mut first, second] = pair(&shared, &log).await;
        second.linger();
        let columns = read(&mut first, &log, 2).await;
        let mut second = join(&shared, 1, "json", "b");
        assert!(Arc::ptr_eq(&columns, &read(&mut second, &log, 2).await));
        assert_eq!(shared.lock().bytes, 0);
        [first, second].into_iter().for_each(SharedReader::linger);
        tokio::time::sleep(2 * LINGER_TIME).await;
        assert!(shared.lock().sources.is_empty());
    }

    #[test]
    fn jobs_with_a_backlog_share_the_threads_and_the_memory() {
        let shared = SharedReads::new(64 << 20);
        shared.lock().sizes.threads = 4;
        let plan = Arc::clone(&join(&shared, 1, "json", "a").member.plan);
        let readers = shared.join_all([Uuid::nil()].into_iter(), &plan);
        let share = |others: usize, chunk_mib: usize| {
            let _others = Vec::from_iter((0..others).map(|_| readers.begin_backlog()));
            let share = readers.begin_backlog().share(chunk_mib << 20);
            (share.splits, share.pre_aggregate_chunks)
        };
        assert_eq!(share(0, 1), (8, 8));
        assert_eq!(share(1, 1), (4, 8));
        assert_eq!(share(3, 1).0, 0, "each job has one thread");
        assert_eq!(share(0, 20), (3, 1));
        assert_eq!(share(0, 65).0, 0);
    }

    #[tokio::test]
    async fn neither_the_end_of_a_log_nor_deleted_records_are_served_again() {
        let (shared, log) = (SharedReads::default(), log_of(1));
        let [mut first, mut second] = pair(&shared, &log).await;
        assert!(
            first
                .read(&log, 0, 2, 1, 0)
                .await
                .unwrap()
                .0
                .slices
                .is_empty()
        );
        append(&log);
        read(&mut first, &log, 2).await;
        log.delete_records(4).await.unwrap();
        let deleted = second.read(&log, 0, 2, 1, 0).await;
        assert!(matches!(deleted, Err(LogError::OutOfRange { .. })));
    }
}
