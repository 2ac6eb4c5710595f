//! Describes share groups (KIP-932), and sets their start offsets.

use std::collections::BTreeMap;

use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use streamgauge_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use streamgauge_protocol::messages::{
    AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest, GroupId,
    ShareGroupDescribeRequest,
};

use super::TopicPartition;
use super::admin::{DescribedGroup, GroupMember};
use super::cluster::{ANY_VERSION, Client, name_of, text};
use super::error::{ClientError, check};
use super::retry::retrying;

/// A share group's progress in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareOffset {
    /// The offset of the first unfinished record. `None` before the group's first fetch.
    pub start_offset: Option<i64>,
    /// The number of unfinished records. `None` if it is unknown, as before Kafka 4.2.
    pub lag: Option<i64>,
}

impl Client {
    /// Describes a share group. Returns `None` if the group does not exist or has another type.
    pub async fn describe_share_group(
        &mut self,
        group: &str,
    ) -> Result<Option<DescribedGroup>, ClientError> {
        Ok(retrying!(self.retry(), self.ask_share_group(group).await))
    }

    async fn ask_share_group(
        &mut self,
        group: &str,
    ) -> Result<Option<DescribedGroup>, ClientError> {
        let coordinator = self.find_group_coordinator(group).await?;
        let request =
            ShareGroupDescribeRequest::default().with_group_ids(vec![GroupId(text(group))]);
        let response = match self.call_broker(coordinator, &request, ANY_VERSION).await {
            Err(ClientError::Unsupported { .. }) => return Ok(None),
            other => other?,
        };
        let other_kind = [
            ErrorCode::GroupIdNotFound,
            ErrorCode::InvalidGroupId,
            ErrorCode::UnsupportedVersion,
        ];
        let other_kind = other_kind.map(|it| it.code());
        let mut groups = response.groups.into_iter();
        let Some(described) = groups.find(|it| !other_kind.contains(&it.error_code)) else {
            return Ok(None);
        };
        check_group(group, described.error_code, described.error_message)?;
        let members = described.members.iter().map(|member| {
            let partitions = member.assignment.topic_partitions.iter().flat_map(|topic| {
                let indexes = topic.partitions.iter();
                indexes.map(|index| TopicPartition::new(&topic.topic_name, *index))
            });
            GroupMember {
                member_id: member.member_id.to_string(),
                client_id: member.client_id.to_string(),
                host: member.client_host.to_string(),
                partitions: partitions.collect(),
            }
        });
        Ok(Some(DescribedGroup {
            group: group.to_owned(),
            state: described.group_state.to_string(),
            protocol: described.assignor_name.to_string(),
            members: members.collect(),
        }))
    }

    /// Returns a share group's offsets in all partitions where it has state, even without members.
    pub async fn share_offsets(
        &mut self,
        group: &str,
    ) -> Result<BTreeMap<TopicPartition, ShareOffset>, ClientError> {
        Ok(retrying!(self.retry(), self.ask_share_offsets(group).await))
    }

    async fn ask_share_offsets(
        &mut self,
        group: &str,
    ) -> Result<BTreeMap<TopicPartition, ShareOffset>, ClientError> {
        let coordinator = self.find_group_coordinator(group).await?;
        let asked = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(None);
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![asked]);
        let response = self.call_broker(coordinator, &request, ANY_VERSION).await?;
        let Some(described) = response.groups.into_iter().next() else {
            return Err(ClientError::Invalid {
                what: format!("share group {group}"),
                reason: "the response does not name it".to_owned(),
            });
        };
        check_group(group, described.error_code, described.error_message)?;
        let (known, mut offsets) = (
            |number: i64| (number >= 0).then_some(number),
            BTreeMap::new(),
        );
        for topic in described.topics {
            for partition in topic.partitions {
                let id = TopicPartition::new(&topic.topic_name, partition.partition_index);
                let what = format!("{group}, {id}");
                check_group(&what, partition.error_code, partition.error_message)?;
                let (start_offset, lag) = (known(partition.start_offset), known(partition.lag));
                offsets.insert(id, ShareOffset { start_offset, lag });
            }
        }
        Ok(offsets)
    }

    /// Sets the start offsets of an empty share group, and creates the group if it does not exist.
    /// This discards its acknowledgements beyond those offsets, and its delivery counts.
    pub async fn set_share_offsets(
        &mut self,
        group: &str,
        offsets: &[(TopicPartition, i64)],
    ) -> Result<(), ClientError> {
        let mut by_topic = BTreeMap::<&str, Vec<_>>::new();
        for (id, offset) in offsets {
            let partition = AlterShareGroupOffsetsRequestPartition::default()
                .with_partition_index(id.partition)
                .with_start_offset(*offset);
            by_topic.entry(&id.topic).or_default().push(partition);
        }
        let topics = by_topic.into_iter().map(|(topic, partitions)| {
            AlterShareGroupOffsetsRequestTopic::default()
                .with_topic_name(name_of(topic))
                .with_partitions(partitions)
        });
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(topics.collect());
        retrying!(self.retry(), self.ask_share_reset(group, &request).await);
        Ok(())
    }

    async fn ask_share_reset(
        &mut self,
        group: &str,
        request: &AlterShareGroupOffsetsRequest,
    ) -> Result<(), ClientError> {
        let coordinator = self.find_group_coordinator(group).await?;
        let response = self.call_broker(coordinator, request, ANY_VERSION).await?;
        check_group(group, response.error_code, response.error_message)?;
        for topic in response.responses {
            for partition in topic.partitions {
                let id = TopicPartition::new(&topic.topic_name, partition.partition_index);
                let what = format!("{group}, {id}");
                check_group(&what, partition.error_code, partition.error_message)?;
            }
        }
        Ok(())
    }
}

fn check_group(what: &str, code: i16, message: Option<StrBytes>) -> Result<(), ClientError> {
    let message = message.map(|message| message.to_string());
    check(code, || format!("share group {what}"), message)
}
