//! Sorted runs (SSTables): the immutable files that hold keyed state on disk.
//!
//! A run is a stream of bytes, cut into chunks that the runtime appends to the internal log. It has
//! up to three sections for each store: cells, deadlines and expiries. Each is sorted by rank, then
//! serial, then key. Of several entries that agree in these, the one in the newest run is valid.
//!
//! ```text
//! run        partitions, each of one section
//! partition  blocks of about 2 KiB, together about 1 MiB | index
//! block      entries | checksum
//! entry      rank u64 LE | flags u8 | serial unsigned | key bytes | value bytes
//!            of a cell:  the rank is the SipHash-2-4 of the key, and the serial is 0
//!            of a timer: the rank is the time plus 2^63, and the value is empty. In the
//!            temporary runs of a query, a deadline may have a copy of its cell's value
//! flags      1: not a tombstone    2: an older run may have a live entry that this one replaces
//! index      blocks: count, each: first rank u64 LE, length unsigned
//!            | for cells: a split block Bloom filter of the ranks, in lines of 8 u32 LE | checksum
//! checksum   u32 LE: the CRC-32C of the block or index, xor a hash of its run's id and position
//! directory  id u64 LE | chunk size unsigned | length unsigned | sections: count, each:
//!            store unsigned, kind u8, entries unsigned, partitions: count, each: first rank u64 LE,
//!            position unsigned, length of the blocks unsigned, length of the index unsigned
//! kind       0: cells   1: deadlines   2: expiries   3: cells with ends, and their latest, signed
//! ```
//!
//! The directory is not in the run, but in each snapshot that lists the run. An index is read when
//! it is first needed, and then stays in memory. So opening a run reads nothing, looking up an
//! absent key reads one CPU cache line, and looking up a present key reads one block. Cells with
//! the same rank are in the same block.

mod compaction;
mod cursor;
mod entry;
mod expiry;
pub mod external_sort;
mod filter;
mod run;
mod writer;

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Display};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use streamgauge_common::codec::CodecError;
use thiserror::Error;

pub(crate) use compaction::choose;
pub use compaction::{Compaction, CompactionScope};
pub(crate) use cursor::{Cursor, Merged};
pub(crate) use entry::{Entry, HashKey, Order, key_digest};
pub(crate) use expiry::{End, Expired, ExpiredByStore};
pub(crate) use run::{Kind, Run, SectionId};
pub(crate) use writer::{Unsorted, Writer};

/// The default of [`RunSource::chunk_bytes`].
pub const RUN_CHUNK_BYTES: usize = 256 << 10;

/// Identifies a run among those of all mergers that ever wrote to an internal partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RunId(pub u64);

impl Display for RunId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

/// A piece of a run, which the runtime stores unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunChunk {
    pub run: RunId,
    pub number: u32,
    pub is_last: bool,
    pub bytes: Bytes,
}

/// The size of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunInfo {
    pub id: RunId,
    pub chunks: u32,
    pub bytes: u64,
}

/// Reads the chunks that the runtime has stored. A merger and its compactions call it concurrently.
pub trait RunSource: Debug + Send + Sync {
    /// Reads exactly `range` of a chunk, and may block. The error describes the cause of a failure.
    fn read(&self, run: RunId, chunk: u32, range: Range<usize>) -> Result<Bytes, String>;

    /// True while reads are slow enough for read-ahead hints to help. Each hint costs a filter
    /// probe.
    fn wants_read_ahead(&self) -> bool {
        false
    }

    /// A hint that the range will be read soon. It must not block.
    fn read_ahead(&self, _run: RunId, _chunk: u32, _range: Range<usize>) {}

    /// The chunk size of new runs. The sizes of blocks and partitions are in proportion to it.
    fn chunk_bytes(&self) -> usize {
        RUN_CHUNK_BYTES
    }
}

/// Why state could not be read from a run.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RunError {
    #[error("chunk {chunk} of run {run} cannot be read: {cause}")]
    Unreadable {
        run: RunId,
        chunk: u32,
        cause: String,
    },
    /// `chunk` is where the damaged block begins. The block may reach into later chunks.
    #[error("chunk {chunk} of run {run} is damaged: {detail}")]
    Damaged {
        run: RunId,
        chunk: u32,
        detail: String,
    },
    /// The state has valid checksums but does not decode, so reading another replica would not
    /// help.
    #[error("a run has state that does not fit the job: {0}")]
    Undecodable(CodecError),
}

/// The size of a merger's state, by where it is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StateBytes {
    /// The memory that the state would take if none of it were on disk. Declared limits apply to
    /// it.
    pub logical: usize,
    /// The sum of `pinned`, `uncommitted` and the cached cells.
    pub memory: usize,
    /// Memory that cannot be evicted, including indexes and filters.
    pub pinned: usize,
    /// Cached cells that wait for a flush.
    pub changed: usize,
    /// Flushed runs that are still in memory.
    pub uncommitted: usize,
    /// The size of the live runs.
    pub disk: u64,
}

/// Keeps runs in memory, for tests.
#[derive(Debug)]
pub struct MemoryRuns {
    chunk_bytes: usize,
    chunks: Mutex<BTreeMap<(RunId, u32), Bytes>>,
}

impl Default for MemoryRuns {
    fn default() -> MemoryRuns {
        MemoryRuns::new(RUN_CHUNK_BYTES)
    }
}

impl MemoryRuns {
    pub fn new(chunk_bytes: usize) -> MemoryRuns {
        MemoryRuns {
            chunk_bytes,
            chunks: Mutex::default(),
        }
    }

    pub fn add(&self, chunk: &RunChunk) {
        let bytes = chunk.bytes.clone();
        self.chunks().insert((chunk.run, chunk.number), bytes);
    }

    pub fn retain(&self, is_kept: impl Fn(RunId) -> bool) {
        self.chunks().retain(|(run, _), _| is_kept(*run));
    }

    fn chunks(&self) -> MutexGuard<'_, BTreeMap<(RunId, u32), Bytes>> {
        self.chunks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RunSource for MemoryRuns {
    fn read(&self, run: RunId, chunk: u32, range: Range<usize>) -> Result<Bytes, String> {
        match self.chunks().get(&(run, chunk)) {
            Some(bytes) if range.end <= bytes.len() => Ok(bytes.slice(range)),
            Some(_) => Err("the chunk is too short".to_owned()),
            None => Err("there is no such chunk".to_owned()),
        }
    }

    fn chunk_bytes(&self) -> usize {
        self.chunk_bytes
    }
}

#[cfg(test)]
mod tests;
