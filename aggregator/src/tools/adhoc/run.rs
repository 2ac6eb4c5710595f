//! Runs a query: passes buffered batches through combine and merge, and collects the rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_protocol::batch::pieces::WHOLE_BYTES_MAX;
use streamgauge_protocol::batch::{BatchHeader, BatchRecords, ReadError};
use streamgauge_protocol::memory::{Reservation, Shortage};

use super::AdHoc;
use super::memory::Memory;
use super::one_row::OneRow;
use super::rows::{DELETED, Row, Rows};
use super::scan::{PartitionScan, Scan};
use crate::compiled::flow::split_source;
use crate::compiled::job::Job;
use crate::compiled::plan::Plan;
use crate::engine::combine::{BAD_REASONS_MAX, CombineError, Combiner, CombinerConfig};
use crate::engine::health::{self, Warning};
use crate::engine::merge::{MergeError, Merger, MergerConfig, Outputs};
use crate::formats::decode::DecodeError;
use crate::formats::decode::columns::ColumnDecoder;
use crate::query::declaration::legacy::NEVER_MS;
use crate::query::expression::SEVERAL_ROWS;
use crate::tools::trial::{Unreadable, counters_of, flush_into, may_be_revised, unreadable_in};
use crate::windowing::emission::Emission;
use crate::windowing::watermark::{END_OF_TIME, UNORDERED};

/// While a query follows its topics, a partition is idle after this time.
const IDLE_TIMEOUT_MS: i64 = 1_000;

const OF_SEVERAL_ROWS: &str = "a scalar subquery has more than one row; select an aggregate such \
                               as MAX, add ORDER BY with LIMIT 1, or compare by IN";

/// How the watermark of a query advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Watermarks {
    /// Only at the end, so that no record is late.
    #[default]
    Held,
    /// As in a job, once the stored records are read. The query then follows new ones.
    Following,
    /// As in a job. The query only counts, and has no rows.
    OfJob,
}

#[derive(Clone, Copy, Debug)]
pub struct RunOptions {
    pub watermarks: Watermarks,
    /// A further LIMIT.
    pub rows_max: usize,
    /// The bound on the operators' state, and that on the rows that wait for the end.
    pub memory_bytes_max: usize,
}

/// The reason why [`Run::work`] has returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Fetch what [`Run::wanted`] names.
    NeedsRecords,
    /// Put this schema into the plan's `schemas`. A record of this batch has its id.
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
    /// The caller has asked for it.
    Stopped,
}

/// The counts of a query.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub records: u64,
    pub late: u64,
    pub tombstones: u64,
    /// By reason.
    pub unreadable: BTreeMap<String, Unreadable>,
    /// See [`super::PAST_PERIOD_RECORDS_MAX`].
    pub has_skipped_tail: bool,
}

/// See the top of this file.
#[derive(Debug)]
pub struct Run {
    plan: Arc<Plan>,
    options: RunOptions,
    /// By input, each with the places of its columns; `None` if the query reads whole records.
    decoders: Vec<Option<(ColumnDecoder, Vec<usize>)>>,
    combiner: Combiner<Plan>,
    merger: Merger<Plan>,
    scan: Scan,
    one_row: OneRow,
    /// The partitions that have been read to the end that they had at the start.
    ended: Vec<PartitionScan>,
    rows: Rows,
    statement_warnings: Vec<Warning>,
    /// The counts of merge.
    tally: Tally,
    results: u64,
    memory: Memory,
    /// True if merge was stopped within a batch, and so can take no other.
    is_interrupted: bool,
    is_finished: bool,
}

impl Run {
    /// `plan` is that of the query's declaration.
    pub fn new(
        query: &AdHoc,
        mut plan: Plan,
        mut partitions: Vec<PartitionScan>,
        options: RunOptions,
        now_ms: i64,
    ) -> Run {
        // The end of the records would otherwise give a day of empty windows.
        plan.forget_after_ms = None;
        if options.watermarks == Watermarks::Held {
            plan.max_ahead_ms = NEVER_MS;
        }
        if options.watermarks == Watermarks::Following {
            (plan.emission, plan.idle_timeout_ms) = (Emission::OnChange, IDLE_TIMEOUT_MS);
        }
        let one_row = OneRow::of(&plan);
        one_row.add_partitions(&mut partitions);
        let (plan, count) = (Arc::new(plan), partitions.len() as i32);
        let config = CombinerConfig {
            empty_cover_interval_ms: 0,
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
        if options.watermarks == Watermarks::Held {
            merger.operator.defer_to_end();
        }
        // The slack lets the batch that passes the limit end, and the windows be reported.
        merger.set_state_bytes_max(options.memory_bytes_max.saturating_mul(2));
        merger.set_memory_bytes_max(options.memory_bytes_max.saturating_mul(2));
        let decoders = plan
            .inputs()
            .into_iter()
            .enumerate()
            .map(|(input, (source, _))| {
                let wanted = Arc::new(plan.wanted_of(input)?);
                let places = wanted.columns_of(&wanted)?;
                Some((
                    ColumnDecoder::new(&source.format, wanted, &plan.schemas),
                    places,
                ))
            });
        Run {
            decoders: decoders.collect(),
            rows: Rows::new(&query.0, &plan, options.rows_max),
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
            is_finished: false,
        }
    }

    pub fn plan(&self) -> &Arc<Plan> {
        &self.plan
    }

    /// `None` if the columns depend on the records.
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

    /// True if the query follows rows that change, and has LIMIT or OFFSET without ORDER BY.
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

    /// Takes the committed batches of a fetch, and the offset after them.
    pub fn push(&mut self, source: i32, batches: Vec<(BatchHeader, Bytes)>, next_offset: i64) {
        self.scan.push(source, batches, next_offset);
    }

    /// The number of offsets that are left to read. `None` once the query follows new records.
    pub fn left(&self) -> Option<i64> {
        (!self.scan.is_live).then(|| self.scan.left())
    }

    /// Processes buffered batches. `is_stopped` is asked now and then.
    pub fn work(&mut self, now_ms: i64, is_stopped: &dyn Fn() -> bool) -> Result<Step, String> {
        while !self.rows.is_complete() {
            if !self.memory.covers(&self.scan, &self.merger, &self.rows) {
                return Ok(Step::MemoryFull);
            }
            if let Some(partition) = self.scan.take_ended() {
                if self.options.watermarks != Watermarks::Following {
                    self.end(partition.scan.source);
                }
                self.ended.push(partition.scan);
                continue;
            }
            let ready = self.scan.ready();
            let next = match self.options.watermarks {
                Watermarks::OfJob => self.combiner.pick(&ready),
                _ => self.scan.oldest(&ready),
            };
            let step = match next {
                _ if is_stopped() => Some(Step::Stopped),
                Some(source) => self.add(source, now_ms, is_stopped)?,
                None => Some(self.pause(now_ms, is_stopped)?),
            };
            if let Some(step) = step {
                return Ok(step);
            }
        }
        Ok(Step::Done)
    }

    /// Processes the next piece of a source, as far as combine takes it.
    fn add(
        &mut self,
        source: i32,
        now_ms: i64,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<Option<Step>, String> {
        let reserved = self.scan.peek(source).and_then(|piece| {
            let held_bytes = self.memory.bytes() + self.scan.reserved_bytes();
            let copies = piece
                .as_ref()
                .map(|it| self.plan.reserve_for_copies(source, it, held_bytes));
            Ok(piece.zip(copies.transpose()?))
        });
        let (piece, _copies) = match reserved {
            Ok(Some(reserved)) => reserved,
            Ok(None) => {
                self.scan.pop(source);
                return Ok(None);
            }
            Err(ReadError::Memory(shortage)) if shortage.is_temporary() => {
                self.memory.lacks(shortage);
                return Ok(Some(Step::MemoryFull));
            }
            Err(error) => return Err(error.to_string()),
        };
        let is_complete = self.combine(source, &piece, now_ms);
        if is_complete.map_err(|error| error.to_string())? {
            self.scan.pop_piece();
            return Ok(None);
        }
        if let Some(id) = self.combiner.missing_schema() {
            let batch = self.scan.batch(source).cloned().unwrap_or_default();
            return Ok(Some(Step::NeedsSchema { id, source, batch }));
        }
        let step = self.flush(now_ms, is_stopped)?;
        Ok(step.or(self.rows.is_streaming().then_some(Step::HasRows)))
    }

    /// Returns false if combine has stopped before the end of the piece.
    fn combine(
        &mut self,
        source: i32,
        piece: &BatchRecords,
        now_ms: i64,
    ) -> Result<bool, CombineError> {
        self.combiner.has_unread(source)?;
        if let Some(Some((decoder, places))) = self.decoders.get_mut(split_source(source).0)
            && piece.as_bytes().len() <= WHOLE_BYTES_MAX
            && Some(piece.header().next_offset()) > self.combiner.next_offset(source)
            && let Some(columns) = decoder.decode_piece(piece)
        {
            let added = self.combiner.add_columns(source, &columns, places, now_ms);
            return Ok(added?.complete);
        }
        Ok(self.combiner.add_piece(source, piece, now_ms)?.complete)
    }

    /// Decides what comes next when no batch is ready.
    fn pause(&mut self, now_ms: i64, is_stopped: &dyn Fn() -> bool) -> Result<Step, String> {
        if self.scan.partitions.is_empty() {
            if self.options.watermarks != Watermarks::Following {
                return Ok(Step::Done);
            }
            self.go_live();
        }
        if self.scan.is_live {
            for source in self.scan.partitions.keys() {
                self.combiner
                    .caught_up(*source, now_ms)
                    .map_err(|error| error.to_string())?;
            }
        }
        let is_due = self.scan.is_live || self.rows.is_streaming() || self.plan.sends_events();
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
        // It fails only for a source that was never assigned.
        drop(self.combiner.advance_watermark(source, END_OF_TIME));
    }

    /// Ends all windows after the records that were read, so that [`Run::take_rows`] has all rows.
    pub fn finish(&mut self, now_ms: i64, is_stopped: &dyn Fn() -> bool) -> Result<Step, String> {
        if self.options.watermarks != Watermarks::OfJob {
            super::check_records(&self.plan, self.combiner.counters())?;
        }
        self.is_finished = true;
        self.scan.close();
        for source in std::mem::take(&mut self.scan.partitions).into_keys() {
            self.end(source);
        }
        std::mem::take(&mut self.ended)
            .iter()
            .for_each(|it| self.end(it.source));
        if self.is_interrupted || self.rows.is_complete() {
            return Ok(Step::Done);
        }
        let step = self.flush(now_ms, is_stopped)?;
        // No record is to blame for a constant that cannot be computed.
        let is_constant = |it: &Unreadable| it.offset == 0 && self.one_row.0.contains(&it.source);
        let mut unreadable = self.tally().unreadable.into_iter();
        if let Some((reason, _)) = unreadable.find(|(_, it)| is_constant(it)) {
            return Err(reason);
        }
        Ok(step.filter(|_| self.is_interrupted).unwrap_or(Step::Done))
    }

    /// Returns a step if the query cannot go on.
    fn flush(
        &mut self,
        now_ms: i64,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<Option<Step>, String> {
        let (rows, bytes_max) = (&mut self.rows, self.options.memory_bytes_max);
        let (mut step, mut failure) = (None, None);
        let take = |outputs: Outputs, merger: &Merger<Plan>| {
            self.results += outputs.results.len() as u64;
            count(&mut self.tally, &outputs);
            let mut reasons = outputs.dead_letters.iter().map(|it| &it.letter.reason);
            let is_held = self.options.watermarks == Watermarks::Held;
            let has_several_rows = is_held && reasons.any(|it| it.contains(SEVERAL_ROWS));
            if let Some(reason) = merger
                .failures()
                .fatal()
                .or(has_several_rows.then_some(OF_SEVERAL_ROWS))
            {
                failure = Some(reason.to_owned());
                return false;
            }
            if self.options.watermarks != Watermarks::OfJob {
                outputs.results.into_iter().for_each(|it| rows.add(it));
            }
            step = match () {
                () if rows.is_complete() => Some(Step::Done),
                () if rows.bytes() > bytes_max => Some(Step::MemoryFull),
                () if !self.memory.covers(&self.scan, merger, rows) => Some(Step::MemoryFull),
                () => is_stopped().then_some(Step::Stopped),
            };
            step.is_none()
        };
        match flush_into(&mut self.combiner, &mut self.merger, now_ms, take) {
            Ok(()) => self.is_interrupted = !self.merger.is_done(),
            Err(MergeError::StateFull { .. }) => {
                (self.is_interrupted, step) = (true, Some(Step::MemoryFull));
            }
            Err(error) => return Err(error.to_string()),
        }
        if let Some(reason) = failure {
            return Err(reason);
        }
        let is_full = self.merger.state_size().bytes > bytes_max;
        Ok(step.or(is_full.then_some(Step::MemoryFull)))
    }

    /// The rows that are known by now and were not taken before. While the query follows its topics,
    /// these include changed rows, and with ORDER BY all rows.
    pub fn take_rows(&mut self) -> Vec<Row> {
        match self.is_finished || self.scan.is_live || self.rows.is_streaming() {
            true => self.memory.note_taken(self.rows.take(self.is_finished)),
            false => Vec::new(),
        }
    }

    /// Says that the caller keeps all rows that it takes, so that they count as the query's memory.
    pub fn keep_rows(&mut self) {
        self.memory.keeps_rows = true;
    }

    /// Why the memory budget has ended the query with [`Step::MemoryFull`], if it has.
    pub fn shortage(&self) -> Option<Shortage> {
        self.memory.shortage
    }

    /// Frees the query. Returns the memory for the rows that were kept, and for one copy of them.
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
            has_skipped_tail: self.scan.has_skipped_tail,
            ..tally
        }
    }

    /// The likely reasons for a result that its author does not expect, the most serious first.
    pub fn warnings(&self) -> Vec<Warning> {
        let (counters, merge) = (
            counters_of(&self.combiner, &self.merger),
            self.merger.observed(),
        );
        let mut warnings = health::of_run(&self.plan, &counters, &merge, self.results);
        warnings.extend(self.rows.order_warnings(&self.plan));
        warnings.extend(self.statement_warnings.iter().cloned());
        warnings.extend(self.rows.missing_keys().map(|column| {
            Warning::of_declaration(format!(
                "ORDER BY has no effect for `{column}`, which no row has; add it to SELECT"
            ))
        }));
        warnings.sort_by_key(|warning| warning.kind);
        warnings
    }
}

fn count(tally: &mut Tally, outputs: &Outputs) {
    tally.late += outputs.late.len() as u64;
    for dead in outputs.dead_letters.iter().filter(|it| it.is_from_merge) {
        let (reason, record) = (&dead.letter.reason, &dead.letter.record);
        let has_room =
            tally.unreadable.len() < BAD_REASONS_MAX || tally.unreadable.contains_key(&**reason);
        let reason = if has_room { &**reason } else { "other reasons" };
        let first = Unreadable {
            count: 0,
            source: record.source_partition,
            offset: record.offset,
        };
        tally
            .unreadable
            .entry(reason.to_owned())
            .or_insert(first)
            .count += 1;
    }
}
