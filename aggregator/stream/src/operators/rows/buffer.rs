//! Buffers the rows of a bounded query by partition, for operators that need all of them.

use std::hint::black_box;

use foldhash::HashMap;
use foldhash::fast::RandomState;
use indexmap::IndexMap;
use smallvec::SmallVec;
use streamgauge_physical_plan::tree::{Loaded, Node, Output};

use super::changes::{Changes, Head};
use super::packed_rows::{put_row, rows_in};
use super::prefetch::{KEYS_MIN, with_column_keys};

/// The memory of a partition, excluding its key and its rows.
const PARTITION_BYTES: usize = 256;
const CACHE_LINE_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(in crate::operators) struct Buffer {
    partitions: IndexMap<SmallVec<u8, 23>, Partition, RandomState>,
    /// True if the partitions are in the descending order of their keys.
    is_sorted: bool,
    key: Vec<u8>,
    bytes: usize,
    /// The number of rows and the bytes of the largest partition so far.
    largest: (usize, usize),
}

#[derive(Debug, Default)]
struct Partition {
    /// The packed rows, in arrival order.
    rows: Vec<u8>,
    count: usize,
    /// Retracted rows that have yet to be removed from `rows`.
    retracted: Vec<u8>,
}

impl Buffer {
    pub fn add(&mut self, key: &[Output], head: Head, row: &Loaded<'_>) -> Result<(), String> {
        Output::encode_key(key, row, head.position, &mut self.key)?;
        let at = self.partitions.get_index_of(&*self.key).unwrap_or_else(|| {
            (self.bytes, self.is_sorted) = (self.bytes + PARTITION_BYTES + self.key.len(), false);
            let key = SmallVec::from(&*self.key);
            self.partitions.insert_full(key, Partition::default()).0
        });
        let partition = &mut self.partitions[at];
        self.bytes -= partition.bytes();
        match head.is_retraction() {
            true => put_row(&mut partition.retracted, (head.position, row.bytes)),
            false => put_row(&mut partition.rows, (head.position, row.bytes)),
        }
        partition.count += usize::from(!head.is_retraction());
        if 2 * partition.retracted.len() > partition.rows.len() {
            partition.apply_retractions();
        }
        self.bytes += partition.bytes();
        let (rows, bytes) = self.largest;
        self.largest = (rows.max(partition.count), bytes.max(partition.rows.len()));
        Ok(())
    }

    /// Prefetches into the CPU cache the memory to which the first rows of an inbox will be
    /// appended.
    pub fn prefetch(&self, key: &[Output], node: &Node, inbox: &Changes) {
        if self.partitions.len() >= KEYS_MIN.get() {
            with_column_keys(key, node, inbox, |keys| {
                let found = Vec::from_iter(keys.iter().filter_map(|it| self.partitions.get(*it)));
                for partition in found {
                    black_box(partition.rows.last().copied());
                }
            });
        }
    }

    /// Removes the partition with the smallest key, and returns its unretracted [rows](rows_in).
    pub fn pop(&mut self) -> Option<Vec<u8>> {
        if !std::mem::replace(&mut self.is_sorted, true) {
            (self.partitions).sort_unstable_by(|one, _, other, _| other[..].cmp(&one[..]));
        }
        let Some((key, mut partition)) = self.partitions.pop() else {
            *self = Buffer::default();
            return None;
        };
        self.bytes -= PARTITION_BYTES + key.len() + partition.bytes();
        partition.apply_retractions();
        // Touch the first cache lines at once, so that a small partition's cache misses overlap.
        let lines = partition.rows.iter().step_by(CACHE_LINE_BYTES).take(16);
        black_box(lines.fold(0, |all, it| all | it));
        Some(partition.rows)
    }

    /// The memory of all rows, plus working memory for the largest partition: `row_bytes` per row
    /// and two copies of its data.
    pub fn bytes(&self, row_bytes: usize) -> usize {
        let (rows, bytes) = self.largest;
        self.bytes + rows * row_bytes + 2 * bytes
    }
}

impl Partition {
    fn bytes(&self) -> usize {
        self.rows.capacity() + self.retracted.capacity()
    }

    fn apply_retractions(&mut self) {
        if self.retracted.is_empty() {
            return;
        }
        let Partition {
            rows, retracted, ..
        } = std::mem::take(self);
        let mut counts = HashMap::<_, usize>::default();
        for row in rows_in(&retracted) {
            *counts.entry(row).or_default() += 1;
        }
        for row in rows_in(&rows) {
            match counts.get_mut(&row).filter(|count| **count > 0) {
                Some(count) => *count -= 1,
                None => {
                    put_row(&mut self.rows, row);
                    self.count += 1;
                }
            }
        }
    }
}
