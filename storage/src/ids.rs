//! Types for numbers that must not be mixed up.

/// The index of an entry in a group's Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RaftIndex(pub u64);

/// A Raft term. Terms start at 1 and Kafka's leader epochs at 0, so an epoch is its term minus one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Term(pub u64);

impl RaftIndex {
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Term {
    /// The Kafka leader epoch of this term, as used in batches and by clients; -1 before the first
    /// election. A group would need two billion elections to exceed `i32::MAX`.
    pub fn leader_epoch(self) -> i32 {
        i32::try_from(self.0).map_or(i32::MAX, |term| term - 1)
    }

    /// Converts a batch's leader epoch to a term. An absent epoch (-1) becomes term 0.
    pub fn from_leader_epoch(leader_epoch: i32) -> Self {
        Self(u64::try_from(i64::from(leader_epoch) + 1).unwrap_or(0))
    }
}
