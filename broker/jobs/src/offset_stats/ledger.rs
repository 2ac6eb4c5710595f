//! The ledger of a merge task: the sum of the offset counts of the batches that it has accepted.
//!
//! Like the task's state, it is derived from the internal log alone and is part of each checkpoint.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_aggregates::incomplete::{Incomplete, Loss};
use streamgauge_aggregates::partial::SourceRecord;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_stream::combine::broadcast::TableSummary;
use streamgauge_stream::combine::offset_counts::{OffsetCounts, SourceCounts};
use streamgauge_stream::combine::{BadRecord, SourceRange};
use streamgauge_stream::merge::{Dropped, Outputs};

use super::{Losses, RecentCounts, count_reason};

/// How far ahead missed records mark windows as incomplete. Without this bound, one missed record
/// would mark all future windows of a job without `max_ahead`.
const MARKED_AHEAD_MS_MAX: i64 = 3_600_000;

/// The offset counts of one merge task, by source partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger(pub(super) BTreeMap<i32, Entry>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    pub to_offset: i64,
    /// The counts of all records up to `to_offset`, not only of this internal partition's share.
    #[serde(rename = "tally")]
    pub source_counts: SourceCounts,
    /// The records that this internal partition found late, and those it could not evaluate.
    pub late: u64,
    pub failed: u64,
}

impl Ledger {
    /// The [`SourceCounts::current_at_ms`] of each source partition that has one.
    pub fn current_at_ms(&self) -> Vec<(i32, i64)> {
        let times = self
            .0
            .iter()
            .map(|(source, it)| (*source, it.source_counts.current_at_ms));
        times.filter(|(_, at_ms)| *at_ms > 0).collect()
    }

    /// The greatest [`SourceCounts::newest_ms`].
    pub fn newest_ms(&self) -> Option<i64> {
        self.0
            .values()
            .filter_map(|it| it.source_counts.newest_ms)
            .max()
    }

    /// The [`SourceCounts::newest_ms`] of each source partition, minus the furthest that a record
    /// was ahead of the clock. So the watermark's cap at the clock is never below this time.
    pub fn newest_by_source(&self) -> Vec<(i32, i64)> {
        let newest = |(source, it): (&i32, &Entry)| {
            let ahead_ms = it.source_counts.disorder.ahead.map_or(0, |it| it.by_ms);
            Some((
                *source,
                it.source_counts.newest_ms?.saturating_sub(ahead_ms),
            ))
        };
        self.0.iter().filter_map(newest).collect()
    }

    /// The offset up to which a source partition was read, and the counts of those records.
    pub fn read_of(&self, source: i32) -> Option<(i64, SourceCounts)> {
        self.0
            .get(&source)
            .map(|it| (it.to_offset, it.source_counts))
    }

    /// The [`SourceCounts::table`] of each source partition that has one.
    pub fn tables(&self) -> Vec<(i32, TableSummary)> {
        let summary = |(source, it): (&i32, &Entry)| Some((*source, it.source_counts.table?));
        self.0.iter().filter_map(summary).collect()
    }

    /// The sum of the applied offsets of all source partitions; see `Merger::source_position`.
    pub(super) fn position(&self) -> u64 {
        let offsets = self.0.values().map(|entry| distance(0, entry.to_offset));
        offsets.fold(0, u64::saturating_add)
    }

    pub(super) fn missed(&self) -> u64 {
        let counts = self
            .0
            .values()
            .map(|entry| entry.source_counts.missed.total());
        counts.fold(0, u64::saturating_add)
    }
}

/// Adds each batch to the ledger once the batch has produced all its outputs.
pub struct LedgerWriter {
    ledger: Ledger,
    pub losses: Losses,
    batch: Option<Batch>,
    /// The merger's count of filtered results when it was last added to `losses`.
    filtered_results: u64,
    has_changed: bool,
}

struct Batch {
    /// The batch's counts from combine. `None` if an earlier release wrote the batch.
    offset_counts: Option<OffsetCounts>,
    /// The late and failed records, by source partition and offset. A record with several rows
    /// counts once.
    troubles: BTreeMap<(i32, i64), Trouble>,
    /// The event time ranges in which an unknown number of records were lost.
    lost: Incomplete,
    /// The windows after this time were open before the batch.
    late_at_ms: i64,
}

#[derive(Clone, Copy, PartialEq)]
enum Trouble {
    Late,
    Failed,
    /// See [`OffsetCounts::counted`].
    Counted,
}

impl LedgerWriter {
    /// Resumes a restored ledger. The first [`LedgerWriter::finish`] adds any offsets that the
    /// restored state has and the ledger lacks, as with a checkpoint of an earlier release.
    pub fn new(ledger: Ledger) -> LedgerWriter {
        let mut ledger_writer = LedgerWriter {
            ledger,
            batch: None,
            filtered_results: 0,
            losses: Losses::default(),
            has_changed: true,
        };
        ledger_writer.begin(None, i64::MIN);
        ledger_writer
    }

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The ledger, if it has changed since the last call.
    pub fn take_change(&mut self) -> Option<Ledger> {
        std::mem::take(&mut self.has_changed).then(|| self.ledger.clone())
    }

    /// Begins a batch that merge has accepted.
    pub fn begin(&mut self, offset_counts: Option<OffsetCounts>, late_at_ms: i64) {
        let counted = offset_counts
            .iter()
            .flat_map(|offset_counts| &offset_counts.counted);
        let troubles = counted.map(|place| (*place, Trouble::Counted)).collect();
        self.batch = Some(Batch {
            offset_counts,
            troubles,
            lost: Incomplete::default(),
            late_at_ms,
        });
    }

    pub fn note(&mut self, plan: &Plan, outputs: &Outputs) {
        let Some(batch) = self.batch.as_mut().filter(|it| it.offset_counts.is_some()) else {
            return;
        };
        // Returns false if an earlier row of the record has been counted.
        let mut note = |record: &SourceRecord, trouble| {
            let place = (record.source_partition, record.offset);
            let is_first = !batch.troubles.contains_key(&place);
            batch.troubles.entry(place).or_insert(trouble);
            is_first
        };
        for late in &outputs.late {
            note(&late.record, Trouble::Late);
            self.losses
                .meter()
                .add_late(plan, late.record.source_partition, late.event_time);
            if let Some(offset_counts) = &mut batch.offset_counts {
                let source_counts = offset_counts.by_source.entry(late.record.source_partition);
                (source_counts.or_default().disorder).note_late(late.event_time, late.watermark);
            }
        }
        for dead in outputs.dead_letters.iter().filter(|it| it.is_from_merge) {
            let (reason, record) = (&dead.letter.reason, &dead.letter.record);
            // A window's result has no source record (its offset is negative), so always count it.
            if note(record, Trouble::Failed) || record.offset < 0 {
                let latest = (&BadRecord::from(record)).into();
                count_reason(&mut self.losses.reasons, reason, 1, latest);
            }
            batch.lost.add_instant(Loss::Unreadable, record.timestamp);
        }
    }

    /// Records the number of results that the merger has filtered since it was restored.
    pub fn note_filtered_results(&mut self, count: u64) {
        let before = std::mem::replace(&mut self.filtered_results, count);
        self.losses.filtered.results += count.saturating_sub(before);
    }

    /// Adds the losses of the batch that was written at `at_ms`. Call [`LedgerWriter::finish`]
    /// next.
    pub fn enter_losses(&mut self, plan: &Plan, dropped: &Dropped, watermark_ms: i64, at_ms: i64) {
        let Some(Batch {
            offset_counts: Some(offset_counts),
            troubles,
            lost,
            late_at_ms,
        }) = &mut self.batch
        else {
            return;
        };
        self.losses.filtered.skipped += offset_counts.skipped;
        for (reason, bad) in &offset_counts.reasons {
            let latest = (&bad.latest).into();
            count_reason(&mut self.losses.reasons, reason, bad.count, latest);
        }
        lost.add_all(&dropped.times);
        for (source, source_counts) in offset_counts
            .by_source
            .iter()
            .filter(|(_, it)| it.missed.total() > 0)
        {
            // The times of missed records lie between their neighbours', within the known disorder.
            let before = self
                .ledger
                .0
                .get(source)
                .map(|it| it.source_counts)
                .unwrap_or_default();
            let disorder_ms = before
                .disorder
                .behind_ms
                .max(source_counts.disorder.behind_ms);
            let from_ms = before
                .newest_ms
                .map_or(0, |it| it.saturating_sub(disorder_ms));
            let next_ms = source_counts
                .newest_ms
                .filter(|it| Some(*it) > before.newest_ms);
            lost.add(
                Loss::Missed,
                from_ms,
                next_ms.unwrap_or(at_ms).saturating_add(disorder_ms + 1),
            );
            // The event times of missed records are unknown, so any window that was open may lack
            // one.
            if !plan.writes_table() && !plan.event_time.follows_clock() {
                let to_ms = at_ms.saturating_add(plan.max_ahead_ms.min(MARKED_AHEAD_MS_MAX));
                lost.add(Loss::Indirect, late_at_ms.saturating_add(1).max(0), to_ms);
            }
        }
        let meter = self.losses.meter();
        meter.add_offset_counts(plan, offset_counts);
        meter.add_unmeasured(plan, lost);
        if let Some(windows) = meter.finish(plan, watermark_ms) {
            self.losses.windows = windows;
        }
        self.losses.dropped += dropped.count;
        self.losses.session_ms = self.losses.session_ms.max(dropped.session_ms);
        let troubled = |kind| troubles.values().filter(|it| **it == kind).count() as u64;
        let sum =
            |count: fn(&SourceCounts) -> u64| offset_counts.by_source.values().map(count).sum();
        let records: u64 = sum(|it| it.unreadable);
        let (rows, invalid) = offset_counts.unreadable_rows().unwrap_or((records, 0));
        let tables = offset_counts
            .by_source
            .iter()
            .filter(|it| plan.is_table(*it.0));
        let rows = rows + tables.map(|it| it.1.unreadable).sum::<u64>();
        let counts = RecentCounts {
            records: sum(|it| it.sent),
            late: troubled(Trouble::Late) + dropped.count,
            failed: troubled(Trouble::Failed),
            filtered: sum(|it| it.filtered),
            unreadable: rows.min(records),
            invalid: invalid.min(records),
        };
        if counts != RecentCounts::default() {
            self.losses.count(counts, at_ms);
        }
    }

    /// Ends the current batch, if any. `offset_ranges` are the merger's after that batch.
    pub fn finish(
        &mut self,
        offset_ranges: impl Iterator<Item = (i32, SourceRange)>,
        start_offset: impl Fn(i32) -> i64,
    ) {
        let Some(Batch {
            offset_counts,
            troubles,
            ..
        }) = self.batch.take()
        else {
            return;
        };
        let mut offset_ranges = offset_ranges.peekable();
        if offset_ranges.peek().is_none() {
            // A later stage has no offset ranges, so add entries for its late or unreadable
            // records.
            for (source, _) in troubles.keys().filter(|(source, _)| *source >= 0) {
                self.ledger.0.entry(*source).or_default();
            }
            for (source, source_counts) in offset_counts.iter().flat_map(|it| &it.by_source) {
                self.ledger
                    .0
                    .entry(*source)
                    .or_default()
                    .source_counts
                    .add(source_counts);
            }
        }
        for (source, offset_range) in offset_ranges {
            let entry = self.ledger.0.entry(source).or_insert_with(|| Entry {
                to_offset: start_offset(source),
                ..Entry::default()
            });
            match &offset_counts {
                Some(offset_counts) => {
                    if let Some(source_counts) = offset_counts.by_source.get(&source) {
                        entry.source_counts.add(source_counts);
                    }
                }
                None => {
                    entry.source_counts.uncounted +=
                        distance(entry.to_offset, offset_range.to_offset)
                }
            }
            entry.to_offset = offset_range.to_offset;
        }
        for ((source, _), trouble) in troubles {
            // There may be no entry, since an oversized result may have no source record.
            match (self.ledger.0.get_mut(&source), trouble) {
                (Some(entry), Trouble::Late) => entry.late += 1,
                (Some(entry), Trouble::Failed) => entry.failed += 1,
                (None, _) | (_, Trouble::Counted) => {}
            }
        }
        self.has_changed = true;
    }
}

/// The number of offsets in `from..to`.
pub(super) fn distance(from: i64, to: i64) -> u64 {
    to.saturating_sub(from).max(0).unsigned_abs()
}

#[cfg(test)]
mod tests {
    use streamgauge_aggregates::watermark::SourceWatermark;

    use super::*;

    #[test]
    fn offsets_that_an_earlier_release_has_read_are_uncounted() {
        let offset_ranges = |to_offset| {
            let offset_range = SourceRange {
                leader_epoch: 0,
                to_offset,
                state: SourceWatermark::NEW,
                combiner_id: 0,
            };
            [(0, offset_range)].into_iter()
        };
        let mut writer = LedgerWriter::new(Ledger::default());
        writer.finish(offset_ranges(30), |_| 10);
        writer.begin(Some(OffsetCounts::default()), i64::MIN);
        writer.finish(offset_ranges(35), |_| 10);
        writer.begin(None, i64::MIN);
        writer.finish(offset_ranges(37), |_| 10);
        let entry = writer.ledger().0[&0];
        assert_eq!((entry.to_offset, entry.source_counts.uncounted), (37, 22));
    }
}
