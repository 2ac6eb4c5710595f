//! DeleteTopics, versions 1 to 6 (by id from version 6, KIP-516).

use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_cluster::controller::image::Image;
use streamgauge_cluster::controller::implied_retention::keep_tables;
use streamgauge_cluster::controller::job_gaps::remember_source;
use streamgauge_cluster::controller::record::MetadataRecord;
use streamgauge_config::BrokerLayers;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::topics::is_internal_topic;
use streamgauge_security::{Operation, Resource};
use uuid::Uuid;

use super::Context;
use super::kafka::delete_topics_request::DeleteTopicState;
use super::kafka::delete_topics_response::{DeletableTopicResult, DeleteTopicsResponse};
use super::kafka::{DeleteTopicsRequest, TopicName};
use super::metadata::topic_name;

/// First version that may identify topics by id, with `topics` instead of `topic_names`.
const TOPIC_STATE_VERSION: i16 = 6;

/// First version that supports THROTTLING_QUOTA_EXCEEDED.
const QUOTA_VERSION: i16 = 5;

pub async fn handle(context: Context, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let wanted: Vec<DeleteTopicState> = match context.version >= TOPIC_STATE_VERSION {
        true => request.topics,
        false => request
            .topic_names
            .into_iter()
            .map(|name| DeleteTopicState::default().with_name(Some(name)))
            .collect(),
    };
    let deciding = context.clone();
    let asked = wanted.clone();
    let decided = context
        .write(move |image| decide(image, &asked, &deciding))
        .await;
    let responses = match decided {
        Ok(responses) => responses,
        Err(refusal) => wanted
            .into_iter()
            .map(|topic| refused(topic.name, topic.topic_id, &refusal))
            .collect(),
    };
    DeleteTopicsResponse::default().with_responses(responses)
}

fn decide(
    image: &Image,
    wanted: &[DeleteTopicState],
    context: &Context,
) -> (Vec<MetadataRecord>, Vec<DeletableTopicResult>) {
    let config = &context.broker.node.config;
    let layers = BrokerLayers::new(image, config.node_id, &config.settings);
    let mut records = Vec::new();
    let mut responses = Vec::with_capacity(wanted.len());
    let mut seen = std::collections::HashSet::new();
    for topic in wanted {
        match find(image, topic, context) {
            Ok((name, topic_id)) => {
                if seen.insert(topic_id) {
                    records.splice(..0, keep_tables(image, &layers, topic_id));
                    records.splice(..0, remember_source(image, topic_id));
                    records.push(MetadataRecord::TopicRemoved { topic_id });
                }
                responses.push(
                    DeletableTopicResult::default()
                        .with_name(Some(name))
                        .with_topic_id(topic_id),
                );
            }
            Err(refusal) => responses.push(refused(topic.name.clone(), topic.topic_id, &refusal)),
        }
    }
    (records, responses)
}

fn find(
    image: &Image,
    topic: &DeleteTopicState,
    context: &Context,
) -> Result<(TopicName, Uuid), Refusal> {
    if !context.broker.node.config.delete_topic_enable {
        return Err(Refusal::new(
            ErrorCode::TopicDeletionDisabled,
            "delete.topic.enable is false",
        ));
    }
    // The error message omits the topic's name, since the client may know only its id.
    let check = |operation, name: &str| {
        if context.rights.allow(Operation::Delete, Resource::Cluster) {
            return Ok(());
        }
        let checked = context.rights.check(operation, Resource::Topic(name));
        checked.map_err(|code| Refusal::new(code, "Topic authorization failed."))
    };
    if let Some(name) = &topic.name {
        check(Operation::Describe, name)?;
    }
    let found = match &topic.name {
        Some(_) if !topic.topic_id.is_nil() => {
            return Err(Refusal::new(
                ErrorCode::InvalidRequest,
                "You may not specify both topic name and topic id.",
            ));
        }
        Some(name) => image.topic(name).ok_or_else(|| {
            Refusal::new(
                ErrorCode::UnknownTopicOrPartition,
                "This server does not host this topic-partition.",
            )
        })?,
        None => image.topic_by_id(topic.topic_id).ok_or_else(|| {
            Refusal::new(
                ErrorCode::UnknownTopicId,
                "This server does not host this topic ID.",
            )
        })?,
    };
    check(Operation::Describe, &found.name)?;
    check(Operation::Delete, &found.name)?;
    if is_internal_topic(&found.name, found.topic_id) {
        return Err(Refusal::new(
            ErrorCode::InvalidRequest,
            format!("Topic '{}' is internal and cannot be deleted.", found.name),
        ));
    }
    context
        .account
        .mutate(found.partitions.len(), context.version >= QUOTA_VERSION)?;
    Ok((topic_name(&found.name), found.topic_id))
}

fn refused(name: Option<TopicName>, topic_id: Uuid, refusal: &Refusal) -> DeletableTopicResult {
    DeletableTopicResult::default()
        .with_name(name)
        .with_topic_id(topic_id)
        .with_error_code(refusal.code.code())
        .with_error_message(Some(StrBytes::from_string(refusal.message.clone())))
}
