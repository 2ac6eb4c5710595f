//! The durable state of share-partitions. Runs this broker's share coordinators, and routes each
//! request to the coordinator of its share-partition, on whichever broker that runs.

mod machine;
pub mod messages;
pub mod restore;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::{ClusterAnswer, ClusterRequest};
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::decide::{NewTopic, Refusal};
use streamgauge_coordinators::coordinator::clock::Clock;
use streamgauge_coordinators::coordinator::coordinators::{Coordinators, partition_for};
use streamgauge_coordinators::coordinator::leadership::Taken;
use streamgauge_coordinators::coordinator::partition_log::PartitionLog;
use streamgauge_coordinators::coordinator::runtime::RuntimeSettings;
use streamgauge_coordinators::group::topics::TopicLookup;
use streamgauge_process::backoff::Backoff;
use streamgauge_process::{clock, ids};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::topics::{SHARE_STATE_TOPIC, TopicHandle};
use tokio::sync::Semaphore;

use crate::snapshot::ShareKey;
use machine::ShareCoordinator;
use messages::{Reply, Request};

const APPEND_BYTES_MAX: usize = 512 << 10;
const MAILBOX_REQUESTS_MAX: usize = 1_024;
/// The most concurrent share requests to one broker: a quarter of the limit for all requests to it.
const REQUESTS_PER_BROKER_MAX: usize = 64;
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));

pub struct Store {
    node: Arc<Node>,
    topics: Arc<dyn TopicLookup>,
    coordinators: Coordinators<ShareCoordinator>,
    taken: Taken,
    /// A semaphore for each broker id, which limits the concurrent requests to that broker.
    links: Mutex<BTreeMap<i32, Arc<Semaphore>>>,
    creating: tokio::sync::Mutex<()>,
    /// How long a write may take to commit.
    pub write_timeout: Duration,
}

impl Store {
    pub fn new(node: Arc<Node>, topics: Arc<dyn TopicLookup>) -> Self {
        let commit_timeout_ms = node.config.share().state_write_timeout_ms;
        let settings = RuntimeSettings {
            append_bytes_max: APPEND_BYTES_MAX,
            commit_timeout_ms,
            mailbox_requests_max: MAILBOX_REQUESTS_MAX,
        };
        let clock = Clock::new(clock::steady_ms, clock::now_ms);
        Self {
            node,
            topics,
            // The partition count of 1 is unused, because each request is sent with its partition
            // index.
            coordinators: Coordinators::new(settings, clock, 1),
            taken: Taken::default(),
            links: Mutex::default(),
            creating: tokio::sync::Mutex::default(),
            write_timeout: Duration::from_millis(commit_timeout_ms.unsigned_abs()),
        }
    }

    /// The topic `__share_group_state`. `None` until a share group is first assigned a partition.
    pub fn topic(&self) -> Option<Arc<TopicHandle>> {
        let topic = self.node.topics.by_name(SHARE_STATE_TOPIC);
        topic.filter(|topic| topic.is_internal())
    }

    /// Creates `__share_group_state` unless it exists.
    pub async fn create_topic(&self) -> Result<(), Refusal> {
        let _creating = self.creating.lock().await;
        match self.node.topics.by_name(SHARE_STATE_TOPIC) {
            Some(topic) if topic.is_internal() => return Ok(()),
            Some(_) => {
                let message = format!(
                    "share groups need the name {SHARE_STATE_TOPIC}, which a topic of an earlier \
                     release has; delete that topic"
                );
                return Err(Refusal::new(ErrorCode::CoordinatorNotAvailable, message));
            }
            None => {}
        }
        let command = Command::CreateTopic(self.new_topic());
        match self.node.command(command).await {
            Err(refusal) if refusal.code != ErrorCode::TopicAlreadyExists => {
                let message = format!("{SHARE_STATE_TOPIC} was not created: {refusal}");
                Err(Refusal::new(ErrorCode::CoordinatorNotAvailable, message))
            }
            _ => Ok(()),
        }
    }

    fn new_topic(&self) -> NewTopic {
        let config = self.node.config.share();
        let replicas = (self.node).replicas_at_most(config.state_topic_replication_factor);
        // Cap `min.insync.replicas` at the replica count, or a small cluster could never meet it.
        let in_sync = config.state_topic_min_isr.min(i32::from(replicas));
        let configs = [
            ("cleanup.policy", "compact".to_owned()),
            ("compression.type", "producer".to_owned()),
            ("max.message.bytes", (2 * APPEND_BYTES_MAX).to_string()),
            ("min.insync.replicas", in_sync.to_string()),
            (
                "segment.bytes",
                config.state_topic_segment_bytes.to_string(),
            ),
        ];
        NewTopic {
            name: SHARE_STATE_TOPIC.to_owned(),
            partitions: config.state_topic_partitions,
            replication_factor: replicas,
            assignments: Vec::new(),
            configs: BTreeMap::from(configs.map(|(name, value)| (name.to_owned(), value))),
            internal: true,
        }
    }

    /// Starts and stops coordinators as this broker gains and loses the leadership of their
    /// partitions. `resume` is called for each share-partition with pending dead letters.
    pub fn follow_leadership(&self, resume: impl Fn(ShareKey) + Clone + Send + Sync + 'static) {
        self.taken.follow(
            || self.topic().map_or_else(Vec::new, |topic| topic.handles()),
            |index, epoch, partition| {
                let log = Arc::new(PartitionLog::new(partition, epoch));
                let topics = Arc::clone(&self.topics);
                self.coordinators
                    .become_leader(index, log, topics, |_| Box::new(resume.clone()));
            },
            |index| self.coordinators.resign(index),
        );
    }

    pub fn resign(&self) {
        let resign = |index| self.coordinators.resign(index);
        self.taken.lay_down_all(resign);
    }

    /// Sends the request to its coordinator, and retries until it replies. The caller must apply a
    /// timeout.
    pub async fn ask(&self, request: &Request) -> Reply {
        let mut backoff = RETRY_BACKOFF;
        loop {
            if let Some(reply) = self.ask_once(request).await {
                return reply;
            }
            tokio::time::sleep(backoff.next_wait()).await;
        }
    }

    async fn ask_once(&self, request: &Request) -> Option<Reply> {
        let topic = self.topic()?;
        let index = coordinator_of(request, &topic);
        let leader = self.node.leadership(topic.topic_id, index)?.leader;
        match leader == self.node.id() {
            true => self.coordinators.ask(index, request.clone()).await.ok(),
            false => self.ask_broker(leader, request).await,
        }
    }

    /// Passes the request to a local coordinator. `None` if it is not on this broker or the commit
    /// fails.
    pub async fn ask_here(&self, request: Request) -> Option<Reply> {
        let topic = self.topic()?;
        let index = coordinator_of(&request, &topic);
        self.coordinators.ask(index, request).await.ok()
    }

    /// Sends the request to another broker once. After `None`, it is unknown whether it took
    /// effect.
    pub async fn ask_broker(&self, broker: i32, request: &Request) -> Option<Reply> {
        let link = {
            let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
            let new = || Arc::new(Semaphore::new(REQUESTS_PER_BROKER_MAX));
            Arc::clone(links.entry(broker).or_insert_with(new))
        };
        // Wait for a permit with a timeout: the coordinator may have moved off an unresponsive
        // broker.
        let permit = tokio::time::timeout(self.write_timeout, link.acquire()).await;
        let _permit = permit.ok()?.ok()?;
        let request = ClusterRequest::Share(request.encode());
        let cluster = &self.node.cluster;
        let answer = cluster.ask(broker, &request, self.write_timeout).await;
        Reply::decode(&ClusterAnswer::decode(answer.ok()?)?.payload).ok()
    }
}

/// The partition of the state topic that holds the request's key, chosen as in Kafka.
fn coordinator_of(Request { key, .. }: &Request, topic: &TopicHandle) -> i32 {
    let topic_id = ids::to_base64(key.partition.topic_id);
    let name = format!("{}:{topic_id}:{}", key.group, key.partition.index);
    partition_for(&name, topic.partition_count())
}
