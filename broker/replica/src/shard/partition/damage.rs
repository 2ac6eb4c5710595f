//! Handles a replica with a corrupt batch or an unreadable sector.
//!
//! Such a replica still knows the index and term of each entry, so its votes and acknowledgements
//! hold, and the group may need them to rebuild another replica. It therefore stays a voter and
//! only avoids leading. `cluster/damage` has it replaced once the others can do without it.

use streamgauge_process::logging;
use streamgauge_storage::{RaftIndex, StorageError};

use super::{Life, Partition};
use crate::replication::group::{ELECTION_TICKS, GroupError, RaftGroup};

/// The pause between attempts to give up the leadership doubles within these bounds, since the
/// successor may be damaged too, and hand it back.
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
    /// Takes the damage that a reader has found in the log, if any.
    pub fn heed_readers(&mut self) {
        if let Some(damage) = self.log().and_then(|log| log.take_damage()) {
            self.take_damage(StorageError::Corrupt(damage));
        }
    }

    /// Notes damage, whoever has found it.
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

    /// To be called at each tick.
    pub(super) fn heed_damage(&mut self) {
        if let Some(damage) = self.group().and_then(|group| group.take_damage()) {
            self.take_damage(damage);
        }
        if let (Some(damage), Life::Running(group)) = (&mut self.damage, &mut self.life) {
            damage.avoid_leading(group);
        }
    }

    /// Takes a replica out of its group at once that has lost entries, or cannot apply them.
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
            // A successor needs all entries, and the unreadable one may be on this replica alone.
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
