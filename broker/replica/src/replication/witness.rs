//! The third voter of a partition with two replicas. A witness holds no records and never leads.
//!
//! Two Raft logs that end with the same term and index are identical. So a witness stores only the
//! last entry that it has acknowledged, and otherwise acts as a follower that never campaigns.
//! [`super::failover`] decides when the leader requests an acknowledgement. The leader then puts an
//! entry of its own term in a heartbeat's `index` and `log_term`, which Raft leaves empty.
//!
//! A witness keeps its state as long as its topic exists, even after it is removed from the group.
//! So it need not track whether it is a member: the replicas that count its responses do that.

use raft::INVALID_ID;
use raft::eraftpb::{Message, MessageType};
use streamgauge_storage::hard_state::{GroupKey, SavedState};
use streamgauge_storage::{RaftIndex, Term};

use super::group::ELECTION_TICKS;

/// The context that crate `raft` puts in the vote requests of a leadership transfer.
const HANDOVER: &[u8] = b"CampaignTransfer";

/// The state of a witness that must be durable before it sends a response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Testimony {
    pub term: u64,
    pub vote: u64,
    /// The last acknowledged entry. No candidate whose log ends before it gets a vote.
    pub last: (Term, RaftIndex),
}

impl Testimony {
    /// The key of this state among the shard's hard states. The partition number is inverted,
    /// because a broker may host both a replica and the witness during a reassignment.
    pub fn key(group: GroupKey) -> GroupKey {
        GroupKey {
            partition: !group.partition,
            ..group
        }
    }

    /// Converts to a `SavedState`. The last entry's term and index are stored in `conf_index` and
    /// `commit`, which only replicas need.
    pub fn to_saved(self) -> SavedState {
        SavedState {
            term: self.term,
            vote: self.vote,
            conf_index: self.last.0.0,
            commit: self.last.1.0,
            ..SavedState::default()
        }
    }

    pub fn from_saved(saved: Option<&SavedState>) -> Self {
        saved.map_or_else(Self::default, |saved| Self {
            term: saved.term,
            vote: saved.vote,
            last: (Term(saved.conf_index), RaftIndex(saved.commit)),
        })
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Witness {
    pub testimony: Testimony,
    /// The leader of the term, and the tick at which it was last heard from.
    leader: Option<(u64, u64)>,
}

impl Witness {
    pub fn new(testimony: Testimony) -> Self {
        Self {
            testimony,
            leader: None,
        }
    }

    /// Processes a message from a replica, and returns the response, if any.
    pub fn step(&mut self, message: &Message, tick: u64) -> Option<Message> {
        match message.get_msg_type() {
            MessageType::MsgHeartbeat => Some(self.follow(message, tick)),
            _ if self.stands_by_leader(message, tick) => None,
            MessageType::MsgRequestPreVote => Some(self.pre_vote(message)),
            MessageType::MsgRequestVote => Some(self.vote(message)),
            _ => None,
        }
    }

    /// Handles a lost connection to a replica. If it was the leader, the other may be elected at
    /// once.
    pub fn lost(&mut self, raft_id: u64) {
        self.leader.take_if(|(leader, _)| *leader == raft_id);
    }

    fn follow(&mut self, heartbeat: &Message, tick: u64) -> Message {
        if heartbeat.term < self.testimony.term {
            // The higher term in the response makes the stale leader step down.
            return self.answer(heartbeat, MessageType::MsgHeartbeatResponse);
        }
        self.take_term(heartbeat.term);
        self.leader = Some((heartbeat.from, tick));
        if heartbeat.log_term != heartbeat.term {
            return self.answer(heartbeat, MessageType::MsgHeartbeatResponse);
        }
        // Take the maximum, since heartbeats may arrive out of order.
        self.testimony.last = self.testimony.last.max(entry_in(heartbeat));
        Message {
            index: heartbeat.index,
            ..self.answer(heartbeat, MessageType::MsgAppendResponse)
        }
    }

    /// Whether to ignore a vote request because the leader was heard from recently. This keeps a
    /// removed or disconnected replica from deposing the leader.
    fn stands_by_leader(&self, request: &Message, tick: u64) -> bool {
        self.leader.is_some_and(|(leader, heard_at)| {
            leader != request.from
                && request.context != HANDOVER
                && tick.saturating_sub(heard_at) < ELECTION_TICKS as u64
        })
    }

    fn pre_vote(&self, request: &Message) -> Message {
        let mut answer = self.answer(request, MessageType::MsgRequestPreVoteResponse);
        match self.would_elect(request) {
            true => answer.term = request.term,
            false => answer.reject = true,
        }
        answer
    }

    fn vote(&mut self, request: &Message) -> Message {
        self.take_term(request.term);
        let mut answer = self.answer(request, MessageType::MsgRequestVoteResponse);
        match self.would_elect(request) {
            true => self.testimony.vote = request.from,
            false => answer.reject = true,
        }
        answer
    }

    fn would_elect(&self, request: &Message) -> bool {
        let Testimony { term, vote, last } = self.testimony;
        let is_free = vote == request.from || (vote == INVALID_ID && self.leader.is_none());
        (request.term > term || (request.term == term && is_free)) && entry_in(request) >= last
    }

    fn take_term(&mut self, term: u64) {
        if term > self.testimony.term {
            self.testimony.term = term;
            self.testimony.vote = INVALID_ID;
            self.leader = None;
        }
    }

    fn answer(&self, message: &Message, msg_type: MessageType) -> Message {
        Message {
            msg_type,
            from: message.to,
            to: message.from,
            term: self.testimony.term,
            ..Message::default()
        }
    }
}

fn entry_in(message: &Message) -> (Term, RaftIndex) {
    (Term(message.log_term), RaftIndex(message.index))
}

#[cfg(test)]
mod tests {
    use super::*;
    use MessageType::{MsgHeartbeat, MsgRequestPreVote, MsgRequestVote};

    const LATER: u64 = ELECTION_TICKS as u64;

    fn message(msg_type: MessageType, from: u64, term: u64, last: (u64, u64)) -> Message {
        Message {
            msg_type,
            from,
            term,
            log_term: last.0,
            index: last.1,
            ..Message::default()
        }
    }

    fn grants(witness: &mut Witness, request: &Message, tick: u64) -> bool {
        witness.step(request, tick).is_some_and(|it| !it.reject)
    }

    fn restarted(witness: Witness) -> Witness {
        Witness::new(Testimony::from_saved(Some(&witness.testimony.to_saved())))
    }

    #[test]
    fn only_a_candidate_with_all_that_was_acknowledged_is_elected() {
        let mut witness = Witness::default();
        for index in [9, 7] {
            let answer = witness.step(&message(MsgHeartbeat, 1, 3, (3, index)), 0);
            assert_eq!(answer.unwrap().index, index);
        }
        for kind in [MsgRequestPreVote, MsgRequestVote] {
            let elects = |last| grants(&mut restarted(witness), &message(kind, 2, 5, last), 0);
            let logs = [(2, 20), (3, 8), (3, 9), (4, 1)];
            assert_eq!(logs.map(elects), [false, false, true, true]);
        }
    }

    #[test]
    fn a_term_has_one_vote_and_ends_the_earlier_ones() {
        let mut witness = Witness::default();
        let request = |kind, from| message(kind, from, 4, (3, 5));
        assert!(grants(&mut witness, &request(MsgRequestPreVote, 1), 0));
        assert!(grants(&mut witness, &request(MsgRequestVote, 2), 0));
        let mut witness = restarted(witness);
        assert!(!grants(&mut witness, &request(MsgRequestVote, 1), 0));
        let answer = witness.step(&message(MsgHeartbeat, 1, 3, (3, 9)), 0);
        assert_eq!(answer.map(|it| (it.term, it.index)), Some((4, 0)));
        assert!(grants(&mut witness, &request(MsgRequestVote, 2), 0));
    }

    #[test]
    fn a_leader_is_not_deposed_while_it_is_heard() {
        let mut witness = Witness::default();
        witness.step(&message(MsgHeartbeat, 1, 3, (0, 0)), 0);
        let request = message(MsgRequestPreVote, 2, 4, (3, 5));
        assert!(!grants(&mut witness, &request, LATER - 1));
        assert!(grants(&mut witness, &request, LATER));
        witness.lost(1);
        assert!(grants(&mut witness, &request, 0));
    }
}
