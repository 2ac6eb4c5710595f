//! What a flush would bring. The runtime flushes by it: exactness does not depend on when rows are
//! passed on, but results do.

use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::watermark::WATERMARK_MIN;

use super::Combiner;
use super::flush::crosses_pane_end;
use super::pending::PendingRows;

/// A flow may have something due in every millisecond. It is told the time in steps of this length.
const AWAITED_STEP_MS: i64 = 50;

/// What the next flush brings that somebody waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// Nothing but rows and offset ranges for later.
    Nothing,
    /// Records for windows that merge may have reported, or the first ones after a quiet time.
    Refinement,
    /// The end of a window.
    Result,
}

impl Combiner {
    /// For flows: takes [`crate::merge::Merger::next_due`] of an internal partition.
    pub fn note_awaited(&mut self, internal_partition: usize, time: Option<i64>) {
        if let Some(internal) = self.internals.get_mut(internal_partition) {
            internal.awaited = time;
        }
    }

    /// The end of the first window that merge has yet to report, as far as known here; `None` if
    /// there is none.
    pub fn first_end(&self) -> Option<i64> {
        // The reports of another job are worth waiting for only once.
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
        // A sender that is behind revises windows all the time, so these wait for the next flush.
        if self.floor.is_some()
            && !self.job.sends_events()
            && first_end.take_if(|end| is_over(*end, told)).is_some()
            && crosses_pane_end(&self.assigner, told, reached)
        {
            return Due::Result;
        }
        match first_end {
            // Any event may give a result.
            _ if self.job.sends_events() && self.encoded_bytes > 0 => Due::Refinement,
            Some(end) if is_over(end, told) => Due::Refinement,
            Some(end) if is_over(end, reached) => Due::Result,
            _ if self.all_pending().any(changes_results) => Due::Refinement,
            // The rows of a pre-aggregate are encoded already.
            _ if self.encoded_bytes > 0 && self.job.emission == Emission::OnChange => {
                Due::Refinement
            }
            _ if self.has_woken() => Due::Refinement,
            _ => Due::Nothing,
        }
    }

    /// True if merge still tells other jobs that all sources are idle, and so that no results are
    /// to be expected.
    fn has_woken(&self) -> bool {
        let mut sent = self
            .internals
            .iter()
            .flat_map(|internal| internal.sent.values());
        sent.all(|offset_range| offset_range.state.idle)
            && self.sources.values().any(|source| !source.state.idle)
    }
}
