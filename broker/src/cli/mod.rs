//! The command line. `serve` and `demo` run brokers; the other commands are clients or work
//! offline.
//!
//! Data goes to stdout and diagnostics to stderr. The exit codes are 0 for success, 1 for failure,
//! 2 for wrong usage, and 70 if an essential part of a broker has failed and the broker must be
//! restarted. A closed stdout, as with `head`, and Ctrl-C do not count as failures.

/// Replaces the `std` macro, which panics if stderr is closed and so would end a command halfway.
macro_rules! eprint {
    ($($argument:tt)*) => {{
        _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!($($argument)*));
    }};
}

macro_rules! eprintln {
    ($($argument:tt)*) => { eprint!("{}\n", format_args!($($argument)*)) };
}

mod acl;
mod alert;
mod alert_route;
mod apply;
mod ask;
mod backtest;
mod broker;
mod certs;
mod connect;
mod consume;
mod dashboard;
mod decoding;
mod demo;
mod diagnosis;
mod dry_run;
mod error;
mod export;
mod export_declarations;
mod files;
mod formats;
mod group;
mod import;
mod init;
mod job;
mod late;
mod life;
mod link;
mod local_time;
mod manual;
mod notes;
mod produce;
mod reassign;
mod recompute;
mod record_line;
mod recover;
mod report;
mod reset_offsets;
mod rows;
mod sample;
mod schema;
mod serve;
mod silence;
mod simulation;
mod sql;
mod statement;
mod terminal;
mod topic;
mod unit_test;
mod usage;
mod user;
mod validate;
mod window;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use connect::ConnectArgs;
use error::CommandError;
use export::ExportCommand;

/// `demo` and `serve` print this in a build with the profile `dev`.
const UNOPTIMISED: &str =
    "this build is not optimised; for real loads, use cargo build --release or cargo install";

/// Formats the examples at the end of a command's help.
fn examples(commands: &[&str]) -> String {
    format!(
        "Examples:\n  streamgauge {}",
        commands.join("\n  streamgauge ")
    )
}

/// A Kafka-compatible broker with built-in windowed aggregation.
#[derive(Debug, Parser)]
#[command(name = "streamgauge", version, propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker in the foreground.
    #[command(after_help = examples(&[
        "serve --data-dir data",
        "serve --data-dir data --listen 0.0.0.0:9092 --set num.partitions=4",
    ]))]
    Serve(serve::ServeArgs),
    /// Run a broker with example jobs and generated traffic, and show the results.
    Demo(demo::DemoArgs),
    /// Write a starter folder with jobs, alerts, a dashboard and tests for a common source of data.
    #[command(after_help = examples(&["init", "init opentelemetry"]))]
    Init(init::InitArgs),
    /// Validate declarations and report all errors.
    #[command(after_help = examples(&["validate -f jobs/"]))]
    Validate(validate::ValidateArgs),
    /// Test jobs and alert rules on given records, without a broker.
    #[command(after_help = examples(&["test tests/*.yaml"]))]
    Test(unit_test::UnitTestArgs),
    /// Create or update topics, jobs and dashboards from declarations.
    #[command(after_help = examples(&["apply -f revenue.yaml", "apply -f jobs/ --dry-run"]))]
    Apply(apply::ApplyArgs),
    /// Show what `apply` would change. Exits with 0 for no changes, 1 for changes, 2 for an error.
    #[command(after_help = examples(&["diff -f jobs/"]))]
    Diff(apply::DiffArgs),
    /// Write the declarations of a cluster to files, or convert declarations for another system.
    #[command(subcommand)]
    Export(ExportCommand),
    /// Print the JSON Schema of declarations, for editors.
    Schema(schema::SchemaArgs),
    /// List, create, describe, alter and delete topics.
    #[command(subcommand)]
    #[command(after_help = examples(&[
        "topic create orders --partitions 4",
        "topic fields orders",
    ]))]
    Topic(topic::TopicCommand),
    /// Load CSV, JSON, logs, Parquet or Avro into a topic, as typed records with event times.
    #[command(after_help = examples(&[
        "import orders orders.csv --dry-run",
        "import meters 2025-*.csv.gz --time-zone Europe/Berlin",
    ]))]
    Import(Box<import::ImportArgs>),
    /// Produce the lines or JSON objects of files or stdin unchanged. To convert them, use import.
    #[command(after_help = examples(&[
        "produce orders orders.jsonl",
        "produce customers customers.txt --key-separator :",
    ]))]
    Produce(produce::ProduceArgs),
    /// Print a topic's records to stdout.
    #[command(after_help = examples(&["consume revenue --from-beginning"]))]
    Consume(consume::ConsumeArgs),
    /// Query topics and files with SQL, or start a shell for queries.
    #[command(after_help = examples(&[
        "sql \"SELECT shop, sum(amount) FROM orders GROUP BY shop\" --since 1h",
        "sql \"SELECT count(*) FROM 'orders.csv'\"",
    ]))]
    Sql(Box<sql::SqlArgs>),
    /// List, remove and rebalance the brokers of the cluster.
    #[command(subcommand)]
    Broker(broker::BrokerCommand),
    /// List, describe, reset and delete consumer groups and share groups.
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// List, describe, test, explain, pause, reset and delete jobs.
    #[command(subcommand)]
    #[command(after_help = examples(&["job test -f revenue.yaml", "job describe revenue"]))]
    Job(job::JobCommand),
    /// List and silence alerts, and test receivers.
    #[command(subcommand)]
    #[command(after_help = examples(&["alert list", "alert test -f jobs/ --last 30d"]))]
    Alert(alert::AlertCommand),
    /// Show the links to other Kafka clusters, and promote mirrors.
    #[command(subcommand)]
    Link(link::LinkCommand),
    /// List, show and delete the dashboards of the web UI.
    #[command(subcommand, after_long_help = dashboard::DECLARATION_HELP)]
    Dashboard(dashboard::DashboardCommand),
    /// Send a GET request to the HTTP API and print the response.
    Api {
        /// The request path, such as /api/summary or /api/groups.
        #[arg(value_name = "PATH")]
        target: String,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// Recover a stopped cluster that has permanently lost a majority of its brokers or replicas.
    Recover(recover::RecoverArgs),
    /// Issue broker and client certificates from a local certificate authority.
    Certs(certs::CertsArgs),
    /// List, set and delete users that authenticate with a password.
    #[command(subcommand, after_long_help = user::LOGIN_HELP)]
    User(user::UserCommand),
    /// List, add and remove ACLs.
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Print the completion script for a shell.
    Completions {
        /// The shell that will load the script.
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command, over any file of that name.
    Manpages {
        /// The directory for the pages, which is created if necessary.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

/// Runs the program with the process's arguments. `--version` shows `commit` after the number.
pub fn main(commit: &str) -> ExitCode {
    let version: &str = format!("{} ({commit})", env!("CARGO_PKG_VERSION")).leak();
    let matches = command()
        .version(version)
        .try_get_matches()
        .map_err(|error| usage::with_fitting_tip(error, &command(), std::env::args_os()));
    let cli = matches.and_then(|it| Cli::from_arg_matches(&it));
    exit_code(run(cli.unwrap_or_else(|error| error.exit()).command))
}

fn exit_code(outcome: Result<(), CommandError>) -> ExitCode {
    match outcome {
        Ok(()) | Err(CommandError::OutputClosed) => ExitCode::SUCCESS,
        Err(CommandError::Reported) => ExitCode::FAILURE,
        Err(CommandError::Diff(error)) => {
            let _ = exit_code(Err(*error));
            ExitCode::from(2)
        }
        Err(error) => {
            report::error(error);
            ExitCode::FAILURE
        }
    }
}

/// The definition of the command line, from which `docs/reference/commands.md` is generated.
pub fn command() -> clap::Command {
    Cli::command()
}

fn run(command: Command) -> Result<(), CommandError> {
    match command {
        Command::Serve(args) => {
            let config = serve::load(&args)?;
            on_threads(config.num_network_threads, serve::run(config))
        }
        Command::Demo(args) => on_threads(None, demo::run(&args)),
        Command::Init(args) => init::run(&args),
        Command::Validate(args) => validate::run(&args),
        Command::Test(args) => unit_test::run(&args),
        Command::Apply(args) => on_threads(None, apply::run(&args)),
        Command::Diff(args) => match on_threads(None, apply::diff(&args)) {
            Ok(false) => Ok(()),
            Ok(true) => Err(CommandError::Reported),
            Err(error) => Err(CommandError::Diff(Box::new(error))),
        },
        Command::Export(ExportCommand::Declarations(args)) => {
            on_threads(None, export_declarations::run(&args))
        }
        Command::Export(ExportCommand::Flink(args)) => export::flink(args),
        Command::Schema(args) => schema::run(&args),
        Command::Topic(command) => on_threads(None, topic::run(command)),
        Command::Import(args) => on_threads(None, import::run(&args)),
        Command::Produce(args) => on_threads(None, produce::run(&args)),
        Command::Consume(args) => on_threads(None, consume::run(&args)),
        Command::Sql(args) => on_threads(None, sql::run(&args)),
        Command::Broker(command) => on_threads(None, broker::run(command)),
        Command::Group(command) => on_threads(None, group::run(command)),
        Command::Job(command) => on_threads(None, job::run(command)),
        Command::Alert(command) => on_threads(None, alert::run(command)),
        Command::Link(command) => on_threads(None, link::run(command)),
        Command::Dashboard(command) => on_threads(None, dashboard::run(command)),
        Command::Api { target, connect } => on_threads(None, async {
            ask::print_json(&ask::get(&connect, &target).await?)
        }),
        Command::Recover(args) => recover::run(&args),
        Command::Certs(args) => certs::run(&args),
        Command::User(command) => on_threads(None, user::run(command)),
        Command::Acl(command) => on_threads(None, acl::run(command)),
        Command::Completions { shell } => manual::completions(self::command(), shell),
        Command::Manpages { directory } => manual::man_pages(self::command(), &directory),
    }
}

/// Runs a command on a tokio runtime with `threads` workers, by default one for each core.
fn on_threads<T>(
    threads: Option<usize>,
    command: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if let Some(threads) = threads {
        builder.worker_threads(threads);
    }
    let runtime = builder
        .on_thread_park(streamgauge_process::heap::trim)
        .enable_all()
        .build()
        .map_err(CommandError::io("starting threads"))?;
    let result = runtime.block_on(command);
    let result = result
        .map_err(|it| runtime.block_on(connect::with_similar_name(it, connect::Named::Topic)));
    // Do not wait for blocking threads: one that reads stdin would keep the process alive.
    runtime.shutdown_background();
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_are_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_examples_in_the_help_are_valid_commands() {
        let command = Cli::command();
        let helps = command
            .get_subcommands()
            .filter_map(|it| it.get_after_help());
        let helps = Vec::from_iter(helps.map(ToString::to_string));
        assert!(helps.len() > 10);
        for line in helps.iter().flat_map(|it| it.lines().skip(1)) {
            let words = line
                .split('"')
                .enumerate()
                .flat_map(|(at, part)| match at % 2 {
                    0 => part.split_whitespace().collect(),
                    _ => vec![part],
                });
            assert!(Cli::try_parse_from(words).is_ok(), "{line}");
        }
    }
}
