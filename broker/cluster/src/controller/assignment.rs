//! Which brokers hold a partition, and how it is moved to others (KIP-455).
//!
//! During a reassignment, a partition's replicas are the union of the target and the previous ones.
//! The replication layer changes the membership, and reports when it is done.

use serde::{Deserialize, Serialize};

use super::image::Topic;

/// The reassignment state of a partition that is being reassigned, or has been before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moved {
    /// The brokers that the partition was created with. A new replica starts with these as the
    /// group's members.
    #[serde(rename = "founders")]
    pub initial_voters: Vec<i32>,
    /// Number of reassignments so far.
    pub epoch: u64,
    /// The epoch of the last completed reassignment. Its replicas are those that the partition has,
    /// or had before the current reassignment.
    pub settled: u64,
    pub reassignment: Option<Reassignment>,
    /// The witness of the last reassignment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<i32>,
}

/// A reassignment in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reassignment {
    /// The replicas that the partition is to have, the preferred leader first.
    pub target: Vec<i32>,
    /// The replicas that the partition had before, and gets back if the move is cancelled.
    pub previous: Vec<i32>,
    /// The target of a second reassignment that follows immediately. A corrupt replica is replaced
    /// this way: it is removed, and then added as a new one.
    pub then: Option<Vec<i32>>,
}

impl Topic {
    fn replicas(&self, partition: i32) -> Option<&Vec<i32>> {
        self.partitions.get(usize::try_from(partition).ok()?)
    }

    pub fn reassignment(&self, partition: i32) -> Option<&Reassignment> {
        self.moved.get(&partition)?.reassignment.as_ref()
    }

    /// The reassignments under way, by partition.
    pub fn reassignments(&self) -> impl Iterator<Item = (i32, &Reassignment)> {
        self.moved
            .iter()
            .filter_map(|(index, moved)| Some((*index, moved.reassignment.as_ref()?)))
    }

    /// The brokers that the partition was created with.
    pub fn initial_voters(&self, partition: i32) -> &[i32] {
        match self.moved.get(&partition) {
            Some(moved) => &moved.initial_voters,
            None => self.replicas(partition).map_or(&[], Vec::as_slice),
        }
    }

    /// The witness that the partition was created with.
    pub fn founding_witness(&self, partition: i32) -> Option<i32> {
        *self
            .founding_witnesses
            .get(usize::try_from(partition).ok()?)?
    }

    /// The witness that goes with [`Self::target`].
    pub fn witness(&self, partition: i32) -> Option<i32> {
        match self.moved.get(&partition) {
            Some(moved) => moved.witness,
            None => self.founding_witness(partition),
        }
    }

    /// The epoch of the partition's assignment, and the brokers that are to hold the partition.
    pub fn target(&self, partition: i32) -> (u64, &[i32]) {
        let epoch = self.moved.get(&partition).map_or(0, |moved| moved.epoch);
        let replicas = match self.reassignment(partition) {
            Some(reassignment) => Some(&reassignment.target),
            None => self.replicas(partition),
        };
        (epoch, replicas.map_or(&[], Vec::as_slice))
    }

    /// The replication factor of the first partition. It comes from the final target, because the
    /// replica list is longer during a reassignment, and shorter while a corrupt replica is
    /// replaced.
    pub fn replication_factor(&self) -> usize {
        let then = self.reassignment(0).and_then(|it| it.then.as_deref());
        then.unwrap_or(self.target(0).1).len().max(1)
    }

    /// The epoch of the partition's last completed reassignment, or 0 if there was none.
    pub fn settled(&self, partition: i32) -> u64 {
        self.moved.get(&partition).map_or(0, |moved| moved.settled)
    }

    /// Whether clients see a reassignment in progress. For them, one that was cancelled or only
    /// reorders the replicas ends at once, as in Kafka, though the Raft group may still have to
    /// carry it out.
    pub fn is_reassigning(&self, partition: i32) -> bool {
        !self.adding(partition).is_empty() || !self.removing(partition).is_empty()
    }

    /// The replicas reported to clients: first the target ones, then those being removed. If the
    /// target changed during a reassignment, a broker that was only in the old target is omitted,
    /// though it may remain a member for a while.
    pub fn replicas_told(&self, partition: i32) -> Vec<i32> {
        match self.reassignment(partition) {
            Some(moving) => [moving.target.clone(), self.removing(partition)].concat(),
            None => self.replicas(partition).cloned().unwrap_or_default(),
        }
    }

    /// The replicas that the current reassignment adds, in the order of its target.
    pub fn adding(&self, partition: i32) -> Vec<i32> {
        self.reassignment(partition)
            .map_or_else(Vec::new, |moving| without(&moving.target, &moving.previous))
    }

    /// The replicas that the current reassignment removes.
    pub fn removing(&self, partition: i32) -> Vec<i32> {
        self.reassignment(partition)
            .map_or_else(Vec::new, |moving| without(&moving.previous, &moving.target))
    }

    /// Begins a reassignment, or changes the target of the current one.
    pub fn reassign(
        &mut self,
        partition: i32,
        target: Vec<i32>,
        witness: Option<i32>,
        then: Option<Vec<i32>>,
    ) {
        let is_told = self.is_reassigning(partition);
        let Some(replicas) = usize::try_from(partition)
            .ok()
            .and_then(|at| self.partitions.get_mut(at))
        else {
            return;
        };
        let moved = self.moved.entry(partition).or_insert_with(|| Moved {
            initial_voters: replicas.clone(),
            epoch: 0,
            settled: 0,
            reassignment: None,
            witness: None,
        });
        let previous = match moved.reassignment.take() {
            Some(reassignment) if is_told => reassignment.previous,
            // Clients see that reassignment as complete, so its target counts as the previous
            // replicas.
            Some(reassignment) => reassignment.target,
            None => replicas.clone(),
        };
        moved.epoch += 1;
        moved.witness = witness;
        // Brokers that may be members stay listed until the group has reported its members.
        let leaving = without(replicas, &target);
        *replicas = [target.clone(), leaving].concat();
        moved.reassignment = Some(Reassignment {
            target,
            previous,
            then,
        });
    }

    /// Completes the reassignment with this epoch. Does nothing if it is not the current one.
    pub fn reassigned(&mut self, partition: i32, epoch: u64) {
        let replicas = usize::try_from(partition)
            .ok()
            .and_then(|at| self.partitions.get_mut(at));
        let moved = self.moved.get_mut(&partition);
        if let (Some(replicas), Some(moved)) = (replicas, moved)
            && moved.epoch == epoch
            && let Some(reassignment) = moved.reassignment.take()
        {
            *replicas = reassignment.target;
            moved.settled = epoch;
        }
    }
}

fn without(of: &[i32], others: &[i32]) -> Vec<i32> {
    let rest = of.iter().filter(|id| !others.contains(id));
    rest.copied().collect()
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn topic() -> Topic {
        Topic {
            name: "t".into(),
            topic_id: Uuid::from_u128(1),
            partitions: vec![vec![9], vec![1, 2, 3]],
            configs: Default::default(),
            founding_witnesses: Vec::new(),
            aggregation_producer_id: None,
            moved: Default::default(),
        }
    }

    #[test]
    fn a_move_has_all_replicas_until_it_is_done() {
        let mut topic = topic();
        assert_eq!(topic.target(1), (0, &[1, 2, 3][..]));
        topic.reassign(1, vec![4, 3, 1], None, None);
        assert_eq!(topic.partitions[1], [4, 3, 1, 2]);
        assert_eq!((topic.adding(1), topic.removing(1)), (vec![4], vec![2]));
        assert_eq!(topic.target(1), (1, &[4, 3, 1][..]));
        topic.reassigned(1, 1);
        assert_eq!(topic.partitions[1], [4, 3, 1]);
        assert!(topic.reassignment(1).is_none());
        assert_eq!(topic.initial_voters(1), [1, 2, 3]);
        assert_eq!(topic.initial_voters(0), [9]);
    }

    #[test]
    fn a_move_that_is_given_another_end_forgets_nobody_who_may_take_part() {
        let mut topic = topic();
        topic.reassign(1, vec![1, 2, 4], None, None);
        topic.reassign(1, vec![1, 2, 5], None, None);
        assert_eq!(topic.partitions[1], [1, 2, 5, 4, 3]);
        assert_eq!((topic.adding(1), topic.removing(1)), (vec![5], vec![3]));
        assert_eq!(topic.replicas_told(1), [1, 2, 5, 3]);
        assert_eq!(topic.reassignment(1).unwrap().previous, [1, 2, 3]);
        topic.reassigned(1, 1);
        assert!(topic.reassignment(1).is_some(), "the first move's end");
        assert_eq!(topic.settled(1), 0);
        topic.reassigned(1, 2);
        assert_eq!(topic.settled(1), 2);
        assert_eq!(topic.partitions[1], [1, 2, 5]);
    }

    #[test]
    fn a_move_that_is_taken_back_is_over_for_clients() {
        let mut topic = topic();
        assert!(!topic.is_reassigning(1));
        topic.reassign(1, vec![4, 3, 1], None, None);
        assert!(topic.is_reassigning(1));
        assert_eq!(topic.replicas_told(1), [4, 3, 1, 2]);
        topic.reassign(1, vec![1, 2, 3], None, None);
        assert!(!topic.is_reassigning(1));
        assert_eq!(topic.replicas_told(1), [1, 2, 3]);
        assert_eq!(topic.partitions[1], [1, 2, 3, 4], "4 may be a member");
        topic.reassign(1, vec![3, 2, 1], None, None);
        assert!(!topic.is_reassigning(1), "the same ones in another order");
        assert_eq!(topic.replicas_told(1), [3, 2, 1]);
        topic.reassign(1, vec![4], None, None);
        assert_eq!(topic.replicas_told(1), [4, 3, 2, 1]);
        assert_eq!(topic.reassignment(1).unwrap().previous, [3, 2, 1]);
    }

    #[test]
    fn replacing_a_damaged_replica_keeps_the_replication_factor() {
        use crate::controller::image::Image;
        use crate::controller::reassign::replace;
        use crate::controller::record::MetadataRecord;

        let (mut image, topic_id) = (Image::default(), Uuid::from_u128(4));
        image.apply(MetadataRecord::Topic {
            name: "t".into(),
            topic_id,
            partitions: vec![vec![1, 2, 3]],
            witnesses: Vec::new(),
            configs: Default::default(),
        });
        for record in replace(&image, topic_id, 0, 2) {
            image.apply(record);
        }
        let topic = image.topic("t").unwrap();
        assert_eq!(topic.target(0).1, [1, 3]);
        assert_eq!(topic.replication_factor(), 3);
    }
}
