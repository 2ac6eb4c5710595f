//! `alert test -f`: evaluates the rules in a file on past results, whether or not the rules are
//! applied. It reads the results topic and changes nothing.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_operations::OperationError;
use streamgauge_operations::backtest::{Report, Tested, test};
use streamgauge_operations::sources::Sources;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::read_timestamp;
use streamgauge_process::clock;

use super::alert::{labels_text, value_text};
use super::apply::read_documents;
use super::ask::{AnswerArgs, Format};
use super::diagnosis::warn;
use super::error::CommandError;
use super::sample::{self, Bounds};
use super::simulation::Simulation;
use super::terminal::{duration_text, print, printable, table, time_text};
use super::topic::row;
use super::{ConnectArgs, report};

/// How long to keep retrying if brokers do not respond.
const OPERATION_TIME_MAX: Duration = Duration::from_secs(60);
/// The size limit for the results, which are held in memory until all are read.
const RESULT_BYTES_MAX: usize = 2 << 30;
const WHOLE_TOPIC: Bounds = Bounds {
    records: u32::MAX,
    table_records_max: u32::MAX,
    bytes_max: 1 << 30,
};

#[derive(Debug, Args)]
pub(super) struct TestArgs {
    /// A file with alert rules, a directory of *.yaml files, or - for stdin. Can be repeated.
    #[arg(short, long = "file", required = true, num_args = 1.., value_name = "FILE|DIR")]
    files: Vec<PathBuf>,
    /// The length of the period to evaluate, such as 12h or 30d. It ends at --to.
    #[arg(
        long,
        value_name = "TIME",
        default_value = "7d",
        conflicts_with = "from",
        value_parser = humantime::parse_duration
    )]
    last: Duration,
    /// Evaluate the results from this time onwards, such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIMESTAMP", value_parser = timestamp)]
    from: Option<i64>,
    /// Evaluate the results up to this time. Default: the current time.
    #[arg(long, value_name = "TIMESTAMP", value_parser = timestamp)]
    to: Option<i64>,
    #[command(flatten)]
    answer: AnswerArgs,
}

pub(super) fn timestamp(text: &str) -> Result<i64, String> {
    let wrong = || "must be a time such as 2026-01-31 or 2026-01-31T12:00:00Z".to_owned();
    read_timestamp(text).ok_or_else(wrong)
}

pub(super) async fn run(args: &TestArgs) -> Result<(), CommandError> {
    let declarations = read_documents(&args.files)?.declarations.into_iter();
    let (jobs, declarations): (Vec<_>, Vec<_>) = declarations.partition(|it| it.rules.is_empty());
    if declarations.is_empty() {
        let reason = "the files have no alert rules";
        return Err(CommandError::Refused(reason.to_owned()));
    }
    let now_ms = clock::now_ms();
    let to = args.to.unwrap_or(now_ms).min(now_ms);
    let last_ms = i64::try_from(args.last.as_millis()).unwrap_or(i64::MAX);
    let from = args.from.unwrap_or_else(|| to.saturating_sub(last_ms));
    if from >= to {
        let (from, to) = (time_text(from), time_text(to));
        let reason = format!("the period from {from} to {to} is empty");
        return Err(CommandError::Refused(reason));
    }
    for declaration in &declarations {
        let connect = &args.answer.connect;
        let mut client = connect.connect(OPERATION_TIME_MAX).await?;
        let topics = client.list_topics().await?;
        let mut new_jobs = jobs.clone();
        new_jobs.retain(|job| topics.iter().all(|it| it.name != job.topic));
        let tested = match new_jobs
            .iter()
            .any(|job| job.topic == declaration.from.topic)
        {
            true => Ok(simulate(connect, declaration, &new_jobs, from..to).await?),
            false => test(client, declaration, from..to, RESULT_BYTES_MAX).await,
        };
        let report = match tested {
            Err(error @ OperationError::Invalid(_)) => {
                report::error(error);
                return Err(CommandError::Reported);
            }
            report => report?,
        };
        match args.answer.format {
            Format::Json => {
                let json = serde_json::to_string(&report).unwrap_or_default();
                print(&format!("{json}\n"))?;
            }
            Format::Text => {
                print(&report_text(&report, declaration))?;
                for note in notes(&report) {
                    eprintln!("{note}");
                }
                warn(&report.topic, &report.warnings);
            }
        }
    }
    Ok(())
}

/// Computes the results of jobs that do not exist yet from their sources, and tests rules on them.
async fn simulate(
    connect: &ConnectArgs,
    rules: &Declaration,
    jobs: &[Declaration],
    period: Range<i64>,
) -> Result<Report, CommandError> {
    let declared = [jobs, std::slice::from_ref(rules)].concat();
    let mut simulation = Simulation {
        sources: Sources::look_up(&mut connect.connect_briefly().await?, &declared).await,
        topics: BTreeMap::new(),
        until_ms: period.end,
    };
    for plan in simulation.plans_for(&rules.from.topic, jobs)? {
        eprintln!(
            "job {} does not exist yet, so it runs in memory",
            plan.topic
        );
        let is_stored = |topic: &str| jobs.iter().all(|job| job.topic != topic);
        let sample = sample::Sampler::default()
            .read(connect, &plan, WHOLE_TOPIC, is_stored)
            .await?;
        let mut inputs = BTreeMap::<usize, Vec<_>>::new();
        for (source, records) in sample.records {
            inputs
                .entry(split_source(source).0)
                .or_default()
                .extend(records);
        }
        let topics = inputs
            .into_values()
            .filter_map(|it| Some((it.first()?.topic.clone(), it)));
        simulation.topics.extend(topics);
        simulation.run(&plan)?;
    }
    simulation.alerts(rules, period.start)
}

/// Formats the report: a table row for each alert, then a summary line for each rule.
fn report_text(report: &Report, declaration: &Declaration) -> String {
    let mut rows = vec![row([
        "ALERT",
        "LABELS",
        "PENDING",
        "FIRING",
        "OVER",
        "VALUE",
        "AT THE END",
        "SUMMARY",
    ])];
    let alerts = report.rules.iter().flat_map(|rule| &rule.alerts);
    rows.extend(alerts.map(|alert| {
        // Collect the conditions of all rules with this alert's name, since several may share it.
        let rules = declaration
            .rules
            .iter()
            .filter(|it| it.alert.text == alert.alert);
        let conditions = rules.flat_map(|it| it.expr.iter().chain(&it.recover));
        let conditions = Vec::from_iter(conditions.map(|it| &*it.text)).join(" ");
        let time = |time: Option<i64>| time.map_or("-".to_owned(), time_text);
        vec![
            printable(&alert.alert),
            labels_text(&alert.labels),
            time_text(alert.pending_at),
            time(alert.fired_at),
            time(alert.ended_at),
            value_text(&alert.value, &conditions),
            value_text(&alert.last_value, &conditions),
            printable(&alert.summary),
        ]
    }));
    let mut text = String::new();
    if rows.len() > 1 {
        text = table(&rows) + "\n";
    }
    for rule in &report.rules {
        text.push_str(&format!("{}\n", rule_text(rule)));
    }
    text
}

fn notes(report: &Report) -> Vec<String> {
    let Report {
        source, results, ..
    } = report;
    let (from, to) = (time_text(report.from), time_text(report.to));
    let mut notes = vec![format!(
        "evaluated {results} results of '{source}' from {from} to {to}"
    )];
    if report.is_table {
        notes.push(format!(
            "'{source}' is a table: each row counts from its event time, and values that \
                 compaction has removed are missing"
        ));
    }
    for rule in &report.rules {
        if let Some(until) = rule.learning_until {
            notes.push(format!(
                "{} cannot fire before {}: until then it learns its baseline",
                rule.alert,
                time_text(until)
            ));
        }
    }
    notes
}

fn rule_text(rule: &Tested) -> String {
    let times = |count: usize| match count {
        1 => "once".to_owned(),
        count => format!("{count} times"),
    };
    let alert = printable(&rule.alert);
    let mut text = match rule.fired {
        0 => format!("{alert} would not have fired"),
        fired => {
            let (fired, long) = (times(fired), duration_text(rule.firing_ms));
            format!("{alert} would have fired {fired}, {long} in all")
        }
    };
    if rule.pending_only > 0 {
        let pending = times(rule.pending_only);
        text.push_str(&format!(
            "; it would have been pending {pending} without firing"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: i64 = 60_000;

    #[test]
    fn a_rule_is_summed_up_in_a_sentence() {
        let tested = |fired, pending_only| Tested {
            alert: "Low".to_owned(),
            fired,
            firing_ms: 130 * MINUTE_MS,
            pending_only,
            learning_until: None,
            alerts: Vec::new(),
        };
        assert_eq!(
            rule_text(&tested(3, 0)),
            "Low would have fired 3 times, 2h 10m in all"
        );
        assert_eq!(
            rule_text(&tested(0, 1)),
            "Low would not have fired; it would have been pending once without firing"
        );
    }
}
