//! Fetch, versions 4 to 18.
//!
//! Partitions are read in the order of the request until its limits are reached. The first batch is
//! sent whole, whatever its size. If there is too little to send, the request waits for commits,
//! for at most its `max_wait_ms`; an error in any partition ends the wait. Records go from the
//! log's mapping to the socket without a copy. Records that are not in memory are first brought in
//! on a thread that may block.
//!
//! With `read_committed`, the records end at the last stable offset and come with the list of
//! aborted transactions (KIP-98), from followers as well. Sessions: `services::fetch_sessions`
//! (KIP-227). Leader hints: KIP-951. Brokers replicate with Raft, so a request with a replica id is
//! refused with NOT_LEADER_OR_FOLLOWER.
//!
//! Consumers may read from any replica from version 11 on (KIP-392). If `replica.selector.class`
//! says so, the leader sends consumers that give a rack to a replica in that rack: [`selector`]. A
//! follower serves what it knows to be committed. Like Kafka's followers, it answers with no
//! records up to the end of its log and with OFFSET_OUT_OF_RANGE beyond it, on which a consumer
//! asks the leader again.
//!
//! Records in the remote store (KIP-405) are sent only from its cache. Until their download has
//! ended, the partition has no records, and the others are answered as usual. If the store fails,
//! the error is KAFKA_STORAGE_ERROR, which clients retry.
//!
//! Before version 11, the empty batches of mirrors are left out or replaced: [`padding`].

mod padding;
mod selector;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use streamgauge_node::services::fetch_sessions::{
    FINAL_EPOCH, FetchedPartition, NO_SESSION, Plan, SessionRequest, Told, TopicKey, Wanted,
};
use streamgauge_process::clock;
use streamgauge_process::logging;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::fetch_response::{
    self, CurrentLeader, FetchPartition, FetchResponse, FetchTopic, NodeEndpoint,
};
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::tiers::{self, RemoteError};
use streamgauge_replica::shard::view::PartitionView;
use streamgauge_replica::topics::TopicHandle;
use streamgauge_security::Operation;
use streamgauge_security::quota::Quota;
use streamgauge_storage::AbortedTransaction;
use streamgauge_storage::log::ReadError;
use tokio::time::Instant;
use uuid::Uuid;

use super::kafka::FetchRequest;
use super::produce::is_misdirected;
use super::{Answer, Context, Handling, Request, RequestError};

const SESSION_VERSION: i16 = 7;
const RACK_VERSION: i16 = 11;
const TOPIC_ID_VERSION: i16 = 13;
const LEADER_HINT_VERSION: i16 = 12;
const REPLICA_STATE_VERSION: i16 = 15;
const NODE_ENDPOINT_VERSION: i16 = 16;
const READ_COMMITTED: i8 = 1;
/// A session ends if it has more partitions that its client cannot read here. Otherwise anybody
/// could fill the memory with made-up ones.
const UNKNOWN_IN_SESSION_MAX: usize = 1_000;

pub fn handle(request: Request) -> Result<Handling, RequestError> {
    let fetch: FetchRequest = request.decode()?;
    let context = request.context;
    Ok(Handling {
        answer: Box::pin(async move {
            let (response, waited) = answer(&context, fetch).await;
            Ok(Answer {
                pieces: response.encode(context.correlation_id, context.version)?,
                waited,
                ..Answer::default()
            })
        }),
    })
}

/// The limits of one request.
struct Limits {
    min_bytes: usize,
    max_bytes: usize,
    /// Not even one batch is sent, or a client could escape its quota with new connections.
    is_over_quota: bool,
    read_committed: bool,
    from_replica: bool,
    /// Whether a replica that does not lead may answer.
    from_any_replica: bool,
    /// Empty if the consumer gives no rack. A copy: the request's frame must not stay in memory
    /// while the request waits.
    rack: String,
    deadline: Instant,
}

/// The part of the answer for one partition.
struct Part {
    key: FetchedPartition,
    answer: FetchPartition,
    /// The partition's own limit ended the read, so waiting would not bring more.
    limited: bool,
    /// The error lies with the remote store. The request waits as usual, or its client would ask
    /// again at once for as long as the store is down.
    has_remote_error: bool,
}

impl Part {
    fn bytes(&self) -> usize {
        self.answer.records.iter().map(bytes::Bytes::len).sum()
    }

    fn failed(&self) -> bool {
        self.answer.error_code != 0
    }

    /// Whether there is an error that is not solved by asking another broker.
    fn has_gone_wrong(&self) -> bool {
        let code = ErrorCode::try_from_code(self.answer.error_code);
        code.is_some_and(|code| !is_misdirected(code))
    }

    fn is_sent_elsewhere(&self) -> bool {
        self.answer.preferred_read_replica >= 0
    }

    fn ends_the_wait(&self) -> bool {
        (self.failed() && !self.has_remote_error) || self.limited || self.is_sent_elsewhere()
    }
}

/// The topics of a request, or why the client cannot read them.
type Topics = HashMap<TopicKey, Result<Arc<TopicHandle>, ErrorCode>>;

/// Also returns for how long the request waited for records.
async fn answer(context: &Context, request: FetchRequest) -> (FetchResponse, Duration) {
    let broker = &context.broker;
    let limits = limits(context, &request);
    let planned = broker.fetch_sessions.plan(
        session_request(context.version, request),
        clock::steady_ms(),
    );
    let mut plan = match planned {
        Ok(plan) => plan,
        Err(code) => {
            let refused = FetchResponse {
                error_code: code.code(),
                ..FetchResponse::default()
            };
            return (refused, Duration::ZERO);
        }
    };
    let mut topics = Topics::new();
    for ((topic, _), _) in &plan.partitions {
        if !topics.contains_key(topic) {
            let found = match topic {
                TopicKey::Name(name) => context.topic(Operation::Read, name),
                TopicKey::Id(id) => context.topic_by_id(Operation::Read, *id),
            };
            topics.insert(topic.clone(), found);
        }
    }
    let unknown = plan
        .partitions
        .iter()
        .filter(|(key, _)| find(&topics, key).is_none());
    if plan.partitions.len() > UNKNOWN_IN_SESSION_MAX && unknown.count() > UNKNOWN_IN_SESSION_MAX {
        broker
            .fetch_sessions
            .close(std::mem::replace(&mut plan.session_id, NO_SESSION));
    }
    let (parts, waited) = read_until_enough(context, &plan, &topics, &limits).await;
    count(&topics, &parts);
    let bytes: usize = parts.iter().map(Part::bytes).sum();
    context.account.charge(Quota::FetchedBytes, bytes as f64);
    (respond(context, &plan, &topics, parts), waited)
}

/// Counts what was fetched, by topic.
fn count(topics: &Topics, parts: &[Part]) {
    for parts in parts.chunk_by(|one, next| one.key.0 == next.key.0) {
        let topic = parts.first().and_then(|part| topics.get(&part.key.0));
        if let Some(Ok(topic)) = topic {
            let failures = parts.iter().filter(|part| part.has_gone_wrong()).count();
            let bytes: usize = parts.iter().map(Part::bytes).sum();
            let served = topic.served();
            served.fetched(parts.len() as u64, failures as u64, bytes as u64);
        }
    }
}

fn limits(context: &Context, request: &FetchRequest) -> Limits {
    let max_wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let max_bytes = request
        .max_bytes
        .min(context.broker.node.config.fetch_max_bytes);
    let replica_id = match context.version >= REPLICA_STATE_VERSION {
        true => request.replica_state.replica_id,
        false => request.replica_id,
    };
    let allowed = context.account.fetch_bytes_max().unwrap_or(usize::MAX);
    Limits {
        min_bytes: usize::try_from(request.min_bytes).unwrap_or(0).min(allowed),
        max_bytes: usize::try_from(max_bytes).unwrap_or(0).min(allowed),
        is_over_quota: allowed == 0,
        read_committed: request.isolation_level == READ_COMMITTED,
        from_replica: replica_id.0 >= 0,
        from_any_replica: context.version >= RACK_VERSION,
        rack: request.rack_id.to_string(),
        deadline: Instant::now() + max_wait,
    }
}

fn session_request(version: i16, request: FetchRequest) -> SessionRequest {
    let uses_ids = version >= TOPIC_ID_VERSION;
    let topic_key = |name: &str, id: Uuid| match uses_ids {
        true => TopicKey::Id(id),
        false => TopicKey::named(name),
    };
    let mut partitions = Vec::new();
    for topic in request.topics {
        let key = topic_key(&topic.topic, topic.topic_id);
        partitions.extend(topic.partitions.into_iter().map(|partition| {
            let wanted = Wanted {
                current_leader_epoch: partition.current_leader_epoch,
                fetch_offset: partition.fetch_offset,
                partition_max_bytes: partition.partition_max_bytes,
            };
            ((key.clone(), partition.partition), wanted)
        }));
    }
    let mut forgotten = Vec::new();
    for topic in request.forgotten_topics_data {
        let key = topic_key(&topic.topic, topic.topic_id);
        let indexes = topic.partitions.into_iter();
        forgotten.extend(indexes.map(|index| (key.clone(), index)));
    }
    let (session_id, epoch) = match version >= SESSION_VERSION {
        true => (request.session_id, request.session_epoch),
        false => (NO_SESSION, FINAL_EPOCH),
    };
    SessionRequest {
        session_id,
        epoch,
        partitions,
        forgotten,
        uses_ids,
    }
}

async fn read_until_enough(
    context: &Context,
    plan: &Plan,
    topics: &Topics,
    limits: &Limits,
) -> (Vec<Part>, Duration) {
    let changed = &context.peer.changed;
    let mut waited = Duration::ZERO;
    loop {
        // Registered before looking, so that a commit in between is not missed.
        for (key, _) in &plan.partitions {
            if let Some(partition) = find(topics, key) {
                partition.view().wake(changed);
            }
        }
        let parts = read_all(context, plan, topics, limits).await;
        let bytes: usize = parts.iter().map(Part::bytes).sum();
        let done = bytes >= limits.min_bytes
            || parts.iter().any(Part::ends_the_wait)
            || parts.is_empty()
            || Instant::now() >= limits.deadline;
        if done {
            return (parts, waited);
        }
        let begun = Instant::now();
        tokio::select! {
            biased;
            () = context.broker.node.stopping() => return (parts, waited),
            () = changed.notified() => {}
            () = tokio::time::sleep_until(limits.deadline) => {}
        }
        waited += begun.elapsed();
    }
}

fn find(topics: &Topics, (topic, index): &FetchedPartition) -> Option<PartitionHandle> {
    topics.get(topic)?.as_ref().ok()?.partition(*index)
}

async fn read_all(context: &Context, plan: &Plan, topics: &Topics, limits: &Limits) -> Vec<Part> {
    let mut parts = Vec::with_capacity(plan.partitions.len());
    let mut bytes_left = limits.max_bytes;
    let mut any = limits.is_over_quota;
    for (key, wanted) in &plan.partitions {
        let part = read_part(context, topics, key, wanted, limits, bytes_left, !any).await;
        let bytes = part.bytes();
        any |= bytes > 0;
        bytes_left = bytes_left.saturating_sub(bytes);
        parts.push(part);
    }
    parts
}

fn failed_part(index: i32, code: ErrorCode) -> FetchPartition {
    FetchPartition {
        partition_index: index,
        error_code: code.code(),
        ..FetchPartition::default()
    }
}

async fn read_part(
    context: &Context,
    topics: &Topics,
    key: &FetchedPartition,
    wanted: &Wanted,
    limits: &Limits,
    bytes_left: usize,
    at_least_one: bool,
) -> Part {
    let without_records = |answer| Part {
        key: key.clone(),
        answer,
        limited: false,
        has_remote_error: false,
    };
    let partition = match partition(topics, key) {
        Ok(partition) => partition,
        Err(code) => return without_records(failed_part(key.1, code)),
    };
    let view = partition.view();
    let led = match limits.from_replica {
        true => Err(ErrorCode::NotLeaderOrFollower),
        false if limits.from_any_replica => check_replica(view, wanted.current_leader_epoch),
        false => check_leader(view, wanted.current_leader_epoch),
    };
    if let Err(code) = led {
        let mut answer = failed_part(key.1, code);
        if context.version >= LEADER_HINT_VERSION
            && let Some(led) = context.broker.node.leadership(view.key().topic_id, key.1)
        {
            answer.current_leader = Some(CurrentLeader {
                leader_id: led.leader,
                leader_epoch: led.leader_epoch,
            });
        }
        return without_records(answer);
    }
    let partition_max = usize::try_from(wanted.partition_max_bytes).unwrap_or(0);
    let (high_watermark, last_stable_offset) = (view.high_watermark(), view.last_stable_offset());
    if view.is_serving()
        && let Some(preferred) = selector::preferred(context, view, &limits.rack)
        && (view.log_start_offset()..=high_watermark).contains(&wanted.fetch_offset)
    {
        return without_records(FetchPartition {
            partition_index: key.1,
            high_watermark,
            last_stable_offset,
            log_start_offset: view.log_start_offset(),
            aborted_transactions: limits.read_committed.then(Vec::new),
            preferred_read_replica: preferred,
            ..FetchPartition::default()
        });
    }
    let bytes_max = partition_max.min(bytes_left);
    let offset_limit = match limits.read_committed {
        true => last_stable_offset,
        false => high_watermark,
    };
    let log = partition.tiers();
    let read_at = |offset| async move {
        let wanted = tiers::Wanted {
            offset,
            bytes_max,
            offset_limit,
            at_least_one,
            lists_aborted: limits.read_committed,
        };
        let found = log.try_read(wanted, &context.peer.changed).await?;
        Ok::<_, ReadError>((found.read, found.aborted))
    };
    // A promoted mirror keeps its padding.
    let controller = &context.broker.node.controller;
    let hides_padding = context.version < padding::PADDING_VERSION
        && controller.read(|image| image.mirror(view.key().topic_id).is_some());
    let read = match hides_padding {
        true => padding::read_without(wanted.fetch_offset, offset_limit, read_at).await,
        false => read_at(wanted.fetch_offset).await,
    };
    let read = read.or_else(|error| match RemoteError::of(&error) {
        Some(RemoteError::Pending) => Ok(Default::default()),
        _ => Err(error),
    });
    let has_remote_error = read.as_ref().is_err_and(|it| RemoteError::of(it).is_some());
    let mut limited = false;
    let answer = match read {
        Ok((read, aborted)) => {
            limited = read.limited && partition_max <= bytes_left;
            FetchPartition {
                partition_index: key.1,
                high_watermark,
                last_stable_offset,
                log_start_offset: view.log_start_offset(),
                aborted_transactions: (limits.read_committed)
                    .then(|| aborted.iter().map(told).collect()),
                records: read.slices,
                ..FetchPartition::default()
            }
        }
        Err(ReadError::OffsetOutOfRange { .. }) => failed_part(key.1, ErrorCode::OffsetOutOfRange),
        // The download has logged it.
        Err(_) if has_remote_error => failed_part(key.1, ErrorCode::KafkaStorageError),
        Err(ReadError::Io(error)) => {
            logging::error!(?key, %error, "partition cannot be read");
            failed_part(key.1, ErrorCode::KafkaStorageError)
        }
    };
    Part {
        key: key.clone(),
        answer,
        limited,
        has_remote_error,
    }
}

fn told(aborted: &AbortedTransaction) -> fetch_response::AbortedTransaction {
    fetch_response::AbortedTransaction {
        producer_id: aborted.producer_id,
        first_offset: aborted.first_offset,
    }
}

fn partition(topics: &Topics, key: &FetchedPartition) -> Result<PartitionHandle, ErrorCode> {
    let (topic, index) = key;
    let found = topics
        .get(topic)
        .ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let found = found.as_ref().map_err(|code| *code)?;
    found.open_partition(*index)
}

/// Whether this broker may answer as the partition's leader, at the epoch that the client knows
/// (KIP-320).
pub fn check_leader(view: &PartitionView, current_leader_epoch: i32) -> Result<(), ErrorCode> {
    check_epoch(view, current_leader_epoch)?;
    match view.is_serving() {
        true => Ok(()),
        false => Err(ErrorCode::NotLeaderOrFollower),
    }
}

/// Whether the replica here may answer a consumer. It must lead or follow a leader, or the consumer
/// would wait for records that never come.
fn check_replica(view: &PartitionView, current_leader_epoch: i32) -> Result<(), ErrorCode> {
    check_epoch(view, current_leader_epoch)?;
    match view.is_serving() || view.follows() {
        true => Ok(()),
        false => Err(ErrorCode::NotLeaderOrFollower),
    }
}

fn check_epoch(view: &PartitionView, current_leader_epoch: i32) -> Result<(), ErrorCode> {
    if view.is_deleted() {
        return Err(ErrorCode::UnknownTopicOrPartition);
    }
    if current_leader_epoch >= 0 {
        let known = view.leader_epoch();
        if current_leader_epoch < known {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if current_leader_epoch > known {
            return Err(ErrorCode::UnknownLeaderEpoch);
        }
    }
    Ok(())
}

fn respond(context: &Context, plan: &Plan, topics: &Topics, parts: Vec<Part>) -> FetchResponse {
    let told: Vec<_> = parts
        .iter()
        .map(|part| {
            let told = Told {
                high_watermark: part.answer.high_watermark,
                log_start_offset: part.answer.log_start_offset,
            };
            let is_news = part.failed() || part.is_sent_elsewhere() || part.bytes() > 0;
            (part.key.clone(), told, is_news)
        })
        .collect();
    let news = match plan.session_id {
        NO_SESSION => vec![true; parts.len()],
        session_id => context.broker.fetch_sessions.told(session_id, &told),
    };
    let mut answered: Vec<FetchTopic> = Vec::new();
    let mut hinted = BTreeSet::new();
    for (part, is_news) in parts.into_iter().zip(news) {
        if plan.incremental && !is_news {
            continue;
        }
        hinted.extend(part.answer.current_leader.as_ref().map(|led| led.leader_id));
        let (name, topic_id) = match &part.key.0 {
            TopicKey::Name(name) => (&**name, Uuid::nil()),
            TopicKey::Id(id) => {
                let known = topics
                    .get(&part.key.0)
                    .and_then(|found| found.as_ref().ok());
                (known.map_or("", |topic| &topic.name), *id)
            }
        };
        match answered.last_mut() {
            Some(last) if last.name.as_str() == name && last.topic_id == topic_id => {
                last.partitions.push(part.answer);
            }
            _ => answered.push(FetchTopic {
                name: StrBytes::from_string(name.to_owned()),
                topic_id,
                partitions: vec![part.answer],
            }),
        }
    }
    let node_endpoints = match context.version >= NODE_ENDPOINT_VERSION {
        true => endpoints(context, hinted),
        false => Vec::new(),
    };
    FetchResponse {
        throttle_time_ms: context.account.throttle_time_ms(),
        error_code: 0,
        session_id: plan.session_id,
        topics: answered,
        node_endpoints,
    }
}

/// The addresses of the leaders that a response names.
pub(super) fn endpoints(context: &Context, leaders: BTreeSet<i32>) -> Vec<NodeEndpoint> {
    let node = &context.broker.node;
    leaders
        .into_iter()
        .filter_map(|leader| node.address_of(leader, &context.peer.listener))
        .map(|leader| NodeEndpoint {
            node_id: leader.node_id,
            host: StrBytes::from_string(leader.host),
            port: i32::from(leader.port),
            rack: leader.rack.map(StrBytes::from_string),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::kafka::TopicName;
    use super::super::kafka::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
    use super::*;
    use streamgauge_config::ConfigLoader;
    use streamgauge_replica::shard::partition::log_config;
    use streamgauge_replica::shard::view::PartitionKey;
    use streamgauge_replica::topics::TOPIC_NAME_BYTES_MAX;
    use streamgauge_storage::disk::real::RealDisk;
    use streamgauge_storage::log::{Log, LogStart};

    #[test]
    fn the_partitions_of_a_topic_share_its_name() {
        let name = TopicName(StrBytes::from_string("t".repeat(32_767)));
        let topic = FetchTopic::default()
            .with_topic(name.clone())
            .with_partitions(vec![FetchPartition::default(); 3]);
        let forgotten = ForgottenTopic::default()
            .with_topic(name)
            .with_partitions(vec![0, 1, 2]);
        let request = FetchRequest::default()
            .with_topics(vec![topic])
            .with_forgotten_topics_data(vec![forgotten]);
        let request = session_request(TOPIC_ID_VERSION - 1, request);
        let wanted = request.partitions.iter().map(|(key, _)| key);
        for keys in [
            wanted.collect(),
            request.forgotten.iter().collect::<Vec<_>>(),
        ] {
            let names = keys.iter().map(|(topic, _)| match topic {
                TopicKey::Name(name) => name,
                TopicKey::Id(id) => panic!("{id}"),
            });
            let names: Vec<_> = names.collect();
            assert_eq!(names.len(), 3);
            assert!(names.iter().all(|name| Arc::ptr_eq(name, names[0])));
            assert_eq!(names[0].len(), TOPIC_NAME_BYTES_MAX + 1);
        }
    }

    #[test]
    fn consumers_may_read_from_a_replica_that_follows_a_leader() {
        let directory = tempfile::tempdir().unwrap();
        let config = ConfigLoader::new().finish("test").unwrap().topic_defaults;
        let log = Log::create(
            Arc::new(RealDisk),
            &directory.path().join("t-0"),
            log_config(&config),
            LogStart::of_new_partition(),
            "AAAAAAAAAAAAAAAAAAAABw",
            0,
        )
        .unwrap();
        let key = PartitionKey {
            topic_id: Uuid::from_u128(7),
            index: 0,
        };
        let view = PartitionView::new(key, log.reader(), 0);
        let nobody = Err(ErrorCode::NotLeaderOrFollower);
        assert_eq!(check_replica(&view, -1), nobody);
        view.publish_leadership(2, 5, false);
        assert_eq!(check_replica(&view, -1), nobody, "it only knows one");
        view.publish_follows(true);
        assert_eq!(check_replica(&view, -1), Ok(()));
        assert_eq!(check_replica(&view, 5), Ok(()));
        assert_eq!(check_replica(&view, 4), Err(ErrorCode::FencedLeaderEpoch));
        assert_eq!(check_replica(&view, 6), Err(ErrorCode::UnknownLeaderEpoch));
        assert_eq!(check_leader(&view, 5), nobody);
        view.publish_follows(false);
        view.publish_leadership(-1, 6, false);
        assert_eq!(check_replica(&view, -1), nobody, "it follows nobody");
    }
}
