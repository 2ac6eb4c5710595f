//! A batch of inserts and retractions on its way to a node.

use std::collections::VecDeque;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::testing::Knob;

/// The most rows in a block. A block also ends once its columns reach `BLOCK_BYTES`.
const BLOCK_ROWS: Knob<usize> = Knob {
    production: 512,
    test: 5,
};
const BLOCK_BYTES: usize = 48 << 10;
/// The size counted for a row, excluding its columns. The order of a replay's steps depends on it.
const HEAD_BYTES: usize = 56;

/// The metadata of a row: everything except its columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// A retraction has the same position, and the same columns, as the insert that it retracts.
    pub position: Position,
    /// The event time of the change that retracts the row; `None` for an insert.
    pub retracted_at: Option<i64>,
    /// The node's input that receives the row: for a join, 0 is left and 1 is right.
    pub side: usize,
}

/// A queue of inserts and retractions, stored in blocks so that no row moves as it grows or
/// shrinks.
#[derive(Debug, Default)]
pub struct Changes {
    full: VecDeque<Block>,
    /// The block that takes new rows. Its memory is kept from batch to batch.
    last: Block,
    /// The number of rows that have been taken from the first block.
    taken: usize,
    /// See [`Changes::bytes`].
    bytes: usize,
    /// The side of the rows that are added next.
    side: usize,
}

#[derive(Debug, Default)]
struct Block {
    /// Each row's head, with the offset at which the row ends in `columns`.
    heads: Vec<(Head, usize)>,
    columns: Vec<u8>,
}

impl Head {
    pub fn insert(position: Position) -> Head {
        Head {
            position,
            retracted_at: None,
            side: 0,
        }
    }

    pub fn retraction(position: Position, at: i64) -> Head {
        Head {
            retracted_at: Some(at),
            ..Head::insert(position)
        }
    }

    pub fn time(self) -> i64 {
        self.position.event_time
    }

    pub fn is_retraction(self) -> bool {
        self.retracted_at.is_some()
    }

    /// The same kind of change for a row at another position.
    pub fn at(self, position: Position) -> Head {
        Head { position, ..self }
    }
}

impl Changes {
    pub fn turn_to(&mut self, side: usize) {
        self.side = side;
    }

    /// Adds a row whose columns are these parts.
    #[inline(always)]
    pub fn push(&mut self, head: Head, parts: &[&[u8]]) {
        let start = self.last.columns.len();
        for part in parts {
            self.last.columns.extend_from_slice(part);
        }
        self.end_row(head, start);
    }

    #[inline]
    pub fn write(&mut self, head: Head, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.last.columns.len();
        write(&mut self.last.columns);
        self.end_row(head, start);
    }

    /// Adds a row whose columns `write` appends. Adds nothing if `write` fails.
    #[inline]
    pub fn try_write<E>(
        &mut self,
        head: Head,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        let start = self.last.columns.len();
        write(&mut self.last.columns).inspect_err(|_| self.last.columns.truncate(start))?;
        self.end_row(head, start);
        Ok(())
    }

    #[inline(always)]
    fn end_row(&mut self, head: Head, start: usize) {
        let (side, end) = (self.side, self.last.columns.len());
        self.last.heads.push((Head { side, ..head }, end));
        self.bytes += HEAD_BYTES + end - start;
        if self.last.heads.len() >= BLOCK_ROWS.get() || end >= BLOCK_BYTES {
            self.end_block();
        }
    }

    /// Starts a new block, sized like the one that it follows.
    #[cold]
    fn end_block(&mut self) {
        let (rows, bytes) = (
            self.last.heads.len(),
            self.last.columns.len().min(BLOCK_BYTES),
        );
        let next = Block {
            heads: Vec::with_capacity(BLOCK_ROWS.get().min(rows + rows / 8)),
            columns: Vec::with_capacity(bytes + bytes / 8),
        };
        self.full.push_back(std::mem::replace(&mut self.last, next));
    }

    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// The size of the rows that are left.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (Head, &[u8])> {
        let mut blocks = self.full.iter().chain([&self.last]);
        let mut block = blocks.next().unwrap_or(&self.last);
        let (mut heads, mut start) = (block.heads[self.taken..].iter(), block.start(self.taken));
        std::iter::from_fn(
            #[inline(always)]
            move || {
                if heads.len() == 0 {
                    block = blocks.next()?;
                    (heads, start) = (block.heads.iter(), 0);
                }
                let (head, end) = heads.next()?;
                Some((
                    *head,
                    &block.columns[std::mem::replace(&mut start, *end)..*end],
                ))
            },
        )
    }

    /// Removes the first `count` rows.
    pub fn discard(&mut self, mut count: usize) {
        while count > 0 && !self.is_empty() {
            let (block, from) = (self.full.front().unwrap_or(&self.last), self.taken);
            let to = block.heads.len().min(from + count);
            self.bytes -= (to - from) * HEAD_BYTES + block.start(to) - block.start(from);
            count -= to - from;
            self.taken = if to < block.heads.len() { to } else { 0 };
            if self.taken == 0 && self.full.pop_front().is_none() {
                self.last.heads.clear();
                self.last.columns.clear();
                self.last.columns.shrink_to(2 * BLOCK_BYTES);
            }
        }
    }
}

impl Block {
    /// Where the columns of a row begin.
    #[inline]
    fn start(&self, row: usize) -> usize {
        row.checked_sub(1).map_or(0, |before| self.heads[before].1)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn blocks_keep_the_order_and_the_size_of_their_rows(
            steps in prop::collection::vec((0..9u8, 0..16usize), 0..200),
        ) {
            let (mut changes, mut model) = (Changes::default(), Vec::new());
            for (offset, (kind, size)) in (0..).zip(steps) {
                let head = Head::insert(Position { offset, ..Position::default() });
                let row = vec![kind; size.pow(4)];
                let write = |out: &mut Vec<u8>| {
                    out.extend_from_slice(&row);
                    if kind == 1 { Err(()) } else { Ok(()) }
                };
                if kind == 0 {
                    changes.discard(model.drain(..size.min(model.len())).count());
                } else if changes.try_write(head, write).is_ok() {
                    model.push((head, row));
                }
                prop_assert!(changes.iter().eq(model.iter().map(|it| (it.0, &it.1[..]))));
                let bytes = model.iter().map(|it| size_of::<(Head, usize)>() + it.1.len());
                prop_assert_eq!(changes.bytes(), bytes.sum::<usize>());
            }
        }
    }
}
