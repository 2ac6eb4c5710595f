//! The sorted runs of an index: immutable files of entries.
//!
//! ```text
//! entry   key u64 | partition i32 | row u32 | window end i64 | offset i64     little-endian
//! ```
//!
//! The first key and the checksum of each block are in the index's manifest. Nothing is synced.
//! All functions block.

use std::cmp::Ordering;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const ENTRY_BYTES: usize = 32;
const BLOCK_ENTRIES_MIN: usize = if cfg!(test) { 3 } else { 128 };
/// The most blocks in a run. Larger runs use larger blocks, so that a run's manifest entry takes at
/// most 64 KiB.
const BLOCKS_MAX: usize = 4_096;

/// The identity of a row. A later record with the same id replaces an earlier one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct RowId {
    /// The hash of the normalized key columns.
    pub key: u64,
    pub partition: i32,
    /// A second hash, which distinguishes the few rows with the same `key`, such as those of `7`
    /// and `"7"`.
    pub row: u32,
    /// The end of the row's window; 0 in a table.
    pub window_end: i64,
}

/// A row, and the offset of its last record.
pub(super) type Entry = (RowId, i64);

pub(super) type Entries<'e> = Box<dyn Iterator<Item = io::Result<Entry>> + 'e>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Run {
    name: String,
    pub entries: usize,
    block_entries: usize,
    /// The first key and the CRC-32 of each block.
    blocks: Vec<(u64, u32)>,
}

impl Run {
    /// Writes up to `count` sorted entries to a new file.
    pub fn write(directory: &Path, mut entries: Entries<'_>, count: usize) -> io::Result<Run> {
        let mut run = Run {
            name: Uuid::new_v4().simple().to_string(),
            entries: 0,
            block_entries: count.div_ceil(BLOCKS_MAX).max(BLOCK_ENTRIES_MIN),
            blocks: Vec::new(),
        };
        let mut file = io::BufWriter::with_capacity(64 << 10, File::create(run.path(directory))?);
        let mut block = Vec::new();
        loop {
            block.clear();
            for entry in entries.by_ref().take(run.block_entries) {
                let (id, offset) = entry?;
                block.put_u64_le(id.key);
                block.put_i32_le(id.partition);
                block.put_u32_le(id.row);
                block.put_i64_le(id.window_end);
                block.put_i64_le(offset);
            }
            let Some(first_key) = block.first_chunk().copied().map(u64::from_le_bytes) else {
                file.flush()?;
                run.blocks.shrink_to_fit();
                return Ok(run);
            };
            run.blocks.push((first_key, crc32fast::hash(&block)));
            run.entries += block.len() / ENTRY_BYTES;
            file.write_all(&block)?;
        }
    }

    pub fn path(&self, directory: &Path) -> PathBuf {
        directory.join(&self.name)
    }

    /// Reads the entries whose key hashes are in `first..=last`.
    pub fn read(&self, directory: &Path, first: u64, last: u64) -> io::Result<Entries<'_>> {
        let file = File::open(self.path(directory))?;
        let start = self.blocks.partition_point(|it| it.0 < first);
        let end = self.blocks.partition_point(|it| it.0 <= last);
        let blocks = self.blocks.iter().enumerate().take(end);
        let blocks = blocks.skip(start.saturating_sub(1));
        Ok(Box::new(blocks.flat_map(move |(number, (_, checksum))| {
            match self.block(&file, number, *checksum) {
                Ok(block) => {
                    let (entries, _) = block.as_chunks();
                    let start = entries.partition_point(|it| decode(it).0.key < first);
                    let entries = entries.iter().skip(start).map(decode);
                    Vec::from_iter(entries.take_while(|it| it.0.key <= last).map(Ok))
                }
                Err(error) => vec![Err(error)],
            }
        })))
    }

    fn block(&self, file: &File, number: usize, checksum: u32) -> io::Result<Vec<u8>> {
        let before = number * self.block_entries;
        let entries = self.entries.saturating_sub(before).min(self.block_entries);
        let mut block = vec![0; entries * ENTRY_BYTES];
        file.read_exact_at(&mut block, (before * ENTRY_BYTES) as u64)?;
        match crc32fast::hash(&block) == checksum {
            true => Ok(block),
            false => Err(io::Error::other("a checksum is wrong")),
        }
    }
}

fn decode(entry: &[u8; ENTRY_BYTES]) -> Entry {
    let mut entry = &entry[..];
    let id = RowId {
        key: entry.get_u64_le(),
        partition: entry.get_i32_le(),
        row: entry.get_u32_le(),
        window_end: entry.get_i64_le(),
    };
    (id, entry.get_i64_le())
}

/// Merges sorted entries. A newer entry replaces the older one of its row.
pub(super) fn merge<'e>(older: Entries<'e>, newer: Entries<'e>) -> Entries<'e> {
    let (mut older, mut newer) = (older.peekable(), newer.peekable());
    Box::new(std::iter::from_fn(move || {
        let order = match (older.peek(), newer.peek()) {
            (Some(Ok(old)), Some(Ok(new))) => old.0.cmp(&new.0),
            (Some(Err(_)), _) | (_, None) => Ordering::Less,
            _ => Ordering::Greater,
        };
        match order {
            Ordering::Less => older.next(),
            Ordering::Equal => older.next().and(newer.next()),
            Ordering::Greater => newer.next(),
        }
    }))
}
