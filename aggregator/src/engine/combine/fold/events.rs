//! Sends the records of a flow to merge one by one.

use std::borrow::Cow;

use streamgauge_protocol::batch::RecordRef;
use streamgauge_protocol::partitioner::partition_for_key;

use super::{EVENT_TIMES, FROM_THE_FUTURE, Fold, source_record};
use crate::compiled::job::Job;
use crate::engine::combine::Combiner;
use crate::windowing::accumulator::Position;
use crate::windowing::partial::{Event, Straggler};

impl<J: Job> Combiner<J> {
    #[inline(never)]
    pub(super) fn add_event(
        &mut self,
        fold: &mut Fold<J>,
        record: &RecordRef<'_>,
        event_time: i64,
        key: &[u8],
        payload: &[u8],
    ) {
        let is_table = fold.job.is_table(fold.source_partition);
        let waits = match fold.job.tree() {
            Some(tree) => tree.waits(fold.source_partition),
            None => !is_table && fold.job.flow().is_some_and(|flow| !flow.is_stateless()),
        };
        let partition = match key {
            [] => self.partition_of_source(fold),
            key => partition_for_key(key, self.config.internal_partition_count),
        };
        if !EVENT_TIMES.contains(&event_time) {
            return self.add_dead_letter(
                fold,
                record,
                partition,
                Cow::Borrowed("event time out of range"),
            );
        }
        let is_ahead = event_time > fold.latest_ms.max(fold.state.watermark.saturating_add(1));
        if is_ahead && waits {
            return self.add_dead_letter(fold, record, partition, Cow::Borrowed(FROM_THE_FUTURE));
        }
        let watermark = self.watermark;
        if !is_table && !is_ahead {
            self.observe(fold, event_time);
        }
        if waits && event_time <= watermark && self.leaves_over(record, fold.state.watermark) {
            return;
        }
        let is_behind = |judged_at| waits && (event_time <= judged_at || fold.always_whole);
        self.send_event(
            fold, record, partition, watermark, event_time, payload, is_behind,
        );
    }

    /// Sends an event, unless merge has it already. It goes as a straggler, with its record, if it
    /// `is_behind` the watermark at which it has arrived.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn send_event(
        &mut self,
        fold: &Fold<J>,
        record: &RecordRef<'_>,
        partition: i32,
        watermark: i64,
        event_time: i64,
        payload: &[u8],
        is_behind: impl Fn(i64) -> bool,
    ) {
        if record.offset < fold.covered_max && self.is_covered(fold, record.offset, partition) {
            return;
        }
        let Some(internal) = self.internals.get_mut(partition as usize) else {
            return;
        };
        internal.has_data = true;
        internal.open_panes.have_changed = true;
        self.counters.rows_out += 1;
        let judged_at = watermark.max(internal.watermark);
        if is_behind(judged_at) {
            let record =
                source_record(fold.source_partition, record, fold.job.keeps_late_records());
            let encoded = Straggler {
                judged_at,
                event_time,
                payload: payload.into(),
                record,
            }
            .encode();
            self.encoded_bytes += encoded.len();
            internal.builder.add_encoded(encoded);
            internal.judged_at = internal.judged_at.max(judged_at);
            self.counters.late_candidates += 1;
            return;
        }
        self.encoded_bytes += internal.builder.add_event(&Event {
            position: Position {
                event_time,
                partition: fold.source_partition,
                offset: record.offset,
            },
            follows_gap: record.offset > fold.next_offset,
            payload,
        });
    }
}
