//! CreatePartitions, versions 0 to 3 (KIP-195).
//!
//! A topic that occurs twice in the request gets a single error, and is not changed.

use streamgauge_catalog::check::check_partition_growth;
use streamgauge_cluster::controller::decide::{Placement, Refusal, create_partitions};
use streamgauge_cluster::controller::image::Image;
use streamgauge_cluster::controller::record::MetadataRecord;
use streamgauge_config::AGGREGATION;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::topics::is_internal_topic;
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::create_topics::named_twice;
use super::kafka::create_partitions_request::CreatePartitionsTopic;
use super::kafka::create_partitions_response::{
    CreatePartitionsResponse, CreatePartitionsTopicResult,
};
use super::kafka::{CreatePartitionsRequest, TopicName};

/// First version that supports THROTTLING_QUOTA_EXCEEDED.
const QUOTA_VERSION: i16 = 3;

pub async fn handle(
    context: Context,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let deciding = context.clone();
    let validate_only = request.validate_only;
    let twice = named_twice(request.topics.iter().map(|topic| &topic.name));
    let mut wanted = request.topics;
    wanted.retain(|topic| !twice.contains(&topic.name));
    let asked = wanted.clone();
    let decided = context
        .write(move |image| {
            let placement = deciding.broker.node.placement(image);
            let mut records = Vec::new();
            let results = wanted
                .iter()
                .map(|topic| {
                    let outcome = decide(&deciding, image, &placement, topic);
                    let outcome = outcome.map(|record| records.push(record));
                    result(&topic.name, outcome)
                })
                .collect();
            if validate_only {
                records.clear();
            }
            (records, results)
        })
        .await;
    let mut results: Vec<_> = decided.unwrap_or_else(|refusal| {
        asked
            .iter()
            .map(|topic| result(&topic.name, Err(refusal.clone())))
            .collect()
    });
    results.extend(twice.iter().map(|name| {
        let refusal = Refusal::new(ErrorCode::InvalidRequest, "Duplicate topic name.");
        result(name, Err(refusal))
    }));
    CreatePartitionsResponse::default().with_results(results)
}

fn decide(
    context: &Context,
    image: &Image,
    placement: &Placement,
    wanted: &CreatePartitionsTopic,
) -> Result<MetadataRecord, Refusal> {
    context.demand(Operation::Alter, Resource::Topic(&wanted.name))?;
    let topic = image.topic(&wanted.name).ok_or_else(|| {
        Refusal::new(
            ErrorCode::UnknownTopicOrPartition,
            "This server does not host this topic-partition.",
        )
    })?;
    if is_internal_topic(&topic.name, topic.topic_id) {
        return Err(Refusal::new(
            ErrorCode::InvalidRequest,
            format!("Topic '{}' is internal and cannot be changed.", topic.name),
        ));
    }
    image
        .check_not_mirror(&topic.name)
        .map_err(|reason| Refusal::new(ErrorCode::PolicyViolation, reason))?;
    let declared = topic.configs.get(AGGREGATION).map(String::as_str);
    check_partition_growth(&topic.name, declared)
        .map_err(|reason| Refusal::new(ErrorCode::InvalidPartitions, reason))?;
    let assignments: Option<Vec<Vec<i32>>> = wanted.assignments.as_ref().map(|assignments| {
        assignments
            .iter()
            .map(|assignment| assignment.broker_ids.iter().map(|id| id.0).collect())
            .collect()
    });
    let record = create_partitions(
        image,
        topic,
        placement,
        wanted.count,
        assignments.as_deref(),
    )?;
    let added = (wanted.count.unsigned_abs() as usize).saturating_sub(topic.partitions.len());
    context
        .account
        .mutate(added, context.version >= QUOTA_VERSION)?;
    Ok(record)
}

fn result(name: &TopicName, outcome: Result<(), Refusal>) -> CreatePartitionsTopicResult {
    let result = CreatePartitionsTopicResult::default().with_name(name.clone());
    match outcome {
        Ok(()) => result,
        Err(refusal) => result
            .with_error_code(refusal.code.code())
            .with_error_message(Some(StrBytes::from_string(refusal.message))),
    }
}
