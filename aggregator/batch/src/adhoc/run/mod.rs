//! Runs a query: passes buffered batches through combine and merge, and collects the rows.

mod combining;
mod merging;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::watermark::{END_OF_TIME, UNORDERED};
use streamgauge_common::value::Value;
use streamgauge_diagnostics::Warning;
use streamgauge_formats::decode::DecodeError;
use streamgauge_logical_plan::declaration::NEVER_MS;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchHeader;
use streamgauge_protocol::memory::{BUDGET, Reservation, Shortage};
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::{Merger, MergerConfig};
use streamgauge_stream::state::sst::external_sort::{ExternalSort, SpillStore};

use super::AdHoc;
use super::ahead::{Chunk, ReadAhead, Spawn};
use super::memory::Memory;
use super::one_row::OneRow;
use super::rows::{DELETED, Row, Rows};
use super::scan::{PartitionScan, Scan};
use super::spill::{self, Spill};
use crate::dry_run::{Unreadable, counters_of, may_be_revised, on_unreadable, unreadable_in};

/// While a query follows its topics, a partition is idle after this time.
const IDLE_TIMEOUT_MS: i64 = 1_000;

const UNFINISHED: &str =
    "ran out before all rows were computed, so they do not cover all records that were read";

/// How the watermark of a query advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Watermarks {
    /// Only at the end, so that no record is late.
    #[default]
    Held,
    /// As in a job, once the stored records are read. The query then follows new ones.
    Following,
    /// As in a job. The query only collects counts, and returns no rows.
    OfJob,
}

#[derive(Clone, Copy, Debug)]
pub struct RunOptions {
    pub watermarks: Watermarks,
    /// A maximum number of rows, applied in addition to LIMIT.
    pub rows_max: usize,
    /// The memory limit for the operators' state and, separately, for the buffered rows.
    pub memory_bytes_max: usize,
}

/// The reason why [`Run::work`] has returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The caller must fetch the offsets that [`Run::wanted`] returns.
    NeedsRecords,
    /// The caller must add schema `id`, used by a record of `batch`, to the plan's `schemas`.
    NeedsSchema {
        id: i32,
        source: i32,
        batch: Bytes,
    },
    /// Call [`Run::take_rows`], and then continue.
    HasRows,
    /// All records that the query needs have been read.
    Done,
    MemoryFull,
    /// The caller's `is_stopped` returned true.
    Stopped,
}

/// The numbers of records that a query has read, and of those that it could not use.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub records: u64,
    pub late: u64,
    pub tombstones: u64,
    /// The unreadable records, keyed by the reason.
    pub unreadable: BTreeMap<String, Unreadable>,
    /// Always false, since a query reads all records of its period.
    pub has_skipped_tail: bool,
}

#[derive(Debug)]
pub struct Run {
    plan: Arc<Plan>,
    options: RunOptions,
    ahead: ReadAhead,
    /// The part of the current chunk that combine has not processed yet.
    chunk: Chunk,
    /// True if combine has aggregated pieces since its last flush. No pre-aggregate may be added
    /// then, because it would overtake their rows.
    has_folded: bool,
    spill: Option<Spill>,
    combiner: Combiner,
    merger: Merger,
    scan: Scan,
    one_row: OneRow,
    /// The partitions that have been read up to their end offsets from the query's start.
    ended: Vec<PartitionScan>,
    rows: Rows,
    statement_warnings: Vec<Warning>,
    /// The late and unreadable records that merge has counted.
    tally: Tally,
    pub results: u64,
    memory: Memory,
    /// True if merge ran out of memory within a batch, and so cannot accept another.
    is_interrupted: bool,
    /// True once merge has been sent the end of the input.
    has_ended: bool,
    /// A warning about why the query ended early, if the name of the limit does not explain it.
    cut_reason: Option<String>,
    is_finished: bool,
}

impl Run {
    /// Creates a run. `plan` is compiled from the query's declaration.
    pub fn new(
        query: &AdHoc,
        mut plan: Plan,
        mut partitions: Vec<PartitionScan>,
        options: RunOptions,
        now_ms: i64,
    ) -> Run {
        // Disable this, or the end of the input would emit a day of empty windows.
        plan.forget_after_ms = None;
        let is_bounded = options.watermarks == Watermarks::Held;
        if is_bounded {
            plan.max_ahead_ms = NEVER_MS;
        }
        if options.watermarks == Watermarks::Following {
            (plan.emission, plan.idle_timeout_ms) = (Emission::OnChange, IDLE_TIMEOUT_MS);
        }
        let one_row = OneRow::of(&plan);
        one_row.add_partitions(&mut partitions);
        let (plan, count) = (Arc::new(plan), partitions.len() as i32);
        let config = CombinerConfig {
            empty_range_interval_ms: 0,
            ..CombinerConfig::new(1, count)
        };
        let (mut combiner, mut scan) = (Combiner::new(Arc::clone(&plan), config), Scan::default());
        let is_held = options.watermarks != Watermarks::OfJob || may_be_revised(&plan);
        for partition in partitions {
            let source = partition.source;
            combiner.assign_source(source, 0, partition.offsets.start, now_ms);
            combiner.set_disorder(source, if is_held { UNORDERED } else { 0 });
            combiner.set_history(source, partition.offsets.end);
            scan.add(partition, plan.lookup_depth(source));
        }
        one_row.push_records(&mut scan);
        let mut merger = Merger::new(Arc::clone(&plan), 0, count, MergerConfig::default());
        if is_bounded {
            merger.operator.defer_to_end();
        }
        spill::set_limits(&mut merger, options.memory_bytes_max);
        let rows = Rows::new(&query.0, &plan, options.rows_max, is_bounded);
        let ahead_bytes = options.memory_bytes_max.min(BUDGET.limit() / 4) / 8;
        Run {
            // With advancing watermarks, do not read ahead: each piece determines which is next.
            ahead: match is_bounded {
                true => ReadAhead::new(&plan, rows.top_n_filter(), ahead_bytes),
                false => ReadAhead::new(&plan, None, 0),
            },
            chunk: Chunk::default(),
            has_folded: false,
            spill: None,
            rows,
            statement_warnings: Vec::from_iter(
                query
                    .0
                    .warnings
                    .iter()
                    .cloned()
                    .map(Warning::of_declaration),
            ),
            plan,
            options,
            combiner,
            merger,
            scan,
            one_row,
            ended: Vec::new(),
            tally: Tally::default(),
            results: 0,
            memory: Memory::new(),
            is_interrupted: false,
            has_ended: false,
            cut_reason: None,
            is_finished: false,
        }
    }

    /// Lets a query with [`Watermarks::Held`] use `count` threads in addition to the caller's.
    pub fn use_threads(&mut self, count: usize, spawn: Spawn) {
        let is_held = self.options.watermarks == Watermarks::Held;
        self.ahead.threads = (is_held && count > 0).then_some((count, spawn));
    }

    /// Lets a query with [`Watermarks::Held`] spill what exceeds its memory. Call this before any
    /// work. `seed` must be random.
    pub fn use_disk(&mut self, store: Arc<dyn SpillStore>, seed: u128) {
        if self.options.watermarks == Watermarks::Held {
            let bytes_max = self.options.memory_bytes_max;
            self.rows.external = Some(ExternalSort::new(&store, 1));
            self.spill = Some(Spill::new(store, seed, &mut self.merger, bytes_max));
        }
    }

    pub fn plan(&self) -> &Arc<Plan> {
        &self.plan
    }

    /// The names of the result's columns. `None` if they depend on the records.
    pub fn columns(&self) -> Option<Vec<String>> {
        let is_following = self.options.watermarks == Watermarks::Following;
        let may_delete = self.plan.results.having.is_some() || self.plan.writes_records();
        let has_deletions =
            is_following && may_delete && self.rows.has_upserts() && !self.is_sorted();
        let columns = self.rows.columns.clone()?.into_iter();
        Some(
            columns
                .chain(has_deletions.then(|| DELETED.to_owned()))
                .collect(),
        )
    }

    /// True if a following query has rows that can change, and LIMIT or OFFSET without ORDER BY.
    pub fn cuts_changes(&self) -> bool {
        self.options.watermarks == Watermarks::Following && self.rows.cuts_changes()
    }

    pub fn is_sorted(&self) -> bool {
        self.rows.is_sorted()
    }

    /// The sources with less than `bytes` in their buffers, each with the offset to fetch.
    pub fn wanted(&self, bytes: usize) -> Vec<(i32, i64)> {
        self.scan.wanted(bytes)
    }

    /// Buffers the committed batches of a fetch. `next_offset` is the offset after them.
    pub fn push(&mut self, source: i32, batches: Vec<(BatchHeader, Bytes)>, next_offset: i64) {
        self.scan.push(source, batches, next_offset);
    }

    /// The number of offsets that are left to read. `None` once the query follows new records.
    pub fn left(&self) -> Option<i64> {
        (!self.scan.is_live).then(|| self.scan.left())
    }

    /// Processes buffered batches until the caller must act. Polls `is_stopped` periodically.
    pub fn work(&mut self, now_ms: i64, is_stopped: &dyn Fn() -> bool) -> Result<Step, String> {
        while !self.rows.is_complete() {
            let step = match () {
                () if !self.has_memory() => Some(Step::MemoryFull),
                () if is_stopped() => Some(Step::Stopped),
                () if self.has_ended => Some(self.conclude(now_ms, is_stopped)?),
                () if !self.merger.is_done() => self.go_on(is_stopped)?,
                () if !self.chunk.pieces.is_empty() => self.combine(now_ms, is_stopped)?,
                () => self.read(now_ms, is_stopped)?,
            };
            if let Some(step) = step {
                return Ok(step);
            }
        }
        Ok(Step::Done)
    }

    fn has_memory(&mut self) -> bool {
        let buffer_bytes = self.ahead.bytes()
            + self.spill.as_ref().map_or(0, Spill::bytes)
            + self.rows.external.as_ref().map_or(0, ExternalSort::bytes);
        self.memory
            .fit(&self.scan, &self.merger, &self.rows, buffer_bytes)
    }

    /// Handles the case that no batch is ready: concludes the query, or requests more records.
    fn pause(&mut self, now_ms: i64, is_stopped: &dyn Fn() -> bool) -> Result<Step, String> {
        if self.scan.partitions.is_empty() {
            match self.options.watermarks {
                Watermarks::Held => {
                    super::check_records(&self.plan, self.combiner.counters())?;
                    return self.conclude(now_ms, is_stopped);
                }
                Watermarks::OfJob => return Ok(Step::Done),
                Watermarks::Following => self.go_live(),
            }
        }
        if self.scan.is_live {
            for source in self.scan.partitions.keys() {
                self.combiner
                    .caught_up(*source, now_ms)
                    .map_err(|error| error.to_string())?;
            }
        }
        let is_due = self.scan.is_live || self.rows.come_early() || self.plan.sends_events();
        let step = if is_due {
            self.flush(now_ms, is_stopped)?
        } else {
            None
        };
        Ok(step.unwrap_or(Step::NeedsRecords))
    }

    fn go_live(&mut self) {
        self.scan.is_live = true;
        for mut scan in std::mem::take(&mut self.ended) {
            if !may_be_revised(&self.plan) {
                self.combiner.set_disorder(scan.source, 0);
            }
            scan.offsets.end = i64::MAX;
            scan.last_ms = i64::MAX;
            let depth = self.plan.lookup_depth(scan.source);
            self.scan.add(scan, depth);
        }
    }

    fn end(&mut self, source: i32) {
        self.combiner.end_history(source);
        // Ignore the error, which occurs only for a source that was never assigned.
        drop(self.combiner.advance_watermark(source, END_OF_TIME));
    }

    /// Stops reading and closes all windows, so that [`Run::take_rows`] returns all rows.
    pub fn finish(&mut self, now_ms: i64, is_stopped: &dyn Fn() -> bool) -> Result<Step, String> {
        if self.options.watermarks != Watermarks::OfJob {
            super::check_records(&self.plan, self.combiner.counters())?;
        }
        self.is_finished = true;
        self.scan.close();
        self.ahead.clear();
        self.chunk = Chunk::default();
        let unread = std::mem::take(&mut self.scan.partitions).into_values();
        self.ended.extend(unread.map(|it| it.scan));
        if self.rows.is_complete() && !self.has_ended {
            return Ok(Step::Done);
        }
        let mut step = match self.is_interrupted || self.rows.is_complete() {
            true => Step::Done,
            false => self.conclude(now_ms, is_stopped)?,
        };
        if step == Step::Stopped {
            self.cut_reason = Some(format!("the time {UNFINISHED}"));
        } else if self.is_interrupted {
            self.cut_reason
                .get_or_insert(format!("the memory {UNFINISHED}"));
        }
        match self.rows.read_spilled(self.options.memory_bytes_max)? {
            true => step = Step::MemoryFull,
            false if step == Step::HasRows => step = Step::Done,
            false => {}
        }
        // An error on the dummy record means that a constant expression failed: fail the query.
        let is_constant = |it: &Unreadable| it.offset == 0 && self.one_row.0.contains(&it.source);
        let mut unreadable = self.tally().unreadable.into_iter();
        if let Some((reason, _)) = unreadable.find(|(_, it)| is_constant(it)) {
            return Err(reason);
        }
        Ok(step)
    }

    /// Returns the rows that have become available since the last call. While the query follows its
    /// topics, these include changed rows, and with ORDER BY all rows.
    pub fn take_rows(&mut self) -> Vec<Row> {
        match self.is_finished || self.scan.is_live || self.rows.is_streaming() {
            true => self.memory.note_taken(self.rows.take(self.is_finished)),
            false => Vec::new(),
        }
    }

    /// The first sort key of the last row within the limit; see [`Rows::last_key`].
    pub(super) fn last_key(&self) -> Option<Value<'static>> {
        self.rows.last_key().cloned()
    }

    /// Declares that the caller keeps the rows that it takes, so they count as the query's memory.
    pub fn keep_rows(&mut self) {
        self.memory.keeps_rows = true;
    }

    /// The shortage, if the memory budget ended the query with [`Step::MemoryFull`].
    pub fn shortage(&self) -> Option<Shortage> {
        self.memory.shortage
    }

    /// Drops the query, and returns a reservation for the kept rows and one copy of them.
    pub fn into_memory(mut self) -> Reservation {
        let memory = std::mem::replace(&mut self.memory, Memory::new());
        drop(self);
        memory.into_kept()
    }

    pub fn tally(&self) -> Tally {
        let (counters, mut tally) = (self.combiner.counters(), self.tally.clone());
        for (reason, records) in unreadable_in(counters) {
            let known = tally.unreadable.entry(reason.to_owned());
            known
                .and_modify(|it| it.count += records.count)
                .or_insert(records);
        }
        let tombstones = tally.unreadable.remove(DecodeError::NoValue.kind());
        Tally {
            records: (counters.records_in).saturating_sub(self.one_row.0.len() as u64),
            tombstones: tombstones.map_or(0, |it| it.count),
            has_skipped_tail: false,
            ..tally
        }
    }

    /// Warnings about the likely causes of an unexpected result, the most serious first.
    pub fn warnings(&self) -> Vec<Warning> {
        let (counters, merge) = (
            counters_of(&self.combiner, &self.merger),
            self.merger.observed(),
        );
        let mut warnings =
            streamgauge_diagnostics::of_run(&self.plan, &counters, &merge, self.results);
        warnings.extend(self.rows.order_warnings(&self.plan));
        warnings.extend(self.statement_warnings.iter().cloned());
        warnings.extend(self.rows.missing_keys().map(|column| {
            Warning::of_declaration(format!(
                "ORDER BY has no effect for `{column}`, which no row has; help: add it to SELECT"
            ))
        }));
        warnings.extend(self.cut_reason.clone().map(Warning::of_declaration));
        warnings.sort_by_key(|warning| warning.kind);
        warnings
    }
}

/// A warning for each reason why the query has skipped records, the most frequent first.
pub fn unreadable_warnings(run: &Run) -> Vec<String> {
    let tally = run.tally();
    let reasons = tally
        .unreadable
        .iter()
        .map(|(reason, it)| (reason.as_str(), it));
    on_unreadable(&run.plan, run.combiner.counters(), reasons)
}
