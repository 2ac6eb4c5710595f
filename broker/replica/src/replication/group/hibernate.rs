//! Moves an idle Raft group into and out of hibernation. [`super::super::hibernation`] explains the
//! protocol.
//!
//! A witness has no timers to stop, so it takes no part, and no replica relies on it.

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

use super::super::hibernation::{Mark, Reliance};
use super::super::is_witness;
use super::RaftGroup;

/// The idle ticks after which a leader offers hibernation.
const QUIET_TICKS_MIN: u64 = 10;

/// The hibernation state of one replica.
#[derive(Default)]
pub(super) struct HibernationState {
    /// The mark of this replica's shard; `None` while the partition has work to do.
    own: Option<Mark>,
    /// On a leader: the number of consecutive idle ticks.
    quiet_ticks: u64,
    /// On a leader: the members that have agreed to hibernate.
    answers: Vec<Reliance>,
    /// Set while this replica hibernates: the shards that it relies on. A leader relies on those of
    /// all other members, a follower on its leader's.
    relies_on: Option<Vec<Reliance>>,
}

impl RaftGroup {
    /// Sets whether the partition allows hibernation: `own` is the mark of its shard, or `None` if
    /// it does not.
    pub fn allow_hibernation(&mut self, own: Option<Mark>) {
        self.hibernation.own = own;
    }

    /// The shards that this replica relies on while it hibernates; `None` if it is awake.
    pub fn relies_on(&self) -> Option<&[Reliance]> {
        self.hibernation.relies_on.as_deref()
    }

    /// Hibernates an idle leader that has no other members.
    pub fn hibernate_alone(&mut self) {
        if self.hibernation.own.is_some() && self.can_hibernate_with(&[]) {
            self.hibernation.relies_on = Some(Vec::new());
        }
    }

    /// Whether the message only confirms that the group hibernates, and so does not wake this
    /// replica.
    pub fn confirms_hibernation(&self, message: &Message) -> bool {
        if is_witness(message.from) {
            return message.get_msg_type() == MessageType::MsgHeartbeatResponse
                && message.term == self.raw.raft.term;
        }
        let Some((mark, relied)) = Mark::of(message).zip(self.hibernation.relies_on.as_ref())
        else {
            return false;
        };
        let reliance = Reliance {
            raft_id: message.from,
            mark,
        };
        message.term == self.raw.raft.term
            && message.commit == self.raw.raft.raft_log.committed
            && relied.contains(&reliance)
    }

    /// Wakes this replica from hibernation. `silent_ticks` gives the time since a shard's last
    /// heartbeat. A follower that is woken by anything but its leader must notify the leader
    /// (`tell_leader`), which may still be hibernating.
    pub fn wake(&mut self, silent_ticks: impl Fn(&Reliance) -> u64, tell_leader: bool) {
        let Some(relied) = self.hibernation.relies_on.take() else {
            return;
        };
        self.hibernation.quiet_ticks = 0;
        self.hibernation.answers.clear();
        if relied.is_empty() {
            return;
        }
        if self.is_leader() {
            self.wake_as_leader(&relied, silent_ticks);
            return;
        }
        let silent = relied.first().map_or(0, silent_ticks);
        let raft = &mut self.raw.raft;
        let silent = usize::try_from(silent).unwrap_or(usize::MAX);
        raft.election_elapsed = silent.min(raft.randomized_election_timeout() - 1);
        if tell_leader && raft.leader_id != raft::INVALID_ID {
            let mut message = Message {
                to: raft.leader_id,
                from: raft.id,
                term: raft.term,
                commit: raft.raft_log.committed,
                ..Message::default()
            };
            message.set_msg_type(MessageType::MsgHeartbeatResponse);
            raft.msgs.push(message);
        }
    }

    /// Restores each follower's last contact from its shard's last heartbeat, and pings it. A
    /// follower counts as active only once it responds, so a leader that gets no response steps
    /// down after one election timeout.
    fn wake_as_leader(&mut self, relied: &[Reliance], silent_ticks: impl Fn(&Reliance) -> u64) {
        let longest = relied.iter().map(&silent_ticks).max().unwrap_or(0);
        self.ticks += longest;
        for reliance in relied {
            let heard_at = self.ticks.saturating_sub(silent_ticks(reliance));
            self.followers.heard(reliance.raft_id, heard_at);
        }
        let raft = &mut self.raw.raft;
        raft.election_elapsed = 0;
        for (_, progress) in raft.mut_prs().iter_mut() {
            progress.recent_active = false;
        }
        raft.ping();
    }

    /// Counts the idle ticks. Call this at each tick of a replica that is awake.
    pub(super) fn consider_hibernation(&mut self) {
        if self.may_offer_hibernation() {
            self.hibernation.quiet_ticks += 1;
        } else {
            self.hibernation.quiet_ticks = 0;
            self.hibernation.answers.clear();
        }
    }

    fn offers_hibernation(&self) -> bool {
        self.hibernation.quiet_ticks >= QUIET_TICKS_MIN && self.may_offer_hibernation()
    }

    /// Whether nothing is proposed, unsynced or in flight, and every member holds the whole log and
    /// knows that it is committed.
    fn may_offer_hibernation(&self) -> bool {
        let raft = &self.raw.raft;
        self.hibernation.own.is_some()
            && self.may_serve()
            && !self.is_handing_over()
            && !raft.has_pending_conf()
            && self.membership().settled >= self.target.epoch
            && self.has_done_all()
            && raft.prs().iter().all(|(id, progress)| {
                *id == raft.id
                    || is_witness(*id)
                    || (progress.matched == raft.raft_log.committed
                        && progress.committed_index == raft.raft_log.committed
                        // A member in `Probe` may hibernate: after a lost message, Raft probes it
                        // until it takes an entry, and there may be no new entry for a long time.
                        && progress.state != ProgressState::Snapshot
                        && self.keeps_up(*id))
            })
    }

    fn can_hibernate_with(&self, answers: &[Reliance]) -> bool {
        let members = self
            .raw
            .raft
            .prs()
            .iter()
            .filter(|(id, _)| !is_witness(**id));
        let mut others = members.filter(|(id, _)| **id != self.raw.raft.id);
        self.may_offer_hibernation()
            && others.all(|(id, _)| answers.iter().any(|answer| answer.raft_id == *id))
    }

    /// Whether the whole log is durable, committed and applied here.
    fn has_done_all(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let last = log.last_index();
        self.proposals.is_empty()
            && self.unsynced.is_empty()
            && self.held_back.is_empty()
            && self.started_in.is_none()
            && log.committed == last
            && log.persisted == last
            && log.applied == last
            && self.committed.0 == last
    }

    /// Removes the shard's mark from a message, before Raft sees it.
    pub(super) fn take_mark(&self, message: &mut Message) -> Option<Mark> {
        let mark = Mark::of(message);
        if mark.is_some() {
            message.context.clear();
        }
        mark
    }

    /// Handles the mark of a message that Raft has just processed. A leader counts the members that
    /// agree to hibernate, and a follower agrees if it can.
    pub(super) fn note_hibernation_mark(&mut self, from: u64, term: u64, mark: Option<Mark>) {
        if self.is_leader() {
            self.hibernation
                .answers
                .retain(|answer| answer.raft_id != from);
            if let Some(mark) = mark.filter(|_| term == self.raw.raft.term)
                && self.offers_hibernation()
            {
                let answer = Reliance {
                    raft_id: from,
                    mark,
                };
                self.hibernation.answers.push(answer);
                if self.can_hibernate_with(&self.hibernation.answers) {
                    self.hibernation.relies_on = Some(self.hibernation.answers.clone());
                }
            }
            return;
        }
        let raft = &self.raw.raft;
        if let Some(mark) = mark
            && self.hibernation.own.is_some()
            && raft.state == StateRole::Follower
            && (raft.term, raft.leader_id) == (term, from)
            && !self.membership().is_joining()
            && self.has_done_all()
        {
            let leader = Reliance {
                raft_id: from,
                mark,
            };
            self.hibernation.relies_on = Some(vec![leader]);
        }
    }

    /// Puts this shard's mark on heartbeats, to offer hibernation, and on answers to heartbeats, to
    /// agree to it.
    pub(super) fn mark_messages(&self, messages: &mut [Message]) {
        let Some(own) = self.hibernation.own else {
            return;
        };
        let last = self.raw.raft.raft_log.last_index();
        for message in messages {
            let marks = match message.get_msg_type() {
                MessageType::MsgHeartbeat => self.offers_hibernation() && message.commit == last,
                MessageType::MsgHeartbeatResponse => {
                    let relied = self.hibernation.relies_on.as_deref().unwrap_or_default();
                    relied.iter().any(|leader| leader.raft_id == message.to)
                }
                _ => false,
            };
            if marks && message.term == self.raw.raft.term {
                message.context = own.encode();
            }
        }
    }
}
