//! Moves a member towards its target. A partition goes to its new owner only after the old one has
//! reported that it revoked it, or has been fenced.

use std::collections::BTreeMap;

use super::records::{Assignment, ConsumerRecord, MemberState};
use super::{ConsumerGroup, Member, Partition, Partitions};

impl ConsumerGroup {
    /// Moves the member one step towards its target, and returns true if its assigned partitions
    /// changed. `owned` is the partitions that it reports, or `None` if they are unchanged.
    pub(super) fn reconcile(&mut self, id: &str, owned: Option<&Partitions>, now_ms: i64) -> bool {
        let Some(member) = self.members.get(id) else {
            return false;
        };
        let next = self.next_assignment(id, member, owned);
        let Some(next) = next.filter(|next| *next != member.assignment) else {
            return false;
        };
        let has_changed = !next.assigned.keys().eq(member.assignment.assigned.keys());
        self.write(
            ConsumerRecord::Assignment(id.to_owned(), Some(next)),
            now_ms,
        );
        self.time_rebalance(id, false, now_ms);
        has_changed
    }

    fn next_assignment(
        &self,
        id: &str,
        member: &Member,
        owned: Option<&Partitions>,
    ) -> Option<Assignment> {
        let current = &member.assignment;
        let still_owns = |partitions: &BTreeMap<Partition, i32>| {
            partitions
                .keys()
                .any(|it| owned.is_none_or(|owned| owned.contains(it)))
        };
        if member.is_reconciled_to(self.target_epoch) || still_owns(&current.revoking) {
            return None;
        }
        let (mut assigned, revoking): (BTreeMap<_, _>, BTreeMap<_, _>) =
            (current.assigned.iter()).partition(|(partition, _)| member.target.contains(partition));
        if still_owns(&revoking) {
            return Some(Assignment {
                state: MemberState::Unrevoked,
                assigned,
                revoking,
                ..*current
            });
        }
        let mut state = MemberState::Stable;
        for partition in &member.target {
            match self.is_free_for(id, partition) {
                true => _ = assigned.entry(*partition).or_insert(self.target_epoch),
                false => state = MemberState::Unreleased,
            }
        }
        Some(Assignment {
            epoch: self.target_epoch,
            previous_epoch: match current.epoch == self.target_epoch {
                true => current.previous_epoch,
                false => current.epoch,
            },
            state,
            assigned,
            revoking: BTreeMap::new(),
        })
    }

    pub(super) fn is_free_for(&self, id: &str, partition: &Partition) -> bool {
        self.owners.get(partition).is_none_or(|owner| owner == id)
    }
}
