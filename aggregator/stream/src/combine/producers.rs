//! Waits for producers whose requests are stuck on a broker whose machine has failed.
//!
//! Their records arrive once those requests have timed out, up to a minute after other producers'
//! records. A job that would drop them as late holds its watermark. A job that revises its windows
//! continues, and the rules on its results delay only the alerts that missing records would cause.

use streamgauge_aggregates::watermark::UNORDERED;

use super::Combiner;

impl Combiner {
    /// Freezes a partition's watermark while `is_held`, and lets it catch up afterwards. The
    /// partition must have no [disorder](Combiner::set_disorder) of its own.
    pub fn hold_watermark(&mut self, source_partition: i32, is_held: bool, now_ms: i64) {
        let Some(source) = self.sources.get_mut(&source_partition) else {
            return;
        };
        let disorder_ms = if is_held { UNORDERED } else { 0 };
        if std::mem::replace(&mut source.disorder_ms, disorder_ms) == UNORDERED && !is_held {
            let newest_ms = source.newest_ms.min(now_ms);
            let mut state = source.state;
            state.observe(newest_ms, self.job.max_out_of_orderness_ms);
            source.raise(state.watermark);
            self.grace.raise(source.state.watermark);
            self.advance_watermark_of_job();
        }
    }

    /// Resumes an earlier combiner's watermark hold, and returns true, if the partition's watermark
    /// lags behind the records up to `newest_ms` for another reason than unread history.
    pub fn resume_hold(&mut self, source_partition: i32, newest_ms: i64) -> bool {
        let bound_ms = self.job.max_out_of_orderness_ms;
        let source = self.sources.get_mut(&source_partition).filter(|it| {
            let mut state = it.state;
            state.observe(newest_ms, bound_ms);
            it.hold.is_none() && state.watermark > it.state.watermark
        });
        source.is_some_and(|source| {
            source.newest_ms = source.newest_ms.max(newest_ms);
            source.disorder_ms = UNORDERED;
            true
        })
    }

    /// Sets whether producers may still be delayed by an outage, for the job's alert rules.
    pub fn await_producers(&mut self, are_awaited: bool) {
        self.awaits_producers = are_awaited;
    }
}
