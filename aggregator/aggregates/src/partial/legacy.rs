//! Reads the batches of the first release, at format levels 1 and 2. They have rows, late
//! candidates and dead letters, and differ from the current format in two records:
//!
//! ```text
//! header              level u8 | combiner signed32 | source partition count signed32
//!                     | from level 2 on: watermark limit signed
//!                     | records that follow unsigned | offset ranges: count, then each
//! late candidate      u8 = 2 | classified at signed | event time signed | its row
//!                     | the source record
//! ```

use streamgauge_common::codec::{CodecError, Reader};

use super::{
    KIND_LATE_CANDIDATE, LateCandidate, Partial, PartialHeader, RowTime, read_range, read_row,
    read_source_record,
};
use crate::watermark::WATERMARK_MIN;

/// True if `bytes`, the first record of a batch, is a header of format level 1 or 2.
pub fn is_header(bytes: &[u8]) -> bool {
    matches!(bytes.first(), Some(1 | 2))
}

pub fn decode_header(bytes: &[u8]) -> Result<PartialHeader, CodecError> {
    let mut reader = Reader::new("partial header", bytes);
    let has_limit = reader.byte()? >= 2;
    let header = PartialHeader {
        combiner_id: reader.signed32()?,
        source_partition_count: reader.signed32()?,
        watermark_limit: match has_limit {
            true => reader.signed()?,
            false => i64::MAX,
        },
        report_to: WATERMARK_MIN,
        reports_open: false,
        records: reader.unsigned32()?,
        offset_ranges: (0..reader.count()?)
            .map(|_| read_range(&mut reader))
            .collect::<Result<_, _>>()?,
    };
    reader.finish()?;
    Ok(header)
}

/// Decodes a record that follows the header.
pub fn decode_partial(bytes: &[u8]) -> Result<Partial<'_>, CodecError> {
    let mut reader = Reader::new("partial record", bytes);
    if reader.byte()? != KIND_LATE_CANDIDATE {
        return super::decode_partial(bytes);
    }
    let candidate = LateCandidate {
        classified_at: reader.signed()?,
        event_time: reader.signed()?,
        row: read_row(&mut reader, RowTime::First, 0)?,
        record: read_source_record(&mut reader)?,
    };
    reader.finish()?;
    Ok(Partial::LateCandidate(candidate))
}
