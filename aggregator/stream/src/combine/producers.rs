//! Waits for producers that still send to a broker whose machine has vanished.
//!
//! Their records arrive once their requests have timed out, up to a minute after those of others.
//! A job that would drop them holds its watermark. A job that revises its windows goes on, and the
//! rules on its results hold back only the alerts that missing records would cause.

use streamgauge_aggregates::watermark::UNORDERED;

use super::Combiner;

impl Combiner {
    /// Stops the records of a partition from moving its watermark, or lets them move it again. The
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

    /// Holds a partition's watermark if an earlier combiner has left it behind the records up to
    /// this time, other than for their history. Returns true if so.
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

    /// Tells rules whether senders may still hold records back because of an outage.
    pub fn await_producers(&mut self, are_awaited: bool) {
        self.awaits_producers = are_awaited;
    }
}
