//! Collects the rows of a query that ends by their partitions, for the operators that need all.

use std::collections::BTreeMap;

use super::changes::Head;
use crate::compiled::tree::{Loaded, Output};
use crate::windowing::accumulator::Position;

/// The memory of a partition beside its key and its rows.
const PARTITION_BYTES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Buffer {
    partitions: BTreeMap<Box<[u8]>, Partition>,
    key: Vec<u8>,
    bytes: usize,
    /// The number of rows and the bytes of the largest partition so far.
    largest: (usize, usize),
}

#[derive(Debug, Default)]
struct Partition {
    /// In the order of their arrival.
    rows: Vec<Buffered>,
    /// Those of `rows` that have yet to be removed.
    retracted: Vec<Buffered>,
    bytes: usize,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Buffered {
    pub position: Position,
    pub columns: Box<[u8]>,
}

impl Buffer {
    pub fn add(&mut self, key: &[Output], head: Head, row: &Loaded<'_>) -> Result<(), String> {
        Output::encode_key(key, row, head.position, &mut self.key)?;
        let partition = match self.partitions.get_mut(&*self.key) {
            Some(partition) => partition,
            None => {
                self.bytes += PARTITION_BYTES + self.key.len();
                (self.partitions.entry(self.key.as_slice().into())).or_default()
            }
        };
        let row = Buffered {
            position: head.position,
            columns: row.bytes.into(),
        };
        self.bytes -= partition.bytes;
        partition.bytes += row.bytes();
        match head.is_retraction() {
            true => partition.retracted.push(row),
            false => partition.rows.push(row),
        }
        if 2 * partition.retracted.len() > partition.rows.len() {
            partition.apply_retractions();
        }
        self.bytes += partition.bytes;
        let (rows, bytes) = self.largest;
        self.largest = (rows.max(partition.rows.len()), bytes.max(partition.bytes));
        Ok(())
    }

    /// Removes a partition, and returns the rows that are left of it.
    pub fn pop(&mut self) -> Option<Vec<Buffered>> {
        let Some((key, mut partition)) = self.partitions.pop_first() else {
            self.largest = (0, 0);
            return None;
        };
        self.bytes -= PARTITION_BYTES + key.len() + partition.bytes;
        partition.apply_retractions();
        Some(partition.rows)
    }

    /// The memory of all rows, and that of the work on one partition, with so many bytes for each
    /// row and a copy of its texts.
    pub fn bytes(&self, row_bytes: usize) -> usize {
        let (rows, bytes) = self.largest;
        self.bytes + rows * row_bytes + bytes
    }
}

impl Partition {
    fn apply_retractions(&mut self) {
        let mut counts = BTreeMap::<Buffered, usize>::new();
        for row in std::mem::take(&mut self.retracted) {
            *counts.entry(row).or_default() += 1;
        }
        self.rows.retain(|row| {
            let count = counts.get_mut(row).filter(|count| **count > 0);
            count.map(|count| *count -= 1).is_none()
        });
        self.bytes = self.rows.iter().map(Buffered::bytes).sum();
    }
}

impl Buffered {
    /// With the spare room of its collection.
    fn bytes(&self) -> usize {
        2 * size_of::<Buffered>() + self.columns.len()
    }
}
