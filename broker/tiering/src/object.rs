//! An object with the batches of a range of offsets.
//!
//! ```text
//! object     batches, as consumers get them | index
//! index      number of blocks u32 | blocks | aborted transactions | crc32
//! block      end offset i64 | bytes u32 | largest timestamp i64 | crc32 of its batches
//! aborted    producer id i64 | first offset i64 | last offset i64 | last stable offset i64
//! ```
//!
//! Numbers are big-endian. A block is a run of whole batches, and the unit of downloads. The
//! aborted transactions include those whose marker lies after the object's end.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use streamgauge_protocol::batch::BatchIter;
use streamgauge_storage::AbortedTransaction;
use streamgauge_storage::log::{LogReader, ReadError};

use crate::tree::verified;

pub const BLOCK_BYTES: usize = 1 << 20;
/// Adjacent log slices shorter than this are concatenated, so that an upload needs fewer writes.
const PART_BYTES_MIN: usize = 32 << 10;

/// Size limits for uploads. A single batch may exceed the block size or the object size.
#[derive(Debug, Clone, Copy)]
pub struct Sizes {
    pub block_bytes: usize,
    pub object_bytes: usize,
    /// The number of extents in a page.
    pub fan_out: usize,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            block_bytes: BLOCK_BYTES,
            object_bytes: 32 << 20,
            fan_out: 32,
        }
    }
}

pub struct Object {
    /// The batches, and then the index. Large parts are slices of the log.
    pub parts: Vec<Bytes>,
    pub index_bytes: usize,
    /// The total size of the batches, which is 0 if the offset range has no records.
    pub batch_bytes: usize,
    pub end_offset: i64,
    pub max_timestamp: i64,
}

pub struct Index {
    pub blocks: Vec<BlockPlace>,
    pub aborted: Arc<[AbortedTransaction]>,
}

#[derive(Debug, Clone)]
pub struct BlockPlace {
    pub end_offset: i64,
    pub bytes: Range<u64>,
    pub max_timestamp: i64,
    pub crc: u32,
}

impl Object {
    /// Reads one object from the start of `offsets`, up to the size limit. The offsets must be
    /// below the last stable offset. May block on disk I/O.
    pub fn read(log: &LogReader, offsets: Range<i64>, sizes: Sizes) -> Result<Self, ReadError> {
        let (log, mut slices, mut batch_bytes) = (log.checking(), Vec::<Bytes>::new(), 0_usize);
        let mut end_offset = offsets.start;
        while end_offset < offsets.end {
            let room = sizes.object_bytes.saturating_sub(batch_bytes);
            let read = log.read(end_offset, room, offsets.end, batch_bytes == 0)?;
            if read.next_offset <= end_offset {
                break;
            }
            end_offset = read.next_offset;
            batch_bytes += read.bytes;
            slices.extend(read.slices);
        }
        let aborted = log.aborted_transactions(offsets.start, end_offset)?;
        if log.log_start_offset() > offsets.start {
            // A segment may have gone, with its list of aborted transactions.
            return Err(ReadError::OffsetOutOfRange {
                offset: offsets.start,
                log_start_offset: log.log_start_offset(),
                log_end_offset: log.log_end_offset(),
            });
        }
        Ok(Self::of_batches(slices, end_offset, &aborted, sizes)?)
    }

    pub fn of_batches(
        mut slices: Vec<Bytes>,
        end_offset: i64,
        aborted: &[AbortedTransaction],
        sizes: Sizes,
    ) -> io::Result<Self> {
        let (mut blocks, mut batch_bytes) = (Vec::<BlockPlace>::new(), 0);
        for batch in slices.iter().cloned().flat_map(BatchIter::new) {
            let (header, batch) = batch.map_err(io::Error::other)?;
            let position = batch_bytes as u64;
            batch_bytes += batch.len();
            let mut block = BlockPlace {
                end_offset: header.next_offset(),
                bytes: position..batch_bytes as u64,
                max_timestamp: header.largest_timestamp(),
                crc: 0,
            };
            let end = block.bytes.end;
            let has_room = |it: &mut BlockPlace| end - it.bytes.start <= sizes.block_bytes as u64;
            if let Some(last) = blocks.pop_if(has_room) {
                block.bytes.start = last.bytes.start;
                block.max_timestamp = block.max_timestamp.max(last.max_timestamp);
                block.crc = last.crc;
            }
            let mut crc = crc32fast::Hasher::new_with_initial(block.crc);
            crc.update(&batch);
            block.crc = crc.finalize();
            blocks.push(block);
        }
        if let Some(last) = blocks.last_mut() {
            last.end_offset = end_offset;
        }
        let index = encode_index(&blocks, aborted);
        let index_bytes = index.len();
        slices.push(index.into());
        Ok(Self {
            parts: coalesce(&slices),
            index_bytes,
            batch_bytes,
            end_offset,
            max_timestamp: blocks.iter().map(|it| it.max_timestamp).max().unwrap_or(-1),
        })
    }
}

fn coalesce(slices: &[Bytes]) -> Vec<Bytes> {
    let is_short = |slice: &Bytes| slice.len() < PART_BYTES_MIN;
    let runs = slices.chunk_by(|one, next| is_short(one) && is_short(next));
    let join = |run: &[Bytes]| match run {
        [only] => only.clone(),
        _ => run.concat().into(),
    };
    runs.map(join).collect()
}

fn encode_index(blocks: &[BlockPlace], aborted: &[AbortedTransaction]) -> Vec<u8> {
    let mut index = Vec::new();
    index.put_u32(blocks.len() as u32);
    for block in blocks {
        index.put_i64(block.end_offset);
        index.put_u32((block.bytes.end - block.bytes.start) as u32);
        index.put_i64(block.max_timestamp);
        index.put_u32(block.crc);
    }
    for transaction in aborted {
        index.put_i64(transaction.producer_id);
        index.put_i64(transaction.first_offset);
        index.put_i64(transaction.last_offset);
        index.put_i64(transaction.last_stable_offset);
    }
    index.put_u32(crc32fast::hash(&index));
    index
}

impl Index {
    pub fn decode(content: &[u8]) -> Option<Self> {
        let mut rest = verified(content)?;
        let (mut blocks, mut aborted, mut position) = (Vec::new(), Vec::new(), 0);
        for _ in 0..rest.try_get_u32().ok()? {
            let block = BlockPlace {
                end_offset: rest.try_get_i64().ok()?,
                bytes: position..position + u64::from(rest.try_get_u32().ok()?),
                max_timestamp: rest.try_get_i64().ok()?,
                crc: rest.try_get_u32().ok()?,
            };
            position = block.bytes.end;
            blocks.push(block);
        }
        while !rest.is_empty() {
            aborted.push(AbortedTransaction {
                producer_id: rest.try_get_i64().ok()?,
                first_offset: rest.try_get_i64().ok()?,
                last_offset: rest.try_get_i64().ok()?,
                last_stable_offset: rest.try_get_i64().ok()?,
            });
        }
        let aborted = aborted.into();
        Some(Self { blocks, aborted })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_slices_are_copied() {
        let lengths = [
            1,
            2,
            PART_BYTES_MIN,
            PART_BYTES_MIN,
            3,
            PART_BYTES_MIN,
            4,
            5,
        ];
        let slice = |(byte, length)| Bytes::from(vec![byte; length]);
        let slices = Vec::from_iter((0_u8..).zip(lengths).map(slice));
        let parts = coalesce(&slices);
        assert_eq!(parts.concat(), slices.concat());
        assert_eq!(parts.len(), 6);
        assert_eq!(parts[1].as_ptr(), slices[2].as_ptr());
    }
}
