//! The optional fields (*marks*) in the header of a batch from combine to merge.
//!
//! ```text
//! flush   id, 8 bytes | watermarks: count, each signed
//! floor   time signed | the broker's clock signed
//! rules   reported to signed | the broker's clock signed | the source's time signed
//! losses  expecting rules unsigned | groups: count, each: group bytes, to signed
//!         | unattributed: count, each: from signed, to signed
//! senders count, each: from signed, to signed
//! ```

use std::collections::BTreeMap;

use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_signed, put_unsigned};

#[derive(Debug, Default)]
pub struct Marks {
    /// True if more records follow right after this batch, so merge can defer emitting table rows.
    pub is_backlog: bool,
    /// Identifies the batch's flush. Set if a stage of the job aligns the barriers of its senders.
    pub flush: Option<Flush>,
    /// Set if the job has a floor, the time up to which its results are final.
    pub floor: Option<FloorMark>,
    /// Set if the job's alert rules evaluate each group in its own time.
    pub rules: Option<RuleMark>,
    /// The records that the source of alert rules has lost. Set from `metadata.version` 33 on.
    pub losses: Option<LossMark>,
    /// The checksum of the unchanged offset ranges, if the batch omits them. The batch still lists
    /// at least one range.
    pub omitted_ranges: Option<u64>,
    /// The latest event time of the rows that the combiner dropped as duplicates of rows in its
    /// earlier batches. While it is set, merge refuses this batch after another combiner's.
    pub duplicates_to: Option<i64>,
}

/// The losses by which alert rules distinguish a group whose records were lost from one that is
/// silent; see `alert/visibility.rs`.
#[derive(Clone, Debug, Default)]
pub struct LossMark {
    /// A bit for each rule whose columns are expected to have values.
    pub expecting_rules: u64,
    /// For each group: the event time up to which its records arrived but produced no result.
    pub groups: BTreeMap<Vec<u8>, i64>,
    /// The event time ranges (first, last) in which records of unknown groups were lost.
    pub unattributed: Vec<(i64, i64)>,
    /// Like `unattributed`, for each sender of such records. Encoded at the header's end, if any.
    pub senders: Vec<(i64, i64)>,
}

impl LossMark {
    /// An end of an unattributed range which means that the job restarted at the range's start, and
    /// it is not yet known whether earlier losses have ended.
    pub const END_UNKNOWN: i64 = i64::MAX;

    /// The time up to which losses may explain the silence of a group.
    pub fn lost_to(&self, group: &[u8]) -> i64 {
        let ends = self.unattributed.iter().map(|(_, to_ms)| *to_ms);
        let unattributed = || ends.filter(|it| *it != Self::END_UNKNOWN).max();
        self.groups
            .get(group)
            .copied()
            .or_else(unattributed)
            .unwrap_or(i64::MIN)
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.expecting_rules);
        put_unsigned(out, self.groups.len() as u64);
        for (group, to_ms) in &self.groups {
            put_bytes(out, group);
            put_signed(out, *to_ms);
        }
        put_ranges(out, &self.unattributed);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<LossMark, CodecError> {
        let mut mark = LossMark {
            expecting_rules: reader.unsigned()?,
            ..LossMark::default()
        };
        for _ in 0..reader.count()? {
            mark.groups
                .insert(reader.bytes()?.to_vec(), reader.signed()?);
        }
        mark.unattributed = read_ranges(reader)?;
        Ok(mark)
    }
}

pub(super) fn put_ranges(out: &mut Vec<u8>, ranges: &[(i64, i64)]) {
    put_unsigned(out, ranges.len() as u64);
    for (from_ms, to_ms) in ranges {
        put_signed(out, *from_ms);
        put_signed(out, *to_ms);
    }
}

pub(super) fn read_ranges(reader: &mut Reader<'_>) -> Result<Vec<(i64, i64)>, CodecError> {
    (0..reader.count()?)
        .map(|_| Ok((reader.signed()?, reader.signed()?)))
        .collect()
}

/// The times at which a batch's results arrived, for the evaluation of alert rules.
#[derive(Clone, Copy, Debug)]
pub struct RuleMark {
    /// The windows that end by this time were evaluated before the batch.
    pub reported_to: i64,
    pub clock_ms: i64,
    /// True while producers may still hold records back after a broker outage. It is the header's
    /// last field, from `metadata.version` 34 on.
    pub awaits_producers: bool,
}

impl RuleMark {
    pub fn encode(self, out: &mut Vec<u8>) {
        put_signed(out, self.reported_to);
        put_signed(out, self.clock_ms);
        // The "source's time" field: the source job's watermark, which is at most the clock.
        put_signed(out, self.clock_ms);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<RuleMark, CodecError> {
        let (reported_to, clock_ms, _) = (reader.signed()?, reader.signed()?, reader.signed()?);
        Ok(RuleMark {
            reported_to,
            clock_ms,
            awaits_producers: false,
        })
    }
}

/// The floor (the time up to which results are final) that combine applied to a batch's records.
#[derive(Clone, Copy, Debug)]
pub struct FloorMark {
    pub floor: i64,
    pub clock_ms: i64,
}

impl FloorMark {
    pub fn encode(self, out: &mut Vec<u8>) {
        put_signed(out, self.floor);
        put_signed(out, self.clock_ms);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<FloorMark, CodecError> {
        Ok(FloorMark {
            floor: reader.signed()?,
            clock_ms: reader.signed()?,
        })
    }
}

/// The marks that all batches of one flush share.
#[derive(Debug)]
pub struct Flush {
    /// Two batches have the same id only if their offset ranges also end at the same offsets.
    pub id: u64,
    /// The watermarks at which the out-of-order events of the flush's batches arrived. Every
    /// partition emits results at each of these watermarks.
    pub classified_at: Vec<i64>,
}

impl Flush {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_flush_id(out, self.id);
        put_unsigned(out, self.classified_at.len() as u64);
        self.classified_at
            .iter()
            .for_each(|it| put_signed(out, *it));
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Flush, CodecError> {
        let id = read_flush_id(reader)?;
        let classified_at = (0..reader.count()?).map(|_| reader.signed());
        Ok(Flush {
            id,
            classified_at: classified_at.collect::<Result<_, _>>()?,
        })
    }
}

pub fn put_flush_id(out: &mut Vec<u8>, id: u64) {
    out.extend_from_slice(&id.to_be_bytes());
}

pub fn read_flush_id(reader: &mut Reader<'_>) -> Result<u64, CodecError> {
    let bytes = reader.exact(size_of::<u64>())?.iter();
    Ok(bytes.fold(0, |id, byte| id << 8 | u64::from(*byte)))
}
