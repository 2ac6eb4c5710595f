//! The sparse indexes of a segment, in memory and in Kafka's files.
//!
//! ```text
//! NNN.index       offset index: one entry of 8 bytes for about every index.interval.bytes
//!   relative offset u32 | position u32      the last offset of a batch, where the batch begins
//! NNN.timeindex   time index: one entry of 12 bytes
//!   timestamp i64 | relative offset u32     the largest timestamp so far, the batch that has it
//! ```
//!
//! All numbers are big-endian, and offsets are relative to the segment's base offset. A lookup
//! gives the entry from which the log must be scanned. An index does not cover the log after its
//! last entry. It can always be rebuilt from the log, so it is neither synced nor trusted: it is
//! checked against the log when it is loaded.
//!
//! Only the newest entries are in memory; see [`crate::paged`].

use std::io;

use crate::paged::{self, BackingFile, Item, Paged};

const BLOCK_ENTRIES: usize = if cfg!(test) { 2 } else { 256 };

/// Bytes of one entry of the offset index.
pub const OFFSET_ENTRY_BYTES: usize = 8;
/// Bytes of one entry of the time index.
pub const TIME_ENTRY_BYTES: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetEntry {
    pub relative_offset: u32,
    pub position: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeEntry {
    pub timestamp: i64,
    pub relative_offset: u32,
}

impl Item for OffsetEntry {
    const BYTES: usize = OFFSET_ENTRY_BYTES;
    const BLOCK_ITEMS: usize = BLOCK_ENTRIES;

    fn encode(&self, into: &mut Vec<u8>) {
        into.extend(self.relative_offset.to_be_bytes());
        into.extend(self.position.to_be_bytes());
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            relative_offset: u32::from_be_bytes(*bytes.first_chunk()?),
            position: u32::from_be_bytes(*bytes.last_chunk()?),
        })
    }
}

impl Item for TimeEntry {
    const BYTES: usize = TIME_ENTRY_BYTES;
    const BLOCK_ITEMS: usize = BLOCK_ENTRIES;

    fn encode(&self, into: &mut Vec<u8>) {
        into.extend(self.timestamp.to_be_bytes());
        into.extend(self.relative_offset.to_be_bytes());
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            timestamp: i64::from_be_bytes(*bytes.first_chunk()?),
            relative_offset: u32::from_be_bytes(*bytes.last_chunk()?),
        })
    }
}

/// Both indexes of one segment.
#[derive(Clone, Default)]
pub struct SparseIndex {
    offsets: Paged<OffsetEntry>,
    times: Paged<TimeEntry>,
}

impl SparseIndex {
    /// Adds an offset index entry. One that is out of log order is ignored.
    pub fn push_offset(&mut self, entry: OffsetEntry) {
        let in_order = self
            .offsets
            .last()
            .is_none_or(|last| last.relative_offset < entry.relative_offset);
        if in_order {
            self.offsets.push(entry);
        }
    }

    /// Adds a time index entry, unless its timestamp or offset does not exceed the last entry's.
    pub fn push_time(&mut self, entry: TimeEntry) {
        let grown = self.times.last().is_none_or(|last| {
            last.timestamp < entry.timestamp && last.relative_offset < entry.relative_offset
        });
        if grown {
            self.times.push(entry);
        }
    }

    /// The position at which to begin a scan for an offset.
    pub fn position_before(&self, relative_offset: u32) -> u32 {
        let entry = self
            .offsets
            .hint(|entry| entry.relative_offset <= relative_offset);
        entry.map_or(0, |entry| entry.position)
    }

    /// Like [`Self::position_before`]; `None` if that would read a file.
    pub fn position_from_memory(&self, relative_offset: u32) -> Option<u32> {
        self.offsets
            .has_in_memory(|entry| entry.relative_offset <= relative_offset)
            .then(|| self.position_before(relative_offset))
    }

    /// The last time index entry below `timestamp`. All batches up to it are older than
    /// `timestamp`.
    pub fn time_before(&self, timestamp: i64) -> Option<TimeEntry> {
        self.times.hint(|entry| entry.timestamp < timestamp)
    }

    /// The last time index entry whose offset is below `relative_offset`.
    pub fn time_below(&self, relative_offset: u32) -> Option<TimeEntry> {
        self.times
            .hint(|entry| entry.relative_offset < relative_offset)
    }

    pub fn offset_entries(&self) -> usize {
        self.offsets.len()
    }

    pub fn time_entries(&self) -> usize {
        self.times.len()
    }

    /// Drops entries of batches at or after a position and offset.
    pub fn truncate(&mut self, relative_offset: u32, position: u32) {
        truncate(&mut self.offsets, |entry| entry.position < position);
        truncate(&mut self.times, |entry| {
            entry.relative_offset < relative_offset
        });
    }

    /// The bytes of the `.index` file. All entries are in memory afterwards.
    pub fn encode_offsets(&mut self) -> Vec<u8> {
        paged::encode(self.offsets.gather_hints())
    }

    /// The bytes of the `.timeindex` file. All entries are in memory afterwards.
    pub fn encode_times(&mut self) -> Vec<u8> {
        paged::encode(self.times.gather_hints())
    }

    /// Moves older entries to the index files. `backing_file` maps a file suffix to its file.
    pub fn page_out(&mut self, backing_file: impl Fn(&str) -> BackingFile) -> io::Result<()> {
        self.offsets.page_out(|| backing_file("index"))?;
        self.times.page_out(|| backing_file("timeindex"))
    }

    /// Drops older entries from memory, because the files have them.
    pub fn rely_on(&mut self, backing_file: impl Fn(&str) -> BackingFile) {
        self.offsets.rely_on(backing_file("index"));
        self.times.rely_on(backing_file("timeindex"));
    }

    /// Decodes the `.index` and `.timeindex` files. `None` if the entries are out of order or lie
    /// outside a log of `log_bytes` bytes; the indexes must then be rebuilt.
    pub fn decode(offsets: &[u8], times: &[u8], log_bytes: u64) -> Option<Self> {
        let mut index = Self::default();
        let ((offset_entries, []), (time_entries, [])) = (
            offsets.as_chunks::<OFFSET_ENTRY_BYTES>(),
            times.as_chunks::<TIME_ENTRY_BYTES>(),
        ) else {
            return None;
        };
        for entry in offset_entries {
            let entry = OffsetEntry::decode(entry)?;
            let follows = index.offsets.last().is_none_or(|last| {
                last.relative_offset < entry.relative_offset && last.position < entry.position
            });
            if !follows || u64::from(entry.position) >= log_bytes {
                return None;
            }
            index.offsets.push(entry);
        }
        for entry in time_entries {
            let entry = TimeEntry::decode(entry)?;
            let follows = index.times.last().is_none_or(|last| {
                last.timestamp < entry.timestamp && last.relative_offset < entry.relative_offset
            });
            if !follows {
                return None;
            }
            index.times.push(entry);
        }
        Some(index)
    }
}

fn truncate<T: Item>(entries: &mut Paged<T>, stays: impl Fn(&T) -> bool) {
    if entries.truncate(&stays).is_err() {
        entries.gather_hints().retain(stays);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index() -> SparseIndex {
        let mut index = SparseIndex::default();
        for step in 1..=5u32 {
            index.push_offset(OffsetEntry {
                relative_offset: step * 10,
                position: step * 100,
            });
            index.push_time(TimeEntry {
                timestamp: i64::from(step) * 1000,
                relative_offset: step * 10,
            });
        }
        index
    }

    #[test]
    fn a_lookup_gives_the_last_entry_at_or_before() {
        assert_eq!(index().position_before(9), 0);
        assert_eq!(index().position_before(10), 100);
        assert_eq!(index().position_before(29), 200);
        assert_eq!(index().position_before(1000), 500);
    }

    #[test]
    fn a_time_lookup_stays_strictly_before() {
        assert_eq!(index().time_before(1000), None);
        assert_eq!(index().time_before(1001).unwrap().timestamp, 1000);
        assert_eq!(index().time_before(i64::MAX).unwrap().timestamp, 5000);
    }

    #[test]
    fn files_read_back_and_bad_ones_are_refused() {
        let mut index = index();
        let (offsets, times) = (index.encode_offsets(), index.encode_times());
        let read = SparseIndex::decode(&offsets, &times, 501).unwrap();
        assert_eq!(read.offsets.all().unwrap(), index.offsets.all().unwrap());
        assert_eq!(read.times.all().unwrap(), index.times.all().unwrap());
        assert!(SparseIndex::decode(&offsets, &times, 500).is_none());
        assert!(SparseIndex::decode(&offsets[1..], &times, 501).is_none());
        let mut swapped = times.clone();
        swapped.rotate_left(TIME_ENTRY_BYTES);
        assert!(SparseIndex::decode(&offsets, &swapped, 501).is_none());
    }

    #[test]
    fn the_time_index_holds_only_growth() {
        let mut index = SparseIndex::default();
        for (timestamp, relative_offset) in [(5, 1), (3, 2), (5, 3), (6, 4)] {
            index.push_time(TimeEntry {
                timestamp,
                relative_offset,
            });
        }
        assert_eq!(index.time_entries(), 2);
    }
}
