//! Fetch, versions 4 to 18.
//!
//! Partitions are read in request order until the request's limits are reached. The first batch is
//! sent whole, whatever its size. With less than `min_bytes` to send, the request waits for
//! commits, for at most `max_wait_ms`; an error in any partition ends the wait. Records are sent
//! from the log's memory mapping to the socket without a copy. Records that are not in memory are
//! first paged in on a blocking thread.
//!
//! After each commit, a waiting request checks the views of its partitions, and reads only the logs
//! that have new records, from where it had stopped. A partition in a fetch session gets a [`Part`]
//! only if it has changes to report.
//!
//! With `read_committed`, the records end at the last stable offset and come with the list of
//! aborted transactions (KIP-98), from followers as well. Sessions: `services::fetch_sessions`
//! (KIP-227). Leader hints: KIP-951. Brokers replicate with Raft, so a request with a replica id is
//! refused with NOT_LEADER_OR_FOLLOWER.
//!
//! Consumers may read from any replica from version 11 on (KIP-392). If `replica.selector.class`
//! enables it, the leader redirects consumers that specify a rack to a replica in that rack:
//! [`selector`]. A follower serves the records that it knows to be committed. Like Kafka's
//! followers, it returns no records for later offsets up to the end of its log, and
//! OFFSET_OUT_OF_RANGE beyond it, which sends a consumer back to the leader.
//!
//! Records in the remote store (KIP-405) are served only from its cache. Until their download has
//! finished, the partition returns no records, and the other partitions are served as usual. If the
//! store fails, the error is KAFKA_STORAGE_ERROR, which clients retry.
//!
//! Before version 11, the empty batches of mirrors are left out or replaced: [`padding`].

mod padding;
mod selector;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use streamgauge_node::services::fetch_sessions::{
    FINAL_EPOCH, FetchedPartition, Member, Members, NO_SESSION, Plan, SentState, SessionRequest,
    TopicKey, Wanted,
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
use streamgauge_replica::topics::{Slot, TopicHandle};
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
/// A fetch session is closed if it has more than this many partitions that its client cannot read
/// here. Otherwise any client could fill the memory with nonexistent partitions.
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
    /// If true, not even one batch is sent. Otherwise a client could evade its quota by
    /// reconnecting.
    is_over_quota: bool,
    read_committed: bool,
    from_replica: bool,
    /// Whether a follower may serve the request.
    from_any_replica: bool,
    /// The consumer's rack, or empty. It is copied so that the request's frame can be freed while
    /// the request waits.
    rack: String,
    deadline: Instant,
}

/// The state of one partition's part of the response.
struct Part {
    /// The sort key that orders the partitions in the response.
    turn: u64,
    key: FetchedPartition,
    wanted: Wanted,
    answer: FetchPartition,
    /// The size of the records read so far, the offset after them, and their aborted transactions.
    bytes: usize,
    next_offset: i64,
    aborted: Vec<AbortedTransaction>,
    /// True if the partition's byte limit ended the read, so waiting would not add records.
    limited: bool,
    /// True if the error comes from the remote store. Such an error does not end the wait, or the
    /// client would retry in a tight loop while the store is down.
    has_remote_error: bool,
}

impl Part {
    fn new(turn: u64, key: FetchedPartition, wanted: Wanted) -> Self {
        Self {
            answer: FetchPartition {
                partition_index: key.1,
                ..FetchPartition::default()
            },
            turn,
            key,
            wanted,
            bytes: 0,
            next_offset: wanted.fetch_offset,
            aborted: Vec::new(),
            limited: false,
            has_remote_error: false,
        }
    }

    /// The byte limit for this partition.
    fn bytes_max(&self) -> usize {
        usize::try_from(self.wanted.partition_max_bytes).unwrap_or(0)
    }

    /// Drops what was read.
    fn clear(&mut self) {
        *self = Self::new(self.turn, self.key.clone(), self.wanted);
    }

    fn fail(&mut self, code: ErrorCode) {
        self.clear();
        self.answer.error_code = code.code();
    }

    /// Copies the view's offsets into the response. Returns the offset below which the client may
    /// read.
    fn note_positions(&mut self, view: &PartitionView, limits: &Limits) -> i64 {
        let answer = &mut self.answer;
        answer.last_stable_offset = view.last_stable_offset();
        answer.high_watermark = view.high_watermark();
        answer.log_start_offset = view.log_start_offset();
        answer.aborted_transactions = limits.read_committed.then(Vec::new);
        match limits.read_committed {
            true => answer.last_stable_offset,
            false => answer.high_watermark,
        }
    }

    fn failed(&self) -> bool {
        self.answer.error_code != 0
    }

    /// Whether the partition has an error that retrying on another broker would not solve.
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

/// The topics of a request, each with its handle or the reason why the client cannot read it.
type Topics = HashMap<TopicKey, Result<Arc<TopicHandle>, ErrorCode>>;

/// Finds the views of partitions, with one lookup for consecutive partitions of a topic.
struct Views<'t> {
    topics: &'t Topics,
    last: Option<(&'t TopicKey, Arc<Vec<Slot>>)>,
}

impl Views<'_> {
    fn get(&mut self, (topic, index): &FetchedPartition) -> Option<&PartitionView> {
        if self.last.as_ref().is_none_or(|(last, _)| *last != topic) {
            let (key, found) = self.topics.get_key_value(topic)?;
            self.last = Some((key, found.as_ref().ok()?.slots()));
        }
        match self.last.as_ref()?.1.get(usize::try_from(*index).ok()?)? {
            Slot::Here(partition) => Some(partition.view()),
            _ => None,
        }
    }
}

/// Serves a fetch. Returns the response, and how long the request waited for records.
async fn answer(context: &Context, request: FetchRequest) -> (FetchResponse, Duration) {
    let broker = &context.broker;
    let limits = limits(context, &request);
    let planned = broker.fetch_sessions.plan(
        session_request(context.version, request),
        clock::steady_ms(),
    );
    let (mut plan, members) = match planned {
        Ok(planned) => planned,
        Err(code) => {
            let refused = FetchResponse {
                error_code: code.code(),
                ..FetchResponse::default()
            };
            return (refused, Duration::ZERO);
        }
    };
    let named = (0..).zip(std::mem::take(&mut plan.partitions));
    let mut parts = Vec::from_iter(named.map(|(turn, (key, wanted))| Part::new(turn, key, wanted)));
    let topics = open_topics(context, members.as_ref(), &parts);
    let waited = read_until_enough(context, members, &topics, &limits, &mut parts).await;
    let is_unknown = |part: &&Part| part.failed() && partition(&topics, &part.key).is_err();
    if parts.iter().filter(is_unknown).count() > UNKNOWN_IN_SESSION_MAX {
        (broker.fetch_sessions).close(std::mem::replace(&mut plan.session_id, NO_SESSION));
    }
    for part in parts.iter().filter(|part| part.bytes > 0 || part.failed()) {
        if let Some(Ok(topic)) = topics.get(&part.key.0) {
            (topic.served()).fetched(0, part.has_gone_wrong().into(), part.bytes as u64);
        }
    }
    let bytes: usize = parts.iter().map(|part| part.bytes).sum();
    context.account.charge(Quota::FetchedBytes, bytes as f64);
    (respond(context, &plan, &topics, parts), waited)
}

/// Authorizes and looks up the topics, and counts a fetch of each partition in their metrics.
fn open_topics(context: &Context, members: Option<&Members>, parts: &[Part]) -> Topics {
    let mut stretches: Vec<(TopicKey, u64)> = Vec::new();
    let mut note = |(topic, _): &FetchedPartition| match stretches.last_mut() {
        Some((last, count)) if last == topic => *count += 1,
        _ => stretches.push((topic.clone(), 1)),
    };
    parts.iter().for_each(|part| note(&part.key));
    if let Some(members) = members {
        members.visit(|key, _| note(key));
    }
    let mut topics = Topics::new();
    for (key, partitions) in stretches {
        let found = topics.entry(key).or_insert_with_key(|key| match key {
            TopicKey::Name(name) => context.topic(Operation::Read, name),
            TopicKey::Id(id) => context.topic_by_id(Operation::Read, *id),
        });
        if let Ok(topic) = found {
            topic.served().fetched(partitions, 0, 0);
        }
    }
    topics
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

/// Reads into `parts` until there is enough data or the wait ends. Returns the time spent waiting.
async fn read_until_enough(
    context: &Context,
    members: Option<Members>,
    topics: &Topics,
    limits: &Limits,
    parts: &mut Vec<Part>,
) -> Duration {
    let (mut waited, mut added) = (Duration::ZERO, HashSet::new());
    loop {
        let mut views = Views { topics, last: None };
        let add_if_changed = |key: &FetchedPartition, member: &Member| {
            let view = views.get(key);
            let is_quiet = view.is_some_and(|view| is_quiet(context, view, limits, member));
            if !is_quiet && added.insert(key.clone()) {
                parts.push(Part::new(member.turn, key.clone(), member.wanted));
            }
        };
        let is_overtaken = members.as_ref().is_some_and(|it| !it.visit(add_if_changed));
        parts.sort_unstable_by_key(|part| part.turn);
        let bytes = read_changed(context, views, limits, parts).await;
        let done = bytes >= limits.min_bytes
            || parts.iter().any(Part::ends_the_wait)
            || topics.is_empty()
            || is_overtaken
            || Instant::now() >= limits.deadline;
        if done {
            return waited;
        }
        let begun = Instant::now();
        tokio::select! {
            biased;
            () = context.broker.node.stopping() => return waited,
            () = context.peer.changed.notified() => {}
            () = tokio::time::sleep_until(limits.deadline) => {}
        }
        waited += begun.elapsed();
    }
}

/// Whether a session's partition has nothing to report: no records, error or changed offsets.
fn is_quiet(context: &Context, view: &PartitionView, limits: &Limits, member: &Member) -> bool {
    let wanted = &member.wanted;
    is_at_end(context, view, limits, wanted, wanted.fetch_offset)
        && member.last_sent.is_some_and(|last_sent| {
            last_sent.high_watermark == view.high_watermark()
                && last_sent.log_start_offset == view.log_start_offset()
        })
}

/// Subscribes the request to changes of `view`. Returns true if the view alone shows that the
/// partition has no error, no preferred read replica, and no readable record from `next_offset` on.
fn is_at_end(
    context: &Context,
    view: &PartitionView,
    limits: &Limits,
    wanted: &Wanted,
    next_offset: i64,
) -> bool {
    // Subscribe before checking, so that a commit in between is not missed.
    view.wake(&context.peer.changed);
    let is_end = match limits.read_committed {
        true => view.last_stable_offset() <= next_offset && next_offset <= view.high_watermark(),
        false => next_offset == view.high_watermark(),
    };
    is_end
        && wanted.fetch_offset >= view.log_start_offset()
        && check_source(view, limits, wanted).is_ok()
        && selector::preferred(context, view, &limits.rack).is_none()
}

/// Reads new records into the parts, in order. Returns the total size of their records.
async fn read_changed(
    context: &Context,
    mut views: Views<'_>,
    limits: &Limits,
    parts: &mut [Part],
) -> usize {
    let mut bytes = 0;
    for part in parts {
        let bytes_left = limits.max_bytes.saturating_sub(bytes);
        // Read again after an error, or if these records no longer fit: an earlier partition may
        // have used up their space, or the exemption of the first batch from the limits.
        if part.failed() || (bytes > 0 && part.bytes > part.bytes_max().min(bytes_left)) {
            part.clear();
        }
        match views.get(&part.key) {
            Some(view) if is_at_end(context, view, limits, &part.wanted, part.next_offset) => {
                part.note_positions(view, limits);
            }
            _ => read_part(context, views.topics, limits, part, bytes).await,
        }
        bytes += part.bytes;
    }
    bytes
}

/// Reads more records into `part`. `bytes_before` is the size of the records in earlier parts.
async fn read_part(
    context: &Context,
    topics: &Topics,
    limits: &Limits,
    part: &mut Part,
    bytes_before: usize,
) {
    let wanted = part.wanted;
    let partition = match partition(topics, &part.key) {
        Ok(partition) => partition,
        Err(code) => return part.fail(code),
    };
    let view = partition.view();
    // Subscribe here too, since the replica may have been opened after `Views` looked it up.
    view.wake(&context.peer.changed);
    if let Err(code) = check_source(view, limits, &wanted) {
        part.fail(code);
        if context.version >= LEADER_HINT_VERSION
            && let Some(led) = (context.broker.node).leadership(view.key().topic_id, part.key.1)
        {
            part.answer.current_leader = Some(CurrentLeader {
                leader_id: led.leader,
                leader_epoch: led.leader_epoch,
            });
        }
        return;
    }
    let offsets = view.log_start_offset()..=view.high_watermark();
    let is_in_log = offsets.contains(&wanted.fetch_offset);
    let preferred = selector::preferred(context, view, &limits.rack).filter(|_| is_in_log);
    // Hide padding for promoted mirrors too, since they keep it. The replacement for padding
    // depends on where the whole read begins, so such a part is read again from its start.
    let controller = &context.broker.node.controller;
    let hides_padding = context.version < padding::PADDING_VERSION
        && controller.read(|image| image.mirror(view.key().topic_id).is_some());
    if preferred.is_some() || hides_padding || !is_in_log {
        part.clear();
    }
    let offset_limit = part.note_positions(view, limits);
    if let Some(preferred) = preferred {
        part.answer.preferred_read_replica = preferred;
        return;
    }
    let bytes_left = limits.max_bytes.saturating_sub(bytes_before);
    let bytes_max = part.bytes_max().min(bytes_left).saturating_sub(part.bytes);
    let at_least_one = bytes_before + part.bytes == 0 && !limits.is_over_quota;
    let log = partition.tiers();
    let read_at = |offset| async move {
        #[cfg(test)]
        tests::READS.send_modify(|reads| reads.push((view.key(), offset)));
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
    let read = match hides_padding {
        true => padding::read_without(part.next_offset, offset_limit, read_at).await,
        false => read_at(part.next_offset).await,
    };
    match read {
        Ok((read, aborted)) => {
            part.limited = read.limited && part.bytes_max() <= bytes_left;
            (part.bytes, part.next_offset) = (part.bytes + read.bytes, read.next_offset);
            part.answer.records.extend(read.slices);
            part.aborted.extend(aborted);
            // Deduplicate, since a transaction may span several reads. If it were listed twice,
            // some clients would wait for a second marker.
            part.aborted.sort_by_key(|aborted| aborted.last_offset);
            part.aborted.dedup_by_key(|aborted| aborted.last_offset);
        }
        Err(ReadError::OffsetOutOfRange { .. }) => part.fail(ErrorCode::OffsetOutOfRange),
        Err(error) => match RemoteError::of(&error) {
            Some(RemoteError::Pending) => {}
            // The client gets these records now, and the error with its next request.
            _ if part.bytes > 0 => part.limited = true,
            remote => {
                part.fail(ErrorCode::KafkaStorageError);
                part.has_remote_error = remote.is_some();
                // A download logs its own error.
                if remote.is_none() {
                    logging::error!(key = ?part.key, %error, "partition cannot be read");
                }
            }
        },
    }
}

fn to_response(aborted: &AbortedTransaction) -> fetch_response::AbortedTransaction {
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

/// Checks that the local replica may serve this request.
fn check_source(view: &PartitionView, limits: &Limits, wanted: &Wanted) -> Result<(), ErrorCode> {
    match limits.from_replica {
        true => Err(ErrorCode::NotLeaderOrFollower),
        false if limits.from_any_replica => check_replica(view, wanted.current_leader_epoch),
        false => check_leader(view, wanted.current_leader_epoch),
    }
}

/// Checks that this broker leads the partition, at the leader epoch that the client sent (KIP-320).
pub fn check_leader(view: &PartitionView, current_leader_epoch: i32) -> Result<(), ErrorCode> {
    check_epoch(view, current_leader_epoch)?;
    match view.is_serving() {
        true => Ok(()),
        false => Err(ErrorCode::NotLeaderOrFollower),
    }
}

/// Checks that the local replica may serve a consumer. It must be the leader or follow one, or the
/// consumer would wait for records that never arrive.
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
    let answers = parts.iter().map(|part| {
        let last_sent = SentState {
            high_watermark: part.answer.high_watermark,
            log_start_offset: part.answer.log_start_offset,
        };
        let has_changed = part.failed() || part.is_sent_elsewhere() || part.bytes > 0;
        (part.key.clone(), last_sent, has_changed)
    });
    let changes = match plan.session_id {
        NO_SESSION => vec![true; parts.len()],
        id => (context.broker.fetch_sessions).note_response(id, &Vec::from_iter(answers)),
    };
    let mut answered: Vec<FetchTopic> = Vec::new();
    let (mut hinted, mut last_topic) = (BTreeSet::new(), None);
    for (mut part, has_changed) in parts.into_iter().zip(changes) {
        if plan.incremental && !has_changed {
            continue;
        }
        hinted.extend(part.answer.current_leader.as_ref().map(|led| led.leader_id));
        if let Some(listed) = &mut part.answer.aborted_transactions {
            listed.extend(part.aborted.iter().map(to_response));
        }
        let topic = part.key.0;
        if let Some(last) = answered.last_mut()
            && last_topic.as_ref() == Some(&topic)
        {
            last.partitions.push(part.answer);
            continue;
        }
        let (name, topic_id) = match &topic {
            TopicKey::Name(name) => (&**name, Uuid::nil()),
            TopicKey::Id(id) => {
                let known = topics.get(&topic).and_then(|found| found.as_ref().ok());
                (known.map_or("", |topic| &topic.name), *id)
            }
        };
        answered.push(FetchTopic {
            name: StrBytes::from_string(name.to_owned()),
            topic_id,
            partitions: vec![part.answer],
        });
        last_topic = Some(topic);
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
pub(crate) mod tests {
    use std::sync::LazyLock;

    use super::super::kafka::TopicName;
    use super::super::kafka::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
    use super::*;
    use streamgauge_config::ConfigLoader;
    use streamgauge_replica::shard::partition::log_config;
    use streamgauge_replica::shard::view::PartitionKey;
    use streamgauge_replica::topics::TOPIC_NAME_BYTES_MAX;
    use streamgauge_storage::disk::real::RealDisk;
    use streamgauge_storage::log::{Log, LogStart};
    use tokio::sync::watch;

    /// The partition and offset of every log read, by all brokers in the test process.
    pub(crate) static READS: LazyLock<watch::Sender<Vec<(PartitionKey, i64)>>> =
        LazyLock::new(watch::Sender::default);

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
