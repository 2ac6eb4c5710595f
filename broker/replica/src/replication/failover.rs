//! Decides when a leader uses the witness in place of an unavailable replica (Lamport and Massa,
//! "Cheap Paxos").
//!
//! A witness refuses its vote to a replica that lacks an entry which the witness has acknowledged,
//! and it cannot supply that entry. If the leader died then, no replica could be elected. So the
//! witness is asked to acknowledge only entries that all replicas have on disk, the leader
//! included, except unavailable ones. A replica is in sync only if the witness would elect it.
//!
//! While all replicas are available, the witness acknowledges one entry in each term. So it does
//! not elect a replica whose directory was removed.
//!
//! These rules are for availability. Raft is safe whatever the witness acknowledges, and whenever.

/// A replica is overdue after this many ticks without a message.
const SILENCE_TICKS_MAX: u64 = 20;

/// A replica is overdue after this many ticks without appending an entry, as on a full disk.
const STALL_TICKS_MAX: u64 = 30;

/// A replica is overdue if it lags by this many ticks: Kafka's `replica.lag.time.max.ms`.
const LAG_TICKS_MAX: u64 = 300;

/// How long a leader waits for a replica to catch up, after an election or the replica's return.
const CATCH_UP_TICKS_MAX: u64 = 20;

/// An unavailable replica becomes available once it lags by at most this many ticks, and commits
/// then wait for it. Under steady writes, it might otherwise never catch up.
const NEAR_TICKS_MAX: u64 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// Commits wait for the replica, which has yet to catch up.
    CatchingUp,
    Steady,
    /// The replica is silent or lagging. The leader itself may be the one that is cut off, so it
    /// fails over only after a message from the witness confirms this.
    Overdue {
        is_confirmed: bool,
    },
    Unavailable,
}

/// Another voter that holds records.
#[derive(Debug)]
struct Replica {
    raft_id: u64,
    standing: Standing,
    silent_ticks: u64,
    /// The replica's last entry. `stalled_ticks` counts the ticks without progress.
    matched: u64,
    stalled_ticks: u64,
    /// The entry that the replica must reach to be caught up: the leader's last entry `goal_ticks`
    /// ago. `None` when a term begins.
    goal: Option<u64>,
    goal_ticks: u64,
}

/// The availability of the other replicas, in a group with a witness.
#[derive(Debug, Default)]
pub struct WitnessFailover {
    replicas: Vec<Replica>,
    /// The last entry that this leader has asked the witness to acknowledge; 0 if there is none.
    asked: u64,
}

impl WitnessFailover {
    /// Resets the state when the term or role changes. Only each replica's silence is kept.
    pub fn begin_term(&mut self) {
        self.asked = 0;
        for replica in &mut self.replicas {
            *replica = Replica {
                silent_ticks: replica.silent_ticks,
                ..Replica::new(replica.raft_id)
            };
        }
    }

    /// Advances the clock. `others` are the other voters that hold records.
    pub fn tick(&mut self, others: &[u64]) {
        self.replicas
            .retain(|known| others.contains(&known.raft_id));
        for id in others {
            match self.find(*id) {
                Some(known) => known.silent_ticks = known.silent_ticks.saturating_add(1),
                None => self.replicas.push(Replica::new(*id)),
            }
        }
    }

    /// Updates the standing of each replica. Called once a tick on a leader whose log ends at
    /// `last`.
    pub fn assess(&mut self, last: u64, matched: impl Fn(u64) -> u64) {
        for replica in &mut self.replicas {
            replica.assess(matched(replica.raft_id), last);
        }
    }

    pub fn heard(&mut self, raft_id: u64) {
        if let Some(replica) = self.find(raft_id) {
            replica.silent_ticks = 0;
        }
    }

    pub fn heard_witness(&mut self) {
        for replica in &mut self.replicas {
            if let Standing::Overdue { is_confirmed } = &mut replica.standing {
                *is_confirmed = true;
            }
        }
    }

    /// Marks a replica as silent, because its connection is lost.
    pub fn lost(&mut self, raft_id: u64) {
        if let Some(replica) = self.find(raft_id) {
            replica.silent_ticks = u64::MAX;
        }
    }

    /// True if a failover waits for a message from the witness.
    pub fn is_in_doubt(&self) -> bool {
        let is_overdue = |replica: &Replica| matches!(replica.standing, Standing::Overdue { .. });
        self.replicas.iter().any(is_overdue)
    }

    /// Advances [`Self::asked`] as far as the failover rules allow, and returns whether it moved.
    /// `held` yields the id and last durable entry of each voter that holds records. `term_start`
    /// is the first entry of the leader's term.
    pub fn advance(&mut self, held: impl Iterator<Item = (u64, u64)>, term_start: u64) -> bool {
        let is_first = self.asked == 0 && !self.replicas.is_empty();
        if !is_first && !self.replicas.iter().any(Replica::is_unavailable) {
            return false;
        }
        let present = held.filter(|(id, _)| !self.is_unavailable(*id));
        let by_all = present.map(|(_, matched)| matched).min().unwrap_or(0);
        let moves = by_all >= term_start && by_all > self.asked;
        if moves {
            self.asked = by_all;
        }
        moves
    }

    pub fn asked(&self) -> u64 {
        self.asked
    }

    /// True if the witness would vote for that replica. Only [`Self::assess`] can make this false.
    pub fn is_electable(&self, raft_id: u64, matched: u64) -> bool {
        let mut known = self.replicas.iter().filter(|it| it.raft_id == raft_id);
        known.all(|replica| !replica.is_unavailable() && matched >= self.asked)
    }

    fn is_unavailable(&self, raft_id: u64) -> bool {
        let mut replicas = self.replicas.iter();
        replicas.any(|replica| replica.raft_id == raft_id && replica.is_unavailable())
    }

    fn find(&mut self, raft_id: u64) -> Option<&mut Replica> {
        self.replicas.iter_mut().find(|it| it.raft_id == raft_id)
    }
}

impl Replica {
    fn new(raft_id: u64) -> Self {
        Self {
            raft_id,
            standing: Standing::CatchingUp,
            silent_ticks: 0,
            matched: 0,
            stalled_ticks: 0,
            goal: None,
            goal_ticks: 0,
        }
    }

    fn is_unavailable(&self) -> bool {
        self.standing == Standing::Unavailable
    }

    fn assess(&mut self, matched: u64, last: u64) {
        self.stalled_ticks = match matched > self.matched || matched >= last {
            true => 0,
            false => self.stalled_ticks + 1,
        };
        self.matched = matched;
        self.goal_ticks += 1;
        let works = self.silent_ticks <= SILENCE_TICKS_MAX && self.stalled_ticks <= STALL_TICKS_MAX;
        let has_caught_up = matched >= *self.goal.get_or_insert(last) && works;
        self.standing = match self.standing {
            Standing::Unavailable if has_caught_up => Standing::CatchingUp,
            _ if has_caught_up => Standing::Steady,
            Standing::CatchingUp if works && self.goal_ticks <= CATCH_UP_TICKS_MAX => {
                Standing::CatchingUp
            }
            Standing::Steady if works && self.goal_ticks <= LAG_TICKS_MAX => Standing::Steady,
            Standing::Unavailable | Standing::Overdue { is_confirmed: true } => {
                Standing::Unavailable
            }
            _ => Standing::Overdue {
                is_confirmed: false,
            },
        };
        if has_caught_up || (self.is_unavailable() && self.goal_ticks >= NEAR_TICKS_MAX) {
            (self.goal, self.goal_ticks) = (Some(last), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: u64 = 2;
    /// The entry that the witness acknowledges when the term begins.
    const FIRST_ASKED: u64 = 10;

    /// A leader that writes ten entries in each tick, and has synced all but the last.
    #[derive(Default)]
    struct Leader {
        failover: WitnessFailover,
        last: u64,
        matched: u64,
    }

    impl Leader {
        /// Runs ticks in which both the witness and the other replica respond.
        fn run(&mut self, ticks: u64, holds: impl Fn(&Self) -> u64) {
            for _ in 0..ticks {
                self.matched = holds(self);
                self.failover.heard(OTHER);
                self.failover.heard_witness();
                self.tick();
            }
        }

        fn tick(&mut self) {
            self.last += 10;
            self.failover.tick(&[OTHER]);
            self.failover.assess(self.last, |_| self.matched);
            let held = [(1, self.last - 1), (OTHER, self.matched)];
            self.failover.advance(held.into_iter(), 1);
        }

        fn has_successor(&self) -> bool {
            self.failover.is_electable(OTHER, self.matched)
        }
    }

    fn healthy() -> Leader {
        let mut leader = Leader::default();
        leader.run(50, |leader| leader.last);
        leader
    }

    #[test]
    fn the_witness_is_not_asked_while_the_replica_is_a_little_behind() {
        let mut leader = healthy();
        leader.run(2 * LAG_TICKS_MAX, |it| it.matched.max(it.last - 250));
        assert_eq!(leader.failover.asked(), FIRST_ASKED);
        assert!(leader.has_successor());
    }

    #[test]
    fn a_replica_that_answers_but_stalls_or_crawls_is_left_behind() {
        for (ticks, pace) in [(STALL_TICKS_MAX + 3, 0), (3 * LAG_TICKS_MAX, 1)] {
            let mut leader = healthy();
            leader.run(ticks, |leader| leader.matched + pace);
            assert_eq!(leader.failover.asked(), leader.last - 1);
            assert!(!leader.has_successor());
        }
    }

    #[test]
    fn a_leader_that_hears_nobody_asks_for_nothing() {
        let mut leader = healthy();
        leader.failover.lost(OTHER);
        (0..100).for_each(|_| leader.tick());
        assert_eq!(leader.failover.asked(), FIRST_ASKED);
        leader.failover.heard_witness();
        leader.tick();
        assert_eq!(leader.failover.asked(), leader.last - 1);
    }

    #[test]
    fn a_new_leader_does_not_wait_for_a_replica_that_is_far_behind() {
        let mut leader = healthy();
        (leader.last, leader.matched) = (1_000_000, 0);
        leader.failover.begin_term();
        leader.run(CATCH_UP_TICKS_MAX + 2, |leader| leader.matched + 100);
        assert_eq!(leader.failover.asked(), leader.last - 1);
    }

    #[test]
    fn a_replica_returns_under_steady_writes_and_counts_once_it_is_level_with_the_witness() {
        let mut leader = healthy();
        leader.run(100, |leader| leader.matched);
        for _ in 0..4 * NEAR_TICKS_MAX {
            leader.run(1, |leader| leader.last - 30);
            let is_level = leader.matched >= leader.failover.asked();
            assert_eq!(leader.has_successor(), is_level);
        }
        assert!(leader.has_successor());
    }
}
