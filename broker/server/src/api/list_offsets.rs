//! ListOffsets, versions 1 to 11.
//!
//! Special timestamps: -1 latest (the last stable offset for `read_committed`), -2 earliest, -3 the
//! record with the largest timestamp (KIP-734), -4 earliest local (KIP-405), -5 latest tiered
//! (KIP-1005), -6 earliest pending upload (KIP-1023). -5 finds nothing if the remote store has no
//! records, and -6 finds nothing unless a tiered topic has records that are not uploaded yet. Any
//! other number is a time, and requests the first record at or after it, which is looked up inside
//! its batch. If nothing is found, offset and timestamp are -1.

use streamgauge_process::logging;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::tiers::{RemoteError, WAIT_MAX};
use streamgauge_security::Operation;
use streamgauge_storage::log::TimestampOffset;
use tokio::time::Instant;

use super::Context;
use super::fetch::check_leader;
use super::kafka::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use super::kafka::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use super::kafka::{ListOffsetsRequest, TopicName};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

const READ_COMMITTED: i8 = 1;

/// First version whose response has a leader epoch.
const LEADER_EPOCH_VERSION: i16 = 4;

pub async fn handle(context: Context, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let read_committed = request.isolation_level == READ_COMMITTED;
    // Partitions that still wait for the remote store at this deadline get KAFKA_STORAGE_ERROR.
    // Their downloads continue, for the client's retry.
    let deadline = Instant::now() + WAIT_MAX;
    let mut topics = Vec::with_capacity(request.topics.len());
    for ListOffsetsTopic {
        name, partitions, ..
    } in request.topics
    {
        let mut answers = Vec::with_capacity(partitions.len());
        for partition in &partitions {
            let answer = ListOffsetsPartitionResponse::default()
                .with_partition_index(partition.partition_index);
            answers.push(
                match list(&context, &name, partition, read_committed, deadline).await {
                    Ok(Some(found)) => answer
                        .with_offset(found.offset)
                        .with_timestamp(found.timestamp)
                        .with_leader_epoch(match context.version >= LEADER_EPOCH_VERSION {
                            true => found.leader_epoch,
                            false => -1,
                        }),
                    Ok(None) => nothing(answer),
                    Err(code) => nothing(answer).with_error_code(code.code()),
                },
            );
        }
        topics.push(
            ListOffsetsTopicResponse::default()
                .with_name(name)
                .with_partitions(answers),
        );
    }
    ListOffsetsResponse::default().with_topics(topics)
}

fn nothing(answer: ListOffsetsPartitionResponse) -> ListOffsetsPartitionResponse {
    answer
        .with_offset(-1)
        .with_timestamp(-1)
        .with_leader_epoch(-1)
}

async fn list(
    context: &Context,
    topic: &TopicName,
    wanted: &ListOffsetsPartition,
    read_committed: bool,
    deadline: Instant,
) -> Result<Option<TimestampOffset>, ErrorCode> {
    let topic = context.topic(Operation::Describe, topic)?;
    let partition = topic.open_partition(wanted.partition_index)?;
    let view = partition.view();
    check_leader(view, wanted.current_leader_epoch)?;
    let offset_limit = match read_committed {
        true => view.last_stable_offset(),
        false => view.high_watermark(),
    };
    let at = |offset| {
        Ok(Some(TimestampOffset {
            timestamp: -1,
            offset,
            leader_epoch: view.leader_epoch(),
        }))
    };
    let (tiers, log) = (partition.tiers(), view.reader());
    let remote_end = log.active_remote().map(|remote| remote.end_offset);
    let found = match wanted.timestamp {
        LATEST => at(offset_limit),
        EARLIEST => at(view.log_start_offset()),
        EARLIEST_LOCAL => at(log.log_start_offset()),
        EARLIEST_PENDING_UPLOAD => match remote_end.unwrap_or(0).max(log.log_start_offset()) {
            first if first < offset_limit && topic.config().tiering.is_enabled => at(first),
            _ => Ok(None),
        },
        LATEST_TIERED => match remote_end.filter(|end| *end > view.log_start_offset()) {
            Some(end) => at(end - 1),
            None => Ok(None),
        },
        MAX_TIMESTAMP => tiers.max_timestamp(offset_limit, deadline).await,
        time_ms => (tiers.offset_for_timestamp(time_ms, offset_limit, deadline)).await,
    };
    found.map_err(|error| {
        // Do not log remote store errors: the download has already logged them.
        if RemoteError::of(&error).is_none() {
            logging::error!(%error, "log cannot be searched by time");
        }
        ErrorCode::KafkaStorageError
    })
}
