//! Computes when a plain windowed aggregation can next have a result, so that its task can sleep
//! until then. Only the end of a window produces one: by event time, or by the clock on a quiet
//! stream.

use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_physical_plan::plan::EventTime;

use super::Combiner;

impl Combiner {
    /// A key that is equal for jobs which extract the same event time from a record. `None` if
    /// reading cannot be deferred, because a record that closes no window may produce an urgent
    /// result.
    pub fn deferrable_time(&self) -> Option<String> {
        let plan = &*self.job;
        let is_plain = plan.tree.as_ref().is_some_and(|it| it.is_plain_window())
            && plan.inputs().len() == 1
            && plan.rules.is_none()
            && plan.latest.is_none()
            && !plan.sends_events();
        let waits = plan.emission == Emission::OnClose
            && plan.allowed_lateness_ms == 0
            && !matches!(plan.window, WindowAssigner::Session(_))
            && !matches!(plan.event_time, EventTime::Processing);
        (is_plain && waits).then(|| format!("{:?} {}", plan.source.format, plan.event_time.text()))
    }

    /// The least event time that can close the next window. `i64::MIN` if that window was already
    /// emitted by the clock, since any record then revises it.
    pub fn closing_event_ms(&self) -> i64 {
        let reported = self.internals.iter().map(|it| it.told_to_report).max();
        let end = self.next_end(self.watermark);
        let end = end.filter(|end| reported < Some(end.saturating_sub(1)));
        end.map_or(i64::MIN, |it| {
            it.saturating_add(self.job.max_out_of_orderness_ms)
        })
    }

    /// True if all partitions are idle, and read to their ends.
    pub fn is_quiet(&self) -> bool {
        self.sources.values().all(|source| source.is_quiet)
    }

    /// The first clock time after `after_ms` at which the stream becomes quiet or, if it already
    /// is, at which its next window ends.
    pub fn closing_clock_ms(&self, after_ms: i64) -> i64 {
        let Some(timeout_ms) = self.job.idle_timeout_ms() else {
            return i64::MAX;
        };
        let active_at_ms = self.sources.values().map(|it| it.active_at_ms).max();
        let quiet_at_ms = active_at_ms.unwrap_or(after_ms).saturating_add(timeout_ms);
        let bound_ms = self.job.max_out_of_orderness_ms;
        if quiet_at_ms > after_ms {
            return quiet_at_ms;
        }
        let end = self.next_end(after_ms.saturating_sub(bound_ms).saturating_sub(1));
        end.map_or(i64::MAX, |it| it.saturating_add(bound_ms))
    }

    /// Backdates a partition's last activity to `at_ms`, by when its last records had arrived. Its
    /// idle timeout then counts from that time instead of from when they were read.
    pub fn note_arrival(&mut self, source_partition: i32, at_ms: i64) {
        if let Some(source) = self.sources.get_mut(&source_partition) {
            source.active_at_ms = source.active_at_ms.min(at_ms);
        }
    }

    /// The end of the first window that is open at a watermark.
    fn next_end(&self, watermark: i64) -> Option<i64> {
        let after = (watermark > WATERMARK_MIN).then(|| watermark.saturating_add(1))?;
        Some(self.assigner.next_ending_after(after)?.end())
    }
}
