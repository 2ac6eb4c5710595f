//! Turns what an operator reports into numbered outputs.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::incomplete::Loss;
use streamgauge_aggregates::partial::{DeadLetter, Event, SourceRecord};
use streamgauge_aggregates::window::Window;
use streamgauge_common::fault::Fault;
use streamgauge_physical_plan::events::Written;
use streamgauge_physical_plan::failures::{Failures, Inaccuracy};
use streamgauge_physical_plan::plan::{COUNTS_HEADER, Plan, ResultText};
use streamgauge_physical_plan::row_id::{REPLACES_HEADER, partition_key};
use streamgauge_physical_plan::scope::Scope;
use streamgauge_protocol::partitioner::partition_for_key;

use super::budget::Amount;
use super::exchange::Exchange;
use super::steps::Undecided;
use super::{DeadLetterRecord, LateRecord, Merger, MergerCounters, Outputs, ResultRecord};
use crate::operators::exchange::outbox::Outbox;
use crate::operators::operator::{
    Headers, MergeObserved, Operator, Report, Reported, Reporter, check_accuracy,
};
use crate::state::size::StateSize;

/// Keyless results switch partition after this many, which keeps batches large.
const KEYLESS_RUN: u64 = 256;

/// An upper bound on the header sizes of a batch and of its only record.
const RECORD_OVERHEAD_BYTES: usize = 96;

/// The dead letter reason for a result that is too large for the derived topic.
pub const RESULT_TOO_LARGE: &str = Fault::ResultTooLarge.text();

pub(crate) struct Results<'a> {
    job: &'a Plan,
    scope: &'a Scope,
    outputs: &'a mut Outputs,
    counters: &'a mut MergerCounters,
    observed: &'a mut MergeObserved,
    failures: &'a mut Failures,
    dropped: &'a mut super::Dropped,
    sequences: &'a mut [u64],
    undecided: &'a Undecided,
    exchange: Option<&'a mut Exchange>,
    watermark: i64,
    results_max: usize,
    result_bytes_max: usize,
    room: Amount,
    text: ResultText,
    blocks: Blocks,
}

impl Merger {
    /// The operator, and a reporter for it that fills `outputs`.
    pub(crate) fn reporting<'a>(
        &'a mut self,
        outputs: &'a mut Outputs,
    ) -> (&'a mut dyn Operator, Results<'a>) {
        let results = Results {
            job: &self.job,
            scope: &self.scope,
            outputs,
            counters: &mut self.counters,
            observed: &mut self.observed,
            failures: &mut self.failures,
            dropped: &mut self.dropped,
            sequences: &mut self.sequences,
            undecided: &self.undecided,
            exchange: self.exchange.as_deref_mut(),
            watermark: self.watermark,
            results_max: self.config.results_max,
            result_bytes_max: self.result_bytes_max,
            room: self.budget.room,
            text: ResultText::default(),
            blocks: Blocks::default(),
        };
        (&mut *self.operator, results)
    }
}

impl Results<'_> {
    /// Forwards the event and returns true if it is for a later stage.
    #[inline]
    pub fn forward(&mut self, event: &Event<'_>) -> bool {
        (self.exchange.as_mut()).is_some_and(|it| it.forward_event(event))
    }

    fn write(
        &mut self,
        group_key: &str,
        key: Bytes,
        window: Window,
        value: Option<Bytes>,
        counts: Option<Bytes>,
    ) {
        let (group_key, timestamp) = (group_key.as_bytes(), window.max_timestamp());
        let is_sent = (self.exchange.as_mut()).is_some_and(|it| {
            it.send_result(
                group_key,
                (&key[..], value.as_deref(), counts.as_deref()),
                no_source(timestamp),
            )
        });
        if !is_sent {
            self.write_own(group_key, key, timestamp, value, counts);
        }
    }

    /// Writes the result of a window to the derived partition of its group.
    #[inline]
    pub fn write_own(
        &mut self,
        group_key: &[u8],
        key: Bytes,
        timestamp: i64,
        value: Option<Bytes>,
        counts: Option<Bytes>,
    ) {
        let (target, sequence) = self.number(Some(group_key));
        self.outputs.bytes += value.as_ref().map_or(0, Bytes::len);
        self.emit(ResultRecord {
            key: Some(key),
            value,
            headers: Vec::from_iter(counts.map(|it| (COUNTS_HEADER.into(), Some(it)))),
            timestamp,
            target,
            sequence,
        });
    }

    fn result_key(&mut self, group_key: &str, window: Window) -> Bytes {
        let key = self.job.write_result_key(group_key, window, &mut self.text);
        self.blocks.copy(key)
    }

    fn push(&mut self, written: Written) {
        let (target, sequence) = self.number(written.key.as_deref());
        self.outputs.bytes += written.value.len() + written.key.as_ref().map_or(0, Vec::len);
        self.emit(ResultRecord {
            key: written.key.map(Bytes::from),
            value: Some(written.value.into()),
            headers: written.headers,
            timestamp: written.timestamp,
            target,
            sequence,
        });
    }

    #[inline]
    fn emit(&mut self, mut record: ResultRecord) {
        if let Some(target) = &self.job.target {
            let convert =
                |bytes: &mut Option<Bytes>, with: &mut dyn FnMut(&[u8]) -> Option<Vec<u8>>| {
                    if let Some(converted) = bytes.as_deref().and_then(with) {
                        *bytes = Some(converted.into());
                    }
                };
            let mut failed = |column: &str| {
                (self.failures).note(1, &format!("{column} is not of the type of its target"))
            };
            convert(&mut record.value, &mut |it| target.value(it, &mut failed));
            convert(&mut record.key, &mut |it| target.key(it));
            for (_, row) in (record.headers.iter_mut()).filter(|it| it.0 == REPLACES_HEADER) {
                convert(row, &mut |it| target.value(it, &mut |_| {}));
            }
        }
        self.outputs.results.push(record);
    }

    /// Checks a result's size. If it is too large, writes a dead letter and returns false.
    #[inline]
    fn admit(
        &mut self,
        source: Position,
        key: Option<&[u8]>,
        value: &[u8],
        of_headers: usize,
    ) -> bool {
        let bytes = key.map_or(0, <[u8]>::len) + value.len() + of_headers;
        let fits = bytes + RECORD_OVERHEAD_BYTES <= self.result_bytes_max;
        if !fits {
            let record = SourceRecord::at(source, Vec::new());
            self.dead_letter(
                RESULT_TOO_LARGE.to_owned(),
                record.with_truncated(key, Some(value), bytes),
            );
        }
        fits
    }

    fn dead_letter(&mut self, reason: String, record: SourceRecord) {
        self.outputs.bytes += record.value.as_ref().map_or(0, Bytes::len);
        self.outputs.dead_letters.push(DeadLetterRecord {
            letter: DeadLetter { reason, record },
            is_from_merge: true,
            sequence: self.counters.dead_letters,
        });
        self.counters.dead_letters += 1;
    }

    /// Chooses the target of the next result, and its sequence number there.
    fn number(&mut self, key: Option<&[u8]>) -> (usize, u64) {
        let target = match (self.sequences.len(), key) {
            (1, _) => 0,
            (targets, Some(key)) if self.job.has_row_ids() => {
                partition_for_key(&partition_key(key), targets as i32) as usize
            }
            (targets, Some(key)) => partition_for_key(key, targets as i32) as usize,
            (targets, None) => (self.counters.results / KEYLESS_RUN % targets as u64) as usize,
        };
        self.counters.results += 1;
        self.sequences[target] += 1;
        (target, self.sequences[target] - 1)
    }
}

impl Reporter for Results<'_> {
    fn write_group_key(&self, group: &[u8], out: &mut String) {
        self.job.write_group_key(group, out);
    }

    fn is_full(&self, reports: usize) -> bool {
        reports >= self.results_max
            || self.outputs.is_full(self.results_max)
            || (self.exchange.as_ref()).is_some_and(|it| it.outbox.bytes() >= Outputs::BYTES_MAX)
    }

    fn undecided(&self, position: Position) -> Option<SourceRecord> {
        self.undecided.get(&position).cloned()
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.exchange.as_mut()?.outbox)
    }

    fn has_room(&self, size: StateSize) -> bool {
        self.room.holds(size)
    }

    fn keeps_latest_only(&self) -> bool {
        self.job.keeps_latest_only()
    }

    fn report(&mut self, report: Report<'_>) -> Reported {
        let Report {
            group,
            window,
            before,
            accumulators,
            ..
        } = report;
        if !self.scope.times.contains(&self.job.shown(window).start()) {
            return before;
        }
        let value = self
            .job
            .write_result_value(
                group,
                report.group_key,
                window,
                before.results,
                accumulators,
                &mut self.text,
            )
            .map(|value| self.blocks.copy(value));
        let failures = &self.text.failures;
        if failures.count() > 0 || failures.inaccuracies(Inaccuracy::Estimate) > 0 {
            self.failures.add(&std::mem::take(&mut self.text.failures));
        }
        check_accuracy(accumulators, self);
        self.observed.left_out_by_having += u64::from(value.is_none());
        if value.is_none() && !before.is_shown {
            return before;
        }
        let key = self.result_key(report.group_key, window);
        // If a revision is too large, retract the previous result, which is outdated.
        let source = no_source(window.max_timestamp());
        let counts = self.job.write_counts(accumulators);
        let of_header = counts
            .as_ref()
            .map_or(0, |it| COUNTS_HEADER.len() + it.len() + 4);
        let value = value.filter(|value| self.admit(source, Some(&key), value, of_header));
        if value.is_none() && !before.is_shown {
            return before;
        }
        let reported = Reported {
            results: before.results.saturating_add(1),
            is_shown: value.is_some(),
        };
        let counts = counts.filter(|_| value.is_some()).map(Bytes::from);
        self.write(report.group_key, key, window, value, counts);
        reported
    }

    fn retract(&mut self, group_key: &str, window: Window) {
        let key = self.result_key(group_key, window);
        self.write(group_key, key, window, None, None);
    }

    /// Writes an alert state change. It skips the size check, because these must always arrive.
    fn write_record(&mut self, key: Vec<u8>, window: Window, value: Vec<u8>) {
        if self.scope.times.contains(&window.max_timestamp()) {
            self.push(Written {
                key: Some(key),
                value,
                headers: Vec::new(),
                timestamp: window.max_timestamp(),
            });
        }
    }

    fn write_single(&mut self, written: Written) {
        self.write_result_of(no_source(written.timestamp), written);
    }

    fn write_result_of(&mut self, source: Position, written: Written) {
        let headers = written.headers.iter();
        let headers =
            headers.map(|(name, value)| name.len() + value.as_ref().map_or(0, Bytes::len) + 2);
        if self.scope.times.contains(&written.timestamp)
            && self.admit(
                source,
                written.key.as_deref(),
                &written.value,
                headers.sum(),
            )
        {
            self.push(written);
        }
    }

    fn write_tombstone(&mut self, key: &[u8], timestamp: i64, headers: Headers) {
        if !self.scope.times.contains(&timestamp) {
            return;
        }
        let (target, sequence) = self.number(Some(key));
        self.outputs.bytes += key.len();
        let key = self.blocks.copy(key);
        self.emit(ResultRecord {
            key: Some(key),
            value: None,
            headers,
            timestamp,
            target,
            sequence,
        });
    }

    fn unreadable(&mut self, reason: String, record: SourceRecord) {
        if self
            .scope
            .answers_for_unreadable(record.source_partition, record.offset)
        {
            self.dead_letter(reason, record);
        }
    }

    fn late(&mut self, record: SourceRecord, window: Window) {
        let SourceRecord {
            timestamp,
            source_partition,
            offset,
            ..
        } = record;
        if !self
            .scope
            .answers_for_late(timestamp, source_partition, offset)
        {
            return;
        }
        let position = Position {
            event_time: timestamp,
            partition: source_partition,
            offset,
        };
        let record = self.undecided.get(&position).cloned().unwrap_or(record);
        self.outputs.bytes += record.value.as_ref().map_or(0, Bytes::len);
        self.outputs.late.push(LateRecord {
            event_time: timestamp,
            record,
            window,
            watermark: self.watermark,
            sequence: self.counters.late,
        });
        self.counters.late += 1;
    }

    fn mark(&mut self, cause: Loss, times: Range<i64>, count: u64) {
        let own = &self.scope.times;
        let (from, to) = (times.start.max(own.start), times.end.min(own.end));
        if from < to {
            self.dropped.count += count;
            self.dropped.times.add(cause, from, to);
        }
    }

    fn note_session(&mut self, session: Window) {
        let length_ms = session.end().saturating_sub(session.start());
        self.dropped.session_ms = self.dropped.session_ms.max(length_ms);
    }

    fn failed(&mut self, count: u64, example: &str) {
        self.failures.note(count, example);
    }

    fn fail_query(&mut self, reason: &str) {
        self.failures.note_fatal(reason);
    }

    fn mixed_series(&mut self) {
        self.failures.note_mixed_series();
    }

    fn inaccurate(&mut self, kind: Inaccuracy) {
        self.failures.note_inaccuracy(kind);
    }

    fn observed(&mut self) -> Option<&mut MergeObserved> {
        Some(self.observed)
    }
}

/// A placeholder position for a result that has no single source record.
fn no_source(event_time: i64) -> Position {
    Position {
        event_time,
        partition: -1,
        offset: -1,
    }
}

/// An arena for result bytes, which avoids an allocation per result.
#[derive(Default)]
struct Blocks {
    rest: BytesMut,
    /// The size of the last block. Blocks grow, because many reports have only a few results.
    block_bytes: usize,
}

impl Blocks {
    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if self.rest.capacity() < bytes.len() {
            self.block_bytes = (2 * self.block_bytes).clamp(512, 32 << 10);
            self.rest = BytesMut::with_capacity(self.block_bytes.max(bytes.len()));
        }
        self.rest.extend_from_slice(bytes);
        self.rest.split().freeze()
    }
}
