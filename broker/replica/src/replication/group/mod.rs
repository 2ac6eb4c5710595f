//! One Raft group, driven step by step.
//!
//! Crate `raft` does no I/O, and leaves writing, sending and applying to its host.
//! [`RaftGroup::process_ready`] appends to the log (into the page cache) and returns the remaining
//! work. The caller syncs later, together with other groups, and then calls
//! [`RaftGroup::persisted`]. Two rules of crate `raft` keep this safe: nothing is proposed or
//! stepped between taking a `Ready` and `advance_append_async`, and votes and acknowledgements are
//! sent only after their own `Ready` is synced.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft::eraftpb::{Entry as RaftEntry, HardState, Message, MessageType};
use raft::{Config, INVALID_ID, ProgressState, RawNode, SnapshotStatus, StateRole};
use streamgauge_process::logging;
use streamgauge_protocol::batch::{
    BATCH_PREFIX_BYTES, BatchHeader, StampedBatch, TransactionMarker,
};
use streamgauge_storage::log::Log;
use streamgauge_storage::log::remote::RemoteLog;
use streamgauge_storage::{RaftIndex, StorageError, Term};

use super::failover::WitnessFailover;
use super::followers::Followers;
use super::log_storage::{InternalKind, LogStorage, NotABatch};
use super::membership::{Membership, Target};
use super::raft_snapshot::{RaftSnapshot, RaftSnapshotError};
use super::{is_witness, raft_logger};

mod assignment;
mod catch_up;
mod compaction;
mod election;
mod hibernate;
mod kept_time;
mod members;
mod pace;
mod proposals;
mod ready;
mod restart;
mod slow;
mod witnesses;

pub use catch_up::{Fetched, Wanted};
pub use members::Member;
pub use pace::Throttle;
pub use slow::Slow;

/// A tick of Raft's clock, in milliseconds.
pub const TICK_MS: i64 = 100;

/// The minimum election timeout in ticks. The randomised timeout is up to twice as long.
pub const ELECTION_TICKS: usize = 10;
const HEARTBEAT_TICKS: usize = 3;

/// The maximum number of append messages in flight to one member.
const INFLIGHT_MESSAGES_MAX: usize = 128;

/// The maximum size of the entries in one message. A larger entry is sent on its own.
pub const MESSAGE_BYTES_MAX: u64 = 1024 * 1024;

/// Recovery searches the log for membership changes in pieces of this many entries.
const STUBS_AT_ONCE_MAX: u64 = 4096;

/// A replica that loses the connection to its leader stands for election within this many ticks.
const ELECTION_SOON_TICKS: usize = 4;

/// An error in driving a Raft group.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error("the group is not led by this broker")]
    NotLeader,
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("raft refused to start: {0}")]
    Start(raft::Error),
    #[error("raft refused a proposal: {0}")]
    Propose(raft::Error),
    #[error(transparent)]
    NotABatch(#[from] NotABatch),
    #[error("a logged change of the members cannot be applied: {0}")]
    ConfChange(String),
    #[error(
        "the leader counts on entries up to {committed}, but the log ends at {last}: \
         this replica has lost what it acknowledged"
    )]
    LostEntries { committed: u64, last: u64 },
    #[error("this replica's log cannot be read: {0}")]
    Unreadable(StorageError),
    #[error(transparent)]
    RaftSnapshot(#[from] RaftSnapshotError),
    #[error("the group's state could not be saved: {0}")]
    State(String),
    #[error("raft found the log at odds with the group's: {0}")]
    Diverged(String),
}

/// The result of one call of [`RaftGroup::process_ready`].
#[derive(Debug, Default)]
pub struct Progress {
    /// Pass this to [`RaftGroup::persisted`] once the log and the hard state are synced. `None` if
    /// there is nothing to wait for.
    pub ready_number: Option<u64>,
    /// The hard state to be saved before that sync.
    pub hard_state: Option<HardState>,
    /// The new commit index, if it has advanced.
    pub committed: Option<RaftIndex>,
    /// The membership or the last assignment reached has changed: save the group's state.
    pub membership_changed: bool,
    /// Messages to send now. Those that must wait for a sync come from [`RaftGroup::persisted`].
    pub messages: Vec<Message>,
    /// Raft dropped the entries proposed since the last call. They will never be in the log.
    pub proposals_refused: bool,
    /// Batches that a follower has written, in order. They replace everything that the log held
    /// from the first one's offset on.
    pub replicated: Vec<Replicated>,
    /// The new log start offset, if a committed entry has advanced it.
    pub log_start_offset: Option<i64>,
    /// The last state of the remote store that was committed in this turn.
    pub remote: Option<Box<RemoteLog>>,
    /// The snapshot that this call installed, which replaced the log with an empty one.
    pub started_anew: Option<Box<RaftSnapshot>>,
}

/// The parts of a batch that a follower needs to update its producer state.
#[derive(Debug, Clone, Copy)]
pub struct Replicated {
    pub header: BatchHeader,
    /// The marker in the batch, if it ends a transaction.
    pub marker: Option<TransactionMarker>,
}

/// The state from which a group starts. [`RaftGroup::into_parts`] returns it for a restart.
pub struct Parts {
    pub log: Log,
    pub hard_state: HardState,
    pub membership: Membership,
}

/// A Raft group over a partition's log.
pub struct RaftGroup {
    raw: RawNode<LogStorage>,
    /// The last term that this replica led, and the first entry of that term. Until this entry is
    /// committed, a leader does not know everything that is committed and must not serve (Raft §8).
    term_start: Option<(Term, RaftIndex)>,
    committed: RaftIndex,
    /// The number of the last `Ready` taken.
    last_ready: u64,
    /// The numbers of the `Ready`s that await their sync, in order. Reporting a `Ready` to Raft as
    /// persisted covers all earlier ones. So a `Ready` that needs no sync must not be reported
    /// while this queue is not empty.
    unsynced: VecDeque<u64>,
    /// Entries that are proposed, but not yet handed to Raft.
    proposals: Vec<RaftEntry>,
    /// The term in which `proposals` were made; their batches carry its leader epoch. A sole
    /// replica can lose and regain the leadership before the proposals are passed to Raft.
    proposals_term: Term,
    /// Messages that must wait until the `Ready` of that number, and all before it, are synced.
    held_back: VecDeque<(u64, Vec<Message>)>,
    /// Set until an installed snapshot is persisted: the number of its `Ready`, and the snapshot's
    /// index. That index is reported as applied once the `Ready` is persisted.
    started_in: Option<(u64, u64)>,
    /// While leading: when each follower was last heard from, and how well it keeps up.
    followers: Followers,
    failover: WitnessFailover,
    ticks: u64,
    /// State of the generator for election timeouts. It starts from a seed, so that a simulated run
    /// can be repeated.
    random: u64,
    /// The term and role for which the last election timeout was drawn.
    drawn_for: (u64, StateRole),
    /// The target membership.
    target: Target,
    /// The term and index of the last entry proposed as a step towards `target`.
    step_under_way: Option<(Term, RaftIndex)>,
    /// The epoch of the last assignment that this replica is known to survive; `None` if no
    /// assignment can remove it. See [`assignment`].
    lasts_through: Option<u64>,
    /// The offset up to which all replicas have compacted their logs; see [`compaction`].
    compacted_by_all: i64,
    hibernation: hibernate::HibernationState,
    pace: pace::Pace,
    /// The indexes of possibly unapplied entries that change the log's start checkpoint; see
    /// [`slow`].
    log_starts: Vec<u64>,
}

impl GroupError {
    /// Whether the error means that the replica has lost acknowledged data and must be replaced.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::LostEntries { .. }
                | Self::Unreadable(StorageError::Corrupt(_))
                | Self::Storage(StorageError::Corrupt(_))
        )
    }
}

impl RaftGroup {
    /// The last entry of a recovered log that is known to be committed. The saved commit index is
    /// only a hint: raft-rs panics if it lies outside the log, so it is clamped. A sole voter has
    /// committed everything that it has synced.
    pub fn recovered_commit(
        raft_id: u64,
        log: &Log,
        hard_state: &HardState,
        membership: &Membership,
    ) -> Result<RaftIndex, StorageError> {
        let last = log.last_index();
        // Count restored entries as committed, or Raft would return all of them at once to apply.
        let restored = log.remote().map_or(0, |remote| remote.restored_index);
        let commit = hard_state.commit.max(restored);
        let known = RaftIndex(commit.clamp(log.first_index().0 - 1, last.0));
        if !membership.is_sole_voter(raft_id) {
            return Ok(known);
        }
        let earliest_offset = log.reader().earliest_offset();
        let remote_revision = log.remote().map_or(0, |remote| remote.revision);
        // Stop before the first unapplied change of the membership, the log start or the remote
        // log. Raft then returns that entry and all later ones to be applied.
        let mut from = RaftIndex(known.0 + 1);
        while from <= last {
            let end = RaftIndex(last.0.min(from.0 + STUBS_AT_ONCE_MAX) + 1);
            let stubs = log.entry_stubs(from, end)?;
            let changes = stubs.iter().find(|stub| {
                let (kind, payload) = match &stub.internal {
                    Some((kind, payload)) => (InternalKind::from_byte(*kind), payload),
                    None => return false,
                };
                match kind {
                    Some(InternalKind::ConfChange | InternalKind::Settled) => {
                        stub.index.0 > membership.index
                    }
                    Some(InternalKind::Remote) => stub.index.0 > remote_revision,
                    Some(InternalKind::LogStart) => payload
                        .first_chunk()
                        .is_some_and(|offset| i64::from_be_bytes(*offset) > earliest_offset),
                    _ => false,
                }
            });
            if let Some(change) = changes {
                return Ok(RaftIndex(change.index.0 - 1));
            }
            from = end;
        }
        Ok(last)
    }

    /// Starts the group on a recovered log, all of which must be synced. `seed` determines its
    /// election timeouts.
    pub fn start(raft_id: u64, parts: Parts, seed: u64) -> Result<Self, GroupError> {
        let Parts {
            log,
            mut hard_state,
            membership,
        } = parts;
        let sole_voter = membership.is_sole_voter(raft_id);
        let committed = Self::recovered_commit(raft_id, &log, &hard_state, &membership)?;
        hard_state.commit = restart::proven_commit(&log, committed)?.0;
        // The log has a later term than the hard state if it was written before that was saved.
        let last_term = log.term(log.last_index()).map_or(0, |term| term.0);
        if hard_state.term < last_term {
            hard_state.term = last_term;
            hard_state.vote = 0;
        }
        let config = Config {
            id: raft_id,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: committed.0,
            max_size_per_msg: MESSAGE_BYTES_MAX,
            max_inflight_msgs: INFLIGHT_MESSAGES_MAX,
            check_quorum: true,
            pre_vote: true,
            // Raft 0.7.0 merges an append that was started over at a lower index into an empty one
            // that it has not sent yet; the follower then acknowledges entries that it does not
            // have. Proposals go in together instead, see `propose_entry`.
            batch_append: false,
            // Committed entries are handed out as stubs without data, so Raft's own count of
            // uncommitted bytes would never fall. Partitions bound what is in flight themselves.
            max_uncommitted_size: raft::NO_LIMIT,
            max_committed_size_per_ready: raft::NO_LIMIT,
            ..Config::default()
        };
        let storage = LogStorage::new(log, hard_state, membership);
        let mut raw =
            RawNode::new(&config, storage, &raft_logger::logger()).map_err(GroupError::Start)?;
        if sole_voter {
            // Campaign at once: a sole voter has no reason to wait for the election timeout.
            raw.campaign().map_err(GroupError::Start)?;
        }
        let mut group = Self {
            raw,
            term_start: None,
            committed,
            last_ready: 0,
            unsynced: VecDeque::new(),
            proposals: Vec::new(),
            proposals_term: Term(0),
            held_back: VecDeque::new(),
            started_in: None,
            followers: Followers::default(),
            failover: WitnessFailover::default(),
            ticks: 0,
            random: (seed ^ raft_id.rotate_left(32)) | 1,
            drawn_for: (0, StateRole::Follower),
            target: Target::default(),
            step_under_way: None,
            lasts_through: None,
            compacted_by_all: 0,
            hibernation: hibernate::HibernationState::default(),
            pace: pace::Pace::default(),
            log_starts: Vec::new(),
        };
        group.draw_election_timeout();
        Ok(group)
    }

    /// Sets the maximum size of the entries in one message to a member.
    pub fn limit_messages(&mut self, bytes_max: u64) {
        self.raw.raft.max_msg_size = bytes_max;
        self.raw.mut_store().backlog.get_mut().bytes_max = bytes_max;
    }

    /// Advances the group's clock by [`TICK_MS`].
    pub fn tick(&mut self) {
        if self.relies_on().is_some() {
            return;
        }
        if self.may_campaign() {
            self.raw.tick();
            self.changed();
        }
        self.ticks += 1;
        self.observe_followers();
        self.assess_replicas();
        self.consider_hibernation();
        if self.ticks.is_multiple_of(ELECTION_TICKS as u64) {
            self.tell_again_where_to_begin();
            self.age_backlog();
        }
    }

    /// Makes Raft resend pending snapshots, by reporting them as failed. Raft sends nothing more to
    /// a replica until it learns the outcome of its snapshot, which may have been lost. Snapshots
    /// are small, so resending is cheap.
    fn tell_again_where_to_begin(&mut self) {
        let waiting: Vec<u64> = self
            .raw
            .raft
            .prs()
            .iter()
            .filter(|(id, progress)| progress.state == ProgressState::Snapshot && !is_witness(**id))
            .map(|(id, _)| *id)
            .collect();
        for id in waiting {
            self.raw.report_snapshot(id, SnapshotStatus::Failure);
        }
    }

    /// Processes a Raft message from another replica.
    ///
    /// After an error this replica must take no further part in the group: it has lost entries that
    /// it had acknowledged, or its log contradicts the group's.
    pub fn step(&mut self, mut message: Message) -> Result<(), GroupError> {
        if self.is_of_another_replica(&mut message) {
            return Ok(());
        }
        self.take_kept_time(&mut message);
        let compacted_to = self.take_compacted(&mut message);
        let last = self.raw.raft.raft_log.last_index();
        let (kind, from, term) = (message.get_msg_type(), message.from, message.term);
        let mark = self.take_mark(&mut message);
        if kind == MessageType::MsgPropose {
            // A leader would append a batch to which another broker has given an offset.
            return Ok(());
        }
        if kind == MessageType::MsgTimeoutNow && !self.may_campaign() {
            return Ok(());
        }
        let asks_for_vote = [MessageType::MsgRequestVote, MessageType::MsgRequestPreVote];
        if asks_for_vote.contains(&kind) && self.membership().is_joining() {
            // The candidate may take this replica for its former self, whose log could have made it
            // refuse. With the votes of such replicas, members of an old membership could elect a
            // leader that lacks entries committed since.
            return Ok(());
        }
        if kind == MessageType::MsgAppend && !has_sound_batches(&message) {
            // Drop records that were corrupted in transit. The leader resends them.
            logging::warn!("damaged records from another broker were refused");
            return Ok(());
        }
        if kind == MessageType::MsgHeartbeat && message.commit > last {
            return Err(GroupError::LostEntries {
                committed: message.commit,
                last,
            });
        }
        // Catch the panic of raft-rs on a log that conflicts with committed entries. Only a faulty
        // disk causes that, and it must not take the other partitions down.
        let stepped = catch_unwind(AssertUnwindSafe(|| self.raw.step(message)));
        match stepped {
            // Ignore errors from `step`, such as for a message from a former member.
            Ok(_) => {
                self.changed();
                if self.is_leader() {
                    self.followers.heard(from, self.ticks);
                    if let Some(offset) = compacted_to.filter(|_| term == self.raw.raft.term) {
                        self.followers.compacted(from, offset);
                    }
                }
                self.heard_for_failover(from);
                self.note_hibernation_mark(from, term, mark);
                Ok(())
            }
            Err(panic) => Err(GroupError::Diverged(panic_text(&*panic))),
        }
    }

    /// Reports to Raft that a message to that replica was lost.
    pub fn unreachable(&mut self, raft_id: u64) {
        self.raw.report_unreachable(raft_id);
    }

    /// Starts a leadership transfer to that replica. Proposals are refused until it completes, or
    /// until Raft aborts it after an election timeout.
    pub fn transfer_to(&mut self, raft_id: u64) {
        self.raw.transfer_leader(raft_id);
    }

    /// Whether a handover of the leadership is under way. Proposals are refused meanwhile.
    pub fn is_handing_over(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Whether no leader has been elected yet, as far as known here.
    pub fn is_new(&self) -> bool {
        let raft = &self.raw.raft;
        raft.leader_id == INVALID_ID && raft.raft_log.last_term() == 0
    }

    /// The Raft id of the leader as far as known here.
    pub fn leader(&self) -> Option<u64> {
        let id = self.raw.raft.leader_id;
        (id != INVALID_ID).then_some(id)
    }

    pub fn log(&self) -> &Log {
        &self.raw.store().log
    }

    pub fn log_mut(&mut self) -> &mut Log {
        &mut self.raw.mut_store().log
    }

    /// Consumes the group and returns the state from which it can be restarted.
    pub fn into_parts(self) -> Parts {
        let storage = self.raw.raft.r.raft_log.store;
        let mut hard_state = storage.hard_state;
        // Lower the commit index, so that unapplied entries are still applied after the restart.
        hard_state.commit = hard_state.commit.min(self.committed.0);
        Parts {
            log: storage.log,
            hard_state,
            membership: storage.membership,
        }
    }

    pub fn membership(&self) -> &Membership {
        &self.raw.store().membership
    }

    /// The group's term, vote and commit index, which must be durable beside its log.
    pub fn hard_state(&self) -> &HardState {
        &self.raw.store().hard_state
    }

    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether this replica is a follower, rather than a leader or a candidate.
    pub fn is_follower(&self) -> bool {
        self.raw.raft.state == StateRole::Follower
    }

    /// Whether the group is led from here and the term's first entry is committed.
    pub fn may_serve(&self) -> bool {
        self.is_leader()
            && self
                .term_start
                .is_some_and(|(term, start)| term == self.term() && start <= self.committed)
    }

    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    pub fn committed(&self) -> RaftIndex {
        self.committed
    }
}

/// Verifies the CRCs of the batches in a message, which the transport does not check.
fn has_sound_batches(message: &Message) -> bool {
    message.entries.iter().all(
        |entry| match entry.context.first_chunk::<BATCH_PREFIX_BYTES>() {
            Some(prefix) if !entry.data.is_empty() => {
                StampedBatch::from_parts(*prefix, entry.data.clone())
                    .is_ok_and(|batch| batch.verify_crc().is_ok())
            }
            _ => true,
        },
    )
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("a panic without words")
        .to_owned()
}
