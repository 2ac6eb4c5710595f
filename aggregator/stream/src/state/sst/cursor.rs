//! Reads a section in order: of one run, or merged from several.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::entry::{Entry, Order, Parsed};
use super::run::{Run, SectionId};
use super::{RunError, RunId};

/// The blocks that a scan reads at once.
const SCAN_BLOCKS: usize = 32;

/// A cursor keeps a value larger than this many chunks in memory only while it is the newest
/// version of the current entry. Otherwise a merge would hold a hot key's cell once for each run.
const KEPT_CHUNKS_MAX: usize = 4;

/// A read position in a section of one run.
#[derive(Debug)]
pub(crate) struct Cursor {
    run: Arc<Run>,
    section: usize,
    /// The partition and the number of the next block.
    next: (usize, usize),
    blocks_per_read: usize,
    /// The read-ahead blocks, starting at `next`. Their checksums are not yet verified.
    ahead: Bytes,
    block: Bytes,
    block_position: u64,
    head: Parsed,
    is_head_first: bool,
    /// Set while the large value of the last entry in `block` is dropped to save memory.
    dropped: Option<Box<Dropped>>,
}

#[derive(Debug)]
struct Dropped {
    /// Where the entry begins in its block.
    start: usize,
    entry: Parsed,
    block: Range<u64>,
}

impl Cursor {
    /// Opens a cursor at the first entry at or after `from`, if any. It buffers only one block.
    pub fn seek(run: &Arc<Run>, id: SectionId, from: Order) -> Result<Option<Cursor>, RunError> {
        Cursor::open(run, id, from, 1)
    }

    fn open(
        run: &Arc<Run>,
        id: SectionId,
        from: Order,
        blocks_per_read: usize,
    ) -> Result<Option<Cursor>, RunError> {
        let Some(section) = run.section(id) else {
            return Ok(None);
        };
        let last_below = |ranks: &[u64]| ranks.partition_point(|it| *it < from.0).saturating_sub(1);
        let first = last_below(&run.sections[section].first_ranks);
        let Some(partition) = run.sections[section].partitions.get(first) else {
            return Ok(None);
        };
        let mut cursor = Cursor {
            run: Arc::clone(run),
            section,
            next: (first, last_below(&run.index(partition)?.first_ranks)),
            blocks_per_read,
            ahead: Bytes::new(),
            block: Bytes::new(),
            block_position: 0,
            head: Parsed::default(),
            is_head_first: false,
            dropped: None,
        };
        while cursor.advance()? {
            if cursor.order() >= from {
                return Ok(Some(cursor));
            }
        }
        Ok(None)
    }

    pub fn run(&self) -> RunId {
        self.run.id
    }

    #[inline]
    pub fn order(&self) -> Order {
        self.head.order
    }

    #[inline]
    fn entry(&self) -> Entry<'_> {
        self.head.entry(&self.block)
    }

    /// Moves to the next entry. Returns false at the end. The cursor is invalid then, or after an
    /// error.
    #[inline]
    fn advance(&mut self) -> Result<bool, RunError> {
        let mut at = self.head.value.end;
        if at >= self.block.len() {
            if !self.next_block()? {
                return Ok(false);
            }
            at = 0;
        }
        self.is_head_first = at == 0;
        self.head = match &self.dropped {
            Some(dropped) if dropped.start == at => dropped.entry.clone(),
            _ => self.parse(at)?,
        };
        Ok(true)
    }

    #[inline(always)]
    fn parse(&self, at: usize) -> Result<Parsed, RunError> {
        Parsed::at(&self.block, at).map_err(|error| self.run.damaged(self.block_position, error))
    }

    /// Drops the current block's last value from memory if it is large. `block` is the block's
    /// range in the run, for reading it again.
    fn drop_large_value(&mut self, block: Range<u64>) -> Result<(), RunError> {
        let bytes_max = KEPT_CHUNKS_MAX * self.run.chunk_bytes as usize;
        let mut start = 0;
        while self.block.len() - start > bytes_max {
            let entry = self.parse(start)?;
            if entry.value.end == self.block.len() && entry.value.len() > bytes_max {
                self.block = Bytes::copy_from_slice(&self.block[..entry.value.start]);
                self.dropped = Some(Box::new(Dropped {
                    start,
                    entry,
                    block,
                }));
                break;
            }
            start = entry.value.end;
        }
        Ok(())
    }

    /// Reads the block again if the value of the current entry was dropped.
    #[inline]
    fn load_value(&mut self) -> Result<(), RunError> {
        if let Some(dropped) = self.dropped.take_if(|it| it.entry.value == self.head.value) {
            let bytes = self.run.read(dropped.block)?;
            self.block = self.run.checked(self.block_position, bytes)?;
        }
        Ok(())
    }

    fn next_block(&mut self) -> Result<bool, RunError> {
        (self.block, self.dropped) = (Bytes::new(), None);
        let partitions = &self.run.sections[self.section].partitions;
        while let Some(partition) = partitions.get(self.next.0) {
            let bounds = &self.run.index(partition)?.bounds[self.next.1..];
            let [start, end, ..] = *bounds else {
                self.next = (self.next.0 + 1, 0);
                continue;
            };
            if self.ahead.is_empty() {
                // Blocks with large cells are read one at a time.
                let later = bounds[1..].iter().take(self.blocks_per_read);
                let near = later.take_while(|it| **it - start <= self.run.chunk_bytes);
                self.ahead = self.run.read(start..near.last().map_or(end, |it| *it))?;
            }
            let block = self.ahead.split_to((end - start) as usize);
            (self.block, self.block_position) = (self.run.checked(start, block)?, start);
            self.next.1 += 1;
            self.drop_large_value(start..end)?;
            return Ok(true);
        }
        Ok(false)
    }
}

/// A merged view of one section in several runs, which yields the newest version of each entry.
#[derive(Debug, Default)]
pub(crate) struct Merged {
    /// The runs' cursors, oldest run first.
    cursors: Vec<Cursor>,
    /// The indexes of the cursors that are at the first entry, oldest run first.
    first: SmallVec<usize, 4>,
}

impl Merged {
    /// Merges cursors over timer sections. `cursors` must be ordered oldest run first.
    pub fn new(cursors: Vec<Cursor>) -> Merged {
        let mut merged = Merged {
            cursors,
            first: SmallVec::new(),
        };
        merged.find_first();
        merged
    }

    /// Reads a section from its start, several blocks at a time.
    pub fn scan(runs: &[Arc<Run>], id: SectionId) -> Result<Merged, RunError> {
        Merged::scan_from(runs, id, (0, 0))
    }

    pub fn scan_from(runs: &[Arc<Run>], id: SectionId, from: Order) -> Result<Merged, RunError> {
        let cursors = runs
            .iter()
            .filter_map(|run| Cursor::open(run, id, from, SCAN_BLOCKS).transpose());
        let mut merged = Merged::new(cursors.collect::<Result<_, _>>()?);
        merged.load_value()?;
        Ok(merged)
    }

    /// The cursors that have entries left.
    pub fn cursors(&self) -> &[Cursor] {
        &self.cursors
    }

    pub fn into_cursors(self) -> Vec<Cursor> {
        self.cursors
    }

    /// The newest version of the first entry, and its value. `replaces` is from its oldest version.
    #[inline]
    pub fn first(&self) -> Option<(Entry<'_>, &[u8])> {
        let oldest = &self.cursors[*self.first.first()?];
        let newest = &self.cursors[*self.first.last()?];
        let entry = Entry {
            replaces: oldest.entry().replaces,
            ..newest.entry()
        };
        Some((entry, &newest.block[newest.head.value.clone()]))
    }

    /// If the first entry begins a block: the keys of that block's live entries.
    pub fn keys_of_new_block(&self) -> Option<impl Iterator<Item = &[u8]>> {
        let cursor = &self.cursors[*self.first.last()?];
        let next = |last: &Parsed| Parsed::at(&cursor.block, last.value.end).ok();
        cursor.is_head_first.then(|| {
            let all = std::iter::successors(Parsed::at(&cursor.block, 0).ok(), next);
            let entries = all.map(|parsed| parsed.entry(&cursor.block));
            entries.filter(|it| it.is_live).map(|it| it.key)
        })
    }

    /// Moves to the next entry. After an error, no entries are left.
    #[inline]
    pub fn advance(&mut self) -> Result<(), RunError> {
        let outcome = self.advance_cursors();
        if outcome.is_err() {
            *self = Merged::default();
        }
        outcome
    }

    #[inline]
    fn advance_cursors(&mut self) -> Result<(), RunError> {
        while let Some(at) = self.first.pop() {
            if !self.cursors[at].advance()? {
                self.cursors.remove(at);
            }
        }
        self.find_first();
        self.load_value()
    }

    #[inline]
    fn load_value(&mut self) -> Result<(), RunError> {
        match self.first.last() {
            Some(newest) => self.cursors[*newest].load_value(),
            None => Ok(()),
        }
    }

    pub fn skip_tombstones(&mut self) -> Result<(), RunError> {
        while self.first().is_some_and(|(entry, _)| !entry.is_live) {
            self.advance()?;
        }
        Ok(())
    }

    #[inline]
    fn find_first(&mut self) {
        let Some(least) = self.cursors.iter().map(Cursor::order).min() else {
            return;
        };
        let cursors = self.cursors.iter().enumerate();
        for (at, cursor) in cursors.filter(|(_, cursor)| cursor.order() == least) {
            let known = self.first.first().map(|at| self.cursors[*at].entry().key);
            match known.map_or(Ordering::Equal, |known| cursor.entry().key.cmp(known)) {
                Ordering::Greater => continue,
                Ordering::Less => self.first.clear(),
                Ordering::Equal => {}
            }
            self.first.push(at);
        }
    }
}
