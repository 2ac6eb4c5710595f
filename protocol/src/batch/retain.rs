//! Removes records from a batch for compaction (Kafka's `MemoryRecords.filterTo`). The remaining
//! records keep their offsets, and the batch keeps its producer and epoch.

use bytes::{BufMut, Bytes, BytesMut};

use super::builder::{assemble, nullable_bytes, put_nullable, write_crc};
use super::header::{
    ATTRIBUTE_DELETE_HORIZON, ATTRIBUTE_TRANSACTIONAL, BATCH_HEADER_BYTES, BatchHeader,
    NO_TIMESTAMP, TimestampType,
};
use super::{BatchError, BatchRecords, RecordRef};
use crate::compression::Compression;
use crate::varint;

/// Rewrites the batch with the records whose entry in `is_kept` is true. `delete_horizon_ms` sets
/// the time from which compaction may remove the batch's tombstones (KIP-534).
///
/// Errors: the batch's records cannot be read or compressed.
pub fn retain(
    batch: &BatchRecords,
    delete_horizon_ms: Option<i64>,
    is_kept: &[bool],
) -> Result<Bytes, BatchError> {
    let mut header = *batch.header();
    if let Some(horizon_ms) = delete_horizon_ms {
        header.attributes |= ATTRIBUTE_DELETE_HORIZON;
        header.base_timestamp = horizon_ms;
    }
    let (mut records, mut count, mut largest) = (BytesMut::new(), 0, NO_TIMESTAMP);
    for (record, is_kept) in batch.iter().zip(is_kept) {
        let record = record?;
        if *is_kept {
            put_record(&mut records, &header, &record);
            largest = largest.max(record.timestamp);
            count += 1;
        }
    }
    header.records_count = count;
    if count == 0 {
        return emptied(&header);
    }
    if header.timestamp_type() == TimestampType::CreateTime {
        header.max_timestamp = largest;
    }
    let codec = header.compression()?;
    assemble(header, codec, None, &records)
}

/// Builds a batch without records that keeps the offsets and producer state of `header`.
pub fn emptied(header: &BatchHeader) -> Result<Bytes, BatchError> {
    let header = BatchHeader {
        attributes: header.attributes & !ATTRIBUTE_DELETE_HORIZON,
        base_timestamp: NO_TIMESTAMP,
        records_count: 0,
        ..*header
    };
    assemble(header, Compression::None, None, &[])
}

/// Copies the batch with its transactional flag cleared. Once the transaction has ended, this lets
/// readers consume the batch without the transaction marker.
pub fn without_transaction(batch: &[u8]) -> Result<Bytes, BatchError> {
    let mut header = BatchHeader::parse(batch)?;
    header.attributes &= !ATTRIBUTE_TRANSACTIONAL;
    let mut changed = BytesMut::from(batch);
    changed[..BATCH_HEADER_BYTES].copy_from_slice(&header.to_bytes());
    write_crc(&mut changed);
    Ok(changed.freeze())
}

fn put_record(out: &mut BytesMut, header: &BatchHeader, record: &RecordRef<'_>) {
    put_record_start(out, header, record);
    put_nullable(out, record.key);
    put_nullable(out, record.value);
    varint::put_signed(out, record.headers.declared_count() as i64);
    out.put_slice(record.headers.as_bytes());
}

/// Writes the record fields before the key: length, attributes, timestamp and offset deltas.
pub(super) fn put_record_start(out: &mut BytesMut, header: &BatchHeader, record: &RecordRef<'_>) {
    let timestamp_delta = record.timestamp.wrapping_sub(header.base_timestamp);
    let offset_delta = record.offset.wrapping_sub(header.base_offset);
    let (count, headers) = (
        record.headers.declared_count() as i64,
        record.headers.as_bytes(),
    );
    let length = 1
        + varint::signed_length(timestamp_delta)
        + varint::signed_length(offset_delta)
        + nullable_bytes(record.key)
        + nullable_bytes(record.value)
        + varint::signed_length(count)
        + headers.len();
    varint::put_signed(out, length as i64);
    out.put_i8(0);
    varint::put_signed(out, timestamp_delta);
    varint::put_signed(out, offset_delta);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, Header};

    fn sample(codec: Compression) -> BatchRecords {
        let headers = [Header {
            key: "h",
            value: Some(b"1"),
        }];
        let builder = BatchBuilder::new().base_offset(100).leader_epoch(3);
        let batch = builder
            .compression(codec)
            .producer(7, 1, 40)
            .record(1_000, Some(b"a"), Some(b"1"))
            .record(3_000, Some(b"b"), Some(b"2"))
            .record_with_headers(2_000, Some(b"c"), None, &headers)
            .build()
            .unwrap();
        BatchRecords::open(&batch, 1 << 20).unwrap()
    }

    #[test]
    fn what_stays_keeps_its_offset_time_and_headers() {
        for codec in Compression::ALL {
            for horizon in [None, Some(9_000_000)] {
                let batch = sample(codec);
                let left = retain(&batch, horizon, &[true, false, true]).unwrap();
                let left = BatchRecords::open(&left, 1 << 20).unwrap();
                let before: Vec<_> = batch.views().map(Result::unwrap).collect();
                let after: Vec<_> = left.views().map(Result::unwrap).collect();
                assert_eq!(after, [before[0].clone(), before[2].clone()]);
                let header = left.header();
                assert_eq!((header.base_offset, header.next_offset()), (100, 103));
                assert_eq!((header.producer_id, header.last_sequence()), (7, 42));
                assert_eq!((header.max_timestamp, header.records_count), (2_000, 2));
                assert_eq!(header.has_delete_horizon(), horizon.is_some());
                assert_eq!(header.compression(), Ok(codec));
            }
        }
    }

    #[test]
    fn a_batch_without_its_transaction_is_otherwise_the_same() {
        let builder = BatchBuilder::new().base_offset(100).producer(7, 1, 40);
        let batch = builder.transactional().record(1_000, Some(b"a"), None);
        let batch = batch.build().unwrap();
        let plain = without_transaction(&batch).unwrap();
        let (before, after) = (
            BatchRecords::open(&batch, 1 << 20).unwrap(),
            BatchRecords::open(&plain, 1 << 20).unwrap(),
        );
        assert!(before.header().is_transactional() && !after.header().is_transactional());
        assert_eq!(after.header().verify_crc(&plain[21..]), Ok(()));
        assert_eq!(after.header().last_sequence(), 40);
        assert!(before.views().eq(after.views()));
        assert!(without_transaction(&batch[..50]).is_err());
    }

    #[test]
    fn an_emptied_batch_still_says_what_its_producer_wrote() {
        let batch = sample(Compression::Gzip);
        let left = retain(&batch, Some(5), &[false; 3]).unwrap();
        let left = BatchRecords::open(&left, 0).unwrap();
        let header = left.header();
        assert_eq!(left.iter().count(), 0);
        assert_eq!((header.producer_id, header.last_sequence()), (7, 42));
        assert_eq!((header.next_offset(), header.max_timestamp), (103, 3_000));
        assert_eq!(header.largest_timestamp(), -1);
        assert!(!header.has_delete_horizon());
    }
}
