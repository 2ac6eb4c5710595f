//! `apply` and `diff`: make topics, jobs and dashboards match their declarations, or show what that
//! would change. Everything is validated before the first change.
//!
//! A declaration is stored verbatim in its derived topic's config `aggregation`, so any Kafka admin
//! client could do the same. Applying it also sets up the topics for late records and dead letters,
//! and the derived topic's other settings.

mod execute;
mod folders;
mod foreign;
mod plan;
mod prune;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use streamgauge_catalog::catalogue::Definition;
use streamgauge_catalog::documents::Documents;
use streamgauge_catalog::version::Position;
use streamgauge_client::Client;
use streamgauge_jobs::declaration_files::Depth;
use streamgauge_jobs::declared::Resources;
use streamgauge_logical_plan::declaration::{Declaration, PlainTopic};
use streamgauge_operations::receivers;
use streamgauge_operations::reset::position;

use super::error::CommandError;
use super::recompute::Advice;
use super::statement::StatementArgs;
use super::terminal::{print, printable};
use super::{ConnectArgs, diagnosis, late, life, notes};
use crate::cli::report::{StrictArgs, report, warn_about};
pub(super) use folders::FolderArgs;
pub(super) use plan::post_dashboard;
use plan::{Action, Step};

#[derive(Debug, Args)]
#[command(mut_arg("strict", |it| it.requires("dry_run")))]
pub(super) struct ApplyArgs {
    #[command(flatten)]
    wanted: DiffArgs,
    /// Validate the changes on the broker and show them, without applying them.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(super) struct DiffArgs {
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
    #[command(flatten)]
    folders: FolderArgs,
    /// Recompute the results from this position instead of the earliest record, and even if the job
    /// is unchanged: a time, a duration such as 2h, an offset, or per-partition offsets such as
    /// 0:120,1:90. With latest, a changed job keeps its results and goes on from now. With several
    /// declarations, a job that can keep its state is not recomputed if that would lose results.
    #[arg(long, value_name = "POSITION", value_parser = position)]
    from: Option<Position>,
    /// Recompute or prune even if results are lost, falsified or written twice. Let a job write to
    /// a topic that has other producers' records.
    #[arg(long)]
    force: bool,
    /// Also delete the jobs and dashboards that the files do not declare. The state and the results
    /// of those jobs are lost. Plain and adopted topics are never deleted.
    #[arg(long, conflicts_with = "statement")]
    prune: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    strict: StrictArgs,
}

/// What the files or the statement declare.
#[derive(Default)]
pub(super) struct Wanted {
    pub documents: Documents,
    pub topics: Vec<PlainTopic>,
    advice: Advice,
    /// Held only to keep the compiled jobs cached in the catalogue while the command runs.
    _definitions: Vec<Arc<Definition>>,
}

impl Wanted {
    /// Prefetches the descriptions of the declared topics and their sources, for all later lookups.
    async fn describe_topics(&self, client: &mut Client) {
        let jobs = &self.documents.declarations;
        let sources = jobs
            .iter()
            .flat_map(|job| job.sources().map(|it| &*it.topic));
        let declared =
            (jobs.iter().map(|it| &*it.topic)).chain(self.topics.iter().map(|it| &*it.topic));
        client
            .prefetch(&Vec::from_iter(BTreeSet::from_iter(
                declared.chain(sources),
            )))
            .await;
    }

    /// Converts the parsed files. If any has validation errors, prints them all to stderr and
    /// fails.
    pub fn of(resources: Resources) -> Result<Wanted, CommandError> {
        resources.errors().iter().for_each(report);
        let Resources {
            declared, topics, ..
        } = resources;
        match declared.validation_errors.len() {
            0 => {
                return Ok(Wanted {
                    advice: Advice::new(&declared.declarations),
                    _definitions: Vec::from_iter(
                        declared
                            .declarations
                            .iter()
                            .map(|it| Definition::of(it.1.stored())),
                    ),
                    documents: Documents {
                        declarations: declared.declarations.into_iter().map(|it| it.1).collect(),
                        dashboards: declared.dashboards.into_iter().map(|it| it.1).collect(),
                    },
                    topics: topics.into_iter().map(|it| it.1).collect(),
                });
            }
            1 => {}
            count => eprintln!("{count} errors"),
        }
        Err(CommandError::Reported)
    }
}

/// The jobs and dashboards that the files at `paths` declare.
pub(super) fn read_documents(paths: &[PathBuf]) -> Result<Documents, CommandError> {
    folders::warn_of_scripts(paths);
    Ok(Wanted::of(Resources::read(paths, Depth::Top))?.documents)
}

impl DiffArgs {
    fn read(&self) -> Result<Wanted, CommandError> {
        let Some(declaration) = self.statement.declaration()? else {
            return Wanted::of(self.folders.read(&self.files));
        };
        let mut wanted = Wanted::default();
        wanted.documents.declarations.push(declaration);
        Ok(wanted)
    }
}

pub(super) async fn run(
    ApplyArgs {
        wanted: args,
        dry_run,
    }: &ApplyArgs,
) -> Result<(), CommandError> {
    let wanted = args.read()?;
    let mut client = args.connect.connect_briefly().await?;
    let steps = plan::steps(&mut client, args, &wanted).await?;
    if *dry_run {
        steps.iter().try_for_each(print_dry_run)?;
    }
    carry_out(client, args, &wanted, &steps, *dry_run).await
}

/// Makes the changes, unless this is a dry run, and prints the warnings about the declarations.
async fn carry_out(
    mut client: Client,
    args: &DiffArgs,
    wanted: &Wanted,
    steps: &[Step<'_>],
    dry_run: bool,
) -> Result<(), CommandError> {
    let (connect, declarations) = (&args.connect, &wanted.documents.declarations);
    let unheard = receivers::warnings(connect.unconnected()?, declarations).await;
    let mut jobs = late::Jobs::new(dry_run);
    let mut changed = Vec::new();
    for step in steps {
        if let Action::Job {
            ref change,
            job,
            is_recomputed,
            ..
        } = step.action
        {
            if !change.is_new {
                jobs.look_up(&mut client, job, is_recomputed).await;
            }
            changed.extend((!step.differences.is_empty()).then_some(job.topic.as_str()));
        }
    }
    if !dry_run {
        execute::run(&mut client, steps).await?;
        wanted.describe_topics(&mut client).await;
    }
    for (topic, warning) in unheard {
        warn_about(&topic, warning);
    }
    // Check the sources after all changes, since one declaration's topic may be another's source.
    for job in declarations {
        match dry_run {
            true => note_missing_sources(&mut client, job, wanted).await?,
            false => notes::tell(&mut client, &job.topic).await,
        }
    }
    for topic in wanted.topics.iter().filter(|_| !dry_run) {
        notes::tell(&mut client, &topic.topic).await;
    }
    diagnosis::after_apply(
        connect,
        &mut client,
        declarations,
        &changed,
        &wanted.advice,
        &jobs,
    )
    .await;
    args.strict.check()
}

/// Prints a step of a dry run: one line to stdout, as in a real run, and the details to stderr.
fn print_dry_run(step: &Step<'_>) -> Result<(), CommandError> {
    print(&format!("{}: {} (dry run)\n", step.subject, step.outcome))?;
    for line in &step.differences {
        eprintln!("{}", printable(line));
    }
    life::print_notes(&step.subject, &step.effects);
    life::print_notes(&step.subject, &step.drift);
    Ok(())
}

async fn note_missing_sources(
    client: &mut Client,
    job: &Declaration,
    wanted: &Wanted,
) -> Result<(), CommandError> {
    let jobs = wanted.documents.declarations.iter().map(|it| &it.topic);
    let declared = BTreeSet::from_iter(jobs.chain(wanted.topics.iter().map(|it| &it.topic)));
    for source in job.sources().filter(|it| !declared.contains(&it.topic)) {
        notes::tell_of_source(client, &job.topic, job, &source.topic).await?;
    }
    Ok(())
}

/// Prints what `apply` would change, and returns whether there is any change.
pub(super) async fn diff(args: &DiffArgs) -> Result<bool, CommandError> {
    let wanted = args.read()?;
    let mut client = args.connect.connect_briefly().await?;
    let steps = plan::steps(&mut client, args, &wanted).await?;
    for step in &steps {
        if step.is_change() {
            let mut lines = vec![format!("{}: would be {}", step.subject, step.outcome)];
            lines.extend(step.differences.iter().cloned());
            lines.extend(
                step.effects
                    .iter()
                    .chain(&step.drift)
                    .map(|it| format!("! {it}")),
            );
            print_if_open(&String::from_iter(
                lines.iter().map(|it| printable(it) + "\n"),
            ))?;
        } else {
            life::print_notes(&step.subject, &step.drift);
        }
    }
    if args.strict.strict {
        for step in &steps {
            let mut warnings = step.effects.clone();
            warnings.retain(|it| it.starts_with(life::WARNING));
            life::print_notes(&step.subject, &warnings);
        }
        carry_out(client, args, &wanted, &steps, true).await?;
    }
    Ok(steps.iter().any(Step::is_change))
}

/// Prints to stdout, but ignores a closed pipe (as with `head`), which must affect neither what is
/// applied nor the exit code.
fn print_if_open(text: &str) -> Result<(), CommandError> {
    match print(text) {
        Err(CommandError::OutputClosed) => Ok(()),
        printed => printed,
    }
}
