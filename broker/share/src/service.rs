//! The interface through which the rest of the broker uses share-partitions.
//!
//! The operations on share-partition state work on any broker, and may be repeated. Each retries
//! across coordinator changes until it times out with COORDINATOR_NOT_AVAILABLE; it may still have
//! taken effect. For many partitions, run the operations concurrently.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_cluster::cluster::ClusterAnswer;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_coordinators::group::topics::TopicLookup;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::SHARE_STATE_TOPIC;
use tokio::time::timeout;

use crate::leader::{DeadLetterProducer, Leader};
use crate::meters::Meters;
use crate::session::{Connection, Session, SessionRequest};
use crate::snapshot::{NO_START_OFFSET, ShareKey};
use crate::store::messages::{Operation, Reply, Request};

/// How long a request to a partition's leader may take.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// This broker's handle to all share-partitions of the cluster.
pub struct SharePartitions {
    leader: Arc<Leader>,
}

/// A share group's progress in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    /// The first offset that is not finished. `None` before the group's first fetch. It may lie
    /// below the log's start until the next fetch.
    pub start_offset: Option<i64>,
    /// The number of finished offsets after the start offset, which the lag excludes.
    pub finished_count: i64,
    /// The epoch of the last leader that loaded the state, or -1.
    pub leader_epoch: i32,
}

impl SharePartitions {
    pub fn new(
        node: Arc<Node>,
        topics: Arc<dyn TopicLookup>,
        producer: Box<dyn DeadLetterProducer>,
    ) -> Self {
        let leader = Arc::new(Leader::new(node, topics, producer));
        Self { leader }
    }

    /// Opens, continues or closes the session of a request.
    pub fn session(
        &self,
        connection: &Connection,
        request: &SessionRequest<'_>,
    ) -> Result<Session, Refusal> {
        Session::begin(&self.leader, connection, request)
    }

    /// Creates the group's state for a partition, unless it exists. Members get no records before
    /// that. The first fetch then sets the start offset by `share.auto.offset.reset`.
    pub async fn initialize(&self, group: &str, partition: PartitionKey) -> Result<(), Refusal> {
        let metadata_offset = self.prepare(partition).await?;
        let key = ShareKey::new(group, partition);
        let operation = Operation::Initialize { metadata_offset };
        self.ask(&key, operation).await.map(drop)
    }

    /// Like [`Self::initialize`], with the start offset that a new state gets.
    pub async fn initialize_at(
        &self,
        group: &str,
        partition: PartitionKey,
        start_offset: i64,
    ) -> Result<(), Refusal> {
        // No state has epoch -1, so this cannot replace an existing state.
        let operation = Operation::Reset {
            state_epoch: -1,
            metadata_offset: self.prepare(partition).await?,
            start_offset,
        };
        let key = ShareKey::new(group, partition);
        match self.ask(&key, operation).await? {
            // The state seems to exist, but the reply may be from a deposed coordinator. Confirm
            // it.
            Reply::Fenced(_) => self.initialize(group, partition).await,
            _ => Ok(()),
        }
    }

    /// Sets the start offset, and clears locks and delivery counts. Creates the state if there is
    /// none. After a negative offset, `share.auto.offset.reset` determines the start again.
    pub async fn reset(
        &self,
        group: &str,
        partition: PartitionKey,
        start_offset: i64,
    ) -> Result<(), Refusal> {
        let metadata_offset = self.prepare(partition).await?;
        let reset = |state_epoch| Operation::Reset {
            state_epoch,
            metadata_offset,
            start_offset: start_offset.max(NO_START_OFFSET),
        };
        self.replace(ShareKey::new(group, partition), reset).await
    }

    /// Deletes the group's state for a partition. Succeeds even if the state or the topic does not
    /// exist. The state of a deleted topic is removed automatically.
    pub async fn delete(&self, group: &str, partition: PartitionKey) -> Result<(), Refusal> {
        self.leader.store.create_topic().await?;
        let delete = |state_epoch| Operation::Delete { state_epoch };
        self.replace(ShareKey::new(group, partition), delete).await
    }

    /// Reads the group's progress in a partition. `None` if the group has no state for it.
    pub async fn summary(
        &self,
        group: &str,
        partition: PartitionKey,
    ) -> Result<Option<Summary>, Refusal> {
        if self.leader.store.topic().is_none() {
            return Ok(None);
        }
        let key = ShareKey::new(group, partition);
        let Reply::State(state) = self.ask(&key, Operation::Read).await? else {
            return Ok(None);
        };
        Ok(Some(Summary {
            start_offset: Some(state.snapshot.start_offset).filter(|offset| *offset >= 0),
            finished_count: state.snapshot.finished_count(),
            leader_epoch: state.writer.leader_epoch,
        }))
    }

    pub fn meters(&self) -> &Meters {
        &self.leader.meters
    }

    pub fn session_count(&self) -> usize {
        self.leader.sessions().count()
    }

    /// The number of share-partitions that this broker has loaded.
    pub fn loaded_count(&self) -> usize {
        self.leader.slot_count()
    }

    /// Starts or stops share coordinators to match this broker's leaderships. Call this whenever
    /// they change.
    pub fn follow_leadership(&self) {
        let leader = Arc::downgrade(&self.leader);
        self.leader.store.follow_leadership(move |key| {
            if let Some(leader) = leader.upgrade() {
                tokio::spawn(
                    async move { Self { leader }.tell_leader(key, Operation::Resume).await },
                );
            }
        });
    }

    /// Stops the share-partitions and the share coordinators on this broker.
    pub fn resign(&self) {
        self.leader.unload_all();
        self.leader.store.resign();
    }

    /// Answers `ClusterRequest::Share`.
    pub async fn serve(&self, request: &[u8]) -> Bytes {
        let Ok(request) = Request::decode(request) else {
            return ClusterAnswer::not_done();
        };
        let reply = match self.serve_as_leader(&request) {
            None => self.leader.store.ask_here(request).await,
            reply => reply,
        };
        match reply {
            Some(reply) => ClusterAnswer::done(0, &reply.encode()),
            None => ClusterAnswer::not_done(),
        }
    }

    /// Checks that a state can be created. Returns a metadata offset after the topic's creation.
    async fn prepare(&self, partition: PartitionKey) -> Result<i64, Refusal> {
        let controller = &self.leader.node.controller;
        let exists = controller.read(|image| {
            let topic = image.topic_by_id(partition.topic_id);
            let index = usize::try_from(partition.index).unwrap_or(usize::MAX);
            topic.is_some_and(|topic| index < topic.partitions.len())
        });
        if !exists {
            let message = "the topic or the partition does not exist";
            return Err(Refusal::new(ErrorCode::UnknownTopicOrPartition, message));
        }
        self.leader.store.create_topic().await?;
        // Use the high watermark too: the image can contain a record before `applied_offset` covers
        // it.
        let committed = controller.log().view().high_watermark();
        Ok(committed.max(controller.applied_offset()))
    }

    /// Resets or deletes a state. The operation carries the state epoch that it replaces, so that a
    /// delayed duplicate cannot undo later progress. The first attempt is fenced, which returns
    /// that epoch.
    async fn replace(
        &self,
        key: ShareKey,
        operation: impl Fn(i64) -> Operation,
    ) -> Result<(), Refusal> {
        let mut state_epoch = -1;
        loop {
            match self.ask(&key, operation(state_epoch)).await? {
                Reply::Fenced(current) => state_epoch = current,
                Reply::Done(new) => {
                    // Best effort: a leader that is not reached is fenced at its next write or
                    // periodic check, and commits no acknowledgement before that.
                    self.tell_leader(key, Operation::Invalidate { state_epoch: new })
                        .await;
                    return Ok(());
                }
                other => {
                    let message = format!("the share coordinator has replied {other:?}");
                    return Err(Refusal::new(ErrorCode::UnknownServerError, message));
                }
            }
        }
    }

    /// Runs an operation on this broker, and on the partition's leader if that can be reached.
    async fn tell_leader(&self, key: ShareKey, operation: Operation) {
        let (node, store) = (&self.leader.node, &self.leader.store);
        let led = node.leadership(key.partition.topic_id, key.partition.index);
        let request = Request { key, operation };
        self.serve_as_leader(&request);
        if let Some(led) = led.filter(|led| led.leader != node.id()) {
            let _ = timeout(LEADER_TIMEOUT, store.ask_broker(led.leader, &request)).await;
        }
    }

    /// Handles an operation meant for the partition's leader. `None` if it is for the share
    /// coordinator.
    fn serve_as_leader(&self, Request { key, operation }: &Request) -> Option<Reply> {
        match *operation {
            Operation::Invalidate { state_epoch } => {
                if let Some(slot) = self.leader.find(&key.group, key.partition) {
                    slot.unload_if_older_than(state_epoch);
                }
                Some(Reply::Done(state_epoch))
            }
            Operation::Resume => {
                let topic = self.leader.node.topics.by_id(key.partition.topic_id);
                let partition = topic.and_then(|it| it.partition(key.partition.index));
                let slot = partition.and_then(|it| self.leader.find_or_load(&key.group, &it).ok());
                Some(slot.map_or(Reply::Missing, |_| Reply::Done(0)))
            }
            _ => None,
        }
    }

    async fn ask(&self, key: &ShareKey, operation: Operation) -> Result<Reply, Refusal> {
        let key = key.clone();
        let request = Request { key, operation };
        let store = &self.leader.store;
        let reply = timeout(store.write_timeout, store.ask(&request)).await;
        reply.map_err(|_| {
            let message = format!("a partition of {SHARE_STATE_TOPIC} is not available; retry");
            Refusal::new(ErrorCode::CoordinatorNotAvailable, message)
        })
    }
}
