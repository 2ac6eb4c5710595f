//! DescribeShareGroupOffsets 0 and 1, AlterShareGroupOffsets 0 and DeleteShareGroupOffsets 0
//! (KIP-932, KIP-1226).
//!
//! As in Kafka, an unknown group, topic or partition is described as having no offset. Unlike in
//! Kafka, state that cannot be read is an error, and a partition without a leader has its start
//! offset with a lag of -1.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_coordinators::group::consumer::Refusal;
use streamgauge_coordinators::group::share::Failures;
use streamgauge_node::services::group_progress::{self, PartitionProgress};
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_security::{Operation, Resource};
use uuid::Uuid;

use super::Context;
use super::kafka::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use super::kafka::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use super::kafka::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestTopic;
use super::kafka::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup,
    DescribeShareGroupOffsetsResponsePartition as SharePartitionOffset,
    DescribeShareGroupOffsetsResponseTopic,
};
use super::kafka::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest, TopicName,
};
use super::share_groups::{config_of, demand, message_of};

/// The value in a response for an unknown offset, lag or epoch.
const UNKNOWN: i8 = -1;

/// The partitions to look up, each with its topic's name.
type Wanted = Vec<(Arc<str>, PartitionKey)>;
/// The described topics by name, with their ids.
type Described = BTreeMap<Arc<str>, (Uuid, Vec<SharePartitionOffset>)>;

pub async fn describe(
    context: Context,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let (mut seen, mut response) = (
        BTreeSet::new(),
        DescribeShareGroupOffsetsResponse::default(),
    );
    for asked in request.groups {
        if !seen.insert(asked.group_id.clone()) {
            continue;
        }
        let outcome = describe_group(&context, &asked.group_id, asked.topics).await;
        let (error_code, error_message) = error_of(&outcome);
        let topics = outcome.unwrap_or_default().into_iter();
        let topics = topics.map(|(name, (topic_id, partitions))| {
            DescribeShareGroupOffsetsResponseTopic::default()
                .with_topic_name(TopicName(StrBytes::from_string(name.to_string())))
                .with_topic_id(topic_id)
                .with_partitions(partitions)
        });
        let group = DescribeShareGroupOffsetsResponseGroup::default()
            .with_group_id(asked.group_id)
            .with_topics(topics.collect())
            .with_error_code(error_code)
            .with_error_message(error_message);
        response.groups.push(group);
    }
    response
}

async fn describe_group(
    context: &Context,
    group_id: &str,
    topics: Option<Vec<DescribeShareGroupOffsetsRequestTopic>>,
) -> Result<Described, Refusal> {
    admit(context, Operation::Describe, group_id)?;
    let mut described = Described::new();
    let wanted = match topics {
        Some(topics) => named_partitions(context, topics, &mut described),
        None => known_partitions(context, group_id).await?,
    };
    let found =
        group_progress::of_share_partitions(&context.broker, group_id, wanted.clone()).await;
    for ((name, key), read) in wanted.into_iter().zip(found) {
        let (topic_id, partitions) = described.entry(name).or_default();
        *topic_id = key.topic_id;
        partitions.push(offset_of(&read));
    }
    Ok(described)
}

/// Returns the requested partitions that exist and that the client may describe. The others are
/// added to `described` without an offset.
fn named_partitions(
    context: &Context,
    topics: Vec<DescribeShareGroupOffsetsRequestTopic>,
    described: &mut Described,
) -> Wanted {
    let mut named = BTreeMap::<Arc<str>, BTreeSet<i32>>::new();
    for topic in topics {
        let indexes = named.entry(Arc::from(topic.topic_name.as_str()));
        indexes.or_default().extend(topic.partitions);
    }
    let mut wanted = Wanted::new();
    for (name, indexes) in named {
        let topic = context.topic(Operation::Describe, &name);
        for index in indexes {
            let error_code = match &topic {
                Ok(topic) if (0..topic.partition_count()).contains(&index) => {
                    let topic_id = topic.topic_id;
                    wanted.push((Arc::clone(&name), PartitionKey { topic_id, index }));
                    continue;
                }
                Ok(_) | Err(ErrorCode::UnknownTopicOrPartition) => 0,
                Err(error) => error.code(),
            };
            let (_, partitions) = described.entry(Arc::clone(&name)).or_default();
            partitions.push(without_offset(index, error_code));
        }
    }
    wanted
}

/// The group's partitions in the topics that the client may describe.
async fn known_partitions(context: &Context, group_id: &str) -> Result<Wanted, Refusal> {
    let mut topics = match context.broker.groups.share_group_topics(group_id).await {
        Err(Refusal(ErrorCode::GroupIdNotFound, _)) => Vec::new(),
        other => other?,
    };
    let rights = &context.rights;
    topics.retain(|topic| rights.allow(Operation::Describe, Resource::Topic(&topic.name)));
    Ok(group_progress::partitions_of(topics))
}

fn offset_of(read: &PartitionProgress) -> SharePartitionOffset {
    if !read.is_state_read {
        return without_offset(read.partition, ErrorCode::CoordinatorNotAvailable.code());
    }
    without_offset(read.partition, 0)
        .with_start_offset(read.offset.unwrap_or(UNKNOWN.into()))
        .with_leader_epoch(read.leader_epoch)
        .with_lag(read.records().unwrap_or(UNKNOWN.into()))
}

fn without_offset(partition_index: i32, error_code: i16) -> SharePartitionOffset {
    SharePartitionOffset::default()
        .with_partition_index(partition_index)
        .with_start_offset(UNKNOWN.into())
        .with_leader_epoch(UNKNOWN.into())
        .with_lag(UNKNOWN.into())
        .with_error_code(error_code)
}

pub async fn alter(
    context: Context,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let outcome = alter_topics(&context, request).await;
    let (error_code, error_message) = error_of(&outcome);
    AlterShareGroupOffsetsResponse::default()
        .with_error_code(error_code)
        .with_error_message(error_message)
        .with_responses(outcome.unwrap_or_default())
}

async fn alter_topics(
    context: &Context,
    request: AlterShareGroupOffsetsRequest,
) -> Result<Vec<AlterShareGroupOffsetsResponseTopic>, Refusal> {
    admit(context, Operation::Read, &request.group_id)?;
    let (mut offsets, mut responses) = (BTreeMap::new(), Vec::new());
    for asked in request.topics {
        let topic = context.topic(Operation::Read, &asked.topic_name);
        let mut response = AlterShareGroupOffsetsResponseTopic::default()
            .with_topic_name(asked.topic_name)
            .with_topic_id(topic.as_ref().map_or(Uuid::nil(), |it| it.topic_id));
        for partition in asked.partitions {
            let index = partition.partition_index;
            let error_code = match &topic {
                Ok(topic) if (0..topic.partition_count()).contains(&index) => {
                    offsets.insert((topic.topic_id, index), partition.start_offset);
                    0
                }
                Ok(_) => ErrorCode::UnknownTopicOrPartition.code(),
                Err(error) => error.code(),
            };
            let answer = AlterShareGroupOffsetsResponsePartition::default();
            let answer = answer.with_partition_index(index);
            response.partitions.push(answer.with_error_code(error_code));
        }
        responses.push(response);
    }
    let groups = &context.broker.groups;
    let failures = groups
        .reset_share_offsets(&request.group_id, offsets)
        .await?;
    for topic in &mut responses {
        for partition in &mut topic.partitions {
            if let Some(error) = failures.get(&(topic.topic_id, partition.partition_index)) {
                partition.error_code = error.code();
            }
        }
    }
    Ok(responses)
}

pub async fn delete(
    context: Context,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let outcome = delete_topics(&context, request).await;
    let (error_code, error_message) = error_of(&outcome);
    DeleteShareGroupOffsetsResponse::default()
        .with_error_code(error_code)
        .with_error_message(error_message)
        .with_responses(outcome.unwrap_or_default())
}

async fn delete_topics(
    context: &Context,
    request: DeleteShareGroupOffsetsRequest,
) -> Result<Vec<DeleteShareGroupOffsetsResponseTopic>, Refusal> {
    let (group_id, groups) = (request.group_id.as_str(), &context.broker.groups);
    admit(context, Operation::Delete, group_id)?;
    if group_id.is_empty() {
        let message = "the group id is empty".to_owned();
        return Err(Refusal(ErrorCode::InvalidGroupId, message));
    }
    let mut topics = Vec::new();
    for asked in request.topics {
        let topic = context.topic(Operation::Read, &asked.topic_name);
        topics.push((asked.topic_name, topic.map(|it| it.topic_id)));
    }
    let with_state = groups.share_group_topics(group_id).await?;
    let known = BTreeSet::from_iter(with_state.iter().map(|topic| topic.id));
    let ids = BTreeSet::from_iter(topics.iter().filter_map(|(_, id)| id.ok()));
    if !ids.is_empty() {
        context.note_deletion("offsets", group_id.into());
    }
    let failures = groups.delete_share_offsets(group_id, ids).await?;
    let responses = topics.into_iter().map(|(name, id)| {
        let (error_code, error_message) = error_of(&deletion_of(id, &known, &failures));
        DeleteShareGroupOffsetsResponseTopic::default()
            .with_topic_name(name)
            .with_topic_id(id.unwrap_or_default())
            .with_error_code(error_code)
            .with_error_message(error_message)
    });
    Ok(responses.collect())
}

/// The result of deleting one topic's offsets. `known` has the topics with group state.
fn deletion_of(
    id: Result<Uuid, ErrorCode>,
    known: &BTreeSet<Uuid>,
    failures: &Failures,
) -> Result<(), Refusal> {
    let id = id.map_err(|error| Refusal(error, String::new()))?;
    if let Some((_, error)) = failures.range((id, 0)..=(id, i32::MAX)).next() {
        return Err(Refusal(*error, String::new()));
    }
    if !known.contains(&id) {
        let message = "the group has no offsets for this topic".to_owned();
        return Err(Refusal(ErrorCode::UnknownTopicOrPartition, message));
    }
    Ok(())
}

/// Authorizes `operation` on the group, and fails while the broker is starting.
fn admit(context: &Context, operation: Operation, group_id: &str) -> Result<(), Refusal> {
    demand(context, operation, Resource::Group(group_id))?;
    config_of(context, group_id).map(drop)
}

fn error_of<T>(outcome: &Result<T, Refusal>) -> (i16, Option<StrBytes>) {
    match outcome {
        Ok(_) => (0, None),
        Err(Refusal(code, message)) => (code.code(), message_of(message.clone())),
    }
}
