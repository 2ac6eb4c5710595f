//! The format of a journal's files.
//!
//! ```text
//! block   "SGJ1" | crc32 of the copies u32 | their length u64 | copies | zeros to a sector's end
//! copy    key u64 | base offset i64 | position u64 | length u32, name of the log's directory |
//!         length u32, bytes
//! ```
//!
//! Numbers are big-endian. Each block starts at a sector boundary, so that blocks after a corrupt
//! one can be found. A file that starts with "free" holds no data that needs replaying.

use std::ops::Range;

use bytes::{Buf, BufMut};

use super::Tail;

pub const SECTOR_BYTES: usize = 512;
pub const FREE: &[u8] = b"free";
const MAGIC: &[u8] = b"SGJ1";
pub const HEAD_BYTES: usize = 16;

pub struct Builder(Vec<u8>);

impl Builder {
    pub fn new() -> Self {
        let mut bytes = Vec::with_capacity(SECTOR_BYTES);
        bytes.resize(HEAD_BYTES, 0);
        Self(bytes)
    }

    pub fn add(&mut self, log: &str, tail: &Tail) {
        self.0.put_u64(tail.key);
        self.0.put_i64(tail.base_offset);
        self.0.put_u64(tail.position);
        for part in [log.as_bytes(), &tail.bytes] {
            self.0.put_u32(part.len() as u32);
            self.0.put_slice(part);
        }
    }

    pub fn finish(self) -> Vec<u8> {
        let mut block = self.0;
        let (mut head, copies) = block.split_at_mut(HEAD_BYTES);
        head.put_slice(MAGIC);
        head.put_u32(crc32fast::hash(copies));
        head.put_u64(copies.len() as u64);
        block.resize(block.len().next_multiple_of(SECTOR_BYTES), 0);
        block
    }
}

/// One entry of a journal block: a copy of bytes that were appended to a segment.
pub struct Found<'a> {
    pub log: &'a str,
    pub key: u64,
    pub base_offset: i64,
    pub position: u64,
    /// The range of the copied bytes within the block.
    pub bytes: Range<usize>,
}

/// The unpadded size of the block with the header `head`, or `None` if that is no block header.
pub fn size_by_head(head: &[u8]) -> Option<u64> {
    let length = head.strip_prefix(MAGIC)?.get(4..)?.try_get_u64().ok()?;
    length.checked_add(HEAD_BYTES as u64)
}

/// Iterates over the copies in an unpadded block. Returns `None` if the block is corrupt.
pub fn copies(block: &[u8]) -> Option<impl Iterator<Item = Found<'_>>> {
    let (crc, mut rest) = (
        block.get(4..)?.try_get_u32().ok()?,
        block.get(HEAD_BYTES..)?,
    );
    let is_whole = crc32fast::hash(rest) == crc;
    is_whole.then_some(std::iter::from_fn(move || {
        let key = rest.try_get_u64().ok()?;
        let (base_offset, position) = (rest.try_get_i64().ok()?, rest.try_get_u64().ok()?);
        let mut part = || {
            let length = rest.try_get_u32().ok()? as usize;
            rest.split_off(..length)
        };
        let (log, length) = (str::from_utf8(part()?).ok()?, part()?.len());
        let end = block.len() - rest.len();
        Some(Found {
            log,
            key,
            base_offset,
            position,
            bytes: end - length..end,
        })
    }))
}
