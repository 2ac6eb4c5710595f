//! ShareGroupHeartbeat and ShareGroupDescribe, version 1 (KIP-932): authorizes the request and
//! passes it to the group coordinator.
//!
//! A partition is assigned to a member only once the group has state for it. Until then, the
//! member's heartbeat interval is shorter than the configured one.

use std::collections::HashSet;

use streamgauge_config::share::ShareGroupConfig;
use streamgauge_coordinators::group::consumer::Refusal;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::kafka::share_group_describe_response::DescribedGroup;
use super::kafka::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
};

pub async fn heartbeat(
    context: Context,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let checked = checked_heartbeat(&context, request).await;
    checked.unwrap_or_else(|Refusal(code, message)| {
        ShareGroupHeartbeatResponse::default()
            .with_error_code(code.code())
            .with_error_message(message_of(message))
    })
}

async fn checked_heartbeat(
    context: &Context,
    request: ShareGroupHeartbeatRequest,
) -> Result<ShareGroupHeartbeatResponse, Refusal> {
    demand(context, Operation::Read, Resource::Group(&request.group_id))?;
    // Kafka also validates the member id before it authorizes the topics.
    if request.member_id.is_empty() {
        let message = "the member id is empty".to_owned();
        return Err(Refusal(ErrorCode::InvalidRequest, message));
    }
    for topic in request.subscribed_topic_names.iter().flatten() {
        demand(context, Operation::Describe, Resource::Topic(topic))?;
    }
    let config = config_of(context, &request.group_id)?;
    let groups = &context.broker.groups;
    groups
        .share_group_heartbeat(context.info(), request, &config)
        .await
}

pub async fn describe(
    context: Context,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let (mut seen, mut groups) = (HashSet::new(), Vec::new());
    for group_id in request.group_ids {
        if !seen.insert(group_id.clone()) {
            continue;
        }
        groups.push(match describe_one(&context, &group_id).await {
            Ok(described) if request.include_authorized_operations => described
                .with_authorized_operations(context.rights.operations(Resource::Group(&group_id))),
            Ok(described) => described,
            Err(Refusal(code, message)) => DescribedGroup::default()
                .with_group_id(group_id)
                .with_error_code(code.code())
                .with_error_message(message_of(message)),
        });
    }
    ShareGroupDescribeResponse::default().with_groups(groups)
}

async fn describe_one(context: &Context, group_id: &str) -> Result<DescribedGroup, Refusal> {
    demand(context, Operation::Describe, Resource::Group(group_id))?;
    config_of(context, group_id)?;
    let described = context.broker.groups.describe_share_group(group_id).await?;
    let members = described.members.iter();
    for topic in members.flat_map(|it| &it.assignment.topic_partitions) {
        let resource = Resource::Topic(&topic.topic_name);
        // The message must not reveal a topic that the client may not describe.
        let message = "the group reads topics that this client may not describe";
        let checked = context.rights.check(Operation::Describe, resource);
        checked.map_err(|code| Refusal(code, message.to_owned()))?;
    }
    Ok(described)
}

/// Returns the share group's configuration. Fails while the broker is starting.
pub(super) fn config_of(context: &Context, group_id: &str) -> Result<ShareGroupConfig, Refusal> {
    let (groups, controller) = (&context.broker.groups, &context.broker.node.controller);
    let config = controller.read(|image| groups.share_group_config(image, group_id));
    config.ok_or_else(|| {
        Refusal(
            ErrorCode::CoordinatorLoadInProgress,
            "the broker is starting".to_owned(),
        )
    })
}

pub(super) fn demand(
    context: &Context,
    operation: Operation,
    resource: Resource<'_>,
) -> Result<(), Refusal> {
    let demanded = context.demand(operation, resource);
    demanded.map_err(|refusal| Refusal(refusal.code, refusal.message))
}

pub(super) fn message_of(message: String) -> Option<StrBytes> {
    Some(StrBytes::from_string(message)).filter(|it| !it.is_empty())
}
