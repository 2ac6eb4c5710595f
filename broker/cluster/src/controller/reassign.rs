//! The controller's decisions about reassignments. The rules are those of Kafka's
//! `ReplicationControlManager.alterPartitionReassignments`.

use streamgauge_protocol::error::ErrorCode;
use uuid::Uuid;

use super::assignment::Moved;
use super::decide::{Placement, Refusal, check_replicas};
use super::image::{Image, Topic};
use super::record::MetadataRecord;
use super::witnesses;

/// A reassignment request for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wish {
    pub topic: String,
    pub partition: i32,
    /// The new replicas. `None` cancels the reassignment in progress.
    pub target: Option<Vec<i32>>,
}

/// Returns the records that start, change or cancel a partition's reassignment.
pub fn alter(
    image: &Image,
    placement: &Placement,
    wish: &Wish,
    may_change_factor: bool,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let topic = image.topic(&wish.topic).ok_or_else(|| {
        Refusal::new(
            ErrorCode::UnknownTopicOrPartition,
            format!("Unable to find a topic named {}.", wish.topic),
        )
    })?;
    let at = usize::try_from(wish.partition).ok();
    let replicas = at.and_then(|at| topic.partitions.get(at)).ok_or_else(|| {
        let message = format!(
            "Unable to find partition {}:{}.",
            wish.topic, wish.partition
        );
        Refusal::new(ErrorCode::UnknownTopicOrPartition, message)
    })?;
    let moving = topic.reassignment(wish.partition);
    let (topic_id, partition) = (topic.topic_id, wish.partition);
    let begin = |target: Vec<i32>| MetadataRecord::PartitionReassigning {
        topic_id,
        partition,
        witness: witnesses::choose(image, &placement.fenced, &target),
        target,
        then: None,
    };
    let Some(target) = &wish.target else {
        return match moving.filter(|_| topic.is_reassigning(partition)) {
            Some(moving) => Ok(vec![begin(moving.previous.clone())]),
            None => Err(Refusal::new(
                ErrorCode::NoReassignmentInProgress,
                "No partition reassignment is in progress.",
            )),
        };
    };
    check_replicas(image, placement, target, replicas)?;
    let factor = moving.map_or(replicas.len(), |moving| moving.previous.len());
    if !may_change_factor && target.len() != factor {
        return Err(Refusal::new(
            ErrorCode::InvalidReplicationFactor,
            format!(
                "The replication factor is changed from {factor} to {}",
                target.len()
            ),
        ));
    }
    let current = moving.map_or(replicas, |moving| &moving.target);
    if current == target {
        return Ok(Vec::new());
    }
    Ok(vec![begin(target.clone())])
}

/// Returns the records that complete the reassignment with this epoch, and start any follow-up.
pub fn settled(image: &Image, topic_id: Uuid, partition: i32, epoch: u64) -> Vec<MetadataRecord> {
    let topic = image.topic_by_id(topic_id);
    let Some(topic) = topic.filter(|topic| topic.target(partition).0 == epoch) else {
        return Vec::new();
    };
    let Some(moving) = topic.reassignment(partition) else {
        return Vec::new();
    };
    let done = MetadataRecord::PartitionReassigned {
        topic_id,
        partition,
        epoch,
    };
    let next = moving
        .then
        .clone()
        .map(|target| MetadataRecord::PartitionReassigning {
            topic_id,
            partition,
            witness: witnesses::choose(image, &[], &target),
            target,
            then: None,
        });
    std::iter::once(done).chain(next).collect()
}

/// Returns the record that replaces a corrupt replica. It has lost some of its votes and
/// acknowledged writes, so it must not act as the same member. The group first removes it, which
/// takes a majority that holds all committed entries, and then adds it as a new replica.
///
/// A corrupt replica that is still being added is replaced too, or it would never catch up and the
/// reassignment would never end. A partition's only replica is left as it is.
pub fn replace(image: &Image, topic_id: Uuid, partition: i32, broker: i32) -> Vec<MetadataRecord> {
    let Some(topic) = image.topic_by_id(topic_id) else {
        return Vec::new();
    };
    let (_, wanted) = topic.target(partition);
    let others: Vec<i32> = wanted.iter().copied().filter(|id| *id != broker).collect();
    let is_wanted = others.len() < wanted.len();
    if !is_wanted || others.is_empty() {
        return Vec::new();
    }
    // If the current reassignment has a follow-up, keep that as the final target.
    let moving = topic.reassignment(partition);
    let end = moving.and_then(|moving| moving.then.clone());
    vec![MetadataRecord::PartitionReassigning {
        topic_id,
        partition,
        target: others,
        witness: None,
        then: Some(end.unwrap_or_else(|| wanted.to_vec())),
    }]
}

/// The maximum number of internal topic partitions that gain replicas concurrently.
const GROWING_MAX: usize = 10;

/// The partitions of an internal topic that have fewer than `factor` replicas and were never
/// reassigned. Only adding replicas, or getting a new witness, does not count as a reassignment
/// here.
pub fn lacking(topic: &Topic, factor: usize) -> impl Iterator<Item = (i32, &Vec<i32>)> {
    let partitions = (0..).zip(&topic.partitions);
    partitions.filter(move |(index, replicas)| {
        let has_grown = |moved: &Moved| {
            let has_new_witness = moved.witness != topic.founding_witness(*index);
            moved.reassignment.is_none()
                && (replicas.len() > moved.initial_voters.len() || has_new_witness)
                && moved
                    .initial_voters
                    .iter()
                    .all(|initial_voter| replicas.contains(initial_voter))
        };
        replicas.len() < factor && topic.moved.get(index).is_none_or(has_grown)
    })
}

/// Adds the replicas that an internal topic lacks because the cluster had too few brokers when it
/// was created. Partitions that have been reassigned since are left as they are.
///
/// The preferred leaders are spread over the replicas, because all partitions may have been created
/// on one broker.
pub fn grow(
    image: &Image,
    topic: &Topic,
    placement: &Placement,
    factor: usize,
    is_growing: usize,
) -> Vec<MetadataRecord> {
    let grown = lacking(topic, factor).filter_map(|(partition, replicas)| {
        let brokers = &placement.brokers;
        let turn = partition.unsigned_abs() as usize;
        // Each run of `factor` partitions gets the same brokers, with each as preferred leader
        // once.
        let others = (0..brokers.len())
            .filter_map(|at| brokers.get((turn / factor + at) % brokers.len()))
            .filter(|broker| !replicas.contains(broker));
        let mut target: Vec<i32> = replicas.iter().chain(others).copied().collect();
        target.truncate(factor);
        if target.len() < factor {
            return None;
        }
        target.rotate_left(turn % factor);
        Some(MetadataRecord::PartitionReassigning {
            topic_id: topic.topic_id,
            partition,
            witness: witnesses::choose(image, &placement.fenced, &target),
            target,
            then: None,
        })
    });
    grown.take(GROWING_MAX.saturating_sub(is_growing)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image() -> Image {
        let mut image = Image::default();
        image.apply(MetadataRecord::Topic {
            name: "t".into(),
            topic_id: Uuid::from_u128(4),
            partitions: vec![vec![1, 2, 3]],
            witnesses: Vec::new(),
            configs: Default::default(),
        });
        image
    }

    fn decide(image: &Image, target: Option<&[i32]>) -> Result<Vec<MetadataRecord>, ErrorCode> {
        let placement = Placement {
            brokers: vec![1, 2, 3, 4],
            fenced: vec![5],
            partitions_default: 1,
            replication_factor_default: 1,
        };
        let wish = Wish {
            topic: "t".into(),
            partition: 0,
            target: target.map(<[i32]>::to_vec),
        };
        alter(image, &placement, &wish, true).map_err(|refusal| refusal.code)
    }

    fn apply(image: &mut Image, records: Vec<MetadataRecord>) {
        for record in records {
            image.apply(record);
        }
    }

    #[test]
    fn a_move_ends_when_its_group_says_so_and_not_for_an_older_one() {
        let mut image = image();
        let records = decide(&image, Some(&[4, 2, 3])).unwrap();
        apply(&mut image, records);
        assert_eq!(settled(&image, Uuid::from_u128(4), 0, 0), []);
        let done = settled(&image, Uuid::from_u128(4), 0, 1);
        apply(&mut image, done);
        assert_eq!(image.topic("t").unwrap().partitions[0], [4, 2, 3]);
        assert_eq!(settled(&image, Uuid::from_u128(4), 0, 1), []);
    }

    #[test]
    fn a_damaged_replica_goes_and_comes_again() {
        let mut image = image();
        let id = Uuid::from_u128(4);
        assert_eq!(replace(&image, id, 0, 4), [], "it has no such replica");
        let records = replace(&image, id, 0, 2);
        apply(&mut image, records);
        assert_eq!(image.topic("t").unwrap().target(0), (1, &[1, 3][..]));
        assert_eq!(replace(&image, id, 0, 2), [], "it is under way");
        let records = settled(&image, id, 0, 1);
        apply(&mut image, records);
        let topic = image.topic("t").unwrap();
        assert_eq!(topic.target(0), (2, &[1, 2, 3][..]), "as it was");
        assert_eq!((topic.settled(0), topic.adding(0)), (1, vec![2]));
        // The new replica is damaged before it has become a member.
        let records = replace(&image, id, 0, 2);
        apply(&mut image, records);
        assert_eq!(image.topic("t").unwrap().target(0), (3, &[1, 3][..]));
        assert_eq!(settled(&image, id, 0, 2), []);
        let records = settled(&image, id, 0, 3);
        apply(&mut image, records);
        assert_eq!(image.topic("t").unwrap().target(0), (4, &[1, 2, 3][..]));
        let records = settled(&image, id, 0, 4);
        assert_eq!(records.len(), 1);
        apply(&mut image, records);
        assert!(image.topic("t").unwrap().reassignment(0).is_none());
    }

    #[test]
    fn the_only_replica_is_not_given_up_for_its_damage() {
        let mut image = image();
        let records = decide(&image, Some(&[2])).unwrap();
        apply(&mut image, records);
        let records = settled(&image, Uuid::from_u128(4), 0, 1);
        apply(&mut image, records);
        assert_eq!(replace(&image, Uuid::from_u128(4), 0, 2), []);
    }

    #[test]
    fn a_cancelled_move_goes_back_where_it_came_from() {
        let mut image = image();
        assert_eq!(
            decide(&image, None),
            Err(ErrorCode::NoReassignmentInProgress)
        );
        let records = decide(&image, Some(&[4, 2])).unwrap();
        apply(&mut image, records);
        let records = decide(&image, None).unwrap();
        apply(&mut image, records);
        let topic = image.topic("t").unwrap();
        assert_eq!(topic.target(0), (2, &[1, 2, 3][..]));
        assert_eq!(topic.partitions[0], [1, 2, 3, 4]);
        assert_eq!(
            decide(&image, None),
            Err(ErrorCode::NoReassignmentInProgress),
            "it goes back already"
        );
    }

    #[test]
    fn a_topic_from_a_single_broker_gets_replicas_on_those_that_joined() {
        let mut image = Image::default();
        image.apply(MetadataRecord::Topic {
            name: "__consumer_offsets".into(),
            topic_id: Uuid::from_u128(4),
            partitions: vec![vec![1]; 12],
            witnesses: Vec::new(),
            configs: Default::default(),
        });
        let placement = |brokers: &[i32]| Placement {
            brokers: brokers.to_vec(),
            fenced: Vec::new(),
            partitions_default: 1,
            replication_factor_default: 1,
        };
        let grown = |image: &Image, brokers: &[i32], is_growing| {
            let topic = image.topics().next().unwrap();
            grow(image, topic, &placement(brokers), 3, is_growing)
        };
        assert_eq!(grown(&image, &[1, 2], 0), [], "one is not there yet");
        let first = grown(&image, &[1, 2, 3], 0);
        assert_eq!(first.len(), GROWING_MAX);
        apply(&mut image, first);
        assert_eq!(grown(&image, &[1, 2, 3], GROWING_MAX), []);
        let rest = grown(&image, &[1, 2, 3], 0);
        assert_eq!(rest.len(), 2);
        apply(&mut image, rest);
        let topic = image.topics().next().unwrap();
        let preferred = |broker| {
            let targets = (0..12).map(|index| topic.target(index).1);
            targets
                .filter(|target| target.first() == Some(&broker))
                .count()
        };
        assert_eq!([1, 2, 3].map(preferred), [4, 4, 4]);
        // An operator who takes a replica away gets what was asked for.
        let records = settled(&image, topic.topic_id, 0, 1);
        apply(&mut image, records);
        image.apply(MetadataRecord::PartitionReassigning {
            topic_id: Uuid::from_u128(4),
            partition: 0,
            target: vec![2],
            witness: None,
            then: None,
        });
        let records = settled(&image, Uuid::from_u128(4), 0, 2);
        apply(&mut image, records);
        assert_eq!(image.topics().next().unwrap().partitions[0], [2]);
        assert_eq!(grown(&image, &[1, 2, 3], 0), []);
    }

    #[test]
    fn nonsense_is_refused() {
        for target in [&[][..], &[1, 1], &[1, 77]] {
            assert_eq!(
                decide(&image(), Some(target)),
                Err(ErrorCode::InvalidReplicaAssignment),
                "{target:?}"
            );
        }
        assert_eq!(decide(&image(), Some(&[1, 2, 3])), Ok(Vec::new()));
        assert_eq!(
            decide(&image(), Some(&[3, 2, 1])).unwrap().len(),
            1,
            "another order is another preferred leader"
        );
    }
}
