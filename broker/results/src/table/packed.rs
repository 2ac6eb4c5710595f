//! The results of one group in compressed blocks, for charts of long time ranges.
//!
//! Every result is kept, so revisions, any step and any range are exact. A total reads only the
//! blocks at the two ends of its range. At most two blocks are open: the last one, for new windows,
//! and the one that was revised last, since a recomputation revises windows in order.

use std::ops::Range;
use std::sync::OnceLock;

use super::block::{Block, Rows};
use super::totals::Totals;

/// The block parameters that all groups of a table share.
#[derive(Debug, Clone, Copy)]
pub(super) struct Layout {
    pub columns: usize,
    pub block_rows: usize,
    /// True if rows with the same end do not replace each other.
    pub has_simultaneous_rows: bool,
}

#[derive(Debug, Default)]
pub(super) struct Packed {
    /// Unique among all groups that the table has ever had.
    pub id: usize,
    /// The blocks, sorted by window end. No block is empty.
    blocks: Vec<Block>,
    rows: usize,
    bytes: usize,
    /// The totals of all sealed blocks in one allocation, which saves a cache miss for each block.
    totals: OnceLock<Box<[Totals]>>,
}

impl Packed {
    pub fn new(id: usize) -> Packed {
        Packed {
            id,
            ..Packed::default()
        }
    }

    pub fn blocks(&self) -> &[Block] {
        &self.blocks
    }

    /// Restores the [`Packed::blocks`] that an earlier process saved.
    pub fn restore(&mut self, blocks: Vec<Block>) {
        self.blocks = blocks;
        self.count();
    }

    pub fn rows(&self) -> usize {
        self.rows
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The first and the last window end.
    pub fn extent(&self) -> Option<(i64, i64)> {
        let (first, last) = (self.blocks.first()?, self.blocks.last()?);
        Some((first.extent().0, last.extent().1))
    }

    /// Adds a result, or replaces the one with the same window end. `values` has one per column.
    pub fn put(
        &mut self,
        layout: Layout,
        end: i64,
        origin: i64,
        values: impl Iterator<Item = f64>,
    ) {
        let at = self.open(end);
        let is_last = at + 1 == self.blocks.len();
        let block = &mut self.blocks[at];
        self.bytes -= block.heap_bytes();
        let (rows, width) = (block.open(), layout.columns);
        let next = match rows.ends.last() {
            Some(last) if *last > end => rows.ends.partition_point(|other| *other <= end),
            _ => rows.ends.len(),
        };
        let same = next.checked_sub(1).filter(|row| rows.ends[*row] == end);
        if let Some(row) = same.filter(|_| !layout.has_simultaneous_rows) {
            rows.origins[row] = origin;
            rows.values.splice(row * width..next * width, values);
        } else {
            rows.ends.insert(next, end);
            rows.origins.insert(next, origin);
            rows.values.splice(next * width..next * width, values);
            self.rows += 1;
        }
        self.bytes += block.heap_bytes();
        // Split only once the block is an eighth over its size. That keeps the newest windows,
        // which are the ones that get revised, in an open block.
        if block.len() > layout.block_rows + layout.block_rows / 8 {
            let kept = match is_last {
                true => layout.block_rows,
                false => block.len() / 2,
            };
            let rest = block.open().split_off(kept);
            self.blocks.insert(at + 1, Block::Open(rest));
            self.settle(None);
        }
    }

    pub fn remove(&mut self, end: i64) {
        let after = end.saturating_sub(1);
        if self.within(after, end).all(|(_, rows)| rows.is_empty()) {
            return;
        }
        let at = self.open(end);
        self.blocks[at].open().retain(|other, _| other != end);
        self.settle(Some(at));
    }

    /// Removes one row with this window end whose values satisfy `is_it`. Rows with the same end
    /// may span several blocks.
    pub fn remove_one(&mut self, end: i64, width: usize, is_it: impl Fn(&[f64]) -> bool) {
        let first = (self.blocks).partition_point(|block| block.extent().1 < end);
        let blocks = self.blocks[first..].iter_mut();
        for block in blocks.take_while(|block| block.extent().0 <= end) {
            let rows = block.open();
            let is_row =
                |at: &usize| rows.ends[*at] == end && is_it(&rows.values[at * width..][..width]);
            if let Some(at) = (0..rows.ends.len()).find(is_row) {
                rows.ends.remove(at);
                rows.origins.remove(at);
                rows.values.drain(at * width..(at + 1) * width);
                break;
            }
        }
        self.settle(Some(first));
    }

    /// Keeps the rows for which `keeps(end, origin)` is true.
    pub fn retain(&mut self, keeps: impl Fn(i64, i64) -> bool) {
        for block in &mut self.blocks {
            if block.all(|end, origin| !keeps(end, origin)) {
                *block = Block::Open(Rows::default());
            } else if !block.all(&keeps) {
                block.open().retain(&keeps);
                block.seal();
            }
        }
        self.settle(None);
    }

    /// The blocks with their rows that end after `after` and at or before `until`.
    pub fn within(&self, after: i64, until: i64) -> impl Iterator<Item = (&Block, Range<usize>)> {
        let first = (self.blocks).partition_point(|block| block.extent().1 <= after);
        let blocks = self.blocks[first..].iter();
        let blocks = blocks.take_while(move |block| block.extent().0 <= until);
        blocks.map(move |block| (block, block.within(after, until)))
    }

    /// A column's totals over the rows that end after `after` and at or before `until`.
    pub fn totals(&self, after: i64, until: i64, column: usize) -> Totals {
        let copy = || self.blocks.iter().flat_map(Block::totals).collect();
        let mut stored = &self.totals.get_or_init(copy)[..];
        let (mut totals, mut values) = (Totals::EMPTY, Vec::new());
        for block in &self.blocks {
            let (own, rest) = stored.split_at(block.totals().len());
            stored = rest;
            let rows = block.within(after, until);
            totals = totals.then(match own.get(column) {
                _ if rows.is_empty() => continue,
                Some(whole) if whole.rows == rows.len() => *whole,
                _ => {
                    values.clear();
                    block.read_column(rows, column, &mut values);
                    Totals::of(values.iter().copied())
                }
            });
        }
        totals
    }

    /// Opens the block to which this end belongs, and returns its position.
    fn open(&mut self, end: i64) -> usize {
        let at = match self.blocks.last() {
            None => {
                self.blocks.reserve_exact(1);
                self.blocks.push(Block::Open(Rows::default()));
                self.count();
                return 0;
            }
            Some(last) if last.extent().0 <= end => self.blocks.len(),
            Some(_) => (self.blocks).partition_point(|block| block.extent().0 <= end),
        };
        let at = at.saturating_sub(1);
        if let Block::Sealed(_) = self.blocks[at] {
            self.blocks[at].open();
            self.settle(Some(at));
        }
        at
    }

    /// Seals all blocks except the one at `open` and the last, and drops empty blocks.
    fn settle(&mut self, open: Option<usize>) {
        let last = self.blocks.len().saturating_sub(1);
        for (at, block) in self.blocks.iter_mut().enumerate().take(last) {
            if Some(at) != open {
                block.seal();
            }
        }
        self.blocks.retain(|block| block.len() > 0);
        self.count();
    }

    /// Recounts rows and bytes, and clears the cached totals. Call this whenever blocks are added,
    /// removed, opened or sealed.
    fn count(&mut self) {
        self.totals.take();
        self.rows = self.blocks.iter().map(Block::len).sum();
        let heap_bytes: usize = self.blocks.iter().map(Block::heap_bytes).sum();
        self.bytes = size_of::<Packed>() + heap_bytes + self.blocks.capacity() * size_of::<Block>();
    }
}
