//! The side index from Raft entries to the frames of one segment.
//!
//! The index has one [`FramePlace`] (a "place") for each frame of the segment, in order. A frame is
//! one entry, except for compaction gaps, which cover several. So each place stores the number of
//! entries up to the frame's end. An entry's ordinal is its Raft index minus the segment's first.
//! The active segment's places are a paged list. The file is written when a segment is sealed and
//! when a log is closed. It holds all that opening the segment needs, so a sealed segment is not
//! scanned, and its places are read a block at a time. The file can be rebuilt by scanning the log,
//! so it is not synced, but verified when it is read.
//!
//! ```text
//! NNN.ridx
//!   header  magic "SGRX" | version u32 | base offset i64 | first raft index u64 | log bytes u64 |
//!           next offset i64 | max timestamp i64 | offset of max timestamp i64 |
//!           crc32 of the .index file u32 | crc32 of the .timeindex file u32 |
//!           epochs u32 | frames u32 | entries u32, only with gaps |
//!           crc32 of the header before it and the epochs u32
//!   epoch   term u64 | first raft index u64 | start offset i64    a term that wrote to the segment
//!   block   crc32 of the places u32 | up to 256 places
//!   place   position u32 | relative next offset u32 | crc32 of the frame's first 21 bytes u32 |
//!           entries up to the frame's end u32, only with gaps
//! ```
//!
//! All numbers are big-endian. Kafka's own checksum does not cover a frame's first 21 bytes
//! (offset, length, epoch, that checksum), so a place has a checksum of these. The two together
//! cover the whole batch.
//!
//! Version 3 is for segments with compaction gaps. Without gaps, each frame is one entry and the
//! file has version 2, which releases that predate compaction also read and write.

use std::io;

use crate::disk::DiskFile;
use crate::epochs::EpochEntry;
use crate::error::is_loss;
use crate::ids::{RaftIndex, Term};
use crate::paged::Item;

const MAGIC: &[u8; 4] = b"SGRX";
const VERSION: u32 = 2;
const VERSION_WITH_GAPS: u32 = 3;
/// The header size in version 2. Version 3 adds one `u32`.
const HEADER_BYTES: usize = 4 + 4 + 6 * 8 + 5 * 4;
const EPOCH_BYTES: usize = 24;
const CRC_BYTES: usize = 4;

/// The number of frame locations in a block, which is the unit of reading.
pub const BLOCK_FRAMES: usize = if cfg!(test) { 8 } else { 256 };

/// The location of a frame in its segment. The default value precedes the first frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FramePlace {
    pub position: u32,
    /// The Kafka offset after the frame, relative to the segment's base offset. A frame that covers
    /// no offsets repeats the previous frame's value.
    pub relative_next_offset: u32,
    pub prefix_crc: u32,
    /// How many entries the segment has up to the frame's end.
    pub entries: u32,
}

impl Item for FramePlace {
    const BYTES: usize = 16;
    const BLOCK_ITEMS: usize = if cfg!(test) { 3 } else { 1024 };

    fn encode(&self, into: &mut Vec<u8>) {
        for number in [
            self.position,
            self.relative_next_offset,
            self.prefix_crc,
            self.entries,
        ] {
            into.extend(number.to_be_bytes());
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields(bytes);
        Some(Self {
            position: u32::from_be_bytes(fields.take()?),
            relative_next_offset: u32::from_be_bytes(fields.take()?),
            prefix_crc: u32::from_be_bytes(fields.take()?),
            entries: u32::from_be_bytes(fields.take()?),
        })
    }
}

/// Where a segment begins and ends, and its largest timestamp: known without reading the segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentSummary {
    pub base_offset: i64,
    pub first_index: RaftIndex,
    pub log_bytes: u64,
    pub next_offset: i64,
    /// -1 if no batch has a timestamp.
    pub max_timestamp: i64,
    /// The last offset of the first batch that has `max_timestamp`; -1 if no batch has a timestamp.
    pub max_timestamp_offset: i64,
}

/// Counts and checksums of the index files of a segment that takes no more appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct IndexFiles {
    /// The number of frames listed in the `.ridx` file.
    pub frames: usize,
    /// The number of Raft entries in those frames.
    pub entries: usize,
    epochs: usize,
    pub offset_index_crc: u32,
    pub time_index_crc: u32,
}

/// Everything in a `.ridx` file except the frame locations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    pub summary: SegmentSummary,
    pub files: IndexFiles,
    /// The Raft terms of the segment's entries. The first term may begin in an earlier segment.
    pub epochs: Vec<EpochEntry>,
}

/// Encodes a segment's `.ridx` file, given the bytes of its offset and time indexes. Also returns
/// the counts and checksums needed to read the three files later.
pub fn encode(
    summary: &SegmentSummary,
    epochs: &[EpochEntry],
    places: &[FramePlace],
    offset_index: &[u8],
    time_index: &[u8],
) -> (Vec<u8>, IndexFiles) {
    let files = IndexFiles {
        frames: places.len(),
        entries: places.last().map_or(0, |last| last.entries as usize),
        epochs: epochs.len(),
        offset_index_crc: crc32fast::hash(offset_index),
        time_index_crc: crc32fast::hash(time_index),
    };
    let count = |len: usize| u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes();
    let mut bytes = Vec::with_capacity(usize::try_from(files.file_bytes()).unwrap_or(0));
    bytes.extend_from_slice(MAGIC);
    let version = match files.has_gaps() {
        true => VERSION_WITH_GAPS,
        false => VERSION,
    };
    bytes.extend_from_slice(&version.to_be_bytes());
    bytes.extend_from_slice(&summary.base_offset.to_be_bytes());
    bytes.extend_from_slice(&summary.first_index.0.to_be_bytes());
    bytes.extend_from_slice(&summary.log_bytes.to_be_bytes());
    bytes.extend_from_slice(&summary.next_offset.to_be_bytes());
    bytes.extend_from_slice(&summary.max_timestamp.to_be_bytes());
    bytes.extend_from_slice(&summary.max_timestamp_offset.to_be_bytes());
    bytes.extend_from_slice(&files.offset_index_crc.to_be_bytes());
    bytes.extend_from_slice(&files.time_index_crc.to_be_bytes());
    bytes.extend_from_slice(&count(epochs.len()));
    bytes.extend_from_slice(&count(files.frames));
    if files.has_gaps() {
        bytes.extend_from_slice(&count(files.entries));
    }
    bytes.extend_from_slice(&[0; CRC_BYTES]);
    for epoch in epochs {
        bytes.extend_from_slice(&epoch.term.0.to_be_bytes());
        bytes.extend_from_slice(&epoch.first_index.0.to_be_bytes());
        bytes.extend_from_slice(&epoch.start_offset.to_be_bytes());
    }
    let header_bytes = files.header_bytes();
    let crc = head_checksum(&bytes, header_bytes);
    bytes[header_bytes - CRC_BYTES..header_bytes].copy_from_slice(&crc.to_be_bytes());
    for block in places.chunks(BLOCK_FRAMES) {
        let at = bytes.len();
        bytes.extend_from_slice(&[0; CRC_BYTES]);
        for place in block {
            bytes.extend_from_slice(&place.position.to_be_bytes());
            bytes.extend_from_slice(&place.relative_next_offset.to_be_bytes());
            bytes.extend_from_slice(&place.prefix_crc.to_be_bytes());
            if files.has_gaps() {
                bytes.extend_from_slice(&place.entries.to_be_bytes());
            }
        }
        let crc = crc32fast::hash(&bytes[at + CRC_BYTES..]);
        bytes[at..at + CRC_BYTES].copy_from_slice(&crc.to_be_bytes());
    }
    (bytes, files)
}

/// Reads the head of a `.ridx` file; `None` if it is corrupt or does not match the file's length.
pub fn read_head(file: &dyn DiskFile) -> io::Result<Option<Head>> {
    let len = file.len()?;
    let mut bytes = vec![0; HEADER_BYTES];
    if len < HEADER_BYTES as u64 {
        return Ok(None);
    }
    file.read_at(0, &mut bytes)?;
    // `HEADER_BYTES` covers every field but the checksum, even in version 3.
    let Some((_, files)) = decode_header(&bytes) else {
        return Ok(None);
    };
    // Check the counts against the file's length, so that corrupt ones cannot cause a huge read.
    if files.file_bytes() != len {
        return Ok(None);
    }
    bytes.resize(files.header_bytes() + files.epochs * EPOCH_BYTES, 0);
    file.read_at(0, &mut bytes)?;
    Ok(decode_head(&bytes))
}

/// Reads the block of frame locations that includes frame number `frame` of the segment; `None` if
/// the block is corrupt.
pub fn read_block(
    file: &dyn DiskFile,
    files: &IndexFiles,
    frame: usize,
) -> io::Result<Option<Vec<FramePlace>>> {
    let first = frame - frame % BLOCK_FRAMES;
    let frames = files.frames.saturating_sub(first).min(BLOCK_FRAMES);
    if frames == 0 {
        return Ok(Some(Vec::new()));
    }
    let position = files.places_position()
        + (first / BLOCK_FRAMES) as u64 * (CRC_BYTES + BLOCK_FRAMES * files.place_bytes()) as u64;
    let mut bytes = vec![0; CRC_BYTES + frames * files.place_bytes()];
    match file.read_at(position, &mut bytes) {
        Err(error) if is_loss(&error) => return Ok(None),
        read => read?,
    }
    Ok(decode_block(&bytes, files, first))
}

impl IndexFiles {
    /// Whether any frame is a compaction gap that covers several entries.
    fn has_gaps(&self) -> bool {
        self.frames != self.entries
    }

    fn header_bytes(&self) -> usize {
        HEADER_BYTES + if self.has_gaps() { 4 } else { 0 }
    }

    fn place_bytes(&self) -> usize {
        if self.has_gaps() { 16 } else { 12 }
    }

    fn places_position(&self) -> u64 {
        self.header_bytes() as u64 + self.epochs as u64 * EPOCH_BYTES as u64
    }

    /// The length of the `.ridx` file.
    fn file_bytes(&self) -> u64 {
        let blocks = self.frames.div_ceil(BLOCK_FRAMES) as u64;
        self.places_position()
            + blocks * CRC_BYTES as u64
            + self.frames as u64 * self.place_bytes() as u64
    }
}

fn decode_header(header: &[u8]) -> Option<(SegmentSummary, IndexFiles)> {
    let mut fields = Fields(header);
    let (magic, version) = (fields.take::<4>()?, u32::from_be_bytes(fields.take()?));
    if &magic != MAGIC || ![VERSION, VERSION_WITH_GAPS].contains(&version) {
        return None;
    }
    let summary = SegmentSummary {
        base_offset: i64::from_be_bytes(fields.take()?),
        first_index: RaftIndex(u64::from_be_bytes(fields.take()?)),
        log_bytes: u64::from_be_bytes(fields.take()?),
        next_offset: i64::from_be_bytes(fields.take()?),
        max_timestamp: i64::from_be_bytes(fields.take()?),
        max_timestamp_offset: i64::from_be_bytes(fields.take()?),
    };
    let mut files = IndexFiles {
        offset_index_crc: u32::from_be_bytes(fields.take()?),
        time_index_crc: u32::from_be_bytes(fields.take()?),
        epochs: u32::from_be_bytes(fields.take()?) as usize,
        frames: u32::from_be_bytes(fields.take()?) as usize,
        entries: 0,
    };
    files.entries = match version {
        VERSION_WITH_GAPS => u32::from_be_bytes(fields.take()?) as usize,
        _ => files.frames,
    };
    (files.has_gaps() == (version == VERSION_WITH_GAPS)).then_some((summary, files))
}

fn decode_head(bytes: &[u8]) -> Option<Head> {
    let (summary, files) = decode_header(bytes)?;
    let (header, epochs) = bytes.split_at_checked(files.header_bytes())?;
    let crc = header.last_chunk::<CRC_BYTES>()?;
    if u32::from_be_bytes(*crc) != head_checksum(bytes, header.len()) {
        return None;
    }
    let epoch = |bytes: &[u8; EPOCH_BYTES]| {
        let mut fields = Fields(bytes);
        Some(EpochEntry {
            term: Term(u64::from_be_bytes(fields.take()?)),
            first_index: RaftIndex(u64::from_be_bytes(fields.take()?)),
            start_offset: i64::from_be_bytes(fields.take()?),
        })
    };
    Some(Head {
        summary,
        files,
        epochs: epochs.as_chunks().0.iter().map_while(epoch).collect(),
    })
}

/// Decodes the block that begins with frame number `first`; `None` if it is corrupt.
fn decode_block(bytes: &[u8], files: &IndexFiles, first: usize) -> Option<Vec<FramePlace>> {
    let (crc, places) = bytes.split_first_chunk::<CRC_BYTES>()?;
    if u32::from_be_bytes(*crc) != crc32fast::hash(places) {
        return None;
    }
    let place = |(frame, bytes): (usize, &[u8])| {
        let mut fields = Fields(bytes);
        Some(FramePlace {
            position: u32::from_be_bytes(fields.take()?),
            relative_next_offset: u32::from_be_bytes(fields.take()?),
            prefix_crc: u32::from_be_bytes(fields.take()?),
            entries: match files.has_gaps() {
                true => u32::from_be_bytes(fields.take()?),
                false => u32::try_from(frame).ok()?,
            },
        })
    };
    let frames = places.chunks_exact(files.place_bytes());
    (first + 1..).zip(frames).map(place).collect()
}

/// Checksum of the header (without its own checksum) and the epochs.
fn head_checksum(bytes: &[u8], header_bytes: usize) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes[..header_bytes - CRC_BYTES]);
    hasher.update(&bytes[header_bytes..]);
    hasher.finalize()
}

struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*field)
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::disk::Disk;
    use crate::disk::sim::SimDisk;

    fn file(bytes: &[u8]) -> Arc<dyn DiskFile> {
        let file = SimDisk::new().create(Path::new("/ridx")).unwrap();
        file.write_at(0, &[IoSlice::new(bytes)]).unwrap();
        file
    }

    /// Reads everything in a file; `None` if any part of it is refused.
    fn read(bytes: &[u8]) -> Option<(Head, Vec<FramePlace>)> {
        let file = file(bytes);
        let head = read_head(&*file).unwrap()?;
        let mut places = Vec::new();
        while places.len() < head.files.frames {
            places.extend(read_block(&*file, &head.files, places.len()).unwrap()?);
        }
        Some((head, places))
    }

    /// A file that the release before compaction has written, of two entries.
    const OF_VERSION_2: &str = "\
        534752580000000200000000000000640000000000000006000000000000012c0000000000000078\
        0000000000000063000000000000006e9d8417151dd7ee8c0000000100000002ea13254300000000\
        000000030000000000000002000000000000005a0828a23000000000000000050000000700000096\
        0000001400000008";

    #[test]
    fn a_file_from_before_compaction_is_read_and_written_as_it_was() {
        let bytes: Vec<u8> = (0..OF_VERSION_2.len() / 2)
            .map(|at| u8::from_str_radix(&OF_VERSION_2[2 * at..2 * at + 2], 16).unwrap())
            .collect();
        let (head, places) = read(&bytes).unwrap();
        let ends = places.iter().map(|place| (place.position, place.entries));
        assert_eq!(ends.collect::<Vec<_>>(), [(0, 1), (150, 2)]);
        let (written, _) = encode(&head.summary, &head.epochs, &places, b"offsets", b"times");
        assert_eq!(written, bytes);
    }

    #[test]
    fn a_file_reads_back_and_any_flipped_bit_is_seen() {
        check_flipped_bits(1);
        check_flipped_bits(3);
    }

    /// Each frame stands for so many entries.
    fn check_flipped_bits(entries: u32) {
        let summary = SegmentSummary {
            base_offset: 100,
            first_index: RaftIndex(6),
            log_bytes: 1234,
            next_offset: 120,
            max_timestamp: 99,
            max_timestamp_offset: 110,
        };
        let places: Vec<_> = (0..BLOCK_FRAMES as u32 + 3)
            .map(|step| FramePlace {
                position: step * 61,
                relative_next_offset: step,
                prefix_crc: step ^ 7,
                entries: (step + 1) * entries,
            })
            .collect();
        let epochs = vec![EpochEntry {
            term: Term(3),
            first_index: RaftIndex(2),
            start_offset: 90,
        }];
        let (bytes, files) = encode(&summary, &epochs, &places, b"offsets", b"times");
        let head = Head {
            summary,
            files,
            epochs,
        };
        assert_eq!(read(&bytes), Some((head, places)));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read(&flipped), None, "bit {bit}");
        }
        for len in 0..bytes.len() {
            assert_eq!(read(&bytes[..len]), None, "cut to {len}");
        }
    }
}
