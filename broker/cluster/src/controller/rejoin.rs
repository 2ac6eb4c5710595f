//! The controller's side of a broker that comes back with an empty disk under its node id.
//!
//! The new broker has lost the votes and acknowledgements of the old one. So every Raft group first
//! removes the old member, which takes a majority that holds all committed entries, and then adds
//! the broker as a new member:
//!
//! 1. `DirectoryReplaced` gives the node id a new directory id and takes the broker out of the
//!    metadata group. It also marks the broker's replicas and witnesses as lost.
//! 2. `BrokerReadmitted` follows once the metadata group has removed the broker. Only then does the
//!    broker start.
//! 3. The broker treats a lost replica like a damaged one, see [`super::reassign::replace`].
//!    [`super::witnesses`] renews a lost witness. The mark lasts until the partition has reached an
//!    assignment without the broker.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_replica::peers::directory::{replacement, replacement_epoch};
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::{METRICS_TOPIC, is_internal_topic};
use uuid::Uuid;

use super::image::{Image, Piece, Topic};
use super::record::MetadataRecord;

/// The rejoin state of brokers whose data directory was replaced.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Rejoins {
    /// Brokers that the metadata group has to remove before they may start.
    removing: BTreeSet<i32>,
    /// The Raft groups that may have had a lost directory as a member, by topic id, partition and
    /// broker. The value is the epoch of an assignment completed without it, or `None` until then.
    lost: BTreeMap<(Uuid, i32, i32), Option<u64>>,
}

impl Rejoins {
    pub(super) fn replace_directory<'a>(
        &mut self,
        broker: i32,
        topics: impl Iterator<Item = &'a Topic>,
    ) {
        self.removing.insert(broker);
        for topic in topics {
            for index in (0..).take(topic.partitions.len()) {
                let key = (topic.topic_id, index, broker);
                // Assume membership during a reassignment, when the image does not record the
                // former witness.
                if is_member(topic, index, broker) || topic.reassignment(index).is_some() {
                    self.lost.insert(key, None);
                } else if topic.moved.contains_key(&index) {
                    self.lost.insert(key, Some(topic.settled(index)));
                }
            }
        }
    }

    pub(super) fn readmit(&mut self, broker: i32) {
        self.removing.remove(&broker);
    }

    /// If the partition's reassignment is complete, records which lost members it has removed.
    pub(super) fn reassigned(&mut self, topic: &Topic, index: i32) {
        if topic.reassignment(index).is_some() {
            return;
        }
        let brokers = (topic.topic_id, index, i32::MIN)..=(topic.topic_id, index, i32::MAX);
        for (&(.., broker), removed_in) in self.lost.range_mut(brokers) {
            if removed_in.is_none() && !is_member(topic, index, broker) {
                *removed_in = Some(topic.settled(index));
            }
        }
    }

    pub(super) fn remove_topic(&mut self, topic_id: Uuid) {
        self.lost.retain(|(id, ..), _| *id != topic_id);
    }

    pub(super) fn pieces(&self) -> impl Iterator<Item = Piece> + '_ {
        let removing = self.removing.iter();
        let removing = removing.map(|&node_id| Piece::RejoiningBroker { node_id });
        let lost = self.lost.iter();
        removing.chain(lost.map(|(&(topic_id, partition, broker), &removed_in)| {
            Piece::LostMember {
                topic_id,
                partition,
                broker,
                removed_in,
            }
        }))
    }

    pub(super) fn restore_removing(&mut self, broker: i32) {
        self.removing.insert(broker);
    }

    pub(super) fn restore_lost(&mut self, key: (Uuid, i32, i32), removed_in: Option<u64>) {
        self.lost.insert(key, removed_in);
    }

    /// Whether the broker must not be a member of the metadata group.
    pub(crate) fn is_removing(&self, broker: i32) -> bool {
        self.removing.contains(&broker)
    }

    /// Whether the partition is still rebuilding the replica or witness lost with `broker`'s
    /// directory.
    pub(crate) fn is_rebuilding(&self, topic: &Topic, index: i32, broker: i32) -> bool {
        let Some(&removed_in) = self.lost.get(&(topic.topic_id, index, broker)) else {
            return false;
        };
        let Some(moving) = topic.reassignment(index) else {
            return removed_in.is_none();
        };
        // A reassignment that changes only the witness is hidden from clients.
        let is_hidden = !topic.is_reassigning(index);
        let is_added = topic.adding(index).contains(&broker);
        match removed_in {
            None => is_hidden || is_added || moving.previous.contains(&broker),
            // The entry in `lost` is permanent, so count only the reassignment that directly
            // follows the removal, and that removes no replica.
            Some(epoch) => {
                epoch == topic.settled(index)
                    && topic.removing(index).is_empty()
                    && (is_added || is_hidden && topic.witness(index).is_some())
            }
        }
    }

    /// Whether the partition's Raft group may still have a lost directory of `broker` as a member.
    pub(crate) fn is_lost(&self, topic_id: Uuid, index: i32, broker: i32) -> bool {
        self.lost.get(&(topic_id, index, broker)) == Some(&None)
    }
}

fn replicas(topic: &Topic, index: i32) -> &[i32] {
    let at = usize::try_from(index).ok();
    at.and_then(|at| topic.partitions.get(at))
        .map_or(&[], Vec::as_slice)
}

fn is_member(topic: &Topic, index: i32, broker: i32) -> bool {
    replicas(topic, index).contains(&broker) || topic.witness(index) == Some(broker)
}

/// A broker with the data directory that it runs on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Member {
    pub broker: i32,
    pub directory_id: Uuid,
}

impl Member {
    pub(super) fn is_replacement(self) -> bool {
        replacement_epoch(self.directory_id) > 0
    }

    /// Whether the image is recent enough for this broker's directory. False while the broker
    /// replays older metadata, whose assignments refer to a former directory.
    pub(super) fn is_current(self, image: &Image) -> bool {
        !self.is_replacement() || image.directory_of(self.broker) == Some(self.directory_id)
    }

    /// `None` if this broker must take no part in the partition's group. Otherwise the epoch that
    /// its replica must find in the log before it votes, which is 0 for most replicas.
    pub(super) fn joins_after(self, image: &Image, key: PartitionKey) -> Option<u64> {
        if !self.is_replacement() {
            return Some(0);
        }
        if !self.is_current(image) {
            return None;
        }
        let lost = &image.rejoins.lost;
        let found = lost.get(&(key.topic_id, key.index, self.broker));
        found.copied().unwrap_or(Some(0))
    }

    /// Whether this broker's witness may respond to the replica on the broker `from`. A removed
    /// replica may not know of its removal, and the witness state that would reject it is lost.
    pub(super) fn may_witness(self, image: &Image, key: PartitionKey, from: i32) -> bool {
        match self.joins_after(image, key) {
            None => false,
            Some(0) => true,
            Some(_) => image
                .topic_by_id(key.topic_id)
                .is_some_and(|topic| replicas(topic, key.index).contains(&from)),
        }
    }
}

/// The directory id that the broker has been given for the request with this nonce, if any.
pub(crate) fn granted(image: &Image, broker: i32, nonce: Uuid) -> Option<Uuid> {
    let known = image.directory_of(broker)?;
    (replacement(nonce, replacement_epoch(known)) == known).then_some(known)
}

/// Whether the brokers create the topic again if its only replica is lost with this broker.
pub(crate) fn is_expendable(topic: &Topic, broker: i32) -> bool {
    topic.name == METRICS_TOPIC
        && is_internal_topic(&topic.name, topic.topic_id)
        && replicas(topic, 0) == [broker]
}

/// Returns the records that replace the broker's data directory, and the new directory's id. A
/// repeated request changes nothing.
pub(crate) fn replace(image: &Image, broker: i32, nonce: Uuid) -> (Vec<MetadataRecord>, Uuid) {
    if let Some(directory_id) = granted(image, broker, nonce) {
        return (Vec::new(), directory_id);
    }
    let directory_id = replacement(nonce, image.quorum_epoch() + 1);
    let expendable = image.topics().filter(|topic| is_expendable(topic, broker));
    let removed = expendable.map(|topic| MetadataRecord::TopicRemoved {
        topic_id: topic.topic_id,
    });
    let replaced = MetadataRecord::DirectoryReplaced {
        node_id: broker,
        directory_id,
    };
    (removed.chain([replaced]).collect(), directory_id)
}

/// Lets the broker back into the metadata group, if that group has removed it. `settled` is the
/// last epoch that the group has reached. Also returns whether the broker may start.
pub(crate) fn readmit(
    image: &Image,
    broker: i32,
    directory_id: Uuid,
    settled: u64,
) -> (Vec<MetadataRecord>, bool) {
    let may_start = image.directory_of(broker) == Some(directory_id)
        && settled >= replacement_epoch(directory_id);
    let record = (may_start && image.rejoins.is_removing(broker))
        .then_some(MetadataRecord::BrokerReadmitted { node_id: broker });
    (record.into_iter().collect(), may_start)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::decide::Placement;
    use crate::controller::image::BrokerInfo;
    use crate::controller::{levels, reassign, witnesses};

    const TOPIC: Uuid = Uuid::from_u128(4);
    const NONCE: Uuid = Uuid::from_u128(9 << 100);

    fn key(index: i32) -> PartitionKey {
        PartitionKey {
            topic_id: TOPIC,
            index,
        }
    }

    fn apply(image: &mut Image, records: Vec<MetadataRecord>) {
        records.into_iter().for_each(|record| image.apply(record));
    }

    fn settle(image: &mut Image, index: i32) {
        let (epoch, _) = image.topic("t").unwrap().target(index);
        let records = reassign::settled(image, TOPIC, index, epoch);
        apply(image, records);
    }

    fn reassign(image: &mut Image, partition: i32, target: &[i32]) {
        image.apply(MetadataRecord::PartitionReassigning {
            topic_id: TOPIC,
            partition,
            target: target.to_vec(),
            witness: None,
            then: None,
        });
    }

    /// Broker 3 has a replica of partition 0, witnesses 1, has left 2, and never had 3.
    fn cluster() -> Image {
        let mut image = Image::default();
        let level = levels::KNOWN.max;
        image.apply(MetadataRecord::Level { level });
        for node_id in 1..=3 {
            image.apply(MetadataRecord::Broker(BrokerInfo {
                node_id,
                directory_id: Uuid::from_u128(7),
                host: "b".into(),
                port: 9092,
                endpoints: Vec::new(),
                rack: None,
                peer: None,
                levels: None,
            }));
        }
        image.apply(MetadataRecord::Topic {
            name: "t".into(),
            topic_id: TOPIC,
            partitions: vec![vec![1, 2, 3], vec![1, 2], vec![3], vec![1]],
            witnesses: vec![None, Some(3)],
            configs: Default::default(),
        });
        reassign(&mut image, 2, &[1]);
        settle(&mut image, 2);
        image
    }

    fn lose_disk(image: &mut Image, nonce: Uuid) -> Member {
        let (records, directory_id) = replace(image, 3, nonce);
        apply(image, records);
        Member {
            broker: 3,
            directory_id,
        }
    }

    #[test]
    fn a_replica_stays_closed_until_its_group_has_gone_on_without_it() {
        let mut image = cluster();
        let before = image.clone();
        let member = lose_disk(&mut image, NONCE);
        let all = |image: &Image| [0, 1, 2, 3].map(|index| member.joins_after(image, key(index)));
        assert_eq!(all(&before), [None; 4], "while it replays older metadata");
        assert_eq!(all(&image), [None, None, Some(1), Some(0)]);
        // The removal is cancelled, so the group has kept its former member.
        reassign(&mut image, 0, &[1, 2]);
        reassign(&mut image, 0, &[1, 2, 3]);
        settle(&mut image, 0);
        assert_eq!(member.joins_after(&image, key(0)), None);
        let records = reassign::replace(&image, TOPIC, 0, 3);
        apply(&mut image, records);
        assert_eq!(member.joins_after(&image, key(0)), None);
        settle(&mut image, 0);
        settle(&mut image, 0);
        assert_eq!(member.joins_after(&image, key(0)), Some(3));
        assert_eq!(image.topic("t").unwrap().partitions[0], [1, 2, 3]);

        let mut restored = Image::default();
        image.pieces().for_each(|piece| restored.add(piece));
        assert_eq!(restored, image);
    }

    fn rebuilding(image: &Image) -> Vec<i32> {
        let topic = image.topic("t").unwrap();
        Vec::from_iter((0..4).filter(|index| image.rejoins.is_rebuilding(topic, *index, 3)))
    }

    #[test]
    fn a_rebuild_ends_for_good_and_later_moves_are_no_part_of_it() {
        let mut image = cluster();
        lose_disk(&mut image, NONCE);
        assert_eq!(rebuilding(&image), [0, 1]);
        let placement = Placement {
            brokers: vec![1, 2, 3],
            fenced: Vec::new(),
            partitions_default: 1,
            replication_factor_default: 1,
        };
        let mut records = reassign::replace(&image, TOPIC, 0, 3);
        records.extend(witnesses::mend(&image, &placement, &[]));
        apply(&mut image, records);
        // One move removes the former member, and the next one adds the new one.
        for _ in 0..2 {
            assert_eq!(rebuilding(&image), [0, 1]);
            settle(&mut image, 0);
            settle(&mut image, 1);
        }
        assert_eq!(rebuilding(&image), [0; 0]);

        let targets: [&[i32]; 5] = [&[3], &[1, 2, 3], &[3, 2, 1], &[1, 2], &[1, 2, 3]];
        for target in targets {
            for index in 0..4 {
                reassign(&mut image, index, target);
                assert_eq!(rebuilding(&image), [0; 0], "{index} to {target:?}");
                settle(&mut image, index);
            }
        }
    }

    #[test]
    fn a_witness_is_silent_until_both_replicas_have_removed_it() {
        let mut image = cluster();
        let member = lose_disk(&mut image, NONCE);
        let placement = Placement {
            brokers: vec![1, 2, 3],
            fenced: Vec::new(),
            partitions_default: 1,
            replication_factor_default: 1,
        };
        let records = witnesses::mend(&image, &placement, &[]);
        apply(&mut image, records);
        assert_eq!(image.topic("t").unwrap().witness(1), None);
        assert!(!member.may_witness(&image, key(1), 1));
        settle(&mut image, 1);
        settle(&mut image, 1);
        assert_eq!(image.topic("t").unwrap().witness(1), Some(3));
        assert!(member.may_witness(&image, key(1), 1));
        assert!(!member.may_witness(&image, key(1), 4), "a former replica");
        assert_eq!(witnesses::mend(&image, &placement, &[]), []);
    }

    #[test]
    fn only_the_latest_request_is_admitted_and_only_after_the_removal() {
        let mut image = cluster();
        let first = lose_disk(&mut image, NONCE).directory_id;
        assert_eq!(replace(&image, 3, NONCE), (Vec::new(), first));
        let second = lose_disk(&mut image, Uuid::from_u128(8 << 100)).directory_id;
        let epoch = image.quorum_epoch();
        assert_eq!(replacement_epoch(second), epoch);
        assert_eq!(readmit(&image, 3, first, epoch), (Vec::new(), false));
        assert_eq!(readmit(&image, 3, second, epoch - 1), (Vec::new(), false));
        let (records, may_start) = readmit(&image, 3, second, epoch);
        apply(&mut image, records);
        assert!(may_start && !image.rejoins.is_removing(3));
        assert_eq!(readmit(&image, 3, second, epoch), (Vec::new(), true));
    }
}
