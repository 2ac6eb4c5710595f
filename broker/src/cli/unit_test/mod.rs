//! `test FILE…`: runs declarations on given records, and compares results and alerts with the
//! expected ones.

mod compare;
mod suite;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::{Value, json};
use streamgauge_catalog::check::{SourceTopic, parse, series_plan};
use streamgauge_client::ConsumedRecord;
use streamgauge_common::diagnostic::did_you_mean;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_operations::backtest::Report;
use streamgauge_operations::sources::Sources;
use streamgauge_physical_plan::plan::{Plan, timestamp_text};

use super::apply::{FolderArgs, Wanted};
use super::diagnosis::warn;
use super::error::CommandError;
use super::report::StrictArgs;
use super::simulation::{Simulation, without_replaced};
use super::terminal::{print, printable_lines};
use compare::differences;
use suite::{Case, Suite};

#[derive(Debug, Args)]
pub(super) struct UnitTestArgs {
    /// The YAML files with the tests.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    #[command(flatten)]
    folders: FolderArgs,
    #[command(flatten)]
    strict: StrictArgs,
}

pub(super) fn run(args: &UnitTestArgs) -> Result<(), CommandError> {
    let mut has_failed = false;
    for path in &args.files {
        let (file, directory) = (path.display(), path.parent().unwrap_or(path));
        let suite =
            Suite::read(path).map_err(|it| CommandError::Refused(format!("{file}: {it}")))?;
        let paths = Vec::from_iter(suite.files.iter().map(|it| directory.join(it)));
        let jobs = Wanted::of(args.folders.read(&paths))?
            .documents
            .declarations;
        let sources = Sources::declared_in(&jobs);
        jobs.iter()
            .for_each(|job| warn(&job.topic, &sources.warnings(job)));
        // The warnings about the declarations fail each case.
        let of_files = args.strict.check().err().map(|it| it.to_string());
        for case in &suite.tests {
            let mut lines =
                run_case(case, &jobs, directory).unwrap_or_else(|it| vec![it.to_string()]);
            lines.extend(
                args.strict
                    .check()
                    .err()
                    .map(|it| it.to_string())
                    .or(of_files.clone()),
            );
            has_failed |= !lines.is_empty();
            let verdict = if lines.is_empty() { "ok" } else { "FAILED" };
            let lines = String::from_iter(lines.iter().map(|it| format!("  {it}\n")));
            // A closed pipe must not turn a failure into status 0.
            match print(&printable_lines(&format!(
                "{verdict} {file}: {}\n{lines}",
                case.name
            ))) {
                Err(CommandError::OutputClosed) => {}
                printed => printed?,
            }
        }
    }
    if has_failed {
        Err(CommandError::Reported)
    } else {
        Ok(())
    }
}

/// Returns the lines of the diff.
fn run_case(
    case: &Case,
    jobs: &[Declaration],
    directory: &Path,
) -> Result<Vec<String>, CommandError> {
    let mut simulation = Simulation {
        sources: Sources::simulated(
            &Vec::from_iter(case.records.keys().map(String::as_str)),
            jobs,
        ),
        topics: case.topics(directory)?,
        until_ms: case.until.0,
    };
    let (mut plans, mut lines) = (BTreeMap::new(), Vec::new());
    for (topic, expected) in &case.expect {
        let job = jobs.iter().find(|it| it.topic == *topic);
        let job = job.ok_or_else(|| undeclared(topic, jobs))?;
        let results = if job.rules.is_empty() {
            topic
        } else {
            &job.from.topic
        };
        for plan in simulation.plans_for(results, jobs)? {
            // A misspelled topic would pass every test that expects nothing.
            if let Some(source) = plan
                .source_topics()
                .into_iter()
                .find(|it| !simulation.topics.contains_key(*it))
            {
                return Err(CommandError::Refused(format!(
                    "records lacks the source '{source}'; help: write [] if it is empty"
                )));
            }
            let fates = simulation.run(&plan)?;
            if fates.unreadable * 2 > fates.records {
                lines.push(format!("{} cannot read most of its records", plan.topic));
            }
            plans.insert(plan.topic.clone(), plan);
        }
        let Some((plan, records)) = plans.get(results).zip(simulation.topics.get(results)) else {
            return Err(CommandError::Refused(format!(
                "topic '{results}' needs its job in files, and no entry in records"
            )));
        };
        let actual = match job.rules.is_empty() {
            true => current_rows(plan, records)?,
            false if !case.has_timestamps() && is_table(plan, &simulation.sources) => {
                let reason =
                    "rules on a table use the record timestamps, so its records need a timestamp";
                return Err(CommandError::Refused(reason.to_owned()));
            }
            false => fired(&simulation.alerts(job, 0)?),
        };
        let diff = differences(expected, &actual);
        lines.extend((!diff.is_empty()).then(|| format!("{topic} (- expected, + actual):")));
        lines.extend(diff);
    }
    Ok(lines)
}

fn undeclared(topic: &str, jobs: &[Declaration]) -> CommandError {
    let known = jobs.iter().map(|it| it.topic.as_str());
    let hint = did_you_mean(topic, known).map_or(String::new(), |it| format!("; {it}"));
    CommandError::Refused(format!("the files declare no topic '{topic}'{hint}"))
}

/// False for the revised rows of OVER, which keep the times of their windows.
fn is_table(plan: &Plan, sources: &Sources) -> bool {
    let find = |topic: &str| sources.find(topic);
    let series = match find(&plan.topic) {
        SourceTopic::Derived(text) => parse(&text)
            .ok()
            .and_then(|job| series_plan(&job, &find).ok()),
        _ => None,
    };
    plan.writes_rows() && series.is_none_or(|it| it.writes_rows())
}

/// The results that no later one has replaced or deleted.
fn current_rows(plan: &Plan, results: &[ConsumedRecord]) -> Result<Vec<Value>, CommandError> {
    let current = match plan.writes_upserts() {
        true => Vec::from_iter(without_replaced(results, false)),
        false => Vec::from_iter(results),
    };
    let rows = current
        .into_iter()
        .filter_map(|it| it.value.as_deref())
        .map(serde_json::from_slice);
    rows.collect::<Result<_, _>>()
        .map_err(|_| CommandError::Refused(format!("the results of {} are not JSON", plan.topic)))
}

/// A row for each time that an alert has fired.
fn fired(report: &Report) -> Vec<Value> {
    warn(&report.topic, &report.warnings);
    let alerts = report.rules.iter().flat_map(|rule| &rule.alerts);
    let rows = alerts.filter_map(|it| {
        Some(json!({
            "alert": it.alert,
            "labels": it.labels,
            "fired_at": timestamp_text(it.fired_at?),
            "resolved_at": it.ended_at.map(timestamp_text),
            "value": it.value,
            "summary": it.summary,
        }))
    });
    rows.collect()
}
