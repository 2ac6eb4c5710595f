//! Cordoned brokers, which are about to be removed. They keep their existing replicas and
//! witnesses, but get no new ones.
//!
//! So once an image shows a cordoned broker with nothing [`Assigned`], every later image does too.

use serde::{Deserialize, Serialize};
use streamgauge_config::{CORDONED_BROKERS, ConfigImage};
use streamgauge_protocol::error::ErrorCode;

use super::decide::Refusal;
use super::image::Image;

/// The registered brokers that are cordoned.
pub(crate) fn cordoned(image: &Image) -> Vec<i32> {
    let defaults = image.broker_overrides(None);
    let list = defaults.and_then(|configs| configs.get(CORDONED_BROKERS));
    let ids = list.into_iter().flat_map(|list| list.split(','));
    ids.filter_map(|id| id.trim().parse().ok())
        .filter(|id| image.broker(*id).is_some())
        .collect()
}

/// Appends the ids of the cordoned brokers to an invalid replication factor error.
pub(super) fn explain(image: &Image, mut refusal: Refusal) -> Refusal {
    if refusal.code == ErrorCode::InvalidReplicationFactor {
        for id in cordoned(image) {
            refusal.message += &format!(" Broker {id} is cordoned and does not count.");
        }
    }
    refusal
}

/// Counts of the partitions that depend on a broker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assigned {
    pub cordoned: bool,
    /// The broker's replicas, including those that a reassignment adds or removes.
    pub replicas: usize,
    pub witnesses: usize,
    /// Other two-replica partitions that are being reassigned. The metadata does not record their
    /// outgoing witness, so it may be on this broker.
    pub changing_witnesses: usize,
    /// How many of `witnesses` and `changing_witnesses` are having their replicas reassigned. Their
    /// witnesses cannot change until that completes.
    pub reassigning: usize,
}

impl Assigned {
    pub fn to(image: &Image, broker: i32) -> Assigned {
        let mut assigned = Assigned {
            cordoned: cordoned(image).contains(&broker),
            ..Assigned::default()
        };
        for topic in image.topics() {
            for (index, replicas) in (0..).zip(&topic.partitions) {
                let moving = topic.reassignment(index);
                let next = moving.and_then(|moving| moving.then.as_ref());
                if replicas.contains(&broker) || next.is_some_and(|next| next.contains(&broker)) {
                    assigned.replicas += 1;
                } else if topic.witness(index) == Some(broker) {
                    assigned.witnesses += 1;
                    assigned.reassigning += usize::from(topic.is_reassigning(index));
                } else if moving.is_some_and(|moving| moving.previous.len() == 2) {
                    assigned.changing_witnesses += 1;
                    assigned.reassigning += usize::from(topic.is_reassigning(index));
                }
            }
        }
        assigned
    }

    /// Whether no partition depends on the broker, and none will.
    pub fn is_drained(&self) -> bool {
        self.cordoned && self.replicas + self.witnesses + self.changing_witnesses == 0
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::super::decide::{Placement, create_partitions};
    use super::super::image::BrokerInfo;
    use super::super::reassign::{self, Wish};
    use super::super::record::MetadataRecord;
    use super::super::witnesses;
    use super::*;

    const ID: Uuid = Uuid::from_u128(4);

    /// Four brokers, and a partition on brokers 1 and 2 with its witness on broker 3.
    fn cluster(cordoned: &str) -> (Image, Placement) {
        let mut image = Image::default();
        image.apply(MetadataRecord::Level { level: 30 });
        for node_id in 1..=4 {
            let info = serde_json::json!({
                "node_id": node_id, "directory_id": "AAAAAAAAAAAAAAAAAAAABw",
                "host": "h", "port": 1,
            });
            let info: BrokerInfo = serde_json::from_value(info).unwrap();
            image.apply(MetadataRecord::Broker(info));
        }
        image.apply(MetadataRecord::Topic {
            name: "t".into(),
            topic_id: ID,
            partitions: vec![vec![1, 2]],
            witnesses: vec![Some(3)],
            configs: Default::default(),
        });
        image.apply(MetadataRecord::BrokerConfigs {
            broker_id: None,
            configs: [(CORDONED_BROKERS.to_owned(), cordoned.to_owned())].into(),
        });
        let mut brokers = image.broker_ids();
        brokers.retain(|id| !super::cordoned(&image).contains(id));
        let placement = Placement {
            brokers,
            fenced: Vec::new(),
            partitions_default: 1,
            replication_factor_default: 2,
        };
        (image, placement)
    }

    #[test]
    fn a_cordoned_broker_is_drained_when_the_group_has_replaced_its_witness() {
        let (mut image, placement) = cluster("3");
        assert_eq!(Assigned::to(&image, 3).witnesses, 1);
        for record in witnesses::mend(&image, &placement, &[]) {
            image.apply(record);
        }
        assert_eq!(image.topic("t").unwrap().witness(0), Some(4));
        assert!(!Assigned::to(&image, 3).is_drained());
        for record in reassign::settled(&image, ID, 0, 1) {
            image.apply(record);
        }
        assert!(Assigned::to(&image, 3).is_drained());
        assert!(!Assigned::to(&cluster("").0, 4).is_drained());
    }

    #[test]
    fn a_move_of_replicas_is_counted_apart_from_a_change_of_the_witness() {
        for (target, witness, reassigning) in [([1, 2], 4, 0), ([1, 4], 2, 1)] {
            let (mut image, _) = cluster("3");
            image.apply(MetadataRecord::PartitionReassigning {
                topic_id: ID,
                partition: 0,
                target: target.to_vec(),
                witness: Some(witness),
                then: None,
            });
            let assigned = Assigned::to(&image, 3);
            assert_eq!(assigned.changing_witnesses, 1);
            assert_eq!(assigned.reassigning, reassigning);
        }
    }

    #[test]
    fn a_cordoned_broker_may_keep_a_replica_but_gets_none() {
        let (image, placement) = cluster("2, 3");
        let alter = |target: &[i32]| {
            let wish = Wish {
                topic: "t".into(),
                partition: 0,
                target: Some(target.to_vec()),
            };
            reassign::alter(&image, &placement, &wish, true)
        };
        assert!(alter(&[4, 2]).is_ok());
        assert!(alter(&[1, 3]).unwrap_err().message.contains("cordoned"));
        let (image, placement) = cluster("2,3,4");
        let added = create_partitions(&image, image.topic("t").unwrap(), &placement, 2, None);
        assert!(added.unwrap_err().message.contains("Broker 4 is cordoned"));
    }
}
