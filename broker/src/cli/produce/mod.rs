//! `produce TOPIC [FILE…]`: writes a record for each line of the files, or of stdin.
//!
//! Lines that are available are sent together. Nothing waits for more lines, so one can also type
//! them.

mod input;
mod lines;

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use streamgauge_client::{Acks, Producer, ProducerOptions, ProducerRecord};
use streamgauge_protocol::batch::Header;
use streamgauge_protocol::compression::Compression;

use super::ConnectArgs;
use super::error::CommandError;
use super::record_line::{ParsedRecord, parse_json, parse_plain};
use super::terminal::{printable, stop_signal};
use input::Event;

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
    #[arg(long, value_parser = humantime::parse_duration, default_value = "30s")]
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
    let progress = input::check(&args.files)?;
    let produced = produce(args, &progress).await;
    progress.finish_and_clear();
    produced
}

async fn produce(args: &ProduceArgs, progress: &ProgressBar) -> Result<(), CommandError> {
    // Nobody types into a regular file, so its lines can wait for a full batch.
    let has_only_files = progress.length().is_some();
    let client = args.connect.connect_with(|options| {
        options.operation_timeout = args.timeout;
        options.allow_auto_create_topics = true;
    });
    let client = client.await?;
    let options = ProducerOptions {
        acks: args.acks,
        compression: args.compression,
        delivery_timeout: args.timeout,
        ..ProducerOptions::default()
    };
    let mut producer = Producer::new(client, options);
    let mut events = input::read(args.files.clone(), progress.clone());
    let mut stopped = std::pin::pin!(stop_signal());
    // The beginning of messages about the current input, which is empty for stdin.
    let mut file = String::new();
    let mut number = 0u64;
    let ended = loop {
        if events.is_empty() && !has_only_files {
            producer.flush().await?;
        }
        let event = tokio::select! {
            biased;
            _ = &mut stopped => {
                if !file.is_empty() {
                    progress.suspend(|| eprintln!("{file}stopped after line {number}"));
                }
                break Ok(());
            }
            event = events.recv() => event,
        };
        let line = match event {
            Some(Event::Line(line)) => line,
            Some(Event::Opened(name)) => {
                file = name.map_or(String::new(), |name| format!("{}: ", printable(&name)));
                number = 0;
                continue;
            }
            Some(Event::Failed(error)) => break Err(error),
            None => break Ok(()),
        };
        number += 1;
        if number == 1
            && let Some(doubt) = lines::doubt_about(&line)
        {
            progress.suspend(|| eprintln!("{file}warning: {doubt}"));
        }
        match send(&mut producer, args, &line).await {
            Ok(()) => {}
            Err(CommandError::Refused(reason)) => {
                break Err(CommandError::Refused(format!(
                    "{file}line {number} {reason}"
                )));
            }
            Err(error) => break Err(error),
        }
    };
    // After an error too, the records of the earlier lines are written.
    producer.flush().await?;
    ended
}

async fn send(
    producer: &mut Producer,
    args: &ProduceArgs,
    line: &[u8],
) -> Result<(), CommandError> {
    let parsed: ParsedRecord = match args.format {
        Format::Plain => parse_plain(line, args.key_separator.as_deref().map(str::as_bytes)),
        Format::Json => parse_json(line),
    }
    .map_err(CommandError::Refused)?;
    let headers: Vec<Header<'_>> = parsed
        .headers
        .iter()
        .map(|(key, value)| Header {
            key,
            value: value.as_deref(),
        })
        .collect();
    let record = ProducerRecord {
        topic: &args.topic,
        partition: args.partition.or(parsed.partition),
        timestamp: parsed.timestamp.unwrap_or_else(now_ms),
        key: parsed.key.as_deref(),
        value: parsed.value.as_deref(),
        headers: &headers,
    };
    Ok(producer.send(&record).await?)
}

pub(super) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    })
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
