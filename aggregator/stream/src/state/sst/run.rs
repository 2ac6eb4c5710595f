//! An open run: its directory, its indexes, and checked reads of its blocks.

use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned};
use streamgauge_protocol::batch::header::crc32c;

use super::entry::Parsed;
use super::filter::Filter;
use super::{RunChunk, RunError, RunId, RunInfo, RunSource};

pub(super) const CHECKSUM_BYTES: usize = 4;
/// The stored kind of a section of cells with a [`Section::end`].
const CELLS_WITH_END: u8 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SectionId {
    pub store: u32,
    pub kind: Kind,
}

/// The kind of a section. The discriminants are part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Cells = 0,
    Deadlines = 1,
    Expiries = 2,
}

#[derive(Debug)]
pub struct Run {
    pub id: RunId,
    pub chunk_bytes: u64,
    pub bytes: u64,
    pub sections: Vec<Section>,
    pub source: Arc<dyn RunSource>,
    /// The run's bytes, kept until the run is committed and can be read from `source`.
    pub memory: Mutex<Option<Bytes>>,
    pub is_compacting: AtomicBool,
}

#[derive(Debug)]
pub struct Section {
    pub id: SectionId,
    pub entries: u64,
    /// The latest [end](super::End) of its cells, if all have one.
    pub end: Option<i64>,
    /// The first rank of each partition.
    pub first_ranks: Vec<u64>,
    pub partitions: Vec<Partition>,
}

#[derive(Debug)]
pub struct Partition {
    /// The byte range of the blocks in the run. The index follows it.
    pub blocks: Range<u64>,
    pub index_bytes: u64,
    pub index: OnceLock<Index>,
}

#[derive(Debug)]
pub struct Index {
    pub first_ranks: Vec<u64>,
    /// The position of each block, and the end of the last.
    pub bounds: Vec<u64>,
    pub filter: Filter,
}

impl Run {
    pub fn info(&self) -> RunInfo {
        RunInfo {
            id: self.id,
            chunks: self.bytes.div_ceil(self.chunk_bytes) as u32,
            bytes: self.bytes,
        }
    }

    /// The index of a section in `sections`, if this run has it.
    pub fn section(&self, id: SectionId) -> Option<usize> {
        self.sections.iter().position(|section| section.id == id)
    }

    pub fn entries(&self, section: usize) -> u64 {
        self.sections[section].entries
    }

    /// The number of cell entries in the run, including tombstones.
    pub fn cells(&self) -> u64 {
        let of_cells = self.sections.iter().filter(|it| it.id.kind == Kind::Cells);
        of_cells.fold(0, |sum, it| it.entries.saturating_add(sum))
    }

    /// The memory of the directory and of all indexes, whether they have been read or not.
    pub fn index_bytes(&self) -> usize {
        let partitions = self.sections.iter().flat_map(|it| &it.partitions);
        let bytes = partitions.map(|it| size_of::<Partition>() + it.index_bytes as usize / 4 * 5);
        bytes.sum()
    }

    /// The chunks of a run that is not committed.
    pub fn chunks(&self) -> impl Iterator<Item = RunChunk> {
        let (mut rest, count) = (
            self.memory().clone().unwrap_or_default(),
            self.info().chunks,
        );
        (0..count).map(move |number| RunChunk {
            run: self.id,
            number,
            is_last: number + 1 == count,
            bytes: rest.split_to(rest.len().min(self.chunk_bytes as usize)),
        })
    }

    /// Drops the in-memory copy of the run, so that later reads use the source.
    pub fn commit(&self) {
        *self.memory() = None;
    }

    pub fn uncommitted_bytes(&self) -> usize {
        self.memory().as_ref().map_or(0, Bytes::len)
    }

    fn memory(&self) -> MutexGuard<'_, Option<Bytes>> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The value of a cell: `Some(None)` if the run has a tombstone, `None` if it has no entry.
    #[inline]
    pub fn get(
        &self,
        section: usize,
        rank: u64,
        key: &[u8],
    ) -> Result<Option<Option<Bytes>>, RunError> {
        match self.locate(section, rank)? {
            Some(block) => self.search(block, rank, key),
            None => Ok(None),
        }
    }

    fn search(
        &self,
        range: Range<u64>,
        rank: u64,
        key: &[u8],
    ) -> Result<Option<Option<Bytes>>, RunError> {
        let block = self.checked(range.start, self.read(range.clone())?)?;
        let mut at = 0;
        while at < block.len() {
            let parsed = Parsed::at(&block, at).map_err(|it| self.damaged(range.start, it))?;
            if parsed.order.0 > rank {
                break;
            }
            if parsed.order.0 == rank && block[parsed.key.clone()] == *key {
                let is_live = parsed.entry(&block).is_live;
                return Ok(Some(is_live.then(|| block.slice(parsed.value))));
            }
            at = parsed.value.end;
        }
        Ok(None)
    }

    /// Removes and returns the ranks that pass the Bloom filter. Prefetches for all probes first.
    pub fn take_likely(&self, section: usize, ranks: &mut Vec<u64>) -> Result<Vec<u64>, RunError> {
        let mut lines = Vec::with_capacity(ranks.len());
        for &rank in ranks.iter() {
            let index = self.index_of(section, rank)?;
            lines.push(index.and_then(|index| index.filter.line(rank)));
        }
        lines.iter().flatten().for_each(|line| line.fetch());
        let mut lines = lines.into_iter();
        let passes = |rank: &mut u64| lines.next().flatten().is_some_and(|it| it.may_have(*rank));
        Ok(ranks.extract_if(.., passes).collect())
    }

    /// Asks the source to read ahead the block that [`Run::get`] would read.
    pub fn read_ahead(&self, section: usize, rank: u64) -> Result<(), RunError> {
        if let Some(block) = self.locate(section, rank)?
            && self.memory().is_none()
        {
            for (chunk, range) in self.pieces(block) {
                self.source.read_ahead(self.id, chunk, range);
            }
        }
        Ok(())
    }

    /// The only block that may have cells with this rank.
    #[inline]
    fn locate(&self, section: usize, rank: u64) -> Result<Option<Range<u64>>, RunError> {
        let index = self.index_of(section, rank)?;
        let Some(index) = index.filter(|index| index.filter.may_have(rank)) else {
            return Ok(None);
        };
        Ok(last_up_to(&index.first_ranks, rank).map(|at| index.bounds[at]..index.bounds[at + 1]))
    }

    /// The index of the only partition that may have cells with this rank.
    #[inline]
    fn index_of(&self, section: usize, rank: u64) -> Result<Option<&Index>, RunError> {
        let section = &self.sections[section];
        let partition = last_up_to(&section.first_ranks, rank);
        (partition.map(|at| self.index(&section.partitions[at]))).transpose()
    }

    #[inline]
    pub fn index<'p>(&self, partition: &'p Partition) -> Result<&'p Index, RunError> {
        match partition.index.get() {
            Some(index) => Ok(index),
            None => self.read_index(partition),
        }
    }

    #[cold]
    fn read_index<'p>(&self, partition: &'p Partition) -> Result<&'p Index, RunError> {
        let start = partition.blocks.end;
        let bytes = self.checked(start, self.read(start..start + partition.index_bytes)?)?;
        let index = Index::decode(&bytes, &partition.blocks);
        let index = index.map_err(|error| self.damaged(start, error))?;
        Ok(partition.index.get_or_init(|| index))
    }

    /// Reads a range within the run, without checking its content.
    pub fn read(&self, range: Range<u64>) -> Result<Bytes, RunError> {
        if let Some(whole) = &*self.memory() {
            // Copy, since a cursor's slice would keep the whole run in memory after its commit.
            let part = &whole[range.start as usize..range.end as usize];
            return Ok(Bytes::copy_from_slice(part));
        }
        let (run, mut joined) = (self.id, Vec::new());
        for (chunk, piece) in self.pieces(range.clone()) {
            let bytes = self.source.read(run, chunk, piece.clone());
            let bytes = bytes.map_err(|cause| RunError::Unreadable { run, chunk, cause })?;
            if bytes.len() != piece.len() {
                let position = u64::from(chunk) * self.chunk_bytes;
                return Err(self.damaged(position, "it has the wrong length"));
            }
            if bytes.len() as u64 == range.end - range.start {
                return Ok(bytes);
            }
            joined.reserve_exact((range.end - range.start) as usize - joined.len());
            joined.extend_from_slice(&bytes);
        }
        Ok(joined.into())
    }

    /// The chunks that a range touches, each with its part of the range.
    fn pieces(&self, range: Range<u64>) -> impl Iterator<Item = (u32, Range<usize>)> + use<> {
        let size = self.chunk_bytes;
        (range.start / size..range.end.div_ceil(size)).map(move |chunk| {
            let within = |position: u64| position.saturating_sub(chunk * size).min(size) as usize;
            (chunk as u32, within(range.start)..within(range.end))
        })
    }

    /// Verifies and removes the checksum of the block or the index at this position.
    pub fn checked(&self, position: u64, mut bytes: Bytes) -> Result<Bytes, RunError> {
        match bytes.split_last_chunk::<CHECKSUM_BYTES>() {
            Some((content, stored)) if *stored == checksum(self.id, position, content) => {
                bytes.truncate(bytes.len() - CHECKSUM_BYTES);
                Ok(bytes)
            }
            _ => Err(self.damaged(position, "a block fails its checksum")),
        }
    }

    pub(super) fn damaged(&self, position: u64, detail: impl ToString) -> RunError {
        RunError::Damaged {
            run: self.id,
            chunk: (position / self.chunk_bytes) as u32,
            detail: detail.to_string(),
        }
    }

    pub fn encode_directory(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id.0.to_le_bytes());
        put_unsigned(out, self.chunk_bytes);
        put_unsigned(out, self.bytes);
        put_unsigned(out, self.sections.len() as u64);
        for section in &self.sections {
            put_unsigned(out, section.id.store.into());
            out.push(
                section
                    .end
                    .map_or(section.id.kind as u8, |_| CELLS_WITH_END),
            );
            section.end.iter().for_each(|end| put_signed(out, *end));
            put_unsigned(out, section.entries);
            put_unsigned(out, section.partitions.len() as u64);
            for (rank, partition) in section.first_ranks.iter().zip(&section.partitions) {
                out.extend_from_slice(&rank.to_le_bytes());
                put_unsigned(out, partition.blocks.start);
                put_unsigned(out, partition.blocks.end - partition.blocks.start);
                put_unsigned(out, partition.index_bytes);
            }
        }
    }

    /// Opens a committed run from its directory.
    pub fn open(reader: &mut Reader<'_>, source: &Arc<dyn RunSource>) -> Result<Run, CodecError> {
        let id = RunId(reader.unsigned64_le()?);
        let (chunk_bytes, bytes) = (u64::from(reader.unsigned32()?), reader.unsigned()?);
        if chunk_bytes == 0 || bytes.div_ceil(chunk_bytes) > u64::from(u32::MAX) {
            return Err(reader.invalid("a run has too many chunks"));
        }
        let sections = (0..reader.count()?).map(|_| Section::decode(reader, bytes));
        Ok(Run {
            id,
            chunk_bytes,
            bytes,
            sections: sections.collect::<Result<_, _>>()?,
            source: Arc::clone(source),
            memory: Mutex::default(),
            is_compacting: AtomicBool::default(),
        })
    }
}

impl Section {
    pub fn new(id: SectionId) -> Section {
        Section {
            id,
            entries: 0,
            end: None,
            first_ranks: Vec::new(),
            partitions: Vec::new(),
        }
    }

    fn decode(reader: &mut Reader<'_>, run_bytes: u64) -> Result<Section, CodecError> {
        let store = reader.unsigned32()?;
        let (kind, end) = match reader.byte()? {
            0 => (Kind::Cells, None),
            1 => (Kind::Deadlines, None),
            2 => (Kind::Expiries, None),
            CELLS_WITH_END => (Kind::Cells, Some(reader.signed()?)),
            other => return Err(reader.unknown(other.into())),
        };
        let mut section = Section::new(SectionId { store, kind });
        (section.end, section.entries) = (end, reader.unsigned()?);
        for _ in 0..reader.count()? {
            section.first_ranks.push(reader.unsigned64_le()?);
            let start = reader.unsigned()?;
            let (end, index_bytes) = (start.saturating_add(reader.unsigned()?), reader.unsigned()?);
            if end.saturating_add(index_bytes) > run_bytes {
                return Err(reader.invalid("a partition lies outside its run"));
            }
            section.partitions.push(Partition {
                blocks: start..end,
                index_bytes,
                index: OnceLock::new(),
            });
        }
        Ok(section)
    }
}

impl Index {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.first_ranks.len() as u64);
        for (rank, bounds) in self.first_ranks.iter().zip(self.bounds.windows(2)) {
            out.extend_from_slice(&rank.to_le_bytes());
            put_unsigned(out, bounds[1] - bounds[0]);
        }
        self.filter.encode(out);
    }

    fn decode(bytes: &[u8], blocks: &Range<u64>) -> Result<Index, CodecError> {
        let mut reader = Reader::new("index", bytes);
        let (count, mut end) = (reader.count()?, blocks.start);
        let (mut first_ranks, mut bounds) = (Vec::with_capacity(count), Vec::new());
        bounds.reserve_exact(count + 1);
        bounds.push(end);
        for _ in 0..count {
            first_ranks.push(reader.unsigned64_le()?);
            end = end.saturating_add(reader.unsigned()?);
            bounds.push(end);
        }
        if end != blocks.end {
            return Err(reader.invalid("the blocks do not fill their partition"));
        }
        Ok(Index {
            first_ranks,
            bounds,
            filter: Filter::decode(reader.exact(reader.remaining())?),
        })
    }
}

#[inline]
fn last_up_to(first_ranks: &[u64], rank: u64) -> Option<usize> {
    first_ranks.partition_point(|it| *it <= rank).checked_sub(1)
}

/// The checksum of a block or index. It includes the run id and the position, so that an intact
/// block from elsewhere is rejected.
pub(super) fn checksum(run: RunId, position: u64, content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let place = (run.0.wrapping_mul(ODD) ^ position).wrapping_mul(ODD) >> 32;
    (crc32c(content) ^ place as u32).to_le_bytes()
}
