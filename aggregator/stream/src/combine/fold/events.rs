//! Sends records to merge as individual events, without pre-aggregation.

use std::borrow::Cow;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::{Event, OutOfOrderEvent, PartialBatchBuilder, SourceRecord};
use streamgauge_aggregates::watermark::SourceWatermark;
use streamgauge_common::fault::Fault;
use streamgauge_protocol::batch::RecordRef;
use streamgauge_protocol::partitioner::partition_for_key;

use super::{EVENT_TIMES, FROM_THE_FUTURE, Fold, source_record};
use crate::combine::{Combiner, DELTA_SAVED_BYTES};

impl Fold {
    /// True if merge buffers this source's events until the watermark passes, so they can be late.
    pub(super) fn waits(&self) -> bool {
        let (job, source) = (&self.job, self.source_partition);
        match job.tree.as_ref() {
            Some(tree) => tree.waits(source),
            None => !job.is_table(source) && job.flow.is_some(),
        }
    }

    /// The internal partition for an event or a partial's group; `None` if the job has no layout.
    /// Only routes by offset use `offset`, since partials and joined events have none.
    #[inline]
    pub(super) fn routed(&self, offset: Option<i64>, row: &[u8]) -> Option<i32> {
        let stages = self.job.stages.as_ref()?;
        let route = stages.route_of(self.source_partition)?;
        let mut position = Position {
            partition: self.source_partition,
            ..Position::default()
        };
        if let Some(offset) = offset.filter(|_| route.is_by_offset()) {
            position.offset = offset;
        }
        Some(route.partition(&stages.tree, position, row))
    }
}

impl Combiner {
    #[inline]
    pub(super) fn partition_of_event(
        &self,
        fold: &mut Fold,
        offset: Option<i64>,
        key: &[u8],
        payload: &[u8],
    ) -> i32 {
        let count = self.config.internal_partition_count;
        if count == 1 {
            return 0;
        }
        if let Some(partition) = fold.routed(offset, payload) {
            return partition;
        }
        let (source, text) = (fold.source_partition, &mut fold.key);
        let of_joins = match (fold.job.tree.as_ref(), fold.job.flow.as_ref()) {
            (Some(tree), _) => tree.shuffle_key(source, payload, text),
            (_, flow) => {
                flow.and_then(|it| it.shuffle_key.as_ref()?.of_event(source, payload, text))
            }
        };
        match of_joins.unwrap_or(key) {
            [] => self.partition_of_source(fold),
            key => partition_for_key(key, count),
        }
    }

    #[inline(never)]
    pub(super) fn add_event(
        &mut self,
        fold: &mut Fold,
        record: &RecordRef<'_>,
        event_time: i64,
        key: &[u8],
        payload: &[u8],
    ) {
        let is_table = fold.job.is_table(fold.source_partition);
        let lacks_time = fold
            .job
            .tree
            .as_ref()
            .is_some_and(|it| it.lacks_time(fold.source_partition, payload));
        let waits = fold.waits() && !lacks_time;
        // A row without a time gets the time just after the watermark, so that its result is in
        // order and belongs to the current version.
        let next = || self.watermark.max(fold.state.watermark).saturating_add(1);
        let event_time = lacks_time
            .then(next)
            .filter(|it| EVENT_TIMES.contains(it))
            .unwrap_or(event_time);
        let partition = self.partition_of_event(fold, Some(record.offset), key, payload);
        if !EVENT_TIMES.contains(&event_time) {
            return self.add_dead_letter(
                fold,
                record,
                partition,
                Cow::Borrowed(Fault::TimeRange.text()),
            );
        }
        let is_ahead = event_time > fold.latest_ms.max(fold.state.watermark.saturating_add(1));
        if is_ahead && waits {
            return self.add_dead_letter(fold, record, partition, Cow::Borrowed(FROM_THE_FUTURE));
        }
        let watermark = self.watermark;
        if !is_table && !is_ahead && !lacks_time {
            self.observe(fold, event_time);
            fold.meter.advance(event_time, || record.offset);
            if waits {
                fold.meter.count(event_time);
            }
        } else if !is_ahead
            && let Some(tree) = fold.job.tree.as_ref()
            && tree.moves_table_watermark(fold.source_partition, payload)
        {
            let versions = fold.versions.get_or_insert(SourceWatermark::NEW);
            versions.observe(event_time, fold.bound_ms);
        }
        if is_table {
            let version = Event {
                position: Position {
                    event_time,
                    partition: fold.source_partition,
                    offset: record.offset,
                },
                follows_gap: record.offset > fold.next_offset,
                payload,
            };
            if !self.note_version(&version, fold.covered_max) {
                return;
            }
        }
        if waits
            && event_time <= watermark
            && self.leaves_over(record, fold.state.watermark, fold.skew_ms)
        {
            return;
        }
        if waits {
            fold.earliest_ms = fold.earliest_ms.min(event_time);
        }
        if !waits && self.send_changes(fold, record, (event_time, payload)) {
            return;
        }
        let is_behind = |classified_at| waits && (event_time <= classified_at || fold.always_whole);
        self.send_event(
            fold, record, partition, watermark, event_time, payload, is_behind,
        );
        if is_table {
            self.send_notices(fold, record, partition, (event_time, payload));
        }
    }

    /// Sends an event, unless merge already has it. If `is_behind` holds for the watermark at its
    /// arrival, it is sent as an out-of-order event, together with its source record.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn send_event(
        &mut self,
        fold: &Fold,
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
        let Some(internal) = self.internals.get(partition as usize) else {
            return;
        };
        if is_behind(watermark.max(internal.watermark)) {
            let whole = source_record(fold.source_partition, record, fold.job.keeps_late_records());
            self.append_out_of_order_event(partition, watermark, event_time, payload, whole);
            self.count_late_candidate(fold.source_partition, record.offset, partition);
            return;
        }
        let position = Position {
            event_time,
            partition: fold.source_partition,
            offset: record.offset,
        };
        self.send_on_time(fold, partition, position, payload);
    }

    /// Sends an event that cannot be late in the out-of-order format, so that merge applies it
    /// after the earlier out-of-order events. Does nothing if merge already has it.
    pub(super) fn send_in_turn(
        &mut self,
        fold: &Fold,
        record: &RecordRef<'_>,
        partition: i32,
        watermark: i64,
        event_time: i64,
        payload: &[u8],
    ) {
        if record.offset >= fold.covered_max || !self.is_covered(fold, record.offset, partition) {
            let place = source_record(fold.source_partition, record, false);
            self.append_out_of_order_event(partition, watermark, event_time, payload, place);
        }
    }

    fn append_out_of_order_event(
        &mut self,
        partition: i32,
        watermark: i64,
        event_time: i64,
        payload: &[u8],
        record: SourceRecord,
    ) {
        let Some(internal) = self.internals.get_mut(partition as usize) else {
            return;
        };
        let classified_at = watermark.max(internal.watermark);
        let encoded = OutOfOrderEvent {
            classified_at,
            event_time,
            payload: payload.into(),
            record,
        }
        .encode();
        self.encoded_bytes += encoded.len();
        internal.builder.add_encoded(encoded);
        internal.note_classified(classified_at);
        (internal.has_data, internal.open_panes.have_changed) = (true, true);
        self.counters.rows_out += 1;
    }

    #[inline]
    pub(super) fn send_on_time(
        &mut self,
        fold: &Fold,
        partition: i32,
        position: Position,
        payload: &[u8],
    ) {
        let event = Event {
            position,
            follows_gap: position.offset > fold.next_offset,
            payload,
        };
        if fold.joins_events {
            self.defer(partition, &event);
        } else if fold.has_deltas {
            self.append(partition, |builder| builder.add_delta_event(&event));
            self.encoded_bytes += DELTA_SAVED_BYTES;
        } else {
            self.append_event(partition, &event);
        }
    }

    #[inline]
    pub(in crate::combine) fn append_event(&mut self, partition: i32, event: &Event<'_>) {
        self.append(partition, |builder| builder.add_event(event));
    }

    /// Adds an event to a partition's batch by calling `add`, which returns the event's size.
    #[inline]
    fn append(&mut self, partition: i32, add: impl FnOnce(&mut PartialBatchBuilder) -> usize) {
        let Some(internal) = self.internals.get_mut(partition as usize) else {
            return;
        };
        (internal.has_data, internal.open_panes.have_changed) = (true, true);
        self.counters.rows_out += 1;
        self.encoded_bytes += add(&mut internal.builder);
    }
}
