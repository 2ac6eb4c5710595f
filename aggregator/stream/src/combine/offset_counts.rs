//! Counts the outcome of each source offset that a batch of partials covers.
//!
//! The counts are stored with their batch, and take effect only if merge accepts it. So each
//! internal partition counts each offset once, however often combine reads it. A covered offset
//! that is not counted anywhere holds no record.
//!
//! ```text
//! counts    count, each: source signed32 | sent, filtered, unreadable, uncounted unsigned
//!             | missed, by cause: 4 times unsigned | missed to signed | current at signed
//!           | counted records: count, each: source signed32 | offset signed
//!           | for each source: its disorder
//!           | for each source: has the summary of a table u8, the summary
//!           | for each source: has a newest time u8, that time signed
//!           | the times of unreadable records | the counts by pane
//!           | reasons: count, each: text bytes | records unsigned | the latest: source signed32
//!             | offset, timestamp signed | value bytes | its whole length + 1, or 0, unsigned
//!           | skipped unsigned
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_aggregates::incomplete::Incomplete;
use streamgauge_aggregates::pane_counts::{PaneCount, PaneCounts};
use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned,
};

use super::broadcast::TableSummary;
use super::counters::{BadRecord, BadRecords, ByReason};

pub use streamgauge_aggregates::disorder::{Disorder, RecordAhead};

/// The offset counts of one batch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OffsetCounts {
    pub by_source: BTreeMap<i32, SourceCounts>,
    /// Records with several rows, by source partition and offset, that merge must not count as
    /// late, because an earlier row of the record has been counted already.
    pub counted: Vec<(i32, i64)>,
    /// The event times of unreadable records, and of revisions that the job treats as new rows.
    pub lost: Incomplete,
    /// Record counts by pane; `None` in batches of earlier releases. Only the first internal
    /// partition gets the losses.
    pub panes: Option<PaneCounts>,
    /// The unreadable records, by reason. Only the first internal partition gets them.
    pub reasons: ByReason,
    /// The number of filtered records that are headers, blank or without a time. Only the first
    /// internal partition gets it.
    pub skipped: u64,
}

impl OffsetCounts {
    /// The start of the first pane with a readable record, filtered or not.
    pub fn first_time_ms(&self) -> Option<i64> {
        let mut panes = self.panes.iter().flat_map(|it| &it.by_pane);
        let first = panes
            .find(|(_, it)| it.filtered > 0 || it.records > it.unreadable.map_or(0, |it| it.count));
        first.map(|((start, _), _)| *start)
    }

    /// The number of unreadable rows, excluding tombstones, and how many of them passed the filter.
    pub fn unreadable_rows(&self) -> Option<(u64, u64)> {
        let panes = self.panes.as_ref().filter(|it| !it.has_overflowed)?;
        let mut total = PaneCount::default();
        panes.by_pane.values().for_each(|it| total.add(it));
        let count = total.unreadable.map_or(0, |it| it.count);
        Some((count, count.saturating_sub(total.unparsed)))
    }
}

/// The record counts of an offset range of one source partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceCounts {
    /// Records sent to merge, which may still find them late or unreadable.
    pub sent: u64,
    pub filtered: u64,
    pub unreadable: u64,
    /// The number of offsets read by a broker of an earlier release, which kept no counts.
    pub uncounted: u64,
    pub missed: Missed,
    /// The offset after the last missed one.
    pub missed_to: i64,
    /// The latest time at which these offsets were the end of the partition; 0 if unknown.
    pub current_at_ms: i64,
    pub disorder: Disorder,
    /// The latest event time read so far. The watermark may be on either side of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest_ms: Option<i64>,
    /// For a lookup table, in its first partition only: the latest summary of the whole table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table: Option<TableSummary>,
}

/// The number of offsets whose records were deleted before the job read them, by [`Cause`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missed([u64; 4]);

/// Why records were missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Retention or DeleteRecords.
    Deleted,
    /// Compaction of a source from which the job needs every record.
    Compacted,
    /// Compaction of a changelog that may have removed unread tombstones.
    Tombstones,
    /// The source cluster of a link deleted the records before they were mirrored.
    NotMirrored,
}

impl Missed {
    /// The causes in the order in which their counts are stored.
    const CAUSES: [Cause; 4] = [
        Cause::Deleted,
        Cause::Compacted,
        Cause::Tombstones,
        Cause::NotMirrored,
    ];

    pub fn new(cause: Cause, count: u64) -> Missed {
        Missed(Missed::CAUSES.map(|it| if it == cause { count } else { 0 }))
    }

    pub fn of(self, cause: Cause) -> u64 {
        let mut counts = Missed::CAUSES.into_iter().zip(self.0);
        counts
            .find(|(it, _)| *it == cause)
            .map_or(0, |(_, count)| count)
    }

    pub fn total(self) -> u64 {
        self.0.into_iter().fold(0, u64::saturating_add)
    }

    #[must_use]
    pub fn plus(self, other: Missed) -> Missed {
        Missed(std::array::from_fn(|at| {
            self.0[at].saturating_add(other.0[at])
        }))
    }

    #[must_use]
    pub fn minus(self, other: Missed) -> Missed {
        Missed(std::array::from_fn(|at| {
            self.0[at].saturating_sub(other.0[at])
        }))
    }

    /// These counts, capped to a total of `left`.
    #[must_use]
    pub fn at_most(self, mut left: u64) -> Missed {
        Missed(self.0.map(|count| {
            let kept = count.min(left);
            left -= kept;
            kept
        }))
    }

    /// The counts with their causes, as text for users.
    pub fn text(self) -> String {
        let counts = Missed::CAUSES.into_iter().zip(self.0);
        let parts = counts.filter(|(_, count)| *count > 0).map(|(cause, count)| {
            let how = match cause {
                Cause::Deleted => "deleted by retention or DeleteRecords",
                Cause::Compacted => "removed by compaction",
                Cause::Tombstones => {
                    "compacted while the job was more than delete.retention.ms behind, so deleted \
                     rows may still count"
                }
                Cause::NotMirrored => "deleted on the link's source before they were mirrored",
            };
            format!("{count} {how}")
        });
        Vec::from_iter(parts).join(", ")
    }
}

impl SourceCounts {
    pub fn add(&mut self, other: &SourceCounts) {
        self.sent = self.sent.saturating_add(other.sent);
        self.filtered = self.filtered.saturating_add(other.filtered);
        self.unreadable = self.unreadable.saturating_add(other.unreadable);
        self.uncounted = self.uncounted.saturating_add(other.uncounted);
        self.missed = self.missed.plus(other.missed);
        self.missed_to = self.missed_to.max(other.missed_to);
        self.current_at_ms = self.current_at_ms.max(other.current_at_ms);
        self.disorder.add(&other.disorder);
        self.newest_ms = self.newest_ms.max(other.newest_ms);
        self.table = other.table.or(self.table);
    }
}

impl OffsetCounts {
    pub fn add(&mut self, source: i32, source_counts: &SourceCounts) {
        self.by_source.entry(source).or_default().add(source_counts);
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_unsigned(&mut out, self.by_source.len() as u64);
        for (source, source_counts) in &self.by_source {
            put_signed(&mut out, (*source).into());
            let counts = [
                source_counts.sent,
                source_counts.filtered,
                source_counts.unreadable,
                source_counts.uncounted,
            ];
            for count in counts.into_iter().chain(source_counts.missed.0) {
                put_unsigned(&mut out, count);
            }
            put_signed(&mut out, source_counts.missed_to);
            put_signed(&mut out, source_counts.current_at_ms);
        }
        put_unsigned(&mut out, self.counted.len() as u64);
        for (source, offset) in &self.counted {
            put_signed(&mut out, (*source).into());
            put_signed(&mut out, *offset);
        }
        for source_counts in self.by_source.values() {
            source_counts.disorder.encode(&mut out);
        }
        for source_counts in self.by_source.values() {
            put_bool(&mut out, source_counts.table.is_some());
            source_counts
                .table
                .iter()
                .for_each(|table| table.encode(&mut out));
        }
        for source_counts in self.by_source.values() {
            put_bool(&mut out, source_counts.newest_ms.is_some());
            source_counts
                .newest_ms
                .iter()
                .for_each(|it| put_signed(&mut out, *it));
        }
        if !self.lost.is_empty() || self.panes.is_some() {
            self.lost.encode(&mut out);
        }
        self.panes.iter().for_each(|it| it.encode(&mut out));
        if self.panes.is_some() && (!self.reasons.is_empty() || self.skipped > 0) {
            put_unsigned(&mut out, self.reasons.len() as u64);
            for (reason, BadRecords { count, latest }) in &self.reasons {
                put_bytes(&mut out, reason.as_bytes());
                put_unsigned(&mut out, *count);
                put_signed(&mut out, latest.source_partition.into());
                put_signed(&mut out, latest.offset);
                put_signed(&mut out, latest.timestamp);
                put_bytes(&mut out, &latest.value);
                put_unsigned(&mut out, latest.value_bytes.map_or(0, |it| it as u64 + 1));
            }
            put_unsigned(&mut out, self.skipped);
        }
        out
    }

    /// Ignores trailing bytes, so that a later release can append fields.
    pub fn decode(bytes: &[u8]) -> Result<OffsetCounts, CodecError> {
        let (mut reader, mut offset_counts) =
            (Reader::new("tallies", bytes), OffsetCounts::default());
        for _ in 0..reader.count()? {
            let source = reader.signed32()?;
            let mut source_counts = SourceCounts {
                sent: reader.unsigned()?,
                filtered: reader.unsigned()?,
                unreadable: reader.unsigned()?,
                uncounted: reader.unsigned()?,
                ..SourceCounts::default()
            };
            for count in &mut source_counts.missed.0 {
                *count = reader.unsigned()?;
            }
            (source_counts.missed_to, source_counts.current_at_ms) =
                (reader.signed()?, reader.signed()?);
            offset_counts.add(source, &source_counts);
        }
        for _ in 0..reader.count()? {
            offset_counts
                .counted
                .push((reader.signed32()?, reader.signed()?));
        }
        for source_counts in offset_counts.by_source.values_mut() {
            if !reader.is_empty() {
                source_counts.disorder = Disorder::decode(&mut reader)?;
            }
        }
        for source_counts in offset_counts.by_source.values_mut() {
            if !reader.is_empty() && reader.bool()? {
                source_counts.table = Some(TableSummary::decode(&mut reader)?);
            }
        }
        for source_counts in offset_counts.by_source.values_mut() {
            if !reader.is_empty() && reader.bool()? {
                source_counts.newest_ms = Some(reader.signed()?);
            }
        }
        if !reader.is_empty() {
            offset_counts.lost = Incomplete::decode(&mut reader)?;
        }
        if !reader.is_empty() {
            offset_counts.panes = Some(PaneCounts::decode(&mut reader)?);
        }
        let reasons = if reader.is_empty() {
            0
        } else {
            reader.count()?
        };
        for _ in 0..reasons {
            let (reason, count) = (reader.text()?.to_owned(), reader.unsigned()?);
            let latest = BadRecord {
                source_partition: reader.signed32()?,
                offset: reader.signed()?,
                timestamp: reader.signed()?,
                value: reader.bytes()?.to_vec(),
                value_bytes: (reader.unsigned32()? as usize).checked_sub(1),
            };
            (offset_counts.reasons).insert(reason.into(), BadRecords { count, latest });
        }
        if !reader.is_empty() {
            offset_counts.skipped = reader.unsigned()?;
        }
        Ok(offset_counts)
    }
}
