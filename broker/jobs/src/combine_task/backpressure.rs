//! Backpressure for combine: pauses it while any merge stage lags. `merge/throttle` does the same
//! for the earlier merge stages.

use std::sync::atomic::Ordering;

use super::CombineTask;
use crate::state::disk::measure_logs;
use crate::status::progress::Cursor;

/// Reading pauses while a merge task is this many internal records behind.
const MERGE_LAG_MAX: i64 = 8192;
/// Replaces `MERGE_LAG_MAX` while this broker's internal logs exceed their size limit.
const MERGE_LAG_MAX_IF_FULL: i64 = 64;
/// Reading also pauses while a merge task buffers this many bytes of rows to wait for its slower
/// senders.
const EXCHANGE_BYTES_MAX: usize = 32 << 20;

impl CombineTask {
    /// The position of each merge task in its log, by internal partition.
    pub(super) fn merge_cursors(&self) -> impl Iterator<Item = Cursor> {
        let later = self.later.iter().map(|(log, merge)| (log, merge));
        let all = self.internals.iter().zip(&self.merges).chain(later);
        all.map(|(log, it)| Cursor::new(it.applied.load(Ordering::Acquire), log.high_watermark()))
    }

    /// See [`crate::status::progress::MergeProgress::examined_to`].
    fn examined_to(&self, partition: i32) -> Option<i64> {
        let status = &self.status;
        status.update(|job| job.merges.get(&partition)?.progress.examined_to)
    }

    pub(super) fn is_merge_behind(&self) -> bool {
        let lags = self.merge_cursors().zip(0..).map(|(cursor, partition)| {
            let examined = self.examined_to(partition).unwrap_or(0);
            cursor.end.saturating_sub(cursor.position.max(examined))
        });
        let lag = lags.max();
        let holds_rows = || {
            self.status.update(|status| {
                let mut merges = status.merges.values();
                merges.any(|merge| merge.progress.exchange_bytes > EXCHANGE_BYTES_MAX)
            })
        };
        // Buffered rows count only while there is lag: after that, only combine can release them.
        lag > Some(MERGE_LAG_MAX)
            || lag > Some(MERGE_LAG_MAX_IF_FULL) && measure_logs(&*self.job.cluster, (self.clock)())
            || lag > Some(0) && !self.later.is_empty() && holds_rows()
    }
}
