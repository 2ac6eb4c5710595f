//! Which followers a leader counts as in sync.
//!
//! A follower joins the in-sync replicas once it holds everything that is committed, as in Kafka.
//! It stays while the leader hears from it and it lags by no more than the allowed time. So a
//! follower that is one batch behind under load does not drop out and come back all the time.
//!
//! The leader also tracks how far each follower has compacted its log.

/// A follower that has been silent for more ticks than this is out of sync.
const SILENCE_TICKS_MAX: u64 = 20;

/// A follower that has not caught up for more ticks than this is out of sync: Kafka's
/// `replica.lag.time.max.ms`, 30 s.
const LAG_TICKS_MAX: u64 = 300;

/// The leader's state for one follower in the current term.
#[derive(Debug, Clone, Copy)]
struct Follower {
    raft_id: u64,
    heard_at: u64,
    in_sync: bool,
    /// The leader's last entry at `goal_at`. The follower has caught up once it holds this entry.
    goal: u64,
    goal_at: u64,
    caught_up_at: u64,
    /// The offset up to which the follower has compacted its log.
    compacted_to: i64,
}

/// The log indexes that determine whether a follower is in sync.
#[derive(Debug, Clone, Copy)]
pub struct Positions {
    /// The last entry that the follower is known to hold.
    pub matched: u64,
    /// The leader's last entry.
    pub last: u64,
    pub committed: u64,
}

/// The followers that a leader has heard from in its term.
#[derive(Debug, Default)]
pub struct Followers {
    known: Vec<Follower>,
}

impl Followers {
    /// Forgets all followers. Called when this replica's term or role changes.
    pub fn clear(&mut self) {
        self.known.clear();
    }

    /// Records that a message from the follower arrived at `tick`.
    pub fn heard(&mut self, raft_id: u64, tick: u64) {
        match self.find(raft_id) {
            Some(follower) => follower.heard_at = tick,
            None => self.known.push(Follower {
                raft_id,
                heard_at: tick,
                in_sync: false,
                goal: u64::MAX,
                goal_at: tick,
                caught_up_at: 0,
                compacted_to: 0,
            }),
        }
    }

    /// Records the offset up to which a known follower has compacted its log.
    pub fn compacted(&mut self, raft_id: u64, up_to: i64) {
        if let Some(follower) = self.find(raft_id) {
            follower.compacted_to = up_to;
        }
    }

    /// The offset up to which a follower has compacted its log; 0 if that is not known.
    pub fn compacted_to(&self, raft_id: u64) -> i64 {
        let follower = self.known.iter().find(|known| known.raft_id == raft_id);
        follower.map_or(0, |follower| follower.compacted_to)
    }

    /// Forgets a follower whose connection is lost. It is out of sync until its next message.
    pub fn lost(&mut self, raft_id: u64) {
        self.known.retain(|follower| follower.raft_id != raft_id);
    }

    /// Forgets the followers that are no longer members, so that one that is added again has to
    /// catch up first.
    pub fn keep_only(&mut self, is_member: impl Fn(u64) -> bool) {
        self.known.retain(|follower| is_member(follower.raft_id));
    }

    /// Updates a follower's progress and whether it is in sync. Called once a tick.
    pub fn observe(&mut self, raft_id: u64, positions: Positions, tick: u64) {
        let in_sync = self.is_in_sync(raft_id, positions, tick);
        let Some(follower) = self.find(raft_id) else {
            return;
        };
        if !follower.in_sync || positions.matched >= follower.goal {
            follower.caught_up_at = follower.goal_at;
            follower.goal = positions.last;
            follower.goal_at = tick;
        }
        if in_sync && !follower.in_sync {
            follower.caught_up_at = tick;
        }
        follower.in_sync = in_sync;
    }

    pub fn is_in_sync(&self, raft_id: u64, positions: Positions, tick: u64) -> bool {
        let follower = self.known.iter().find(|known| known.raft_id == raft_id);
        follower.is_some_and(|follower| {
            let is_heard = tick.saturating_sub(follower.heard_at) <= SILENCE_TICKS_MAX;
            let lag = tick.saturating_sub(follower.caught_up_at);
            is_heard
                && (positions.matched >= positions.committed
                    || (follower.in_sync && lag <= LAG_TICKS_MAX))
        })
    }

    /// Whether a message from the follower arrived within the last `SILENCE_TICKS_MAX` ticks.
    pub fn is_heard(&self, raft_id: u64, tick: u64) -> bool {
        self.ages(raft_id, tick)
            .is_some_and(|(silent, _)| silent <= SILENCE_TICKS_MAX)
    }

    /// Ticks since the follower was last heard from, and since it was last caught up.
    pub fn ages(&self, raft_id: u64, tick: u64) -> Option<(u64, Option<u64>)> {
        let follower = self.known.iter().find(|known| known.raft_id == raft_id)?;
        let caught_up = (follower.caught_up_at > 0).then_some(follower.caught_up_at);
        let since = |at: u64| tick.saturating_sub(at);
        Some((since(follower.heard_at), caught_up.map(since)))
    }

    fn find(&mut self, raft_id: u64) -> Option<&mut Follower> {
        self.known.iter_mut().find(|known| known.raft_id == raft_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(matched: u64, last: u64) -> Positions {
        Positions {
            matched,
            last,
            committed: last,
        }
    }

    #[test]
    fn a_follower_comes_in_when_it_holds_what_is_committed() {
        let mut followers = Followers::default();
        assert!(!followers.is_in_sync(2, at(9, 9), 1), "nothing heard yet");
        followers.heard(2, 1);
        assert!(!followers.is_in_sync(2, at(8, 9), 1));
        assert!(followers.is_in_sync(2, at(9, 9), 1));
    }

    #[test]
    fn one_that_is_a_little_behind_stays_in_and_one_that_never_catches_up_goes() {
        let mut followers = Followers::default();
        followers.heard(2, 1);
        followers.observe(2, at(9, 9), 1);
        for tick in 2..=LAG_TICKS_MAX {
            followers.heard(2, tick);
            // The follower always holds what the leader had two ticks ago.
            let now = at(8 + tick, 10 + tick);
            followers.observe(2, now, tick);
            assert!(followers.is_in_sync(2, now, tick), "tick {tick}");
        }
        let stuck_from = LAG_TICKS_MAX;
        for tick in stuck_from..stuck_from + 2 * LAG_TICKS_MAX {
            followers.heard(2, tick);
            followers.observe(2, at(stuck_from, 1000 + tick), tick);
        }
        assert!(!followers.is_in_sync(2, at(stuck_from, 5000), stuck_from + 2 * LAG_TICKS_MAX));
    }

    #[test]
    fn one_that_is_silent_or_cut_off_is_out() {
        let mut followers = Followers::default();
        followers.heard(2, 1);
        followers.observe(2, at(9, 9), 1);
        assert!(followers.is_in_sync(2, at(9, 9), 1 + SILENCE_TICKS_MAX));
        assert!(!followers.is_in_sync(2, at(9, 9), 2 + SILENCE_TICKS_MAX));
        followers.lost(2);
        assert!(!followers.is_in_sync(2, at(9, 9), 2));
    }

    #[test]
    fn one_that_left_and_joins_again_has_to_catch_up() {
        let mut followers = Followers::default();
        followers.heard(2, 1);
        followers.observe(2, at(9, 9), 1);
        assert!(
            followers.is_in_sync(2, at(0, 9), 2),
            "it may lag for a while"
        );
        followers.keep_only(|id| id != 2);
        followers.heard(2, 2);
        assert!(!followers.is_in_sync(2, at(0, 9), 2));
    }
}
