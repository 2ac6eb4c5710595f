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

/// A single batch may be larger than a block or an object.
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
    /// The batches, and then the index.
    pub content: Bytes,
    /// 0 if the offsets have no records.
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
    /// Copies the first of these offsets, which must lie below the last stable one. May wait for
    /// the disk.
    pub fn read(log: &LogReader, offsets: Range<i64>, sizes: Sizes) -> Result<Self, ReadError> {
        let (log, mut slices, mut batch_bytes) = (log.checking(), Vec::<Bytes>::new(), 0_usize);
        let mut end_offset = offsets.start;
        let mut blocks: Vec<BlockPlace> = Vec::new();
        while end_offset < offsets.end {
            let room = sizes.object_bytes.saturating_sub(batch_bytes);
            let read = log.read(end_offset, room, offsets.end, batch_bytes == 0)?;
            if read.next_offset <= end_offset {
                break;
            }
            end_offset = read.next_offset;
            for batch in read.slices.iter().cloned().flat_map(BatchIter::new) {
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
                let has_room =
                    |it: &mut BlockPlace| end - it.bytes.start <= sizes.block_bytes as u64;
                if let Some(last) = blocks.pop_if(has_room) {
                    block.bytes.start = last.bytes.start;
                    block.max_timestamp = block.max_timestamp.max(last.max_timestamp);
                }
                blocks.push(block);
            }
            slices.extend(read.slices);
        }
        if let Some(last) = blocks.last_mut() {
            last.end_offset = end_offset;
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
        // A buffer that grew would be copied again.
        let index_bytes = 4 + 24 * blocks.len() + 32 * aborted.len() + 4;
        let mut content = Vec::with_capacity(batch_bytes + index_bytes);
        for slice in slices {
            content.extend_from_slice(&slice);
        }
        let index = encode_index(&content, &blocks, &aborted);
        content.extend(index);
        Ok(Self {
            content: content.into(),
            batch_bytes,
            end_offset,
            max_timestamp: blocks.iter().map(|it| it.max_timestamp).max().unwrap_or(-1),
        })
    }
}

fn encode_index(batches: &[u8], blocks: &[BlockPlace], aborted: &[AbortedTransaction]) -> Vec<u8> {
    let mut index = Vec::new();
    index.put_u32(blocks.len() as u32);
    for block in blocks {
        let batches = &batches[block.bytes.start as usize..block.bytes.end as usize];
        index.put_i64(block.end_offset);
        index.put_u32(batches.len() as u32);
        index.put_i64(block.max_timestamp);
        index.put_u32(crc32fast::hash(batches));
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
