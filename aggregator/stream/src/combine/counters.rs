//! The counters of a combiner, with examples of the records that it could not read.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use streamgauge_aggregates::partial::SourceRecord;
use streamgauge_physical_plan::observed::{Observed, Place};
use streamgauge_protocol::batch::RecordRef;

/// Counters since this combiner was created. After a restart, records may be counted again, but
/// they never appear twice in the results.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CombinerCounters {
    /// The number of records read. Each element of an unnested list counts as one record.
    pub records_in: u64,
    pub filtered: u64,
    pub late_candidates: u64,
    /// The records that could not be read, by reason.
    pub bad: BTreeMap<Cow<'static, str>, BadRecords>,
    pub rows_out: u64,
    pub observed: Observed,
}

pub type ByReason = BTreeMap<Cow<'static, str>, BadRecords>;

/// The records that could not be read for one reason.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BadRecords {
    pub count: u64,
    /// The most recent record that failed for this reason.
    pub latest: BadRecord,
}

/// An unreadable record, kept as an example for troubleshooting.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BadRecord {
    pub source_partition: i32,
    pub offset: i64,
    /// The record's Kafka timestamp.
    pub timestamp: i64,
    /// The first [`BAD_VALUE_BYTES_MAX`] bytes of the value.
    pub value: Vec<u8>,
    /// The length of the whole value; `None` if the record has no value.
    pub value_bytes: Option<usize>,
}

/// How much of a record's value an example keeps.
pub const BAD_VALUE_BYTES_MAX: usize = 200;

impl BadRecord {
    /// Overwrites this example with `record`, reusing its buffer.
    pub fn replace(&mut self, source_partition: i32, record: &RecordRef<'_>) {
        let value = record.value.unwrap_or_default();
        self.source_partition = source_partition;
        self.offset = record.offset;
        self.timestamp = record.timestamp;
        self.value.clear();
        self.value
            .extend(value.iter().take(BAD_VALUE_BYTES_MAX).copied());
        self.value_bytes = record.value.map(<[u8]>::len);
    }
}

impl From<&SourceRecord> for BadRecord {
    fn from(record: &SourceRecord) -> BadRecord {
        BadRecord {
            source_partition: record.source_partition,
            offset: record.offset,
            timestamp: record.timestamp,
            value: record
                .value
                .iter()
                .flatten()
                .take(BAD_VALUE_BYTES_MAX)
                .copied()
                .collect(),
            value_bytes: record.value.as_ref().map(Bytes::len),
        }
    }
}

/// Up to this many reasons are counted separately; all others share one count.
pub const BAD_REASONS_MAX: usize = 64;

impl CombinerCounters {
    /// The number of rows that WHERE has excluded: filtered records, except those without a row,
    /// plus the rows that a changelog's filter has turned into deletions.
    pub fn left_out_by_where(&self) -> u64 {
        let passages = self.observed.passages.iter();
        let of_changelogs = passages.filter(|(place, _)| matches!(place, Place::Changelog(_)));
        let deleted: u64 = of_changelogs.map(|(_, passage)| passage.left_out).sum();
        self.filtered.saturating_sub(self.observed.skipped) + deleted
    }
}

/// Counts an unreadable record, and returns the reason's example for the caller to overwrite.
pub(super) fn count_bad<'b>(bad: &'b mut ByReason, reason: Cow<'static, str>) -> &'b mut BadRecord {
    let room = bad.len() < BAD_REASONS_MAX || bad.contains_key(&reason);
    let reason = if room { reason } else { "other reasons".into() };
    let records = bad.entry(reason).or_default();
    records.count += 1;
    &mut records.latest
}
