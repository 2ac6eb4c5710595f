//! `job test` and `job explain`: show what a declaration would do, and change nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use streamgauge_batch::dry_run::Outcome;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_diagnostics::count_text;
use streamgauge_operations::jobs::declaration_of;
use streamgauge_operations::sources::Sources;
use streamgauge_physical_plan::plan::Plan;

use super::apply::read_documents;
use super::diagnosis::{DryRuns, check_window_bounds, in_dry_run_order, of_dry_run, warn};
use super::error::CommandError;
use super::sample::{self, Bounds};
use super::terminal::{print, printable_lines};
use super::{ConnectArgs, late};

/// The most bytes that are sampled from one topic.
const SAMPLE_BYTES_MAX: usize = 512 << 20;

#[derive(Debug, Args)]
pub(super) struct TestArgs {
    /// A YAML or SQL file, a directory of *.yaml files, or - for stdin. Can be repeated.
    #[arg(short, long = "file", required = true, num_args = 1.., value_name = "FILE|DIR")]
    files: Vec<PathBuf>,
    /// The number of most recent records to read from each source topic. Tables are read in full.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    last: u32,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct ExplainArgs {
    /// The derived topic of an existing job.
    #[arg(required_unless_present = "files", conflicts_with = "files")]
    topic: Option<String>,
    /// Explain the declarations in these files instead of an existing job. Needs no broker.
    #[arg(short, long = "file", num_args = 1.., value_name = "FILE|DIR")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn explain(args: &ExplainArgs) -> Result<(), CommandError> {
    let (sources, declarations) = match &args.topic {
        None => {
            let declarations = read_documents(&args.files)?.declarations;
            (Sources::declared_in(&declarations), declarations)
        }
        Some(topic) => {
            let mut client = args.connect.connect_briefly().await?;
            let text = declaration_of(&mut client, topic).await?;
            let has_errors = |_| {
                CommandError::Refused(format!(
                    "the declaration has errors; help: run `streamgauge job describe {topic}`"
                ))
            };
            let declarations = parse_declarations(&text, topic).map_err(has_errors)?;
            (
                Sources::look_up(&mut client, &declarations).await,
                declarations,
            )
        }
    };
    let mut plans = Vec::new();
    for job in &declarations {
        plans.push(match job.rules.len() {
            0 => {
                let job = sources.as_new(job)?;
                streamgauge_batch::explain::explain(&job, &sources.plan_as_declared(&job)?)
            }
            rules => format!(
                "evaluate {rules} rules on each result in {}\nwrite {}\n",
                job.from.topic, job.topic
            ),
        });
    }
    print(&printable_lines(&plans.join("\n")))
}

pub(super) async fn test(args: &TestArgs) -> Result<(), CommandError> {
    let declarations = read_documents(&args.files)?.declarations;
    let mut dry_runs = DryRuns::default();
    let sources = match args.connect.connect_briefly().await {
        Ok(mut client) => Sources::look_up(&mut client, &declarations).await,
        // No broker is needed if the files have only alert rules.
        Err(_) if declarations.iter().all(|job| !job.rules.is_empty()) => Sources::default(),
        Err(error) => return Err(error.into()),
    };
    let bounds = Bounds {
        records: args.last,
        table_records_max: u32::MAX,
        bytes_max: SAMPLE_BYTES_MAX,
    };
    for job in in_dry_run_order(&declarations) {
        warn(&job.topic, &sources.warnings(job));
        if !job.rules.is_empty() {
            eprintln!(
                "{}: has rules; try them with streamgauge alert test",
                job.topic
            );
            let tried = dry_runs.try_rules(&args.connect, &sources, job).await;
            warn(&job.topic, &tried.unwrap_or_default());
            continue;
        }
        let plan = sources.plan(job)?;
        let records = sample::read(&args.connect, &plan, bounds).await?.records;
        let outcome = sample::run(&plan, records).map_err(CommandError::Refused)?;
        check_window_bounds(&sources, &plan, &outcome)?;
        for value in printed_results(&plan, &outcome) {
            print(&format!("{}\n", String::from_utf8_lossy(value)))?;
        }
        sum_up(&plan, &outcome);
        if !super::formats::warn(&args.connect, job, &plan).await {
            warn(&job.topic, &of_dry_run(&plan, &outcome));
        }
        late::warn(&job.topic, outcome.on_late_records(&plan));
        dry_runs.note_results(&job.topic, &outcome);
    }
    Ok(())
}

/// The values of all results. For a table, only the final row of each key.
fn printed_results<'o>(plan: &Plan, outcome: &'o Outcome) -> Vec<&'o [u8]> {
    let results = outcome.outputs.results.iter();
    let results = results.map(|result| (result.key.as_deref(), result.value.as_deref()));
    if plan.has_row_ids() {
        let mut rows = Vec::from_iter(results.rev());
        let mut keys = BTreeSet::new();
        rows.retain(|(key, _)| keys.insert(*key));
        return rows.into_iter().rev().filter_map(|it| it.1).collect();
    }
    if !plan.writes_rows() {
        return results.filter_map(|(_, value)| value).collect();
    }
    let mut rows = BTreeMap::new();
    rows.extend(results);
    rows.into_values().flatten().collect()
}

/// Prints the record counts by outcome to stderr.
fn sum_up(plan: &Plan, outcome: &Outcome) {
    let reasons = outcome.unreadable();
    let skipped = match outcome.counters.observed.skipped {
        0 => String::new(),
        count => format!(", {count} skipped (headers, blank lines, empty lists)"),
    };
    let having = match outcome.merge.left_out_by_having {
        0 => String::new(),
        count => {
            let results = count_text(count, "result");
            format!("; {results} filtered by {}", plan.result_filter())
        }
    };
    let results = match plan.writes_upserts() {
        true => count_text(printed_results(plan, outcome).len() as u64, "row"),
        false => count_text(outcome.outputs.results.len() as u64, "result"),
    };
    let filtered = match plan
        .rules
        .as_ref()
        .is_some_and(|it| it.are_over_unkeyed_events())
    {
        true => "met no rule",
        false => "filtered by where",
    };
    eprintln!(
        "{}: {results} of {} records; {} {filtered}, {} late, {} \
         unreadable{skipped}{having}",
        plan.topic,
        outcome.counters.records_in,
        outcome.counters.left_out_by_where(),
        outcome.outputs.late.len(),
        reasons.values().map(|records| records.count).sum::<u64>()
    );
}
