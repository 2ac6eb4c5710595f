//! Runs declarations over records in memory, with a simulated clock.
//!
//! Each job reads its source records in timestamp order, and each timestamp advances its clock. At
//! the end, its watermark advances to a given time, so the results are those of a job that has
//! caught up.

use std::collections::{BTreeMap, VecDeque};

use streamgauge_batch::dry_run::{DryRun, Outcome};
use streamgauge_catalog::check::compile_over;
use streamgauge_client::ConsumedRecord;
use streamgauge_diagnostics::Fates;
use streamgauge_logical_plan::declaration::{Clock, Declaration, ResultKey};
use streamgauge_operations::backtest::{Report, test_on};
use streamgauge_operations::sources::Sources;
use streamgauge_physical_plan::events::{source_id, split_source};
use streamgauge_physical_plan::plan::{EventTime, Plan};

use super::diagnosis::{of_dry_run, warn};
use super::error::CommandError;
use super::sample::{Records, batch_of};

pub(super) struct Simulation {
    pub sources: Sources,
    /// The records of plain topics, and the results of the jobs that have run.
    pub topics: BTreeMap<String, Vec<ConsumedRecord>>,
    /// The windows that end by this time are complete.
    pub until_ms: i64,
}

impl Simulation {
    /// Plans the jobs that are needed to compute `topic` and have not run yet, upstream jobs first.
    pub fn plans_for(&self, topic: &str, jobs: &[Declaration]) -> Result<Vec<Plan>, CommandError> {
        let (mut plans, mut wanted) = (Vec::<Plan>::new(), VecDeque::from([(topic.to_owned(), 0)]));
        while let Some((topic, depth)) = wanted.pop_front() {
            let job = jobs
                .iter()
                .find(|it| it.topic == topic && it.rules.is_empty());
            let Some(job) = job.filter(|_| !self.topics.contains_key(&topic)) else {
                continue;
            };
            if depth > jobs.len() {
                return Err(CommandError::Refused(format!(
                    "job {topic} reads its own results"
                )));
            }
            let mut job = self.sources.as_new(job)?;
            // If the job has a clock, use record timestamps for it: they are the simulated read
            // times.
            job.time.clock = job.time.clock.and(Some(Clock::Append));
            let plan = self.sources.plan_as_declared(&job)?;
            wanted.extend(
                plan.source_topics()
                    .into_iter()
                    .map(|it| (it.to_owned(), depth + 1)),
            );
            plans.retain(|it| it.topic != topic);
            plans.insert(0, plan);
        }
        Ok(plans)
    }

    /// Runs a job, prints its warnings, and keeps its results.
    pub fn run(&mut self, plan: &Plan) -> Result<Fates, CommandError> {
        let mut records = Records::new();
        for (input, topic) in plan.source_topics().into_iter().enumerate() {
            let own = self.topics.get(topic).map_or(&[][..], Vec::as_slice);
            records.extend(
                own.is_empty()
                    .then(|| (source_id(input, 0), VecDeque::new())),
            );
            for record in own {
                records
                    .entry(source_id(input, record.partition))
                    .or_default()
                    .push_back(record.clone());
            }
        }
        let outcome = run(plan, records, self.until_ms);
        let outcome =
            outcome.map_err(|reason| CommandError::Refused(format!("{}: {reason}", plan.topic)))?;
        warn(&plan.topic, &of_dry_run(plan, &outcome));
        let fates = outcome.fates();
        if fates.late + fates.unreadable > 0 {
            let (topic, late, unreadable) = (&plan.topic, fates.late, fates.unreadable);
            eprintln!(
                "{topic}: of {} records, {late} late and {unreadable} unreadable",
                fates.records
            );
        }
        let results = (0..)
            .zip(outcome.outputs.results)
            .map(|(offset, it)| ConsumedRecord {
                topic: plan.topic.clone(),
                partition: 0,
                offset,
                timestamp: it.timestamp,
                key: it.key,
                value: it.value,
                headers: Vec::new(),
            });
        let mut results = Vec::from_iter(results);
        // Drop replaced window results, since downstream plans may not expect revisions.
        if !plan.writes_records() && !plan.writes_rows() {
            results = without_replaced(&results, plan.key == ResultKey::Group)
                .cloned()
                .collect();
            results.sort_by_key(|it| it.timestamp);
            (0..)
                .zip(&mut results)
                .for_each(|(offset, it)| it.offset = offset);
        }
        self.topics.insert(plan.topic.clone(), results);
        Ok(fates)
    }

    /// Evaluates rules on the results of a job that has run.
    pub fn alerts(&self, rules: &Declaration, from_ms: i64) -> Result<Report, CommandError> {
        let plan = compile_over(&rules.topic, rules.stored(), |topic| {
            self.sources.find(topic)
        });
        let plan = plan.map_err(|failure| CommandError::Refused(failure.to_string()))?;
        let results = self
            .topics
            .get(&rules.from.topic)
            .map_or(&[][..], Vec::as_slice);
        Ok(test_on(&plan, results, from_ms..self.until_ms)?)
    }
}

/// Returns the last result for each key, unless it is a tombstone. `by_timestamp` makes the
/// timestamp part of the key, since with `key: group` only the timestamp identifies the window.
pub(super) fn without_replaced(
    results: &[ConsumedRecord],
    by_timestamp: bool,
) -> impl Iterator<Item = &ConsumedRecord> {
    let id = move |it: &ConsumedRecord| (it.key.clone(), by_timestamp.then_some(it.timestamp));
    let last = BTreeMap::from_iter(results.iter().map(|it| (id(it), it.offset)));
    results
        .iter()
        .filter(move |it| it.value.is_some() && last.get(&id(it)) == Some(&it.offset))
}

fn run(plan: &Plan, mut records: Records, until_ms: i64) -> Result<Outcome, String> {
    let (sources, inputs) = (Vec::from_iter(records.keys().copied()), plan.inputs());
    let time_of = |source: i32| {
        inputs
            .get(split_source(source).0)
            .and_then(|(_, time)| *time)
    };
    let times = records.values().flatten().map(|it| it.timestamp);
    let mut now_ms = times.min().unwrap_or(until_ms);
    let mut dry_run = DryRun::simulated(plan.clone(), &sources, now_ms);
    loop {
        // Pick the oldest record. On equal timestamps, a table's record precedes a stream's.
        let heads = records.iter().filter_map(|(source, it)| {
            Some((it.front()?.timestamp, time_of(*source).is_some(), *source))
        });
        let next = heads
            .min()
            .and_then(|(.., source)| Some((source, records.get_mut(&source)?.pop_front()?)));
        let Some((source, record)) = next else {
            break;
        };
        now_ms = now_ms.max(record.timestamp);
        dry_run.advance_clock(now_ms)?;
        if matches!(time_of(source), Some(EventTime::Processing)) {
            dry_run.advance_watermark(source, now_ms - 1)?;
        }
        dry_run.add(source, &batch_of(&record)?)?;
    }
    dry_run.advance_clock(until_ms)?;
    for source in sources {
        match time_of(source) {
            Some(_) => dry_run.advance_watermark(source, until_ms - 1)?,
            None => dry_run.end(source)?,
        }
    }
    dry_run.conclude()
}
