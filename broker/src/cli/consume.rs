//! `consume TOPIC`: prints a line for each record, as a standalone consumer or a group member.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use streamgauge_client::consumer::ReadFailure;
use streamgauge_client::{
    ClientError, ConsumedRecord, Consumer, ConsumerOptions, GroupConsumer, GroupOptions,
    StartOffset, TopicPartition,
};
use streamgauge_formats::decode::Schemas;
use tokio::time::Instant;

use super::decoding::decode;
use super::error::CommandError;
use super::produce::Format;
use super::record_line::{write_json, write_plain};
use super::terminal::stop_signal;
use super::{ConnectArgs, report};

const POLL_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long a consumer keeps retrying if brokers do not respond.
const OPERATION_TIME_MAX: Duration = Duration::from_secs(60);
/// How long a read failure must last before a warning is printed.
const WARNING_DELAY: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub(super) struct ConsumeArgs {
    /// The topic to consume.
    topic: String,
    /// The output format.
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    /// Decode Avro, Protobuf and JSON Schema values with the schema registry, and print them as
    /// JSON.
    #[arg(long)]
    decode: bool,
    /// Print the key and this separator before each value.
    #[arg(long, value_name = "TEXT")]
    key_separator: Option<String>,
    /// Consume as a member of this consumer group, starting at its committed offsets.
    #[arg(short, long)]
    group: Option<String>,
    /// Start at the earliest offset; with --group, only in partitions without a committed offset.
    /// Default: consume only new records.
    #[arg(long, conflicts_with = "offset")]
    from_beginning: bool,
    /// Consume only this partition.
    #[arg(long, conflicts_with = "group", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// The start position: an offset, earliest or latest.
    #[arg(long, requires = "partition", value_parser = start_offset)]
    offset: Option<StartOffset>,
    /// Exit after this many records.
    #[arg(short = 'n', long, value_parser = clap::value_parser!(u64).range(1..))]
    max_messages: Option<u64>,
    /// Exit if no record arrives for this long, such as 10s. With --max-messages, or while a
    /// partition cannot be read, this is an error.
    #[arg(long, value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The consumer that the records come from.
enum Source {
    Alone(Consumer),
    Member(GroupConsumer),
}

pub(super) async fn run(args: &ConsumeArgs) -> Result<(), CommandError> {
    let client = args.connect.connect(OPERATION_TIME_MAX).await?;
    let start = match (args.offset, args.from_beginning) {
        (Some(offset), _) => offset,
        (None, true) => StartOffset::Earliest,
        (None, false) => StartOffset::Latest,
    };
    let mut source = match &args.group {
        Some(group) => {
            let options = GroupOptions::new(group, vec![args.topic.clone()], start);
            Source::Member(GroupConsumer::new(client, options))
        }
        None => {
            let options = ConsumerOptions {
                reset: Some(start).filter(|start| !matches!(start, StartOffset::At(_))),
                ..ConsumerOptions::default()
            };
            let mut client = client;
            // Report a missing topic or partition at once.
            let topic = client.describe_topic(&args.topic).await?;
            if let Some(partition) = args.partition
                && !topic.partitions.contains_key(&partition)
            {
                let last = topic.partitions.len().saturating_sub(1);
                return Err(CommandError::Refused(format!(
                    "topic {} has no partition {partition}; help: its partitions are 0 to {last}",
                    args.topic
                )));
            }
            let mut consumer = Consumer::new(client, options);
            match args.partition {
                Some(partition) => {
                    let partition = TopicPartition::new(&args.topic, partition);
                    consumer.assign(partition, start).await?;
                }
                None => consumer.assign_topic(&args.topic, start).await?,
            }
            Source::Alone(consumer)
        }
    };
    let printed = print_records(args, &mut source).await;
    if let Source::Member(member) = source {
        let closed = member.close().await;
        printed?;
        closed?;
        return Ok(());
    }
    printed
}

async fn print_records(args: &ConsumeArgs, source: &mut Source) -> Result<(), CommandError> {
    let mut left = args.max_messages.unwrap_or(u64::MAX);
    let mut last_record_at = Instant::now();
    let mut stopped = std::pin::pin!(stop_signal());
    let mut out = Vec::new();
    let schemas = Schemas::default();
    let mut reported = BTreeSet::new();
    while left > 0 {
        let idle = last_record_at.elapsed();
        let wait = match args.timeout {
            Some(timeout) if idle >= timeout => {
                return ended_idle(args, left, timeout, &source.failures());
            }
            Some(timeout) => POLL_WAIT_MAX.min(timeout - idle),
            None => POLL_WAIT_MAX,
        };
        let mut records = tokio::select! {
            records = source.poll(wait) => records?,
            _ = &mut stopped => return Ok(()),
        };
        warn_of(source.failures(), &mut reported);
        if records.is_empty() {
            continue;
        }
        let wanted = usize::try_from(left)
            .unwrap_or(usize::MAX)
            .min(records.len());
        if args.decode {
            records.truncate(wanted);
            decode(&mut records, &schemas, &args.connect).await?;
        }
        out.clear();
        for record in records.iter().take(wanted) {
            match args.format {
                Format::Plain => {
                    let separator = args.key_separator.as_deref().map(str::as_bytes);
                    write_plain(&mut out, record, separator);
                }
                Format::Json => write_json(&mut out, record),
            }
        }
        let mut stdout = io::stdout().lock();
        let written = stdout.write_all(&out).and_then(|()| stdout.flush());
        drop(stdout);
        written.map_err(CommandError::output)?;
        left -= wanted as u64;
        source
            .written(records.get(..wanted).unwrap_or_default())
            .await?;
        last_record_at = Instant::now();
    }
    Ok(())
}

/// Warns once about each partition whose reads have been failing for `WARNING_DELAY`.
fn warn_of(mut failures: Vec<ReadFailure>, reported: &mut BTreeSet<TopicPartition>) {
    failures.retain(|it| it.since.elapsed() >= WARNING_DELAY);
    for failure in (failures.iter()).filter(|it| !reported.contains(&it.partition)) {
        report::warn(format!("{}; still trying", described(failure)));
    }
    *reported = failures.into_iter().map(|it| it.partition).collect();
}

fn described(failure: &ReadFailure) -> String {
    let (partition, offset) = (&failure.partition, failure.offset);
    let reason = failure.reason.strip_prefix(&format!("{partition}: "));
    let reason = reason.unwrap_or(&failure.reason);
    format!("{partition} cannot be read at offset {offset}: {reason}")
}

fn ended_idle(
    args: &ConsumeArgs,
    left: u64,
    timeout: Duration,
    failures: &[ReadFailure],
) -> Result<(), CommandError> {
    if !failures.is_empty() {
        let lines = Vec::from_iter(failures.iter().map(described));
        return Err(CommandError::Refused(lines.join("\n")));
    }
    match args.max_messages {
        None => Ok(()),
        Some(wanted) => Err(CommandError::Refused(format!(
            "received {} of {wanted} records, and then none for {}",
            wanted - left,
            humantime::format_duration(timeout)
        ))),
    }
}

impl Source {
    async fn poll(&mut self, wait: Duration) -> Result<Vec<ConsumedRecord>, ClientError> {
        match self {
            Source::Alone(consumer) => consumer.poll(wait).await,
            Source::Member(member) => member.poll(wait).await,
        }
    }

    fn failures(&self) -> Vec<ReadFailure> {
        match self {
            Source::Alone(consumer) => consumer.failures(),
            Source::Member(member) => member.failures(),
        }
    }

    /// Commits the group's offsets up to `records`, which have been written to stdout.
    async fn written(&mut self, records: &[ConsumedRecord]) -> Result<(), ClientError> {
        let Source::Member(member) = self else {
            return Ok(());
        };
        for record in records {
            member.processed(record);
        }
        member.commit().await
    }
}

fn start_offset(text: &str) -> Result<StartOffset, String> {
    match text {
        "earliest" => Ok(StartOffset::Earliest),
        "latest" => Ok(StartOffset::Latest),
        number => match number.parse() {
            Ok(offset) if offset >= 0 => Ok(StartOffset::At(offset)),
            _ => Err("must be an offset, earliest or latest".to_owned()),
        },
    }
}
