//! Combine: folds the records of a job's source partitions into partial rows, by pane and group.
//!
//! A [`Combiner`] handles the source partitions that a broker combines for a job: usually all of
//! them, but several combiners may share a job. It is a state machine without I/O: the runtime
//! passes it committed batches ([`Combiner::add_batch`]) and appends what [`Combiner::flush`]
//! returns, one record batch for each internal partition. Merge uses the offset ranges in these
//! batches to apply each record exactly once (see partial/mod.rs).
//!
//! **Times from the future.** A record whose event time is too far ahead of the broker's clock does
//! not advance the watermark. It becomes a dead letter in its group's internal partition, where its
//! row would have gone. So if it is read again later, when its time may be valid, it still counts
//! once, because that partition already covers its offset. A record is accepted if its partition's
//! watermark has already reached its time.
//!
//! **Order of reading.** The runtime next reads the partition that [`Combiner::pick`] returns: the
//! one with the lowest watermark. So the partitions stay within one chunk of each other in event
//! time, and a backlog has about the same late records as if it had been read live. (Flink calls
//! this watermark alignment.)
//!
//! **Lateness.** The combiner's watermark is the minimum over its active partitions, or the maximum
//! if all are idle. If all of a record's windows had closed at that watermark (less the job's
//! allowed lateness) when the record arrived, it is sent individually to merge, which classifies it
//! by the watermark of the whole job. All other records are folded into rows. If only some of a
//! record's windows had closed, its row is marked ([`RowTime::At`]), and merge closes these windows
//! before it adds the row. So no window gets a record that arrived after its end, however flushes
//! are timed.
//!
//! This is safe only if merge never closes a window into which combine still folds records. That
//! holds if one combiner has all of the job's partitions, because merge derives its watermark from
//! the offset ranges: the combiner tracks the resulting watermark for each internal partition, and
//! classifies by the greater of that and its own. With several combiners, it could fail for a
//! partition that merge does not wait for, because it was just assigned or is marked idle. So a
//! combiner that lacks a partition sends all records to merge individually.
//!
//! **History.** Unless the job declares a bound on out-of-orderness, a partition's watermark stays
//! below the unread records that were stored when the job began (`history.rs`).
//!
//! **Idleness.** A partition without records for the job's idle timeout holds back the watermark
//! only for a short grace period (`idleness.rs`). When all partitions are idle, the greatest
//! watermark counts (see watermark.rs).
//!
//! **Quiet streams.** A partition is quiet while it is idle and this combiner has read it to its
//! end. When all partitions are quiet, the combiner compares the windows that merge has not yet
//! emitted with the broker's clock, and sends the time up to which merge must emit them. Such a
//! batch has an offset range for every partition, so merge rejects it if another combiner has read
//! further.
//!
//! If the sources hold another job's results, that job reports the time up to which it has emitted
//! them ([`Combiner::note_reported`]). Merge then uses that time instead of the clock.
//!
//! **Flows** send each record as an event (`fold/events.rs`). Combine cannot predict when these
//! produce results, so the runtime passes it the time that merge waits for
//! ([`Combiner::note_awaited`]).
//!
//! **Tables** that a join looks up never advance the watermark. Their partitions are read first,
//! hold everything back while they have unread records, and are idle otherwise. If a table declares
//! a watermark, the job's watermark waits for it, unless it has stalled for the idle timeout.
//! Combine does the lookups in a small table itself; see [`broadcast`].
//!
//! **Other brokers** fold the records of the partitions that they lead; see [`pre_aggregate`].
//! Other threads fold the later parts of a backlog; see [`fold::ahead`].
//!
//! **After a crash**, and when merge rejects a batch, the runtime builds a new combiner. It sets
//! the offsets that each internal partition has covered ([`Combiner::set_internal_state`]), and
//! reads each source partition from the lowest such offset. The combiner skips exactly those
//! records that an internal partition already has.

mod backlog;
pub mod broadcast;
mod counters;
mod counting;
mod deduplication;
pub mod due;
mod floor;
mod flush;
pub mod fold;
mod history;
mod idleness;
mod lanes;
mod lost_groups;
pub mod offset_counts;
mod open_panes;
pub mod pending;
pub mod pre_aggregate;
mod producers;
mod rest;
mod revisions;
pub mod time_scan;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use streamgauge_aggregates::partial::{PartialBatch, PartialBatchBuilder};
use streamgauge_aggregates::watermark::{SourceWatermark, WATERMARK_MIN};
use streamgauge_aggregates::window::{Window, WindowAssigner};
use streamgauge_physical_plan::plan::{Plan, Scratch};
use streamgauge_physical_plan::scope::Scope;
use streamgauge_protocol::batch::{BatchError, BatchHeader, BatchRecords};
use streamgauge_protocol::compression::CompressionError;
use thiserror::Error;

use backlog::Backlog;
use broadcast::Broadcasting;
pub use counters::{BAD_REASONS_MAX, BAD_VALUE_BYTES_MAX, BadRecord, BadRecords, CombinerCounters};
use counting::Counting;
pub(crate) use counting::counted_windows;
use deduplication::Deduplication;
use fold::known_rows::KnownRows;
use history::{History, Hold};
use idleness::Grace;
use lanes::Lanes;
use lost_groups::LostGroups;
pub use lost_groups::{BlindGroup, LostGroup};
use offset_counts::{Cause, OffsetCounts, SourceCounts};
use open_panes::OpenPanes;
use pending::PendingRows;

pub use streamgauge_physical_plan::observed::{Observed, Sample};
pub use streamgauge_protocol::partitioner;

/// Extra pending bytes charged for each delta-encoded event, to bound the rows of a flush.
const DELTA_SAVED_BYTES: usize = 10;

/// What all internal partitions have been notified of for each source partition of a sharded table:
/// whether it has a gap, and its earliest substitute time.
type Announced = BTreeMap<i32, (bool, i64)>;

/// The limits and intervals of one combiner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CombinerConfig {
    /// Distinct for each broker, because merge must know which source partitions share a combiner.
    pub combiner_id: i32,
    /// Number of partitions of the internal topic, which the derived topic has as well.
    pub internal_partition_count: i32,
    /// Number of partitions of the source topic, including those that other combiners handle.
    pub source_partition_count: i32,
    /// Once this many bytes are pending, the combiner takes no more records until the runtime
    /// flushes.
    pub pending_bytes_max: usize,
    /// The minimum interval between batches that have no rows and close no window.
    pub empty_range_interval_ms: i64,
    /// The maximum decompressed size of one source batch.
    pub decompressed_bytes_max: usize,
}

impl CombinerConfig {
    /// The defaults for a combiner of all source partitions: 4 MiB pending, an empty offset range
    /// each second, and 64 MiB per decompressed batch.
    pub fn new(internal_partition_count: i32, source_partition_count: i32) -> CombinerConfig {
        CombinerConfig {
            combiner_id: 0,
            internal_partition_count,
            source_partition_count,
            pending_bytes_max: 4 << 20,
            empty_range_interval_ms: 1000,
            decompressed_bytes_max: 64 << 20,
        }
    }
}

/// An internal partition's view of one source partition: the end offset, leader epoch and watermark
/// of the last offset range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceRange {
    pub leader_epoch: i32,
    pub to_offset: i64,
    pub state: SourceWatermark,
    /// The combiner that sent the last offset range.
    pub combiner_id: i32,
}

/// How far [`Combiner::add_batch`] got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Added {
    /// The source partition's next offset.
    pub next_offset: i64,
    /// False if the combiner stopped before the end of the batch. Fetch its
    /// [`Combiner::missing_schema`] if it has one, or else flush it. Then pass the same batch
    /// again.
    pub complete: bool,
}

#[derive(Debug, Error)]
pub enum CombineError {
    #[error("source partition {0} is not assigned")]
    NotAssigned(i32),
    #[error("a record of source partition {0} that another broker has left over cannot be judged")]
    Leftover(i32),
    #[error("internal partition {0} does not exist")]
    UnknownInternalPartition(i32),
    #[error("source partition {partition}, batch at offset {base_offset}: {error}")]
    Batch {
        partition: i32,
        base_offset: i64,
        error: BatchError,
    },
}

impl CombineError {
    /// True if the error is a batch that exceeds [`CombinerConfig::decompressed_bytes_max`].
    pub fn is_too_large(&self) -> bool {
        let too_large = |error: &BatchError| {
            matches!(
                error,
                BatchError::Compression(CompressionError::TooLarge { .. })
            )
        };
        matches!(self, CombineError::Batch { error, .. } if too_large(error))
    }
}

/// Folds a job's source records into batches for its internal topic. See the module documentation.
#[derive(Debug)]
pub struct Combiner {
    job: Arc<Plan>,
    /// Scratch space for decoding records, kept for reuse between batches.
    scratch: Scratch<'static>,
    config: CombinerConfig,
    assigner: WindowAssigner,
    sources: BTreeMap<i32, Source>,
    internals: Vec<Internal>,
    pending: PendingRows,
    known_rows: KnownRows,
    /// The number of further records that will bypass pre-aggregation.
    pub bypass_left: usize,
    lanes: Lanes,
    deduplication: Deduplication,
    announced: Announced,
    /// True if a rollup with sessions has sent an out-of-order event since the last flush.
    has_out_of_order_upserts: bool,
    encoded_bytes: usize,
    /// The number of flushes so far, including those that sent nothing.
    flushes: u64,
    backlog: Backlog,
    history: History,
    /// The broadcast join state. Set once the combiner has tables to look up.
    broadcasting: Option<Box<Broadcasting>>,
    /// The sources' combined watermark. It never decreases, except when a source is assigned.
    watermark: i64,
    grace: Grace,
    /// The time up to which results are final, if the job [has a floor](Plan::has_floor).
    floor: Option<i64>,
    /// The floor requested with [`Combiner::raise_floor`].
    wanted_floor: i64,
    /// See [`streamgauge_physical_plan::alert::Rules::has_group_time`].
    has_group_time: bool,
    lost: LostGroups,
    /// True while producers may still be delayed by an outage. See [`producers`].
    awaits_producers: bool,
    /// The greatest [`Internal::watermark`].
    internal_watermark_max: i64,
    /// The latest time passed to [`Combiner::want_report`].
    wanted_report: i64,
    missing_schema: Option<i32>,
    scope: Scope,
    /// True unless [`Combiner::report_only_by_watermark`] has disabled early results.
    reports_early: bool,
    /// True if batches may omit unchanged offset ranges; see [`Combiner::omit_unchanged_ranges`].
    omits_ranges: bool,
    /// The records left to the job's combiner. Set only in a [`pre_aggregate::PreAggregator`].
    leftovers: Option<Vec<pre_aggregate::Leftover>>,
    counters: CombinerCounters,
    counting: Counting,
}

#[derive(Debug)]
struct Source {
    leader_epoch: i32,
    next_offset: i64,
    state: SourceWatermark,
    /// Set while the partition has unread history.
    hold: Option<Hold>,
    /// When the last record with a usable event time was read, or when the partition was assigned.
    active_at_ms: i64,
    /// While this partition is idle, the job's watermark may pass the partition's, up to this time.
    idle_to: i64,
    /// For a table that declares a watermark: the watermark of the row versions read.
    versions_to: i64,
    /// True while the job's watermark waits for `versions_to`.
    expects_versions: bool,
    /// For a mirror: the time up to which its log is complete. See [`Combiner::set_complete_at`].
    complete_at_ms: i64,
    /// The next value of `idle_to`, and the time that `complete_at_ms` must reach first.
    next_idle_to: Option<(i64, i64)>,
    /// The highest offset up to which any internal partition has covered this source.
    covered_max: i64,
    /// Below this offset, the lookup tables have all versions that were written before each record.
    admitted_to: i64,
    /// Records from this offset on must not be read yet; see [`Combiner::look_ahead`].
    readable_to: i64,
    /// True while the partition is idle and fully read. See "Quiet streams" at the top of the file.
    is_quiet: bool,
    /// True while the partition has no unread records.
    is_caught_up: bool,
    /// The time up to which the upstream job has emitted results; see [`Combiner::note_reported`].
    reported_to: i64,
    /// This partition's known out-of-orderness; see [`Combiner::set_disorder`].
    disorder_ms: i64,
    /// The latest event time that this combiner has read.
    newest_ms: i64,
    /// Event time minus Kafka timestamp of the last record that was roughly in order.
    skew_ms: i64,
    /// Counts of the records read since the last flush that no internal partition had before.
    source_counts: SourceCounts,
    /// Upcoming offset ranges whose records no longer exist; see [`Combiner::expect_missed`].
    missed_ahead: Vec<(Range<i64>, Cause)>,
    /// The upstream job's recent results, kept to detect [`revisions`].
    results: Option<revisions::SeenResults>,
}

#[derive(Debug, Default)]
struct Internal {
    /// For each source partition, merge's state once it has applied everything sent.
    sent: BTreeMap<i32, SourceRange>,
    /// Source partitions for which this internal partition has never been sent an offset range.
    unreported: BTreeSet<i32>,
    /// Merge's watermark once it has applied everything sent, as far as this combiner's offset
    /// ranges move it.
    watermark: i64,
    builder: PartialBatchBuilder,
    has_data: bool,
    /// True if merge may be holding rows back until the next batch, because the last one was marked
    /// as a backlog or a stage is waiting for the rest of its flush.
    is_holding_back: bool,
    /// True if merge's alert rules may be waiting for delayed producers. A later batch must end
    /// that.
    awaits_producers: bool,
    open_panes: OpenPanes,
    sent_at_ms: Option<i64>,
    /// The floor that was sent in the last batch.
    sent_floor: Option<i64>,
    /// When merge was last instructed to emit early results of open windows.
    early_at_ms: Option<i64>,
    /// The greatest arrival watermark that any row or late candidate has carried.
    classified_at: i64,
    /// All arrival watermarks in the next batch. Set only if the job aligns its barriers.
    classified_times: Option<BTreeSet<i64>>,
    /// The latest time up to which merge was instructed to emit windows ahead of the watermark.
    told_to_report: i64,
    /// True if rows sent since that instruction may have changed windows outside their own panes.
    needs_report: bool,
    /// The watermark at which merge next has results; see [`Combiner::note_awaited`].
    awaited: Option<i64>,
    /// The offset counts for the next batch. `flushed_offset_counts` has those of the last one.
    offset_counts: OffsetCounts,
    flushed_offset_counts: OffsetCounts,
}

impl Combiner {
    pub fn new(job: Arc<Plan>, config: CombinerConfig) -> Combiner {
        assert!(
            config.internal_partition_count > 0,
            "a job without internal partitions"
        );
        let counting = Counting::new(&job);
        let internals = (0..config.internal_partition_count).map(|_| Internal {
            watermark: WATERMARK_MIN,
            classified_at: WATERMARK_MIN,
            classified_times: job
                .stages
                .as_ref()
                .filter(|it| it.aligns(1))
                .map(|_| BTreeSet::new()),
            told_to_report: WATERMARK_MIN,
            open_panes: OpenPanes::new(job.forget_after_ms),
            ..Internal::default()
        });
        Combiner {
            assigner: job.windows(),
            pending: PendingRows::new(&job.functions, job.places()),
            internals: internals.collect(),
            grace: Grace::new(job.idle_timeout_ms()),
            floor: job.has_floor().then_some(WATERMARK_MIN),
            wanted_floor: WATERMARK_MIN,
            lost: LostGroups::default(),
            awaits_producers: false,
            has_group_time: job
                .rules
                .as_ref()
                .is_some_and(|rules| rules.has_group_time()),
            job,
            known_rows: KnownRows::default(),
            bypass_left: 0,
            lanes: Lanes::default(),
            deduplication: Deduplication::default(),
            announced: Announced::new(),
            has_out_of_order_upserts: false,
            flushes: 0,
            backlog: Backlog::default(),
            history: History::default(),
            broadcasting: None,
            scratch: Default::default(),
            config,
            sources: BTreeMap::new(),
            encoded_bytes: 0,
            watermark: WATERMARK_MIN,
            internal_watermark_max: WATERMARK_MIN,
            wanted_report: WATERMARK_MIN,
            missing_schema: None,
            scope: Scope::default(),
            reports_early: true,
            omits_ranges: false,
            leftovers: None,
            counters: CombinerCounters::default(),
            counting,
        }
    }

    /// Restricts the combiner to the offsets and event times of one job version.
    pub fn set_scope(&mut self, scope: Scope) {
        self.scope = scope;
    }

    /// Stops the combiner from requesting results by the clock, or early results of open windows.
    pub fn report_only_by_watermark(&mut self) {
        self.reports_early = false;
    }

    /// The offset at which to stop reading a source partition: the end of the version's scope, or
    /// the first record that waits for [`Combiner::admit`].
    pub fn end_offset(&self, source_partition: i32) -> i64 {
        let source = self.sources.get(&source_partition);
        let of_scope = self.scope.reads_to.of(source_partition).unwrap_or(i64::MAX);
        source.map_or(of_scope, |source| source.readable_to.min(of_scope))
    }

    /// Restores merge's state of an internal partition: its offset ranges, watermark and open
    /// panes. Call this for every internal partition, even empty ones, before the first source is
    /// assigned. To add more sources later, create a new combiner.
    pub fn set_internal_state(
        &mut self,
        internal_partition: i32,
        offset_ranges: impl IntoIterator<Item = (i32, SourceRange)>,
        watermark: i64,
        open_panes: impl IntoIterator<Item = Window>,
    ) -> Result<(), CombineError> {
        let marks_backlogs = self.marks_backlogs();
        let index = usize::try_from(internal_partition).ok();
        let internal = index
            .and_then(|index| self.internals.get_mut(index))
            .ok_or(CombineError::UnknownInternalPartition(internal_partition))?;
        internal.sent = offset_ranges.into_iter().collect();
        let may_hold_back = marks_backlogs || internal.classified_times.is_some();
        internal.is_holding_back = may_hold_back && !internal.sent.is_empty();
        internal.awaits_producers = self.has_group_time && !internal.sent.is_empty();
        internal.watermark = internal.watermark.max(watermark);
        for span in open_panes {
            if let Some(pane) = self.assigner.pane_at(span.start()) {
                internal.open_panes.add(pane);
            }
        }
        self.internal_watermark_max = self.internal_watermark_max.max(internal.watermark);
        Ok(())
    }

    /// Assigns a source partition in the given leader epoch, and returns the offset from which to
    /// read it. That is the lowest offset up to which an internal partition has covered the source;
    /// one without an offset range counts as `start_offset`. (If merge has no offset range of the
    /// source, it accepts any start offset in the first one.)
    pub fn assign_source(
        &mut self,
        source_partition: i32,
        leader_epoch: i32,
        start_offset: i64,
        now_ms: i64,
    ) -> i64 {
        let offset_ranges = || {
            self.internals
                .iter()
                .filter_map(|internal| internal.sent.get(&source_partition))
        };
        let covered_max = offset_ranges()
            .map(|offset_range| offset_range.to_offset)
            .max()
            .unwrap_or(start_offset);
        let some_have_none = self
            .internals
            .iter()
            .any(|internal| !internal.sent.contains_key(&source_partition));
        let least = offset_ranges().min_by_key(|offset_range| offset_range.to_offset);
        let (next_offset, state) = match least {
            Some(offset_range) if !some_have_none || offset_range.to_offset <= start_offset => {
                (offset_range.to_offset, offset_range.state)
            }
            _ => (start_offset, SourceWatermark::NEW),
        };
        for internal in &mut self.internals {
            if !internal.sent.contains_key(&source_partition) {
                internal.unreported.insert(source_partition);
            }
            internal
                .sent
                .entry(source_partition)
                .or_insert(SourceRange {
                    leader_epoch,
                    to_offset: next_offset,
                    state: SourceWatermark::NEW,
                    combiner_id: self.config.combiner_id,
                });
        }
        let source = Source {
            leader_epoch,
            next_offset,
            state,
            hold: None,
            active_at_ms: now_ms,
            idle_to: self.first_idle_to(source_partition),
            versions_to: WATERMARK_MIN,
            expects_versions: false,
            complete_at_ms: i64::MAX,
            next_idle_to: None,
            covered_max,
            admitted_to: i64::MIN,
            readable_to: i64::MAX,
            is_quiet: false,
            is_caught_up: false,
            reported_to: WATERMARK_MIN,
            disorder_ms: self
                .job
                .rules
                .as_ref()
                .map_or(0, |rules| rules.source_disorder_ms),
            newest_ms: WATERMARK_MIN,
            skew_ms: 0,
            source_counts: SourceCounts::default(),
            missed_ahead: Vec::new(),
            results: None,
        };
        self.sources.insert(source_partition, source);
        self.grace.raise(state.watermark);
        // Reset the watermark, which did not include this source. The internal partitions keep
        // theirs.
        self.watermark = WATERMARK_MIN;
        next_offset
    }

    /// Sets the known out-of-orderness of a source partition. The job's own bound applies if it is
    /// greater.
    pub fn set_disorder(&mut self, source_partition: i32, disorder_ms: i64) {
        if let Some(source) = self.sources.get_mut(&source_partition) {
            source.disorder_ms = disorder_ms;
        }
    }

    /// Chooses the partition to read next among those with unread records: one of a table, or else
    /// the one with the lowest watermark. A partition that is ahead of a table's watermark waits.
    pub fn pick(&self, available: &[i32]) -> Option<i32> {
        let tables = self.sources.values();
        let waiting = tables.filter(|source| source.expects_versions && source.state.idle);
        let complete_to = waiting.map(Source::versions_max).min().unwrap_or(i64::MAX);
        let known = available.iter().filter_map(|partition| {
            let source = self.sources.get(partition)?;
            let (watermark, depth) = (source.state.watermark, self.job.lookup_depth(*partition));
            (depth > 0 || watermark <= complete_to).then_some((
                Reverse(depth),
                watermark,
                source.own_watermark(),
                *partition,
            ))
        });
        known.min().map(|(.., partition)| partition)
    }

    /// The sort key of a partition. Without tables, [`Combiner::pick`] chooses the least key.
    pub fn reading_order(&self, source_partition: i32) -> Option<(i64, i64)> {
        let source = self.sources.get(&source_partition)?;
        Some((source.state.watermark, source.own_watermark()))
    }

    /// Folds a committed batch of a source partition. Records below the partition's next offset are
    /// skipped, so a batch may be passed again. Control batches only move the offset. The caller
    /// must skip aborted transactions itself, with [`Combiner::skip_to`].
    pub fn add_batch(
        &mut self,
        source_partition: i32,
        batch: &Bytes,
        now_ms: i64,
    ) -> Result<Added, CombineError> {
        let bytes_max = self.config.decompressed_bytes_max;
        let open = || BatchRecords::open(batch, bytes_max);
        self.add_opened(source_partition, BatchHeader::parse(batch), open, now_ms)
    }

    /// Like [`Combiner::add_batch`], for one of the pieces of a batch.
    pub fn add_piece(
        &mut self,
        source_partition: i32,
        piece: &BatchRecords,
        now_ms: i64,
    ) -> Result<Added, CombineError> {
        let header = Ok(*piece.header());
        self.add_opened(source_partition, header, || Ok(piece.clone()), now_ms)
    }

    fn add_opened(
        &mut self,
        source_partition: i32,
        header: Result<BatchHeader, BatchError>,
        open: impl FnOnce() -> Result<BatchRecords, BatchError>,
        now_ms: i64,
    ) -> Result<Added, CombineError> {
        let failed = |base_offset, error| CombineError::Batch {
            partition: source_partition,
            base_offset,
            error,
        };
        let reads_to = self.end_offset(source_partition);
        let source = assigned(&mut self.sources, source_partition)?;
        let header = header.map_err(|error| failed(source.next_offset, error))?;
        let end_offset = reads_to.min(header.last_offset() + 1);
        if end_offset <= source.next_offset || header.is_internal() {
            return Ok(Added {
                next_offset: source.next_offset,
                complete: true,
            });
        }
        if header.is_control() {
            self.skip_to(source_partition, end_offset)?;
            return Ok(Added {
                next_offset: end_offset,
                complete: true,
            });
        }
        self.pass_history(source_partition, header.base_offset);
        let records = open().map_err(|error| failed(header.base_offset, error))?;
        let result = self.add_records(source_partition, &records, now_ms);
        let complete =
            result.map_err(|error| failed(header.base_offset, BatchError::Records(error)))?;
        if complete {
            self.skip_to(source_partition, end_offset)?;
        }
        let next_offset = self.next_offset(source_partition);
        Ok(Added {
            next_offset: next_offset.ok_or(CombineError::NotAssigned(source_partition))?,
            complete,
        })
    }

    /// The id of the missing schema that stopped the last batch, if any.
    pub fn missing_schema(&self) -> Option<i32> {
        self.missing_schema
    }

    /// Skips offsets that hold no records for this job.
    pub fn skip_to(&mut self, source_partition: i32, offset: i64) -> Result<(), CombineError> {
        let offset = offset.min(self.end_offset(source_partition));
        let source = assigned(&mut self.sources, source_partition)?;
        source.next_offset = source.next_offset.max(offset);
        self.pass_history(source_partition, offset);
        Ok(())
    }

    /// Raises a partition's watermark when the broker knows, for instance from append times, that
    /// no record at or below `at_least` can arrive any more.
    pub fn advance_watermark(
        &mut self,
        source_partition: i32,
        at_least: i64,
    ) -> Result<(), CombineError> {
        let source = assigned(&mut self.sources, source_partition)?;
        source.raise(at_least);
        self.grace.raise(at_least);
        self.advance_watermark_of_job();
        Ok(())
    }

    /// Records that the upstream job has emitted all windows that are over at `time_ms`, by its
    /// watermark or by the clock. It may still revise them. Call this only when the partition is
    /// fully read.
    pub fn note_reported(
        &mut self,
        source_partition: i32,
        time_ms: i64,
    ) -> Result<(), CombineError> {
        let source = assigned(&mut self.sources, source_partition)?;
        source.reported_to = source.reported_to.max(time_ms);
        Ok(())
    }

    /// Requests a report once the windows up to `time_ms` are over, even if there are none. On a
    /// quiet stream, whoever waits for that time would otherwise get no progress.
    pub fn want_report(&mut self, time_ms: i64) {
        self.wanted_report = self.wanted_report.max(time_ms);
    }

    /// Returns all pending data as at most one batch per internal partition. Each must be appended
    /// as one record batch, in the order of the flushes.
    pub fn flush(&mut self, now_ms: i64) -> Vec<PartialBatch> {
        let flushed_bytes = self.history.flushed_bytes;
        self.history.flushed_bytes = flushed_bytes.saturating_add(self.pending_bytes());
        self.drop_duplicates(now_ms);
        self.encode_rows();
        self.send_counts();
        self.send_summaries();
        self.distribute_offset_counts();
        if self.job.has_periodic_watermarks {
            self.advance_watermark_of_job();
        }
        let is_backlog = self.is_in_backlog(now_ms);
        self.has_out_of_order_upserts = false;
        let batches = self.flush_internals(is_backlog, now_ms);
        self.note_flushed_rows(&batches, now_ms);
        self.advance_floor();
        batches
    }

    /// Makes the next flush send offset ranges even without rows. Call this before stopping:
    /// otherwise, an internal partition would count those records as missed if they were deleted
    /// meanwhile.
    pub fn send_all_ranges(&mut self) {
        for internal in &mut self.internals {
            internal.sent_at_ms = None;
        }
    }

    /// True if the combiner must be flushed before it accepts more records.
    pub fn is_full(&self) -> bool {
        self.pending_bytes() >= self.config.pending_bytes_max
    }

    /// Approximate number of bytes that wait for the next flush.
    pub fn pending_bytes(&self) -> usize {
        self.pending.bytes() + self.lanes.bytes + self.encoded_bytes
    }

    /// The next offset to read from a source partition.
    pub fn next_offset(&self, source_partition: i32) -> Option<i64> {
        self.sources
            .get(&source_partition)
            .map(|source| source.next_offset)
    }

    /// The watermark of this combiner's source partitions.
    pub fn watermark(&self) -> i64 {
        self.watermark
    }

    /// Each source partition's watermark and idleness, to show which one holds the job back.
    pub fn source_watermarks(&self) -> impl Iterator<Item = (i32, SourceWatermark)> + '_ {
        self.sources
            .iter()
            .map(|(partition, source)| (*partition, source.state))
    }

    pub fn counters(&self) -> &CombinerCounters {
        &self.counters
    }

    /// True if this combiner has all of the job's source partitions, so that its watermark is the
    /// job's.
    fn is_sole(&self) -> bool {
        self.sources.len() as i64 >= i64::from(self.config.source_partition_count)
    }

    /// The time up to which windows may be emitted ahead of the watermark. `None` unless all source
    /// partitions are quiet, or the upstream job has itself emitted by the clock.
    fn over_by_clock(&self, now_ms: i64) -> Option<i64> {
        match self.quiet_until(now_ms).filter(|_| self.is_sole()) {
            _ if !self.reports_early || !self.job.reports_by_clock() => None,
            Some(time_ms) => Some(
                time_ms
                    .saturating_sub(self.job.max_out_of_orderness_ms)
                    .saturating_sub(1),
            ),
            None => self.reported_to().filter(|time| *time > self.watermark),
        }
    }

    /// The time up to which all source partitions have the upstream job's results; `None` if
    /// unknown.
    fn reported_to(&self) -> Option<i64> {
        let mut sources = self.sources.values();
        let is_told = sources.any(|source| source.reported_to > WATERMARK_MIN);
        // Results up to a partition's watermark have been emitted, too.
        let sources = self.sources.values();
        let reported = sources.map(|source| source.reported_to.max(source.state.watermark));
        let least = reported.min().filter(|_| is_told && self.is_sole());
        least.filter(|time| *time > WATERMARK_MIN)
    }
}

fn assigned(sources: &mut BTreeMap<i32, Source>, id: i32) -> Result<&mut Source, CombineError> {
    sources.get_mut(&id).ok_or(CombineError::NotAssigned(id))
}

#[cfg(test)]
mod tests;
