//! Cuts ranges of records out of a batch without copying them. The result looks like a batch from
//! which compaction has removed the other records.

use std::ops::Range;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};

use super::header::LOG_OVERHEAD_BYTES;
use super::records::record_bytes;
use super::{BATCH_HEADER_BYTES, BATCH_PREFIX_BYTES, BatchHeader};
use crate::compression::Compression;

/// A batch with the positions of its records.
#[derive(Debug)]
pub struct IndexedBatch {
    header: BatchHeader,
    batch: Bytes,
    /// The byte position of each record in `batch`, followed by the end of the last record.
    positions: Vec<u32>,
}

impl IndexedBatch {
    /// Indexes a batch. Returns `None` unless it is uncompressed and has a record at each offset.
    /// The caller must have verified the checksum, since excerpts get a new one.
    pub fn of(batch: &Bytes) -> Option<Self> {
        let header = BatchHeader::parse(batch).ok()?;
        let is_dense = header.last_offset_delta.checked_add(1) == Some(header.records_count);
        if !is_dense || header.compression().ok()? != Compression::None {
            return None;
        }
        let mut at = BATCH_HEADER_BYTES;
        let mut positions = vec![at as u32];
        for _ in 0..header.records_count {
            at += record_bytes(batch.get(at..)?)?;
            positions.push(u32::try_from(at).ok()?);
        }
        (at == batch.len()).then(|| Self {
            header,
            batch: batch.clone(),
            positions,
        })
    }

    /// Returns the header and record bytes of a batch that contains only `offsets`, or `None` if
    /// they are not all in this batch.
    pub fn excerpt(&self, offsets: Range<i64>) -> Option<[Bytes; 2]> {
        let position = |offset: i64| {
            let index = usize::try_from(offset.checked_sub(self.header.base_offset)?).ok()?;
            Some(*self.positions.get(index)? as usize)
        };
        let (from, to) = (position(offsets.start)?, position(offsets.end)?);
        let records = (from < to).then(|| self.batch.slice(from..to))?;
        let length = BATCH_HEADER_BYTES - LOG_OVERHEAD_BYTES + records.len();
        let mut header = BatchHeader {
            batch_length: i32::try_from(length).ok()?,
            records_count: i32::try_from(offsets.end - offsets.start).ok()?,
            ..self.header
        };
        let mut crc = Digest::new(CrcAlgorithm::Crc32Iscsi);
        crc.update(&header.to_bytes()[BATCH_PREFIX_BYTES..]);
        crc.update(&records);
        header.crc = crc.finalize() as u32;
        Some([Bytes::copy_from_slice(&header.to_bytes()), records])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::header::parse_verified;
    use crate::batch::retain::retain;
    use crate::batch::{BatchBuilder, BatchRecords, RecordView};

    fn batch(compression: Compression) -> Bytes {
        let mut builder = BatchBuilder::new().base_offset(70).compression(compression);
        for number in 0..6 {
            builder.push(
                1_000 - number,
                None,
                Some(&vec![7; 50 * number as usize]),
                &[],
            );
        }
        builder.build().unwrap()
    }

    fn records(batch: &Bytes) -> Vec<RecordView> {
        let records = BatchRecords::open(batch, 1 << 20).unwrap();
        records.views().map(Result::unwrap).collect()
    }

    #[test]
    fn every_excerpt_is_a_valid_batch_with_just_its_records() {
        let whole = batch(Compression::None);
        let (indexed, all) = (IndexedBatch::of(&whole).unwrap(), records(&whole));
        for (first, end) in (69..78).flat_map(|first| (69..78).map(move |end| (first, end))) {
            let excerpt = indexed.excerpt(first..end);
            assert_eq!(excerpt.is_some(), 70 <= first && first < end && end <= 76);
            if let Some(pieces) = excerpt {
                let cut = Bytes::from(pieces.concat());
                assert_eq!(parse_verified(&cut).unwrap().size_in_bytes(), cut.len());
                assert_eq!(records(&cut), all[first as usize - 70..end as usize - 70]);
            }
        }
    }

    #[test]
    fn compressed_and_compacted_batches_are_not_cut() {
        assert!(IndexedBatch::of(&batch(Compression::Lz4)).is_none());
        let whole = BatchRecords::open(&batch(Compression::None), 1 << 20).unwrap();
        let compacted = retain(&whole, None, &[true, false, true, true, true, true]).unwrap();
        assert!(IndexedBatch::of(&compacted).is_none());
    }
}
