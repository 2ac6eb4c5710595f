//! A batch whose offset and epoch the leader has set, without copying or changing its records.
//!
//! ```text
//! prefix (21 bytes, ours)                        body (a slice of the frame that was received)
//! ┌─────────────┬────────┬───────┬───────┬─────┐ ┌────────────────────────────┐
//! │ base offset │ length │ epoch │ magic │ crc │ │ attributes … records       │
//! └─────────────┴────────┴───────┴───────┴─────┘ └────────────────────────────┘
//!
//! An internal frame (a Raft entry without records) has records_count 0, last_offset_delta -1,
//! the attribute bits `internal` and `control`, and after the header: kind u8, payload…
//!
//! A gap is an internal frame that stands for entries which compaction has removed. Its base
//! sequence is their number, and its last_offset_delta covers the Kafka offsets that they had.
//! ```

use bytes::{Bytes, BytesMut};

use super::header::{
    ATTRIBUTE_CONTROL, ATTRIBUTE_INTERNAL, BATCH_HEADER_BYTES, BATCH_PREFIX_BYTES, BatchHeader,
    LOG_OVERHEAD_BYTES, MAGIC_V2, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP,
    crc32c,
};
use super::{BatchError, TransactionMarker};

/// The kind byte of a gap, a placeholder for compacted entries. Callers define the other kinds.
pub const GAP_KIND: u8 = 4;

/// A whole batch, held as a 21-byte prefix and a shared body; see the module documentation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StampedBatch {
    prefix: [u8; BATCH_PREFIX_BYTES],
    body: Bytes,
}

impl StampedBatch {
    /// Takes exactly one batch and sets its base offset and leader epoch, which the checksum does
    /// not cover.
    ///
    /// Errors: not a v2 batch, or `batch` is shorter or longer than its length field says.
    pub fn stamp(
        batch: Bytes,
        base_offset: i64,
        leader_epoch: i32,
    ) -> Result<StampedBatch, BatchError> {
        let mut stamped = StampedBatch::from_bytes(batch)?;
        stamped.prefix[0..8].copy_from_slice(&base_offset.to_be_bytes());
        stamped.prefix[12..16].copy_from_slice(&leader_epoch.to_be_bytes());
        Ok(stamped)
    }

    /// Rebuilds a batch from the parts that [`Self::prefix`] and [`Self::body`] return.
    ///
    /// Errors: the parts do not form exactly one v2 batch.
    pub fn from_parts(
        prefix: [u8; BATCH_PREFIX_BYTES],
        body: Bytes,
    ) -> Result<StampedBatch, BatchError> {
        let header = BatchHeader::parse_parts(&prefix, &body)?;
        let available = BATCH_PREFIX_BYTES + body.len();
        if header.size_in_bytes() != available {
            return Err(BatchError::Truncated {
                needed: header.size_in_bytes(),
                available,
            });
        }
        Ok(StampedBatch { prefix, body })
    }

    /// Wraps exactly one batch unchanged, such as one read from the log or sent by another broker.
    pub fn from_bytes(batch: Bytes) -> Result<StampedBatch, BatchError> {
        let header = BatchHeader::parse(&batch)?;
        if header.size_in_bytes() != batch.len() {
            return Err(BatchError::Truncated {
                needed: header.size_in_bytes(),
                available: batch.len(),
            });
        }
        let mut prefix = [0; BATCH_PREFIX_BYTES];
        prefix.copy_from_slice(&batch[..BATCH_PREFIX_BYTES]);
        Ok(StampedBatch {
            prefix,
            body: batch.slice(BATCH_PREFIX_BYTES..),
        })
    }

    /// Builds an internal frame, a Raft entry that takes no Kafka offset: the log's next offset is
    /// `next_offset` both before and after it.
    ///
    /// Panics if the payload does not fit the 4-byte length field; callers' payloads are small.
    pub fn internal(kind: u8, payload: &[u8], next_offset: i64, leader_epoch: i32) -> StampedBatch {
        Self::without_records(kind, payload, next_offset, leader_epoch, (NO_SEQUENCE, -1))
    }

    /// Builds a placeholder frame for `entries` compacted Raft entries of one term, which covered
    /// the offsets `base_offset..next_offset`. Returns `None` if `entries` is 0, or if there are
    /// more than 2^31 - 1 entries or offsets.
    pub fn gap(
        entries: u32,
        base_offset: i64,
        next_offset: i64,
        leader_epoch: i32,
    ) -> Option<StampedBatch> {
        let count = i32::try_from(entries).ok().filter(|count| *count > 0)?;
        let offsets = next_offset.checked_sub(base_offset)?;
        let offsets = i32::try_from(offsets)
            .ok()
            .filter(|offsets| *offsets >= 0)?;
        let covers = (count, offsets - 1);
        Some(Self::without_records(
            GAP_KIND,
            &[],
            base_offset,
            leader_epoch,
            covers,
        ))
    }

    fn without_records(
        kind: u8,
        payload: &[u8],
        base_offset: i64,
        leader_epoch: i32,
        (base_sequence, last_offset_delta): (i32, i32),
    ) -> StampedBatch {
        let size = BATCH_HEADER_BYTES + 1 + payload.len();
        let batch_length = i32::try_from(size - LOG_OVERHEAD_BYTES)
            .unwrap_or_else(|_| panic!("internal frame of {size} bytes"));
        let mut header = BatchHeader {
            base_offset,
            batch_length,
            partition_leader_epoch: leader_epoch,
            magic: MAGIC_V2,
            crc: 0,
            attributes: ATTRIBUTE_INTERNAL | ATTRIBUTE_CONTROL,
            last_offset_delta,
            base_timestamp: NO_TIMESTAMP,
            max_timestamp: NO_TIMESTAMP,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            base_sequence,
            records_count: 0,
        };
        let mut body = BytesMut::with_capacity(size - BATCH_PREFIX_BYTES);
        body.extend_from_slice(&header.to_bytes()[BATCH_PREFIX_BYTES..]);
        body.extend_from_slice(&[kind]);
        body.extend_from_slice(payload);
        header.crc = crc32c(&body);
        let mut prefix = [0; BATCH_PREFIX_BYTES];
        prefix.copy_from_slice(&header.to_bytes()[..BATCH_PREFIX_BYTES]);
        StampedBatch {
            prefix,
            body: body.freeze(),
        }
    }

    /// The marker, if this is a control batch that ends a transaction.
    pub fn transaction_marker(&self) -> Option<TransactionMarker> {
        let header = self.header();
        if !header.is_control() || header.is_internal() {
            return None;
        }
        // Markers are small and rare, so copying the prefix and body into one buffer is cheap.
        TransactionMarker::of_batch(&[&self.prefix, &self.body[..]].concat().into())
    }

    /// Kind and payload of an internal frame, `None` for a batch of records.
    pub fn internal_payload(&self) -> Option<(u8, Bytes)> {
        if !self.header().is_internal() {
            return None;
        }
        const KIND_AT: usize = BATCH_HEADER_BYTES - BATCH_PREFIX_BYTES;
        let kind = *self.body.get(KIND_AT)?;
        Some((kind, self.body.slice(KIND_AT + 1..)))
    }

    pub fn header(&self) -> BatchHeader {
        match BatchHeader::parse_parts(&self.prefix, &self.body) {
            Ok(header) => header,
            // Every constructor ensures that these bytes are a valid header.
            Err(error) => unreachable!("stamped batch lost its header: {error}"),
        }
    }

    /// The prefix and the body, in write order.
    pub fn as_slices(&self) -> [&[u8]; 2] {
        [&self.prefix, &self.body]
    }

    /// The first 21 bytes, which the batch's checksum does not cover.
    pub fn prefix(&self) -> &[u8; BATCH_PREFIX_BYTES] {
        &self.prefix
    }

    /// The bytes after the 21-byte prefix. They share memory with the received frame.
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// Size of the whole batch in bytes; never 0.
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> usize {
        BATCH_PREFIX_BYTES + self.body.len()
    }

    pub fn verify_crc(&self) -> Result<(), BatchError> {
        self.header().verify_crc(&self.body)
    }

    /// Copies the prefix and the body into one buffer.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.len());
        out.extend_from_slice(&self.prefix);
        out.extend_from_slice(&self.body);
        out.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::BatchBuilder;

    #[test]
    fn stamping_changes_offset_and_epoch_and_copies_no_records() {
        let batch = BatchBuilder::new()
            .record(5, Some(b"k"), Some(b"v"))
            .build()
            .unwrap();
        let stamped = StampedBatch::stamp(batch.clone(), 1000, 3).unwrap();
        assert_eq!(stamped.header().base_offset, 1000);
        assert_eq!(stamped.header().partition_leader_epoch, 3);
        assert_eq!(stamped.verify_crc(), Ok(()));
        assert_eq!(
            stamped.body().as_ptr(),
            batch[BATCH_PREFIX_BYTES..].as_ptr()
        );
        assert_eq!(StampedBatch::from_bytes(stamped.to_bytes()), Ok(stamped));
    }

    #[test]
    fn a_batch_with_bytes_too_few_or_too_many_is_not_stamped() {
        let batch = BatchBuilder::new()
            .record(5, None, Some(b"v"))
            .build()
            .unwrap();
        assert!(StampedBatch::stamp(batch.slice(..batch.len() - 1), 0, 0).is_err());
        let mut longer = batch.to_vec();
        longer.push(0);
        assert!(StampedBatch::stamp(longer.into(), 0, 0).is_err());
    }

    #[test]
    fn an_internal_frame_takes_no_offset() {
        let frame = StampedBatch::internal(2, b"conf", 17, 5);
        assert_eq!(frame.header().next_offset(), 17);
        assert_eq!(frame.verify_crc(), Ok(()));
        assert_eq!(
            frame.internal_payload(),
            Some((2, Bytes::from_static(b"conf")))
        );
        assert_eq!(frame.header().entry_count(), 1);
        assert_eq!(StampedBatch::from_bytes(frame.to_bytes()), Ok(frame));
    }

    #[test]
    fn a_gap_stands_for_entries_and_offsets() {
        let gap = StampedBatch::gap(9, 17, 40, 5).unwrap();
        let header = gap.header();
        assert_eq!((header.base_offset, header.next_offset()), (17, 40));
        assert_eq!((header.entry_count(), header.is_internal()), (9, true));
        assert_eq!(gap.verify_crc(), Ok(()));
        let without_offsets = StampedBatch::gap(2, 17, 17, 5).unwrap();
        assert_eq!(without_offsets.header().next_offset(), 17);
        assert_eq!(StampedBatch::gap(0, 17, 17, 5), None);
        assert_eq!(StampedBatch::gap(1, 17, 16, 5), None);
        assert_eq!(StampedBatch::gap(1, 0, 1 << 31, 5), None);
    }
}
