//! Which broker is the witness of a partition with two replicas; see
//! [`streamgauge_replica::replication::witness`].
//!
//! The witness is part of the assignment, and changes by a reassignment like the replicas. Clients
//! see neither the witness nor a reassignment that changes only the witness.

use super::cordon::cordoned;
use super::decide::Placement;
use super::image::{Image, Topic};
use super::record::MetadataRecord;

/// The maximum number of partitions whose witness is changed concurrently.
const MENDING_MAX: usize = 100;

/// The witness for these replicas, if they need one and can have one. A broker that is not `fenced`
/// is preferred, and then one in a third rack. Among equals it is the next one after the second
/// replica, so that witnesses are spread as the replicas are. A cordoned broker is never chosen.
pub fn choose(image: &Image, fenced: &[i32], replicas: &[i32]) -> Option<i32> {
    let [first, second] = *replicas else {
        return None;
    };
    let rack = |id| image.broker(id).and_then(|known| known.rack.as_ref());
    let brokers = image.brokers().map(|known| known.node_id);
    let cordoned = cordoned(image);
    brokers
        .filter(|id| !replicas.contains(id) && !cordoned.contains(id))
        .min_by_key(|id| {
            let shares_rack = [rack(first), rack(second)].contains(&rack(*id));
            (fenced.contains(id), shares_rack, *id < second, *id)
        })
}

/// The witnesses of new partitions; empty if none of them has one.
pub fn choose_all(image: &Image, fenced: &[i32], partitions: &[Vec<i32>]) -> Vec<Option<i32>> {
    let chosen = partitions.iter().map(|it| choose(image, fenced, it));
    match chosen.clone().any(|witness| witness.is_some()) {
        true => chosen.collect(),
        false => Vec::new(),
    }
}

/// Gives a witness to partitions that could not have one so far. Replaces witnesses that have left
/// the cluster, are cordoned, or are among the `absent` brokers, which have been down for long.
pub fn mend(image: &Image, placement: &Placement, absent: &[i32]) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    let mut under_way = 0;
    let absent = &[absent, &cordoned(image)].concat();
    for topic in image.topics() {
        for (partition, replicas) in (0..).zip(&topic.partitions) {
            // Skip unless both replicas are up: without a working witness, the reassignment needs
            // both.
            if replicas.len() != 2 || !replicas.iter().all(|id| placement.brokers.contains(id)) {
                continue;
            }
            if topic.reassignment(partition).is_some() {
                under_way += usize::from(!topic.is_reassigning(partition));
            } else if records.len() < MENDING_MAX {
                records.extend(mend_one(image, placement, absent, topic, partition));
            }
        }
    }
    records.truncate(MENDING_MAX.saturating_sub(under_way));
    records
}

fn mend_one(
    image: &Image,
    placement: &Placement,
    absent: &[i32],
    topic: &Topic,
    partition: i32,
) -> Option<MetadataRecord> {
    let (present, (_, replicas)) = (topic.witness(partition), topic.target(partition));
    if present.is_some_and(|id| image.rejoins.is_lost(topic.topic_id, partition, id)) {
        // The witness has lost its state, so remove it and add one anew. The removal needs both
        // replicas.
        return Some(MetadataRecord::PartitionReassigning {
            topic_id: topic.topic_id,
            partition,
            target: replicas.to_vec(),
            witness: None,
            then: Some(replicas.to_vec()),
        });
    }
    let chosen = || choose(image, &placement.fenced, replicas);
    let witness = match present.filter(|id| image.broker(*id).is_some()) {
        Some(id) if !absent.contains(&id) => present,
        Some(_) => chosen()
            .filter(|id| placement.brokers.contains(id))
            .or(present),
        None => chosen(),
    };
    (witness != present).then(|| MetadataRecord::PartitionReassigning {
        topic_id: topic.topic_id,
        partition,
        target: replicas.to_vec(),
        witness,
        then: None,
    })
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::controller::image::BrokerInfo;
    use crate::controller::{decide, reassign};

    const ID: Uuid = Uuid::from_u128(4);

    /// A cluster with a broker for each letter, which names its rack.
    fn cluster(racks: &str, partitions: usize) -> Image {
        let mut image = Image::default();
        for (node_id, rack) in (1..).zip(racks.chars()) {
            image.apply(MetadataRecord::Broker(BrokerInfo {
                node_id,
                directory_id: ID,
                host: "b".into(),
                port: 9092,
                endpoints: Vec::new(),
                rack: Some(rack.into()),
                peer: None,
                levels: None,
            }));
        }
        image.apply(MetadataRecord::Topic {
            name: "t".into(),
            topic_id: ID,
            partitions: vec![vec![1, 2]; partitions],
            witnesses: Vec::new(),
            configs: Default::default(),
        });
        image
    }

    fn placement(image: &Image, down: &[i32]) -> Placement {
        let brokers = image.broker_ids().into_iter();
        let (fenced, brokers) = brokers.partition(|id| down.contains(id));
        Placement {
            brokers,
            fenced,
            partitions_default: 1,
            replication_factor_default: 2,
        }
    }

    /// Carries out the moves of the first partition, and returns its witness.
    fn carry_out(image: &mut Image, mut records: Vec<MetadataRecord>) -> Option<i32> {
        while !records.is_empty() {
            records.into_iter().for_each(|record| image.apply(record));
            let (epoch, _) = image.topic("t").unwrap().target(0);
            records = reassign::settled(image, ID, 0, epoch);
        }
        image.topic("t").unwrap().witness(0)
    }

    fn mended(image: &mut Image, down: &[i32], absent: &[i32]) -> Option<i32> {
        let records = mend(image, &placement(image, down), absent);
        carry_out(image, records)
    }

    #[test]
    fn two_replicas_get_a_running_broker_in_a_third_rack() {
        let image = cluster("abacc", 1);
        assert_eq!(choose(&image, &[], &[1, 2]), Some(4));
        assert_eq!(choose(&image, &[4, 5], &[1, 2]), Some(3));
        assert_eq!(choose(&image, &[], &[4, 5]), Some(1));
        assert_eq!(choose_all(&image, &[], &[vec![1], vec![1, 2, 3]]), []);
    }

    #[test]
    fn an_existing_topic_gets_a_witness_and_keeps_one_that_works() {
        let mut image = cluster("aaaa", 1);
        assert_eq!(mended(&mut image, &[], &[]), Some(3));
        assert_eq!(mended(&mut image, &[3], &[]), Some(3), "it only restarts");
        assert_eq!(mended(&mut image, &[3], &[3]), Some(4));
        assert_eq!(mended(&mut image, &[3, 4], &[3, 4]), Some(4));
        image.apply(MetadataRecord::BrokerRemoved { node_id: 4 });
        assert_eq!(mended(&mut image, &[], &[]), Some(3));
        let topic = image.topic("t").unwrap();
        assert_eq!(topic.founding_witness(0), None);
        assert_eq!(reassign::lacking(topic, 3).count(), 1, "nobody moved it");
        image.apply(MetadataRecord::BrokerRemoved { node_id: 3 });
        assert_eq!(mended(&mut image, &[], &[]), None);
    }

    #[test]
    fn many_partitions_get_their_witnesses_bit_by_bit_and_unseen() {
        let mut image = cluster("aaa", MENDING_MAX + 5);
        mended(&mut image, &[], &[]);
        assert_eq!(mend(&image, &placement(&image, &[]), &[]).len(), 1);
        let topic = image.topic("t").unwrap();
        assert!(topic.reassignment(1).is_some() && !topic.is_reassigning(1));
        assert_eq!(topic.replicas_told(1), [1, 2]);
    }

    #[test]
    fn moves_repairs_and_added_partitions_bring_their_witnesses() {
        let mut image = cluster("aaa", 1);
        let placement = placement(&image, &[]);
        let topic = image.topic("t").unwrap();
        let added = decide::create_partitions(&image, topic, &placement, 2, None);
        assert_eq!(carry_out(&mut image, vec![added.unwrap()]), None);
        assert_eq!(image.topic("t").unwrap().founding_witness(1), Some(1));
        for (target, witness) in [
            (&[3, 1][..], Some(2)),
            (&[1, 2, 3], None),
            (&[2, 3], Some(1)),
        ] {
            let wish = reassign::Wish {
                topic: "t".into(),
                partition: 0,
                target: Some(target.to_vec()),
            };
            let records = reassign::alter(&image, &placement, &wish, true).unwrap();
            assert_eq!(carry_out(&mut image, records), witness);
        }
        let repair = reassign::replace(&image, ID, 0, 2);
        assert_eq!(carry_out(&mut image, repair), Some(1));
    }
}
