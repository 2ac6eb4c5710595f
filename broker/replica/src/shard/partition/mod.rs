//! A shard's state for one partition: its Raft group, its producers and its pending replies.

mod append;
mod append_times;
mod compaction;
mod damage;
mod life;
mod refusals;
mod space;
mod turn;
mod upkeep;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use raft::eraftpb::Message;
use streamgauge_config::{Flush, TopicConfig};
use streamgauge_process::logging;
use streamgauge_storage::RaftIndex;
use streamgauge_storage::hard_state::SavedState;
use streamgauge_storage::log::{Log, LogConfig, SyncTicket};
use streamgauge_storage::producer_state::{ProducerState, Verifications};
use tokio::sync::oneshot;

use self::append_times::AppendTimes;
use self::damage::Damage;
use self::refusals::Refusals;
use self::space::DiskUse;
pub(super) use self::space::tell_level;
use super::event::{
    Acks, AppendError, Appended, DeleteRecordsError, EpochEnd, Held, ReplicaPosition,
};
use super::view::PartitionView;
use crate::replication::broker_id;
use crate::replication::group::{GroupError, MESSAGE_BYTES_MAX, Parts, RaftGroup, Throttle};
use crate::replication::hibernation::{Mark, Reliance};
use crate::replication::membership::Target;
use crate::replication::throttle::ReplicationQuotas;

/// The retry interval after the disk refused a write, in milliseconds.
const RETRY_AFTER_MS: i64 = 1_000;

const EARLIER_FAILURE: &str = "an earlier write to the partition's log failed";

type DeleteReply = oneshot::Sender<Result<i64, DeleteRecordsError>>;
type AppendReply = oneshot::Sender<Result<Appended, AppendError>>;

/// An append that is acknowledged once it is committed.
struct Pending {
    /// The entry whose commit the answer waits for.
    index: RaftIndex,
    acks: Acks,
    appended: Appended,
    deadline_ms: i64,
    reply: AppendReply,
}

/// The outcome of one turn of [`Partition::take_turn`]: what to save, sync and send.
#[derive(Default)]
pub struct Turn {
    /// The `Ready` to report as persisted when the sync completes.
    pub ready: Option<ReadyToken>,
    /// The state to make durable with the log, if term, vote or membership changed.
    pub state: Option<SavedState>,
    pub has_new_members: bool,
    pub sync: Option<SyncTicket>,
    /// Messages for other replicas, to be sent once `state` has been written.
    pub messages: Vec<Message>,
}

/// Identifies a `Ready` across restarts of a group, which `incarnation` counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadyToken {
    incarnation: u32,
    number: u64,
}

/// The lifecycle state of a partition's Raft group. It is suspended while the disk refuses writes.
enum Life {
    Running(Box<RaftGroup>),
    Suspended {
        parts: Box<Parts>,
        retry_at_ms: i64,
    },
    /// The log has failed permanently: it can still be read, but not written.
    Failed,
    /// A placeholder during a transition between two of the other states.
    Moving,
}

pub struct Partition {
    /// The topic's name, for log messages.
    pub topic: Arc<str>,
    pub directory: PathBuf,
    pub view: Arc<PartitionView>,
    pub config: Arc<TopicConfig>,
    /// The shard's sequence number for the last write of this group's term, vote or membership.
    pub state_number: u64,
    /// Like `state_number`, for membership changes only. A busy group also writes its commit index
    /// in most turns.
    pub members_number: u64,
    raft_id: u64,
    seed: u64,
    /// Whether the replica is the first initial voter, which campaigns at once if the group has
    /// never had a leader.
    is_preferred: bool,
    /// Whether this replica serves as leader, and the pending replies belong to its current term.
    leads: bool,
    target: Target,
    /// Whether an assignment can remove this replica; see [`RaftGroup::may_be_removed`].
    may_be_removed: bool,
    life: Life,
    incarnation: u32,
    producers: ProducerState,
    refusals: Refusals,
    disk_use: DiskUse,
    /// Verifications of transactions, while this replica leads.
    verifications: Verifications,
    /// Appends that are acknowledged as soon as they are written.
    unwritten: Vec<(Appended, AppendReply)>,
    /// Resources of proposed batches, dropped when these are written or refused.
    held: Vec<Held>,
    /// Appends that are acknowledged once committed, in log order.
    pending: VecDeque<Pending>,
    /// Changes of the log start offset or of the remote log, with the replies to send on commit.
    pending_deletes: VecDeque<(RaftIndex, DeleteReply)>,
    /// The index of the last change of the remote log that this replica has proposed.
    remote_proposed: RaftIndex,
    append_times: AppendTimes,
    /// The base offset of the next proposed batch.
    next_offset: i64,
    unsynced_messages: u64,
    last_flush_ms: i64,
    /// The offset of the newest producer state snapshot.
    snapshot_offset: i64,
    /// The first segment's base offset when [`Self::take_deleted_segments`] last returned true.
    deleted_base_offset: i64,
    /// Set when the group's hibernating members must be woken; see [`Self::take_ended`].
    has_ended: bool,
    damage: Option<Box<Damage>>,
    quotas: Arc<ReplicationQuotas>,
    message_bytes_max: u64,
}

impl Partition {
    /// Starts the partition on its recovered log. `producers` must reflect exactly the log's
    /// committed batches.
    #[allow(clippy::too_many_arguments)] // Everything that a partition is made of, named once.
    pub fn start(
        topic: Arc<str>,
        directory: PathBuf,
        view: Arc<PartitionView>,
        config: Arc<TopicConfig>,
        raft_id: u64,
        seed: u64,
        is_preferred: bool,
        mut parts: Parts,
        producers: ProducerState,
        now_ms: i64,
    ) -> Result<Self, GroupError> {
        upkeep::configure_ages(&mut parts.log, &config);
        let next_offset = parts.log.next_offset();
        let snapshot_offset = parts.log.producer_snapshot_offset()?;
        let group = RaftGroup::start(raft_id, parts, seed)?;
        let committed = group.committed();
        let mut partition = Self {
            topic,
            directory,
            view,
            config,
            state_number: 0,
            members_number: 0,
            raft_id,
            seed,
            is_preferred,
            leads: false,
            target: Target::default(),
            may_be_removed: false,
            life: Life::Running(Box::new(group)),
            incarnation: 0,
            producers,
            verifications: Verifications::default(),
            refusals: Refusals::default(),
            disk_use: DiskUse::default(),
            unwritten: Vec::new(),
            held: Vec::new(),
            pending: VecDeque::new(),
            pending_deletes: VecDeque::new(),
            remote_proposed: RaftIndex(0),
            append_times: AppendTimes::default(),
            next_offset,
            unsynced_messages: 0,
            last_flush_ms: now_ms,
            snapshot_offset,
            deleted_base_offset: -1,
            has_ended: false,
            damage: None,
            quotas: Arc::default(),
            message_bytes_max: MESSAGE_BYTES_MAX,
        };
        // Publish the committed records now: readers see them even if the disk is full and the
        // term's first entry cannot be written.
        partition.publish_commit(committed, now_ms);
        Ok(partition)
    }

    pub fn configure(&mut self, config: Arc<TopicConfig>) {
        let log_config = self.disk_use.log_config(&config);
        if let Some(log) = self.log_mut() {
            log.configure(log_config);
            upkeep::configure_ages(log, &config);
        }
        self.config = config;
        self.throttle();
    }

    /// Sets the broker's replication quotas, which throttle lagging replicas.
    pub fn take_quotas(&mut self, quotas: Arc<ReplicationQuotas>) {
        self.quotas = quotas;
        self.throttle();
    }

    /// Sets the maximum size of the entries in one message to another replica.
    pub fn limit_messages(&mut self, bytes_max: u64) {
        self.message_bytes_max = bytes_max;
        if let Life::Running(group) = &mut self.life {
            group.limit_messages(bytes_max);
        }
    }

    fn throttle(&mut self) {
        if let Life::Running(group) = &mut self.life {
            group.throttle(Throttle {
                quotas: Arc::clone(&self.quotas),
                partition: self.view.key().index,
                leaders: self.config.leader_throttled.clone(),
                followers: self.config.follower_throttled.clone(),
            });
        }
    }

    /// The Raft group, if it runs.
    pub(super) fn group(&mut self) -> Option<&mut RaftGroup> {
        match &mut self.life {
            Life::Running(group) => Some(group),
            _ => None,
        }
    }

    pub fn log(&self) -> Option<&Log> {
        match &self.life {
            Life::Running(group) => Some(group.log()),
            Life::Suspended { parts, .. } => Some(&parts.log),
            Life::Failed | Life::Moving => None,
        }
    }

    fn log_mut(&mut self) -> Option<&mut Log> {
        match &mut self.life {
            Life::Running(group) => Some(group.log_mut()),
            Life::Suspended { parts, .. } => Some(&mut parts.log),
            Life::Failed | Life::Moving => None,
        }
    }

    /// Whether this is the metadata log, the only partition that no assignment can remove.
    pub fn is_metadata(&self) -> bool {
        !self.may_be_removed
    }

    /// Marks the replica as removable by an assignment that omits this broker.
    pub fn may_be_removed(&mut self) {
        self.may_be_removed = true;
        if let Life::Running(group) = &mut self.life {
            group.may_be_removed();
        }
    }

    /// Sets the group's target membership.
    pub fn aim_at(&mut self, target: Target) {
        if target.epoch > self.target.epoch {
            self.target = target;
        }
        if let Life::Running(group) = &mut self.life {
            group.aim_at(self.target.clone());
        }
        self.publish_settled();
    }

    fn publish_settled(&self) {
        if let Life::Running(group) = &self.life {
            self.view.publish_settled(group.membership().settled);
        }
    }

    /// Whether the group is running and has other members.
    pub fn has_peers(&self) -> bool {
        matches!(&self.life, Life::Running(group) if group.has_peers())
    }

    /// Processes a Raft message from another replica. `own` is this shard's mark.
    pub fn step(&mut self, mut message: Message, own: Mark) {
        if !self.admit_message(&mut message) {
            return;
        }
        let may_hibernate = self.may_hibernate();
        let Life::Running(group) = &mut self.life else {
            return;
        };
        group.allow_hibernation(may_hibernate.then_some(own));
        if let Err(error) = group.step(message) {
            match error.is_damage() {
                true => self.fail_damaged(&error),
                false => self.fail(&error.to_string()),
            }
        } else {
            self.answer_held();
        }
    }

    /// Whether the partition has no pending reply, sync or repair that prevents hibernation.
    fn may_hibernate(&self) -> bool {
        self.pending.is_empty()
            && self.damage.is_none()
            && self.unwritten.is_empty()
            && self.pending_deletes.is_empty()
            && !self.append_times.has_pending()
            && (self.unsynced_messages == 0 || self.config.flush == Flush::BeforeAcknowledge)
    }

    /// The shards that the group relies on while it hibernates; `None` if it is awake.
    pub fn relies_on(&self) -> Option<&[Reliance]> {
        match &self.life {
            Life::Running(group) => group.relies_on(),
            _ => None,
        }
    }

    /// Whether the message only confirms that the group hibernates, and so does not wake it.
    pub fn confirms_hibernation(&self, message: &Message) -> bool {
        matches!(&self.life, Life::Running(group) if group.confirms_hibernation(message))
    }

    /// Wakes the group from hibernation; see [`RaftGroup::wake`].
    pub fn wake(&mut self, silent_ticks: impl Fn(&Reliance) -> u64, tell_leader: bool) {
        if let Life::Running(group) = &mut self.life {
            group.wake(silent_ticks, tell_leader);
        }
    }

    /// Advances Raft's clock by one tick. A leader without other members needs no ticks, and
    /// hibernates if it is idle. `own` is this shard's mark.
    pub fn tick(&mut self, own: Mark, now_ms: i64) {
        self.refuse_overdue(now_ms);
        self.heed_space();
        self.heed_damage();
        let may_hibernate = self.may_hibernate();
        let Life::Running(group) = &mut self.life else {
            return;
        };
        if let Err(error) = group.pursue() {
            logging::warn!(topic = %self.topic, %error, "the group's members could not be changed");
        }
        group.allow_hibernation(may_hibernate.then_some(own));
        if !group.has_peers() && group.is_leader() {
            group.hibernate_alone();
        } else {
            group.tick();
            group.pace_members(now_ms);
        }
        if self.leads {
            // Publish even without peers, since the last follower may just have been removed.
            let in_sync = group.in_sync().into_iter().map(broker_id).collect();
            self.view.publish_in_sync(in_sync);
        } else if self.is_preferred && group.is_new() {
            // The group has never had a leader, so skip the election timeout.
            group.campaign();
        }
    }

    /// Notifies the group that the connection to that broker is lost.
    pub fn lost(&mut self, raft_id: u64) {
        if let Life::Running(group) = &mut self.life {
            group.lost(raft_id);
        }
    }

    /// Reports to Raft that a message to that replica was lost.
    pub fn unreachable(&mut self, raft_id: u64) {
        if let Life::Running(group) = &mut self.life {
            group.unreachable(raft_id);
        }
    }

    /// If this replica leads, transfers the leadership to `target`, or else to an in-sync replica.
    pub fn transfer(&mut self, target: Option<u64>) {
        if let Life::Running(group) = &mut self.life
            && group.is_leader()
        {
            let target = target.or_else(|| group.successor());
            if let Some(target) = target {
                group.transfer_to(target);
            }
        }
    }

    /// The replication progress of all replicas; `None` unless this one is the leader.
    pub fn replicas(&self) -> Option<Vec<ReplicaPosition>> {
        let Life::Running(group) = &self.life else {
            return None;
        };
        if !group.is_leader() {
            return None;
        }
        let log = group.log();
        let replicas = group.members().into_iter().map(|member| {
            let is_own = member.raft_id == self.raft_id;
            ReplicaPosition {
                broker: broker_id(member.raft_id),
                is_voter: member.is_voter,
                log_end_offset: match is_own {
                    true => log.next_offset(),
                    false => log.offset_after(member.matched).unwrap_or(-1),
                },
                heard_ms_ago: member.heard_ms_ago,
                caught_up_ms_ago: member.caught_up_ms_ago,
            }
        });
        Some(replicas.collect())
    }

    pub fn epoch_end(&self, leader_epoch: i32) -> Option<EpochEnd> {
        let (leader_epoch, end_offset) = self.log()?.end_offset_for_epoch(leader_epoch)?;
        Some(EpochEnd {
            leader_epoch,
            end_offset: end_offset.min(self.view.high_watermark()),
        })
    }

    pub fn producers(&self) -> &ProducerState {
        &self.producers
    }
}

/// The settings of a partition's log that follow from the topic's configs.
pub fn log_config(config: &TopicConfig) -> LogConfig {
    LogConfig {
        segment_bytes: u64::from(config.segment_bytes.unsigned_abs()),
        // Roll within the maximum compaction lag, since the active segment is never compacted.
        segment_ms: match config.cleanup_policy.compact {
            true => config.segment_ms.min(config.max_compaction_lag_ms),
            false => config.segment_ms,
        },
        segment_jitter_ms: config.segment_jitter_ms,
        index_interval_bytes: config.index_interval_bytes.unsigned_abs(),
        segment_index_bytes: config.segment_index_bytes.unsigned_abs(),
        // A tiered topic deletes local segments even with an empty policy: the store keeps the
        // records.
        delete: config.cleanup_policy.delete || config.tiering.uploads(),
        retention_bytes: config.local_retention_bytes(),
        retention_ms: config.local_retention_ms(),
    }
}
