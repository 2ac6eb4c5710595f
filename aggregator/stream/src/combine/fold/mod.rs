//! Folding: adds each record to a partial row, or sends it as a late candidate or a dead letter.

pub mod ahead;
pub(super) mod bypass;
mod candidates;
mod columns;
mod event_columns;
mod events;
mod joined;
pub(crate) mod known_rows;
mod rows;
pub(super) mod tables;
mod upserts;

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::accumulator::{Accumulator, encode_all};
use streamgauge_aggregates::disorder::{Disorder, DisorderMeter};
use streamgauge_aggregates::incomplete::Loss;
use streamgauge_aggregates::partial::{
    RowTime, SourceRecord, encode_dead_letter, encode_late_candidate,
};
use streamgauge_aggregates::watermark::{SourceWatermark, WATERMARK_MIN};
use streamgauge_aggregates::window::{Pane, SessionWindows, WindowAssigner};
use streamgauge_common::bounds::{HEADER_BYTES, ROW_BYTES_MAX};
use streamgauge_common::fault::Fault;
use streamgauge_formats::decode::columns::{SMALL_RECORD_BYTES, is_large};
use streamgauge_formats::decode::reading::Reading;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::{Plan, Scratch};
use streamgauge_protocol::batch::{BatchRecords, RecordError, RecordRef};
use streamgauge_protocol::partitioner::partition_for_key;

use super::Combiner;
use super::counters::count_bad;
use super::lost_groups::{Lost, sender_of};
use super::pending::RowIndex;

/// The working state for folding one batch: constants, and hot values that can stay in registers.
struct Fold {
    job: Arc<Plan>,
    assigner: WindowAssigner,
    /// The most recent record's pane, cached since the next record usually shares it. Not for
    /// sessions.
    pane: Option<Pane>,
    /// The job's session windows; `None` for other kinds of window.
    sessions: Option<SessionWindows>,
    source_partition: i32,
    bound_ms: i64,
    /// The latest event time that is accepted. Later times are too far ahead of the clock.
    latest_ms: i64,
    /// Event times are capped at this value when they advance the watermark.
    observed_ms_max: i64,
    always_whole: bool,
    /// True if the source's records are upserts. See [`Plan::latest`].
    takes_upserts: bool,
    /// True if a record may split into several rows. See [`Plan::may_split`].
    may_split: bool,
    /// True if events are deferred for a broadcast join. See [`Combiner::joins_events`].
    joins_events: bool,
    /// True if the positions of events are delta-encoded, as the current planner allows.
    has_deltas: bool,
    covered_max: i64,
    /// The limit that the other sources, and this source's unread history, put on the watermark.
    others: i64,
    state: SourceWatermark,
    /// If the source is a table with a watermark: the watermark of the row versions read.
    versions: Option<SourceWatermark>,
    /// Whether any record had a usable event time.
    is_active: bool,
    next_offset: i64,
    /// The offset at which to stop reading. See [`Combiner::end_offset`].
    end_offset: i64,
    /// The event times covered by this job version's windows. No pane crosses these bounds.
    times: Range<i64>,
    /// A reusable buffer for an event's shuffle key.
    key: String,
    meter: DisorderMeter,
    /// Event time minus Kafka timestamp of the last roughly in-order record. See `Source::skew_ms`.
    skew_ms: i64,
    /// In a pre-aggregator: the least event time that was accepted as on time, but that a higher
    /// watermark would have made late.
    earliest_ms: i64,
}

/// A time this close to the newest event time counts neither as out of order nor as a replay.
const NEAR_MS_MAX: u64 = 60_000;

impl Fold {
    /// Updates `skew_ms` if the record is roughly in order. Call this after updating `meter`.
    #[inline]
    fn note_skew(&mut self, event_time: i64, timestamp: i64) {
        if event_time.abs_diff(self.meter.newest_ms) <= NEAR_MS_MAX {
            self.skew_ms = event_time.saturating_sub(timestamp);
        }
    }

    /// Estimates the event time of a record that has none. A live record's timestamp is close to
    /// its event time. In a replay of older events, the previous record's skew is added.
    fn likely_time(&self, timestamp: i64) -> i64 {
        match timestamp.abs_diff(self.meter.newest_ms) <= NEAR_MS_MAX {
            true => timestamp,
            false => timestamp.saturating_add(self.skew_ms),
        }
    }

    fn lost<'g>(&self, cause: Loss, group: Option<&'g [u8]>) -> Lost<'g> {
        Lost {
            cause: Some(cause),
            group: group.map(|it| (self.source_partition, it)),
            sender: None,
            time_ms: self.meter.newest_ms.min(self.meter.now_ms),
            now_ms: self.meter.now_ms,
        }
    }
}

/// The supported event times. Outside this range, window bounds could overflow 64 bits.
const EVENT_TIMES: Range<i64> = i64::MIN / 4..i64::MAX / 4;

const FROM_THE_FUTURE: &str = Fault::TimeAhead.text();
const OVERSIZED: &str = Fault::Oversized.text();

/// True if the record could touch a session that is closed at `late_at`. Merge must then close that
/// session first, so that the record does not join it.
fn may_meet_closed_session(pane: &Pane, late_at: i64) -> bool {
    // A session ending at `late_at + 1` is closed at `late_at`, yet touches a record at its end.
    pane.span.start() <= late_at.saturating_add(1)
}

/// How a record that is late for some of its windows is sent to merge.
enum Classification {
    Row(RowTime),
    /// Sent as an individual record, because it is or may be late for all of its windows.
    Candidate {
        classified_at: i64,
    },
}

impl Combiner {
    fn begin_fold(&mut self, source_partition: i32, now_ms: i64) -> Option<Fold> {
        let others = self
            .sources
            .iter()
            .filter(|(partition, _)| **partition != source_partition)
            .map(|(_, source)| source.watermark_max());
        let others = match self.job.has_periodic_watermarks {
            true => WATERMARK_MIN,
            false => others.min().unwrap_or(i64::MAX),
        };
        // Discard the counter changes since the last fold: a pre-aggregate has its own offset
        // counts.
        self.settle();
        let job = self.job.clone();
        let (assigner, times) = match job
            .tree
            .as_ref()
            .and_then(|it| it.tagged_partials(source_partition))
        {
            None => (
                self.assigner.clone(),
                self.scope.times.start..self.scope.last_end_ms,
            ),
            // Do not limit event times here, since a tree applies the version's scope to its
            // results.
            Some(partials) => {
                self.turn_to(partials);
                let windows = partials.windows.clone();
                (
                    windows.unwrap_or_else(WindowAssigner::endless),
                    i64::MIN..i64::MAX,
                )
            }
        };
        self.counting
            .panes
            .turn_to(split_source(source_partition).0);
        let source = self.sources.get(&source_partition)?;
        if source.next_offset < source.covered_max {
            // Hand out the pane counts first: the next records count for only some internal
            // partitions.
            self.distribute_panes(|_| true);
        }
        let source = self.sources.get(&source_partition)?;
        self.missing_schema = None;
        // Derive the newest time from the watermark, to cover records read elsewhere or before a
        // restart.
        let reached_ms = (source.state.watermark.max(self.watermark))
            .saturating_add(self.job.max_out_of_orderness_ms)
            .saturating_add(1);
        Some(Fold {
            meter: DisorderMeter {
                source: source_partition,
                now_ms,
                newest_ms: source.newest_ms.max(reached_ms),
                disorder: Disorder::default(),
            },
            job,
            skew_ms: source.skew_ms,
            pane: None,
            sessions: match assigner {
                WindowAssigner::Session(sessions) => Some(sessions),
                _ => None,
            },
            assigner,
            source_partition,
            bound_ms: self.job.max_out_of_orderness_ms.max(source.disorder_ms),
            latest_ms: now_ms.saturating_add(self.job.max_ahead_ms),
            observed_ms_max: now_ms.saturating_add(self.job.clock_lead_ms),
            always_whole: !self.is_sole(),
            takes_upserts: self.job.latest.is_some(),
            may_split: self.job.may_split(source_partition),
            joins_events: self.joins_events(source_partition),
            has_deltas: self
                .job
                .tree
                .as_ref()
                .is_some_and(|tree| !tree.has_legacy_planner),
            covered_max: source.covered_max,
            others: others.min(source.ceiling()),
            state: SourceWatermark {
                watermark: source.own_watermark(),
                ..source.state
            },
            versions: None,
            is_active: false,
            next_offset: source.next_offset,
            end_offset: self.end_offset(source_partition),
            times,
            key: String::new(),
            earliest_ms: self.counting.earliest_ms.unwrap_or(i64::MAX),
        })
    }

    /// Folds the records of a batch. Returns false if the combiner had to stop before the end.
    pub(super) fn add_records(
        &mut self,
        source_partition: i32,
        records: &BatchRecords,
        now_ms: i64,
    ) -> Result<bool, RecordError> {
        let Some(mut fold) = self.begin_fold(source_partition, now_ms) else {
            return Ok(true);
        };
        let mut group = Vec::new();
        let mut scratch = std::mem::take(&mut self.scratch).reuse();
        scratch.begin_batch(records.as_bytes());
        let mut outcome = Ok(true);
        self.sample(&fold, records, now_ms);
        for record in records.iter() {
            let record = match record {
                Ok(record) => record,
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            };
            if !(fold.next_offset..fold.end_offset).contains(&record.offset) {
                continue;
            }
            if self.is_full() {
                outcome = Ok(false);
                break;
            }
            group.clear();
            self.add_record(&mut fold, &record, &mut scratch, &mut group);
            if self.missing_schema.is_some() {
                outcome = Ok(false);
                break;
            }
            self.pass(&mut fold, record.offset);
        }
        self.scratch = scratch.reuse();
        self.note_results(source_partition, records, fold.next_offset);
        self.end_fold(&fold, now_ms);
        outcome
    }

    /// Treats the records of a piece as unreadable, because they are too large to decode in memory.
    pub fn add_oversized(&mut self, source_partition: i32, piece: &BatchRecords, now_ms: i64) {
        let Some(mut fold) = self.begin_fold(source_partition, now_ms) else {
            return;
        };
        let scratch = std::mem::take(&mut self.scratch).reuse();
        for record in piece.iter().map_while(Result::ok) {
            if !(fold.next_offset..fold.end_offset).contains(&record.offset) {
                continue;
            }
            let reason = Cow::Borrowed(OVERSIZED);
            if record.key.is_some_and(|key| key.len() > ROW_BYTES_MAX) {
                // Skip `add_reading`, where an upsert would copy a key that is too large for any
                // row.
                self.counters.records_in += 1;
                let partition = self.partition_of_source(&fold);
                self.add_dead_letter(&fold, &record, partition, reason);
            } else {
                self.add_reading(&mut fold, &record, Reading::Bad { reason }, &scratch, &[]);
            }
            self.pass(&mut fold, record.offset);
        }
        self.scratch = scratch.reuse();
        self.end_fold(&fold, now_ms);
    }

    fn sample(&mut self, fold: &Fold, records: &BatchRecords, now_ms: i64) {
        let unread = records
            .iter()
            .map_while(Result::ok)
            .filter(|record| (fold.next_offset..fold.end_offset).contains(&record.offset));
        self.counters
            .observed
            .sample(fold.source_partition, unread, now_ms);
    }

    /// Moves past a record that has been folded.
    #[inline]
    fn pass(&mut self, fold: &mut Fold, offset: i64) {
        fold.next_offset = offset + 1;
        if offset < fold.covered_max {
            self.count_covered(fold.source_partition, offset);
        }
    }

    fn end_fold(&mut self, fold: &Fold, now_ms: i64) {
        if fold.joins_events {
            self.send_deferred();
        }
        let source_counts = self.settle();
        self.counting.earliest_ms = Some(fold.earliest_ms).filter(|time| *time < i64::MAX);
        if let Some(source) = self.sources.get_mut(&fold.source_partition) {
            source.source_counts.add(&source_counts);
            source.source_counts.disorder.add(&fold.meter.disorder);
            (source.newest_ms, source.skew_ms) = (fold.meter.newest_ms, fold.skew_ms);
            source.next_offset = fold.next_offset;
            if let Some(versions) = fold
                .versions
                .filter(|_| self.job.idle_timeout_ms().is_some())
            {
                source.expect_versions_after(versions.watermark, now_ms);
            }
            if fold.is_active {
                source.raise(fold.state.watermark);
                (source.state.idle, source.is_quiet) = (false, false);
                source.active_at_ms = now_ms;
                self.grace.raise(fold.state.watermark);
                self.grace.update(self.counters.records_in, now_ms);
            }
        }
        self.pass_history(fold.source_partition, fold.next_offset);
    }

    #[inline]
    fn add_record<'a>(
        &mut self,
        fold: &mut Fold,
        record: &RecordRef<'a>,
        scratch: &mut Scratch<'a>,
        group: &mut Vec<u8>,
    ) {
        if !(fold.may_split && self.add_if_split(fold, record, scratch, group)) {
            let reading = self.read(fold, record, scratch, group);
            self.add_reading(fold, record, reading, scratch, group);
        }
        (self.counters.observed.exemplars).end_record(fold.source_partition, record);
    }

    #[inline]
    fn read<'a>(
        &mut self,
        fold: &Fold,
        record: &RecordRef<'a>,
        scratch: &mut Scratch<'a>,
        group: &mut Vec<u8>,
    ) -> Reading {
        let earliest_ms = fold.state.watermark.saturating_add(1);
        let reading = fold
            .job
            .read(fold.source_partition, record, earliest_ms, scratch, group);
        fold.job.observe(scratch, &mut self.counters.observed);
        let has_passed = matches!(reading, Reading::Row { .. } | Reading::Event { .. });
        self.counters.observed.exemplars.end_row(has_passed);
        reading
    }

    #[inline]
    fn add_reading(
        &mut self,
        fold: &mut Fold,
        record: &RecordRef<'_>,
        reading: Reading,
        scratch: &Scratch<'_>,
        group: &[u8],
    ) {
        let timed = match reading {
            Reading::Row { event_time } | Reading::Event { event_time, .. } => {
                Some((event_time, true))
            }
            Reading::Filtered { event_time } => Some((event_time, false)),
            _ => None,
        };
        let (set_aside, lacks_value) = (self.counting.set_aside(), fold.job.take_left_out(scratch));
        self.fold_reading(fold, record, reading, scratch, group);
        if let Some((time, is_kept)) = timed.filter(|_| self.counting.set_aside() == set_aside) {
            match lacks_value && is_kept {
                true => self.mark_unreadable(fold, record.offset, time, true),
                false => self.counting.panes.count_one(time, is_kept),
            }
            fold.note_skew(time, record.timestamp);
        }
    }

    #[inline]
    fn fold_reading(
        &mut self,
        fold: &mut Fold,
        record: &RecordRef<'_>,
        reading: Reading,
        scratch: &Scratch<'_>,
        group: &[u8],
    ) {
        self.counters.records_in += 1;
        let earliest_ms = fold.state.watermark.saturating_add(1);
        if fold.takes_upserts && !matches!(reading, Reading::NeedsSchema { .. }) {
            return self.add_upsert(fold, record, reading, scratch, group);
        }
        let (event_time, wanted) = match reading {
            Reading::Skipped => {
                self.counters.observed.skipped += 1;
                self.counters.filtered += 1;
                return;
            }
            Reading::Row { event_time } => (event_time, true),
            Reading::Filtered { event_time } => (event_time, false),
            Reading::NeedsSchema { id } => {
                self.counters.records_in -= 1;
                self.missing_schema = Some(id);
                return;
            }
            Reading::Event {
                event_time,
                key_bytes,
            } => {
                let (key, payload) = group.split_at(key_bytes);
                return self.add_event(fold, record, event_time, key, payload);
            }
            Reading::Bad { reason } => {
                let partition = self.partition_of_source(fold);
                let (time, group) = fold.job.trace(scratch);
                return self.add_unreadable(
                    fold,
                    record,
                    partition,
                    reason,
                    (time, group.as_deref()),
                );
            }
        };
        if !EVENT_TIMES.contains(&event_time) {
            let partition = self.partition_of_source(fold);
            let reason = Cow::Borrowed(Fault::TimeRange.text());
            return self.add_dead_letter(fold, record, partition, reason);
        }
        // A time that the watermark has already reached is not ahead. A fast clock may have moved
        // the watermark there, and clock-based event times never go back.
        let is_ahead = event_time > fold.latest_ms && event_time > earliest_ms;
        // Only an aggregate without windows accepts records from the future.
        if is_ahead && !self.pending.keeps_latest() {
            return self.add_from_the_future(fold, record, wanted, group);
        }
        // Classify the record by the watermark before it advances it, as Flink does. A record
        // cannot close its own window anyway.
        let watermark = self.watermark;
        if !is_ahead {
            self.observe(fold, event_time);
            fold.meter.advance(event_time, || record.offset);
        }
        let pane = match fold.pane {
            _ if !wanted => None,
            Some(pane) if pane.span.contains(event_time) => Some(pane),
            _ if !fold.times.contains(&event_time)
                && !self.is_earlier_reading(fold, record, event_time) =>
            {
                return self.add_of_another_version(fold, record, scratch, event_time, group);
            }
            _ => fold.assigner.pane_at(event_time),
        };
        let Some(pane) = pane else {
            // The filter excludes the record, or it lies between two windows.
            self.counters.filtered += 1;
            return;
        };
        if fold.sessions.is_some() || pane.span.end() <= fold.meter.newest_ms {
            fold.meter.count(event_time);
        }
        let late_at = self.late_at(watermark.max(self.internal_watermark_max));
        let is_late = match fold.sessions {
            None => {
                // Do not cache a pane before the version's times: its records each need the check
                // above.
                if event_time >= fold.times.start {
                    fold.pane = Some(pane);
                }
                pane.first.is_closed_at(late_at)
            }
            Some(_) => may_meet_closed_session(&pane, late_at),
        };
        let session = fold
            .sessions
            .filter(|_| !fold.always_whole)
            .and_then(|sessions| {
                self.pending
                    .session(&sessions, pane.span, group, late_at, is_late)
            });
        let row = if let Some(row) = session {
            self.unless_covered(fold, record.offset, row)
                .inspect(|row| self.pending.extend_session(*row, pane.span))
        } else if is_late || fold.always_whole {
            if self.leaves_over(record, fold.state.watermark, fold.skew_ms) {
                return;
            }
            match self.classify(fold, watermark, &pane, group) {
                Classification::Row(time) => self.row(fold, record.offset, &pane, time, group),
                Classification::Candidate { classified_at } => {
                    return self.add_late_candidate(
                        fold,
                        record,
                        scratch,
                        classified_at,
                        event_time,
                        &pane,
                        group,
                    );
                }
            }
        } else {
            self.row(fold, record.offset, &pane, RowTime::First, group)
        };
        let Some(row) = row else {
            return;
        };
        fold.earliest_ms = fold.earliest_ms.min(event_time);
        let is_large = is_large(record) || fold.job.argument_bytes(scratch) > SMALL_RECORD_BYTES;
        self.pending.note_times([(row, event_time)]);
        self.pending.update(row, is_large, |row| {
            fold.job.add_to_row(scratch, row);
        });
    }

    /// True if the record belongs to an earlier version's windows, but may be the last reading
    /// before this version's. Merge emits no result for it.
    #[cold]
    fn is_earlier_reading(&self, fold: &Fold, record: &RecordRef<'_>, event_time: i64) -> bool {
        event_time < fold.times.start
            && fold
                .job
                .tree
                .as_ref()
                .is_some_and(|tree| tree.look_back_ms() > 0)
            && !(self.scope).answers_for_late(event_time, fold.source_partition, record.offset)
    }

    /// Handles a record outside this version's windows. It is sent as a late candidate if this
    /// version must report it as late, and otherwise counted as filtered.
    #[cold]
    fn add_of_another_version(
        &mut self,
        fold: &Fold,
        record: &RecordRef<'_>,
        scratch: &Scratch<'_>,
        event_time: i64,
        group: &[u8],
    ) {
        let is_late = self
            .scope
            .answers_for_late(event_time, fold.source_partition, record.offset);
        let Some(pane) = is_late.then(|| fold.assigner.pane_at(event_time)).flatten() else {
            self.counters.filtered += 1;
            return;
        };
        if !self.leaves_over(record, fold.state.watermark, fold.skew_ms) {
            self.add_late_candidate(
                fold,
                record,
                scratch,
                self.watermark,
                event_time,
                &pane,
                group,
            );
        }
    }

    /// Advances the source's and the combiner's watermarks with a record's event time.
    #[inline]
    fn observe(&mut self, fold: &mut Fold, event_time: i64) {
        fold.state
            .observe(event_time.min(fold.observed_ms_max), fold.bound_ms);
        fold.is_active = true;
        self.watermark = self.watermark.max(fold.state.watermark.min(fold.others));
    }

    /// Finds or adds the row of a record. `None` if merge has the record already.
    #[inline(always)]
    fn row(
        &mut self,
        fold: &Fold,
        offset: i64,
        pane: &Pane,
        time: RowTime,
        group: &[u8],
    ) -> Option<RowIndex> {
        let hash = match fold.sessions {
            None => self.pending.hash(pane, group),
            // Hash only the group, since the table holds one session per group.
            Some(_) => self.pending.hash_group(group),
        };
        if fold.sessions.is_none()
            && let Some(row) = self.pending.find(hash, pane, time, group)
        {
            return self.unless_covered(fold, offset, row);
        }
        let partition = self.partition_of_group(fold, group);
        if offset < fold.covered_max && self.is_covered(fold, offset, partition) {
            return None;
        }
        Some(match fold.sessions {
            None => self.pending.insert(hash, pane, time, group, partition),
            Some(_) => self
                .pending
                .insert_session(hash, pane, time, group, partition),
        })
    }

    /// Returns `row`, or `None` if its internal partition already has the record at `offset`.
    #[inline]
    fn unless_covered(&self, fold: &Fold, offset: i64, row: RowIndex) -> Option<RowIndex> {
        let is_covered = offset < fold.covered_max
            && self.is_covered(fold, offset, self.pending.internal_partition(row));
        (!is_covered).then_some(row)
    }

    /// Decides how to send a record whose first window has closed according to the greatest
    /// watermark of all internal partitions.
    fn classify(&self, fold: &Fold, watermark: i64, pane: &Pane, group: &[u8]) -> Classification {
        let partition = self.partition_of_group(fold, group);
        let internal = self.internals.get(partition as usize);
        let classified_at =
            internal.map_or(watermark, |internal| watermark.max(internal.watermark));
        let late_at = self.late_at(classified_at);
        if fold.always_whole || pane.last.is_closed_at(late_at) {
            return Classification::Candidate { classified_at };
        }
        if fold.sessions.is_some() {
            return Classification::Row(match may_meet_closed_session(pane, late_at) {
                true => RowTime::At(classified_at),
                false => RowTime::First,
            });
        }
        // Add 1, since a window that ends at `late_at + 1` is already closed at `late_at`.
        let closed = fold
            .assigner
            .last_ending_by(pane, late_at.saturating_add(1));
        // Use the watermark at which the last of these windows closed, rather than the current one,
        // so that records that missed the same windows share a row.
        Classification::Row(closed.map_or(RowTime::First, |window| {
            let lateness = fold.job.allowed_lateness_ms;
            RowTime::At(window.max_timestamp().saturating_add(lateness))
        }))
    }

    /// Sends a possibly late record individually, for merge to classify, unless merge already has
    /// it.
    #[allow(clippy::too_many_arguments)]
    fn add_late_candidate(
        &mut self,
        fold: &Fold,
        record: &RecordRef<'_>,
        scratch: &Scratch<'_>,
        classified_at: i64,
        event_time: i64,
        pane: &Pane,
        group: &[u8],
    ) {
        let partition = self.partition_of_group(fold, group);
        if record.offset < fold.covered_max && self.is_covered(fold, record.offset, partition) {
            return;
        }
        let Some(internal) = self.internals.get_mut(partition as usize) else {
            return;
        };
        let accumulators = accumulators_of(&self.job, self.pending.layout(), scratch);
        let whole = source_record(fold.source_partition, record, self.job.keeps_late_records());
        let encoded = encode_late_candidate(
            classified_at,
            self.pending.len(),
            event_time,
            self.pending.sent_span(pane, event_time),
            group,
            |out| {
                out.extend(self.pending.tag());
                encode_all(&accumulators, out)
            },
            &whole,
        );
        self.encoded_bytes += encoded.len();
        internal.builder.add_encoded(encoded);
        internal.note_classified(classified_at);
        if fold.sessions.is_some() || self.pending.tag().is_some() {
            internal.open_panes.reopen();
        }
        internal.has_data = true;
        self.count_late_candidate(fold.source_partition, record.offset, partition);
        self.note_lost(fold.lost(Loss::Late, Some(group)));
    }

    /// Treats a record too far ahead of the clock as unreadable, unless it is filtered out. See
    /// "Times from the future" in `combine/mod.rs`.
    #[cold]
    fn add_from_the_future(
        &mut self,
        fold: &Fold,
        record: &RecordRef<'_>,
        wanted: bool,
        group: &[u8],
    ) {
        if !wanted {
            self.counters.filtered += 1;
            return;
        }
        let partition = self.partition_of_group(fold, group);
        self.add_unreadable(
            fold,
            record,
            partition,
            Cow::Borrowed(FROM_THE_FUTURE),
            (None, Some(group)),
        );
    }

    fn partition_of_group(&self, fold: &Fold, group: &[u8]) -> i32 {
        if self.config.internal_partition_count == 1 {
            return 0;
        }
        if let Some(partition) = fold.routed(None, group) {
            return partition;
        }
        partition_for_key(
            fold.job.group_key(group).as_bytes(),
            self.config.internal_partition_count,
        )
    }

    /// The internal partition for records without a group.
    fn partition_of_source(&self, fold: &Fold) -> i32 {
        self.dead_letter_partition(fold.source_partition)
    }

    /// The internal partition that gets the unreadable records of a source partition.
    pub fn dead_letter_partition(&self, source_partition: i32) -> i32 {
        source_partition.rem_euclid(self.config.internal_partition_count)
    }

    fn add_dead_letter(
        &mut self,
        fold: &Fold,
        record: &RecordRef<'_>,
        partition: i32,
        reason: Cow<'static, str>,
    ) {
        self.add_unreadable(fold, record, partition, reason, (None, None));
    }

    /// Counts an unreadable record, and sends a dead letter if the job keeps them. `time` and
    /// `group` are the record's event time and group, if known.
    fn add_unreadable(
        &mut self,
        fold: &Fold,
        record: &RecordRef<'_>,
        partition: i32,
        reason: Cow<'static, str>,
        (time, group): (Option<i64>, Option<&[u8]>),
    ) {
        if self.leaves_over(record, fold.state.watermark, fold.skew_ms) {
            return;
        }
        if record.value.is_some() && !self.job.is_table(fold.source_partition) {
            self.note_lost(Lost {
                sender: group.is_none().then(|| sender_of(record)),
                ..fold.lost(Loss::Unreadable, group)
            });
            let is_parsed = time.is_some() || group.is_some();
            let time = time.unwrap_or_else(|| fold.likely_time(record.timestamp));
            self.mark_unreadable(fold, record.offset, time, is_parsed);
        }
        if self.job.keeps_dead_letters()
            && self
                .scope
                .answers_for_unreadable(fold.source_partition, record.offset)
        {
            let covered =
                record.offset < fold.covered_max && self.is_covered(fold, record.offset, partition);
            if let (false, Some(internal)) = (covered, self.internals.get_mut(partition as usize)) {
                let encoded = encode_dead_letter(
                    &reason,
                    &source_record(fold.source_partition, record, true),
                );
                self.encoded_bytes += encoded.len();
                internal.builder.add_encoded(encoded);
                internal.has_data = true;
            }
        }
        if self.count_unreadable()
            && !self.is_covered(fold, record.offset, 0)
            && let Some(first) = self.internals.first_mut()
        {
            count_bad(&mut first.offset_counts.reasons, reason.clone())
                .replace(fold.source_partition, record);
        }
        count_bad(&mut self.counters.bad, reason).replace(fold.source_partition, record);
    }

    /// Marks the results at `time` as incomplete, because a record or a value in it is unreadable.
    #[cold]
    fn mark_unreadable(&mut self, fold: &Fold, offset: i64, time: i64, is_parsed: bool) {
        self.counting.panes.count_unreadable(time, is_parsed);
        if !self.is_covered(fold, offset, 0)
            && let Some(first) = self.internals.first_mut()
        {
            first.offset_counts.lost.add_instant(Loss::Unreadable, time);
        }
    }

    #[cold]
    fn is_covered(&self, fold: &Fold, offset: i64, internal_partition: i32) -> bool {
        let internal = self.internals.get(internal_partition as usize);
        let offset_range = internal.and_then(|internal| internal.sent.get(&fold.source_partition));
        offset_range.is_some_and(|offset_range| offset < offset_range.to_offset)
    }
}

/// Builds accumulators that contain only the record last read into `scratch`.
fn accumulators_of(job: &Plan, layout: &RowLayout, scratch: &Scratch<'_>) -> Vec<Accumulator> {
    let functions = layout.places().iter().map(|(function, _)| *function);
    let mut accumulators: Vec<_> = functions.map(Accumulator::new).collect();
    job.add(scratch, &mut accumulators);
    accumulators
}

fn source_record(source_partition: i32, record: &RecordRef<'_>, whole: bool) -> SourceRecord {
    let headers = record.headers.filter(|_| whole).map_while(Result::ok);
    let place = SourceRecord {
        source_partition,
        offset: record.offset,
        timestamp: record.timestamp,
        key: None,
        value: None,
        headers: Vec::new(),
    };
    let length = |part: Option<&[u8]>| part.map_or(0, <[u8]>::len);
    let of_headers = headers
        .clone()
        .map(|header| header.key.len() + length(header.value));
    let bytes = length(record.key) + length(record.value) + of_headers.sum::<usize>();
    if whole && bytes + HEADER_BYTES * headers.clone().count() > ROW_BYTES_MAX {
        return place.with_truncated(record.key, record.value, bytes);
    }
    SourceRecord {
        key: record.key.filter(|_| whole).map(Bytes::copy_from_slice),
        value: record.value.filter(|_| whole).map(Bytes::copy_from_slice),
        headers: headers
            .map(|header| {
                (
                    Bytes::copy_from_slice(header.key.as_bytes()),
                    header.value.map(Bytes::copy_from_slice),
                )
            })
            .collect(),
        ..place
    }
}
