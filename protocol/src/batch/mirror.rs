//! Rewrites batches from another cluster for storage in a mirror topic.

use bytes::{Bytes, BytesMut};

use super::builder::write_crc;
use super::header::{
    ATTRIBUTE_TRANSACTIONAL, MAGIC_V2, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_TIMESTAMP,
};
use super::retain::emptied;
use super::{BATCH_HEADER_BYTES, BatchError, BatchHeader, NO_SEQUENCE};

/// Clears the batch's producer id, epoch, sequence and transactional flag, which are meaningless in
/// this cluster. The records are not decompressed. The caller must have verified the checksum.
pub fn without_producer(batch: Bytes) -> Result<Bytes, BatchError> {
    let original = BatchHeader::parse(&batch)?;
    let header = BatchHeader {
        attributes: original.attributes & !ATTRIBUTE_TRANSACTIONAL,
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        base_sequence: NO_SEQUENCE,
        ..original
    };
    if header == original {
        return Ok(batch);
    }
    let mut changed = BytesMut::from(batch);
    changed[..BATCH_HEADER_BYTES].copy_from_slice(&header.to_bytes());
    write_crc(&mut changed);
    Ok(changed.freeze())
}

/// A batch without records that takes `count` offsets. Consumers skip it as they skip a batch that
/// compaction has emptied.
pub fn padding(base_offset: i64, count: i32) -> Result<Bytes, BatchError> {
    emptied(&BatchHeader {
        base_offset,
        batch_length: 0,
        partition_leader_epoch: -1,
        magic: MAGIC_V2,
        crc: 0,
        attributes: 0,
        last_offset_delta: count - 1,
        base_timestamp: NO_TIMESTAMP,
        max_timestamp: NO_TIMESTAMP,
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        base_sequence: NO_SEQUENCE,
        records_count: 0,
    })
}
