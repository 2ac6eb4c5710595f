//! Merge: turns partial rows into results. Each internal partition has one [`Merger`]. In a job
//! with several stages, only the last one makes results; `exchange` connects them.
//!
//! Everything a merger does follows from the internal log alone. After a crash it restores a
//! snapshot, replays the log from the snapshot's offset, and gives each output the same sequence
//! number as before. The runtime asks the derived partition how many outputs it has and appends
//! only the later ones, so each output is there exactly once.
//!
//! **Accepting a batch.** The merger accepts a batch only if every offset range in it continues the
//! merger's range for that source partition: it begins where that range ends, and its leader epoch
//! is not older. Where the merger has no range, the batch's range must be an initial one. Otherwise
//! the whole batch is refused ([`Outputs::refused`]): it is a replay, or it comes from an older
//! leader epoch of the source, or a batch before it was lost. The sender then restarts from the
//! merger's offset ranges.
//!
//! The merger also refuses a batch if its own watermark is above the batch's limit. For a moment
//! two brokers may combine the same sources. The one that has read less of a source could then send
//! rows for windows that the other's offset ranges have already closed.
//!
//! **Time.** The watermark is the minimum over all source partitions of the job that are not marked
//! idle, or the greatest if all are; a partition that has never reported holds it back. When it has
//! reached the last millisecond of a window, merge reports the window: in the order of the windows
//! and, within one, of the group keys. An [`Operator`] keeps the windows.
//!
//! **Order within a batch.** Rows whose records were on time for all their windows are added first.
//! Every other item carries the watermark at which it arrived. Merge handles these in watermark
//! order, and before each one emits the windows that had ended by then. So a window gets only
//! records that arrived before its end, however many of them one batch contains.
//!
//! **Quiet streams.** Without records the watermark does not advance. So when all source partitions
//! are quiet, combine sends the time up to which windows have ended by its broker's clock
//! ([`PartialHeader::report_to`]), and merge emits them too. These windows stay open, so records
//! that arrive for them later still count. Their groups are emitted again when the clock or the
//! watermark next ends the window, unless they are unchanged since their last result.
//!
//! **Lateness.** A late candidate is late if all its windows had ended when it arrived. The
//! watermark at that moment is the one by which its combiner classified it, capped by the merger's
//! watermark for the sources of other combiners. A candidate that is not late is added as a row.
//!
//! A window accepts records until the watermark is past its end by the job's allowed lateness. If
//! some arrive after it was emitted, their groups are emitted again at once. With `auto`, a floor
//! replaces that cutoff (`floor.rs`).

mod budget;
mod conversion;
mod dropped;
mod exchange;
mod floor;
mod legacy;
mod lookahead;
mod results;
pub mod snapshot;
mod spill;
mod steps;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::accumulator::{empty_row, encode_all};
use streamgauge_aggregates::partial::{
    DeadLetter, Marks, OffsetRange, Partial, PartialHeader, RowBytes, RowTime, SourceRecord,
    checksum_of_ranges, decode_marked_header, decode_partial,
};
use streamgauge_aggregates::watermark::{
    SourceWatermark, WATERMARK_MIN, job_watermark, least_active,
};
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::CodecError;
use streamgauge_common::levels::LevelError;
use streamgauge_physical_plan::alert::{BatchTimes, Coverage, Forecast, Rules};
use streamgauge_physical_plan::observed::Observed;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::scope::Scope;
use streamgauge_protocol::batch::{BatchError, BatchHeader, BatchRecords};
use thiserror::Error;

use crate::combine::SourceRange;
use crate::merge::snapshot::SnapshotWriter;
pub use crate::operators::exchange::format::is_exchange_record;
pub use crate::operators::exchange::outbox::ExchangeBatch;
use crate::operators::legacy::timeline::Timeline;
pub use crate::operators::operator::MergeObserved;
use crate::operators::operator::{Due, Operator};
use crate::operators::revised::LatestOperator;
use crate::operators::tree::TreeOperator;
use crate::operators::window::alerts::AlertsOfGroup;
use crate::operators::window::table_alerts::AlertsOfRow;
use crate::operators::window::windows::Windows;
use crate::operators::window::windows_operator;
use crate::state::groups::FETCHED_MAX;
pub use crate::state::pane_spill::PaneSpill;
use crate::state::size::StateSize;
pub use crate::state::size::{ClosedState, Extent};
use budget::{Amount, Budget};
pub use dropped::Dropped;
use exchange::Exchange;
pub(crate) use floor::Floor;
pub use lookahead::Lookahead;
pub use results::RESULT_TOO_LARGE;
use spill::Spill;
use steps::{Row, Step, Steps, Undecided};

pub use streamgauge_physical_plan::failures::{ChangeFaults, Failures};

/// The limits of one merger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MergerConfig {
    /// While the state is larger than this, only batches that close a window are applied; see
    /// [`MergeError::StateFull`].
    pub state_bytes_max: usize,
    /// The most that one internal batch may decompress to.
    pub decompressed_bytes_max: usize,
    /// The most results per call, also counting group windows that produce no result. The rest wait
    /// for [`Merger::go_on`].
    pub results_max: usize,
    /// The number of partitions to which the merger writes results. That is 1 unless the job has a
    /// single internal partition; see [`streamgauge_physical_plan::plan::Plan::is_partitioned`].
    pub targets: usize,
}

impl Default for MergerConfig {
    /// 1 GiB of state, 256 MiB for a batch, 2,000 results at once.
    fn default() -> MergerConfig {
        MergerConfig {
            state_bytes_max: 1 << 30,
            decompressed_bytes_max: 256 << 20,
            results_max: 2_000,
            targets: 1,
        }
    }
}

/// Why a batch was not applied.
#[derive(Debug, Error)]
pub enum MergeError {
    #[error("internal partition {internal_partition}, batch at offset {offset}: {error}")]
    Batch {
        internal_partition: i32,
        offset: i64,
        error: BatchError,
    },
    /// The merger must be restored after this error: part of the batch may be in its state.
    #[error("internal partition {internal_partition}, batch at offset {offset}: {error}")]
    Corrupt {
        internal_partition: i32,
        offset: i64,
        error: CodecError,
    },
    /// Another version of the program wrote the batch. The merger is unchanged.
    #[error(transparent)]
    Level(#[from] LevelError),
    /// The state exceeds a limit. Nothing has changed or is lost: retry with a higher limit.
    #[error(
        "internal partition {internal_partition}: {} bytes of state are past a limit",
        size.bytes
    )]
    StateFull {
        internal_partition: i32,
        size: StateSize,
    },
}

/// A record of the derived topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResultRecord {
    pub key: Option<Bytes>,
    /// `None` is a tombstone, which retracts an earlier result with the same key.
    pub value: Option<Bytes>,
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// The window's last millisecond, or the event time of a single record.
    pub timestamp: i64,
    /// The index of the destination partition among the [`MergerConfig::targets`].
    pub target: usize,
    /// How many results this merger made for that target before this one.
    pub sequence: u64,
}

/// A record that arrived after its window was over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LateRecord {
    /// The whole record if the job keeps late records; otherwise without key, value and headers.
    pub record: SourceRecord,
    pub event_time: i64,
    pub window: Window,
    /// The watermark that had closed the window.
    pub watermark: i64,
    /// How many late records this merger had before this one.
    pub sequence: u64,
}

/// A record that could not be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetterRecord {
    pub letter: DeadLetter,
    /// True if the failure occurred in merge, so combine has not counted the record.
    pub is_from_merge: bool,
    /// How many dead letters this merger had before this one.
    pub sequence: u64,
}

/// A batch that the merger refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refusal {
    /// The combiner that sent the batch. It must restart if it is still running, unless merge was
    /// only replaying an old batch from the internal topic.
    pub combiner_id: i32,
    pub reason: RefusalReason,
}

/// Why the merger refused a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalReason {
    /// An offset range does not continue the merger's range for that source partition. Holds the
    /// first such range, or the batch's first range if the batch omits the mismatching one.
    OffsetRange {
        offset_range: OffsetRange,
        known: Option<SourceRange>,
    },
    /// The merger's watermark is above the batch's limit.
    Watermark { limit: i64, reached: i64 },
}

/// The outputs of one batch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outputs {
    pub results: Vec<ResultRecord>,
    pub late: Vec<LateRecord>,
    pub dead_letters: Vec<DeadLetterRecord>,
    pub refused: Option<Refusal>,
    /// The size of the values that the operator has made.
    pub bytes: usize,
}

impl Outputs {
    /// The size limit on one call's outputs. A limit on their number is not enough, because a join
    /// can produce many large results from little state.
    const BYTES_MAX: usize = 8 << 20;

    fn is_full(&self, results_max: usize) -> bool {
        self.results.len() >= results_max || self.bytes >= Outputs::BYTES_MAX
    }
}

/// Counters that are part of the state: they depend on the internal log alone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MergerCounters {
    pub batches: u64,
    pub batches_refused: u64,
    pub rows: u64,
    /// The output counts so far, which are also the next sequence numbers.
    pub results: u64,
    pub late: u64,
    pub dead_letters: u64,
    /// Rows whose windows were all closed. Combine never sends such a row; if it did, the row's
    /// records would be in no result and in no late topic.
    pub rows_for_closed_windows: u64,
}

/// The state machine that turns the batches of one internal partition into results.
#[derive(Debug)]
pub struct Merger {
    pub job: Arc<Plan>,
    pub config: MergerConfig,
    budget: Budget,
    /// See [`Merger::set_result_bytes_max`].
    result_bytes_max: usize,
    pub internal_partition: i32,
    /// All internal offsets below this one have been applied.
    pub next_offset: i64,
    pub source_partition_count: i32,
    pub sources: BTreeMap<i32, SourceRange>,
    pub watermark: i64,
    pub floor: Option<Floor>,
    /// See [`Merger::note_first_time`].
    first_ms: Option<i64>,
    /// See [`Merger::reported_to`]. Not in snapshots: combine sends it again after a restart.
    reported_to: i64,
    pub operator: Box<dyn Operator>,
    pub counters: MergerCounters,
    observed: MergeObserved,
    dropped: Dropped,
    failures: Failures,
    /// The number of results so far, by target.
    pub sequences: Vec<u64>,
    /// The remaining steps of the last batch.
    steps: Steps,
    undecided: Undecided,
    scope: Scope,
    /// Set if the job has several stages.
    exchange: Option<Box<Exchange>>,
    /// Set while a snapshot is being written.
    pub snapshot: Option<SnapshotWriter>,
    pub spill: Spill,
}

impl Merger {
    /// An empty merger that begins at the start of its internal partition. `source_partition_count`
    /// is the number of source partitions known so far; offset ranges may raise it.
    pub fn new(
        job: Arc<Plan>,
        internal_partition: i32,
        source_partition_count: i32,
        config: MergerConfig,
    ) -> Merger {
        let layout = RowLayout::new(&job.functions, job.places());
        // A tree that is a single window node runs as that node's operator alone.
        let tree = job.tree.as_ref().filter(|tree| !tree.is_plain_window());
        let operator: Box<dyn Operator> = match (tree, job.rules.as_ref()) {
            (Some(tree), _) => Box::new(TreeOperator::new(tree, &job, internal_partition)),
            (None, Some(rules)) if rules.follow_clock() => {
                Box::new(Windows::<AlertsOfRow>::new(Arc::clone(rules), layout))
            }
            (None, Some(rules)) => {
                Box::new(Windows::<AlertsOfGroup>::new(Arc::clone(rules), layout))
            }
            (None, None) => windows_operator(&job, None, job.windows(), &job.functions, layout),
        };
        let operator: Box<dyn Operator> = match (job.latest.as_ref(), job.flow.as_ref()) {
            (Some(latest), _) => Box::new(LatestOperator::new(
                &job,
                latest.upserts,
                internal_partition,
            )),
            (None, Some(flow)) => Box::new(Timeline::new(Arc::clone(flow), operator)),
            (None, None) => operator,
        };
        Merger {
            sequences: vec![0; config.targets.max(1)],
            exchange: Exchange::new(&job, internal_partition),
            floor: job.has_floor().then(Floor::new),
            first_ms: None,
            job,
            config,
            budget: Budget::default(),
            result_bytes_max: usize::MAX,
            internal_partition,
            next_offset: 0,
            source_partition_count,
            sources: BTreeMap::new(),
            watermark: WATERMARK_MIN,
            reported_to: WATERMARK_MIN,
            operator,
            counters: MergerCounters::default(),
            observed: MergeObserved::default(),
            failures: Failures::default(),
            dropped: Dropped::default(),
            steps: Steps::new(),
            undecided: Undecided::new(),
            scope: Scope::default(),
            snapshot: None,
            spill: Spill::default(),
        }
    }

    /// Applies one committed record batch of the internal partition. A batch that was applied
    /// before changes nothing. More outputs are pending unless [`Merger::is_done`] afterwards.
    pub fn apply_batch(&mut self, batch: &Bytes) -> Result<Outputs, MergeError> {
        let failed = |offset, error| MergeError::Batch {
            internal_partition: self.internal_partition,
            offset,
            error,
        };
        let header = BatchHeader::parse(batch).map_err(|error| failed(self.next_offset, error))?;
        if header.is_internal() || header.last_offset() < self.next_offset {
            return Ok(Outputs::default());
        }
        if header.is_control() {
            self.next_offset = header.last_offset() + 1;
            return Ok(Outputs::default());
        }
        let records = BatchRecords::open(batch, self.config.decompressed_bytes_max)
            .map_err(|error| failed(header.base_offset, error))?;
        let mut values = Vec::new();
        for record in records.iter() {
            let record =
                record.map_err(|error| failed(header.base_offset, BatchError::Records(error)))?;
            values.push(record.value.unwrap_or_default());
        }
        self.apply(header.base_offset, header.last_offset() + 1, &values)
    }

    /// Applies one batch, given as the values of its records. The batch takes up the offsets
    /// `[base_offset, end_offset)`.
    pub fn apply(
        &mut self,
        base_offset: i64,
        end_offset: i64,
        values: &[&[u8]],
    ) -> Result<Outputs, MergeError> {
        assert!(self.is_done(), "the batch before has outputs left");
        if end_offset <= self.next_offset {
            return Ok(Outputs::default());
        }
        let internal_partition = self.internal_partition;
        let corrupt = |error| match error {
            CodecError::Level(error) => MergeError::Level(error),
            error => MergeError::Corrupt {
                internal_partition,
                offset: base_offset,
                error,
            },
        };
        if values.first().is_some_and(|it| is_exchange_record(it)) {
            return self.apply_exchanged(base_offset..end_offset, values);
        }
        if legacy::is_batch(values) {
            return self.apply_legacy(base_offset, end_offset, values);
        }
        let (header, mut marks, partials) = decode_batch(values).map_err(corrupt)?;
        if let Some(refusal) = (self.refusal(&header))
            .or_else(|| self.omitted_refusal(&header, marks.omitted_ranges?))
            .or_else(|| self.floor_refusal(header.combiner_id, marks.floor))
            .or_else(|| {
                marks
                    .duplicates_to
                    .and_then(|_| self.foreign_refusal(&header))
            })
        {
            self.next_offset = end_offset;
            self.counters.batches_refused += 1;
            return Ok(Outputs {
                refused: Some(refusal),
                ..Outputs::default()
            });
        }
        let watermark_after = self.watermark_after(&header);
        self.check_state_bytes(header.records > 0, watermark_after)?;

        let size_before = self.operator.size();
        self.take_ranges(&header);
        self.operator.set_backlog(marks.is_backlog);
        if let Some(time_ms) = self.first_ms.map(|it| it.max(self.floor().unwrap_or(it))) {
            self.operator.set_read_from(time_ms);
        }
        if let Some((time, known)) = marks.duplicates_to.zip(self.operator.duplicates_to()) {
            *known = time.max(*known);
        }
        self.operator.set_times(marks.rules.map(|mark| BatchTimes {
            watermark: self.watermark,
            over_before: mark.reported_to,
            over_after: mark.reported_to.max(watermark_after).max(header.report_to),
            clock_ms: mark.clock_ms,
            awaits_producers: mark.awaits_producers,
        }));
        self.operator.set_losses(marks.losses.take());
        let mut outputs = Outputs::default();
        let others = self.least_of_other_combiners(header.combiner_id);
        let mut timed = Vec::new();
        let mut decoded = Vec::new();
        for partial in partials {
            match partial {
                Partial::Rows(rows) => {
                    for row in rows.iter() {
                        let row = row.map_err(corrupt)?;
                        if decoded.len() == FETCHED_MAX {
                            self.add_rows(&decoded).map_err(corrupt)?;
                            decoded.clear();
                        }
                        self.counters.rows += 1;
                        match row.time {
                            RowTime::First => decoded.push(row),
                            // Sort this row after a candidate with the same `order`, which arrived
                            // first.
                            RowTime::At(time) => {
                                // Count the row as missed by its earlier windows. For sessions,
                                // that depends on the group's state, so it is not decided here.
                                let windows = self.job.windows();
                                if windows.has_overlaps() && !windows.is_session() {
                                    self.dropped.note(row.pane.start(), 1);
                                }
                                let step = Step::Row(Row::new(&row));
                                timed.push(((time.min(others), row.order, 1), step));
                            }
                        }
                    }
                }
                Partial::LateCandidate(candidate) => {
                    let time = candidate.classified_at.min(others);
                    let order = (time, candidate.row.order, 0);
                    timed.push((order, Step::candidate(candidate)));
                }
                Partial::Events(events) => {
                    self.add_events(&events, &mut outputs).map_err(corrupt)?
                }
                Partial::OutOfOrderEvent(out_of_order) => {
                    timed.push((
                        (out_of_order.classified_at.min(others), 0, 0),
                        Step::OutOfOrderEvent(out_of_order),
                    ));
                }
                Partial::DeadLetter(letter) => {
                    outputs.dead_letters.push(DeadLetterRecord {
                        letter,
                        is_from_merge: false,
                        sequence: self.counters.dead_letters,
                    });
                    self.counters.dead_letters += 1;
                }
            }
        }
        self.add_rows(&decoded).map_err(corrupt)?;
        let waiting = Amount {
            bytes: timed.iter().map(|(_, step)| step.bytes()).sum(),
            groups: timed.len(),
        };
        self.begin_steps(size_before, waiting);
        for time in marks.flush.iter().flat_map(|flush| &flush.classified_at) {
            let time = others.min(*time);
            timed.push(((time, 0, 0), Step::Advance(time)));
        }
        timed.sort_by_key(|(order, _)| *order);
        for ((time, ..), step) in timed {
            self.steps.extend([Step::Advance(time), step]);
        }
        self.steps.push_back(Step::Advance(watermark_after));
        if let Some(mark) = marks.floor {
            self.sample_watermark(mark.clock_ms);
            self.steps.push_back(Step::Floor(mark.floor));
        }
        let due = Due {
            over_at: header.report_to,
            and_open: header.reports_open,
        };
        self.steps.push_back(Step::Report(due));
        self.end_with_barrier(due, &marks);
        self.counters.batches += 1;
        self.next_offset = end_offset;
        self.take_steps(&mut outputs)?;
        Ok(outputs)
    }

    /// The first internal offset that has not been applied.
    pub fn next_offset(&self) -> i64 {
        self.next_offset
    }

    pub fn watermark(&self) -> i64 {
        self.watermark
    }

    /// The time up to which windows have been emitted, by the watermark or by the clock. Those that
    /// end after the watermark may be emitted again.
    pub fn reported_to(&self) -> i64 {
        self.reported_to.max(self.watermark)
    }

    /// The offset up to which this merger has covered a source partition; `None` if it has no
    /// offset range.
    pub fn offset_range(&self, source_partition: i32) -> Option<i64> {
        self.sources
            .get(&source_partition)
            .map(|offset_range| offset_range.to_offset)
    }

    /// The offset ranges to pass to [`crate::combine::Combiner::set_internal_state`].
    pub fn offset_ranges(&self) -> impl Iterator<Item = (i32, SourceRange)> + '_ {
        self.sources
            .iter()
            .map(|(partition, offset_range)| (*partition, *offset_range))
    }

    /// The panes to pass to [`crate::combine::Combiner::set_internal_state`].
    pub fn open_panes(&self) -> Vec<Window> {
        self.operator.open_panes()
    }

    /// For a rollup that follows its source's watermark: the latest time among the results that it
    /// has read. Early results may be arbitrarily far ahead of that watermark and of the clock.
    pub fn newest_result_ms(&self) -> Option<i64> {
        self.operator.newest_result_ms()
    }

    /// The next watermark at which there is something to emit.
    pub fn next_due(&self) -> Option<i64> {
        self.operator.next_due()
    }

    /// The watermark at which a tree next emits final results or drops state.
    pub fn next_final(&self) -> Option<i64> {
        let late_at = self.operator.next_final()?;
        Some(late_at.saturating_add(self.job.allowed_lateness_ms))
    }

    /// True while rows wait for the end of a backlog. The watermark may have passed their times.
    pub fn holds_back_rows(&self) -> bool {
        self.operator.holds_back_rows()
    }

    /// The number of results so far, by target.
    pub fn sequences(&self) -> &[u64] {
        &self.sequences
    }

    pub fn counters(&self) -> MergerCounters {
        self.counters
    }

    pub fn observed(&self) -> MergeObserved {
        self.observed
    }

    /// Returns and resets the changes that closed windows have missed since the last call.
    pub fn take_dropped(&mut self) -> Dropped {
        std::mem::take(&mut self.dropped)
    }

    /// For each alert rule over windows: the groups that it can and cannot evaluate. This visits
    /// all groups.
    pub fn coverage(&self) -> Vec<Coverage> {
        self.operator.coverage()
    }

    /// Evaluation failures since the merger was created, counted like [`Merger::observed`].
    pub fn failures(&self) -> Failures {
        self.failures
    }

    pub fn change_faults(&self) -> ChangeFaults {
        let mut observed = Observed::default();
        self.operator.add_observed(&mut observed);
        observed.change_faults
    }

    /// The size of the windows' state.
    pub fn state_size(&self) -> StateSize {
        self.operator.size()
    }

    /// The size of the state in replicated lookup tables, of which each task keeps a full copy.
    pub fn replicated_table_bytes(&self) -> usize {
        let places = self
            .job
            .stages
            .as_ref()
            .into_iter()
            .flat_map(|it| &it.places);
        let lookups = places.enumerate().filter(|(_, place)| place.is_replicated);
        lookups.map(|(at, _)| self.operator.bytes_of_node(at)).sum()
    }

    /// Sets the size above which a result is a dead letter. This changes the outputs, so a replay
    /// must set the same size before the same batch.
    pub fn set_result_bytes_max(&mut self, bytes: usize) {
        self.result_bytes_max = bytes;
    }

    /// Returns an anomaly alert's forecasts for a group, for the windows that start at `starts_ms`.
    /// `None` if the alert's rule has no forecast, or the group is unknown.
    pub fn forecast_at(
        &self,
        group: &[u8],
        alert: &str,
        starts_ms: &[i64],
    ) -> Option<Vec<Forecast>> {
        self.operator.forecast_at(group, alert, starts_ms)
    }

    /// Restricts all later outputs to `scope`. The scope is not saved in snapshots.
    pub fn set_scope(&mut self, scope: Scope) {
        match self.is_done() {
            true => self.scope = scope,
            false => self.steps.push_back(Step::Scope(Box::new(scope))),
        }
    }

    /// Ends all alerts because the job ends. More outputs are pending unless [`Merger::is_done`].
    pub fn end_alerts(&mut self) -> Outputs {
        let none = self.job.rules.as_ref().map(|rules| rules.without_rules());
        none.map_or_else(Outputs::default, |none| self.take_rules(&Arc::new(none)))
    }

    /// Switches to the alert rules of `job`, and ends the alerts of removed rules. More outputs are
    /// pending unless [`Merger::is_done`].
    pub fn change_rules(&mut self, job: Arc<Plan>) -> Outputs {
        assert!(self.is_done(), "the batch before has outputs left");
        let outputs = job.rules.as_ref().map(|rules| self.take_rules(rules));
        self.job = job;
        outputs.unwrap_or_default()
    }

    /// Makes the rules evaluate their only group although it has no result; see
    /// [`Rules::first_expected_window`]. This changes the outputs, so a replay must call it at the
    /// same point.
    pub fn expect_result(&mut self, after_ms: i64) -> Result<(), CodecError> {
        let rules = self.job.rules.as_ref();
        let Some(pane) = rules.and_then(|rules| rules.first_expected_window(after_ms)) else {
            return Ok(());
        };
        self.operator.set_times(None);
        // Add an empty row as a placeholder for the missing result. Any real result replaces it.
        let mut accumulators = Vec::new();
        encode_all(&empty_row(&self.job.functions), &mut accumulators);
        self.add_rows(&[RowBytes {
            time: RowTime::First,
            order: 0,
            pane,
            group: &[],
            accumulators: &accumulators,
        }])
    }

    fn take_rules(&mut self, rules: &Arc<Rules>) -> Outputs {
        let mut outputs = Outputs::default();
        let (operator, mut results) = self.reporting(&mut outputs);
        operator.change_rules(rules, &mut results);
        if !operator.finish_rules(&mut results) {
            self.begin_steps(self.operator.size(), Amount::default());
            self.steps.push_back(Step::Rules);
        }
        outputs
    }

    fn refusal(&self, header: &PartialHeader) -> Option<Refusal> {
        let of_range = header.offset_ranges.iter().find_map(|offset_range| {
            let known = self.sources.get(&offset_range.source_partition).copied();
            let fits = match known {
                None => offset_range.initial,
                Some(known) => {
                    offset_range.from_offset == known.to_offset
                        && offset_range.leader_epoch >= known.leader_epoch
                }
            };
            (!fits).then_some(RefusalReason::OffsetRange {
                offset_range: *offset_range,
                known,
            })
        });
        let of_watermark = || {
            (self.watermark > header.watermark_limit).then_some(RefusalReason::Watermark {
                limit: header.watermark_limit,
                reached: self.watermark,
            })
        };
        Some(Refusal {
            combiner_id: header.combiner_id,
            reason: of_range.or_else(of_watermark)?,
        })
    }

    /// Refuses a batch if its checksum of the omitted offset ranges does not match this merger's.
    fn omitted_refusal(&self, header: &PartialHeader, checksum: u64) -> Option<Refusal> {
        let mut listed = header
            .offset_ranges
            .iter()
            .map(|it| it.source_partition)
            .peekable();
        let omitted = self.sources.iter().filter(|(source, _)| {
            while listed.next_if(|it| it < *source).is_some() {}
            listed.peek() != Some(*source)
        });
        let omitted =
            omitted.map(|(source, it)| (*source, it.leader_epoch, it.to_offset, it.state));
        let offset_range = *header.offset_ranges.first()?;
        let known = self.sources.get(&offset_range.source_partition).copied();
        (checksum_of_ranges(omitted) != checksum).then_some(Refusal {
            combiner_id: header.combiner_id,
            reason: RefusalReason::OffsetRange {
                offset_range,
                known,
            },
        })
    }

    /// Refuses a batch that follows one from another combiner. Even with the same offset ranges,
    /// the other combiner may have classified different records as late.
    fn foreign_refusal(&self, header: &PartialHeader) -> Option<Refusal> {
        let (combiner_id, offset_range) = (header.combiner_id, *header.offset_ranges.first()?);
        let known = self.sources.get(&offset_range.source_partition).copied();
        (self
            .sources
            .values()
            .any(|it| it.combiner_id != combiner_id))
        .then_some(Refusal {
            combiner_id,
            reason: RefusalReason::OffsetRange {
                offset_range,
                known,
            },
        })
    }

    fn watermark_after(&self, header: &PartialHeader) -> i64 {
        let mut states: BTreeMap<i32, SourceWatermark> = self
            .sources
            .iter()
            .map(|(partition, offset_range)| (*partition, offset_range.state))
            .collect();
        for offset_range in &header.offset_ranges {
            states.insert(
                offset_range.source_partition,
                SourceWatermark {
                    watermark: offset_range.watermark,
                    idle: offset_range.idle,
                },
            );
        }
        let expected = self
            .source_partition_count
            .max(header.source_partition_count);
        if i64::from(expected) > states.len() as i64 {
            return self.watermark;
        }
        let sources = states.into_values();
        job_watermark(sources).map_or(self.watermark, |reached| self.watermark.max(reached))
    }

    fn take_ranges(&mut self, header: &PartialHeader) {
        self.source_partition_count = self
            .source_partition_count
            .max(header.source_partition_count);
        for offset_range in &header.offset_ranges {
            let known = SourceRange {
                leader_epoch: offset_range.leader_epoch,
                to_offset: offset_range.to_offset,
                state: SourceWatermark {
                    watermark: offset_range.watermark,
                    idle: offset_range.idle,
                },
                combiner_id: header.combiner_id,
            };
            self.sources.insert(offset_range.source_partition, known);
        }
    }

    /// The minimum watermark over the active sources of all other combiners: `i64::MAX` if there
    /// are none, `WATERMARK_MIN` while some source has never reported.
    fn least_of_other_combiners(&self, combiner_id: i32) -> i64 {
        if i64::from(self.source_partition_count) > self.sources.len() as i64 {
            return WATERMARK_MIN;
        }
        let others = self
            .sources
            .values()
            .filter(|offset_range| offset_range.combiner_id != combiner_id)
            .map(|offset_range| offset_range.state);
        least_active(others).unwrap_or(i64::MAX)
    }
}

/// Decodes the header and every record after it, so that a batch is known to be whole before
/// anything changes.
fn decode_batch<'a>(
    values: &[&'a [u8]],
) -> Result<(PartialHeader, Marks, Vec<Partial<'a>>), CodecError> {
    let (first, rest) = values.split_first().ok_or(CodecError::Truncated {
        what: "partial batch",
    })?;
    let (header, marks) = decode_marked_header(first)?;
    if header.records as usize != rest.len() {
        let detail = format!(
            "{} records where the header says {}",
            rest.len(),
            header.records
        );
        return Err(CodecError::Invalid {
            what: "partial batch",
            detail,
        });
    }
    let partials = rest
        .iter()
        .map(|value| decode_partial(value))
        .collect::<Result<_, _>>()?;
    Ok((header, marks, partials))
}

#[cfg(test)]
mod tests;
