//! Marks results as incomplete when this job treats an upstream job's revisions as new rows.
//!
//! A revision has the same key and timestamp as an earlier result. Merge itself marks only the
//! revisions that are behind the watermark.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use streamgauge_aggregates::incomplete::Loss;
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_protocol::batch::{BatchRecords, RecordRef};

use super::Combiner;

/// The maximum number of results remembered per source partition.
const RESULTS_MAX: usize = 1 << 14;

/// The most recent upstream results read from a source partition, kept to detect revisions.
#[derive(Debug)]
pub(super) struct SeenResults {
    /// The timestamp and the key hash of each remembered result.
    latest: BTreeSet<(i64, u64)>,
    /// Results up to this timestamp may be missing: evicted, or read before a restart.
    unknown_to_ms: i64,
    /// The maximum by which a result's event time precedes its timestamp.
    lag_ms: i64,
}

impl SeenResults {
    /// Remembers a result. Returns the cause for an incompleteness mark if it is, or may be, a
    /// revision.
    fn add(&mut self, record: &RecordRef<'_>) -> Option<Loss> {
        let mut hasher = DefaultHasher::new();
        record.key.hash(&mut hasher);
        if !self.latest.insert((record.timestamp, hasher.finish())) || record.value.is_none() {
            return Some(Loss::Late);
        }
        let is_unknown = record.timestamp <= self.unknown_to_ms;
        if self.latest.len() > RESULTS_MAX
            && let Some((evicted_ms, _)) = self.latest.pop_first()
        {
            self.unknown_to_ms = self.unknown_to_ms.max(evicted_ms);
        }
        is_unknown.then_some(Loss::Indirect)
    }
}

impl Combiner {
    /// Enables revision detection for an assigned partition. `newest_ms` is the latest event time
    /// that was read from it before a restart.
    pub fn mark_revisions(&mut self, partition: i32, lag_ms: i64, newest_ms: Option<i64>) {
        if let Some(source) = self.sources.get_mut(&partition) {
            source.results = Some(SeenResults {
                latest: BTreeSet::new(),
                unknown_to_ms: newest_ms.map_or(WATERMARK_MIN, |it| it.saturating_add(lag_ms)),
                lag_ms,
            });
        }
    }

    /// Checks the records folded up to `to_offset` for revisions, and marks their times as
    /// incomplete. Call this before the source's `next_offset` is advanced.
    pub(super) fn note_results(&mut self, partition: i32, records: &BatchRecords, to_offset: i64) {
        if let Some(source) = self.sources.get_mut(&partition)
            && let Some(results) = &mut source.results
            && let Some(first) = self.internals.first_mut()
        {
            let records = records.iter().map_while(Result::ok);
            for record in records.filter(|it| (source.next_offset..to_offset).contains(&it.offset))
            {
                if let Some(cause) = results.add(&record) {
                    // Mark a range, as the event time may be the window's start, last millisecond
                    // or end.
                    let from_ms = record.timestamp.saturating_sub(results.lag_ms);
                    (first.offset_counts.lost).add(
                        cause,
                        from_ms,
                        record.timestamp.saturating_add(2),
                    );
                }
            }
        }
    }
}
