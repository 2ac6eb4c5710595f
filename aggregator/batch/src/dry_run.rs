//! Runs a job over sample records in memory, to show its results and warnings.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_aggregates::disorder::Disorder;
use streamgauge_aggregates::watermark::{END_OF_TIME, UNORDERED};
use streamgauge_diagnostics::{Fates, Warning};
use streamgauge_formats::decode::DecodeError;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::{EventTime, Plan};
use streamgauge_protocol::batch::BatchHeader;
use streamgauge_stream::combine::offset_counts::OffsetCounts;
use streamgauge_stream::combine::{Combiner, CombinerConfig, CombinerCounters};
use streamgauge_stream::merge::{MergeError, MergeObserved, Merger, MergerConfig, Outputs};

use crate::remedy::Evidence;

/// The maximum number of results of a dry run that emits empty windows.
const RESULTS_MAX: usize = 1 << 20;

/// A combiner that feeds a merger directly, without an internal topic.
#[derive(Debug)]
pub struct DryRun {
    combiner: Combiner,
    merger: Merger,
    now_ms: i64,
    outputs: Outputs,
    disorder: Disorder,
    /// For each source id, true if its first batch does not begin at offset 0.
    lacks_start: BTreeMap<i32, bool>,
    /// The sources that have ended. Set only if the dry run stops at the last window with a record.
    ended: Option<Vec<i32>>,
    plan: Arc<Plan>,
    newest_ms: Option<i64>,
}

impl DryRun {
    /// Creates a dry run whose records count as already stored when the job begins; see
    /// [`Plan::holds_history`]. `sources` has the [`streamgauge_physical_plan::events::source_id`]
    /// of each partition with records.
    pub fn new(plan: Plan, sources: &[i32], now_ms: i64) -> DryRun {
        let mut dry_run = DryRun::live(plan, sources, now_ms);
        for source in sources {
            dry_run.combiner.set_history(*source, i64::MAX);
        }
        dry_run
    }

    /// Like [`DryRun::new`], but emits the results of `empty: zero`, up to the newest record's
    /// window.
    pub fn with_empty_windows(plan: Plan, sources: &[i32], now_ms: i64) -> DryRun {
        let has_windows = plan.rules.is_none() && !plan.writes_records() && !plan.writes_table();
        if !has_windows || plan.forget_after_ms.is_none() {
            return DryRun::new(plan, sources, now_ms);
        }
        let mut dry_run = DryRun::simulated(plan, sources, now_ms);
        for source in sources {
            dry_run.combiner.set_history(*source, i64::MAX);
        }
        dry_run.ended = Some(Vec::new());
        dry_run
    }

    /// Like [`DryRun::new`], for records that arrive after the job has begun.
    pub fn live(mut plan: Plan, sources: &[i32], now_ms: i64) -> DryRun {
        // Disable empty windows, or the end of the input would emit a day of them.
        plan.forget_after_ms = None;
        DryRun::simulated(plan, sources, now_ms)
    }

    /// Like [`DryRun::live`], for a caller that advances the clock and the watermarks itself. Empty
    /// windows are emitted too, so end the streams with [`DryRun::advance_watermark`].
    pub fn simulated(plan: Plan, sources: &[i32], now_ms: i64) -> DryRun {
        let (plan, count) = (Arc::new(plan), sources.len() as i32);
        let config = CombinerConfig {
            empty_range_interval_ms: 0,
            ..CombinerConfig::new(1, count)
        };
        let mut combiner = Combiner::new(Arc::clone(&plan), config);
        for source in sources {
            combiner.assign_source(*source, 0, 0, now_ms);
            let input = plan.inputs().get(split_source(*source).0).copied();
            // Processing time is the watermark plus 1 ms, so set the watermark from the clock, as
            // the runtime does.
            if let Some((_, Some(EventTime::Processing))) = input {
                // This cannot fail, since the source was assigned above.
                _ = combiner.advance_watermark(*source, now_ms.saturating_sub(1));
            }
            if may_be_revised(&plan) {
                combiner.set_disorder(*source, UNORDERED);
            }
        }
        DryRun {
            combiner,
            merger: Merger::new(Arc::clone(&plan), 0, count, MergerConfig::default()),
            now_ms,
            outputs: Outputs::default(),
            disorder: Disorder::default(),
            lacks_start: BTreeMap::new(),
            ended: None,
            plan,
            newest_ms: None,
        }
    }

    /// See [`Combiner::pick`].
    pub fn pick(&self, available: &[i32]) -> Option<i32> {
        self.combiner.pick(available)
    }

    /// Adds a batch. The plan must have the schemas of its records.
    pub fn add(&mut self, source: i32, batch: &Bytes) -> Result<(), String> {
        let is_later = || BatchHeader::parse(batch).is_ok_and(|header| header.base_offset > 0);
        self.lacks_start.entry(source).or_insert_with(is_later);
        while !self
            .combiner
            .add_batch(source, batch, self.now_ms)
            .map_err(|error| error.to_string())?
            .complete
        {
            if let Some(id) = self.combiner.missing_schema() {
                return Err(format!("schema {id} is not known"));
            }
            self.flush()?;
        }
        Ok(())
    }

    /// Marks a source partition as finished. Call this after its last record.
    pub fn end(&mut self, source: i32) -> Result<(), String> {
        self.combiner.end_history(source);
        match &mut self.ended {
            Some(ended) => ended.push(source),
            None => self.advance_watermark(source, END_OF_TIME)?,
        }
        Ok(())
    }

    /// Declares that the source has no more records up to this event time.
    pub fn advance_watermark(&mut self, source: i32, time_ms: i64) -> Result<(), String> {
        self.combiner
            .advance_watermark(source, time_ms)
            .map_err(|error| error.to_string())
    }

    /// Computes the results of the records so far, and then moves the clock forward.
    pub fn advance_clock(&mut self, now_ms: i64) -> Result<(), String> {
        self.flush()?;
        self.now_ms = self.now_ms.max(now_ms);
        Ok(())
    }

    /// Combine's counters so far.
    pub fn counters(&self) -> &CombinerCounters {
        self.combiner.counters()
    }

    /// Like [`DryRun::conclude`], but returns only the outputs and combine's counters.
    pub fn finish(self) -> Result<(Outputs, CombinerCounters), String> {
        let outcome = self.conclude()?;
        Ok((outcome.outputs, outcome.counters))
    }

    /// Ends all sources, and returns the job's outputs and counters.
    pub fn conclude(mut self) -> Result<Outcome, String> {
        for source in self.combiner.unscanned() {
            self.combiner.end_history(source);
        }
        self.flush()?;
        let last = self.newest_ms.and_then(|it| self.plan.window.pane_at(it));
        if let Some((ended, pane)) = self.ended.clone().zip(last) {
            let end_ms = pane.last.end().saturating_add(self.plan.result_delay_ms());
            (ended.into_iter()).try_for_each(|source| self.advance_watermark(source, end_ms))?;
            self.flush()?;
        }
        for late in &self.outputs.late {
            self.disorder.note_late(late.event_time, late.watermark);
        }
        let mut counters = counters_of(&self.combiner, &self.merger);
        counters.observed.disorder = self.disorder;
        // Ignore change faults: a sample from the middle of a changelog has updates without their
        // inserts.
        if self.lacks_start.values().any(|lacks| *lacks) {
            counters.observed.change_faults = Default::default();
        }
        Ok(Outcome {
            outputs: self.outputs,
            counters,
            merge: self.merger.observed(),
        })
    }

    fn flush(&mut self) -> Result<(), String> {
        let take = |outputs: Outputs| {
            self.outputs.results.extend(outputs.results);
            self.outputs.late.extend(outputs.late);
            self.outputs.dead_letters.extend(outputs.dead_letters);
            self.ended.is_none() || self.outputs.results.len() <= RESULTS_MAX
        };
        flush_into(&mut self.combiner, &mut self.merger, self.now_ms, take)
            .map_err(|error| error.to_string())?;
        if !self.merger.is_done() {
            return Err("the empty windows give over a million results; help: lower --last".into());
        }
        let offset_counts = self.combiner.flushed_offset_counts(0).into_iter();
        for source_counts in offset_counts.flat_map(|it| it.by_source.values()) {
            self.disorder.add(&source_counts.disorder);
            self.newest_ms = self.newest_ms.max(source_counts.newest_ms);
        }
        Ok(())
    }
}

/// Flushes combine into merge, and passes the outputs to `take` until it returns false.
fn flush_into(
    combiner: &mut Combiner,
    merger: &mut Merger,
    now_ms: i64,
    mut take: impl FnMut(Outputs) -> bool,
) -> Result<(), MergeError> {
    // There is one internal partition, and so at most one batch.
    let Some(batch) = combiner.flush(now_ms).pop() else {
        return Ok(());
    };
    let values: Vec<&[u8]> = batch.records.iter().map(|record| &record[..]).collect();
    let offset = merger.next_offset();
    merger.note_first_time(
        combiner
            .flushed_offset_counts(0)
            .and_then(OffsetCounts::first_time_ms),
    );
    let mut wants_more = take(merger.apply(offset, offset + 1, &values)?);
    while wants_more && !merger.is_done() {
        wants_more = take(merger.go_on()?);
    }
    Ok(())
}

/// The counters of combine, plus merge's counts of conditions and evaluation failures.
pub(crate) fn counters_of(combiner: &Combiner, merger: &Merger) -> CombinerCounters {
    let mut counters = combiner.counters().clone();
    merger.operator.add_observed(&mut counters.observed);
    counters.observed.failures = merger.failures();
    counters
}

/// True if the source has revisions. They arrive after the results of later windows, but are not
/// late.
pub(crate) fn may_be_revised(plan: &Plan) -> bool {
    let latest = plan.latest.as_ref();
    latest.is_some_and(|latest| latest.upserts.lag_ms.is_some())
}

/// The records that combine could not read, by reason.
pub(crate) fn unreadable_in(
    counters: &CombinerCounters,
) -> impl Iterator<Item = (&str, Unreadable)> {
    counters.bad.iter().map(|(reason, bad)| {
        let records = Unreadable {
            count: bad.count,
            source: bad.latest.source_partition,
            offset: bad.latest.offset,
        };
        (&**reason, records)
    })
}

/// The outputs and counters of a dry run.
#[derive(Debug)]
pub struct Outcome {
    pub outputs: Outputs,
    pub counters: CombinerCounters,
    pub merge: MergeObserved,
}

/// The number of records that are unreadable for one reason, and the offset of an example.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unreadable {
    pub count: u64,
    /// See [`streamgauge_physical_plan::events::source_id`].
    pub source: i32,
    pub offset: i64,
}

impl Outcome {
    /// The records that combine or merge could not read, by reason.
    pub fn unreadable(&self) -> BTreeMap<&str, Unreadable> {
        let mut reasons = BTreeMap::from_iter(unreadable_in(&self.counters));
        let dead_letters = self.outputs.dead_letters.iter();
        for dead in dead_letters.filter(|dead| dead.is_from_merge) {
            let first = Unreadable {
                count: 0,
                source: dead.letter.record.source_partition,
                offset: dead.letter.record.offset,
            };
            reasons.entry(&dead.letter.reason).or_insert(first).count += 1;
        }
        reasons
    }

    /// The record counts by outcome. Tombstones are left out, since they are not errors.
    pub fn fates(&self) -> Fates {
        let mut reasons = self.unreadable();
        let tombstones = reasons.remove(DecodeError::NoValue.kind());
        let tombstones = tombstones.map_or(0, |records| records.count);
        Fates {
            records: self.counters.records_in.saturating_sub(tombstones),
            unreadable: reasons.values().map(|records| records.count).sum(),
            late: self.outputs.late.len() as u64,
        }
    }

    /// The advice of [`streamgauge_diagnostics::on_late_records`] for a job that reads the same
    /// records.
    pub fn on_late_records(&self, plan: &Plan) -> Option<String> {
        let disorder = &self.counters.observed.disorder;
        streamgauge_diagnostics::on_late_records(plan, self.outputs.late.len() as u64, disorder)
    }

    /// Fails if the records show that an aggregate reads a source field instead of a window bound.
    pub fn check_window_bounds(&self, plan: &Plan) -> Result<(), String> {
        streamgauge_diagnostics::misused_bound(plan, &self.counters.observed).map_or(Ok(()), Err)
    }

    /// The job's warnings, the most serious first. `plan` must be the plan of the dry run.
    pub fn warnings(&self, plan: &Plan) -> Vec<Warning> {
        let results = self.outputs.results.len() as u64;
        let mut warnings =
            streamgauge_diagnostics::of_run(plan, &self.counters, &self.merge, results);
        let decoded = self.counters.observed.decoded.iter();
        let has_read_all_inputs = decoded.filter(|rows| **rows > 0).count() == plan.inputs().len();
        let is_unexplained = warnings.is_empty() && !self.fates().is_mostly_lost();
        if is_unexplained && results == 0 && has_read_all_inputs {
            warnings.extend(streamgauge_diagnostics::on_no_results(plan));
        }
        warnings.sort_by_key(|warning| warning.kind);
        warnings
    }
}

/// Returns one warning for each reason why records were unreadable, the most frequent first.
pub fn on_unreadable<'r>(
    plan: &Plan,
    counters: &CombinerCounters,
    reasons: impl Iterator<Item = (&'r str, &'r Unreadable)>,
) -> Vec<String> {
    let mut reasons = Vec::from_iter(reasons.filter(|it| it.0 != DecodeError::NoValue.kind()));
    reasons.sort_by_key(|(_, records)| std::cmp::Reverse(records.count));
    let warnings = reasons.into_iter().map(|(reason, records)| {
        let example = counters.bad.get(reason).map(|it| &it.latest);
        let evidence = Evidence {
            plan,
            reason,
            count: records.count,
            read: counters.records_in,
            filtered: counters.filtered,
            source: records.source,
            example: example
                .filter(|it| it.offset == records.offset)
                .map(|it| &it.value[..]),
        };
        evidence.warning(records.offset)
    });
    warnings.collect()
}
