//! `produce TOPIC [FILE…]`: writes the records in the files or on stdin, usually one per line.
//!
//! The available lines are sent together without waiting for more, so records can be typed
//! interactively. Only an incomplete multi-line record waits for more input.

mod input;
mod lines;
mod output;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use streamgauge_client::Acks;
use streamgauge_common::message::{Message, Severity, with_help};
use streamgauge_ingest::text::{Encoding, encoding_named};
use streamgauge_protocol::compression::Compression;

use super::ConnectArgs;
use super::error::CommandError;
use super::terminal::stop_signal;
use crate::cli::report;
use input::Event;
use output::Output;

/// How long to wait on a pipe or a terminal for the rest of a possible multi-line record.
const PAUSE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(super) struct ProduceArgs {
    /// The topic to produce to.
    topic: String,
    /// The files to read, in order; - is stdin. gzip and zstd are decompressed. Default: stdin.
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The input format.
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    /// The separator between key and value in the plain format. Default: records have no key.
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key_separator: Option<String>,
    /// Make a record of every line, as --key-separator does too. Default: indented JSON, CSV and
    /// line protocol may span lines, and a JSON array gives a record for each of its objects.
    #[arg(long)]
    lines: bool,
    /// The text encoding, such as windows-1252 or shift_jis. Default: UTF-8, or that of a byte
    /// order mark. Other bytes from stdin are sent unchanged.
    #[arg(long, value_name = "NAME", value_parser = encoding_named)]
    encoding: Option<&'static Encoding>,
    /// Send every record to this partition.
    #[arg(long, value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// When a write is complete: without an acknowledgement (0), once the leader has it (1), or
    /// once it is committed (all).
    #[arg(long, value_parser = acks, default_value = "all", value_name = "0|1|all")]
    acks: Acks,
    /// The compression codec.
    #[arg(long, value_parser = compression, default_value = "none", value_name = "none|gzip|snappy|lz4|zstd")]
    compression: Compression,
    /// The delivery timeout of a record, including retries.
    #[arg(long, value_parser = super::usage::duration, default_value = "30s")]
    timeout: Duration,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// How a line represents a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// The record value, unchanged.
    #[default]
    Plain,
    /// A JSON object with the fields key, value, headers, timestamp and partition.
    Json,
}

pub(super) async fn run(args: &ProduceArgs) -> Result<(), CommandError> {
    let progress = input::check(&args.files, args.encoding)?;
    let produced = produce(args, &progress).await;
    progress.finish_and_clear();
    produced
}

async fn produce(args: &ProduceArgs, progress: &ProgressBar) -> Result<(), CommandError> {
    // Regular files are not interactive, so their lines can wait for a full batch.
    let has_only_files = progress.length().is_some();
    let mut output = Output::connect(args, has_only_files).await?;
    let is_by_line = args.lines || args.key_separator.is_some();
    let mut events = input::read(
        args.files.clone(),
        args.encoding,
        !is_by_line,
        progress.clone(),
    );
    let mut stopped = std::pin::pin!(stop_signal());
    let (mut is_stopped, mut has_bytes) = (false, false);
    let ended = loop {
        if events.is_empty() && !has_only_files {
            output.flush().await?;
        }
        // Wrap the sleep in a block, so that no timer is created unless it is polled.
        let paused = async { tokio::time::sleep(PAUSE_MAX).await };
        let event = tokio::select! {
            biased;
            _ = &mut stopped, if !is_stopped => {
                // Stop reading, but still write the lines that have already been read.
                is_stopped = true;
                events.close();
                continue;
            }
            event = events.recv() => event,
            () = paused, if output.is_waiting() && !has_only_files => {
                let (file, line) = (&output.file, output.lines + 1);
                report::warn(format!("{file}the input paused, so line {line} is a record \
                 by itself"));
                match output.release().await {
                    Ok(()) => continue,
                    Err(error) => break Err(error),
                }
            }
        };
        let sent = match event {
            Some(Event::Line(line)) => {
                if output.lines == 0 {
                    progress.suspend(|| advise(&output.file, &line, is_by_line));
                }
                if !has_only_files && !has_bytes && !lines::is_utf8(&line) {
                    has_bytes = true;
                    let (file, line) = (&output.file, output.lines + 1);
                    let text = format!("{file}line {line} is not UTF-8, and is sent as it is");
                    report::warn(with_help(text, "convert text with --encoding"));
                }
                output.push(&line).await
            }
            Some(Event::Opened(name)) => output.begin(name).await,
            Some(Event::Failed(error)) => output.release().await.and(Err(error)),
            None if is_stopped && !args.files.is_empty() => {
                let (file, lines) = (&output.file, output.lines);
                Err(CommandError::Refused(format!(
                    "{file}stopped after line {lines}"
                )))
            }
            None => break output.finish().await,
        };
        if sent.is_err() {
            break sent;
        }
    };
    // Flush even after an error, so that the earlier lines' records are written.
    output.flush().await?;
    ended
}

fn advise(file: &str, first_line: &[u8], is_by_line: bool) {
    if let Some(doubt) = lines::doubt_about(first_line) {
        report::warn(format!("{file}{doubt}"));
    } else if !is_by_line && lines::is_table(first_line) {
        let text = format!("{file}the lines of this table are sent as they are");
        let note = with_help(
            text,
            "for named and typed columns, use streamgauge import with a new topic",
        );
        report::report(&Message::new(Severity::Note, note));
    }
}

fn acks(text: &str) -> Result<Acks, String> {
    match text {
        "0" => Ok(Acks::None),
        "1" => Ok(Acks::Leader),
        "all" | "-1" => Ok(Acks::All),
        _ => Err("must be 0, 1 or all".to_owned()),
    }
}

fn compression(text: &str) -> Result<Compression, String> {
    Compression::ALL
        .into_iter()
        .find(|codec| codec.name() == text)
        .ok_or_else(|| "must be none, gzip, snappy, lz4 or zstd".to_owned())
}
