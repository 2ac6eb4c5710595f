//! `job pause`, `job resume`, `job delete`, and `apply --prune`. All of them are changes of topics,
//! which any Kafka admin client could make too.

use clap::Args;
use serde_json::Value;
use streamgauge_aggregator::declaration::{Dashboard, Declaration};

use super::error::CommandError;
use super::terminal::print;
use super::{ConnectArgs, ask};
use crate::client::Client;
use crate::config::{AGGREGATION, AGGREGATION_PAUSED};
use crate::monitoring::Listed;

#[derive(Debug, Args)]
pub(super) struct JobArgs {
    /// The topic that the job makes.
    topic: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn set_paused(args: &JobArgs, is_paused: bool) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
    declaration_of(&mut client, &args.topic).await?;
    let change = (
        AGGREGATION_PAUSED.to_owned(),
        is_paused.then(|| "true".to_owned()),
    );
    client
        .alter_topic_configs(&args.topic, &[change], false)
        .await?;
    print(&format!(
        "{}: {}\n",
        args.topic,
        if is_paused { "paused" } else { "resumed" }
    ))
}

pub(super) async fn delete(args: &JobArgs) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
    declaration_of(&mut client, &args.topic).await?;
    client.delete_topic(&args.topic).await?;
    print(&format!("{}: deleted\n", args.topic))
}

/// Fails if no job makes the topic.
pub(super) async fn declaration_of(
    client: &mut Client,
    topic: &str,
) -> Result<String, CommandError> {
    let mut configs = client.describe_topic_configs(topic).await?.into_iter();
    let text = configs
        .find(|config| config.name == AGGREGATION)
        .and_then(|config| config.value);
    text.filter(|text| !text.trim().is_empty())
        .ok_or_else(|| CommandError::Refused(format!("no job makes topic '{topic}'")))
}

/// Deletes the derived topics and the dashboards that are not among those given.
pub(super) async fn prune(
    client: &mut Client,
    jobs: &[Declaration],
    dashboards: &[Dashboard],
    dry_run: bool,
) -> Result<(), CommandError> {
    let mut topics = names(client, "/api/jobs", "topic").await?;
    topics.retain(|topic| jobs.iter().all(|job| job.topic != *topic));
    let mut names = names(client, "/api/dashboards", "name").await?;
    names.retain(|name| dashboards.iter().all(|dashboard| dashboard.name != *name));
    for job in jobs {
        if let Some(source) = job.sources().find(|source| topics.contains(&source.topic)) {
            let reason = format!(
                "nothing is pruned: '{}' reads '{}', which the files do not declare",
                job.topic, source.topic
            );
            return Err(CommandError::Refused(reason));
        }
    }
    let dry = if dry_run { " (dry run)" } else { "" };
    for topic in topics {
        if !dry_run {
            client.delete_topic(&topic).await?;
        }
        print(&format!("{topic}: deleted{dry}\n"))?;
    }
    for name in names {
        if !dry_run {
            ask::call_with(
                client,
                "DELETE",
                &format!("/api/dashboards/{}", ask::encoded(&name)),
                None,
            )
            .await?;
        }
        print(&format!("dashboard {name}: deleted{dry}\n"))?;
    }
    Ok(())
}

async fn names(client: &mut Client, list: &str, member: &str) -> Result<Vec<String>, CommandError> {
    let listed: Listed<Value> = ask::parse(&ask::call_with(client, "GET", list, None).await?)?;
    Ok(listed
        .items
        .iter()
        .filter_map(|item| Some(item[member].as_str()?.to_owned()))
        .collect())
}
