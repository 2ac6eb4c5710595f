//! Handles a replica with a corrupt batch or an unreadable sector.
//!
//! Such a replica still has the index and term of each entry, so its votes and acknowledgements are
//! valid, and the group may need them to rebuild another replica. It therefore stays a voter and
//! only avoids leading. `cluster/damage` has it replaced once the group no longer needs it.

use streamgauge_process::logging;
use streamgauge_storage::{RaftIndex, StorageError};

use super::{Life, Partition};
use crate::replication::group::{ELECTION_TICKS, GroupError, RaftGroup};

/// The bounds of the exponential backoff between attempts to give up the leadership. The successor
/// may be corrupt too, and transfer it back.
const PAUSE_TICKS_MIN: usize = 2 * ELECTION_TICKS;
const PAUSE_TICKS_MAX: usize = 60 * ELECTION_TICKS;

pub(super) struct Damage {
    /// Ticks until the next attempt.
    wait_ticks: usize,
    pause_ticks: usize,
    /// The log's last entry at the previous attempt.
    last_index: RaftIndex,
}

impl Partition {
    /// Marks the replica as corrupt if a reader has found corruption in its log.
    pub fn heed_readers(&mut self) {
        if let Some(damage) = self.log().and_then(|log| log.take_damage()) {
            self.take_damage(StorageError::Corrupt(damage));
        }
    }

    /// Marks the replica as corrupt, so that it avoids leading.
    pub fn take_damage(&mut self, damage: StorageError) {
        if self.damage.is_some() {
            return;
        }
        logging::error!(
            topic = %self.topic,
            partition = self.view.key().index,
            error = %damage,
            "the replica is corrupt, and leads only while no other one can"
        );
        self.damage = Some(Box::new(Damage {
            wait_ticks: 0,
            pause_ticks: PAUSE_TICKS_MIN,
            last_index: RaftIndex(0),
        }));
        self.has_ended = true;
        self.view.publish_damaged();
    }

    /// Checks for corruption found by Raft's reads, and has a corrupt leader step aside. Call it at
    /// each tick.
    pub(super) fn heed_damage(&mut self) {
        if let Some(damage) = self.group().and_then(|group| group.take_damage()) {
            self.take_damage(damage);
        }
        if let (Some(damage), Life::Running(group)) = (&mut self.damage, &mut self.life) {
            damage.avoid_leading(group);
        }
    }

    /// Immediately takes a replica out of its group, after it has lost entries or failed to apply
    /// them.
    pub fn fail_damaged(&mut self, error: &GroupError) {
        self.fail(&error.to_string());
        self.view.publish_damaged();
    }
}

impl Damage {
    fn avoid_leading(&mut self, group: &mut RaftGroup) {
        self.wait_ticks = self.wait_ticks.saturating_sub(1);
        if self.wait_ticks > 0 || !group.is_leader() || group.voters_count() == 1 {
            return;
        }
        let awaited = std::mem::replace(&mut self.last_index, group.log().last_index());
        if group.committed() < awaited {
            // Step down instead of transferring: a transfer needs the successor to have all
            // entries, and the unreadable one may exist only on this replica.
            group.step_down();
        } else if let Some(successor) = group.successor() {
            group.transfer_to(successor);
        } else {
            self.wait_ticks = PAUSE_TICKS_MIN;
            return;
        }
        self.wait_ticks = self.pause_ticks;
        self.pause_ticks = PAUSE_TICKS_MAX.min(2 * self.pause_ticks);
    }
}
