//! `sql`: runs a query in this process, on records that it fetches like any consumer.
//!
//! Rows go to stdout. Progress, warnings and the summary go to stderr.

mod fields;
mod output;
mod shell;
mod source;
mod tables;

use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use streamgauge_batch::adhoc::Watermarks;
use streamgauge_common::message::{Message, Severity, with_help};
use streamgauge_diagnostics::message_of;
use streamgauge_files::output::ParquetFile;
use streamgauge_logical_plan::declaration::DECLARATION_BYTES_MAX;
use streamgauge_operations::OperationError;
use streamgauge_operations::query::inspect::{self, Listing};
use streamgauge_operations::query::{Limit, Query, QueryOptions, Session, Summary, preview};
use streamgauge_physical_plan::plan::read_timestamp;
use streamgauge_process::clock;
use tokio::task::block_in_place;

use super::error::CommandError;
use super::terminal::{print, printable};
use crate::cli::report::{report, warn};
pub(super) use fields::{FieldsArgs, fields};
use output::{Output, Writer};
use source::SourceArgs;

#[derive(Debug, Args)]
pub(super) struct SqlArgs {
    /// The query. Without it, the query is read from stdin, or a shell starts on a terminal.
    #[arg(value_name = "SELECT", allow_hyphen_values = true, value_parser = statement)]
    statement: Option<String>,
    /// Read only records with this timestamp or a later one: a duration ago such as 2h, or a time
    /// such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    since: Option<Moment>,
    /// Read only records with an earlier timestamp than this.
    #[arg(long, value_name = "TIME", value_parser = moment, conflicts_with = "follow")]
    until: Option<Moment>,
    /// Continue with new records, and print the rows that they add or change.
    #[arg(short, long)]
    follow: bool,
    /// Print the declaration of a job that writes the rows to this topic, with the formats of its
    /// sources, instead of the rows. Pass it to apply -f -.
    #[arg(long, value_name = "TOPIC", conflicts_with_all = ["follow", "output"])]
    job: Option<String>,
    /// The output format. Default: table on a terminal, otherwise json.
    #[arg(short, long, value_enum)]
    output: Option<Output>,
    /// The time zone of days, hours and times without an offset, such as Europe/Berlin. A statement
    /// can change it with SET TIME ZONE.
    #[arg(
        long,
        visible_alias = "timezone",
        value_name = "ZONE",
        default_value = "UTC"
    )]
    time_zone: String,
    /// The memory for a query's state, and that for its unprinted rows. The rest spills to TMPDIR.
    #[arg(long, value_name = "MIB", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..))]
    max_memory: u32,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    reading: streamgauge_files::Options,
}

/// Parses the statement argument. A statement may begin with a `--` comment, so this distinguishes
/// it from an unknown option by its whitespace.
fn statement(text: &str) -> Result<String, &'static str> {
    match text {
        _ if text.contains(char::is_whitespace) => Ok(text.to_owned()),
        _ if text.starts_with('-') => Err("there is no such option"),
        _ if text.ends_with(".sql") => Err("pass a file on stdin, as in: streamgauge sql < FILE"),
        _ => Ok(text.to_owned()),
    }
}

#[derive(Clone, Copy, Debug)]
enum Moment {
    /// Milliseconds before the start of each query.
    Ago(i64),
    At(i64),
}

impl Moment {
    fn milliseconds(self) -> i64 {
        match self {
            Moment::Ago(ago_ms) => clock::now_ms().saturating_sub(ago_ms),
            Moment::At(time_ms) => time_ms,
        }
    }
}

fn moment(text: &str) -> Result<Moment, &'static str> {
    let ago = humantime::parse_duration(text).ok();
    let ago = ago.map(|it| Moment::Ago(i64::try_from(it.as_millis()).unwrap_or(i64::MAX)));
    let moment = ago.or_else(|| read_timestamp(text).map(Moment::At));
    moment.ok_or("must be a duration such as 2h, or a time such as 2026-01-31T12:00:00Z")
}

impl SqlArgs {
    async fn session(&self) -> Result<Session, CommandError> {
        let mut session = self.source.session().await?;
        session.set_time_zone(&self.time_zone)?;
        Ok(session)
    }

    fn writer(&self, columns: Option<&[String]>) -> Writer {
        let is_terminal = io::stdout().is_terminal();
        let default = if is_terminal {
            Output::Table
        } else {
            Output::Json
        };
        Writer::new(self.output.unwrap_or(default), columns, is_terminal)
    }

    /// Rejects `--output parquet` where it cannot work: the file is binary, and is valid only after
    /// the query has ended.
    fn check_output(&self) -> Result<(), CommandError> {
        let reason = match () {
            () if self.output != Some(Output::Parquet) => return Ok(()),
            () if io::stdout().is_terminal() => {
                "is binary; help: send it to a file, with > rows.parquet"
            }
            () if self.follow => "needs a query that ends; help: leave out --follow",
            () if self.statement.is_none() && io::stdin().is_terminal() => {
                "holds one query; help: pass it as an argument"
            }
            () => return Ok(()),
        };
        Err(CommandError::Refused(format!("--output parquet {reason}")))
    }
}

pub(super) async fn run(args: &SqlArgs) -> Result<(), CommandError> {
    args.check_output()?;
    let sql = match &args.statement {
        Some(sql) => sql.clone(),
        None if io::stdin().is_terminal() => return shell::run(args).await,
        None => {
            let path = std::path::Path::new("-");
            streamgauge_jobs::declaration_files::read_text(path)
                .map_err(CommandError::io("the query on stdin"))?
        }
    };
    let mut session = match tables::files_of(&sql) {
        Some(_) => args.source.unconnected_session()?,
        None => args.source.session().await?,
    };
    session.set_time_zone(&args.time_zone)?;
    query(&mut session, &sql, args).await
}

/// Runs one statement and prints its output. Incomplete rows are an error, except after Ctrl-C.
async fn query(session: &mut Session, sql: &str, args: &SqlArgs) -> Result<(), CommandError> {
    if sql.len() > DECLARATION_BYTES_MAX {
        let reason = format!("a query has at most {} KiB", DECLARATION_BYTES_MAX >> 10);
        return Err(CommandError::Refused(reason));
    }
    let files = tables::files_of(sql);
    let local = match &files {
        Some(_) if args.follow || args.job.is_some() => {
            let reason =
                "--follow and --job need topics; help: load the file with streamgauge import";
            return Err(CommandError::Refused(reason.to_owned()));
        }
        Some(files) => {
            let format = args.source.format.as_deref();
            let mut reading = args.reading.clone();
            reading.keeps_texts = true;
            let has_period = args.since.is_some() || args.until.is_some();
            if !has_period {
                reading.read_by = tables::naming_its_columns(sql, files);
                reading.needs = tables::needs(files, &args.time_zone);
            }
            block_in_place(|| tables::load(files, &reading, format, &args.time_zone))?
        }
        None if args.source.format.as_deref() == Some("csv") => {
            let reason = "--format describes the records, and CSV needs its columns, as in \
                          '{ csv: [shop, amount: number] }'; help: to print CSV, use -o csv";
            return Err(CommandError::Refused(reason.to_owned()));
        }
        None => Vec::new(),
    };
    session.set_tables(local);
    let sql = files.as_ref().map_or(sql, |it| &it.sql);
    let options = QueryOptions {
        from_ms: args.since.map(Moment::milliseconds),
        to_ms: args.until.map(Moment::milliseconds),
        format: args.source.format.clone(),
        watermarks: if args.follow {
            Watermarks::Following
        } else {
            Watermarks::Held
        },
        memory_bytes_max: (args.max_memory as usize) << 20,
        ..QueryOptions::default()
    };
    let cancel = Arc::clone(&options.cancel);
    // The first Ctrl-C cancels the query. The second returns without waiting for a slow broker.
    let interrupts = async {
        tokio::signal::ctrl_c().await?;
        cancel.store(true, Ordering::Relaxed);
        tokio::signal::ctrl_c().await
    };
    let printing = async {
        match &args.job {
            Some(topic) => print_job(session, sql, options, topic).await,
            None => print_rows(session, sql, options, args).await,
        }
    };
    tokio::select! {
        biased;
        Ok(()) = interrupts => Ok(()),
        done = printing => done,
    }
}

/// Prints the errors of an invalid statement with their positions. Converts any other error.
fn reported(sql: &str, error: OperationError) -> CommandError {
    match error {
        OperationError::Invalid(errors) => {
            errors
                .iter()
                .for_each(|it| report(&Message::located(Severity::Error, it, sql)));
            CommandError::Reported
        }
        other => other.into(),
    }
}

async fn print_job(
    session: &mut Session,
    sql: &str,
    options: QueryOptions,
    topic: &str,
) -> Result<(), CommandError> {
    let proposal = preview::propose(session, sql, topic, options).await;
    let proposal = proposal.map_err(|error| reported(sql, error))?;
    print(&proposal.declaration)?;
    print_warnings(&proposal.summary);
    for note in proposal.notes.iter().chain([&proposal.summary.text]) {
        eprintln!("{}", printable(note));
    }
    Ok(())
}

fn print_warnings(summary: &Summary) {
    for warning in &summary.warnings {
        report(&message_of(warning));
    }
}

fn print_listing(listing: Listing, args: &SqlArgs) -> Result<(), CommandError> {
    if args.output == Some(Output::Parquet) {
        let reason = "--output parquet needs a SELECT; help: use table, json or csv";
        return Err(CommandError::Refused(reason.to_owned()));
    }
    let mut writer = args.writer(Some(&listing.columns));
    print(&(writer.write(listing.rows, true) + &writer.finish()))?;
    print_warnings(&listing.summary);
    eprintln!("{}", printable(&listing.summary.text));
    Ok(())
}

fn unwritten(error: streamgauge_files::Error) -> CommandError {
    match error {
        streamgauge_files::Error::Io(error) => CommandError::output(error),
        other => CommandError::Refused(other.to_string()),
    }
}

async fn print_rows(
    session: &mut Session,
    sql: &str,
    options: QueryOptions,
    args: &SqlArgs,
) -> Result<(), CommandError> {
    let listing = inspect::answer(session, sql, &options).await;
    if let Some(listing) = listing.map_err(|error| reported(sql, error))? {
        return print_listing(listing, args);
    }
    let query = Query::start(session, sql, options).await;
    let mut query = query.map_err(|error| reported(sql, error))?;
    let mut writer = args.writer(query.columns());
    let mut file = match args.output {
        Some(Output::Parquet) => {
            let types = query.statement().column_types();
            Some(ParquetFile::new(query.columns(), types).map_err(unwritten)?)
        }
        _ => None,
    };
    let total = query.left().unwrap_or(0);
    let style =
        ProgressStyle::with_template("{wide_bar} {human_pos}/{human_len} offsets, {eta} left");
    let progress = ProgressBar::new(total.unsigned_abs())
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        .with_finish(indicatif::ProgressFinish::AndClear);
    while let Some(rows) = query.next().await? {
        let left = query.left();
        match left {
            Some(left) => progress.set_position((total - left).unsigned_abs()),
            None => progress.finish_and_clear(),
        }
        if let Some(file) = &mut file {
            file.add(&rows).map_err(unwritten)?;
            continue;
        }
        if query.is_sorted() && args.follow && !rows.is_empty() {
            writer.restart();
        }
        let text = writer.write(rows, left.is_none());
        if !text.is_empty() {
            progress.suspend(|| print(&text))?;
        }
    }
    match file {
        Some(file) => {
            for warning in file.finish(io::stdout()).map_err(unwritten)? {
                warn(warning);
            }
        }
        None => print(&writer.finish())?,
    }
    let summary = query.summary();
    print_warnings(&summary);
    if summary.records == 0 && args.since.or(args.until).is_some() && !args.follow {
        let text = "no record has a timestamp in this period";
        report(&Message::new(
            Severity::Note,
            with_help(text, "leave out --since and --until"),
        ));
    }
    let notes = query.notes();
    for note in &notes {
        eprintln!("{}", printable(note));
    }
    if !notes.is_empty() {
        eprintln!("--job TOPIC prints this query as a job.");
    }
    let rows = if summary.rows == 1 { "row" } else { "rows" };
    eprintln!("{} {rows}. {}", summary.rows, summary.text);
    let reason = match (summary.limit, writer.omitted()) {
        (Some(Limit::Cancelled), _) if args.follow => return Ok(()),
        (Some(Limit::Cancelled), _) => {
            eprintln!("Incomplete: the query was cancelled.");
            return Ok(());
        }
        (Some(_), _) => format!(
            "the query reached --max-memory of {} MiB; raise it, or narrow the query with WHERE or --since",
            args.max_memory
        ),
        (None, Some(column)) => format!(
            "column '{column}' first appeared after the header, and is left out; name the columns \
             in SELECT, or use --output json"
        ),
        (None, None) => return Ok(()),
    };
    eprintln!("Incomplete: {}.", printable(&reason));
    Err(CommandError::Reported)
}
