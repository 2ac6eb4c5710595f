//! Handles to shards and partitions: writes are sent to the shard, and reads use the view.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use crossbeam_channel::Sender;
use streamgauge_config::TopicConfig;
use streamgauge_process::meters::ShardMeters;
use streamgauge_storage::StorageError;
use streamgauge_storage::log::compaction::{CleanedSegment, Compaction, CompactionSettings, Swap};
use streamgauge_storage::log::remote::RemoteLog;
use streamgauge_storage::producer_state::{
    AppendOrigin, ProducerBatch, ProducerEntry, Verification, VerificationGuard,
};
use tokio::sync::oneshot;

use super::event::{
    Acks, Append, AppendError, Appended, DeleteRecordsError, EpochEnd, Event, Held, PartitionId,
    ReplicaPosition, TimeBound, TimeBoundError,
};
use super::tiers::{RemoteReader, Tiers};
use super::view::PartitionView;
use crate::replication::membership::Target;

type AppendReply = oneshot::Sender<Result<Appended, AppendError>>;

/// Sends events to one shard. The mailbox is unbounded, but the memory limit for requests bounds
/// the appends in it.
#[derive(Clone)]
pub struct ShardHandle(Arc<Reached>);

struct Reached {
    mailbox: Sender<Event>,
    meters: ShardMeters,
    remote: OnceLock<Arc<dyn RemoteReader>>,
}

impl ShardHandle {
    pub fn new(mailbox: Sender<Event>) -> Self {
        Self(Arc::new(Reached {
            mailbox,
            meters: ShardMeters::default(),
            remote: OnceLock::new(),
        }))
    }

    /// Sends an event. If the shard has stopped, the event and its reply channel are dropped.
    pub fn send(&self, event: Event) {
        drop(self.0.mailbox.send(event));
    }

    /// The number of events in the shard's mailbox.
    pub fn queue_length(&self) -> usize {
        self.0.mailbox.len()
    }

    /// Sets the reader of the remote store for the partitions of this shard, once.
    pub fn attach_remote(&self, reader: Arc<dyn RemoteReader>) {
        drop(self.0.remote.set(reader));
    }

    pub fn meters(&self) -> &ShardMeters {
        &self.0.meters
    }
}

/// A handle to a partition's replica on this broker.
#[derive(Clone)]
pub struct PartitionHandle {
    shard: ShardHandle,
    id: PartitionId,
    view: Arc<PartitionView>,
}

impl PartitionHandle {
    pub fn new(shard: ShardHandle, id: PartitionId, view: Arc<PartitionView>) -> Self {
        Self { shard, id, view }
    }

    pub fn view(&self) -> &Arc<PartitionView> {
        &self.view
    }

    /// Reads the local segments and the remote store as one log.
    pub fn tiers(&self) -> Tiers<'_> {
        let remote = self.shard.0.remote.get().map(Arc::as_ref);
        Tiers::new(self.view.key(), self.view.reader(), remote)
    }

    /// Sends a batch to the log at once, so batches are appended in call order. The result may be
    /// awaited later.
    pub fn append(&self, batch: Bytes, acks: Acks) -> PendingAppend {
        self.append_within(batch, acks, i64::MAX)
    }

    /// Like [`Self::append`], but waits for replicas for at most `wait_ms_max` milliseconds.
    pub fn append_within(&self, batch: Bytes, acks: Acks, wait_ms_max: i64) -> PendingAppend {
        self.append_verified(batch, acks, wait_ms_max, None, None)
    }

    /// Like [`Self::append_within`], for a transactional batch that has been verified. `held` is
    /// dropped once the batch is in the log.
    pub fn append_verified(
        &self,
        batch: Bytes,
        acks: Acks,
        wait_ms_max: i64,
        guard: Option<VerificationGuard>,
        held: Option<Held>,
    ) -> PendingAppend {
        self.send(|reply| Append {
            batch,
            acks,
            origin: AppendOrigin::Client,
            guard,
            leader_epoch: None,
            wait_ms_max,
            held,
            reply,
        })
    }

    /// Appends a batch for a coordinator, provided that the replica still leads in `leader_epoch`.
    /// Completes when the batch is committed.
    ///
    /// With [`AppendOrigin::Client`], the batch is the coordinator's own. Otherwise it belongs to a
    /// producer's transaction: a marker, or a batch with that producer's id and epoch and no
    /// sequence, which is verified like a client's.
    pub fn append_as_coordinator(
        &self,
        batch: Bytes,
        origin: AppendOrigin,
        guard: Option<VerificationGuard>,
        leader_epoch: i32,
    ) -> PendingAppend {
        self.send(|reply| Append {
            batch,
            acks: Acks::All,
            origin,
            guard,
            leader_epoch: Some(leader_epoch),
            wait_ms_max: i64::MAX,
            held: None,
            reply,
        })
    }

    /// Appends a control batch that ends a transaction (see
    /// [`streamgauge_protocol::batch::TransactionMarker`]). Completes when it is committed, or
    /// fails after `wait_ms_max` milliseconds.
    pub fn append_marker(
        &self,
        batch: Bytes,
        transaction_version: i8,
        wait_ms_max: i64,
    ) -> PendingAppend {
        self.send(|reply| Append {
            batch,
            acks: Acks::All,
            origin: AppendOrigin::Marker {
                transaction_version,
            },
            guard: None,
            leader_epoch: None,
            wait_ms_max,
            held: None,
            reply,
        })
    }

    /// Appends a batch of another cluster to a mirror. Fails with `PredecessorRefused` unless the
    /// batch begins at the log's end.
    pub fn append_mirrored(&self, batch: Bytes, wait_ms_max: i64) -> PendingAppend {
        self.send(|reply| Append {
            batch,
            acks: Acks::All,
            origin: AppendOrigin::Mirror,
            guard: None,
            leader_epoch: None,
            wait_ms_max,
            held: None,
            reply,
        })
    }

    fn send(&self, append: impl FnOnce(AppendReply) -> Append) -> PendingAppend {
        let (reply, answer) = oneshot::channel();
        self.shard.send(Event::Append(self.id, append(reply)));
        PendingAppend(answer)
    }

    /// Begins a transaction's verification; see [`Event::BeginVerification`]. A non-leader returns
    /// `None`, and refuses the append later.
    pub async fn begin_verification(&self, wanted: Verification) -> Option<VerificationGuard> {
        let (reply, answer) = oneshot::channel();
        self.shard.send(Event::BeginVerification {
            partition: self.id,
            wanted,
            reply,
        });
        answer.await.ok().flatten()
    }

    /// Checks whether the producer's append would be refused; see [`Event::Validate`].
    pub async fn validate(
        &self,
        batch: ProducerBatch,
        origin: AppendOrigin,
        guard: Option<VerificationGuard>,
    ) -> Result<(), AppendError> {
        let (reply, answer) = oneshot::channel();
        self.shard.send(Event::Validate {
            partition: self.id,
            batch,
            origin,
            guard,
            reply,
        });
        answer.await.unwrap_or(Err(AppendError::NotLeader))
    }

    /// Makes the log and the commit index durable; see [`Event::SaveCommit`].
    pub async fn save_commit(&self) -> Result<(), StorageError> {
        let (reply, answer) = oneshot::channel();
        self.shard.send(Event::SaveCommit {
            partition: self.id,
            reply,
        });
        answer.await.unwrap_or(Err(StorageError::Failed))
    }

    /// Begins to compact the log; see [`Event::BeginCompaction`].
    pub async fn begin_compaction(
        &self,
        settings: CompactionSettings,
    ) -> Result<Option<Compaction>, StorageError> {
        let (reply, answer) = oneshot::channel();
        self.shard.send(Event::BeginCompaction {
            partition: self.id,
            settings,
            reply,
        });
        answer.await.unwrap_or(Ok(None))
    }

    /// Replaces old segments with a compacted one, through all steps of [`Event::SwapIn`].
    ///
    /// Returns whether the old segments still existed. Blocks the calling thread while it syncs.
    pub async fn swap_in(&self, mut cleaned: Box<CleanedSegment>) -> Result<bool, StorageError> {
        loop {
            let (reply, answer) = oneshot::channel();
            self.shard.send(Event::SwapIn {
                partition: self.id,
                cleaned,
                reply,
            });
            let Ok((returned, swapped)) = answer.await else {
                return Ok(false);
            };
            cleaned = returned;
            match swapped? {
                Swap::Sync => cleaned.sync(),
                Swap::Done => return Ok(true),
                Swap::Gone => return Ok(false),
            }
        }
    }

    /// Reports that the log is compacted up to that offset; see [`Event::Compacted`].
    pub fn compacted(&self, up_to: i64) {
        self.shard.send(Event::Compacted {
            partition: self.id,
            up_to,
        });
    }

    /// Reports corruption that compaction has found; see [`Event::Damaged`].
    pub fn damaged(&self, damage: StorageError) {
        self.shard.send(Event::Damaged {
            partition: self.id,
            damage,
        });
    }

    /// Moves the log start offset up; see [`Event::DeleteRecords`].
    pub async fn delete_records(&self, before_offset: i64) -> Result<i64, DeleteRecordsError> {
        let (reply, answer) = oneshot::channel();
        self.shard.send(Event::DeleteRecords {
            partition: self.id,
            before_offset,
            reply,
        });
        answer.await.unwrap_or(Err(DeleteRecordsError::NotLeader))
    }

    /// Proposes a new state of the remote store; see [`Event::ProposeRemote`]. Returns true once it
    /// is committed and applied here. After false, it may still be committed later.
    pub async fn propose_remote(&self, remote: RemoteLog) -> bool {
        let (reply, answer) = oneshot::channel();
        self.shard.send(Event::ProposeRemote {
            partition: self.id,
            remote: Box::new(remote),
            reply,
        });
        matches!(answer.await, Ok(Ok(_)))
    }

    /// Requests a lower bound for future append times; see [`Event::BoundTime`].
    pub async fn bound_time(&self, wanted_ms: i64) -> Result<TimeBound, TimeBoundError> {
        let (reply, answer) = oneshot::channel();
        self.shard.send(Event::BoundTime {
            partition: self.id,
            wanted_ms,
            reply,
        });
        answer.await.unwrap_or(Err(TimeBoundError::NotLeader))
    }

    pub async fn epoch_end(&self, leader_epoch: i32) -> Option<EpochEnd> {
        let (reply, answer) = oneshot::channel();
        self.shard.send(Event::EpochEnd {
            partition: self.id,
            leader_epoch,
            reply,
        });
        answer.await.ok().flatten()
    }

    pub async fn producers(&self) -> Option<Vec<ProducerEntry>> {
        let (reply, answer) = oneshot::channel();
        self.shard.send(Event::Producers {
            partition: self.id,
            reply,
        });
        answer.await.ok().flatten()
    }

    /// The replication progress of all replicas; `None` unless this one is the leader.
    pub async fn replicas(&self) -> Option<Vec<ReplicaPosition>> {
        let (reply, answer) = oneshot::channel();
        self.shard.send(Event::Replicas {
            partition: self.id,
            reply,
        });
        answer.await.ok().flatten()
    }

    pub fn configure(&self, config: Arc<TopicConfig>) {
        self.shard.send(Event::Configure {
            partition: self.id,
            config,
        });
    }

    /// If this replica leads, transfers the leadership to broker `to`, or to any in-sync replica.
    pub fn transfer(&self, to: Option<i32>) {
        self.shard.send(Event::Transfer {
            partition: self.id,
            to,
        });
    }

    /// Sets the target membership of the partition's group.
    pub fn assign(&self, target: Target) {
        self.shard.send(Event::Assign {
            partition: self.id,
            target,
        });
    }

    /// Removes this replica. `lives_on` is the epoch of the assignment that leaves it out, or
    /// `None` if the partition is gone.
    pub async fn delete(&self, lives_on: Option<u64>) {
        let (reply, answer) = oneshot::channel();
        self.shard.send(Event::Delete {
            partition: self.id,
            lives_on,
            reply,
        });
        // A shard that has stopped has nothing left to delete.
        drop(answer.await);
    }
}

/// An append that has been sent to the shard, and whose result can be awaited.
pub struct PendingAppend(oneshot::Receiver<Result<Appended, AppendError>>);

impl PendingAppend {
    /// Waits for the result. If the shard stops first, returns `NotLeader`, so that the client
    /// retries on another broker, where an idempotent producer's batch is deduplicated.
    pub async fn answer(self) -> Result<Appended, AppendError> {
        self.0.await.unwrap_or(Err(AppendError::NotLeader))
    }
}
