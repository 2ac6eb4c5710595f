//! The inputs and outputs of a shard: what it is told, and what it wants done.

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

/// Names a partition within its shard. Never given out twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PartitionId(pub u32);

/// When an append is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acks {
    /// `acks=0`: once the leader has appended. The client is not told.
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
    /// The guard with which the transaction's verification began; see [`Event::BeginVerification`].
    pub guard: Option<VerificationGuard>,
    /// If set, the batch is appended only while the replica leads in this epoch: a decision from an
    /// earlier epoch may no longer hold.
    pub leader_epoch: Option<i32>,
    /// How long an append with `acks=all` may wait for its answer, in milliseconds.
    pub wait_ms_max: i64,
    /// Held until the batch is in the log or has been refused.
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

/// Why a batch was not appended, or why it is not known whether it was.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    #[error("this broker does not lead the partition")]
    NotLeader,
    /// Nothing else is wrong with the batch. `partition::refusals` says why it is refused.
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
    /// The batch is committed, and will stay.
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

/// Everything that is needed to open a partition.
pub struct OpenPartition {
    pub key: PartitionKey,
    /// The topic's name, for log messages.
    pub topic: Arc<str>,
    pub directory: PathBuf,
    pub config: Arc<TopicConfig>,
    /// Broker ids of the replicas that the partition was created with. They alone are enough to
    /// elect its first leader.
    pub initial_voters: Vec<i32>,
    /// The witness that the partition was created with.
    pub founding_witness: Option<i32>,
    /// The members that the group is to have now.
    pub target: Target,
    /// Whether assignments that leave this broker out remove the replica.
    pub may_be_removed: bool,
    pub reply: oneshot::Sender<Result<OpenedPartition, StorageError>>,
}

/// An event for the witnesses that a shard keeps.
pub enum WitnessEvent {
    /// The topic exists, so its partitions may ask for votes here.
    Admit { topic_id: Uuid },
    /// The topic has been deleted. The votes of replicas that have moved away go as well.
    Forget { topic_id: Uuid, partitions: i32 },
    /// All topics that have not been admitted are gone, and their Raft states go as with `Forget`.
    ForgetStrays,
    /// Asks for the latest leader epoch that a partition's witness has heard of.
    LeaderEpoch {
        group: PartitionKey,
        reply: oneshot::Sender<i32>,
    },
}

/// A partition that its shard has taken in.
pub struct OpenedPartition {
    pub id: PartitionId,
    pub view: Arc<PartitionView>,
    /// Whether others take part in the partition's group, as far as this replica knows.
    pub has_peers: bool,
}

/// A promise about the append times of a partition: every record at or after `end_offset` has a
/// later time than `time_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeBound {
    pub end_offset: i64,
    pub time_ms: i64,
}

/// Why a partition promises nothing about its append times.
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

/// How far a replica has come, as its leader knows it. The leader itself is included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaPosition {
    pub broker: i32,
    pub is_voter: bool,
    /// -1 if not known.
    pub log_end_offset: i64,
    pub heard_ms_ago: Option<i64>,
    /// How long ago the replica held everything that the leader held then.
    pub caught_up_ms_ago: Option<i64>,
}

/// An input of a shard.
pub enum Event {
    Open(Box<OpenPartition>),
    /// Opens a partition while topics exist whose names differ from its topic's only in case.
    /// Fails if its directory belongs to one of these, as it may where case is ignored.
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
    /// Begins to verify a transaction, before its coordinator is asked and the producer's first
    /// batch is appended. Answers with the guard that the append has to bring along. The answer is
    /// `None` if the transaction is open here already, so that nobody need be asked.
    BeginVerification {
        partition: PartitionId,
        wanted: Verification,
        reply: oneshot::Sender<Option<VerificationGuard>>,
    },
    /// Asks whether an append of this producer would be refused if it came now. A coordinator asks
    /// before it decides what its append is to say: to take a decision back, it would have to read
    /// its log again.
    Validate {
        partition: PartitionId,
        batch: ProducerBatch,
        origin: AppendOrigin,
        guard: Option<VerificationGuard>,
        reply: oneshot::Sender<Result<(), AppendError>>,
    },
    /// Makes durable what is known to be committed: the log and the commit index. Otherwise a
    /// restart goes back to the commit index that was last saved durably, and hears of the rest
    /// once more.
    SaveCommit {
        partition: PartitionId,
        reply: oneshot::Sender<Result<(), StorageError>>,
    },
    /// Begins to compact the replica's log; answers `None` if there is nothing to compact. The work
    /// is done elsewhere; the shard only takes in the finished segments.
    BeginCompaction {
        partition: PartitionId,
        settings: CompactionSettings,
        reply: oneshot::Sender<Result<Option<Compaction>, StorageError>>,
    },
    /// Takes the next step to put a compacted segment in the place of the old ones; see
    /// [`Log::swap_in`]. The segment comes back with the answer, so that the shard does not have to
    /// close the last handles of large files.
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
    /// Compaction has found damage in the replica's log.
    Damaged {
        partition: PartitionId,
        damage: StorageError,
    },
    /// Moves the log start offset up (`DeleteRecords`); answers with the new one.
    DeleteRecords {
        partition: PartitionId,
        before_offset: i64,
        reply: oneshot::Sender<Result<i64, DeleteRecordsError>>,
    },
    /// Replaces the state of the remote store, on all replicas. Is refused with `NotLeader` unless
    /// `remote` has the revision of the present state. Answers with the log start offset.
    ProposeRemote {
        partition: PartitionId,
        remote: Box<RemoteLog>,
        reply: oneshot::Sender<Result<i64, DeleteRecordsError>>,
    },
    /// Asks for a bound of the append times that is at least `wanted_ms`, or as late as the clock
    /// allows.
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
    /// The known producers of a partition, from committed batches only.
    Producers {
        partition: PartitionId,
        reply: oneshot::Sender<Option<Vec<ProducerEntry>>>,
    },
    /// Asks a leader how far the replicas are; other replicas answer `None`.
    Replicas {
        partition: PartitionId,
        reply: oneshot::Sender<Option<Vec<ReplicaPosition>>>,
    },
    Configure {
        partition: PartitionId,
        config: Arc<TopicConfig>,
    },
    /// Sets the members that the group is to have.
    Assign {
        partition: PartitionId,
        target: Target,
    },
    /// Forgets the partition and removes its files. If the partition lives on elsewhere, this
    /// replica's vote is kept, since the replica may be wanted again.
    Delete {
        partition: PartitionId,
        /// The epoch of the assignment without this replica; `None` if the partition is gone.
        lives_on: Option<u64>,
        reply: oneshot::Sender<()>,
    },
    /// Removes files that may be left of a replica that is not here any more.
    RemoveLeftovers {
        key: PartitionKey,
        directory: PathBuf,
        /// The epoch of the assignment that left the replica out.
        epoch: u64,
    },
    /// Removes the directories of partitions in this one whose topics are gone. All topics that
    /// there are have to be named. A directory also stays if `topics` has its id, in base64.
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
    /// A shard of that broker is alive, and vouches for the groups that hibernate on it.
    ShardHeartbeat {
        broker: i32,
        mark: Mark,
    },
    /// Messages to that broker were lost on the way.
    Unreachable {
        broker: i32,
        groups: Vec<PartitionKey>,
    },
    /// The connection to that broker is lost.
    Disconnected {
        broker: i32,
    },
    /// Hand the leadership over: to that broker, or to any replica in sync.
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
    /// Time has passed; retention, looser flushes and retries look at the clock.
    Tick,
    /// Write checkpoints and mark the logs clean; answers when all effects have ended. Later
    /// requests are dropped.
    Close {
        reply: oneshot::Sender<()>,
    },
}

impl Event {
    /// The partition that has to be on the shard's thread for this event.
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

/// A message of a partition's Raft group on its way between two brokers.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupMessage {
    pub group: PartitionKey,
    pub message: Message,
}

/// Work that waits for the disk. Effects may run on any thread, in any order and at once.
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
    /// The segments that the journal has stood in for.
    Checkpoint,
}

impl Effect {
    /// Does the work. The shard must be given the event.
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
