//! `topic list|create|describe|alter|delete`. `fields`, `rows` and `window` have their own files.

use std::fmt::Write;

use clap::{Args, Subcommand};
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, TopicMetadata};
use streamgauge_common::diagnostic::did_you_mean;
use streamgauge_common::message::with_help;
use streamgauge_config::remote::BACKUP;
use streamgauge_config::{TOPIC_DEFINITIONS, topic_definition};
use streamgauge_operations::dependents::Dependents;
use streamgauge_operations::topics::{StoredTopic, losses, retained_offsets};
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_protocol::error::ErrorCode;

use super::ask::{self, Format};
use super::error::CommandError;
use super::report::duration_help;
use super::terminal::{print, table};
use super::{ConnectArgs, life, notes, reassign, rows, sql, window};

#[derive(Debug, Subcommand)]
pub(super) enum TopicCommand {
    /// List the names of all topics.
    List(ListArgs),
    /// Create a topic.
    Create(CreateArgs),
    /// Show the partitions and settings of a topic.
    Describe(DescribeArgs),
    /// Change the settings of a topic or increase its partitions or replicas. A shorter retention
    /// and compaction delete records.
    Alter(AlterArgs),
    /// Delete a topic with all its records, also in the remote store, and with its job.
    Delete(DeleteArgs),
    /// Show the fields of a topic's newest records, and propose the one with their event time.
    Fields(sql::FieldsArgs),
    /// Print the current rows of a table, such as running totals or a top-N list.
    Rows(rows::RowsArgs),
    /// Print the source records from which a result was computed.
    Window(window::WindowArgs),
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Include internal topics, such as __consumer_offsets.
    #[arg(long)]
    internal: bool,
    /// The output format.
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    /// The name of the topic.
    topic: String,
    /// The number of partitions. Default: the broker's num.partitions.
    #[arg(short, long, value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// The number of replicas of each partition. Default: the broker's default.replication.factor.
    #[arg(long, value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// A topic setting, such as retention.ms=3600000. Can be repeated.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// Do nothing if the topic already exists.
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct DescribeArgs {
    /// The name of the topic.
    topic: String,
    /// Show all settings, not only the topic's overrides.
    #[arg(long)]
    all_configs: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub(super) struct AlterArgs {
    /// The name of the topic.
    topic: String,
    /// Set a topic setting. Can be repeated.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value, group = "change")]
    config: Vec<(String, String)>,
    /// Reset a topic setting to its default. Can be repeated.
    #[arg(long, value_name = "KEY", group = "change")]
    delete_config: Vec<String>,
    /// The new number of partitions.
    #[arg(short, long, value_parser = clap::value_parser!(i32).range(1..), group = "change")]
    partitions: Option<i32>,
    /// Raise the number of replicas. They are copied in the background, as is the state of the
    /// topic's job.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..), group = "change")]
    replication_factor: Option<u16>,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct DeleteArgs {
    /// The names of the topics.
    #[arg(required = true)]
    topics: Vec<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(command: TopicCommand) -> Result<(), CommandError> {
    let help = match &command {
        TopicCommand::Create(CreateArgs { config, .. })
        | TopicCommand::Alter(AlterArgs { config, .. }) => config.iter().find_map(config_help),
        _ => None,
    };
    dispatch(command)
        .await
        .map_err(|error| match (&error, help) {
            (CommandError::Client(cause), Some(help))
                if cause.code() == Some(ErrorCode::InvalidConfig) =>
            {
                CommandError::Refused(with_help(error, help))
            }
            _ => error,
        })
}

/// Suggests a fix for a config's name or duration value. Brokers reject an invalid config with
/// Kafka's error message, which has no hint.
fn config_help((name, value): &(String, String)) -> Option<String> {
    let in_ms = format!("{}.ms", name.trim_end_matches(".ms"));
    match topic_definition(&in_ms).and(duration_help(&in_ms, value)) {
        Some(help) => Some(help),
        _ if topic_definition(name).is_some() => None,
        _ => did_you_mean(name, TOPIC_DEFINITIONS.iter().map(|it| it.definition.name)),
    }
}

async fn dispatch(command: TopicCommand) -> Result<(), CommandError> {
    match command {
        TopicCommand::List(args) => list(&args).await,
        TopicCommand::Create(args) => create(args).await,
        TopicCommand::Describe(args) => describe(&args).await,
        TopicCommand::Alter(args) => alter(args).await,
        TopicCommand::Delete(args) => delete(&args).await,
        TopicCommand::Fields(args) => sql::fields(&args).await,
        TopicCommand::Rows(args) => rows::run(&args).await,
        TopicCommand::Window(args) => window::run(&args).await,
    }
}

async fn list(args: &ListArgs) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
    let topics = client.list_topics().await?.into_iter();
    let topics = topics.filter(|topic| args.internal || !topic.is_internal);
    if args.format == Format::Text {
        return print(&String::from_iter(topics.map(|topic| topic.name + "\n")));
    }
    let objects =
        topics.map(|it| serde_json::json!({ "name": it.name, "partitions": it.partitions.len() }));
    print(&format!("{}\n", serde_json::Value::from_iter(objects)))
}

async fn create(args: CreateArgs) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
    let topic = NewTopic {
        name: args.topic,
        partitions: args.partitions,
        replication_factor: args.replication_factor,
        configs: args.config,
    };
    match client.create_topic(&topic, false).await {
        Err(error)
            if args.if_not_exists
                && error.code()
                    == Some(streamgauge_protocol::error::ErrorCode::TopicAlreadyExists) =>
        {
            eprintln!("topic {} exists", topic.name);
            Ok(())
        }
        result => {
            result?;
            eprintln!("created topic {}", topic.name);
            notes::tell(&mut client, &topic.name).await;
            Ok(())
        }
    }
}

/// Describes up to what time the topic and the cluster are backed up. `None` if the cluster has no
/// remote store, or the request fails.
async fn saved_times(client: &mut Client, topic: &str) -> Option<String> {
    let target = format!("/api/topics/{}", ask::encoded(topic));
    let answer = ask::call_with(client, "GET", &target, None).await.ok()?;
    let answer: serde_json::Value = ask::parse(&answer).ok()?;
    let backup = answer.get("backup")?;
    let time = |name: &str| match backup[name].as_i64() {
        Some(time_ms) => format!("up to {}", timestamp_text(time_ms)),
        None => "not yet".to_owned(),
    };
    let own = if backup["is_enabled"] == true {
        time("saved_ms")
    } else {
        "no".to_owned()
    };
    Some(format!(
        "saved: {own}\ncluster saved: {}\n",
        time("cluster_saved_ms")
    ))
}

async fn describe(args: &DescribeArgs) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
    let topic = client.describe_topic(&args.topic).await?;
    let configs = client.describe_topic_configs(&args.topic).await?;
    let mut text = format!(
        "topic: {}\npartitions: {}\n",
        topic.name,
        topic.partitions.len()
    );
    // Skip the backup status on Apache Kafka, which has neither this config nor that request.
    if configs.iter().any(|it| it.name == BACKUP) {
        text.extend(saved_times(&mut client, &topic.name).await);
    }
    let mut shown: Vec<_> = configs
        .iter()
        .filter(|config| args.all_configs || config.is_own)
        .collect();
    shown.sort_by(|a, b| a.name.cmp(&b.name));
    if !shown.is_empty() {
        text.push_str("configs:\n");
    }
    for config in shown {
        let value = config.value.as_deref().unwrap_or_default();
        if value.contains('\n') {
            let indented = value.trim_end().replace('\n', "\n    ");
            let _ = writeln!(text, "  {}: |\n    {indented}", config.name);
        } else {
            let _ = writeln!(text, "  {}: {value}", config.name);
        }
    }
    let mut rows = vec![row(["PARTITION", "LEADER", "REPLICAS", "IN SYNC"])];
    for (id, partition) in &topic.partitions {
        let ids = |ids: &[i32]| {
            let ids: Vec<String> = ids.iter().map(i32::to_string).collect();
            ids.join(",")
        };
        let leader = match partition.leader {
            -1 => "none".to_owned(),
            leader => leader.to_string(),
        };
        rows.push(vec![
            id.to_string(),
            leader,
            ids(&partition.replicas),
            ids(&partition.in_sync),
        ]);
    }
    text.push_str(&table(&rows));
    print(&text)?;
    notes::tell_of(&mut client, &topic, &configs).await?;
    Ok(())
}

async fn alter(args: AlterArgs) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
    let set = args
        .config
        .into_iter()
        .map(|(key, value)| (key, Some(value)));
    let unset = args.delete_config.into_iter().map(|key| (key, None));
    let changes: Vec<_> = set.chain(unset).collect();
    if !changes.is_empty() {
        let before = StoredTopic::find(&mut client, &args.topic).await;
        client
            .alter_topic_configs(&args.topic, &changes, false)
            .await?;
        let after = StoredTopic::find(&mut client, &args.topic).await;
        if let (Ok(Some(before)), Ok(Some(mut after))) = (before, after) {
            // Overlay the new values, since the broker that responded may not have them yet.
            after.in_force.extend(
                changes
                    .into_iter()
                    .filter_map(|(name, value)| Some((name, value?))),
            );
            life::print_notes(&args.topic, &losses(&before.in_force, &after.in_force));
        }
    }
    if let Some(partitions) = args.partitions {
        let present = client
            .partitions_of(&args.topic)
            .await
            .map_or(0, |it| it.len());
        if usize::try_from(partitions).is_ok_and(|it| it < present) {
            return Err(CommandError::Refused(with_help(
                format!(
                    "topic {} has {present} partitions, and none can be removed",
                    args.topic
                ),
                format!("create a new topic with --partitions {partitions}"),
            )));
        }
        client.create_partitions(&args.topic, partitions).await?;
    }
    if let Some(factor) = args.replication_factor {
        let count = reassign::raise(&mut client, &args.topic, factor.into()).await?;
        eprintln!("partitions that get more replicas: {count}");
    }
    eprintln!("altered topic {}", args.topic);
    notes::tell(&mut client, &args.topic).await;
    Ok(())
}

async fn delete(args: &DeleteArgs) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
    for topic in &args.topics {
        let records = records_text(&mut client, topic).await;
        let stored = StoredTopic::find(&mut client, topic).await.ok().flatten();
        let job = match stored.is_some_and(|it| it.job().is_some()) {
            true => ", its job and that job's state",
            false => "",
        };
        // Look up the dependent jobs. An error is ignored, since Apache Kafka has no jobs.
        let dependents = Dependents::of(&mut client, topic).await;
        client.delete_topic(topic).await?;
        eprintln!("deleted topic {topic} with {records}{job}");
        life::print_notes(
            topic,
            &dependents.map(|it| it.on_stop()).unwrap_or_default(),
        );
    }
    Ok(())
}

/// Describes a topic's records for a message, with an upper bound on their count if available.
pub(super) async fn records_text(client: &mut Client, topic: &str) -> String {
    let has_leaders = |it: TopicMetadata| it.partitions.values().all(|it| it.leader >= 0);
    // Skip the count if a partition has no leader, since it would block until an election.
    let count = match client.describe_topic(topic).await.is_ok_and(has_leaders) {
        true => retained_offsets(client, topic).await.ok(),
        false => None,
    };
    match count {
        Some(0) => "no records".to_owned(),
        Some(count) => format!("its records ({count} at most)"),
        None => "its records".to_owned(),
    }
}

pub(super) fn row<const N: usize>(cells: [&str; N]) -> Vec<String> {
    cells.map(str::to_owned).to_vec()
}

/// Splits `key=value`; the value may contain further equals signs.
pub(super) fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("must be written key=value".to_owned()),
    }
}
