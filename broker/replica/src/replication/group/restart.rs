//! Infers a later commit index than the saved one from a recovered log.

use streamgauge_storage::log::Log;
use streamgauge_storage::{RaftIndex, StorageError};

use super::super::log_storage::InternalKind;
use super::STUBS_AT_ONCE_MAX;

/// The index of the second-to-last membership change in the log, or `known` if that is later.
///
/// A leader logs a change only once the previous one is committed. A crash may leave both in the
/// log and neither in the saved state. Without this inference, the replica would campaign with a
/// voter set that is two changes old, whose majority need not overlap the current one.
pub(super) fn proven_commit(log: &Log, known: RaftIndex) -> Result<RaftIndex, StorageError> {
    let (mut proven, mut latest) = (known, known);
    let end = log.last_index().next().0;
    for from in (known.next().0..end).step_by(STUBS_AT_ONCE_MAX as usize) {
        let to = end.min(from + STUBS_AT_ONCE_MAX);
        for stub in log.entry_stubs(RaftIndex(from), RaftIndex(to))? {
            if matches!(stub.internal, Some((kind, _)) if kind == InternalKind::ConfChange as u8) {
                (proven, latest) = (latest, stub.index);
            }
        }
    }
    Ok(proven)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use streamgauge_protocol::batch::StampedBatch;
    use streamgauge_storage::Term;
    use streamgauge_storage::disk::sim::SimDisk;
    use streamgauge_storage::log::{Entry, LogConfig, LogStart};

    use super::*;
    use crate::replication::group::{Parts, RaftGroup};
    use crate::replication::membership::{self, Membership, Step, Target};
    use crate::replication::witness::Witness;
    use crate::replication::{is_witness, voter_ids};

    /// The partition has got a third replica, and the two others have gone on since.
    #[test]
    fn a_former_witness_does_not_elect_a_replica_that_forgot_the_move_in_a_crash() {
        let mut members = Membership::of_initial_voters(voter_ids(&[0, 1], Some(2)));
        members.conf.learners = voter_ids(&[2], None);
        let target = Target {
            epoch: 1,
            voters: voter_ids(&[0, 1, 2], None),
            learners: Vec::new(),
        };
        let step = membership::next_step(2, &members.conf, 0, &target, |_| true);
        let Some(Step::Change(joint)) = step else {
            panic!("the learner gets the witness's vote");
        };
        let (disk, start) = (Arc::new(SimDisk::new()), LogStart::of_new_partition());
        let mut log =
            Log::create(disk, "/t-0".as_ref(), LogConfig::default(), start, "", 0).unwrap();
        for change in [joint, Default::default()] {
            let payload = membership::encode(&change).unwrap();
            let batch = StampedBatch::internal(InternalKind::ConfChange as u8, &payload, 0, 0);
            let (index, term) = (log.last_index().next(), Term(1));
            log.append(&[Entry { index, term, batch }], 0).unwrap();
        }
        let parts = Parts {
            log,
            hard_state: Default::default(),
            membership: members,
        };
        let mut group = RaftGroup::start(1, parts, 7).unwrap();
        let (mut witness, mut requests) = (Witness::default(), 0);
        for tick in 0..60 {
            group.tick();
            let mut progress = group.process_ready(0).unwrap();
            if let Some(number) = progress.ready_number {
                progress.messages.extend(group.persisted(number));
            }
            for request in progress.messages.iter().filter(|it| is_witness(it.to)) {
                group.step(witness.step(request, tick).unwrap()).unwrap();
                requests += 1;
            }
            assert!(!group.is_leader());
        }
        assert!(requests > 0);
    }
}
