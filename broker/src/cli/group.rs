//! `group list|describe|reset-offsets|delete`.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use streamgauge_client::admin::DescribedGroup;
use streamgauge_client::{Client, Consumer, ConsumerOptions, TopicPartition};
use streamgauge_common::message::not_found_or;
use streamgauge_protocol::error::ErrorCode;

use super::ConnectArgs;
use super::ask::{AnswerArgs, print_rows};
use super::error::CommandError;
use super::reset_offsets::{self, ResetArgs};
use super::terminal::{print, printable, table};
use super::topic::row;

#[derive(Debug, Subcommand)]
pub(super) enum GroupCommand {
    /// List all consumer groups and share groups.
    List(AnswerArgs),
    /// Show the members, offsets and lag of a group.
    Describe(GroupArgs),
    /// Set the committed offsets, or a share group's start offsets, while the group has no members.
    ResetOffsets(ResetArgs),
    /// Delete a group that has no members, and its offsets.
    Delete(GroupArgs),
}

#[derive(Debug, Args)]
pub(super) struct GroupArgs {
    /// The id of the group.
    group: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(command: GroupCommand) -> Result<(), CommandError> {
    match command {
        GroupCommand::List(args) => list(&args).await,
        GroupCommand::Describe(args) => describe(&args).await,
        GroupCommand::ResetOffsets(args) => reset_offsets::run(&args).await,
        GroupCommand::Delete(args) => delete(&args).await,
    }
}

async fn delete(args: &GroupArgs) -> Result<(), CommandError> {
    let (mut client, group) = (
        args.connect.connect_briefly().await?,
        printable(&args.group),
    );
    let refuse = |reason| Err(CommandError::Refused(format!("group {group} {reason}")));
    match client.delete_group(&args.group).await {
        Ok(()) => {
            eprintln!("{group}: its offsets are deleted, so its next members start as a new group");
            print(&format!("deleted group {group}\n"))
        }
        Err(error) => match error.code() {
            Some(ErrorCode::NonEmptyGroup) => refuse("has members; help: stop its consumers first"),
            Some(ErrorCode::GroupIdNotFound) => Err(unknown(&mut client, &args.group).await),
            _ => Err(error.into()),
        },
    }
}

async fn unknown(client: &mut Client, name: &str) -> CommandError {
    let known = client.list_groups().await.unwrap_or_default();
    let known = Vec::from_iter(known.into_iter().map(|it| it.group));
    CommandError::Refused(not_found_or(
        "group",
        name,
        &known,
        "run `streamgauge group list`",
    ))
}

async fn list(args: &AnswerArgs) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
    let mut rows = vec![row(["GROUP", "STATE", "PROTOCOL TYPE"])];
    for group in client.list_groups().await? {
        rows.push(vec![group.group, group.state, group.protocol_type]);
    }
    print_rows(args.format, &rows)
}

async fn describe(args: &GroupArgs) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
    if let Some(group) = client.describe_share_group(&args.group).await? {
        return describe_share_group(client, &group).await;
    }
    let group = match client.describe_group(&args.group).await {
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {
            return Err(unknown(&mut client, &args.group).await);
        }
        described => described?,
    };
    let committed = client.committed_offsets(&args.group).await?;
    if group.state == "Dead" && committed.is_empty() {
        return Err(unknown(&mut client, &args.group).await);
    }
    let mut text = heading(&group);
    let mut consumer = Consumer::new(client, ConsumerOptions::default());
    let mut rows = vec![row([
        "TOPIC",
        "PARTITION",
        "COMMITTED",
        "END",
        "LAG",
        "MEMBER",
    ])];
    let mut partitions: Vec<_> = committed
        .iter()
        .map(|(partition, _)| partition.clone())
        .collect();
    partitions.extend(group.members.iter().flat_map(|m| m.partitions.clone()));
    partitions.sort();
    partitions.dedup();
    for partition in partitions {
        let offset = committed.iter().find(|(known, _)| *known == partition);
        // A deleted topic has no end offset.
        let end = consumer.end_offset(&partition).await.ok();
        let lag = offset
            .zip(end)
            .map(|((_, offset), end)| (end - offset).max(0));
        let member = group
            .members
            .iter()
            .find(|member| member.partitions.contains(&partition));
        rows.push(vec![
            partition.topic,
            partition.partition.to_string(),
            shown(offset.map(|(_, offset)| *offset)),
            shown(end),
            shown(lag),
            member.map_or("-".to_owned(), |member| {
                format!("{} {}", member.member_id, member.host)
            }),
        ]);
    }
    text.push_str(&table(&rows));
    print(&text)
}

/// Prints a share group. The members get their own table, since a partition can have many.
async fn describe_share_group(
    mut client: Client,
    group: &DescribedGroup,
) -> Result<(), CommandError> {
    let mut offsets = client.share_offsets(&group.group).await?;
    let mut readers = BTreeMap::<&TopicPartition, usize>::new();
    let mut members = vec![row(["MEMBER", "CLIENT", "HOST", "PARTITIONS"])];
    for member in &group.members {
        for partition in &member.partitions {
            offsets.entry(partition.clone()).or_default();
            *readers.entry(partition).or_default() += 1;
        }
        members.push(vec![
            member.member_id.clone(),
            member.client_id.clone(),
            member.host.clone(),
            member.partitions.len().to_string(),
        ]);
    }
    let mut consumer = Consumer::new(client, ConsumerOptions::default());
    let mut rows = vec![row([
        "TOPIC",
        "PARTITION",
        "START",
        "END",
        "LAG",
        "MEMBERS",
    ])];
    for (partition, offset) in &offsets {
        let end = consumer.end_offset(partition).await.ok();
        rows.push(vec![
            partition.topic.clone(),
            partition.partition.to_string(),
            shown(offset.start_offset),
            shown(end),
            shown(offset.lag),
            readers.get(partition).copied().unwrap_or(0).to_string(),
        ]);
    }
    let mut text = format!("{}type: share\n{}", heading(group), table(&rows));
    if !group.members.is_empty() {
        text.push('\n');
        text.push_str(&table(&members));
    }
    print(&text)
}

fn heading(group: &DescribedGroup) -> String {
    let (name, state) = (printable(&group.group), &group.state);
    let mut text = format!("group: {name}\nstate: {state}\n");
    if !group.protocol.is_empty() {
        text.push_str(&format!("assignor: {}\n", printable(&group.protocol)));
    }
    text
}

fn shown(number: Option<i64>) -> String {
    number.map_or("-".to_owned(), |number| number.to_string())
}
