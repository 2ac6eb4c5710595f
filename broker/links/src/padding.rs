//! Padding: empty batches that fill the offsets at which a mirror has no records.
//!
//! Padding has no producer and no timestamp, so consumers skip it like a batch that compaction has
//! emptied. Two header fields, which readers ignore without a producer id, store what the link
//! needs to compare these offsets with the source later:
//!
//! ```text
//! producer epoch   the cause: -1 unknown, 0 transactions, 1 compaction, 2 deletion
//! base sequence    how many offsets earlier the oldest transaction began that is aborted here
//! ```

use bytes::Bytes;
use streamgauge_protocol::batch::header::{NO_PRODUCER_EPOCH, NO_TIMESTAMP};
use streamgauge_protocol::batch::mirror::padding;
use streamgauge_protocol::batch::retain::emptied;
use streamgauge_protocol::batch::{BatchError, BatchHeader};

/// Why the mirror has no records at some offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Release f1dc039e stored no cause.
    Unknown = NO_PRODUCER_EPOCH as isize,
    /// The source has transaction markers and aborted records at these offsets.
    Transactions = 0,
    /// The source's response skipped these offsets. Another of its replicas may not have compacted
    /// them yet.
    Compaction = 1,
    /// These offsets were below the source's start offset. Another of its replicas may still have
    /// them.
    Deletion = 2,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Padding {
    pub cause: Cause,
    /// The first offset of the oldest transaction that a marker at these offsets aborts.
    pub aborted_from: Option<i64>,
}

impl From<Cause> for Padding {
    fn from(cause: Cause) -> Padding {
        Padding {
            cause,
            aborted_from: None,
        }
    }
}

impl Padding {
    pub fn of(header: &BatchHeader) -> Option<Padding> {
        if !is_empty(header) || header.max_timestamp != NO_TIMESTAMP {
            return None;
        }
        let known = [Cause::Transactions, Cause::Compaction, Cause::Deletion];
        let cause = known
            .into_iter()
            .find(|cause| *cause as i16 == header.producer_epoch);
        Some(Padding {
            cause: cause.unwrap_or(Cause::Unknown),
            aborted_from: match header.base_sequence {
                // The distance overflowed the field, so the transaction may have begun at any
                // offset.
                i32::MAX => Some(0),
                distance @ 1.. => Some(header.base_offset - i64::from(distance)),
                _ => None,
            },
        })
    }

    pub fn to_batch(self, base_offset: i64, count: i32) -> Result<Bytes, BatchError> {
        let header = BatchHeader::parse(&padding(base_offset, count)?)?;
        let earlier = self.aborted_from.filter(|from| *from < base_offset);
        let distance = earlier.map(|from| base_offset.saturating_sub(from));
        emptied(&BatchHeader {
            producer_epoch: self.cause as i16,
            base_sequence: distance.map_or(header.base_sequence, |distance| {
                i32::try_from(distance).unwrap_or(i32::MAX)
            }),
            ..header
        })
    }
}

/// True for padding, and for a mirrored batch that compaction has emptied.
pub fn is_empty(header: &BatchHeader) -> bool {
    header.records_count == 0 && !header.has_producer_id() && !header.is_control()
}

/// True for padding at whose last offset the source may have a marker or an aborted record.
pub fn may_replace_marker(header: &BatchHeader) -> bool {
    Padding::of(header).is_some_and(|it| matches!(it.cause, Cause::Transactions | Cause::Unknown))
}

/// True if compaction on the source may have removed records at the offsets of a mirrored batch.
pub(crate) fn is_compacted(header: &BatchHeader) -> bool {
    match Padding::of(header) {
        Some(padding) => matches!(padding.cause, Cause::Compaction | Cause::Unknown),
        None => header.records_count <= header.last_offset_delta,
    }
}
