//! The payload of an event from an upsert source.
//!
//! ```text
//! upsert   flags u8 (1 has a row, 2 is a revision, 4 may be recomputed) | key optional bytes
//!          | timestamp signed | replaces from signed | the row, until the end
//! row      of an aggregation: group bytes | accumulators; of a filter: see `events/input.rs`
//! ```

use streamgauge_common::codec::{CodecError, Reader, put_optional_bytes, put_signed};

const HAS_ROW: u8 = 1;
const IS_REVISION: u8 = 2;
const MAY_BE_RECOMPUTED: u8 = 4;

/// A record that replaces earlier ones. With `unnest`, each of its rows is an upsert, and all have
/// the same offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Upsert<'a> {
    pub key: Option<&'a [u8]>,
    /// The record's Kafka timestamp.
    pub timestamp: i64,
    /// The record replaces those of its key with timestamps from this time up to its own.
    pub replaces_from: i64,
    /// True if the record is known to replace an earlier one. Set only where there is no row.
    pub is_revision: bool,
    /// True if the record does not count as late even though its windows are closed; see
    /// `stream/operators/revised`.
    pub may_be_recomputed: bool,
    /// `None` for a tombstone, and for a record that is filtered out or unreadable.
    pub row: Option<&'a [u8]>,
}

impl<'a> Upsert<'a> {
    pub fn encode(&self) -> Vec<u8> {
        let flags = (u8::from(self.row.is_some()) * HAS_ROW)
            | (u8::from(self.is_revision) * IS_REVISION)
            | (u8::from(self.may_be_recomputed) * MAY_BE_RECOMPUTED);
        let mut out = vec![flags];
        put_optional_bytes(&mut out, self.key);
        put_signed(&mut out, self.timestamp);
        put_signed(&mut out, self.replaces_from);
        out.extend_from_slice(self.row.unwrap_or_default());
        out
    }

    #[inline]
    pub fn decode(payload: &'a [u8]) -> Result<Upsert<'a>, CodecError> {
        let mut reader = Reader::new("upsert", payload);
        let flags = reader.byte()?;
        Ok(Upsert {
            key: reader.optional_bytes()?,
            timestamp: reader.signed()?,
            replaces_from: reader.signed()?,
            is_revision: flags & IS_REVISION != 0,
            may_be_recomputed: flags & MAY_BE_RECOMPUTED != 0,
            row: (flags & HAS_ROW != 0).then_some(reader.exact(reader.remaining())?),
        })
    }
}
