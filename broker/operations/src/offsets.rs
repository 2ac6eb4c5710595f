//! Resets the committed offsets of a consumer group, or the start offsets of a share group.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use streamgauge_client::{
    Client, ClientError, Consumer, ConsumerOptions, StartOffset, TopicPartition,
};
use streamgauge_physical_plan::plan::read_timestamp;
use streamgauge_protocol::error::ErrorCode;

use crate::error::OperationError;

#[derive(Debug)]
pub struct Reset<'r> {
    pub group: &'r str,
    /// The target position. An offset outside the log is clamped to the log's range.
    pub to: StartOffset,
    /// If empty, all partitions for which the group has offsets are reset.
    pub topics: &'r [String],
    /// If set, only this partition of `topics` is reset.
    pub partition: Option<i32>,
    pub dry_run: bool,
}

/// The old and the new offset of a partition.
#[derive(Debug, Serialize)]
pub struct Moved {
    pub topic: String,
    pub partition: i32,
    pub committed: Option<i64>,
    pub new: i64,
}

enum GroupType {
    Consumer,
    Share,
}

impl GroupType {
    async fn has_members(&self, client: &mut Client, group: &str) -> Result<bool, ClientError> {
        let described = match self {
            GroupType::Share => client.describe_share_group(group).await?,
            GroupType::Consumer => match client.describe_group(group).await {
                Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => None,
                described => Some(described?),
            },
        };
        Ok(described.is_some_and(|it| !it.members.is_empty()))
    }
}

impl Reset<'_> {
    /// Resets a group of either type. A group that does not exist becomes a consumer group.
    pub async fn run(&self, mut client: Client) -> Result<Vec<Moved>, OperationError> {
        if client.describe_share_group(self.group).await?.is_some() {
            return self.run_for_share_group(client).await;
        }
        let committed = client.committed_offsets(self.group).await?.into_iter();
        let committed = committed.map(|(id, offset)| (id, Some(offset))).collect();
        self.apply(client, GroupType::Consumer, committed).await
    }

    /// Resets a share group's start offsets. A group that does not exist becomes a share group.
    pub async fn run_for_share_group(
        &self,
        mut client: Client,
    ) -> Result<Vec<Moved>, OperationError> {
        let starts = client.share_offsets(self.group).await?.into_iter();
        let starts = starts.map(|(id, it)| (id, it.start_offset)).collect();
        self.apply(client, GroupType::Share, starts).await
    }

    async fn apply(
        &self,
        mut client: Client,
        group_type: GroupType,
        committed: BTreeMap<TopicPartition, Option<i64>>,
    ) -> Result<Vec<Moved>, OperationError> {
        let group = self.group;
        let mut partitions = self.named_partitions(&mut client).await?;
        if self.topics.is_empty() {
            partitions.extend(committed.keys().cloned());
        }
        if partitions.is_empty() {
            return Err(OperationError::Refused(format!(
                "group {group} has no committed offsets; help: name the topics to reset (--topic \
                 on the command line)"
            )));
        }
        let (mut consumer, mut offsets) = (
            Consumer::new(client, ConsumerOptions::default()),
            Vec::new(),
        );
        for partition in partitions {
            let mut offset = consumer.offset_of(&partition, self.to).await?;
            if let StartOffset::At(_) = self.to {
                offset = offset.max(
                    consumer
                        .offset_of(&partition, StartOffset::Earliest)
                        .await?,
                );
                offset = offset.min(consumer.end_offset(&partition).await?);
            }
            offsets.push((partition, offset));
        }
        let has_members = || {
            OperationError::Refused(format!(
                "group {group} has members; help: stop its consumers first"
            ))
        };
        if self.dry_run {
            if group_type.has_members(consumer.client(), group).await? {
                return Err(has_members());
            }
        } else {
            let set = match group_type {
                GroupType::Consumer => consumer.client().set_offsets(group, &offsets).await,
                GroupType::Share => consumer.client().set_share_offsets(group, &offsets).await,
            };
            set.map_err(|error| match error.code() {
                Some(ErrorCode::UnknownMemberId | ErrorCode::NonEmptyGroup) => has_members(),
                _ => error.into(),
            })?;
        }
        let moves = offsets.into_iter().map(|(id, new)| Moved {
            committed: committed.get(&id).copied().flatten(),
            topic: id.topic,
            partition: id.partition,
            new,
        });
        Ok(moves.collect())
    }

    async fn named_partitions(
        &self,
        client: &mut Client,
    ) -> Result<BTreeSet<TopicPartition>, OperationError> {
        let mut partitions = BTreeSet::new();
        for topic in self.topics {
            let all = client.describe_topic(topic).await?.partitions;
            if let Some(index) = self.partition.filter(|index| !all.contains_key(index)) {
                let last = all.len().saturating_sub(1);
                let reason = format!(
                    "topic {topic} has no partition {index}; help: its partitions are 0 to {last}"
                );
                return Err(OperationError::Refused(reason));
            }
            let wanted = all
                .into_keys()
                .filter(|it| self.partition.is_none_or(|only| only == *it));
            partitions.extend(wanted.map(|index| TopicPartition::new(topic, index)));
        }
        Ok(partitions)
    }
}

pub fn position(text: &str) -> Result<StartOffset, &'static str> {
    let position = match (text, text.parse::<i64>()) {
        ("earliest", _) => Some(StartOffset::Earliest),
        ("latest", _) => Some(StartOffset::Latest),
        (_, Ok(offset)) => (offset >= 0).then_some(StartOffset::At(offset)),
        _ => read_timestamp(text).map(StartOffset::Time),
    };
    position.ok_or("must be earliest, latest, an offset, or a time such as 2026-03-02T10:00:00Z")
}
