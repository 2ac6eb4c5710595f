//! The routes that write records: `POST /topics/TOPIC` and OTLP's `POST /v1/{logs,traces,metrics}`.
//!
//! A request is authorized and throttled as Produce is. Its body is received and converted to
//! batches before the first one is appended, and the response waits for all commits. A 4xx status
//! therefore means that nothing was written. After a 503, any part may have been.

mod memory;
mod response;
mod route;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode};
use streamgauge_cluster::controller::decide::check_topic_name;
use streamgauge_config::ingest::IngestConfig;
use streamgauge_ingest::{Batches, Destination, decode};
use streamgauge_node::services::Broker;
use streamgauge_node::services::account::Account;
use streamgauge_node::services::produce::validation_rules;
use streamgauge_process::clock;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::event::Held;
use streamgauge_replica::topics::{TopicHandle, is_internal};
use streamgauge_security::quota::Quota;
use streamgauge_security::{Caller, Operation, Principal, Resource, Rights};
use tokio::time::Instant;

use super::Body;
use memory::{Memory, Upload};
use response::{Rejection, Written};
use route::Wanted;

pub(super) use route::Route;

/// The client id by which quotas know these requests.
const CLIENT_ID: &str = "http";
/// A client that is further over its quota gets 429 instead of a pause.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Long enough for a leader election.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(15);
/// The most partitions that one request appends to at a time.
const PARTITIONS_AT_ONCE: usize = 64;

pub(super) struct Ingest {
    memory: Memory,
}

impl Ingest {
    pub fn new(config: &IngestConfig) -> Ingest {
        Ingest {
            memory: Memory::new(config),
        }
    }

    pub async fn respond(
        &self,
        broker: &Arc<Broker>,
        caller: &Arc<Caller>,
        route: &Route,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        let mut upload = Upload::new(&head.headers, body);
        let writing = async {
            let wanted = route.wanted(&head, &broker.node.config.ingest)?;
            self.write(broker, caller, wanted, &mut upload).await
        };
        match writing.await {
            Ok(written) => route.success(written),
            Err(rejection) => {
                upload.discard().await;
                route.refusal(rejection)
            }
        }
    }

    async fn write(
        &self,
        broker: &Arc<Broker>,
        caller: &Arc<Caller>,
        wanted: Wanted,
        upload: &mut Upload,
    ) -> Result<Written, Rejection> {
        let policy = broker.node.policy();
        let rights = broker.node.rights(&policy, caller, "HTTP");
        authorize(broker, &rights, &wanted.topic)?;
        let account = Account::of(broker, &policy, caller, CLIENT_ID);
        throttle(&account).await?;

        let body = self.memory.receive(upload).await?;
        account.charge(Quota::ProducedBytes, body.bytes.len() as f64);
        let topic = match broker.node.topics.by_name(&wanted.topic) {
            Some(topic) => topic,
            None => create(broker, &rights, &account, &wanted.topic).await?,
        };
        let destination = destination(broker, &topic, wanted.partition)?;
        let (sent_bytes, timer) = (body.bytes.len(), account.clone());
        let convert = move |body: &[u8], bytes_max| {
            timer.timed(|| decode(body, wanted.codec, &wanted.format, &destination, bytes_max))
        };
        let (batches, memory) = self.memory.convert(body, convert).await?;
        // A compressed body counts with the size that it has in the log.
        let growth = batches.bytes.saturating_sub(sent_bytes);
        account.charge(Quota::ProducedBytes, growth as f64);
        append(broker, &topic, batches, memory).await
    }
}

fn authorize(broker: &Broker, rights: &Rights, topic: &str) -> Result<(), Rejection> {
    let forbidden = |reason: String| Rejection::new(StatusCode::FORBIDDEN, reason);
    let (security, principal) = (&broker.node.config.security, &rights.caller().principal);
    if security.http_viewers.contains(principal) {
        let reason = format!("{principal} is a viewer, and may change nothing");
        return Err(forbidden(reason));
    }
    // A page that is open to all must not become a way around the logins of the Kafka listeners.
    let mut listeners = security.listeners.iter();
    if *principal == Principal::anonymous() && !listeners.any(|open| open.admits_strangers()) {
        let reason = "writing records needs a login, as on the Kafka listeners; without an \
                      authorizer, that also needs http.login.required=true";
        return Err(forbidden(reason.to_owned()));
    }
    check_topic_name(topic).map_err(|refusal| Rejection::invalid(refusal.message))?;
    let (operation, resource) = (Operation::Write, Resource::Topic(topic));
    let allowed = rights.check(operation, resource);
    allowed.map_err(|_| forbidden(rights.lack(operation, resource)))?;
    match is_internal(topic) {
        true => Err(Rejection::invalid(format!("{topic} is an internal topic"))),
        false => Ok(()),
    }
}

/// Makes a client wait for what its earlier requests have used beyond its quotas. Pausing its
/// connection, as for Produce, would not do: curl opens a new one for each request.
async fn throttle(account: &Account) -> Result<(), Rejection> {
    account.charge(Quota::ProducedBytes, 0.0);
    account.charge(Quota::RequestTime, 0.0);
    match account.pause() {
        Duration::ZERO => {}
        pause if pause <= PAUSE_MAX => tokio::time::sleep(pause).await,
        pause => return Err(Rejection::throttled(pause)),
    }
    Ok(())
}

/// Creates a missing topic if a Kafka producer's request for its metadata would.
async fn create(
    broker: &Arc<Broker>,
    rights: &Rights,
    account: &Account,
    name: &str,
) -> Result<Arc<TopicHandle>, Rejection> {
    let node = &broker.node;
    // The topic may have been created through another broker a moment ago.
    let caught_up = node.catch_up().await;
    caught_up.map_err(|refusal| Rejection::unavailable(refusal.message))?;
    if let Some(topic) = node.topics.by_name(name) {
        return Ok(topic);
    }
    if !node.config.auto_create_topics_enable
        || (rights.check_here_or_on_cluster(Operation::Create, name)).is_err()
    {
        return Err(Rejection::unknown_topic(name));
    }
    let partitions = node.config.num_partitions.unsigned_abs() as usize;
    let allowed = account.mutate(partitions, true);
    allowed.map_err(|_| Rejection::throttled(account.pause()))?;
    let created = broker.create_for(name, rights.caller()).await;
    created.map_err(|refusal| {
        let reason = format!("topic {name} could not be created: {}", refusal.message);
        match refusal.code {
            ErrorCode::InvalidTopicException | ErrorCode::PolicyViolation => {
                Rejection::invalid(reason)
            }
            _ => Rejection::unavailable(reason),
        }
    })?;
    // A request that lost the race to create the topic may not see it yet.
    drop(node.catch_up().await);
    let topic = node.topics.by_name(name);
    topic.ok_or_else(|| Rejection::unavailable(format!("topic {name} is being created")))
}

fn destination(
    broker: &Broker,
    topic: &TopicHandle,
    partition: Option<i32>,
) -> Result<Destination, Rejection> {
    let partition_count = topic.partition_count();
    if let Some(index) = partition.filter(|index| !(0..partition_count).contains(index)) {
        let last = partition_count - 1;
        let reason = format!("the topic has partitions 0 to {last}, but no partition {index}");
        return Err(streamgauge_ingest::Error::UnknownPartition(reason).into());
    }
    Ok(Destination {
        partition_count,
        partition: partition.unwrap_or_else(|| broker.any_partition(topic)),
        is_partition_fixed: partition.is_some(),
        rules: validation_rules(&topic.config(), i16::MAX),
        now_ms: clock::now_ms(),
    })
}

async fn append(
    broker: &Broker,
    topic: &TopicHandle,
    batches: Batches,
    memory: Held,
) -> Result<Written, Rejection> {
    let (deadline, memory) = (Instant::now() + COMMIT_TIMEOUT, &memory);
    let mut appends = stream::iter(batches.by_partition)
        .map(|(index, batches)| async move {
            let offsets = broker
                .produce(topic, index, &batches, deadline, memory)
                .await;
            topic.served().produced(1, offsets.is_err().into());
            let ranges = offsets.map(|offsets| {
                let pairs = offsets.into_iter().zip(&batches);
                let ranges = pairs.map(|(base, batch)| base..base + i64::from(batch.records));
                ranges.collect()
            });
            (index, ranges)
        })
        .buffer_unordered(PARTITIONS_AT_ONCE);
    let mut written = Written {
        topic: Arc::clone(&topic.name),
        offsets: Default::default(),
        order: batches.order,
    };
    while let Some((index, ranges)) = appends.next().await {
        let ranges = ranges.map_err(|reason| {
            Rejection::unavailable(format!(
                "partition {index} of {} did not commit the records: {reason}; some may have been \
                 written, and are then duplicated by a retry",
                topic.name
            ))
        })?;
        written.offsets.insert(index, ranges);
    }
    Ok(written)
}
