//! `apply`: creates or changes derived topics and dashboards so that they match their declarations.
//!
//! A declaration is stored word for word in its derived topic's config `aggregation`, so any Kafka
//! admin client could do the same. It also brings the topics for late records and dead letters, and
//! the derived topic's other settings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use serde_json::{Value, json};
use streamgauge_aggregator::check::{compile, parse, parts_for_new_version, reset_clears};
use streamgauge_aggregator::declaration::{Clock, Dashboard, Declaration, Documents};
use streamgauge_aggregator::version::{Position, is_cut_by_time};
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientError};
use streamgauge_config::{AGGREGATION, AGGREGATION_RESET};
use streamgauge_jobs::declared::{Declared, changes_to, configs_of, scripts_in_directories};
use streamgauge_protocol::error::ErrorCode;

use super::error::CommandError;
use super::statement::StatementArgs;
use super::terminal::print;
use super::{ConnectArgs, ask, diagnosis, life, notes};

#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    /// A YAML or SQL file, a directory of *.yaml files, or - for stdin. Can be repeated.
    #[arg(
        short,
        long = "file",
        required_unless_present = "statement",
        conflicts_with = "statement",
        num_args = 1..,
        value_name = "FILE|DIR"
    )]
    files: Vec<PathBuf>,
    #[command(flatten)]
    statement: StatementArgs,
    /// Validate the changes on the broker without applying them.
    #[arg(long)]
    dry_run: bool,
    /// Also recompute the results from this position: earliest, latest, a time, a duration such as
    /// 2h, an offset, or per-partition offsets such as 0:120,1:90. Alerts are not recomputed.
    #[arg(long, value_name = "POSITION", value_parser = life::position)]
    from: Option<Position>,
    /// Recompute even if a downstream job that does not support revisions, such as a join, would
    /// receive the results twice. Not needed for rollups, filters and alert rules.
    #[arg(long, requires = "from")]
    force: bool,
    /// Also delete the derived topics and dashboards that the files do not declare. The results in
    /// those topics are lost.
    #[arg(long, conflicts_with = "statement")]
    prune: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The result of applying a declaration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Applied {
    Created,
    Changed,
    Unchanged,
}

impl Applied {
    pub fn as_str(self) -> &'static str {
        match self {
            Applied::Created => "created",
            Applied::Changed => "changed",
            Applied::Unchanged => "unchanged",
        }
    }
}

pub(super) async fn run(args: &ApplyArgs) -> Result<(), CommandError> {
    let Documents {
        declarations,
        dashboards,
    } = match args.statement.declaration()? {
        Some(declaration) => Documents {
            declarations: vec![declaration],
            ..Documents::default()
        },
        None => read_documents(&args.files)?,
    };
    let mut client = args.connect.connect_briefly().await?;
    let mut refused = false;
    let mut taken = Vec::new();
    for declaration in &declarations {
        match apply(
            &mut client,
            declaration,
            args.from.as_ref(),
            args.force,
            args.dry_run,
        )
        .await
        {
            Ok(applied) => {
                taken.push(declaration);
                let dry = if args.dry_run { " (dry run)" } else { "" };
                let applied = applied.as_str();
                print(&format!("{}: {applied}{dry}\n", declaration.topic))?;
            }
            Err(error) => {
                eprintln!("{}: {error}", declaration.topic);
                refused = true;
            }
        }
    }
    for dashboard in &dashboards {
        match apply_dashboard(&mut client, dashboard, args.dry_run).await {
            Ok(applied) => print(&format!("dashboard {}: {applied}\n", dashboard.name))?,
            Err(error) => {
                eprintln!("dashboard {}: {error}", dashboard.name);
                refused = true;
            }
        }
    }
    // Last, since one declaration's topic may be another's source.
    let declared: BTreeSet<&str> = taken.iter().map(|taken| taken.topic.as_str()).collect();
    for declaration in &taken {
        let topic = &declaration.topic;
        if !args.dry_run {
            notes::tell(&mut client, topic).await;
            continue;
        }
        let sources = declaration.sources().map(|source| source.topic.as_str());
        for source in sources.filter(|source| !declared.contains(source)) {
            notes::tell_of_source(&mut client, topic, declaration, source).await?;
        }
    }
    diagnosis::after_apply(&args.connect, &mut client, &declarations, &taken).await;
    if refused {
        return Err(CommandError::Told);
    }
    let mut skipped = scripts_in_directories(&args.files);
    skipped.retain(|(_, topic)| !declared.contains(topic.as_str()));
    for (file, topic) in &skipped {
        eprintln!("{topic}: not applied: a directory stands for its YAML files; add -f {file}");
    }
    if args.prune {
        life::prune(
            &mut client,
            &declarations,
            &skipped,
            &dashboards,
            args.dry_run,
        )
        .await?;
    }
    Ok(())
}

/// Returns what became of the dashboard.
pub(super) async fn apply_dashboard(
    client: &mut Client,
    dashboard: &Dashboard,
    dry_run: bool,
) -> Result<String, CommandError> {
    let target = format!("/api/dashboards?dry_run={dry_run}");
    let body = json!({ "declaration": dashboard.text });
    let answer = ask::call_with(client, "POST", &target, Some(&body)).await?;
    let answer: Value = serde_json::from_slice(&answer).unwrap_or_default();
    let dry = if dry_run { " (dry run)" } else { "" };
    let done = answer["done"].as_str().unwrap_or("applied");
    Ok(format!("{done}{dry}"))
}

/// Everything that the files at `paths` declare. Every mistake of every file goes to stderr.
pub(super) fn read_documents(paths: &[PathBuf]) -> Result<Documents, CommandError> {
    let declared = Declared::read(paths);
    for mistake in &declared.mistakes {
        eprintln!("{mistake}");
    }
    match declared.mistakes.len() {
        0 => {
            let declarations = declared.declarations.into_iter();
            let dashboards = declared.dashboards.into_iter();
            return Ok(Documents {
                declarations: declarations.map(|(_, declaration)| declaration).collect(),
                dashboards: dashboards.map(|(_, dashboard)| dashboard).collect(),
            });
        }
        1 => eprintln!("1 mistake"),
        mistakes => eprintln!("{mistakes} mistakes"),
    }
    Err(CommandError::Told)
}

/// Creates or changes one derived topic; with `dry_run` the broker only checks.
pub(super) async fn apply(
    client: &mut Client,
    declaration: &Declaration,
    from: Option<&Position>,
    force: bool,
    dry_run: bool,
) -> Result<Applied, ClientError> {
    let from = from.filter(|_| declaration.rules.is_empty());
    let reset = from.map(|from| (AGGREGATION_RESET.to_owned(), life::reset_value(from, force)));
    let partitions = match client.describe_topic(&declaration.topic).await {
        Ok(topic) => i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
            let topic = NewTopic {
                name: declaration.topic.clone(),
                partitions: declaration.partitions,
                replication_factor: None,
                configs: configs_of(declaration).into_iter().chain(reset).collect(),
            };
            client.create_topic(&topic, dry_run).await?;
            return Ok(Applied::Created);
        }
        Err(error) => return Err(error),
    };
    let present = client.describe_topic_configs(&declaration.topic).await?;
    let in_force: BTreeMap<String, String> = present
        .into_iter()
        .filter_map(|config| Some((config.name, config.value?)))
        .collect();
    let changes: Vec<_> = changes_to(declaration, &in_force)
        .into_iter()
        .chain(reset)
        .map(|(name, value)| (name, Some(value)))
        .collect();
    if changes.is_empty() {
        return Ok(Applied::Unchanged);
    }
    let topic = &declaration.topic;
    client.alter_topic_configs(topic, &changes, true).await?;
    let mut before = None;
    if let Some(old) = in_force
        .get(AGGREGATION)
        .filter(|old| !old.trim().is_empty())
    {
        let parts = parts_for_new_version(topic, old, &declaration.text, partitions);
        eprintln!("{topic}: {}", consequence(old, declaration, &parts, from));
        if !parts.is_empty() && from.is_none() {
            before = life::newest_version(client, topic).await;
        }
    }
    if !dry_run {
        client.alter_topic_configs(topic, &changes, false).await?;
        if let Some(before) = before {
            life::tell_of_handover(client, topic, &before).await;
        }
    }
    Ok(Applied::Changed)
}

/// Says what will happen to a running job.
fn consequence(old: &str, new: &Declaration, parts: &[String], from: Option<&Position>) -> String {
    if let Some(from) = from {
        let clears_topic = reset_clears(&new.topic, [old].into_iter(), &new.text);
        return life::reset_text(from, clears_topic);
    }
    if parts.is_empty() {
        let has_other_start = parse(old).is_ok_and(|old| old.from.start != new.from.start);
        let hint = if has_other_start {
            "; from.start counts only for a new job, use --from"
        } else {
            ""
        };
        return format!("the job continues with its state{hint}");
    }
    let is_by_clock = |job: &Declaration| job.time.clock == Some(Clock::Processing);
    let hint = match (is_by_clock(new), new.reports_empty) {
        (true, _) => "",
        (false, false) => "; to cover earlier records too, add --from",
        (false, true) => {
            "; to cover earlier records too, add --from; without it, groups get zeros only after their next record"
        }
    };
    let reads_clock = is_by_clock(new) || parse(old).is_ok_and(|old| is_by_clock(&old));
    let when = match [old, &new.text].map(|text| compile(&new.topic, text)) {
        [Ok(old), Ok(new)] if is_cut_by_time(&old, &new) => match new.writes_records() {
            true => "once it has read all that its first result needs",
            false if reads_clock => {
                "with the first window that begins after the change. With time: processing, \
                 records that only one version has read by then count twice or never"
            }
            false => "with the first window that begins after the change",
        },
        [Ok(old), _] if old.is_stateless() => "with the next record",
        _ => "with the next record, and the old one ends all that is open",
    };
    format!(
        "a new version takes over {when} (differs in {}){hint}",
        parts.join(", ")
    )
}
