//! Writes a run as a stream, and sorts the entries of a flush for it.

use std::mem::take;
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::BytesMut;
use streamgauge_common::codec::put_unsigned;

use super::entry::{Entry, Order, key_of};
use super::filter::Filter;
use super::run::{CHECKSUM_BYTES, Index, Kind, Partition, Run, Section, SectionId, checksum};
use super::{RunChunk, RunId, RunSource};

const BLOCKS_PER_CHUNK: usize = 128;
const BLOCK_BYTES_MIN: usize = 64;
const CHUNKS_PER_PARTITION: u64 = 4;

/// Writes a run. Sections must be added one after another, each with its entries in order.
#[derive(Debug)]
pub struct Writer {
    run: Run,
    block_bytes: usize,
    /// The written bytes that have not been taken as chunks yet.
    out: BytesMut,
    chunks_taken: u32,
    /// The size of the unfinished block at the end of `out`.
    open_bytes: usize,
    /// Memory that is reused from entry to entry.
    scratch: Vec<u8>,
    last_rank: u64,
    /// The index of the unfinished partition, including its unfinished block.
    first_ranks: Vec<u64>,
    bounds: Vec<u64>,
    /// The ranks for the unfinished partition's Bloom filter.
    ranks: Vec<u64>,
}

impl Writer {
    pub fn new(id: RunId, source: &Arc<dyn RunSource>) -> Writer {
        let chunk_bytes = source.chunk_bytes().clamp(1, u32::MAX as usize);
        Writer {
            run: Run {
                id,
                chunk_bytes: chunk_bytes as u64,
                bytes: 0,
                sections: Vec::new(),
                source: Arc::clone(source),
                memory: Mutex::default(),
                is_compacting: AtomicBool::default(),
            },
            block_bytes: (chunk_bytes / BLOCKS_PER_CHUNK).max(BLOCK_BYTES_MIN),
            out: BytesMut::new(),
            chunks_taken: 0,
            open_bytes: 0,
            scratch: Vec::new(),
            last_rank: 0,
            first_ranks: Vec::new(),
            bounds: Vec::new(),
            ranks: Vec::new(),
        }
    }

    pub fn id(&self) -> RunId {
        self.run.id
    }

    /// The length of the run so far.
    pub fn bytes(&self) -> usize {
        self.run.bytes as usize
    }

    /// True if a value is small enough to share its block with other entries.
    pub fn is_small(&self, value: &[u8]) -> bool {
        value.len() <= self.block_bytes.min(self.run.chunk_bytes as usize)
    }

    pub fn add(&mut self, section: SectionId, entry: &Entry<'_>, value: &[u8]) {
        self.begin_entry(section, entry.order.0);
        // Reserve some extra room, so that entries after a large value do not double the buffer.
        self.out.reserve(value.len() + value.len() / 16);
        self.append_encoded(|head| {
            entry.encode_head(head);
            put_unsigned(head, value.len() as u64);
        });
        self.append(value);
    }

    #[inline]
    fn append(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
        self.open_bytes += bytes.len();
    }

    #[inline]
    fn append_encoded(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        self.scratch.clear();
        encode(&mut self.scratch);
        self.out.extend_from_slice(&self.scratch);
        self.open_bytes += self.scratch.len();
    }

    /// Makes room for these sections, with their checksums, indexes and filters.
    pub fn reserve(&mut self, sections: &[&Unsorted]) {
        let room = |it: &&Unsorted| it.bytes.len() + it.bytes.len() / 32 + 2 * it.entries.len();
        self.out.reserve(sections.iter().map(room).sum());
    }

    /// Sorts the entries of a whole section and adds them.
    pub fn add_all(&mut self, section: SectionId, unsorted: Unsorted) {
        let Unsorted { bytes, mut entries } = unsorted;
        let key = |span: &Range<usize>| key_of(&bytes[span.clone()]);
        // Sort by one branch-free `u128` key, which is much faster, and resolve rare ties below.
        entries.sort_unstable_by_key(|((rank, serial), _)| {
            (u128::from(*rank) << 64) | u128::from(*serial)
        });
        for tied in entries.chunk_by_mut(|one, other| one.0 == other.0) {
            tied.sort_unstable_by(|(_, span), (_, other)| key(span).cmp(key(other)));
        }
        for some in entries.chunks(32) {
            // Prefetch the entries in a short loop, so that their cache misses overlap.
            for (_, span) in some {
                std::hint::black_box(bytes[span.start] ^ bytes[span.end - 1]);
            }
            for ((rank, _), span) in some {
                self.begin_entry(section, *rank);
                self.append(&bytes[span.clone()]);
            }
        }
    }

    /// Sets the latest end time of section `id`, if it is the last section that was added.
    pub fn set_end(&mut self, id: SectionId, end: Option<i64>) {
        if let Some(section) = self.run.sections.last_mut().filter(|it| it.id == id) {
            section.end = end;
        }
    }

    #[inline]
    fn begin_entry(&mut self, id: SectionId, rank: u64) {
        let is_cell = id.kind == Kind::Cells;
        if self.run.sections.last().is_none_or(|last| last.id != id) {
            self.end_partition();
            self.run.sections.push(Section::new(id));
        } else if self.open_bytes >= self.block_bytes && !(is_cell && rank == self.last_rank) {
            self.end_block();
            if self.run.bytes - self.bounds[0] >= CHUNKS_PER_PARTITION * self.run.chunk_bytes {
                self.end_partition();
            }
        }
        if self.open_bytes == 0 {
            self.first_ranks.push(rank);
            self.bounds.push(self.run.bytes);
        }
        if is_cell {
            self.ranks.push(rank);
        }
        if let Some(section) = self.run.sections.last_mut() {
            section.entries += 1;
        }
        self.last_rank = rank;
    }

    /// Appends the checksum of the open block.
    fn end_block(&mut self) {
        let length = take(&mut self.open_bytes);
        if length == 0 {
            return;
        }
        let block = &self.out[self.out.len() - length..];
        let checksum = checksum(self.run.id, self.run.bytes, block);
        self.out.extend_from_slice(&checksum);
        self.run.bytes += (length + CHECKSUM_BYTES) as u64;
    }

    /// Finishes the open partition and writes its index. Also call this after the last entry.
    pub(super) fn end_partition(&mut self) {
        self.end_block();
        let (Some(&first_rank), Some(&start)) = (self.first_ranks.first(), self.bounds.first())
        else {
            return;
        };
        let end = self.run.bytes;
        self.bounds.push(end);
        let index = Index {
            first_ranks: self.first_ranks.clone(),
            bounds: self.bounds.clone(),
            filter: Filter::of(&self.ranks),
        };
        for list in [&mut self.first_ranks, &mut self.bounds, &mut self.ranks] {
            list.clear();
        }
        self.append_encoded(|out| index.encode(out));
        self.end_block();
        if let Some(section) = self.run.sections.last_mut() {
            section.first_ranks.push(first_rank);
            section.partitions.push(Partition {
                blocks: start..end,
                index_bytes: self.run.bytes - end,
                index: OnceLock::from(index),
            });
        }
    }

    /// True if there is a chunk that is certain not to be the last.
    #[inline]
    pub(super) fn has_chunk(&self) -> bool {
        (self.out.len() - self.open_bytes) as u64 > self.run.chunk_bytes
    }

    /// Takes the next chunk. Call this only if [`Writer::has_chunk`], or after the last partition
    /// has ended.
    pub(super) fn take_chunk(&mut self) -> Option<RunChunk> {
        let length = self.out.len().min(self.run.chunk_bytes as usize);
        if length == 0 {
            return None;
        }
        let bytes = self.out.split_to(length).freeze();
        self.chunks_taken += 1;
        Some(RunChunk {
            run: self.run.id,
            number: self.chunks_taken - 1,
            is_last: self.out.is_empty(),
            bytes,
        })
    }

    /// Returns the run, or `None` if it is empty. It keeps its bytes unless chunks were taken.
    pub fn finish(mut self) -> Option<Run> {
        self.end_partition();
        let whole = (self.chunks_taken == 0).then(|| take(&mut self.out).freeze());
        self.run.memory = Mutex::new(whole);
        (self.run.bytes > 0).then_some(self.run)
    }
}

/// The entries of a section, in any order.
#[derive(Debug, Default)]
pub struct Unsorted {
    bytes: Vec<u8>,
    entries: Vec<(Order, Range<usize>)>,
}

impl Unsorted {
    /// Appends an entry, and returns the encoded value.
    #[inline]
    pub fn push(&mut self, entry: Entry<'_>, value: impl FnOnce(&mut Vec<u8>)) -> &[u8] {
        let (start, mut length) = (self.bytes.len(), 0);
        entry.encode(&mut self.bytes, |out| {
            let before = out.len();
            value(out);
            length = out.len() - before;
        });
        self.entries.push((entry.order, start..self.bytes.len()));
        &self.bytes[self.bytes.len() - length..]
    }

    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve_exact(bytes);
    }

    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }
}
