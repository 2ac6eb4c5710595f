//! Reads the merger's runs from the replica of the internal partition on this broker.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use streamgauge_process::blocking;
use streamgauge_stream::state::sst::{RunError, RunId, RunSource};
use tokio::time::Instant;

use super::internal::{ChunkAt, Head, RUN_VALUE_AT_MAX, RunPlace, read_head};
use crate::error::JobError;
use crate::partitions::log::JobLog;
use crate::partitions::parts::LogParts;

/// A small read that takes longer than this is assumed to have missed the page cache.
const CACHED_READ_MAX: Duration = Duration::from_micros(60);
const SMALL_READ_BYTES: usize = 8 << 10;
/// After a page cache miss, this many further reads get read-ahead hints.
const HINTED_READS: u32 = 256;

/// A damaged block is searched for in so many chunks, since a large cell may fill several.
const BLOCK_CHUNKS_MAX: u32 = 256;

/// Knows where the chunks of each committed run lie.
pub struct RunReader {
    log: Arc<dyn JobLog>,
    chunk_bytes: usize,
    replica: OnceLock<Arc<dyn LogParts>>,
    runs: RwLock<BTreeMap<RunId, Chunks>>,
    hints_left: AtomicU32,
}

struct Chunks {
    /// The location of each chunk, indexed by chunk number.
    places: Vec<ChunkPlace>,
    /// The lowest offset in `places`.
    first_offset: Option<i64>,
}

struct ChunkPlace {
    offset: i64,
    /// Where the chunk begins in its batch; 0 until it is first read.
    value_at: AtomicU32,
}

impl RunReader {
    pub fn new(log: Arc<dyn JobLog>, runs: &[RunPlace], chunk_bytes: usize) -> Arc<RunReader> {
        let reader = RunReader {
            log,
            chunk_bytes,
            replica: OnceLock::new(),
            runs: RwLock::default(),
            hints_left: AtomicU32::new(0),
        };
        runs.iter().for_each(|run| reader.add(run));
        Arc::new(reader)
    }

    /// The local replica of the internal partition; `None` while this broker has none.
    pub fn replica(&self) -> Option<&dyn LogParts> {
        let replica = match self.replica.get() {
            Some(replica) => replica,
            None => {
                let found = self.log.parts()?;
                self.replica.get_or_init(|| found)
            }
        };
        Some(&**replica)
    }

    pub fn add(&self, run: &RunPlace) {
        let chunks = run.offsets().map(|offset| ChunkPlace {
            offset,
            value_at: AtomicU32::new(0),
        });
        let chunks = Chunks {
            places: chunks.collect(),
            first_offset: run.offsets().min(),
        };
        let mut runs = self.runs.write().unwrap_or_else(PoisonError::into_inner);
        runs.insert(RunId(run.id), chunks);
    }

    /// Switches reads of these chunks to their committed copies, unless a later copy is already in
    /// use.
    pub fn use_copies(&self, copies: &[ChunkAt]) {
        let mut runs = self.runs.write().unwrap_or_else(PoisonError::into_inner);
        for copies in copies.chunk_by(|one, next| one.run == next.run) {
            let Some(run) = runs.get_mut(&copies[0].run) else {
                continue;
            };
            for copy in copies {
                if let Some(place) = run.places.get_mut(copy.number as usize) {
                    place.offset = place.offset.max(copy.offset);
                }
            }
            run.first_offset = run.places.iter().map(|it| it.offset).min();
        }
    }

    /// The chunks of these runs at offsets below `end`, in log order.
    pub fn chunks_before(&self, ids: &[RunId], end: i64) -> Vec<ChunkAt> {
        let runs = self.runs.read().unwrap_or_else(PoisonError::into_inner);
        let mut chunks = Vec::new();
        for (&run, known) in ids.iter().filter_map(|id| runs.get_key_value(id)) {
            let offsets = (0..).zip(known.places.iter().map(|it| it.offset));
            for (number, offset) in offsets.filter(|(_, offset)| *offset < end) {
                chunks.push(ChunkAt {
                    offset,
                    run,
                    number,
                });
            }
        }
        chunks.sort();
        chunks
    }

    /// Forgets all runs except `live`, and closes the log files that precede their first chunk.
    pub fn retain(&self, live: &[RunId]) {
        let mut runs = self.runs.write().unwrap_or_else(PoisonError::into_inner);
        runs.retain(|run, _| live.contains(run));
        drop(runs);
        if let Some(replica) = self.replica() {
            replica.release_before(self.first_offset(live).unwrap_or(i64::MAX));
        }
    }

    /// The chunk offsets of these runs; `None` until all of them are committed.
    pub fn places(&self, ids: &[RunId]) -> Option<Vec<RunPlace>> {
        let runs = self.runs.read().unwrap_or_else(PoisonError::into_inner);
        let place = |id: &RunId| {
            let offsets = runs.get(id)?.places.iter().map(|chunk| chunk.offset);
            Some(RunPlace::new(id.0, offsets))
        };
        let has_all = ids.iter().all(|id| runs.contains_key(id));
        has_all.then(|| ids.iter().filter_map(place).collect())
    }

    /// The least offset of a chunk of these runs.
    pub fn first_offset(&self, ids: &[RunId]) -> Option<i64> {
        let runs = self.runs.read().unwrap_or_else(PoisonError::into_inner);
        ids.iter().filter_map(|id| runs.get(id)?.first_offset).min()
    }

    /// Converts a failed read of a run into the task's error. It first reads the whole batch
    /// through the log, so that a checksum mismatch gets the replica replaced by a copy of another
    /// one.
    pub async fn failure(&self, error: &RunError) -> JobError {
        let (RunError::Unreadable { run, chunk, .. } | RunError::Damaged { run, chunk, .. }) =
            error
        else {
            return JobError::Permanent(format!("{error}; to start over, use job reset"));
        };
        let offset = self.with_chunk(*run, *chunk, |it| it.offset);
        let Some(offset) = offset.filter(|offset| *offset >= self.log.start_offset()) else {
            return cut_by_another_broker();
        };
        for chunk in *chunk..chunk.saturating_add(BLOCK_CHUNKS_MAX) {
            match self.with_chunk(*run, chunk, |it| it.offset) {
                Some(offset) if self.log.read(offset, 1).await.is_ok() => {}
                _ => break,
            }
        }
        JobError::Retry(format!(
            "the state at offset {offset} of the internal partition cannot be read: {error}; the \
             job goes on from another replica if there is one; otherwise restore the broker's \
             data from a backup, or use job reset"
        ))
    }

    fn with_chunk<T>(
        &self,
        run: RunId,
        chunk: u32,
        look: impl FnOnce(&ChunkPlace) -> T,
    ) -> Option<T> {
        let runs = self.runs.read().unwrap_or_else(PoisonError::into_inner);
        runs.get(&run)?.places.get(chunk as usize).map(look)
    }

    /// Fills `into` from byte `from` of a chunk.
    fn read_chunk(
        &self,
        run: RunId,
        chunk: u32,
        from: usize,
        into: &mut [u8],
    ) -> Result<(), String> {
        let replica = self.replica().ok_or("this broker has no replica")?;
        let place = |it: &ChunkPlace| (it.offset, it.value_at.load(Ordering::Relaxed));
        loop {
            let (offset, value_at) =
                (self.with_chunk(run, chunk, place)).ok_or("the checkpoint does not list it")?;
            let value_at = match value_at {
                0 => self.find_value(replica, run, chunk, offset),
                known => Ok(known as usize),
            };
            let read = value_at.and_then(|value_at| replica.read(offset, value_at + from, into));
            // Retry if the chunk has moved: while a compaction reads, the merge task may copy the
            // chunk and delete the original.
            if read.is_ok() || self.with_chunk(run, chunk, |it| it.offset) == Some(offset) {
                return read;
            }
        }
    }

    /// Reads and caches the byte position of a chunk within its batch.
    fn find_value(
        &self,
        replica: &dyn LogParts,
        run: RunId,
        chunk: u32,
        offset: i64,
    ) -> Result<usize, String> {
        let Some((_, Head::RunChunk { value_at, .. })) = read_head(&replica.head(offset)?) else {
            return Err("the batch there is no chunk of a run".to_owned());
        };
        let note = |it: &ChunkPlace| it.value_at.store(value_at as u32, Ordering::Relaxed);
        self.with_chunk(run, chunk, note);
        Ok(value_at)
    }
}

/// The error of a task whose runs are no longer in the log.
pub fn cut_by_another_broker() -> JobError {
    let reason = "another broker has replaced the state on disk, so the job restores it again";
    JobError::Retry(reason.to_owned())
}

impl RunSource for RunReader {
    fn read(&self, run: RunId, chunk: u32, range: Range<usize>) -> Result<Bytes, String> {
        let mut bytes = vec![0; range.len()];
        let elapsed = blocking::in_place(|| {
            let began = Instant::now();
            let read = self.read_chunk(run, chunk, range.start, &mut bytes);
            read.map(|()| began.elapsed())
        })?;
        if bytes.len() <= SMALL_READ_BYTES {
            let hints_left = match elapsed > CACHED_READ_MAX {
                true => HINTED_READS,
                false => self.hints_left.load(Ordering::Relaxed).saturating_sub(1),
            };
            self.hints_left.store(hints_left, Ordering::Relaxed);
        }
        Ok(Bytes::from(bytes))
    }

    fn chunk_bytes(&self) -> usize {
        self.chunk_bytes
    }

    fn wants_read_ahead(&self) -> bool {
        self.hints_left.load(Ordering::Relaxed) > 0
    }

    fn read_ahead(&self, run: RunId, chunk: u32, range: Range<usize>) {
        let offset = self.with_chunk(run, chunk, |it| it.offset);
        if let Some((replica, offset)) = self.replica().zip(offset) {
            replica.will_read(offset, range.start, range.len() + RUN_VALUE_AT_MAX);
        }
    }
}

impl fmt::Debug for RunReader {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("RunReader").finish_non_exhaustive()
    }
}
