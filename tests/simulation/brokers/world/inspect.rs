//! Looks into the brokers, past the protocol: their metadata, leaders and logs.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_cluster::controller::METADATA_TOPIC;
use streamgauge_cluster::controller::image::{Image, Topic};
use streamgauge_node::services::Broker;
use streamgauge_protocol::batch::{BatchIter, BatchRecords};
use streamgauge_replica::shard::handle::PartitionHandle;
use uuid::Uuid;

use super::World;
use crate::node::Node;
use crate::windows;

impl World {
    pub fn brokers(&self) -> impl Iterator<Item = Arc<Broker>> {
        self.nodes.iter().filter_map(Node::broker)
    }

    /// Reads the logs of the node whose disk may be damaged. Damage in a log that was closed
    /// cleanly is noticed only by a read that verifies checksums, and the replica is replaced then.
    pub fn finds_damage(&self) -> bool {
        let replicas = self.nodes[self.damaged_node].broker();
        let replicas = replicas.map_or_else(Vec::new, |broker| partitions(&broker));
        replicas.iter().any(|partition| {
            let view = partition.view();
            let (mut offset, end) = (view.reader().log_start_offset(), view.high_watermark());
            while offset < end {
                match view.reader().checking().read(offset, 1 << 20, end, true) {
                    Ok(read) if read.next_offset > offset => offset = read.next_offset,
                    _ => return true,
                }
            }
            false
        })
    }

    /// A replica that is damaged or not open, or a move that is not complete.
    pub fn damaged(&self) -> Option<String> {
        self.brokers().find_map(|broker| {
            let damaged = broker.node.topics.all().into_iter().find_map(|topic| {
                let closed = [topic.damaged(), topic.offline()].concat();
                let index = closed.first()?;
                Some(format!("{}-{index} of {}", topic.name, broker.node.id()))
            });
            let moving = broker.node.controller.read(|image| {
                let moving = image
                    .topics()
                    .find(|topic| topic.reassignments().next().is_some())?;
                Some(format!("{} moves: {:?}", moving.name, moving.moved))
            });
            damaged.or(moving)
        })
    }

    pub fn images_differ(&self) -> Option<String> {
        let images: Vec<Image> = self
            .brokers()
            .map(|broker| broker.node.controller.read(Image::clone))
            .collect();
        let same = images.windows(2).all(|pair| pair[0] == pair[1]);
        (!same || images.len() < self.nodes.len()).then(|| format!("{images:?}"))
    }

    /// A directory of a topic that is gone.
    pub(super) fn stray(&self) -> Option<String> {
        let broker = self.brokers().next()?;
        let controller = &broker.node.controller;
        let is_stray = |directory: &String| {
            let topic = directory.rsplit_once('-').map_or("", |(topic, _)| topic);
            topic != METADATA_TOPIC && controller.read(|image| image.topic(topic).is_none())
        };
        let mut directories = self.nodes.iter().flat_map(Node::partition_directories);
        directories.find(is_stray)
    }

    /// A partition that has no leader.
    pub fn unled(&self) -> Option<String> {
        let broker = self.brokers().next()?;
        let topics: Vec<Arc<Topic>> = broker
            .node
            .controller
            .read(|image| image.topics().cloned().collect());
        for topic in topics {
            for index in 0..topic.partitions.len() as i32 {
                if self.leader(topic.topic_id, index).is_none() {
                    return Some(format!("{}-{index}", topic.name));
                }
            }
        }
        None
    }

    /// A partition of which a broker has not heard what its leader knows.
    pub(super) fn leadership_unknown(&self) -> Option<String> {
        let topics = self.brokers().next()?.node.topics.all();
        let mut partitions = topics.iter().flat_map(|topic| {
            let count = topic.partition_count();
            (0..count).map(move |index| (topic, index))
        });
        partitions.find_map(|(topic, index)| {
            let leader = self.leader(topic.topic_id, index)?;
            let view = leader.view();
            let expected = (view.leader(), view.leader_epoch(), view.in_sync());
            self.brokers().find_map(|broker| {
                let known = broker.node.leadership(topic.topic_id, index);
                let is_known = known.as_ref().is_some_and(|known| {
                    (known.leader, known.leader_epoch) == (expected.0, expected.1)
                        && known.in_sync == *expected.2
                });
                let name = &topic.name;
                (!is_known).then(|| format!("{name}-{index} on {}: {known:?}", broker.node.id()))
            })
        })
    }

    /// The node that leads a partition, if exactly one believes so.
    pub fn leading_node(&self, topic: &str, index: i32) -> Option<usize> {
        let mut leading = (0..self.nodes.len()).filter(|node| {
            let broker = self.nodes[*node].broker();
            let partition = broker.and_then(|it| it.node.topics.by_name(topic)?.partition(index));
            partition.is_some_and(|partition| partition.view().is_serving())
        });
        leading.next().filter(|_| leading.next().is_none())
    }

    pub fn leader(&self, topic_id: Uuid, index: i32) -> Option<PartitionHandle> {
        let mut led: Vec<PartitionHandle> = self
            .brokers()
            .filter_map(|broker| broker.node.topics.by_id(topic_id)?.partition(index))
            .filter(|partition| partition.view().is_serving())
            .collect();
        led.sort_by_key(|partition| partition.view().leader_epoch());
        led.pop()
    }

    /// The values of a partition, with their timestamps.
    pub fn read(&self, topic: &str, index: i32) -> Vec<(String, i64)> {
        let mut values = Vec::new();
        for batch in self.batches(topic, index) {
            let records = BatchRecords::open(&batch, 1 << 20).expect("records");
            for record in records.iter() {
                let record = record.expect("a record");
                let value = record
                    .value
                    .map(|value| String::from_utf8_lossy(value).into_owned());
                values.push((value.unwrap_or_default(), record.timestamp));
            }
        }
        values
    }

    /// The committed batches of a partition.
    pub fn batches(&self, topic: &str, index: i32) -> Vec<Bytes> {
        let id = self
            .brokers()
            .find_map(|broker| Some(broker.node.topics.by_name(topic)?.topic_id));
        let Some(partition) = id.and_then(|id| self.leader(id, index)) else {
            return Vec::new();
        };
        let view = partition.view();
        let (mut offset, end) = (view.log_start_offset(), view.high_watermark());
        let mut batches = Vec::new();
        while offset < end {
            let read = view
                .reader()
                .read(offset, 1 << 20, end, true)
                .expect("a log can be read");
            assert!(
                read.next_offset > offset,
                "{topic}-{index} ends before its high watermark"
            );
            offset = read.next_offset;
            for slice in read.slices {
                let read = BatchIter::new(slice).map(|batch| batch.expect("a batch"));
                // Raft's own batches are not for readers.
                let read = read.filter(|(header, _)| !header.is_internal());
                batches.extend(read.map(|(_, batch)| batch));
            }
        }
        batches
    }

    pub(super) fn read_all(&self, topic: &str) -> Vec<(String, i64)> {
        self.indexes(topic)
            .flat_map(|index| self.read(topic, index))
            .collect()
    }

    /// The last value of each key with its timestamp, unless that is a tombstone.
    pub fn read_current(&self, topic: &str) -> Vec<(String, i64)> {
        let mut current = BTreeMap::new();
        for index in self.indexes(topic) {
            for batch in self.batches(topic, index) {
                let records = BatchRecords::open(&batch, 1 << 20).expect("records");
                for record in records.iter().map(|it| it.expect("a record")) {
                    let value = record
                        .value
                        .map(|it| (String::from_utf8_lossy(it).into_owned(), record.timestamp));
                    current.insert((index, record.key.map(<[u8]>::to_vec)), value);
                }
            }
        }
        current.into_values().flatten().collect()
    }

    fn indexes(&self, topic: &str) -> std::ops::Range<i32> {
        let count = self
            .brokers()
            .find_map(|broker| Some(broker.node.topics.by_name(topic)?.partition_count()));
        0..count.unwrap_or(0)
    }

    /// Describes the state for somebody who wants to know why something did not happen.
    pub fn state(&self) -> String {
        let brokers: Vec<String> = self
            .nodes
            .iter()
            .filter_map(|node| {
                let broker = node.broker()?;
                let jobs = node.jobs();
                Some(format!(
                    "broker {}: applied {}, jobs {jobs:?}",
                    broker.node.id(),
                    broker.node.controller.applied_offset(),
                ))
            })
            .collect();
        let tally = self.groups.tally();
        format!(
            "unled {:?}, leadership unknown {:?}, damaged {:?}, groups {tally:?}, {} orders, {} results, {brokers:?}",
            self.unled(),
            self.leadership_unknown(),
            self.damaged(),
            self.orders.acknowledged_count(),
            self.results(windows::DERIVED).len(),
        )
    }
}

pub(super) fn partitions(broker: &Broker) -> Vec<PartitionHandle> {
    let mut topics = broker.node.topics.all();
    topics.sort_by_key(|topic| topic.topic_id);
    topics.iter().flat_map(|topic| topic.handles()).collect()
}
