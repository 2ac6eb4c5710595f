//! Determines whether a flush would produce results. The runtime schedules flushes by this: their
//! timing does not affect correctness, but does affect when results appear.

use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::watermark::WATERMARK_MIN;

use super::Combiner;
use super::flush::crosses_pane_end;
use super::pending::PendingRows;

/// Round the times that merge awaits up to this step, since a flow may await every millisecond.
const AWAITED_STEP_MS: i64 = 50;

/// The effect that the next flush would have on the job's results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// No results: only rows and offset ranges that are not needed yet.
    Nothing,
    /// Records for windows that merge may already have emitted, or the first after an idle period.
    Refinement,
    /// A window closes, so merge can emit its results.
    Result,
}

impl Combiner {
    /// For flows: records an internal partition's [`crate::merge::Merger::next_due`] watermark.
    pub fn note_awaited(&mut self, internal_partition: usize, time: Option<i64>) {
        if let Some(internal) = self.internals.get_mut(internal_partition) {
            internal.awaited = time;
        }
    }

    /// The end of the earliest window that merge has not yet emitted, as far as the combiner knows;
    /// `None` if there is none.
    pub fn first_end(&self) -> Option<i64> {
        // If the source is another job's results, skip windows that merge was already told to emit.
        let goes_by_reports = self.reported_to().is_some();
        let sent = self.internals.iter().filter_map(|internal| {
            let panes = &internal.open_panes;
            let reached = match goes_by_reports {
                true => internal.watermark.max(internal.told_to_report),
                false => internal.watermark,
            };
            let awaited = internal.awaited.filter(|time| *time > reached);
            let end = awaited.map(|time| time - time.rem_euclid(AWAITED_STEP_MS) + AWAITED_STEP_MS);
            let of_panes = || panes.next_end(&self.assigner, reached);
            match self.has_group_time {
                true => end.into_iter().chain(of_panes()).min(),
                false => end.or_else(of_panes),
            }
        });
        let pending = self.all_pending().filter_map(PendingRows::first_end);
        sent.chain(pending).min()
    }

    pub fn due(&self) -> Due {
        let is_over = |end: i64, watermark: i64| end.saturating_sub(1) <= watermark;
        let reached = self
            .watermark
            .max(self.reported_to().unwrap_or(WATERMARK_MIN));
        let changes_results = |rows: &PendingRows| {
            !rows.is_empty() && (rows.keeps_latest() || self.job.emission == Emission::OnChange)
        };
        let (told, mut first_end) = (self.internal_watermark_max, self.first_end());
        // A lagging producer revises closed windows constantly, so only a newly closed window makes
        // the flush urgent.
        if self.floor.is_some()
            && !self.job.sends_events()
            && first_end.take_if(|end| is_over(*end, told)).is_some()
            && crosses_pane_end(&self.assigner, told, reached)
        {
            return Due::Result;
        }
        match first_end {
            // Any pending event may produce a result.
            _ if self.job.sends_events() && self.encoded_bytes > 0 => Due::Refinement,
            Some(end) if is_over(end, told) => Due::Refinement,
            Some(end) if is_over(end, reached) => Due::Result,
            _ if self.all_pending().any(changes_results) => Due::Refinement,
            // Rows from a pre-aggregate are not in the pending rows, since they are already
            // encoded.
            _ if self.encoded_bytes > 0 && self.job.emission == Emission::OnChange => {
                Due::Refinement
            }
            _ if self.has_woken() => Due::Refinement,
            _ => Due::Nothing,
        }
    }

    /// True if a source is active again, but merge still reports to downstream jobs that all
    /// sources are idle and no results are to be expected.
    fn has_woken(&self) -> bool {
        let mut sent = self
            .internals
            .iter()
            .flat_map(|internal| internal.sent.values());
        sent.all(|offset_range| offset_range.state.idle)
            && self.sources.values().any(|source| !source.state.idle)
    }
}
