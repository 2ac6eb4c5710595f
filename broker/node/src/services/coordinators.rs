//! The broker as the host of its coordinators: it creates their topics, and runs the coordinators
//! of the partitions that it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use streamgauge_cluster::controller::Controller;
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::decide::{NewTopic, Refusal};
use streamgauge_coordinators::coordinator::leadership::Taken;
use streamgauge_coordinators::coordinator::partition_log::PartitionLog;
use streamgauge_coordinators::group::coordinator::DeletedTopic;
use streamgauge_coordinators::group::topics::TopicLookup;
use streamgauge_coordinators::transaction::ending::{Marker, Surroundings};
use streamgauge_coordinators::transaction::state::TopicPartition;
use streamgauge_process::logging;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::topics::{
    ALERT_STATE_TOPIC, GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC,
};
use uuid::Uuid;

use super::{Broker, markers};

/// The coordinators that run on this broker.
#[derive(Debug, Default)]
pub struct Coordinating {
    groups: Taken,
    transactions: Taken,
    notifier: Taken,
}

impl Broker {
    /// Creates the offsets topic if it does not exist, so that groups have coordinators. Each
    /// partition's leader starts its coordinator automatically.
    pub async fn coordinate_groups(self: &Arc<Self>) -> Result<(), Refusal> {
        if self.node.topics.by_name(GROUP_METADATA_TOPIC).is_none() {
            let wanted = self.node.config.offsets_topic_replication_factor;
            self.create_internal(self.offsets_topic(), wanted).await?;
        }
        self.follow_coordinators();
        Ok(())
    }

    /// Like [`Self::coordinate_groups`], for transactions.
    pub async fn coordinate_transactions(self: &Arc<Self>) -> Result<(), Refusal> {
        if self.node.topics.by_name(TRANSACTION_STATE_TOPIC).is_none() {
            let wanted = self.node.config.transaction_state_log_replication_factor;
            self.create_internal(self.transaction_topic(), wanted)
                .await?;
        }
        self.follow_coordinators();
        Ok(())
    }

    /// Starts the coordinators of partitions that this broker leads, and stops those of partitions
    /// that it no longer leads.
    pub fn follow_coordinators(&self) {
        let count = |topic| Some(self.node.topics.by_name(topic)?.partition_count());
        if let Some(count) = count(GROUP_METADATA_TOPIC) {
            self.groups.set_partition_count(count);
        }
        if let Some(count) = count(TRANSACTION_STATE_TOPIC) {
            self.transactions.set_partition_count(count);
        }
        self.coordinating.groups.follow(
            || self.partitions_here(GROUP_METADATA_TOPIC),
            |index, epoch, partition| {
                let log = Arc::new(PartitionLog::new(partition, epoch));
                self.groups.become_leader(index, log);
            },
            |index| self.groups.resign(index),
        );
        self.coordinating.transactions.follow(
            || self.partitions_here(TRANSACTION_STATE_TOPIC),
            |index, epoch, partition| {
                let log = Arc::new(PartitionLog::new(partition, epoch));
                self.transactions.become_leader(index, epoch, log);
            },
            |index| self.transactions.resign(index),
        );
        self.share_partitions.follow_leadership();
        self.coordinating.notifier.follow(
            || self.partitions_here(ALERT_STATE_TOPIC),
            |_, epoch, partition| {
                let node = Arc::clone(&self.node);
                self.notifier.watch_jobs(&self.jobs);
                self.notifier
                    .become_leader(partition, epoch, node, Arc::clone(&self.schemas));
            },
            |_| self.notifier.resign(),
        );
    }

    fn partitions_here(&self, topic: &str) -> Vec<PartitionHandle> {
        let topic = self.node.topics.by_name(topic);
        topic.map_or_else(Vec::new, |topic| topic.handles())
    }

    /// Stops all coordinators on this broker. Waiting members must find the new coordinator.
    pub fn resign_coordinators(&self) {
        let coordinating = &self.coordinating;
        let groups = |index| self.groups.resign(index);
        coordinating.groups.lay_down_all(groups);
        let transactions = |index| self.transactions.resign(index);
        coordinating.transactions.lay_down_all(transactions);
        self.share_partitions.resign();
        coordinating
            .notifier
            .lay_down_all(|_| self.notifier.resign());
    }

    fn topic_names(&self) -> BTreeSet<DeletedTopic> {
        self.node.controller.read(|image| {
            let topics = image.topics().map(|topic| DeletedTopic {
                name: topic.name.clone(),
                id: topic.topic_id,
            });
            topics.collect()
        })
    }

    /// Calls [`Self::follow_coordinators`] at every change of leadership, until the broker stops.
    /// Also has the coordinators remove the offsets of deleted topics, whichever broker was asked
    /// to delete them.
    pub async fn follow_leadership(self: Arc<Self>) {
        let mut leadership = self.node.cluster.changes.subscribe();
        let mut metadata = self.node.controller.changes();
        let mut receivers = self.notifier.receivers_changes();
        let mut known = self.topic_names();
        loop {
            self.follow_coordinators();
            self.notify_of_alerts();
            tokio::select! {
                biased;
                () = self.node.stopping() => return,
                Ok(()) = metadata.changed() => {
                    let there = self.topic_names();
                    let gone: Vec<DeletedTopic> = known.difference(&there).cloned().collect();
                    known = there;
                    if !gone.is_empty() {
                        let broker = Arc::clone(&self);
                        // Spawn a task, since this waits for a commit. If leadership is lost, only
                        // this loop can end that wait, so the loop must not block.
                        drop(tokio::spawn(async move {
                            broker.groups.topics_deleted(gone).await;
                        }));
                    }
                }
                _ = leadership.changed() => {}
                // Changed receiver settings may name an alert topic, which needs a notifier.
                _ = receivers.changed() => {}
            }
        }
    }

    /// The topic of the group coordinators, with Kafka's settings for it.
    fn offsets_topic(&self) -> NewTopic {
        let config = &self.node.config;
        let configs = [
            ("cleanup.policy", "compact".to_owned()),
            ("compression.type", "producer".to_owned()),
            (
                "segment.bytes",
                config.offsets_topic_segment_bytes.to_string(),
            ),
        ];
        internal_topic(
            GROUP_METADATA_TOPIC,
            config.offsets_topic_num_partitions,
            self.node
                .replicas_at_most(config.offsets_topic_replication_factor),
            configs,
        )
    }

    /// The topic of the transaction coordinators, with Kafka's settings for it
    /// (`TransactionStateManager.transactionTopicConfigs`).
    fn transaction_topic(&self) -> NewTopic {
        let config = &self.node.config;
        let replicas = self
            .node
            .replicas_at_most(config.transaction_state_log_replication_factor);
        // Cap `min.insync.replicas` at the replica count, or a small cluster could never meet it.
        let in_sync = config
            .transaction_state_log_min_isr
            .min(i32::from(replicas));
        let configs = [
            ("cleanup.policy", "compact".to_owned()),
            ("compression.type", "uncompressed".to_owned()),
            ("min.insync.replicas", in_sync.to_string()),
            (
                "segment.bytes",
                config.transaction_state_log_segment_bytes.to_string(),
            ),
        ];
        internal_topic(
            TRANSACTION_STATE_TOPIC,
            config.transaction_state_log_num_partitions,
            replicas,
            configs,
        )
    }

    /// Creates a topic of the coordinators. `wanted` is the configured number of replicas.
    pub(super) async fn create_internal(
        self: &Arc<Self>,
        new: NewTopic,
        wanted: i16,
    ) -> Result<(), Refusal> {
        let (topic, replicas) = (new.name.clone(), new.replication_factor);
        match self.node.command(Command::CreateTopic(new)).await {
            Ok(_) if replicas < wanted => logging::warn!(
                topic,
                replicas,
                wanted,
                "the cluster has too few brokers for all replicas of an internal topic; \
                 the topic gets them once there are more"
            ),
            Err(refusal) if refusal.code != ErrorCode::TopicAlreadyExists => return Err(refusal),
            _ => {}
        }
        Ok(())
    }
}

/// The transaction coordinator's access to the cluster. It does not keep the broker alive.
pub struct TransactionSurroundings(pub Weak<Broker>);

impl Surroundings for TransactionSurroundings {
    fn write_marker(
        &self,
        (topic, partition): TopicPartition,
        marker: Marker,
    ) -> BoxFuture<'static, Result<(), ErrorCode>> {
        let broker = self.0.upgrade();
        Box::pin(async move {
            let broker = broker.ok_or(ErrorCode::NotCoordinator)?;
            markers::write_marker(&broker, &topic, partition, marker).await
        })
    }

    fn is_gone(&self, (topic, partition): TopicPartition) -> BoxFuture<'static, bool> {
        let broker = self.0.upgrade();
        Box::pin(async move {
            let Some(broker) = broker else {
                return false;
            };
            // Catch up with the metadata first: another broker's coordinator may have added a topic
            // to the transaction that is not yet in this broker's image.
            broker.node.catch_up().await.is_ok()
                && broker.node.controller.read(|image| {
                    let topic = image.topic(&topic);
                    let index = usize::try_from(partition);
                    topic.is_none_or(|topic| {
                        index.is_ok_and(|index| topic.partitions.get(index).is_none())
                    })
                })
        })
    }

    fn new_producer_id(&self) -> BoxFuture<'static, Result<i64, ErrorCode>> {
        let broker = self.0.upgrade();
        Box::pin(async move {
            let broker = broker.ok_or(ErrorCode::NotCoordinator)?;
            let new = broker.node.producer_ids.next(&broker.node).await;
            new.map_err(|refusal| {
                logging::warn!(%refusal, "no producer ids");
                ErrorCode::CoordinatorLoadInProgress
            })
        })
    }
}

pub(super) fn internal_topic<const N: usize>(
    name: &str,
    partitions: i32,
    replication_factor: i16,
    configs: [(&str, String); N],
) -> NewTopic {
    NewTopic {
        name: name.to_owned(),
        partitions,
        replication_factor,
        assignments: Vec::new(),
        configs: configs
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect::<BTreeMap<_, _>>(),
        internal: true,
    }
}

/// Looks topics up in this broker's image of the cluster's metadata.
pub struct ImageLookup(pub Controller);

impl TopicLookup for ImageLookup {
    fn topic_id(&self, name: &str) -> Option<Uuid> {
        self.0
            .read(|image| image.topic(name).map(|topic| topic.topic_id))
    }

    fn topic_name(&self, id: Uuid) -> Option<String> {
        self.0
            .read(|image| image.topic_by_id(id).map(|topic| topic.name.clone()))
    }

    fn partition_count(&self, name: &str) -> Option<i32> {
        self.0.read(|image| {
            let topic = image.topic(name)?;
            i32::try_from(topic.partitions.len()).ok()
        })
    }

    fn version(&self) -> i64 {
        self.0.applied_offset()
    }

    fn all(&self) -> Vec<(String, Uuid, i32)> {
        self.0.read(|image| {
            let topics = image.topics().map(|topic| {
                let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
                (topic.name.clone(), topic.topic_id, count)
            });
            topics.collect()
        })
    }
}
