//! `group reset-offsets`.

use std::collections::BTreeMap;

use clap::Args;
use streamgauge_aggregator::plan::read_timestamp;
use streamgauge_client::{Client, Consumer, ConsumerOptions, StartOffset, TopicPartition};
use streamgauge_protocol::error::ErrorCode;

use super::ConnectArgs;
use super::error::CommandError;
use super::terminal::{print, printable, table};
use super::topic::row;

#[derive(Debug, Args)]
pub(super) struct ResetArgs {
    /// The id of the consumer group.
    group: String,
    /// The new position: earliest, latest, an offset, or a time such as 2026-03-02T10:00:00Z. An
    /// offset outside of the log becomes its nearer end.
    #[arg(long, value_parser = position)]
    to: StartOffset,
    /// A topic to reset; may be repeated. Default: all partitions with committed offsets.
    #[arg(long = "topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Reset only this partition of the topics.
    #[arg(long, requires = "topics")]
    partition: Option<i32>,
    /// Show the new offsets without committing them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(args: &ResetArgs) -> Result<(), CommandError> {
    let (mut client, group) = (
        args.connect.connect_briefly().await?,
        printable(&args.group),
    );
    let committed = BTreeMap::from_iter(client.committed_offsets(&args.group).await?);
    let mut partitions = named_partitions(&mut client, args).await?;
    if args.topics.is_empty() {
        partitions.extend(committed.keys().cloned());
    }
    if partitions.is_empty() {
        let reason =
            format!("group {group} has no committed offsets; name its topics with --topic");
        return Err(CommandError::Refused(reason));
    }
    let mut consumer = Consumer::new(
        args.connect.connect_briefly().await?,
        ConsumerOptions::default(),
    );
    let (mut offsets, mut rows) = (
        Vec::new(),
        vec![row(["TOPIC", "PARTITION", "COMMITTED", "NEW"])],
    );
    for partition in partitions {
        let mut offset = consumer.offset_of(&partition, args.to).await?;
        if let StartOffset::At(_) = args.to {
            offset = offset.max(
                consumer
                    .offset_of(&partition, StartOffset::Earliest)
                    .await?,
            );
            offset = offset.min(consumer.end_offset(&partition).await?);
        }
        let old = committed
            .get(&partition)
            .map_or("-".to_owned(), i64::to_string);
        rows.push(vec![
            partition.topic.clone(),
            partition.partition.to_string(),
            old,
            offset.to_string(),
        ]);
        offsets.push((partition, offset));
    }
    if args.dry_run {
        return print(&(table(&rows) + "dry run: nothing was changed\n"));
    }
    match client.set_offsets(&args.group, &offsets).await {
        Ok(()) => print(&table(&rows)),
        Err(error) if error.code() == Some(ErrorCode::UnknownMemberId) => {
            Err(CommandError::Refused(format!(
                "group {group} has members; stop its consumers first"
            )))
        }
        Err(error) => Err(error.into()),
    }
}

/// The partitions that `--topic` and `--partition` name, in order.
async fn named_partitions(
    client: &mut Client,
    args: &ResetArgs,
) -> Result<Vec<TopicPartition>, CommandError> {
    let mut partitions = Vec::new();
    for topic in &args.topics {
        let all = client.describe_topic(topic).await?.partitions;
        if let Some(index) = args.partition.filter(|index| !all.contains_key(index)) {
            let reason = format!("topic {topic} has no partition {index}, only {}", all.len());
            return Err(CommandError::Refused(reason));
        }
        let wanted = all
            .into_keys()
            .filter(|it| args.partition.is_none_or(|only| only == *it));
        partitions.extend(wanted.map(|index| TopicPartition::new(topic, index)));
    }
    partitions.sort();
    partitions.dedup();
    Ok(partitions)
}

fn position(text: &str) -> Result<StartOffset, &'static str> {
    let position = match (text, text.parse::<i64>()) {
        ("earliest", _) => Some(StartOffset::Earliest),
        ("latest", _) => Some(StartOffset::Latest),
        (_, Ok(offset)) => (offset >= 0).then_some(StartOffset::At(offset)),
        _ => read_timestamp(text).map(StartOffset::Time),
    };
    position.ok_or("must be earliest, latest, an offset, or a time such as 2026-03-02T10:00:00Z")
}
