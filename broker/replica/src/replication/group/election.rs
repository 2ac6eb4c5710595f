//! Election timeouts, and the conditions under which a replica starts an election.

use raft::{INVALID_ID, StateRole};

use super::super::{broker_id, witness_id};
use super::{ELECTION_SOON_TICKS, ELECTION_TICKS, RaftGroup};

impl RaftGroup {
    /// Picks a new election timeout from the seeded generator. It replaces the one that crate
    /// `raft` takes from the thread's generator whenever the term or role changes.
    pub(super) fn draw_election_timeout(&mut self) {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let ticks = ELECTION_TICKS + (self.random >> 11) as usize % ELECTION_TICKS;
        let raft = &mut self.raw.raft;
        raft.set_randomized_election_timeout(ticks);
        self.drawn_for = (raft.term, raft.state);
    }

    pub(super) fn changed(&mut self) {
        let raft = &self.raw.raft;
        if self.drawn_for != (raft.term, raft.state) {
            self.followers.clear();
            self.failover.begin_term();
            self.draw_election_timeout();
        }
    }

    /// Whether this replica may start an election. Raft would panic if a snapshot is not applied
    /// yet, or if a sole voter elected itself before its log is synced. A replica that is rejoining
    /// after its removal does not know the voters yet.
    pub(super) fn may_campaign(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let membership = self.membership();
        self.started_in.is_none()
            && !membership.is_joining()
            && (log.persisted == log.last_index() || !membership.is_sole_voter(self.raw.raft.id))
    }

    /// Starts an election, beginning with a pre-vote, without waiting for the election timeout.
    pub fn campaign(&mut self) {
        if !self.may_campaign() {
            return;
        }
        // An election that is under way is started over only every third tick.
        if self.raw.raft.state == StateRole::Follower || self.ticks.is_multiple_of(3) {
            let _ = self.raw.campaign();
            self.changed();
        }
    }

    /// Handles a lost connection to a replica. If that was the leader, shortens the election
    /// timeout, since the other replicas have probably lost it too. If they have not, they ignore
    /// the pre-vote, so the leader is not disrupted.
    pub fn lost(&mut self, raft_id: u64) {
        self.followers.lost(raft_id);
        self.followers.lost(witness_id(broker_id(raft_id)));
        self.failover.lost(raft_id);
        if self.raw.raft.leader_id != raft_id {
            return;
        }
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, INVALID_ID);
        self.draw_election_timeout();
        let ticks = self.raw.raft.randomized_election_timeout();
        let soon = 1 + (self.random >> 20) as usize % ELECTION_SOON_TICKS;
        self.raw.raft.election_elapsed = ticks - soon;
    }
}
