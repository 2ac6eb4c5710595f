//! The inputs (events) and outputs (effects) of a shard.

use std::any::Any;
use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::Message;
use streamgauge_config::TopicConfig;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_storage::StorageError;
use streamgauge_storage::log::SyncTicket;
use streamgauge_storage::log::compaction::{CleanedSegment, Compaction, CompactionSettings, Swap};
use streamgauge_storage::log::remote::RemoteLog;
use streamgauge_storage::producer_state::{
    AppendOrigin, ProducerBatch, ProducerEntry, Verification, VerificationGuard,
};
use tokio::sync::oneshot;
use uuid::Uuid;

use super::core::{BlockingTask, Sequel};
use super::view::{PartitionKey, PartitionView};
use crate::replication::hibernation::Mark;
use crate::replication::membership::Target;
use crate::space::LowDisk;

/// Identifies a partition within its shard. Ids are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PartitionId(pub u32);

/// When an append is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acks {
    /// `acks=0`: once the leader has appended it. The client gets no response.
    None,
    /// `acks=1`: once it is committed, or once a sole voter has appended it.
    Leader,
    /// `acks=all`: once it is committed, and `min.insync.replicas` have it.
    All,
}

/// A resource that is freed when the last reference is dropped, such as a request's memory.
pub type Held = Arc<dyn Any + Send + Sync>;

/// A record batch for one partition, validated but not yet stamped.
#[derive(Debug)]
pub struct Append {
    pub batch: Bytes,
    pub acks: Acks,
    pub origin: AppendOrigin,
    /// The guard from the start of the transaction's verification; see
    /// [`Event::BeginVerification`].
    pub guard: Option<VerificationGuard>,
    /// If set, the batch is appended only if the replica leads in this epoch, since a decision made
    /// in an earlier epoch may be stale.
    pub leader_epoch: Option<i32>,
    /// The timeout of an append with `acks=all`, in milliseconds.
    pub wait_ms_max: i64,
    /// A resource that is kept until the batch is in the log or has been refused.
    pub held: Option<Held>,
    pub reply: oneshot::Sender<Result<Appended, AppendError>>,
}

/// The position of a batch in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    pub base_offset: i64,
    pub last_offset: i64,
    /// Milliseconds since the epoch, or -1 for a topic with create time.
    pub log_append_time_ms: i64,
    pub log_start_offset: i64,
    pub leader_epoch: i32,
}

/// Why an append failed, or why its outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    #[error("this broker does not lead the partition")]
    NotLeader,
    /// The batch is valid, but an earlier one was refused; see `partition::refusals`.
    #[error("a batch that comes before this one has been refused, and has to be sent again first")]
    PredecessorRefused,
    #[error("the partition does not exist on this broker")]
    UnknownPartition,
    #[error("out of order sequence: {0}")]
    OutOfOrderSequence(String),
    #[error("invalid producer epoch: {0}")]
    InvalidProducerEpoch(String),
    /// The producer sent an ordinary batch while its transaction is open, or a transactional batch
    /// whose transaction is neither open here nor verified.
    #[error("invalid transaction state: {0}")]
    InvalidTxnState(String),
    /// Another coordinator has taken over the transaction.
    #[error("the transaction coordinator is fenced: {0}")]
    TransactionCoordinatorFenced(String),
    #[error("the batch is refused: {0}")]
    InvalidRecord(String),
    #[error("the disk refused the write: {0}")]
    Storage(String),
    #[error(transparent)]
    LowDisk(LowDisk),
    #[error("{in_sync} replicas are in sync, and min.insync.replicas asks for {wanted}")]
    NotEnoughReplicas { in_sync: usize, wanted: usize },
    /// The batch is committed despite this error, and stays in the log.
    #[error("the batch was written, but fewer than {wanted} replicas are known to hold it")]
    NotEnoughReplicasAfterAppend { wanted: usize },
    /// The batch may be committed later, or not.
    #[error("the batch was not committed in time")]
    TimedOut,
}

impl AppendError {
    /// The error code for the client. Never UNKNOWN_SERVER_ERROR, which makes Java producers lose
    /// their sequence (KAFKA-14034).
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotLeader | Self::PredecessorRefused => ErrorCode::NotLeaderOrFollower,
            Self::UnknownPartition => ErrorCode::UnknownTopicOrPartition,
            Self::OutOfOrderSequence(_) => ErrorCode::OutOfOrderSequenceNumber,
            Self::InvalidProducerEpoch(_) => ErrorCode::InvalidProducerEpoch,
            Self::InvalidTxnState(_) => ErrorCode::InvalidTxnState,
            Self::TransactionCoordinatorFenced(_) => ErrorCode::TransactionCoordinatorFenced,
            Self::InvalidRecord(_) => ErrorCode::InvalidRecord,
            Self::Storage(_) | Self::LowDisk(_) => ErrorCode::KafkaStorageError,
            Self::NotEnoughReplicas { .. } => ErrorCode::NotEnoughReplicas,
            Self::NotEnoughReplicasAfterAppend { .. } => ErrorCode::NotEnoughReplicasAfterAppend,
            Self::TimedOut => ErrorCode::RequestTimedOut,
        }
    }
}

/// The request to open a partition.
pub struct OpenPartition {
    pub key: PartitionKey,
    /// The topic's name, for log messages.
    pub topic: Arc<str>,
    pub directory: PathBuf,
    pub config: Arc<TopicConfig>,
    /// The broker ids of the partition's initial replicas. They can elect its first leader on their
    /// own.
    pub initial_voters: Vec<i32>,
    /// The witness that the partition was created with.
    pub founding_witness: Option<i32>,
    /// The group's current target membership.
    pub target: Target,
    /// Whether the replica is removed by an assignment that omits this broker.
    pub may_be_removed: bool,
    pub reply: oneshot::Sender<Result<OpenedPartition, StorageError>>,
}

/// An event for the witnesses that a shard keeps.
pub enum WitnessEvent {
    /// Registers a topic, so that this shard acts as a witness for its partitions on request.
    Admit { topic_id: Uuid },
    /// Removes a deleted topic's witnesses, and the votes of its replicas that have moved away.
    Forget { topic_id: Uuid, partitions: i32 },
    /// Like `Forget`, for all topics that have not been registered with `Admit`.
    ForgetStrays,
    /// Requests the latest leader epoch known to a partition's witness.
    LeaderEpoch {
        group: PartitionKey,
        reply: oneshot::Sender<i32>,
    },
}

/// A partition that its shard has opened.
pub struct OpenedPartition {
    pub id: PartitionId,
    pub view: Arc<PartitionView>,
    /// Whether the partition's group has other members, according to this replica.
    pub has_peers: bool,
}

/// A guarantee about a partition's append times: every record at or after `end_offset` has a later
/// time than `time_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeBound {
    pub end_offset: i64,
    pub time_ms: i64,
}

/// Why a partition cannot provide a [`TimeBound`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TimeBoundError {
    #[error("this broker does not lead the partition")]
    NotLeader,
    #[error("the topic does not have message.timestamp.type=LogAppendTime")]
    NoAppendTimes,
    #[error("the disk refused the write: {0}")]
    Storage(String),
    #[error(transparent)]
    LowDisk(LowDisk),
}

/// The end of a leader epoch (`OffsetForLeaderEpoch`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochEnd {
    pub leader_epoch: i32,
    pub end_offset: i64,
}

/// A replica's replication progress, as known to the leader. The leader has one too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaPosition {
    pub broker: i32,
    pub is_voter: bool,
    /// The replica's log end offset; -1 if not known.
    pub log_end_offset: i64,
    pub heard_ms_ago: Option<i64>,
    /// How long ago the replica was last caught up with the leader's log.
    pub caught_up_ms_ago: Option<i64>,
}

/// An input of a shard.
pub enum Event {
    Open(Box<OpenPartition>),
    /// Opens a partition whose topic name differs only in case from those of the topics
    /// `namesakes`. Fails if its directory belongs to one of them, as it can on a case-insensitive
    /// file system.
    OpenBeside {
        open: Box<OpenPartition>,
        namesakes: Vec<uuid::Uuid>,
    },
    /// Like [`Self::OpenBeside`], for a replica whose predecessor was lost with this broker's disk.
    /// It neither votes nor campaigns until its log has reached the assignment `joins_after`.
    OpenSuccessor {
        open: Box<OpenPartition>,
        namesakes: Vec<uuid::Uuid>,
        joins_after: u64,
    },
    Append(PartitionId, Append),
    /// Begins the verification of a transaction, before the request to its coordinator and the
    /// producer's first append. Replies with the guard that the append must carry, or with `None`
    /// if the transaction is already open here and needs no verification.
    BeginVerification {
        partition: PartitionId,
        wanted: Verification,
        reply: oneshot::Sender<Option<VerificationGuard>>,
    },
    /// Checks whether an append by this producer would currently be refused. A coordinator checks
    /// this before it decides what to append, since undoing a decision would mean reloading its
    /// log.
    Validate {
        partition: PartitionId,
        batch: ProducerBatch,
        origin: AppendOrigin,
        guard: Option<VerificationGuard>,
        reply: oneshot::Sender<Result<(), AppendError>>,
    },
    /// Makes the log and the current commit index durable. Otherwise a restart falls back to the
    /// last durable commit index, and learns of the later commits again.
    SaveCommit {
        partition: PartitionId,
        reply: oneshot::Sender<Result<(), StorageError>>,
    },
    /// Begins to compact the replica's log; replies `None` if there is nothing to compact. The work
    /// runs on another thread, and the shard only swaps in the finished segments.
    BeginCompaction {
        partition: PartitionId,
        settings: CompactionSettings,
        reply: oneshot::Sender<Result<Option<Compaction>, StorageError>>,
    },
    /// Takes the next step in replacing old segments with a compacted one; see [`Log::swap_in`].
    /// The segment is returned in the reply, so that the shard does not have to close the last
    /// handles of large files.
    ///
    /// [`Log::swap_in`]: streamgauge_storage::log::Log::swap_in
    SwapIn {
        partition: PartitionId,
        cleaned: Box<CleanedSegment>,
        reply: oneshot::Sender<(Box<CleanedSegment>, Result<Swap, StorageError>)>,
    },
    /// The replica's log is compacted up to this offset.
    Compacted {
        partition: PartitionId,
        up_to: i64,
    },
    /// Compaction has found corruption in the replica's log.
    Damaged {
        partition: PartitionId,
        damage: StorageError,
    },
    /// Advances the log start offset (`DeleteRecords`), and replies with the new one.
    DeleteRecords {
        partition: PartitionId,
        before_offset: i64,
        reply: oneshot::Sender<Result<i64, DeleteRecordsError>>,
    },
    /// Replaces the state of the remote store on all replicas, and replies with the log start
    /// offset. Fails with `NotLeader` unless `remote` has the current state's revision.
    ProposeRemote {
        partition: PartitionId,
        remote: Box<RemoteLog>,
        reply: oneshot::Sender<Result<i64, DeleteRecordsError>>,
    },
    /// Requests a [`TimeBound`] of at least `wanted_ms`, or as late as the clock allows.
    BoundTime {
        partition: PartitionId,
        wanted_ms: i64,
        reply: oneshot::Sender<Result<TimeBound, TimeBoundError>>,
    },
    EpochEnd {
        partition: PartitionId,
        leader_epoch: i32,
        reply: oneshot::Sender<Option<EpochEnd>>,
    },
    /// Requests the partition's producers, from committed batches only.
    Producers {
        partition: PartitionId,
        reply: oneshot::Sender<Option<Vec<ProducerEntry>>>,
    },
    /// Requests the replication progress of all replicas. A non-leader replies `None`.
    Replicas {
        partition: PartitionId,
        reply: oneshot::Sender<Option<Vec<ReplicaPosition>>>,
    },
    Configure {
        partition: PartitionId,
        config: Arc<TopicConfig>,
    },
    /// Sets the group's target membership.
    Assign {
        partition: PartitionId,
        target: Target,
    },
    /// Closes the replica and removes its files. If the partition still exists elsewhere, the
    /// replica's vote is kept, since the partition may be assigned here again.
    Delete {
        partition: PartitionId,
        /// The epoch of the assignment without this replica; `None` if the partition is gone.
        lives_on: Option<u64>,
        reply: oneshot::Sender<()>,
    },
    /// Removes any files left by a replica that has moved away from this broker.
    RemoveLeftovers {
        key: PartitionKey,
        directory: PathBuf,
        /// The epoch of the assignment that left the replica out.
        epoch: u64,
    },
    /// Removes the partition directories in `directory` whose topics no longer exist. `topics` must
    /// name all existing topics. A directory is also kept if `topics` contains its topic id, in
    /// base64.
    RemoveStrays {
        directory: PathBuf,
        topics: HashSet<String>,
        reply: oneshot::Sender<()>,
    },
    Witnesses(WitnessEvent),
    /// Raft messages from another broker.
    Raft {
        messages: Vec<GroupMessage>,
    },
    /// A heartbeat from a shard of that broker, which covers the groups that hibernate on it.
    ShardHeartbeat {
        broker: i32,
        mark: Mark,
    },
    /// Messages of these groups to that broker were dropped.
    Unreachable {
        broker: i32,
        groups: Vec<PartitionKey>,
    },
    /// The connection to that broker is lost.
    Disconnected {
        broker: i32,
    },
    /// Transfers the leadership to broker `to`, or to any in-sync replica if that is `None`.
    Transfer {
        partition: PartitionId,
        to: Option<i32>,
    },
    /// An [`Effect::Sync`] has ended.
    Synced {
        of: SyncOf,
        result: Result<(), StorageError>,
    },
    /// An [`Effect::BlockingTask`] has ended.
    Done(Sequel),
    /// A periodic tick, which drives retention, relaxed flushes and retries.
    Tick,
    /// Writes checkpoints and marks the logs clean. Replies when all effects have finished. Later
    /// requests are dropped.
    Close {
        reply: oneshot::Sender<()>,
    },
}

impl Event {
    /// The partition that this event needs, so that the event must wait while it is detached.
    pub(super) fn partition(&self) -> Option<PartitionId> {
        match self {
            Self::Append(partition, _)
            | Self::BeginVerification { partition, .. }
            | Self::Validate { partition, .. }
            | Self::SaveCommit { partition, .. }
            | Self::BeginCompaction { partition, .. }
            | Self::SwapIn { partition, .. }
            | Self::Compacted { partition, .. }
            | Self::Damaged { partition, .. }
            | Self::DeleteRecords { partition, .. }
            | Self::ProposeRemote { partition, .. }
            | Self::BoundTime { partition, .. }
            | Self::EpochEnd { partition, .. }
            | Self::Producers { partition, .. }
            | Self::Replicas { partition, .. }
            | Self::Configure { partition, .. }
            | Self::Assign { partition, .. }
            | Self::Delete { partition, .. }
            | Self::Transfer { partition, .. } => Some(*partition),
            Self::Open(_)
            | Self::OpenBeside { .. }
            | Self::OpenSuccessor { .. }
            | Self::Done(_)
            | Self::Tick
            | Self::RemoveLeftovers { .. }
            | Self::RemoveStrays { .. }
            | Self::Witnesses(_)
            | Self::Raft { .. }
            | Self::ShardHeartbeat { .. }
            | Self::Unreachable { .. }
            | Self::Disconnected { .. }
            | Self::Synced { .. }
            | Self::Close { .. } => None,
        }
    }
}

/// Why records were not deleted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeleteRecordsError {
    #[error("the offset is above the high watermark or below zero")]
    OffsetOutOfRange,
    #[error("this broker does not lead the partition")]
    NotLeader,
    #[error("the disk refused the write: {0}")]
    Storage(String),
}

/// A Raft message between two brokers, with the partition whose group it belongs to.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupMessage {
    pub group: PartitionKey,
    pub message: Message,
}

/// Work that blocks on the disk. Effects may run on any thread, in any order and concurrently.
pub enum Effect {
    Sync { of: SyncOf, ticket: SyncTicket },
    BlockingTask(BlockingTask),
}

/// The files that a sync makes durable. At most one sync of each is under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncOf {
    Log(PartitionId),
    /// The saved states of all groups.
    States,
    /// A block of the journal, with the small appends of several logs.
    Journal,
    /// The segments whose syncs the journal has deferred.
    Checkpoint,
}

impl Effect {
    /// Runs the effect, and returns the completion event, which must be passed to the shard.
    pub fn run(self) -> Event {
        match self {
            Self::Sync { of, ticket } => Event::Synced {
                of,
                result: ticket.run(),
            },
            Self::BlockingTask(blocking_task) => Event::Done(blocking_task.run()),
        }
    }
}
