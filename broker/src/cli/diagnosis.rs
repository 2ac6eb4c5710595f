//! The warnings of `apply` and `job test` about declarations that are valid, but probably do not
//! fit their source records. They go to stderr. Only a misused window bound makes a command fail.

use std::collections::BTreeMap;
use std::time::Duration;

use streamgauge_batch::dry_run::{Outcome, on_unreadable};
use streamgauge_batch::remedy::is_missing_time;
use streamgauge_catalog::catalogue;
use streamgauge_catalog::check::{SourceTopic, compile_over};
use streamgauge_client::Client;
use streamgauge_diagnostics::{Warning, WarningKind};
use streamgauge_logical_plan::declaration::{Declaration, StoredJob};
use streamgauge_operations::jobs::declaration_of;
use streamgauge_operations::sources::Sources;
use streamgauge_physical_plan::plan::Plan;
use tokio::time::{Instant, timeout_at};

use super::ConnectArgs;
use super::error::CommandError;
use super::late::{self, Jobs, Tried};
use super::recompute::Advice;
use super::report::report;
use super::sample::{self, Bounds, Sampler};

/// How much of each source `apply` samples for its dry runs.
const QUICK: Bounds = Bounds {
    records: 200,
    table_records_max: 5_000,
    bytes_max: 32 << 20,
};
/// The time limits of `apply` for the dry run of one declaration, and for all dry runs together.
const DRY_RUN_TIME_MAX: Duration = Duration::from_secs(3);
const DRY_RUNS_TIME_MAX: Duration = Duration::from_secs(10);

/// The result values of the dry runs so far, by topic.
#[derive(Debug, Default)]
pub(super) struct DryRuns {
    results: BTreeMap<String, Vec<Vec<u8>>>,
    sampler: Sampler,
}

impl DryRuns {
    /// Keeps the results of a dry run for the rules that are declared over them.
    pub fn note_results(&mut self, topic: &str, outcome: &Outcome) {
        let results = outcome.outputs.results.iter().rev();
        let values = results.filter_map(|result| Some(result.value.as_deref()?.to_vec()));
        let values = values.take(QUICK.records as usize);
        self.results.insert(topic.to_owned(), values.collect());
    }

    /// Evaluates rules on the results of their source's dry run, or else on its newest results.
    pub async fn try_rules(
        &mut self,
        connect: &ConnectArgs,
        sources: &Sources,
        job: &Declaration,
    ) -> Result<Vec<Warning>, CommandError> {
        let Ok(plan) = compile_over(&job.topic, job.stored(), |topic| sources.find(topic)) else {
            return Ok(Vec::new());
        };
        if let Some(results) = self.results.get(&job.from.topic) {
            let results = results.iter().map(|json| String::from_utf8_lossy(json));
            return Ok(streamgauge_diagnostics::of_results(&plan, results));
        }
        if !sources.exist_for(job) {
            return Ok(Vec::new());
        }
        let records = self
            .sampler
            .read(connect, &plan, QUICK, |_| true)
            .await?
            .records;
        let values = records.values().flatten();
        let results = values.filter_map(|it| plan.decoder.to_json(it.value.as_deref()?).ok());
        Ok(streamgauge_diagnostics::of_results(&plan, results))
    }

    /// Dry-runs the job on a few of the newest records. Returns the warnings and the findings on
    /// late records.
    async fn try_quickly(
        &mut self,
        connect: &ConnectArgs,
        sources: &Sources,
        job: &Declaration,
    ) -> Result<(Vec<Warning>, Option<Tried>), CommandError> {
        if !job.rules.is_empty() {
            return Ok((self.try_rules(connect, sources, job).await?, None));
        }
        if !sources.exist_for(job) {
            return Ok((Vec::new(), None));
        }
        let plan = sources.plan(job)?;
        let sample = self.sampler.read(connect, &plan, QUICK, |_| true).await?;
        let outcome = sample::run(&plan, sample.records).map_err(CommandError::Refused)?;
        self.note_results(&job.topic, &outcome);
        let mut warnings = of_dry_run(&plan, &outcome);
        if !warnings.is_empty() && super::formats::warn(connect, job, &plan).await {
            warnings.clear();
        }
        // Drop the warnings that a small sample causes: it may lack join partners or not fill a
        // window.
        let is_cut = outcome.counters.records_in >= u64::from(QUICK.records);
        warnings.retain(|warning| match warning.kind {
            WarningKind::AllLookupsMissed | WarningKind::LookupsMissed => !sample.has_partial_table,
            WarningKind::NothingJoined => !is_cut,
            _ => true,
        });
        for warning in warnings.iter_mut().filter(|_| is_cut) {
            let (count, mut message) = (
                outcome.counters.records_in,
                streamgauge_diagnostics::message_of(warning),
            );
            message.text += &format!(" (in a trial on the newest {count} records)");
            warning.text = message.line();
        }
        Ok((warnings, Some(Tried::new(plan, &outcome, is_cut))))
    }
}

/// The warnings of a dry run, the most serious first.
pub(super) fn of_dry_run(plan: &Plan, outcome: &Outcome) -> Vec<Warning> {
    let (warnings, reasons) = (outcome.warnings(plan), outcome.unreadable());
    // A misspelled time field makes all records unreadable. Report only the missing-field warning,
    // which has the fix.
    let lacks_field = warnings
        .iter()
        .any(|it| it.kind == WarningKind::MissingField);
    let reasons = reasons.iter().map(|(reason, records)| (*reason, records));
    let reasons = reasons.filter(|(reason, _)| !(lacks_field && is_missing_time(reason)));
    let skipped = on_unreadable(plan, &outcome.counters, reasons);
    skipped
        .into_iter()
        .map(Warning::of_declaration)
        .chain(warnings)
        .collect()
}

/// Fails if an aggregate reads a source field where a window bound is meant. Jobs that read a
/// derived topic are exempt, because results do have such fields.
pub(super) fn check_window_bounds(
    sources: &Sources,
    plan: &Plan,
    outcome: &Outcome,
) -> Result<(), CommandError> {
    let mut topics = plan.source_topics().into_iter();
    if topics.any(|topic| matches!(sources.find(topic), SourceTopic::Derived(_))) {
        return Ok(());
    }
    outcome
        .check_window_bounds(plan)
        .map_err(CommandError::Refused)
}

/// Runs [`check_window_bounds`] on the newest records, unless the stored job already has an
/// aggregate over a window bound.
pub(super) async fn before_apply(
    connect: &ConnectArgs,
    client: &mut Client,
    declared: &[Declaration],
    job: &Declaration,
) -> Result<(), CommandError> {
    let has_bounds = |job| {
        catalogue::plan(job)
            .is_some_and(|it| streamgauge_diagnostics::aggregates_window_bounds(&it))
    };
    if !has_bounds(job.stored())
        || (declaration_of(client, &job.topic).await)
            .is_ok_and(|old| has_bounds(StoredJob::new(&old)))
    {
        return Ok(());
    }
    let sources = Sources::look_up(client, declared).await;
    let Ok(plan) = sources.plan(job) else {
        return Ok(());
    };
    let sample = match sources.exist_for(job) {
        true => sample::read(connect, &plan, QUICK).await.ok(),
        false => Some(sample::Sample::default()),
    };
    // Ignore a failed sample: the user may not be allowed to read the source, and the job warns
    // anyway.
    match sample.and_then(|sample| sample::run(&plan, sample.records).ok()) {
        Some(outcome) => check_window_bounds(&sources, &plan, &outcome),
        None => Ok(()),
    }
}

pub(super) fn warn(topic: &str, warnings: &[Warning]) {
    for warning in warnings {
        report(&streamgauge_diagnostics::message_of(warning).about(topic));
    }
}

/// Orders the declarations with rules last, so that their sources' dry runs provide the results to
/// evaluate.
pub(super) fn in_dry_run_order<'d>(
    declarations: impl IntoIterator<Item = &'d Declaration>,
) -> Vec<&'d Declaration> {
    let mut ordered = Vec::from_iter(declarations);
    ordered.sort_by_key(|job| !job.rules.is_empty());
    ordered
}

/// Prints the warnings about the declarations of an `apply`. The stored results of the `changed`
/// jobs are outdated, so they are not sampled for the jobs that read them.
pub(super) async fn after_apply(
    connect: &ConnectArgs,
    client: &mut Client,
    declared: &[Declaration],
    changed: &[&str],
    advice: &Advice,
    jobs: &Jobs,
) {
    let sources = Sources::look_up(client, declared).await;
    let mut dry_runs = DryRuns::default();
    let end = Instant::now() + DRY_RUNS_TIME_MAX;
    for job in in_dry_run_order(declared) {
        let certain = sources.warnings(job);
        warn(&job.topic, &certain);
        let now = Instant::now();
        let is_tried = !job.rules.is_empty() && dry_runs.results.contains_key(&job.from.topic);
        if now >= end || changed.contains(&job.from.topic.as_str()) && !is_tried {
            continue;
        }
        let dry_run = dry_runs.try_quickly(connect, &sources, job);
        // Ignore a failed dry run: the user may not be allowed to read the source, and the job
        // warns anyway.
        let tried = timeout_at(end.min(now + DRY_RUN_TIME_MAX), dry_run).await;
        let (mut warnings, tried) = tried.ok().and_then(Result::ok).unwrap_or_default();
        warnings.retain(|it| {
            it.kind != WarningKind::MissingField || certain.iter().all(|own| own.kind != it.kind)
        });
        for warning in &mut warnings {
            warning.text = advice.complete(&job.topic, &warning.text, None);
        }
        warn(&job.topic, &warnings);
        if let Some(tried) = tried {
            late::warn(&job.topic, jobs.advice(client, tried, end).await);
        }
    }
}
