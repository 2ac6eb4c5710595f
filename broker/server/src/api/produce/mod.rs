//! Produce, versions 3 to 13.
//!
//! The data for each partition is exactly one batch of format 2. It is validated here, on the
//! connection's task, then stamped and appended by the partition's shard. Requests are appended in
//! the order in which they arrived. With `acks=0` there is no response; an error then closes the
//! connection, so that the client refreshes its metadata. From version 10 on,
//! NOT_LEADER_OR_FOLLOWER includes leader hints (KIP-951). Topics are named by id from version 13
//! on. Transactional producers: [`transactional`]. Large compressed batches: [`validation`].

pub mod transactional;
mod validation;

use std::sync::Arc;

use streamgauge_node::services::produce::validation_rules;
use streamgauge_process::clock;
use streamgauge_protocol::batch::BatchHeader;
use streamgauge_protocol::batch::validate::ValidationError;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::event::{Acks, AppendError, Appended, Held};
use streamgauge_replica::shard::handle::PendingAppend;
use streamgauge_replica::topics::TopicHandle;
use streamgauge_security::Operation;
use streamgauge_security::quota::Quota;
use streamgauge_storage::producer_state::VerificationGuard;

use super::kafka::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use super::kafka::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
    ProduceResponse, TopicProduceResponse,
};
use super::kafka::{BrokerId, TopicName};
use super::metadata::topic_name;
use super::{Answer, Context, Handling, Request, RequestError, encode};
use transactional::{Pause, Turn, Verified};
use validation::Unvalidated;

/// First version that names topics by id.
const TOPIC_ID_VERSION: i16 = 13;
/// First version whose errors may name the current leader.
const LEADER_HINT_VERSION: i16 = 10;

/// The outcome so far for one partition's batch.
enum Part {
    Deferred(Box<Unvalidated>),
    Pending(PendingAppend),
    Failed(Failure),
}

#[derive(Debug, Clone)]
pub struct Failure {
    code: ErrorCode,
    message: Option<String>,
    records: Vec<(i32, String)>,
}

impl Failure {
    fn new(code: ErrorCode) -> Self {
        Self {
            code,
            message: None,
            records: Vec::new(),
        }
    }

    fn saying(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            message: Some(message.into()),
            ..Self::new(code)
        }
    }
}

/// Handles Produce. It sends every batch to its partition before it returns, except for deferred
/// batches and transactional requests, which must be verified first. The response waits for the
/// commits.
pub fn handle(request: Request) -> Result<Handling, RequestError> {
    let produce: ProduceRequest = request.decode()?;
    let (name, version) = (request.api.name, request.context.version);
    let mut context = request.context;
    context
        .account
        .charge(Quota::ProducedBytes, request.body.len() as f64);
    let memory = context.memory.take();
    let acks = produce.acks;
    let sent = Sent::begin(&context, produce, memory);
    Ok(Handling {
        answer: Box::pin(async move {
            let topics = sent.finish(&context).await;
            let response = collect(&context, topics).await;
            if acks == 0 {
                let failed = response
                    .responses
                    .iter()
                    .flat_map(|topic| &topic.partition_responses)
                    .any(|partition| partition.error_code != 0);
                return Ok(Answer {
                    close_after: failed,
                    ..Answer::default()
                });
            }
            encode(name, context.correlation_id, version, &response)
        }),
    })
}

/// How far a produce request has been sent to its partitions.
enum Sent {
    /// The request has reached its partitions.
    All(Vec<SentTopic>),
    /// Some of the request's batches have yet to be validated.
    Deferred(Vec<SentTopic>, Pause),
    /// A transactional request, which waits for earlier requests to be sent, and then for
    /// verification by the transaction coordinator.
    Unverified(ProduceRequest, Turn, Option<Held>),
}

impl Sent {
    fn begin(context: &Context, request: ProduceRequest, memory: Option<Held>) -> Self {
        if request.transactional_id.is_some() {
            return Self::Unverified(request, context.peer.turns.take(), memory);
        }
        let verified = match transactional::lacks_transactional_id(&request) {
            true => Err(Failure::new(ErrorCode::TransactionalIdAuthorizationFailed)),
            false => Ok(Verified::new()),
        };
        let topics = send(context, request, verified, memory);
        let mut parts = topics.iter().flat_map(|topic| &topic.partitions);
        match parts.any(|(_, part)| matches!(part, Part::Deferred(_))) {
            true => Self::Deferred(topics, context.peer.turns.pause()),
            false => Self::All(topics),
        }
    }

    async fn finish(self, context: &Context) -> Vec<SentTopic> {
        match self {
            Self::All(topics) => topics,
            Self::Deferred(topics, _pause) => send_deferred(topics).await,
            Self::Unverified(request, mut turn, memory) => {
                turn.comes().await;
                let verified = transactional::verified(context, &request).await;
                send_deferred(send(context, request, verified, memory)).await
            }
        }
    }
}

async fn send_deferred(mut topics: Vec<SentTopic>) -> Vec<SentTopic> {
    for topic in &mut topics {
        for (index, part) in std::mem::take(&mut topic.partitions) {
            let part = match part {
                Part::Deferred(batch) => {
                    batch.send().await.map_or_else(Part::Failed, Part::Pending)
                }
                sent => sent,
            };
            topic.partitions.push((index, part));
        }
    }
    topics
}

/// Looks up the topic of a request entry, and authorizes writing to it.
fn find_topic(context: &Context, data: &TopicProduceData) -> Result<Arc<TopicHandle>, ErrorCode> {
    match context.version >= TOPIC_ID_VERSION {
        true => context.topic_by_id(Operation::Write, data.topic_id),
        false => context.topic(Operation::Write, &data.name),
    }
}

struct SentTopic {
    name: TopicName,
    topic_id: uuid::Uuid,
    /// `None` if there is no such topic.
    handle: Option<Arc<TopicHandle>>,
    partitions: Vec<(i32, Part)>,
}

/// Sends every batch to its partition, or rejects it if `verified` has an error for it. The result
/// holds no reference to the request's frame, so the frame is freed once the batches are in the
/// log.
fn send(
    context: &Context,
    request: ProduceRequest,
    mut verified: Result<Verified, Failure>,
    memory: Option<Held>,
) -> Vec<SentTopic> {
    let acks = match request.acks {
        0 => Some(Acks::None),
        1 => Some(Acks::Leader),
        -1 => Some(Acks::All),
        _ => None,
    };
    let wait_ms_max = i64::from(request.timeout_ms.max(0));
    let now_ms = clock::now_ms();
    let mut is_deferring = false;
    request
        .topic_data
        .into_iter()
        .enumerate()
        .map(|(topic_at, data)| {
            let topic = find_topic(context, &data);
            let partitions = data
                .partition_data
                .into_iter()
                .enumerate()
                .map(|(at, partition)| {
                    let index = partition.index;
                    let guard = match &mut verified {
                        Ok(verified) => verified.remove(&(topic_at, at)).unwrap_or(Ok(None)),
                        Err(failure) => Err(failure.clone()),
                    };
                    let part = match (&topic, acks) {
                        (_, None) => Part::Failed(Failure::new(ErrorCode::InvalidRequiredAcks)),
                        (Err(code), _) => Part::Failed(guard.err().unwrap_or(Failure::new(*code))),
                        (Ok(topic), Some(acks)) => guard
                            .and_then(|guard| {
                                let within = (acks, wait_ms_max);
                                let with = (guard, memory.clone());
                                check_part(context, topic, partition, within, with, now_ms)
                            })
                            .map_or_else(Part::Failed, |it| it.send_or_defer(&mut is_deferring)),
                    };
                    (index, part)
                })
                .collect();
            SentTopic {
                name: topic_name(&data.name),
                topic_id: data.topic_id,
                handle: topic.ok(),
                partitions,
            }
        })
        .collect()
}

fn check_part(
    context: &Context,
    topic: &Arc<TopicHandle>,
    data: PartitionProduceData,
    (acks, wait_ms_max): (Acks, i64),
    (guard, memory): (Option<VerificationGuard>, Option<Held>),
    now_ms: i64,
) -> Result<Unvalidated, Failure> {
    if topic.is_internal() {
        return Err(Failure::saying(
            ErrorCode::InvalidTopicException,
            format!("Cannot append to internal topic {}", topic.name),
        ));
    }
    topic
        .check_writable()
        .map_err(|reason| Failure::saying(ErrorCode::PolicyViolation, reason))?;
    let partition = topic.open_partition(data.index).map_err(Failure::new)?;
    let batch = data.records.filter(|records| !records.is_empty());
    let batch = batch.ok_or_else(|| {
        Failure::saying(
            ErrorCode::InvalidRecord,
            "a produce request must hold exactly one record batch for each partition",
        )
    })?;
    let config = topic.config();
    let header = BatchHeader::parse(&batch)
        .map_err(|error| Failure::saying(ErrorCode::CorruptMessage, error.to_string()))?;
    if header.size_in_bytes() < batch.len() {
        return Err(Failure::saying(
            ErrorCode::InvalidRecord,
            "a produce request must hold exactly one record batch for each partition",
        ));
    }
    Ok(Unvalidated {
        batch,
        rules: validation_rules(&config, context.version),
        now_ms,
        partition,
        acks,
        wait_ms_max,
        guard,
        memory,
    })
}

fn refused(error: ValidationError) -> Failure {
    Failure {
        code: error.code(),
        message: Some(error.to_string()),
        records: error
            .record_errors()
            .map(|records| {
                records
                    .iter()
                    .map(|(index, message)| (*index, message.clone()))
                    .collect()
            })
            .unwrap_or_default(),
    }
}

async fn collect(context: &Context, topics: Vec<SentTopic>) -> ProduceResponse {
    let mut responses = Vec::with_capacity(topics.len());
    let mut misdirected = false;
    for topic in topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        let mut failures = 0;
        for (index, part) in topic.partitions {
            let outcome = match part {
                Part::Failed(failure) => Err(failure),
                // Unreachable: `Sent::finish` has sent all deferred batches.
                Part::Deferred(_) => Err(Failure::new(ErrorCode::UnknownServerError)),
                Part::Pending(pending) => pending.answer().await.map_err(append_failure),
            };
            let answer = PartitionProduceResponse::default().with_index(index);
            partitions.push(match outcome {
                Ok(appended) => succeeded(answer, &appended),
                Err(failure) => {
                    misdirected |= failure.code == ErrorCode::NotLeaderOrFollower;
                    failures += u64::from(!is_misdirected(failure.code));
                    failed(answer, failure)
                }
            });
        }
        if let Some(handle) = &topic.handle {
            handle.served().produced(partitions.len() as u64, failures);
        }
        responses.push(
            TopicProduceResponse::default()
                .with_name(topic.name)
                .with_topic_id(topic.topic_id)
                .with_partition_responses(partitions),
        );
    }
    let mut response = ProduceResponse::default()
        .with_responses(responses)
        .with_throttle_time_ms(context.account.throttle_time_ms());
    if misdirected && context.version >= LEADER_HINT_VERSION {
        hint_leaders(context, &mut response);
    }
    response
}

/// Adds leader hints to the response, for the partitions that this broker does not lead.
fn hint_leaders(context: &Context, response: &mut ProduceResponse) {
    let broker = &context.broker;
    let mut leaders = std::collections::BTreeMap::new();
    for topic in &mut response.responses {
        let handle = match context.version >= TOPIC_ID_VERSION {
            true => broker.node.topics.by_id(topic.topic_id),
            false => broker.node.topics.by_name(&topic.name),
        };
        for partition in &mut topic.partition_responses {
            if partition.error_code == ErrorCode::NotLeaderOrFollower.code()
                && let Some(handle) = &handle
                && let Some(led) = broker.node.leadership(handle.topic_id, partition.index)
                && let Some(leader) = broker.node.address_of(led.leader, &context.peer.listener)
            {
                partition.current_leader = LeaderIdAndEpoch::default()
                    .with_leader_id(BrokerId(led.leader))
                    .with_leader_epoch(led.leader_epoch);
                leaders.insert(led.leader, leader);
            }
        }
    }
    response.node_endpoints = leaders
        .into_values()
        .map(|leader| {
            NodeEndpoint::default()
                .with_node_id(BrokerId(leader.node_id))
                .with_host(StrBytes::from_string(leader.host))
                .with_port(i32::from(leader.port))
                .with_rack(leader.rack.map(StrBytes::from_string))
        })
        .collect();
}

fn succeeded(answer: PartitionProduceResponse, appended: &Appended) -> PartitionProduceResponse {
    answer
        .with_base_offset(appended.base_offset)
        .with_log_append_time_ms(appended.log_append_time_ms)
        .with_log_start_offset(appended.log_start_offset)
}

fn failed(answer: PartitionProduceResponse, failure: Failure) -> PartitionProduceResponse {
    let records = failure
        .records
        .into_iter()
        .map(|(index, message)| {
            BatchIndexAndErrorMessage::default()
                .with_batch_index(index)
                .with_batch_index_error_message(Some(StrBytes::from_string(message)))
        })
        .collect();
    answer
        .with_error_code(failure.code.code())
        .with_base_offset(-1)
        .with_log_append_time_ms(-1)
        .with_log_start_offset(-1)
        .with_record_errors(records)
        .with_error_message(failure.message.map(StrBytes::from_string))
}

/// Whether the error only means that the client must retry on another broker. Such errors do not
/// count as failures of this broker.
pub fn is_misdirected(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotLeaderOrFollower
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
    )
}

fn append_failure(error: AppendError) -> Failure {
    Failure::saying(error.code(), error.to_string())
}
