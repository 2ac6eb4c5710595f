//! Moves the combiner's watermark without records: by the clock, and at the end of a version.

use streamgauge_aggregates::watermark::least_active;
use streamgauge_stream::combine::CombineError;
use streamgauge_stream::combine::due::Due;

use super::{Running, combine_error};
use crate::error::JobError;
use crate::source::source_time::Answer;

impl Running<'_> {
    /// Ends the windows that are over by the clock, if the job's event times allow that.
    pub(super) fn advance_time(&mut self, now_ms: i64) -> Result<(), JobError> {
        self.time_due_ms = None;
        self.note_awaited();
        let wanted_ms = self.task.derived_times.wanted_ms();
        let wanted_ms = wanted_ms.map(|time| time.saturating_add(self.task.plan.result_delay_ms()));
        if let Some(wanted_ms) = wanted_ms {
            self.combiner.want_report(wanted_ms);
            if self.pacing.wanted_ms.replace(wanted_ms) != Some(wanted_ms) {
                self.pacing.active_at_ms = now_ms;
            }
        }
        if !self.task.times.are_known() {
            return Ok(());
        }
        let reached_ms = self.reached_ms();
        let of_window = self.combiner.first_end().map(|end| end.saturating_sub(1));
        let mut targets = Vec::from_iter(of_window);
        targets.extend(wanted_ms);
        targets.extend(self.task.next_final.borrow().iter().flatten());
        targets.extend(self.awaited_for_floor());
        targets.retain(|target| *target > reached_ms);
        if targets.is_empty() {
            return Ok(());
        }
        let (sources, times) = (&self.task.sources, &mut self.task.times);
        self.time_due_ms = times
            .advance(&mut self.combiner, sources, &targets, now_ms)
            .map_err(combine_error)?;
        let reached_ms = self.reached_ms();
        let is_reached = targets.iter().any(|target| *target <= reached_ms);
        if is_reached && self.combiner.due() == Due::Nothing {
            // Flush at once: another job awaits this time, and the next tick would be later.
            self.flushed_at_ms = i64::MIN;
        }
        Ok(())
    }

    /// The watermark to request so that the floor advances. State that is kept down to the floor
    /// has no timers, and a source partition without results holds back the watermark until a time
    /// is requested. Rounded down to whole seconds, to save requests.
    fn awaited_for_floor(&self) -> Option<i64> {
        let plan = &self.task.plan;
        let sources = self.task.sources.keys();
        let newest_ms = sources.map(|it| self.combiner.newest_ms(*it)).max()?;
        let time_ms = newest_ms.checked_sub(plan.max_out_of_orderness_ms.saturating_add(1_000))?;
        (plan.sends_events() && plan.keeps_closed_windows()).then(|| time_ms - time_ms % 1_000)
    }

    /// Passes the event time that each first-stage merge task needs to the combiner. This includes
    /// the times that later stages await, since they get their watermark from all first-stage
    /// tasks.
    fn note_awaited(&mut self) {
        let awaited = self.task.awaited.borrow_and_update();
        let first_stage = self.task.internals.len();
        let of_later = awaited.iter().skip(first_stage).flatten().min();
        for (partition, own) in awaited.iter().take(first_stage).enumerate() {
            let time = own.iter().chain(of_later).min();
            self.combiner.note_awaited(partition, time.copied());
        }
    }

    /// The watermark that a flush would give merge. The combiner's own is higher if it has passed
    /// an idle partition that became active again before the flush.
    fn reached_ms(&self) -> i64 {
        let sources = self.combiner.source_watermarks().map(|(_, state)| state);
        let least_ms = least_active(sources).unwrap_or(i64::MAX);
        least_ms.min(self.combiner.watermark())
    }

    /// Closes all windows of a version that ends at fixed offsets, once it has reached them.
    pub(super) fn close_at_the_end(&mut self) -> Result<(), CombineError> {
        let (combiner, mut sources) = (&mut self.combiner, self.task.sources.keys());
        if let Some(close_ms) = self
            .task
            .spec
            .version
            .end
            .as_ref()
            .and_then(|cut| cut.close_ms)
            && sources
                .clone()
                .all(|source| combiner.next_offset(*source) >= Some(combiner.end_offset(*source)))
        {
            sources.try_for_each(|source| combiner.advance_watermark(*source, close_ms))?;
        }
        Ok(())
    }

    pub(super) fn take_time(&mut self, answer: Answer) -> Result<(), JobError> {
        let now_ms = (self.task.clock)();
        self.pacing.active_at_ms = now_ms;
        let times = &mut self.task.times;
        times
            .take(answer, &mut self.combiner, now_ms)
            .map_err(combine_error)?;
        self.publish_reason();
        Ok(())
    }
}
