//! Validates and appends the records of clients. A Kafka client finds each leader itself. For an
//! HTTP client, the receiving broker finds the leader, and retries as a producer would.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use streamgauge_cluster::cluster::ClusterRequest;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_config::{TimestampType, TopicConfig};
use streamgauge_ingest::Batch;
use streamgauge_jobs::log::LogError;
use streamgauge_jobs::partition_request::{self, Operation};
use streamgauge_process::ids;
use streamgauge_protocol::batch::TimestampType as BatchTimestampType;
use streamgauge_protocol::batch::validate::ValidationRules;
use streamgauge_replica::shard::event::{Acks, AppendError, Held};
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::{TopicHandle, compression_of};
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// Maximum bytes in flight to a leader, unless a single batch is larger.
const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;
/// Limits forwarding to a quarter of the requests and bytes that can be queued for another broker.
const LINK_PERMITS: usize = 64;
const PERMIT_BYTES: usize = 128 << 10;
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// The checks that a topic's settings demand of a batch.
pub fn validation_rules(config: &TopicConfig, produce_version: i16) -> ValidationRules {
    let (compression, compression_level) = compression_of(config);
    ValidationRules {
        batch_bytes_max: usize::try_from(config.max_message_bytes).unwrap_or(0),
        compression,
        compression_level,
        timestamp_type: match config.message_timestamp_type {
            TimestampType::CreateTime => BatchTimestampType::CreateTime,
            TimestampType::LogAppendTime => BatchTimestampType::LogAppendTime,
        },
        timestamp_before_max_ms: config.message_timestamp_before_max_ms,
        timestamp_after_max_ms: config.message_timestamp_after_max_ms,
        compacted: config.cleanup_policy.compact,
        produce_version,
    }
}

/// Why an append failed.
enum Failure {
    /// Another leader may accept the batches.
    Retriable(String),
    Final(String),
}

/// Writes the records of HTTP clients.
#[derive(Default)]
pub struct Producer {
    /// Permits for forwarded batches, by leader. They leave capacity for Raft, the controller and
    /// jobs, which share the connections.
    links: Mutex<HashMap<i32, Arc<Semaphore>>>,
}

impl Producer {
    /// A random partition for records without a key, preferably one that has a leader.
    pub fn any_partition(node: &Node, topic: &TopicHandle) -> i32 {
        let count = topic.partition_count().max(1);
        let first = (ids::new_id().as_u128() as i32).rem_euclid(count);
        let mut partitions = (first..count).chain(0..first);
        let led = partitions.find(|index| node.leadership(topic.topic_id, *index).is_some());
        led.unwrap_or(first)
    }

    /// Appends batches in order, on whichever broker leads the partition. Returns their base
    /// offsets once all are committed. A retry may write a batch twice, and after an error any of
    /// them may have been written. `memory` is kept while a shard has one of the batches.
    pub async fn produce(
        &self,
        node: &Node,
        topic: &TopicHandle,
        index: i32,
        batches: &[Batch],
        deadline: Instant,
        memory: &Held,
    ) -> Result<Vec<i64>, String> {
        let mut offsets = Vec::with_capacity(batches.len());
        while let Some(left @ [first, ..]) = batches.get(offsets.len()..) {
            let mut room = IN_FLIGHT_BYTES_MAX.max(first.bytes.len());
            let fitting = left.iter().map_while(|batch| {
                room = room.checked_sub(batch.bytes.len())?;
                Some(batch)
            });
            let fitting: Vec<&Batch> = fitting.collect();
            let key = PartitionKey {
                topic_id: topic.topic_id,
                index,
            };
            let appended = match topic
                .partition(index)
                .filter(|here| here.view().is_serving())
            {
                Some(here) => append_here(&here, &fitting, deadline, memory, &mut offsets).await,
                None => {
                    let appended = self.append_there(node, key, &fitting, deadline).await;
                    appended.map(|appended| offsets.extend(appended))
                }
            };
            match appended {
                Ok(()) => {}
                Err(Failure::Retriable(_)) if Instant::now() + RETRY_BACKOFF < deadline => {
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
                Err(Failure::Retriable(reason) | Failure::Final(reason)) => return Err(reason),
            }
        }
        Ok(offsets)
    }

    async fn append_there(
        &self,
        node: &Node,
        key: PartitionKey,
        batches: &[&Batch],
        deadline: Instant,
    ) -> Result<Vec<i64>, Failure> {
        let leader = node.leadership(key.topic_id, key.index);
        let leader = leader.filter(|known| known.leader != node.id());
        let leader = leader.ok_or_else(|| Failure::Retriable("it has no leader".to_owned()))?;
        let link = {
            let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
            let new = || Arc::new(Semaphore::new(LINK_PERMITS));
            Arc::clone(links.entry(leader.leader).or_insert_with(new))
        };
        let bytes: usize = batches.iter().map(|batch| batch.bytes.len()).sum();
        let permits = bytes.div_ceil(PERMIT_BYTES).min(LINK_PERMITS) as u32;
        let room = tokio::time::timeout_at(deadline, link.acquire_many(permits)).await;
        let busy = |_| Failure::Final(format!("too many writes wait for broker {}", leader.leader));
        let _room = room.map_err(busy)?;
        let append = Operation::Append(batches.iter().map(|batch| batch.bytes.clone()).collect());
        let request = ClusterRequest::Partition(partition_request::encode(key, &append));
        let time_max = deadline.saturating_duration_since(Instant::now());
        let answer = node.cluster.ask(leader.leader, &request, time_max).await;
        let answer = answer.map_err(|error| Failure::Retriable(error.to_string()))?;
        partition_request::appended(answer, batches.len()).map_err(|error| match error {
            LogError::NotLeader => Failure::Retriable(error.to_string()),
            _ => Failure::Final(error.to_string()),
        })
    }
}

/// Appends batches locally. Adds each committed one's offset to `offsets`, so that a retry skips
/// it.
async fn append_here(
    partition: &PartitionHandle,
    batches: &[&Batch],
    deadline: Instant,
    memory: &Held,
    offsets: &mut Vec<i64>,
) -> Result<(), Failure> {
    let wait = deadline.saturating_duration_since(Instant::now());
    let wait_ms = i64::try_from(wait.as_millis()).unwrap_or(i64::MAX);
    let pending = batches.iter().map(|batch| {
        let (bytes, memory) = (batch.bytes.clone(), Some(memory.clone()));
        partition.append_verified(bytes, Acks::All, wait_ms, None, memory)
    });
    for pending in pending.collect::<Vec<_>>() {
        let appended = pending.answer().await.map_err(|error| match error {
            AppendError::NotLeader
            | AppendError::PredecessorRefused
            | AppendError::UnknownPartition => Failure::Retriable(error.to_string()),
            _ => Failure::Final(error.to_string()),
        })?;
        offsets.push(appended.base_offset);
    }
    Ok(())
}
