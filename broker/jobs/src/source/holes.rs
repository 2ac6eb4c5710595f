//! Finds the offsets in a chunk of a log whose records were removed, from the batches alone.
//!
//! Markers and aborted batches are in the chunk, so they leave no hole.

use std::ops::Range;

use bytes::Bytes;
use streamgauge_protocol::batch::header::NO_TIMESTAMP;
use streamgauge_protocol::batch::{BatchHeader, BatchIter, Pieces};

use crate::partitions::log::Chunk;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hole {
    Compacted,
    /// Offsets of a mirror at which the link's source had no record to copy.
    Padding,
}

/// Returns the holes from `offset` to the chunk's end, in order. May wait for working memory.
pub async fn holes(chunk: &Chunk, offset: i64) -> Vec<(Range<i64>, Hole)> {
    let mut found = Holes {
        list: Vec::new(),
        next_offset: offset,
    };
    for slice in &chunk.slices {
        for batch in BatchIter::new(slice.clone()) {
            // Stop at a corrupt batch. The code that reads the records reports the error.
            let Ok((header, batch)) = batch else {
                return found.list;
            };
            if !header.is_internal() && header.next_offset() > found.next_offset {
                found.add_batch(&header, &batch).await;
            }
        }
    }
    found.add(chunk.read_to(offset), Hole::Compacted);
    found.list
}

struct Holes {
    list: Vec<(Range<i64>, Hole)>,
    next_offset: i64,
}

impl Holes {
    async fn add_batch(&mut self, header: &BatchHeader, batch: &Bytes) {
        self.add(header.base_offset, Hole::Compacted);
        let is_empty = header.records_count == 0;
        let is_aborted = is_empty && header.is_transactional();
        let is_whole = header.records_count > header.last_offset_delta;
        if is_empty && !header.has_producer_id() && header.max_timestamp == NO_TIMESTAMP {
            self.add(header.next_offset(), Hole::Padding);
        } else if !(is_whole || is_aborted || header.is_control())
            && let Ok(pieces) = Pieces::open_waiting(batch).await
        {
            for piece in pieces.map_while(Result::ok) {
                for record in piece.iter().map_while(Result::ok) {
                    self.add(record.offset, Hole::Compacted);
                    self.next_offset = self.next_offset.max(record.offset + 1);
                }
            }
            self.add(header.next_offset(), Hole::Compacted);
        }
        self.next_offset = header.next_offset();
    }

    /// Marks the offsets from `next_offset` up to `to_offset` as a hole, if there are any.
    fn add(&mut self, to_offset: i64, hole: Hole) {
        if to_offset <= self.next_offset {
            return;
        }
        match self.list.last_mut() {
            Some((last, kind)) if last.end == self.next_offset && *kind == hole => {
                last.end = to_offset;
            }
            _ => self.list.push((self.next_offset..to_offset, hole)),
        }
        self.next_offset = to_offset;
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::mirror::padding;
    use streamgauge_protocol::batch::retain::{emptied, retain};
    use streamgauge_protocol::batch::{BatchBuilder, BatchRecords};

    use super::*;

    #[tokio::test]
    async fn removed_records_and_padding_are_holes_and_aborted_records_are_not() {
        let three = |builder: BatchBuilder, offset| {
            let mut builder = builder.base_offset(offset);
            (0..3).for_each(|_| builder.push(1, Some(b"k"), Some(b"v"), &[]));
            builder.build().unwrap()
        };
        let empty = |batch: Bytes| emptied(&BatchHeader::parse(&batch).unwrap()).unwrap();
        let thinned = BatchRecords::open(&three(BatchBuilder::new(), 5), 1 << 20).unwrap();
        let transactional = BatchBuilder::new().producer(1, 0, 0).transactional();
        let chunk = Chunk {
            slices: vec![
                three(BatchBuilder::new(), 0),
                retain(&thinned, None, &[false, true, false]).unwrap(),
                empty(three(transactional, 8)),
                padding(11, 4).unwrap(),
                empty(three(BatchBuilder::new(), 15)),
            ],
            next_offset: 18,
            stable_offset: 30,
        };
        let expected = [
            (3..6, Hole::Compacted),
            (7..8, Hole::Compacted),
            (11..15, Hole::Padding),
            (15..18, Hole::Compacted),
        ];
        assert_eq!(holes(&chunk, 1).await, expected);
        assert_eq!(holes(&chunk, 12).await[0], (12..15, Hole::Padding));
    }
}
