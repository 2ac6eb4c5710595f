//! The format of a journal's files.
//!
//! ```text
//! block   "SGJ1" | crc32 of the copies u32 | their length u64 | copies | zeros to a sector's end
//! copy    key u64 | base offset i64 | position u64 | length u32, name of the log's directory |
//!         length u32, bytes
//! ```
//!
//! Numbers are big-endian. Each block begins a sector, so that the blocks behind a damaged one are
//! found. A file that begins with "free" holds nothing that is needed.

use bytes::{Buf, BufMut};

use super::Tail;

pub const SECTOR_BYTES: usize = 512;
pub const FREE: &[u8] = b"free";
const MAGIC: &[u8] = b"SGJ1";
const HEAD_BYTES: usize = 16;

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

/// The copies in all whole blocks of a file, each with the name of its log.
pub fn read_all(mut file: &[u8]) -> Vec<(&str, Tail)> {
    let mut all = Vec::new();
    if file.starts_with(FREE) {
        return all;
    }
    while !file.is_empty() {
        let mut copies = checked_copies(file).unwrap_or_default();
        let size = (HEAD_BYTES + copies.len()).next_multiple_of(SECTOR_BYTES);
        all.extend(std::iter::from_fn(|| read_copy(&mut copies)));
        file = file.get(size..).unwrap_or_default();
    }
    all
}

fn checked_copies(block: &[u8]) -> Option<&[u8]> {
    let mut rest = block.strip_prefix(MAGIC)?;
    let (crc, length) = (rest.try_get_u32().ok()?, rest.try_get_u64().ok()?);
    let copies = rest.get(..usize::try_from(length).ok()?)?;
    (crc32fast::hash(copies) == crc).then_some(copies)
}

fn read_copy<'a>(rest: &mut &'a [u8]) -> Option<(&'a str, Tail)> {
    let key = rest.try_get_u64().ok()?;
    let (base_offset, position) = (rest.try_get_i64().ok()?, rest.try_get_u64().ok()?);
    let mut part = || {
        let length = rest.try_get_u32().ok()? as usize;
        rest.split_off(..length)
    };
    let (log, bytes) = (str::from_utf8(part()?).ok()?, part()?.to_vec());
    Some((
        log,
        Tail {
            key,
            base_offset,
            position,
            bytes,
        },
    ))
}
