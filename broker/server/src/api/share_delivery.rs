//! ShareFetch and ShareAcknowledge, versions 1 and 2 (KIP-932, KIP-1206, KIP-1222).
//!
//! Acknowledgements are applied at once, and the response waits for their commit. The fetch begins
//! after that, and waits for records for at most its `max_wait_ms`. The response has only the
//! partitions with records, errors or acknowledgements. As in Kafka, membership in the group is not
//! checked.
//!
//! Java's consumer treats most partition errors as fatal. So errors of the share coordinator are
//! returned as KAFKA_STORAGE_ERROR, NOT_LEADER_OR_FOLLOWER or UNKNOWN_TOPIC_OR_PARTITION, with a
//! message.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::fetch_response::{CurrentLeader, NodeEndpoint};
use streamgauge_protocol::share_fetch_response::{
    ShareFetchPartition, ShareFetchResponse, ShareFetchTopic,
};
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::TopicHandle;
use streamgauge_security::quota::Quota;
use streamgauge_security::{Operation, Resource};
use streamgauge_share::{Commit, Limits, Session, SessionRequest};
use tokio::time::Instant;
use uuid::Uuid;

use super::fetch::{check_leader, endpoints};
use super::kafka::share_acknowledge_response::{
    self as acknowledged, PartitionData, ShareAcknowledgeTopicResponse,
};
use super::kafka::{
    BrokerId, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest,
};
use super::produce::is_misdirected;
use super::{Answer, Context, Handling, Request, RequestError};

/// The acquire mode in which `max_records` may be exceeded up to the end of a batch.
const BATCH_OPTIMIZED: i8 = 0;
/// The acquire mode in which `max_records` is a strict limit.
const RECORD_LIMIT: i8 = 1;

/// For each partition, the pending commit of its acknowledgements, or `None` if it has none.
type Commits = Vec<(PartitionKey, Result<Option<Commit>, Refusal>)>;

/// The partitions of a response.
type Parts = BTreeMap<PartitionKey, ShareFetchPartition>;

pub(super) fn fetch(request: Request) -> Result<Handling, RequestError> {
    let fetch: ShareFetchRequest = request.decode()?;
    let context = request.context;
    // Extract all that is needed now, so that the frame is freed before the request waits.
    let (limits, begun) = (limits(&context, &fetch), begin_fetch(&context, &fetch));
    Ok(Handling {
        answer: Box::pin(async move {
            let (mut response, waited) = match begun {
                Ok((session, commits)) => answer_fetch(&context, session, commits, limits).await,
                Err(refusal) => refuse_fetch(&context, refusal, limits.deadline).await,
            };
            response.throttle_time_ms = context.account.throttle_time_ms();
            Ok(Answer {
                pieces: response.encode(context.correlation_id)?,
                waited,
                ..Answer::default()
            })
        }),
    })
}

pub(super) async fn acknowledge(
    context: Context,
    request: ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    let (session, commits) = match begin_acknowledge(&context, &request) {
        Ok(begun) => begun,
        Err(refusal) => {
            let mut refused = ShareAcknowledgeResponse::default();
            (refused.error_code, refused.error_message) = told(refusal);
            return refused;
        }
    };
    let (topics, leaders) = by_topic(&context, await_commits(commits).await);
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(acknowledged_partition);
        ShareAcknowledgeTopicResponse::default()
            .with_topic_id(topic.topic_id)
            .with_partitions(partitions.collect())
    });
    let leaders = leaders.into_iter().map(|leader| {
        acknowledged::NodeEndpoint::default()
            .with_node_id(BrokerId(leader.node_id))
            .with_host(leader.host)
            .with_port(leader.port)
            .with_rack(leader.rack)
    });
    ShareAcknowledgeResponse::default()
        .with_responses(topics.collect())
        .with_node_endpoints(leaders.collect())
        .with_acquisition_lock_timeout_ms(session.lock_duration_ms())
}

fn acknowledged_partition(part: ShareFetchPartition) -> PartitionData {
    let mut data = PartitionData::default()
        .with_partition_index(part.partition_index)
        .with_error_code(part.acknowledge_error_code)
        .with_error_message(part.acknowledge_error_message);
    let leader = part.current_leader;
    data.current_leader.leader_id = leader.map_or(-1, |it| it.leader_id);
    data.current_leader.leader_epoch = leader.map_or(-1, |it| it.leader_epoch);
    data
}

fn limits(context: &Context, request: &ShareFetchRequest) -> Limits {
    let size = |bytes: i32| usize::try_from(bytes).unwrap_or(0);
    let bytes_max = size(
        request
            .max_bytes
            .min(context.broker.node.config.fetch_max_bytes),
    );
    let bytes_max = bytes_max.min(context.account.fetch_bytes_max().unwrap_or(usize::MAX));
    let max_wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    Limits {
        records_max: request.max_records.into(),
        is_strict: request.share_acquire_mode == RECORD_LIMIT,
        bytes_min: size(request.min_bytes).min(bytes_max),
        bytes_max,
        deadline: Instant::now() + max_wait,
    }
}

fn begin_fetch(
    context: &Context,
    request: &ShareFetchRequest,
) -> Result<(Session, Commits), Refusal> {
    let group = request.group_id.as_ref().map_or("", |id| id.as_str());
    context.demand(Operation::Read, Resource::Group(group))?;
    check_fetch(request)?;
    let (mut named, mut acknowledged, mut forgotten) = (Vec::new(), Vec::new(), Vec::new());
    for topic in &request.topics {
        for partition in &topic.partitions {
            let key = key(topic.topic_id, partition.partition_index);
            named.push(key);
            if !partition.acknowledgement_batches.is_empty() {
                acknowledged.push((key, &partition.acknowledgement_batches));
            }
        }
    }
    for topic in &request.forgotten_topics_data {
        forgotten.extend(topic.partitions.iter().map(|it| key(topic.topic_id, *it)));
    }
    let session = SessionRequest {
        group,
        member: request.member_id.as_deref().unwrap_or_default(),
        epoch: request.share_session_epoch,
        partitions: &named,
        forgotten: Some(forgotten.as_slice()),
        has_acknowledgements: !acknowledged.is_empty(),
    };
    let session = (context.broker.share_partitions).session(&context.peer.share, &session)?;
    let mut lookup = Lookup::new(context);
    let commits = acknowledged.into_iter().map(|(key, batches)| {
        let batches = (batches.iter()).map(|it| {
            (
                it.first_offset,
                it.last_offset,
                it.acknowledge_types.as_slice(),
            )
        });
        (
            key,
            lookup.acknowledge(&session, key, batches, request.is_renew_ack),
        )
    });
    let commits = commits.collect();
    Ok((session, commits))
}

fn check_fetch(request: &ShareFetchRequest) -> Result<(), Refusal> {
    let invalid = |message: &str| Err(Refusal::new(ErrorCode::InvalidRequest, message));
    let wanted = [
        request.max_wait_ms,
        request.min_bytes,
        request.max_bytes,
        request.max_records,
    ];
    // A renewal must not also fetch: the renewed locks could expire while it waits for records.
    if request.is_renew_ack && wanted != [0; 4] {
        return invalid("a renewal must set MaxWaitMs, MinBytes, MaxBytes and MaxRecords to 0");
    }
    match request.share_acquire_mode {
        BATCH_OPTIMIZED | RECORD_LIMIT => Ok(()),
        _ => invalid("the acquire mode is neither batch_optimized nor record_limit"),
    }
}

fn begin_acknowledge(
    context: &Context,
    request: &ShareAcknowledgeRequest,
) -> Result<(Session, Commits), Refusal> {
    let group = request.group_id.as_ref().map_or("", |id| id.as_str());
    context.demand(Operation::Read, Resource::Group(group))?;
    let (mut named, mut acknowledged) = (Vec::new(), Vec::new());
    for topic in &request.topics {
        for partition in &topic.partitions {
            named.push(key(topic.topic_id, partition.partition_index));
            acknowledged.push(&partition.acknowledgement_batches);
        }
    }
    let session = SessionRequest {
        group,
        member: request.member_id.as_deref().unwrap_or_default(),
        epoch: request.share_session_epoch,
        partitions: &named,
        forgotten: None,
        has_acknowledgements: true,
    };
    let session = (context.broker.share_partitions).session(&context.peer.share, &session)?;
    let mut lookup = Lookup::new(context);
    let commits = named.into_iter().zip(acknowledged).map(|(key, batches)| {
        let batches = (batches.iter()).map(|it| {
            (
                it.first_offset,
                it.last_offset,
                it.acknowledge_types.as_slice(),
            )
        });
        (
            key,
            lookup.acknowledge(&session, key, batches, request.is_renew_ack),
        )
    });
    let commits = commits.collect();
    Ok((session, commits))
}

/// Waits for the commits, and records their errors by partition. They all run concurrently, so
/// awaiting them in sequence takes as long as the slowest.
async fn await_commits(commits: Commits) -> Parts {
    let mut parts = Parts::new();
    for (key, commit) in commits {
        let outcome = match commit {
            Ok(Some(commit)) => commit.wait().await,
            other => other.map(drop),
        };
        let part = parts.entry(key).or_default();
        if let Err(refusal) = outcome {
            (part.acknowledge_error_code, part.acknowledge_error_message) = told(refusal);
        }
    }
    parts
}

/// Serves a share fetch. Returns the response, and how long the request waited for records.
async fn answer_fetch(
    context: &Context,
    session: Session,
    commits: Commits,
    mut limits: Limits,
) -> (ShareFetchResponse, Duration) {
    let mut parts = await_commits(commits).await;
    let (mut lookup, mut topics, mut partitions) = (Lookup::new(context), Vec::new(), Vec::new());
    let mut has_moved = false;
    for key in session.partitions() {
        match lookup.led(key) {
            Ok((topic, partition)) => {
                topics.push(topic);
                partitions.push(partition);
            }
            Err(code) => {
                has_moved |=
                    code == ErrorCode::NotLeaderOrFollower && other_leader(context, key).is_some();
                parts.entry(key).or_default().error_code = code.code();
            }
        }
    }
    // Respond at once only if a leader has moved or nothing is readable. Other errors may persist,
    // and would make the client retry in a tight loop.
    if has_moved || partitions.is_empty() {
        limits.deadline = Instant::now();
    }
    let (fetched, waited) = session.fetch(&partitions, limits).await;
    let mut bytes_total = 0;
    for ((topic, partition), fetched) in topics.iter().zip(&partitions).zip(fetched) {
        let bytes: usize = fetched.records.iter().map(Bytes::len).sum();
        bytes_total += bytes;
        let has_failed = (fetched.error.as_ref()).is_some_and(|it| !is_misdirected(it.code));
        topic
            .served()
            .fetched(1, u64::from(has_failed), bytes as u64);
        let key = partition.view().key();
        if let Some(refusal) = fetched.error {
            let part = parts.entry(key).or_default();
            (part.error_code, part.error_message) = told(refusal);
        } else if bytes > 0 {
            let part = parts.entry(key).or_default();
            (part.records, part.acquired_records) = (fetched.records, fetched.acquired);
        }
    }
    context
        .account
        .charge(Quota::FetchedBytes, bytes_total as f64);
    let (topics, node_endpoints) = by_topic(context, parts);
    let response = ShareFetchResponse {
        acquisition_lock_timeout_ms: session.lock_duration_ms(),
        topics,
        node_endpoints,
        ..ShareFetchResponse::default()
    };
    (response, waited)
}

/// Builds the error response for a fetch. At the session limit, it first waits until `deadline`, as
/// Kafka does, because the client retries immediately.
async fn refuse_fetch(
    context: &Context,
    refusal: Refusal,
    deadline: Instant,
) -> (ShareFetchResponse, Duration) {
    let begun = Instant::now();
    if refusal.code == ErrorCode::ShareSessionLimitReached {
        let _ = tokio::time::timeout_at(deadline, context.broker.node.stopping()).await;
    }
    let (error_code, error_message) = told(refusal);
    let response = ShareFetchResponse {
        error_code,
        error_message,
        ..ShareFetchResponse::default()
    };
    (response, begun.elapsed())
}

/// Groups the parts by topic, and adds leader hints for partitions that have moved (KIP-951). Also
/// returns the addresses of those leaders.
fn by_topic(context: &Context, parts: Parts) -> (Vec<ShareFetchTopic>, Vec<NodeEndpoint>) {
    let (mut topics, mut leaders) = (Vec::<ShareFetchTopic>::new(), BTreeSet::new());
    for (key, mut part) in parts {
        part.partition_index = key.index;
        let codes = [part.error_code, part.acknowledge_error_code];
        if codes.contains(&ErrorCode::NotLeaderOrFollower.code()) {
            part.current_leader = other_leader(context, key);
            leaders.extend(part.current_leader.map(|it| it.leader_id));
        }
        match topics.last_mut() {
            Some(last) if last.topic_id == key.topic_id => last.partitions.push(part),
            _ => topics.push(ShareFetchTopic {
                topic_id: key.topic_id,
                partitions: vec![part],
            }),
        }
    }
    (topics, endpoints(context, leaders))
}

fn other_leader(context: &Context, key: PartitionKey) -> Option<CurrentLeader> {
    let node = &context.broker.node;
    let led = node.leadership(key.topic_id, key.index)?;
    (led.leader >= 0 && led.leader != node.id()).then_some(CurrentLeader {
        leader_id: led.leader,
        leader_epoch: led.leader_epoch,
    })
}

fn key(topic_id: Uuid, index: i32) -> PartitionKey {
    PartitionKey { topic_id, index }
}

fn told(refusal: Refusal) -> (i16, Option<StrBytes>) {
    let message = Some(refusal.message).filter(|message| !message.is_empty());
    (refusal.code.code(), message.map(StrBytes::from_string))
}

/// Looks up partitions, authorizing Read once for consecutive partitions of the same topic.
struct Lookup<'a> {
    context: &'a Context,
    topic_id: Uuid,
    topic: Result<Arc<TopicHandle>, ErrorCode>,
}

impl<'a> Lookup<'a> {
    fn new(context: &'a Context) -> Self {
        Self {
            context,
            topic_id: Uuid::nil(),
            topic: Err(ErrorCode::UnknownTopicId),
        }
    }

    fn led(&mut self, key: PartitionKey) -> Result<(Arc<TopicHandle>, PartitionHandle), ErrorCode> {
        if key.topic_id != self.topic_id {
            self.topic_id = key.topic_id;
            self.topic = self.context.topic_by_id(Operation::Read, key.topic_id);
        }
        let topic = self.topic.clone()?;
        let partition = topic.open_partition(key.index)?;
        check_leader(partition.view(), -1)?;
        Ok((topic, partition))
    }

    fn acknowledge<'b>(
        &mut self,
        session: &Session,
        key: PartitionKey,
        batches: impl ExactSizeIterator<Item = (i64, i64, &'b [i8])>,
        renews: bool,
    ) -> Result<Option<Commit>, Refusal> {
        self.led(key).map_err(|code| Refusal::new(code, ""))?;
        match batches.len() {
            0 => Ok(None),
            _ => session.acknowledge(key, batches, renews).map(Some),
        }
    }
}
