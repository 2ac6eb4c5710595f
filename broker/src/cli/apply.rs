//! `apply`: creates or changes derived topics and dashboards so that they match their declarations.
//!
//! A declaration is stored word for word in its derived topic's config `aggregation`, so any Kafka
//! admin client could do the same. It also brings the topics for late records and dead letters, and
//! the derived topic's other settings.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use serde_json::{Value, json};
use streamgauge_aggregator::declaration::{Dashboard, Declaration, Documents};
use streamgauge_aggregator::version::Position;
use streamgauge_client::{Client, ClientError};
use streamgauge_cluster::controller::levels::Format;
use streamgauge_jobs::declared::{Declared, scripts_in_directories};
use streamgauge_operations::jobs::{Applied, Change};

use super::error::CommandError;
use super::receivers::Receivers;
use super::recompute::{Advice, Spared, spared_jobs};
use super::statement::StatementArgs;
use super::terminal::print;
use super::{ConnectArgs, ask, diagnosis, late, life, notes};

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
    /// With several declarations, a job that can keep its state is not recomputed if its source has
    /// lost its beginning.
    #[arg(long, value_name = "POSITION", value_parser = life::position)]
    from: Option<Position>,
    /// Recompute even a job whose source has lost its beginning, and even if a
    /// downstream job that does not support revisions, such as a join, would receive the results
    /// twice. Rollups, filters and alert rules support revisions.
    #[arg(long, requires = "from")]
    force: bool,
    /// Also delete the derived topics and dashboards that the files do not declare. The results in
    /// those topics are lost.
    #[arg(long, conflicts_with = "statement")]
    prune: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(args: &ApplyArgs) -> Result<(), CommandError> {
    let (advice, documents) = match args.statement.declaration()? {
        Some(declaration) => {
            let documents = Documents {
                declarations: vec![declaration],
                ..Documents::default()
            };
            (Advice::default(), documents)
        }
        None => {
            let declared = Declared::read(&args.files);
            (Advice::new(&declared.declarations), documents_of(declared)?)
        }
    };
    let (declarations, dashboards) = (documents.declarations, documents.dashboards);
    let mut client = args.connect.connect_briefly().await?;
    let mut spared = match &args.from {
        Some(from) if declarations.len() > 1 && !args.force => {
            spared_jobs(&mut client, &declarations, from).await
        }
        _ => Spared::new(),
    };
    // Asked first, since the first alert topic starts the notifier, which then does not answer yet.
    let receivers = Receivers::look_up(&args.connect, &declarations).await;
    let mut refused = false;
    let mut taken = Vec::new();
    let mut jobs = late::Jobs::new(args.dry_run);
    for declaration in &declarations {
        let topic = &declaration.topic;
        let from = match spared.remove(topic) {
            None => args.from.as_ref(),
            Some(Ok(note)) => {
                eprintln!("{topic}: {note}");
                None
            }
            Some(Err(error)) => {
                eprintln!("{topic}: {error}");
                refused = true;
                continue;
            }
        };
        let (force, dry_run) = (args.force, args.dry_run);
        let all = &declarations;
        if let Err(error) =
            diagnosis::before_apply(&args.connect, &mut client, all, declaration).await
        {
            eprintln!("{topic}: {error}");
            refused = true;
            continue;
        }
        jobs.look_up(&mut client, declaration, from.is_some()).await;
        match apply(&mut client, declaration, all, from, force, dry_run, &advice).await {
            Ok(applied) => {
                taken.push(declaration);
                let dry = if args.dry_run { " (dry run)" } else { "" };
                let applied = applied.as_str();
                print(&format!("{topic}: {applied}{dry}\n"))?;
            }
            Err(error) => {
                eprintln!(
                    "{topic}: {}",
                    advice.complete(topic, &error.to_string(), from)
                );
                refused = true;
            }
        }
    }
    for dashboard in &dashboards {
        match apply_dashboard(&mut client, dashboard, &taken, args.dry_run).await {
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
        if let Some(receivers) = &receivers {
            receivers.warn_of_unknown(declaration);
        }
        if !args.dry_run {
            notes::tell(&mut client, topic).await;
            continue;
        }
        let sources = declaration.sources().map(|source| source.topic.as_str());
        for source in sources.filter(|source| !declared.contains(source)) {
            notes::tell_of_source(&mut client, topic, declaration, source).await?;
        }
    }
    notes::tell_of_planner(&mut client, &taken).await;
    diagnosis::after_apply(
        &args.connect,
        &mut client,
        &declarations,
        &taken,
        &advice,
        &jobs,
    )
    .await;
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

/// Returns what became of the dashboard, and prints its warnings. `jobs` are applied with it.
pub(super) async fn apply_dashboard(
    client: &mut Client,
    dashboard: &Dashboard,
    jobs: &[&Declaration],
    dry_run: bool,
) -> Result<String, CommandError> {
    let target = format!("/api/dashboards?dry_run={dry_run}");
    // Earlier brokers refuse the field `jobs`, as they do the dashboards that need it.
    let body = match dashboard.required_level >= Format::ChartOptions.level() {
        true => {
            let is_charted = |topic: &str| dashboard.charts.iter().any(|it| it.topic == topic);
            let jobs = jobs.iter().filter(|job| is_charted(&job.topic));
            let jobs = Vec::from_iter(jobs.map(|job| &job.text));
            json!({ "declaration": dashboard.text, "jobs": jobs })
        }
        false => json!({ "declaration": dashboard.text }),
    };
    let answer = ask::call_with(client, "POST", &target, Some(&body)).await?;
    let answer: Value = serde_json::from_slice(&answer).unwrap_or_default();
    let warnings = answer["warnings"].as_array().into_iter().flatten();
    for warning in warnings.filter_map(Value::as_str) {
        eprintln!("dashboard {}: warning: {warning}", dashboard.name);
    }
    let dry = if dry_run { " (dry run)" } else { "" };
    let done = answer["done"].as_str().unwrap_or("applied");
    Ok(format!("{done}{dry}"))
}

/// Everything that the files at `paths` declare. Every mistake of every file goes to stderr.
pub(super) fn read_documents(paths: &[PathBuf]) -> Result<Documents, CommandError> {
    documents_of(Declared::read(paths))
}

fn documents_of(declared: Declared) -> Result<Documents, CommandError> {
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

/// Creates or changes one derived topic; with `dry_run` the broker only checks. `all` are the
/// declarations that are applied with it.
pub(super) async fn apply(
    client: &mut Client,
    declaration: &Declaration,
    all: &[Declaration],
    from: Option<&Position>,
    force: bool,
    dry_run: bool,
    advice: &Advice,
) -> Result<Applied, ClientError> {
    let topic = &declaration.topic;
    let change = Change::plan(client, declaration, from, force).await?;
    let replaces_results = change.hands_over || from.is_some();
    let mut notes = Vec::new();
    if change.consequence.is_some() {
        let looking = life::dependent_notes(client, topic, |dependents| {
            dependents.on_change(declaration, all, replaces_results)
        });
        notes = looking.await;
    }
    let before = match change.hands_over && !dry_run {
        true => life::newest_version(client, topic).await,
        false => None,
    };
    let applied = change.apply(client, dry_run).await?;
    // Only now, because the controller may refuse what it has just validated.
    if let Some(consequence) = &change.consequence {
        eprintln!("{topic}: {}", advice.complete(topic, consequence, from));
        life::print_notes(topic, &notes);
    }
    if let Some(before) = before {
        life::tell_of_handover(client, topic, &before).await;
    }
    Ok(applied)
}
