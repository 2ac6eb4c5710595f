//! A summary of a table's versions, used to verify that a copy reloaded from the topic matches
//! merge's table. It is sent with the offset counts, and stored in merge's checkpoints.
//!
//! ```text
//! position signed | history u64 LE | has rows u8, rows u64 LE | newest, deleted signed
//! | has gaps u8 | is too large u8
//! ```

use serde::{Deserialize, Serialize};
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_signed};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableSummary {
    /// The sum of the offsets up to which the table's partitions were read.
    pub position: i64,
    /// The sum of the checksums of all versions.
    pub(super) history: u64,
    /// The sum of the checksums of each live key's latest row, or `None` if any is unknown.
    pub rows: Option<u64>,
    /// The greatest event time of any version.
    pub newest_ms: i64,
    /// The greatest event time of any deleted row.
    pub(super) deleted_ms: i64,
    /// True if compaction had removed records before they were read.
    pub(super) has_gaps: bool,
    /// True once the table has exceeded its size limit, so that a restart does not reload it.
    pub(super) is_too_large: bool,
}

impl Default for TableSummary {
    fn default() -> TableSummary {
        TableSummary {
            position: 0,
            history: 0,
            rows: Some(0),
            newest_ms: i64::MIN,
            deleted_ms: i64::MIN,
            has_gaps: false,
            is_too_large: false,
        }
    }
}

impl TableSummary {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.position);
        out.extend_from_slice(&self.history.to_le_bytes());
        put_bool(out, self.rows.is_some());
        out.extend_from_slice(&self.rows.unwrap_or(0).to_le_bytes());
        put_signed(out, self.newest_ms);
        put_signed(out, self.deleted_ms);
        put_bool(out, self.has_gaps);
        put_bool(out, self.is_too_large);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<TableSummary, CodecError> {
        Ok(TableSummary {
            position: reader.signed()?,
            history: reader.unsigned64_le()?,
            rows: reader.bool()?.then_some(reader.unsigned64_le()?),
            newest_ms: reader.signed()?,
            deleted_ms: reader.signed()?,
            has_gaps: reader.bool()?,
            is_too_large: reader.bool()?,
        })
    }
}

/// The checksum of a version's event. Summaries are persisted, so the algorithm must not change.
pub(super) fn checksum(time_ms: i64, payload: &[u8]) -> u64 {
    // The finalizer of SplitMix64.
    let mix = |mut word: u64| {
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    };
    let (words, rest) = payload.as_chunks::<8>();
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    let first = mix(time_ms as u64).wrapping_add(payload.len() as u64);
    let words = words.iter().chain([&last]);
    words.fold(mix(first), |sum, word| mix(sum ^ u64::from_le_bytes(*word)))
}
