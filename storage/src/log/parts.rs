//! Random reads of small byte ranges in committed batches, with one system call each.
//!
//! Files are not mapped: a page fault would read neighbouring data too, and the pages would count
//! as process memory. Batch checksums are not verified, so the ranges need their own.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge_protocol::batch::BatchHeader;

use super::read::segment_at;
use super::{LogReader, ReadError};
use crate::disk::DiskFile;
use crate::error::Corruption;
use crate::segment::{Segment, Source};

/// Enough bytes for a batch's header and the beginning of its first record.
const HEAD_BYTES: u64 = 128;

/// The most segment files that one reader keeps open.
const FILES_MAX: usize = 256;

/// Reads byte ranges of committed batches. Every call may block on the disk. The log must not be
/// compacted.
pub struct PartReader {
    reader: LogReader,
    /// The open segments, keyed by base offset.
    open: Mutex<BTreeMap<i64, OpenSegment>>,
}

struct OpenSegment {
    segment: Arc<Segment>,
    file: Arc<dyn DiskFile>,
    /// The position and size of each batch that was read, by its offset.
    batches: BTreeMap<i64, (u64, usize)>,
}

/// The location of a batch.
struct Place {
    segment: Arc<Segment>,
    file: Arc<dyn DiskFile>,
    position: u64,
    size: usize,
}

impl LogReader {
    pub fn parts(&self) -> PartReader {
        PartReader {
            reader: self.clone(),
            open: Mutex::default(),
        }
    }
}

impl PartReader {
    /// The first bytes of the committed batch that holds `offset`.
    pub fn head(&self, offset: i64) -> Result<Vec<u8>, ReadError> {
        Ok(self.search(offset)?.1)
    }

    /// Fills `into` from byte `from` of the committed batch that holds `offset`.
    pub fn read(&self, offset: i64, from: usize, into: &mut [u8]) -> Result<(), ReadError> {
        let place = self.place(offset)?;
        if from.saturating_add(into.len()) > place.size {
            let reason = format!("the batch at offset {offset} has {} bytes", place.size);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason).into());
        }
        let position = place.position + from as u64;
        self.read_at(&place.segment, &*place.file, position, into)
    }

    /// Asks the OS to prefetch a byte range of the batch at `offset`.
    pub fn will_read(&self, offset: i64, from: usize, bytes: usize) {
        // Ignore errors: the later read reports them.
        if let Ok(place) = self.place(offset) {
            (place.file).will_read(place.position + from as u64, bytes as u64);
        }
    }

    /// The total size of the segments that end at or before `offset`. The active segment is
    /// included only if `offset` is past the log's end. Does no file I/O.
    pub fn bytes_before(&self, offset: i64) -> u64 {
        if offset > self.reader.log_end_offset() {
            return self.reader.size_in_bytes();
        }
        let segments = self.reader.shared.segments.load();
        let before = segments.iter().take(segment_at(&segments, offset));
        before.map(|segment| segment.end()).sum()
    }

    /// Closes the segment files that end at or before `offset`. A deleted file keeps its disk space
    /// until it is closed.
    pub fn release_before(&self, offset: i64) {
        self.lock()
            .retain(|_, open| open.segment.next_offset() > offset);
    }

    fn place(&self, offset: i64) -> Result<Place, ReadError> {
        if let Some((_, open)) = self.lock().range(..=offset).next_back()
            && let Some(&(position, size)) = open.batches.get(&offset)
        {
            return Ok(Place {
                segment: Arc::clone(&open.segment),
                file: Arc::clone(&open.file),
                position,
                size,
            });
        }
        let (place, _) = self.search(offset)?;
        let (mut all, base_offset) = (self.lock(), place.segment.base_offset());
        if all.len() >= FILES_MAX && !all.contains_key(&base_offset) {
            // Evict an arbitrary file, since reads are spread evenly over them.
            all.pop_last();
        }
        let open = all.entry(base_offset).or_insert_with(|| OpenSegment {
            segment: Arc::clone(&place.segment),
            file: Arc::clone(&place.file),
            batches: BTreeMap::new(),
        });
        open.batches.insert(offset, (place.position, place.size));
        Ok(place)
    }

    /// Finds the batch that holds `offset` by scanning headers from the preceding index entry.
    /// Returns its location and its first bytes.
    fn search(&self, offset: i64) -> Result<(Place, Vec<u8>), ReadError> {
        let reader = &self.reader;
        let (log_start_offset, log_end_offset) =
            (reader.log_start_offset(), reader.log_end_offset());
        let segments = reader.shared.segments.load_full();
        let segment = segments.get(segment_at(&segments, offset));
        let Some(segment) =
            segment.filter(|_| (log_start_offset..log_end_offset).contains(&offset))
        else {
            return Err(ReadError::OffsetOutOfRange {
                offset,
                log_start_offset,
                log_end_offset,
            });
        };
        reader.touch(segment);
        let file = segment.file()?;
        let mut position = u64::from(segment.position_before(offset, Source::Disk)?);
        loop {
            let mut head = vec![0; HEAD_BYTES.min(segment.end().saturating_sub(position)) as usize];
            self.read_at(segment, &*file, position, &mut head)?;
            let header = BatchHeader::parse(&head).ok();
            let Some(header) = header.filter(|header| header.base_offset <= offset) else {
                let damage = segment.damage(position, format!("no batch has offset {offset}"));
                return Err(reader.failed(damage));
            };
            let size = header.size_in_bytes();
            if !header.is_internal() && header.last_offset() >= offset {
                segment.note_read(position, header.next_offset());
                head.truncate(size);
                let place = Place {
                    segment: Arc::clone(segment),
                    file,
                    position,
                    size,
                };
                return Ok((place, head));
            }
            position += size as u64;
        }
    }

    fn read_at(
        &self,
        segment: &Segment,
        file: &dyn DiskFile,
        position: u64,
        into: &mut [u8],
    ) -> Result<(), ReadError> {
        file.read_at(position, into).map_err(|error| {
            let error = Corruption::mark(error, &segment.path("log"), position);
            self.reader.failed(error)
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<i64, OpenSegment>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::index_tests::fill;
    use super::*;
    use crate::disk::Disk;
    use crate::disk::sim::SimDisk;

    #[test]
    fn parts_are_those_of_whole_batches_until_the_log_is_cut() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let mut log = fill(&disk, Path::new("/data/t-0"), 140);
        let (reader, end) = (log.reader(), log.next_offset());
        let parts = reader.parts();
        for offset in (0..end).rev().chain(0..end) {
            let batch = reader.read(offset, 1, end, true).unwrap().slices.concat();
            assert_eq!(parts.head(offset).unwrap(), batch);
            let mut part = vec![0; batch.len() - 3];
            parts.read(offset, 3, &mut part).unwrap();
            assert_eq!(part, batch[3..]);
            assert!(parts.read(offset, 4, &mut part).is_err());
        }
        assert!(parts.head(end).is_err());
        let (before, size) = (parts.bytes_before(60), reader.size_in_bytes());
        assert!(parts.bytes_before(end) < size && parts.bytes_before(end + 1) == size);
        log.set_log_start_offset(60).unwrap();
        log.expire(0, end).unwrap();
        assert!(before > 0 && reader.size_in_bytes() == size - before);
        parts.release_before(60);
        let read = parts.read(0, 0, &mut [0; 8]);
        assert!(matches!(read, Err(ReadError::OffsetOutOfRange { .. })));
    }

    #[test]
    fn the_owner_hears_of_a_lost_sector() {
        let sim = SimDisk::new();
        let log = fill(&(Arc::new(sim.clone()) as _), Path::new("/data/t-0"), 40);
        sim.lose_sector(&log.active.path("log"), 2);
        let parts = log.reader().parts();
        assert!(parts.read(14, 0, &mut [0; 8]).is_err());
        assert!(log.take_damage().is_some());
    }
}
