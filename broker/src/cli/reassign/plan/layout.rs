//! The replica assignment that the planner works on. Brokers and partitions are identified by
//! index.

use std::collections::{BTreeSet, HashMap};

use super::{Broker, Move, Partition, fits};

/// A broker's load in the planned assignment.
pub(super) struct Load {
    pub partitions: BTreeSet<usize>,
    pub bytes: u64,
    /// The number of partitions whose preferred leader is this broker.
    pub leaders: i64,
    replicas_by_topic: Vec<i64>,
    leaders_by_topic: Vec<i64>,
    /// The bytes of newly assigned replicas. Departing ones are not subtracted, since they may
    /// leave last.
    incoming_bytes: u64,
}

pub(super) struct Layout<'a> {
    brokers: Vec<Broker>,
    /// Each broker's rack, as the index of the first broker in it. All brokers without a rack share
    /// one.
    racks: Vec<usize>,
    loads: Vec<Load>,
    partitions: &'a [Partition],
    topics: Vec<usize>,
    replicas: Vec<Vec<usize>>,
}

impl<'a> Layout<'a> {
    /// Builds the current layout. A replica's broker that is not among `brokers` counts as down.
    pub fn new(brokers: &[Broker], partitions: &'a [Partition]) -> Layout<'a> {
        let mut brokers = brokers.to_vec();
        let mut index_of = |&id: &i32| {
            let known = brokers.iter().position(|broker| broker.id == id);
            known.unwrap_or_else(|| {
                brokers.push(Broker {
                    id,
                    ..Broker::default()
                });
                brokers.len() - 1
            })
        };
        let replicas = partitions.iter();
        let replicas =
            Vec::from_iter(replicas.map(|it| it.replicas.iter().map(&mut index_of).collect()));
        let mut names = HashMap::new();
        let topics = Vec::from_iter(partitions.iter().map(|partition| {
            let next = names.len();
            *names.entry(&partition.id.topic).or_insert(next)
        }));
        let loads = brokers.iter().map(|_| Load {
            partitions: BTreeSet::new(),
            bytes: 0,
            leaders: 0,
            replicas_by_topic: vec![0; names.len()],
            leaders_by_topic: vec![0; names.len()],
            incoming_bytes: 0,
        });
        let rack_of = |own: &Broker| brokers.iter().take_while(|it| it.rack != own.rack).count();
        let mut layout = Layout {
            racks: brokers.iter().map(rack_of).collect(),
            loads: loads.collect(),
            brokers,
            partitions,
            topics,
            replicas,
        };
        for partition in 0..partitions.len() {
            layout.count(partition, 1);
        }
        layout
    }

    /// Cordons the broker with this id, so that it gets no new replicas, and returns its index.
    pub fn cordon(&mut self, id: i32) -> Option<usize> {
        let index = self.brokers.iter().position(|broker| broker.id == id)?;
        self.brokers[index].is_cordoned = true;
        Some(index)
    }

    pub fn broker_count(&self) -> usize {
        self.brokers.len()
    }

    pub fn is_target(&self, broker: usize) -> bool {
        self.brokers[broker].takes_replicas()
    }

    /// The brokers that can receive replicas: those that are up and not cordoned.
    pub fn targets(&self) -> Vec<usize> {
        Vec::from_iter((0..self.brokers.len()).filter(|broker| self.is_target(*broker)))
    }

    pub fn has_rack(&self, broker: usize) -> bool {
        self.brokers[broker].rack.is_some()
    }

    pub fn load(&self, broker: usize) -> &Load {
        &self.loads[broker]
    }

    pub fn movable(&self) -> impl Iterator<Item = usize> {
        (0..self.partitions.len()).filter(|partition| !self.partitions[*partition].is_fixed)
    }

    pub fn movable_on(&self, broker: usize) -> impl Iterator<Item = usize> {
        let held = self.loads[broker].partitions.iter().copied();
        held.filter(|partition| !self.partitions[*partition].is_fixed)
    }

    pub fn replicas(&self, partition: usize) -> &[usize] {
        &self.replicas[partition]
    }

    pub fn bytes(&self, partition: usize) -> u64 {
        self.partitions[partition].bytes
    }

    /// How many replicas of this partition's topic the broker has.
    pub fn replicas_of_topic(&self, partition: usize, broker: usize) -> i64 {
        self.loads[broker].replicas_by_topic[self.topics[partition]]
    }

    pub fn leaders_of_topic(&self, partition: usize, broker: usize) -> i64 {
        self.loads[broker].leaders_by_topic[self.topics[partition]]
    }

    /// How much a move improves the rack spread: the partition's other replicas in the rack of
    /// `from`, minus those in the rack of `to`. With 0 or more, it neither loses a rack nor adds to
    /// the fullest one.
    pub fn rack_gain(&self, partition: usize, from: usize, to: usize) -> i64 {
        let others = self.replicas[partition].iter().filter(|it| **it != from);
        let shares = |one: usize, other: usize| i64::from(self.racks[one] == self.racks[other]);
        others.map(|it| shares(*it, from) - shares(*it, to)).sum()
    }

    pub fn has_room(&self, partition: usize, broker: usize) -> bool {
        let room = self.brokers[broker].room;
        let room = room.saturating_sub(self.loads[broker].incoming_bytes);
        self.had(partition, broker) || fits(self.bytes(partition), room)
    }

    /// Whether a replica can move to the target `to` without worsening the spread over racks.
    pub fn may_shift(&self, partition: usize, from: usize, to: usize) -> bool {
        !self.replicas[partition].contains(&to)
            && self.rack_gain(partition, from, to) >= 0
            && self.has_room(partition, to)
    }

    pub fn shift(&mut self, partition: usize, from: usize, to: usize) {
        self.count(partition, -1);
        for replica in self.replicas[partition]
            .iter_mut()
            .filter(|it| **it == from)
        {
            *replica = to;
        }
        self.count(partition, 1);
    }

    /// Makes a replica the preferred leader.
    pub fn prefer(&mut self, partition: usize, broker: usize) {
        self.count(partition, -1);
        self.replicas[partition].sort_by_key(|replica| *replica != broker);
        self.count(partition, 1);
    }

    /// The moves for the partitions whose replicas or preferred leader differ from the initial
    /// layout.
    pub fn moves(&self) -> Vec<Move> {
        let all = self.partitions.iter().zip(&self.replicas);
        let all = all.map(|(partition, replicas)| Move {
            partition: partition.id.clone(),
            from: partition.replicas.clone(),
            to: replicas.iter().map(|it| self.brokers[*it].id).collect(),
            bytes: partition.bytes,
        });
        all.filter(|it| it.copies() || it.from.first() != it.to.first())
            .collect()
    }

    fn had(&self, partition: usize, broker: usize) -> bool {
        let id = self.brokers[broker].id;
        self.partitions[partition].replicas.contains(&id)
    }

    /// Adds a partition to the loads of its brokers if `sign` is 1, or subtracts it if `sign` is
    /// -1.
    fn count(&mut self, partition: usize, sign: i64) {
        let topic = self.topics[partition];
        let bytes = sign * self.bytes(partition).cast_signed();
        for (position, &broker) in self.replicas[partition].iter().enumerate() {
            let incoming = if self.had(partition, broker) {
                0
            } else {
                bytes
            };
            let leaders = if position == 0 { sign } else { 0 };
            let load = &mut self.loads[broker];
            match sign > 0 {
                true => load.partitions.insert(partition),
                false => load.partitions.remove(&partition),
            };
            load.bytes = load.bytes.saturating_add_signed(bytes);
            load.incoming_bytes = load.incoming_bytes.saturating_add_signed(incoming);
            load.replicas_by_topic[topic] += sign;
            load.leaders += leaders;
            load.leaders_by_topic[topic] += leaders;
        }
    }
}
