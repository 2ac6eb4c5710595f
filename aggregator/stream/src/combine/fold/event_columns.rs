//! Sends [already decoded](streamgauge_formats::decode::columns) records as events. The events are
//! the same as those from undecoded batches.

use std::sync::Arc;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::testing::Knob;
use streamgauge_formats::decode::columns::{Columns, Head, Outcome};
use streamgauge_formats::decode::reading::Reading;
use streamgauge_physical_plan::events::{Events, split_source};
use streamgauge_physical_plan::observed::Sample;

use super::Fold;
use super::columns::BLOCK_RECORDS;
use crate::combine::Combiner;

/// The number of records checked together, limited by the bits of a `u64` mask.
const STRIDE: Knob<usize> = Knob {
    production: 64,
    test: 4,
};

impl Combiner {
    /// Sends the records as events, block by block. Returns false if it had to stop before the end.
    pub(super) fn add_event_blocks(
        &mut self,
        fold: &mut Fold,
        columns: &Columns,
        places: &[usize],
    ) -> bool {
        let plan = Arc::clone(&self.job);
        let (input, _) = split_source(fold.source_partition);
        let unread = columns.positions(fold.next_offset..fold.end_offset);
        let (mut record_at, mut key_at) = (columns.cursor(), columns.keys());
        let mut scratch = std::mem::take(&mut self.scratch).reuse();
        let (waits, mut out) = (fold.waits(), Vec::new());
        let way = (plan.tree.as_deref()).and_then(|tree| Some((tree, tree.broadcast(input)?)));
        let way = way.filter(|(_, way)| way.partials.is_some());
        for start in unread.clone().step_by(BLOCK_RECORDS.get()) {
            let block = start..unread.end.min(start + BLOCK_RECORDS.get());
            let mut events = plan.read_events(fold.source_partition, columns, places, block);
            (self.counters.observed).leave_unclear(input, &mut events.block);
            (self.counters.observed.exemplars).classify_block(input, &events.block, |at| {
                Sample::of(fold.source_partition, &columns.cursor()(start + at))
            });
            let (source, earliest_ms) = (
                fold.source_partition,
                fold.state.watermark.saturating_add(1),
            );
            let mut joined = way.and_then(|way| self.join_block(source, way, &events, earliest_ms));
            // Records in `noted..at` were read from the columns, but not yet passed to
            // `note_columns`.
            let (mut noted, mut at) = (0, 0);
            let mut next_stride = if waits || way.is_some() {
                usize::MAX
            } else {
                0
            };
            while let Some(head) = events.block.heads.get(at).filter(|_| !self.is_full()) {
                if let Some(((_, way), joined)) = way.zip(joined.as_mut())
                    && let taken @ 1.. = self.add_joined(fold, way, (&events, joined), at)
                {
                    at += taken;
                    continue;
                }
                if at >= next_stride {
                    next_stride = at + STRIDE.get();
                    let read = |events: &mut Events<'_>, at: usize, out: &mut Vec<u8>| {
                        let (record, key) = (|| record_at(start + at), || key_at(start + at));
                        events.read(at, record, key, i64::MIN, out)
                    };
                    if let taken @ 1.. = self.add_stride(fold, &mut events, at, &mut out, read) {
                        at += taken;
                        continue;
                    }
                }
                out.clear();
                let earliest_ms = fold.state.watermark.saturating_add(1);
                let (record, key) = (|| record_at(start + at), || key_at(start + at));
                match events.read(at, record, key, earliest_ms, &mut out) {
                    Some(reading) if self.add_if_usual(fold, head, &reading, waits, &out) => {}
                    Some(reading) => {
                        self.add_reading(fold, &record_at(start + at), reading, &scratch, &out)
                    }
                    None => {
                        let fields = &events.block.fields;
                        (self.counters.observed).note_columns(input, fields, noted..at);
                        noted = at + 1;
                        out.clear();
                        self.add_record(fold, &record_at(start + at), &mut scratch, &mut out);
                        if self.missing_schema.is_some() {
                            break;
                        }
                    }
                }
                self.pass(fold, head.offset);
                at += 1;
            }
            (self.counters.observed).note_columns(input, &events.block.fields, noted.min(at)..at);
            if at < events.block.heads.len() {
                self.scratch = scratch.reuse();
                return false;
            }
        }
        self.scratch = scratch.reuse();
        true
    }

    /// Sends a stride's leading records, and returns their number, or 0 if any needs the slow path.
    /// Only for sources whose records cannot be late. A bit mask skips filtered records.
    #[inline]
    fn add_stride<'c>(
        &mut self,
        fold: &mut Fold,
        events: &mut Events<'c>,
        from: usize,
        out: &mut Vec<u8>,
        mut read: impl FnMut(&mut Events<'c>, usize, &mut Vec<u8>) -> Option<Reading>,
    ) -> usize {
        let (heads, usual) = (events.block.heads, fold.usual_times());
        let mut end = heads.len().min(from + STRIDE.get());
        let (mut counting, mut is_usual) = (0u64, heads[from].offset >= fold.covered_max);
        let Some(times) = events.own_times() else {
            return 0;
        };
        let records = times[from..end]
            .iter()
            .zip(&events.block.outcomes[from..end]);
        for (bit, (time, outcome)) in records.enumerate() {
            counting |= u64::from(*outcome == Outcome::Counts) << bit;
            is_usual &= (*outcome != Outcome::Undecided) & usual.contains(time);
        }
        if !is_usual {
            return 0;
        }
        let mut sent = 0;
        while counting != 0 {
            let at = from + counting.trailing_zeros() as usize;
            counting &= counting - 1;
            out.clear();
            let Some(Reading::Event {
                event_time,
                key_bytes,
            }) = read(events, at, out)
            else {
                end = at;
                break;
            };
            if at > from {
                fold.next_offset = heads[at - 1].offset + 1;
            }
            let (key, payload) = out.split_at(key_bytes);
            let position = Position {
                event_time,
                partition: fold.source_partition,
                offset: heads[at].offset,
            };
            let partition = self.partition_of_event(fold, Some(position.offset), key, payload);
            self.send_on_time(fold, partition, position, payload);
            sent += 1;
            if self.is_full() {
                end = at + 1;
                break;
            }
        }
        let times = &events.own_times().unwrap_or_default()[from..end];
        let Some(&latest) = times.iter().max() else {
            return 0;
        };
        self.observe(fold, latest);
        fold.meter.advance(latest, || {
            heads[from + times.iter().position(|it| *it == latest).unwrap_or(0)].offset
        });
        fold.next_offset = heads[end - 1].offset + 1;
        fold.note_skew(times[times.len() - 1], heads[end - 1].timestamp);
        self.count_run(times, &events.block.outcomes[from..end], sent);
        self.counters.records_in += times.len() as u64;
        self.counters.filtered += times.len() as u64 - sent;
        times.len()
    }

    /// A fast path of `add_reading` that does not need the raw record. Returns false, and does
    /// nothing, if the record may be late or unreadable, or merge may already have it.
    #[inline]
    fn add_if_usual(
        &mut self,
        fold: &mut Fold,
        &Head {
            offset, timestamp, ..
        }: &Head,
        reading: &Reading,
        waits: bool,
        bytes: &[u8],
    ) -> bool {
        let (Reading::Event { event_time, .. } | Reading::Filtered { event_time }) = *reading
        else {
            return false;
        };
        let is_behind = event_time <= self.watermark.max(self.internal_watermark_max);
        if !fold.usual_times().contains(&event_time)
            || offset < fold.covered_max
            || waits && (is_behind || fold.always_whole)
        {
            return false;
        }
        self.counters.records_in += 1;
        self.counting
            .panes
            .count_one(event_time, matches!(reading, Reading::Event { .. }));
        self.observe(fold, event_time);
        fold.meter.advance(event_time, || offset);
        fold.note_skew(event_time, timestamp);
        let Reading::Event { key_bytes, .. } = *reading else {
            self.counters.filtered += 1;
            return true;
        };
        if waits {
            fold.meter.count(event_time);
            fold.earliest_ms = fold.earliest_ms.min(event_time);
        }
        let (key, payload) = bytes.split_at(key_bytes);
        let position = Position {
            event_time,
            partition: fold.source_partition,
            offset,
        };
        let partition = self.partition_of_event(fold, Some(position.offset), key, payload);
        self.send_on_time(fold, partition, position, payload);
        true
    }
}
