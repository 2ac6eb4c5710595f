//! Turns a merge task's lost records into incomplete-window marks that state the size of the loss.
//!
//! A pane's share of lost records changes with each record, so the meter keeps counts for recent
//! panes. Older panes are *settled* into fixed marks, and a later loss in one has an unknown size.

use serde::{Deserialize, Serialize};
use streamgauge_aggregates::incomplete::{Incomplete, Loss, Overlap};
use streamgauge_aggregates::pane_counts::{
    LostRecords, PANES_MAX, PaneCount, PaneKey, counted_span,
};
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;

use crate::combine::counted_windows;
use crate::combine::offset_counts::OffsetCounts;

/// The number of panes behind the watermark whose counts are kept.
const RECENT_PANES: usize = 64;

/// Measures the lost records of a merge task by pane. It is stored in each checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LossMeter {
    /// The counts of the panes that are not yet settled, sorted by key.
    recent: Vec<(PaneKey, PaneCount)>,
    /// The key of the last pane whose counts were replaced by a fixed mark.
    settled_to: Option<PaneKey>,
    /// The marks of settled panes' windows, and of windows with a loss of unknown size.
    settled: Incomplete,
    #[serde(skip)]
    has_changed: bool,
}

impl LossMeter {
    /// Creates a meter from the marks of a checkpoint that has no meter.
    pub fn new(settled: Incomplete) -> LossMeter {
        LossMeter {
            settled,
            ..LossMeter::default()
        }
    }

    /// Adds the per-pane counts and the lost times that combine has sent with a batch.
    pub fn add_offset_counts(&mut self, plan: &Plan, offset_counts: &OffsetCounts) {
        for (key, count) in offset_counts.panes.iter().flat_map(|it| &it.by_pane) {
            self.add(plan, *key, count);
        }
        // Skip the ranges of unreadable records if the pane counts already include them.
        let has_panes = offset_counts
            .panes
            .as_ref()
            .is_some_and(|it| !it.has_overflowed);
        let mut others = Incomplete::default();
        for range in offset_counts.lost.ranges() {
            if !has_panes || range.cause != Loss::Unreadable {
                others.add(range.cause, range.from, range.to);
            }
        }
        self.add_unmeasured(plan, &others);
    }

    pub fn add_late(&mut self, plan: &Plan, source: i32, time_ms: i64) {
        let span = counted_span(counted_windows(plan).as_ref(), time_ms);
        let late = Some(LostRecords::at(time_ms));
        let count = PaneCount {
            late,
            ..PaneCount::default()
        };
        self.add(plan, (span.start, split_source(source).0), &count);
    }

    /// Marks the windows of these event times as incomplete, with a loss of unknown size.
    pub fn add_unmeasured(&mut self, plan: &Plan, times: &Incomplete) {
        self.has_changed |= !times.is_empty();
        self.settled.add_all(&plan.affected_windows(times));
    }

    fn add(&mut self, plan: &Plan, key: PaneKey, count: &PaneCount) {
        if Some(key) <= self.settled_to {
            let mut times = Incomplete::default();
            count
                .losses()
                .for_each(|it| times.add(it.cause, it.from, it.to));
            return self.add_unmeasured(plan, &times);
        }
        let at = self.recent.partition_point(|(known, _)| *known < key);
        match self.recent.get_mut(at) {
            Some((known, total)) if *known == key => {
                total.add(count);
                self.has_changed |= total.has_losses();
            }
            _ => {
                self.recent.insert(at, (key, *count));
                self.has_changed |= count.has_losses();
            }
        }
    }

    /// Settles old panes at the end of a batch. Returns all marked windows if they have changed.
    pub fn finish(&mut self, plan: &Plan, watermark_ms: i64) -> Option<Incomplete> {
        let behind = self
            .recent
            .partition_point(|((start, _), _)| *start <= watermark_ms);
        let surplus = self.recent.len().saturating_sub(PANES_MAX);
        let old = Vec::from_iter(
            self.recent
                .drain(..behind.saturating_sub(RECENT_PANES).max(surplus)),
        );
        self.settled_to = old.last().map(|(key, _)| *key).or(self.settled_to);
        self.settled.add_all(&windows_of(plan, &old));
        std::mem::take(&mut self.has_changed).then(|| {
            let mut windows = self.settled.clone();
            windows.add_all(&windows_of(plan, &self.recent));
            windows
        })
    }
}

/// Marks the windows that these panes' losses affect. Each gets the size of its worst pane and
/// input.
fn windows_of(plan: &Plan, panes: &[(PaneKey, PaneCount)]) -> Incomplete {
    let mut windows = Incomplete::default();
    for mut range in panes.iter().flat_map(|(_, count)| count.losses()) {
        (range.from, range.to) = plan.affected_span(&range);
        // Omit the size for an upsert source, where one row's revisions would dilute another's
        // loss.
        range.size = range.size.filter(|_| plan.latest.is_none());
        windows.insert(range, Overlap::Worst);
    }
    windows
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::check::compile;
    use streamgauge_common::share::Share;

    use super::*;

    #[test]
    fn old_panes_keep_their_sizes_and_a_later_loss_in_one_has_none() {
        let job = "topic: t\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1s }\n\
                   aggregate: { n: count(*) }";
        let (plan, mut meter) = (compile("t", job).unwrap(), LossMeter::default());
        let count = PaneCount {
            records: 500,
            ..PaneCount::default()
        };
        meter.add_late(&plan, 0, 7_000);
        for start in (0..200).map(|second| second * 1_000) {
            meter.add(&plan, (start, 0), &count);
            meter.finish(&plan, start);
            meter = serde_json::from_value(serde_json::json!(meter)).unwrap();
        }
        assert_eq!(meter.recent.len(), RECENT_PANES);
        for time_ms in [20_000, 190_000, 190_500] {
            meter.add_late(&plan, 0, time_ms);
        }
        let marks = meter.finish(&plan, 199_000).unwrap();
        assert_eq!(
            Vec::from_iter(marks.ranges().iter().map(|it| (it.from, it.size))),
            [
                (7_000, Share::new(1, 500)),
                (20_000, None),
                (190_000, Share::new(2, 500))
            ]
        );
    }
}
