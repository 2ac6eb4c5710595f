//! `job list|describe`: the state of jobs, what they wait for, and the records they could not
//! process.

use std::cmp::Reverse;
use std::fmt::Write;

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::Value;
use streamgauge_batch::remedy::cause;
use streamgauge_config::AGGREGATION_DISK_BYTES_MAX;
use streamgauge_jobs::limits::{Usage, usages};
use streamgauge_jobs::status::verdict::{Verdict, account_of, filtered_of, state_name};
use streamgauge_jobs::status::{Account, JobStatus, JobSummary, SourceStatus};
use streamgauge_web::monitoring::Listed;

use super::ask::{self, AnswerArgs, Format, parse, print_json};
use super::connect::{Named, with_similar_name};
use super::error::CommandError;
use super::report::runnable;
use super::terminal::{duration_text, or_dash, print, printable, table, time_text};
use super::topic::row;
use super::{dry_run, life};

#[derive(Debug, Subcommand)]
pub(super) enum JobCommand {
    /// List all jobs with their state and progress.
    List(AnswerArgs),
    /// Show the status of a job, what it is waiting for, and the records that it could not process.
    Describe(DescribeArgs),
    /// Run a declaration on the most recent records and print the results, without changing
    /// anything.
    Test(dry_run::TestArgs),
    /// Print the execution plan of a job or a declaration.
    Explain(dry_run::ExplainArgs),
    /// Pause a job. It keeps its state and its source offsets.
    Pause(life::JobArgs),
    /// Resume a paused job.
    Resume(life::ResumeArgs),
    /// Recompute a job's results from an offset or a time. This replaces its state and its
    /// results.
    #[command(visible_alias = "backfill")]
    Reset(life::ResetArgs),
    /// Accept that a job has missed source records, which ends the warning and its alert. The
    /// results stay as they are.
    AcceptGap(life::JobArgs),
    /// Delete a job and its state, and keep its topic with all records.
    Detach(life::JobArgs),
    /// Delete a job, including its state and its results.
    Delete(life::DeleteArgs),
}

#[derive(Debug, Args)]
pub(super) struct DescribeArgs {
    /// The derived topic of the job.
    topic: String,
    #[command(flatten)]
    answer: AnswerArgs,
}

pub(super) async fn run(command: JobCommand) -> Result<(), CommandError> {
    let names_job = !matches!(command, JobCommand::Test(_));
    match dispatch(command).await {
        Err(error) if names_job => Err(with_similar_name(error, Named::Job).await),
        done => done,
    }
}

async fn dispatch(command: JobCommand) -> Result<(), CommandError> {
    match command {
        JobCommand::List(args) => list(&args).await,
        JobCommand::Describe(args) => describe(&args).await,
        JobCommand::Test(args) => dry_run::test(&args).await,
        JobCommand::Explain(args) => dry_run::explain(&args).await,
        JobCommand::Pause(args) => life::pause(&args).await,
        JobCommand::Resume(args) => life::resume(&args).await,
        JobCommand::Reset(args) => life::reset(&args).await,
        JobCommand::AcceptGap(args) => life::accept_gap(&args).await,
        JobCommand::Detach(args) => life::detach(&args).await,
        JobCommand::Delete(args) => life::delete(&args).await,
    }
}

async fn list(args: &AnswerArgs) -> Result<(), CommandError> {
    let json = ask::get(&args.connect, "/api/jobs").await?;
    let listed: Listed<Value> = parse(&json)?;
    let jobs = Value::from(listed.items);
    if args.format == Format::Json {
        return print_json(jobs.to_string().as_bytes());
    }
    let jobs = jobs.to_string();
    let (verdicts, jobs): (Vec<Assessed>, Vec<JobSummary>) =
        (parse(jobs.as_bytes())?, parse(jobs.as_bytes())?);
    let verdicts = Vec::from_iter(verdicts.into_iter().map(|it| it.verdict));
    print(&table(&list_rows(&jobs, &verdicts)))?;
    for (job, verdict) in jobs.into_iter().zip(verdicts) {
        if let Some(help) = verdict.help {
            eprintln!("help: {}: {}", job.topic, runnable(&help));
        }
        // Print a multi-line reason in full, since the table's verdict has only its first line.
        if let Some(reason) = job.reason.filter(|it| it.contains('\n')) {
            eprintln!("{}: {}", job.topic, indented(&reason));
        }
    }
    Ok(())
}

/// The health verdict that the HTTP API adds to a job's status.
#[derive(Deserialize)]
struct Assessed {
    verdict: Verdict,
}

/// The numbers of unreadable and of late records in a job's current version.
fn lost_records(job: &JobSummary) -> (u64, u64) {
    account_of(job).map_or((job.unreadable, job.late), |it| (it.unreadable, it.late))
}

async fn describe(args: &DescribeArgs) -> Result<(), CommandError> {
    let target = format!("/api/jobs/{}", ask::encoded(&args.topic));
    let json = ask::get(&args.answer.connect, &target).await?;
    match args.answer.format {
        Format::Json => print_json(&json),
        Format::Text => {
            let job: JobStatus = parse(&json)?;
            let verdict = parse::<Assessed>(&json)?.verdict;
            print(&description(&job, &verdict))
        }
    }
}

fn list_rows(jobs: &[JobSummary], verdicts: &[Verdict]) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "TOPIC",
        "STATE",
        "SOURCE",
        "LAG",
        "WATERMARK DELAY",
        "RESULTS",
        "UNREADABLE",
        "LATE",
        "VERDICT",
    ])];
    rows.extend(jobs.iter().zip(verdicts).map(|(job, verdict)| {
        let (unreadable, late) = lost_records(job);
        vec![
            job.topic.clone(),
            state_name(job.state).to_owned(),
            or_dash(job.source_topic.clone()),
            lag_text(job),
            job.watermark_delay_ms
                .map_or("-".to_owned(), |it| delay_text(it, "")),
            job.results.to_string(),
            unreadable.to_string(),
            late.to_string(),
            verdict.to_string(),
        ]
    }));
    rows
}

fn lag_text(job: &JobSummary) -> String {
    match job.lag_unknown {
        true => "-".to_owned(),
        false => job.lag.to_string(),
    }
}

/// The text of `job describe`: the verdict and the problems, then the details. Scripts parse the
/// `name: value` lines in both parts.
fn description(job: &JobStatus, verdict: &Verdict) -> String {
    let mut text = printable(&verdict.to_string()) + "\n";
    text.extend(
        job.warnings
            .iter()
            .map(|it| format!("warning: {}\n", runnable(&it.text))),
    );
    let (unreadable, late) = lost_records(&job.summary());
    let mut losses = [
        (unreadable, unreadable_text(job, unreadable)),
        (late, late_text(job, late)),
    ];
    losses.sort_by_key(|(count, _)| Reverse(*count));
    text.extend(losses.map(|(_, text)| text));
    if !job.advice.is_empty() {
        text.push_str("advice:\n");
    }
    for advice in &job.advice {
        let _ = writeln!(text, "  {}", runnable(advice));
    }
    if let Some(help) = &verdict.help {
        let _ = writeln!(text, "help: {}", runnable(help));
    }
    format!("{text}\n{}", details(job))
}

fn details(job: &JobStatus) -> String {
    let summary = job.summary();
    let mut text = String::new();
    let mut line = |name: &str, value: &str| {
        let _ = writeln!(text, "{name}: {value}");
    };
    line("topic", &job.name);
    line("state", state_name(job.state));
    if let Some(reason) = &job.reason {
        line("reason", &indented(reason));
    }
    if let Some(blindness) = &job.blindness {
        line("blind", &printable(&blindness.text));
    }
    if let Some(broker) = job.broker {
        line("broker", &broker.to_string());
    }
    if let Some(shares) = shares_text(job) {
        line("other brokers", &shares);
    }
    if job.version > 1 || job.handover.is_some() {
        let handover = job.handover.iter().map(|handover| format!(", {handover}"));
        line(
            "version",
            &format!("{}{}", job.version, String::from_iter(handover)),
        );
    }
    for other in &job.other_versions {
        let summary = other.summary();
        let state = format!(
            "{}, lag {}, {} unreadable",
            state_name(other.state),
            lag_text(&summary),
            summary.unreadable
        );
        let parts = [
            other.handover.as_deref(),
            Some(&state),
            other.reason.as_deref(),
        ];
        line(
            &format!("version {}", other.version),
            &indented(&Vec::from_iter(parts.into_iter().flatten()).join("; ")),
        );
    }
    if let Some(failure) = &job.last_failure
        && job.reason.is_none()
    {
        let at = time_text(failure.at_ms);
        let reason = indented(&failure.reason);
        line("last failure", &format!("{at}: {reason}"));
    }
    if job.restarts > 0 {
        line("restarts", &job.restarts.to_string());
    }
    line("source", &or_dash(job.source_topic.clone()));
    if !job.joined_topics.is_empty() {
        line("joined", &job.joined_topics.join(", "));
    }
    if !job.merges.is_empty() {
        let merges = || job.merges.values();
        let unit = if summary.lag_unknown { "" } else { " records" };
        line("lag", &format!("{}{unit}", lag_text(&summary)));
        line("watermark", &watermark_text(job, job.combine.watermark_ms));
        let windows: usize = merges().map(|merge| merge.windows_open).sum();
        let groups: usize = merges().map(|merge| merge.groups).sum();
        let bytes: usize = merges().map(|merge| merge.state_bytes).sum();
        if let Some(tasks) = tasks_text(job) {
            line("tasks", &tasks);
        }
        line("open windows", &windows.to_string());
        let closed = merges().filter_map(|merge| merge.progress.closed_bytes);
        if let Some(bytes) = closed.reduce(usize::saturating_add) {
            line("closed windows", &format!("{bytes} bytes"));
            let floor = merges().filter_map(|merge| merge.progress.floor_ms).max();
            line(
                "floor",
                &floor.map_or("none; records of any age count".to_owned(), time_text),
            );
        }
        line("groups", &groups.to_string());
        line("state", &format!("{bytes} bytes"));
        let on_disk: usize = merges().map(|merge| merge.disk_bytes()).sum();
        if on_disk > 0 {
            let in_memory: usize = merges().map(|merge| merge.memory_bytes()).sum();
            line("state in memory", &format!("{in_memory} bytes"));
            line("state on disk", &format!("{on_disk} bytes"));
        }
        for usage in usages(job) {
            let Usage {
                name,
                partition,
                used,
                limit,
            } = usage;
            let text = match name {
                // Here `limit` is this partition's share of the setting, not the setting's value.
                AGGREGATION_DISK_BYTES_MAX => format!(
                    "leaves {limit} for the state of partition {partition}, which takes {used}"
                ),
                _ => format!("{limit}, of which partition {partition} takes {used}"),
            };
            line(name, &text);
        }
        line("results", &summary.results.to_string());
        let filtered = job.account.map_or(job.combine.filtered, |it| it.filtered);
        let others = filtered_of(job);
        let skipped = others.skipped.min(filtered);
        let left_out = [
            (
                match job.has_rules {
                    true => "events that met no rule",
                    false => "records left out by where",
                },
                filtered - skipped,
            ),
            (
                "filtered without a time, headers, blank lines and empty lists",
                skipped,
            ),
            (
                match job.has_outer_where {
                    true => "results left out by where",
                    false => "results left out by having",
                },
                others.results,
            ),
        ];
        for (name, count) in left_out.into_iter().filter(|(_, count)| *count > 0) {
            line(name, &count.to_string());
        }
    }
    text.extend(job.account.as_ref().map(account_text));
    if !job.sources.is_empty() {
        text.push_str(&table(&source_rows(job)));
    }
    text
}

/// Breaks the source offsets down by outcome. The counts add up to the sum of the source end
/// offsets.
fn account_text(account: &Account) -> String {
    let mut text = format!("source offsets: {}\n", account.end_offset);
    for (name, count) in account.lines().into_iter().filter(|(_, count)| *count > 0) {
        let _ = writeln!(text, "  {name}: {count}");
    }
    text
}

/// The number of merge tasks in each stage, if the job has several tasks.
fn tasks_text(job: &JobStatus) -> Option<String> {
    let stages = Vec::from_iter(job.merges.values().map(|merge| merge.progress.stage));
    let counts = stages.chunk_by(|one, next| one == next);
    let counts = Vec::from_iter(counts.map(|stage| stage.len().to_string()));
    match &counts[..] {
        _ if stages.len() < 2 => None,
        [only] => Some(only.clone()),
        _ => Some(format!("{} in {} stages", counts.join(" + "), counts.len())),
    }
}

/// Describes the work that other brokers do for a job, if any.
fn shares_text(job: &JobStatus) -> Option<String> {
    let folds = job
        .combine
        .delegated
        .iter()
        .map(|(broker, records)| format!("{broker} has pre-aggregated {records} records"));
    let elsewhere = job
        .merges
        .iter()
        .filter(|(_, merge)| merge.broker != job.broker);
    let merges = elsewhere.filter_map(|(partition, merge)| {
        Some(format!("{} merges partition {partition}", merge.broker?))
    });
    let shares = Vec::from_iter(folds.chain(merges));
    (!shares.is_empty()).then(|| shares.join(", "))
}

/// Formats a record count, with the topic that keeps those records, if any.
fn kept(count: u64, topic: &Option<String>) -> String {
    match topic {
        Some(topic) => format!("{count}, kept in topic {topic}"),
        None => count.to_string(),
    }
}

/// Formats the unreadable records by reason, with the latest example of each. Records counted by
/// earlier releases have no stored reason.
fn unreadable_text(job: &JobStatus, total: u64) -> String {
    let mut text = format!(
        "unreadable records: {}\n",
        kept(total, &job.dead_letter_topic)
    );
    let mut reasons = Vec::from_iter(&job.unreadable);
    reasons.sort_by_key(|(_, records)| Reverse(records.count));
    for (reason, records) in reasons {
        let latest = &records.latest;
        let place = match latest.offset {
            // A negative offset marks a window's result, which has no source record.
            ..0 => "a result".to_owned(),
            offset => {
                let partition = job.partition_text(latest.partition);
                format!("partition {partition}, offset {offset}")
            }
        };
        let cause = printable(cause(reason, &records.remedy));
        let _ = writeln!(text, "  {cause} ({})", records.count);
        if !records.remedy.is_empty() {
            let _ = writeln!(text, "    what to do: {}", runnable(&records.remedy));
        }
        let _ = writeln!(
            text,
            "    latest: {place}, {}",
            time_text(latest.timestamp_ms)
        );
        if let Some(value) = &latest.value {
            let _ = writeln!(text, "    value: {}", printable(value));
        }
    }
    if let earlier @ 1.. = total.saturating_sub(job.unreadable.values().map(|it| it.count).sum()) {
        let _ = writeln!(text, "  without a stored reason ({earlier})");
    }
    text
}

fn late_text(job: &JobStatus, total: u64) -> String {
    let mut text = format!("late records: {}\n", kept(total, &job.late_topic));
    if let Some(latest) = &job.latest_late {
        let _ = writeln!(
            text,
            "  latest late record: partition {}, offset {}, event time {}; the watermark was {}",
            job.partition_text(latest.partition),
            latest.offset,
            time_text(latest.event_time_ms),
            time_text(latest.watermark_ms),
        );
    }
    text
}

fn source_rows(job: &JobStatus) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "PARTITION",
        "OFFSET",
        "END",
        "LAG",
        "WATERMARK",
        "NOTE",
    ])];
    rows.extend(job.sources.iter().map(|(partition, source)| {
        vec![
            job.partition_text(*partition),
            source.next_offset.to_string(),
            source.end_offset.to_string(),
            job.lag(*partition).to_string(),
            watermark_text(job, source.watermark_ms),
            note(source),
        ]
    }));
    rows
}

fn note(source: &SourceStatus) -> String {
    let notes = [
        (!source.has_leader, "no leader"),
        (source.awaits_transaction, "waits for an open transaction"),
        (source.holds_back, "holds back the watermark"),
        (source.idle, "idle"),
    ];
    let notes = notes.iter().filter(|(is_so, _)| *is_so);
    let notes: Vec<&str> = notes.map(|(_, note)| *note).collect();
    notes.join(", ")
}

fn watermark_text(job: &JobStatus, watermark_ms: i64) -> String {
    match job.delay_ms(watermark_ms) {
        Some(delay_ms) => format!(
            "{} ({})",
            time_text(watermark_ms),
            delay_text(delay_ms, " behind")
        ),
        None => "none yet".to_owned(),
    }
}

/// Formats a watermark delay. A negative one, from a watermark in the future, is shown as "ahead".
fn delay_text(delay_ms: i64, behind: &str) -> String {
    match delay_ms <= -1_000 {
        true => format!("{} ahead", duration_text(delay_ms.saturating_neg())),
        false => format!("{}{behind}", duration_text(delay_ms)),
    }
}

/// Indents all lines but the first, so that a multi-line text reads as one value.
fn indented(text: &str) -> String {
    let lines: Vec<String> = text.lines().map(printable).collect();
    lines.join("\n  ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use streamgauge_jobs::status::{JobState, MergeStatus, RecordExample, UnreadableRecords};

    fn job() -> JobStatus {
        let source = SourceStatus {
            next_offset: 3,
            end_offset: 5,
            lag: 2,
            watermark_ms: 1_763_805_600_000,
            has_leader: true,
            ..SourceStatus::default()
        };
        let behind = SourceStatus {
            watermark_ms: i64::MIN,
            holds_back: true,
            ..source
        };
        let unreadable = UnreadableRecords {
            count: 4,
            remedy: "set time.unit".to_owned(),
            latest: RecordExample {
                partition: 1,
                offset: 2,
                timestamp_ms: i64::MAX,
                value: Some("{\u{1b}[2J".to_owned()),
            },
        };
        JobStatus {
            name: "sums".to_owned(),
            source_topic: "events".to_owned(),
            state: JobState::Running,
            broker: Some(2),
            reported_at_ms: 1_763_805_665_000,
            sources: [(0, source), (1, behind)].into(),
            merges: [(0, MergeStatus::default())].into(),
            unreadable: [("time: a number".to_owned(), unreadable)].into(),
            ..JobStatus::default()
        }
    }

    #[test]
    fn a_watermark_in_the_future_is_ahead() {
        let job = job();
        let text = watermark_text(&job, job.reported_at_ms + 1_800_000);
        assert!(text.ends_with("(30m ahead)"), "{text}");
    }

    #[test]
    fn a_result_has_no_partition_and_offset() {
        let mut job = job();
        for records in job.unreadable.values_mut() {
            (records.latest.partition, records.latest.offset) = (-1, -1);
        }
        assert!(unreadable_text(&job, 4).contains("latest: a result, "));
    }

    #[test]
    fn a_description_names_reasons_examples_and_the_partition_that_is_waited_for() {
        let text = description(
            &job(),
            &Verdict::of(&job().summary(), job().summary().watermark_delay_ms, false),
        );
        for part in [
            "lag: 4 records\n",
            "  time: a number (4)\n    what to do: set time.unit\n",
            "latest: partition 1, offset 2, ",
            "0          3       5    2    2025-11-22T10:00:00.000Z (1m 5s behind)\n",
            "1          3       5    2    none yet  ",
            "  holds back the watermark\n",
        ] {
            assert!(text.contains(part), "{part} in\n{text}");
        }
        assert!(!text.contains('\u{1b}'), "a record controls the terminal");
    }

    #[test]
    fn a_job_that_does_not_run_is_described_by_its_reason() {
        let job = JobStatus {
            name: "sums".to_owned(),
            reason: Some("one\ntwo".to_owned()),
            ..JobStatus::default()
        };
        let verdict = Verdict::of(&job.summary(), job.summary().watermark_delay_ms, false);
        let text = description(&job, &verdict);
        assert!(
            text.contains("state: waiting\nreason: one\n  two\nsource: -\n"),
            "{text}"
        );
        let rows = table(&list_rows(&[job.summary()], &[verdict]));
        assert!(
            rows.ends_with(
                "\nsums   waiting  -       -    -                0        0           0     waiting: one\n"
            ),
            "{rows}"
        );
    }
}
