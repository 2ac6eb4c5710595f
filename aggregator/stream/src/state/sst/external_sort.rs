//! An external merge sort, for items that are written once and read once. Unlike the runs of keyed
//! state, these runs have the caller's order and no index.
//!
//! ```text
//! run   items, each: length u32 LE | bytes
//! ```

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;

use super::{RunChunk, RunId, RunSource};
use crate::state::sst::MemoryRuns;

/// The merge has a buffer of this size, and one item, for each run.
pub(crate) const BUFFER_BYTES: usize = 8 << 10;
const RUNS_MAX: usize = 4_096;

/// Temporary storage for the runs of one query.
pub trait SpillStore: RunSource {
    /// Fails with a user-facing message if the store has no room for `bytes` more. The query then
    /// continues in memory, and writes only the last run of each sort.
    fn check_room(&self, bytes: u64) -> Result<(), String>;

    /// Stores a chunk. The chunks of a run are written in order. An error fails the query.
    fn write(&self, chunk: &RunChunk) -> Result<(), String>;

    fn remove(&self, run: RunId);
}

/// Writes sorted runs and merges them. No run may be added once the merge has begun.
#[derive(Debug)]
pub struct ExternalSort<T> {
    store: Arc<dyn SpillStore>,
    first_id: u64,
    runs: Vec<Reader>,
    /// The next item of each run, with that run's index, sorted so that the smallest is last.
    heads: Vec<(T, usize)>,
    /// The runs whose next item has yet to be read.
    unread: Vec<usize>,
}

#[derive(Debug)]
struct Reader {
    run: RunId,
    length: usize,
    /// The offset in the run of the first byte after `buffer`.
    position: usize,
    buffer: Bytes,
}

impl<T> ExternalSort<T> {
    /// Creates an empty sort. Sorts that share a store must have different `number`s.
    pub fn new(store: &Arc<dyn SpillStore>, number: u64) -> ExternalSort<T> {
        ExternalSort {
            store: Arc::clone(store),
            first_id: number << 32,
            runs: Vec::new(),
            heads: Vec::new(),
            unread: Vec::new(),
        }
    }

    pub fn has_runs(&self) -> bool {
        !self.runs.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.runs.len() >= RUNS_MAX
    }

    /// The total size of the runs' read buffers.
    pub fn bytes(&self) -> usize {
        self.runs.len() * BUFFER_BYTES
    }

    /// Writes sorted items, each of which is the concatenation of its parts.
    pub fn add_run<'i, const PARTS: usize>(
        &mut self,
        items: impl Iterator<Item = [&'i [u8]; PARTS]>,
    ) -> Result<(), String> {
        let run = RunId(self.first_id + self.runs.len() as u64);
        let (chunk_bytes, mut items) = (self.store.chunk_bytes(), items.peekable());
        let (mut pending, mut length) = (Vec::new(), 0);
        while let Some(parts) = items.next() {
            let bytes: usize = parts.iter().map(|part| part.len()).sum();
            pending.extend_from_slice(&(bytes as u32).to_le_bytes());
            parts
                .iter()
                .for_each(|part| pending.extend_from_slice(part));
            let has_ended = items.peek().is_none();
            while pending.len() >= chunk_bytes || has_ended && !pending.is_empty() {
                let bytes = Bytes::from_iter(pending.drain(..chunk_bytes.min(pending.len())));
                let number = (length / chunk_bytes) as u32;
                let is_last = has_ended && pending.is_empty();
                length += bytes.len();
                self.store.write(&RunChunk {
                    run,
                    number,
                    is_last,
                    bytes,
                })?;
            }
        }
        if length > 0 {
            self.unread.push(self.runs.len());
            self.runs.push(Reader {
                run,
                length,
                position: 0,
                buffer: Bytes::new(),
            });
        }
        Ok(())
    }

    /// Removes and returns the smallest item. Equal items are returned in the order of their runs.
    pub fn pop(
        &mut self,
        decode: impl Fn(Bytes) -> T,
        compare: impl Fn(&T, &T) -> Ordering,
    ) -> Result<Option<T>, String> {
        while let Some(run) = self.unread.pop() {
            if let Some(item) = self.runs[run].next_item(&*self.store)?.map(&decode) {
                let is_later = |it: &(T, usize)| compare(&it.0, &item).then(it.1.cmp(&run)).is_gt();
                let at = self.heads.partition_point(is_later);
                self.heads.insert(at, (item, run));
            }
        }
        let (item, run) = self.heads.pop().unzip();
        self.unread.extend(run);
        Ok(item)
    }
}

impl Reader {
    fn next_item(&mut self, store: &dyn SpillStore) -> Result<Option<Bytes>, String> {
        if self.position == self.length && self.buffer.is_empty() {
            store.remove(self.run);
            return Ok(None);
        }
        let length = bytes::Buf::get_u32_le(&mut self.take(size_of::<u32>(), store)?);
        self.take(length as usize, store).map(Some)
    }

    fn take(&mut self, bytes: usize, store: &dyn SpillStore) -> Result<Bytes, String> {
        if self.buffer.len() < bytes {
            let (mut filled, chunk_bytes) = (self.buffer.to_vec(), store.chunk_bytes());
            while filled.len() < bytes {
                let (chunk, start) = (self.position / chunk_bytes, self.position % chunk_bytes);
                let count = BUFFER_BYTES
                    .min(chunk_bytes - start)
                    .min(self.length - self.position);
                if count == 0 {
                    return Err("the query's temporary file is damaged".to_owned());
                }
                filled.extend_from_slice(&store.read(
                    self.run,
                    chunk as u32,
                    start..start + count,
                )?);
                self.position += count;
            }
            self.buffer = filled.into();
        }
        Ok(self.buffer.split_to(bytes))
    }
}

impl SpillStore for MemoryRuns {
    fn check_room(&self, _: u64) -> Result<(), String> {
        Ok(())
    }

    fn write(&self, chunk: &RunChunk) -> Result<(), String> {
        self.add(chunk);
        Ok(())
    }

    fn remove(&self, run: RunId) {
        self.retain(|other| other != run);
    }
}
