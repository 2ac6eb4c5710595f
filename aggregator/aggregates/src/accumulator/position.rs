//! The total order of a job's records, for aggregates to which order matters.

use streamgauge_common::codec::{CodecError, Reader, put_signed};

/// A record's sort key among all records of a job: event time, then source partition, then offset.
/// No two records have the same position, and it does not depend on when they arrive.
///
/// Encoding: the fields in order, all signed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    pub event_time: i64,
    pub partition: i32,
    pub offset: i64,
}

impl Position {
    #[inline(always)]
    pub fn encode(self, out: &mut Vec<u8>) {
        put_signed(out, self.event_time);
        put_signed(out, i64::from(self.partition));
        put_signed(out, self.offset);
    }

    #[inline(always)]
    pub fn decode(reader: &mut Reader<'_>) -> Result<Position, CodecError> {
        Ok(Position {
            event_time: reader.signed()?,
            partition: reader.signed32()?,
            offset: reader.signed()?,
        })
    }
}
