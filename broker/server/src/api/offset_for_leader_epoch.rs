//! OffsetForLeaderEpoch, versions 2 to 4 (KIP-320): the offset where a leader epoch ended. It tells
//! a consumer whether records that it has read were truncated.

use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::fetch::check_leader;
use super::kafka::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use super::kafka::offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult};
use super::kafka::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, TopicName};

pub async fn handle(
    context: Context,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for wanted in &topic.partitions {
            let answer = EpochEndOffset::default()
                .with_partition(wanted.partition)
                .with_leader_epoch(-1)
                .with_end_offset(-1);
            partitions.push(match end_offset(&context, &topic.topic, wanted).await {
                Ok(Some(end)) => answer
                    .with_leader_epoch(end.leader_epoch)
                    .with_end_offset(end.end_offset),
                Ok(None) => answer,
                Err(code) => answer.with_error_code(code.code()),
            });
        }
        topics.push(
            OffsetForLeaderTopicResult::default()
                .with_topic(topic.topic)
                .with_partitions(partitions),
        );
    }
    OffsetForLeaderEpochResponse::default().with_topics(topics)
}

async fn end_offset(
    context: &Context,
    topic: &TopicName,
    wanted: &OffsetForLeaderPartition,
) -> Result<Option<streamgauge_replica::shard::event::EpochEnd>, ErrorCode> {
    if !context
        .rights
        .allow(Operation::ClusterAction, Resource::Cluster)
    {
        context
            .rights
            .check(Operation::Describe, Resource::Topic(topic))?;
    }
    let topic = context.unchecked_topic(topic)?;
    let partition = topic.open_partition(wanted.partition)?;
    check_leader(partition.view(), wanted.current_leader_epoch)?;
    Ok(partition.epoch_end(wanted.leader_epoch).await)
}
