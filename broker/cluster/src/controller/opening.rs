//! Opens the partitions that the metadata places on this broker.

use std::path::PathBuf;
use std::sync::Arc;

use streamgauge_config::{BrokerConfig, TopicConfig};
use streamgauge_process::logging;
use streamgauge_replica::replication::membership::Target;
use streamgauge_replica::replication::voter_ids;
use streamgauge_replica::shard::event::{Event, OpenPartition, OpenedPartition, WitnessEvent};
use streamgauge_replica::shard::handle::{PartitionHandle, ShardHandle};
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::Slot;
use streamgauge_storage::StorageError;
use tokio::sync::oneshot;
use uuid::Uuid;

use super::image::Topic;

/// The shards and the directory where this broker's partitions are placed.
#[derive(Clone)]
pub struct Placed {
    pub shards: Vec<ShardHandle>,
    pub config: Arc<BrokerConfig>,
    /// The data directory.
    pub directory: PathBuf,
}

impl Placed {
    /// The number of a partition's shard.
    pub fn shard_number(&self, key: PartitionKey) -> usize {
        key.shard(self.shards.len())
    }

    pub(super) fn shard(&self, key: PartitionKey) -> Option<&ShardHandle> {
        self.shards.get(self.shard_number(key))
    }

    /// Sends an event to the witnesses of all shards.
    pub(super) fn tell_witnesses(&self, event: impl Fn() -> WitnessEvent) {
        for shard in &self.shards {
            shard.send(Event::Witnesses(event()));
        }
    }

    pub(super) fn directory(&self, topic: &str, index: i32) -> PathBuf {
        self.directory.join(format!("{topic}-{index}"))
    }

    /// Requests that the shard open a partition, without waiting. See [`Event::OpenBeside`] for
    /// `namesakes`, and [`Event::OpenSuccessor`] for `joins_after`. If `joins_after` is `None`, the
    /// replica was lost with a former data directory, and stays closed.
    pub(super) fn open(
        &self,
        topic: &Arc<str>,
        key: PartitionKey,
        config: Arc<TopicConfig>,
        members: Members,
        namesakes: Vec<Uuid>,
        joins_after: Option<u64>,
    ) -> Opening {
        let (reply, answer) = oneshot::channel();
        let alone = members.are_alone();
        let (Some(shard), Some(epoch)) = (self.shard(key), joins_after) else {
            return Opening {
                topic: Arc::clone(topic),
                key,
                alone,
                is_lost: joins_after.is_none(),
                shard: None,
                answer,
            };
        };
        let open = Box::new(OpenPartition {
            key,
            topic: Arc::clone(topic),
            directory: self.directory(topic, key.index),
            config,
            initial_voters: members.initial_voters,
            founding_witness: members.founding_witness,
            target: members.target,
            may_be_removed: members.may_be_removed,
            reply,
        });
        shard.send(match epoch {
            0 if namesakes.is_empty() => Event::Open(open),
            0 => Event::OpenBeside { open, namesakes },
            joins_after => Event::OpenSuccessor {
                open,
                namesakes,
                joins_after,
            },
        });
        Opening {
            topic: Arc::clone(topic),
            key,
            alone,
            is_lost: false,
            shard: Some(shard.clone()),
            answer,
        }
    }
}

/// The members of a partition's group.
pub(super) struct Members {
    /// The brokers that the group was founded with.
    pub initial_voters: Vec<i32>,
    founding_witness: Option<i32>,
    pub target: Target,
    may_be_removed: bool,
}

impl Members {
    /// The members of a partition that has never been reassigned.
    pub(super) fn of_initial_voters(
        initial_voters: Vec<i32>,
        founding_witness: Option<i32>,
    ) -> Self {
        Self {
            initial_voters,
            founding_witness,
            target: Target::default(),
            may_be_removed: true,
        }
    }

    /// The members of the metadata log. Its replica is never removed, since every broker that has
    /// once registered follows this log.
    pub fn of_the_metadata(initial_voters: Vec<i32>) -> Self {
        Self {
            may_be_removed: false,
            ..Self::of_initial_voters(initial_voters, None)
        }
    }

    pub(super) fn of(topic: &Topic, index: i32) -> Self {
        Self {
            target: target_of(topic, index),
            ..Self::of_initial_voters(
                topic.initial_voters(index).to_vec(),
                topic.founding_witness(index),
            )
        }
    }

    /// Whether the replica here is the only one, and always has been.
    fn are_alone(&self) -> bool {
        self.initial_voters.len() == 1 && self.target.epoch == 0
    }
}

pub(super) fn target_of(topic: &Topic, index: i32) -> Target {
    let (epoch, brokers) = topic.target(index);
    Target {
        epoch,
        voters: voter_ids(brokers, topic.witness(index)),
        learners: Vec::new(),
    }
}

/// The reason why a partition stays closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpeningError {
    #[error("the shard has stopped")]
    NoShard,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A partition that is being opened.
pub(super) struct Opening {
    topic: Arc<str>,
    key: PartitionKey,
    /// Whether the replica here is the only one.
    alone: bool,
    is_lost: bool,
    shard: Option<ShardHandle>,
    answer: oneshot::Receiver<Result<OpenedPartition, StorageError>>,
}

/// A partition that is open.
pub(super) struct Opened {
    pub handle: PartitionHandle,
    /// See [`OpenedPartition::has_peers`].
    pub has_peers: bool,
}

impl Opening {
    /// Waits for the shard, and returns the open partition or the reason why it stays closed.
    pub(super) async fn finish(self) -> Result<Opened, OpeningError> {
        let shard = self.shard.ok_or(OpeningError::NoShard)?;
        let opened = self.answer.await.map_err(|_| OpeningError::NoShard)??;
        Ok(Opened {
            handle: PartitionHandle::new(shard, opened.id, opened.view),
            has_peers: opened.has_peers,
        })
    }

    /// Like [`Self::finish`], but logs an error and leaves the partition offline.
    pub(super) async fn finish_or_offline(self) -> Slot {
        if self.is_lost {
            return Slot::Damaged;
        }
        let (topic, index) = (Arc::clone(&self.topic), self.key.index);
        match self.finish().await {
            Ok(opened) => Slot::Here(opened.handle),
            Err(error) => {
                logging::error!(%topic, partition = index, %error, "partition is offline");
                match error {
                    OpeningError::Storage(StorageError::Corrupt(_)) => Slot::Damaged,
                    _ => Slot::Offline,
                }
            }
        }
    }
}

pub(super) async fn finish_all(openings: Vec<Option<Opening>>) -> Vec<Slot> {
    let mut slots = Vec::with_capacity(openings.len());
    for opening in openings {
        slots.push(finish(opening).await);
    }
    slots
}

/// Waits until a partition is open, if it has a replica here.
pub(super) async fn finish(opening: Option<Opening>) -> Slot {
    let Some(opening) = opening else {
        return Slot::Elsewhere;
    };
    let alone = opening.alone;
    let slot = opening.finish_or_offline().await;
    if let (true, Slot::Here(handle)) = (alone, &slot) {
        // A single replica becomes the leader as soon as its first entry is synced.
        wait_until_serving(handle).await;
    }
    slot
}

/// Waits until this replica serves as leader: its term's first entry is committed, so the high
/// watermark covers all earlier acknowledged writes. Also returns if the replica has failed or is
/// deleted.
pub(super) async fn wait_until_serving(handle: &PartitionHandle) {
    let changed = Arc::new(tokio::sync::Notify::new());
    loop {
        let view = handle.view();
        view.wake(&changed);
        if view.is_serving() || view.has_failed() || view.is_deleted() {
            return;
        }
        changed.notified().await;
    }
}
