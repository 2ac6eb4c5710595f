//! Keeps the [offset counts](super::offset_counts) of a combiner.
//!
//! Most records are counted in bulk, from the differences of the fold's counters. Only a record
//! with several rows, or one that some internal partition already has, is counted individually.

use std::ops::Range;

use streamgauge_aggregates::pane_counts::{PaneCount, PaneCounter};
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::observed::Place;
use streamgauge_physical_plan::plan::Plan;

use super::offset_counts::{Cause, Missed, OffsetCounts, SourceCounts};
use super::{Combiner, Internal};

#[derive(Debug, Default)]
pub(super) struct Counting {
    unreadable: u64,
    pub panes: PaneCounter,
    /// The number of records that this pre-aggregator has left to the job's combiner.
    pub left_over: u64,
    /// The least `Fold::earliest_ms` so far.
    pub earliest_ms: Option<i64>,
    /// The counter values that are already accounted for: added to offset counts, or excluded.
    settled: Counts,
    /// The number of skipped records already added to offset counts.
    skipped: u64,
    /// Set while the rows of a multi-row record are being folded.
    rows: Option<Rows>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    all: u64,
    filtered: u64,
    unreadable: u64,
}

#[derive(Debug)]
struct Rows {
    before: Counts,
    /// The problem of the first unreadable or possibly late row. It classifies the whole record.
    trouble: Option<Trouble>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trouble {
    Unreadable,
    /// This internal partition decides whether the row is late.
    MayBeLate(i32),
}

/// The windows whose panes are used to count a job's records. `None` for sessions, which have no
/// fixed panes.
pub(crate) fn counted_windows(job: &Plan) -> Option<WindowAssigner> {
    let windows = match job.tree.as_ref() {
        Some(tree) => tree.outermost_windows()?.clone(),
        None => job.windows(),
    };
    (!matches!(windows, WindowAssigner::Session(_))).then_some(windows)
}

impl Counting {
    pub fn new(job: &Plan) -> Counting {
        Counting {
            panes: PaneCounter::new(counted_windows(job)),
            ..Counting::default()
        }
    }

    /// The number of rows that were unreadable, or left to the job's combiner.
    pub fn set_aside(&self) -> u64 {
        self.unreadable + self.left_over
    }
}

impl Counts {
    fn minus(self, other: Counts) -> Counts {
        Counts {
            all: self.all - other.all,
            filtered: self.filtered - other.filtered,
            unreadable: self.unreadable - other.unreadable,
        }
    }
}

impl Internal {
    /// The end of the offsets of `source` that have been sent to this internal partition.
    fn covered_to(&self, source: i32) -> i64 {
        self.sent
            .get(&source)
            .map_or(0, |offset_range| offset_range.to_offset)
    }
}

impl Combiner {
    /// The offset counts of the last batch that was flushed for an internal partition.
    pub fn flushed_offset_counts(&self, internal_partition: i32) -> Option<&OffsetCounts> {
        let internal = self
            .internals
            .get(usize::try_from(internal_partition).ok()?)?;
        Some(&internal.flushed_offset_counts)
    }

    /// For each internal partition, the offset up to which its batches cover a source partition.
    pub fn sent_offsets(&self, source_partition: i32) -> Vec<i64> {
        let internals = self.internals.iter();
        Vec::from_iter(internals.map(|internal| internal.covered_to(source_partition)))
    }

    /// Sets the upcoming offset ranges, in ascending order, whose records no longer exist. They are
    /// counted as missed once the combiner passes them. Replaces the ranges of an earlier call.
    pub fn expect_missed(&mut self, source_partition: i32, mut missed: Vec<(Range<i64>, Cause)>) {
        let Some(source) = self.sources.get_mut(&source_partition) else {
            return;
        };
        count_missed(source_partition, source, &mut self.internals);
        for (offsets, _) in &mut missed {
            offsets.start = offsets.start.max(source.next_offset);
        }
        source.missed_ahead = missed;
    }

    /// Sets [`SourceCounts::current_at_ms`], which is sent even if the partition has no new
    /// records.
    pub fn note_current(&mut self, source_partition: i32, at_ms: i64) {
        if let Some(source) = self.sources.get_mut(&source_partition) {
            source.source_counts.current_at_ms = at_ms;
        }
    }

    /// Adds the counts since the last flush to each internal partition's next batch.
    pub(super) fn distribute_offset_counts(&mut self) {
        self.distribute_panes(|_| true);
        let skipped = self.counters.observed.skipped;
        let before = std::mem::replace(&mut self.counting.skipped, skipped);
        if let Some(first) = self.internals.first_mut() {
            first.offset_counts.skipped += skipped.saturating_sub(before);
        }
        for (partition, source) in &mut self.sources {
            count_missed(*partition, source, &mut self.internals);
            // Disorder statistics alone do not justify a batch, so they wait for other counts.
            let uncounted = SourceCounts {
                disorder: source.source_counts.disorder,
                ..SourceCounts::default()
            };
            if source.source_counts != uncounted {
                let mut source_counts = std::mem::take(&mut source.source_counts);
                // A pre-aggregate does not report its newest time, so derive that from its
                // watermark and its record that is furthest ahead.
                let by_watermark = source
                    .own_watermark()
                    .saturating_add(self.job.max_out_of_orderness_ms + 1);
                let ahead_ms = source_counts.disorder.ahead.map(|it| it.event_time_ms);
                source_counts.newest_ms = Some(by_watermark.max(source.newest_ms))
                    .max(ahead_ms)
                    .filter(|it| *it > i64::MIN / 2);
                let place = Place::Input(split_source(*partition).0);
                let passage = self.counters.observed.passages.entry(place).or_default();
                passage.kept += source_counts.sent;
                passage.left_out += source_counts.filtered;
                for internal in &mut self.internals {
                    internal.offset_counts.add(*partition, &source_counts);
                }
            }
        }
    }

    /// Adds the per-pane counts to the internal partitions selected by `lacks_records`. Only the
    /// first partition gets the losses, since the job's leader sums them over all partitions.
    pub(super) fn distribute_panes(&mut self, lacks_records: impl Fn(&Internal) -> bool) {
        let mut counts = std::mem::take(self.counting.panes.counts());

        for internal in &mut self.internals {
            if lacks_records(internal) {
                internal
                    .offset_counts
                    .panes
                    .get_or_insert_default()
                    .add_all(&counts);
            }
            for count in counts.by_pane.values_mut() {
                *count = PaneCount {
                    unreadable: None,
                    unparsed: 0,
                    ..*count
                };
            }
        }
    }

    fn counts(&self) -> Counts {
        Counts {
            all: self.counters.records_in - self.counting.left_over,
            filtered: self.counters.filtered,
            unreadable: self.counting.unreadable,
        }
    }

    /// Returns the counts of the records folded since the last call.
    pub fn settle(&mut self) -> SourceCounts {
        let now = self.counts();
        let new = now.minus(std::mem::replace(&mut self.counting.settled, now));
        SourceCounts {
            sent: new.all - new.filtered - new.unreadable,
            filtered: new.filtered,
            unreadable: new.unreadable,
            ..SourceCounts::default()
        }
    }

    /// Counts the record just folded, but only for the internal partitions that do not have it yet.
    #[cold]
    pub(super) fn count_covered(&mut self, source: i32, offset: i64) {
        let source_counts = self.settle();
        self.distribute_panes(|internal| offset >= internal.covered_to(source));
        for internal in &mut self.internals {
            if offset >= internal.covered_to(source) {
                internal.offset_counts.add(source, &source_counts);
            }
        }
    }

    /// Counts an unreadable row. Returns false if an earlier row of its record already had a
    /// problem.
    pub(super) fn count_unreadable(&mut self) -> bool {
        self.counting.unreadable += 1;
        let Some(rows) = &mut self.counting.rows else {
            return true;
        };
        let is_first = rows.trouble.is_none();
        rows.trouble.get_or_insert(Trouble::Unreadable);
        is_first
    }

    /// Counts a possibly late row, which is sent to `partition` without pre-aggregation.
    pub(super) fn count_late_candidate(&mut self, source: i32, offset: i64, partition: i32) {
        self.counters.late_candidates += 1;
        let trouble = Trouble::MayBeLate(partition);
        if let Some(rows) = &mut self.counting.rows
            && *rows.trouble.get_or_insert(trouble) != trouble
            && let Some(internal) = self.internals.get_mut(partition as usize)
            && internal.offset_counts.counted.last() != Some(&(source, offset))
        {
            internal.offset_counts.counted.push((source, offset));
        }
    }

    pub(super) fn begin_rows(&mut self) {
        self.counting.rows = Some(Rows {
            before: self.counts(),
            trouble: None,
        });
    }

    /// Makes the rows since [`Combiner::begin_rows`] count as one record.
    pub(super) fn end_rows(&mut self) {
        let Some(Rows { before, trouble }) = self.counting.rows.take() else {
            return;
        };
        let rows = self.counts().minus(before);
        let surplus = rows.minus(Counts {
            all: rows.all.min(1),
            filtered: u64::from(rows.all > 0 && rows.filtered == rows.all),
            unreadable: u64::from(trouble == Some(Trouble::Unreadable)),
        });
        let settled = &mut self.counting.settled;
        settled.all += surplus.all;
        settled.filtered += surplus.filtered;
        settled.unreadable += surplus.unreadable;
    }
}

/// Adds the missed offsets that the combiner has passed to the offset counts.
fn count_missed(partition: i32, source: &mut super::Source, internals: &mut [Internal]) {
    let next_offset = source.next_offset;
    source.missed_ahead.retain_mut(|(offsets, cause)| {
        let to = offsets.end.min(next_offset);
        for internal in internals.iter_mut() {
            let from = offsets.start.max(internal.covered_to(partition));
            if from < to {
                let source_counts = SourceCounts {
                    missed: Missed::new(*cause, to.abs_diff(from)),
                    missed_to: to,
                    ..SourceCounts::default()
                };
                internal.offset_counts.add(partition, &source_counts);
            }
        }
        offsets.start = offsets.start.max(to);
        !offsets.is_empty()
    });
}
