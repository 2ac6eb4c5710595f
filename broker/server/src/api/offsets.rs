//! OffsetCommit, OffsetFetch and OffsetDelete: authorizes access to the group and to each topic,
//! and passes the authorized part of the request to the group coordinator.

use streamgauge_coordinators::group::service_offsets::{failed_commit, failed_fetch, fetch_each};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::{Operation, Resource};
use uuid::Uuid;

use super::Context;
use super::kafka::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use super::kafka::offset_fetch_request::OffsetFetchRequestGroup;
use super::kafka::offset_fetch_response::OffsetFetchResponseGroup;
use super::kafka::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetFetchRequest, OffsetFetchResponse,
};

/// First version of OffsetCommit and OffsetFetch that names topics by id.
const TOPIC_ID_VERSION: i16 = 10;

pub async fn commit(context: Context, mut request: OffsetCommitRequest) -> OffsetCommitResponse {
    let of_group = context
        .rights
        .check(Operation::Read, Resource::Group(&request.group_id));
    let mut denied = Vec::new();
    request.topics.retain(|topic| {
        let checked =
            of_group.and_then(|()| check(&context, Operation::Read, &topic.name, topic.topic_id));
        checked
            .map_err(|code| denied.push(failed_commit(topic, code)))
            .is_ok()
    });
    let mut response = context
        .broker
        .groups
        .offset_commit(context.info(), request)
        .await;
    response.topics.extend(denied);
    response
}

pub async fn fetch(context: Context, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let require_stable = request.require_stable;
    fetch_each(context.version, request, |group| {
        fetch_group(&context, group, require_stable)
    })
    .await
}

async fn fetch_group(
    context: &Context,
    mut group: OffsetFetchRequestGroup,
    require_stable: bool,
) -> OffsetFetchResponseGroup {
    let rights = &context.rights;
    if let Err(code) = rights.check(Operation::Describe, Resource::Group(&group.group_id)) {
        return OffsetFetchResponseGroup::default()
            .with_group_id(group.group_id)
            .with_error_code(code.code());
    }
    let mut denied = Vec::new();
    if let Some(topics) = &mut group.topics {
        topics.retain(|topic| {
            let checked = check(context, Operation::Describe, &topic.name, topic.topic_id);
            checked
                .map_err(|code| denied.extend(failed_fetch(vec![topic.clone()], code.code())))
                .is_ok()
        });
    }
    let mut fetched = context
        .broker
        .groups
        .fetch_group(group, context.version, require_stable)
        .await;
    if fetched.error_code == 0 && !rights.are_unlimited() {
        // A request for all offsets returns only the topics that the client may describe.
        fetched.topics.retain(|topic| {
            let name = name_of(context, &topic.name, topic.topic_id);
            name.is_ok_and(|name| rights.allow(Operation::Describe, Resource::Topic(&name)))
        });
        fetched.topics.extend(denied);
    }
    fetched
}

pub async fn delete(context: Context, mut request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let rights = &context.rights;
    if let Err(code) = rights.check(Operation::Delete, Resource::Group(&request.group_id)) {
        return OffsetDeleteResponse::default().with_error_code(code.code());
    }
    let denied = request.topics.extract_if(.., |topic| {
        rights
            .check(Operation::Read, Resource::Topic(&topic.name))
            .is_err()
    });
    let denied: Vec<_> = denied.collect();
    context.note_deletion("offsets", request.group_id.as_str().into());
    let mut response = context.broker.groups.offset_delete(request).await;
    if response.error_code == 0 {
        response.topics.extend(denied.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                OffsetDeleteResponsePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(ErrorCode::TopicAuthorizationFailed.code())
            });
            OffsetDeleteResponseTopic::default()
                .with_name(topic.name)
                .with_partitions(partitions.collect())
        }));
    }
    response
}

fn check(context: &Context, operation: Operation, name: &str, id: Uuid) -> Result<(), ErrorCode> {
    if context.rights.are_unlimited() {
        return Ok(());
    }
    context
        .rights
        .check(operation, Resource::Topic(&name_of(context, name, id)?))
}

fn name_of(context: &Context, name: &str, id: Uuid) -> Result<String, ErrorCode> {
    if context.version < TOPIC_ID_VERSION {
        return Ok(name.to_owned());
    }
    let topic = context
        .broker
        .node
        .topics
        .by_id(id)
        .ok_or(ErrorCode::UnknownTopicId)?;
    Ok(topic.name.to_string())
}
