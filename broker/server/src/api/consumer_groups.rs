//! ConsumerGroupHeartbeat and ConsumerGroupDescribe, versions 0 to 1 (KIP-848): authorizes the
//! request, and passes it to the group coordinator.
//!
//! A subscription pattern matches only topics that the client may describe. The only internal
//! topics that it matches are those that Kafka has too.

use std::collections::HashSet;
use std::sync::Arc;

use streamgauge_config::ConfigImage;
use streamgauge_config::group::{HEARTBEAT_INTERVAL, SESSION_TIMEOUT, own_value};
use streamgauge_coordinators::group::consumer::{Refusal, Timeouts};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::topics::{GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC, is_internal};
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::kafka::consumer_group_describe_response::DescribedGroup;
use super::kafka::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, GroupId,
};
use super::share_groups::{demand, message_of};

pub async fn heartbeat(
    context: Context,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    checked_heartbeat(&context, request)
        .await
        .unwrap_or_else(|Refusal(code, message)| {
            ConsumerGroupHeartbeatResponse::default()
                .with_error_code(code.code())
                .with_error_message(message_of(message))
        })
}

async fn checked_heartbeat(
    context: &Context,
    request: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse, Refusal> {
    demand(context, Operation::Read, Resource::Group(&request.group_id))?;
    for topic in request.subscribed_topic_names.iter().flatten() {
        demand(context, Operation::Describe, Resource::Topic(topic))?;
    }
    let broker = &context.broker;
    let defaults = broker.groups.consumer_timeouts();
    let timeouts = broker.node.controller.read(|image| {
        let overrides = image.group_overrides().get(request.group_id.as_str());
        let own = |name| own_value(overrides?, name);
        Timeouts {
            session_ms: own(SESSION_TIMEOUT).unwrap_or(defaults.session_ms),
            heartbeat_interval_ms: own(HEARTBEAT_INTERVAL)
                .unwrap_or(defaults.heartbeat_interval_ms),
        }
    });
    let rights = context.rights.clone();
    let filter = Arc::new(move |topic: &str| {
        let is_kafkas = [GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC].contains(&topic);
        (is_kafkas || !is_internal(topic))
            && rights.allow(Operation::Describe, Resource::Topic(topic))
    });
    broker
        .groups
        .consumer_group_heartbeat(context.info(), request, timeouts, filter)
        .await
}

pub async fn describe(
    context: Context,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let (mut seen, mut groups) = (HashSet::new(), Vec::new());
    for group_id in request.group_ids {
        if !seen.insert(group_id.clone()) {
            continue;
        }
        let described = describe_one(&context, &group_id).await;
        let mut described = described.unwrap_or_else(|code| {
            DescribedGroup::default()
                .with_group_id(group_id)
                .with_error_code(code.code())
        });
        if request.include_authorized_operations && described.error_code == 0 {
            let group = Resource::Group(&described.group_id);
            described.authorized_operations = context.rights.operations(group);
        }
        groups.push(described);
    }
    ConsumerGroupDescribeResponse::default().with_groups(groups)
}

async fn describe_one(context: &Context, group_id: &GroupId) -> Result<DescribedGroup, ErrorCode> {
    let rights = &context.rights;
    rights.check(Operation::Describe, Resource::Group(group_id))?;
    let described = context
        .broker
        .groups
        .describe_consumer_group(group_id.clone())
        .await;
    let assignments = described
        .members
        .iter()
        .flat_map(|it| [&it.assignment, &it.target_assignment]);
    for topic in assignments.flat_map(|it| &it.topic_partitions) {
        rights.check(Operation::Describe, Resource::Topic(&topic.topic_name))?;
    }
    Ok(described)
}
