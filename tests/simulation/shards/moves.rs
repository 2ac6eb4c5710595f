//! Replicas that move: the assignments of a topic in the cluster's metadata, and how many of them
//! each node knows. The controller's rules are the production code; its log is a list here.

use std::path::PathBuf;
use std::sync::Arc;

use streamgauge_cluster::controller::image::Topic as Declared;
use streamgauge_replica::replication::membership::Target;
use streamgauge_replica::replication::voter_ids;
use streamgauge_replica::shard::event::Event;
use tokio::sync::oneshot;
use uuid::Uuid;

use crate::world::World;
use streamgauge_tests::random::Random;

enum Record {
    /// The replicas and the witness.
    Reassigning(Vec<i32>, Option<i32>),
    Reassigned(u64),
}

/// The assignments of one topic's partition.
pub struct Moves {
    initial_voters: Vec<i32>,
    pub founding_witness: Option<i32>,
    records: Vec<Record>,
    /// For each node: how many of the records it has applied.
    applied: Vec<usize>,
}

impl Moves {
    pub fn new(initial_voters: Vec<i32>, founding_witness: Option<i32>, nodes: usize) -> Self {
        Self {
            initial_voters,
            founding_witness,
            records: Vec::new(),
            applied: vec![0; nodes],
        }
    }

    /// Whether the partition has always had the same replicas.
    pub fn is_untouched(&self) -> bool {
        self.records.is_empty()
    }

    pub fn initial_voters(&self) -> &[i32] {
        &self.initial_voters
    }

    /// Asks for replicas on these brokers.
    pub fn assign(&mut self, wanted: Vec<i32>) {
        self.assign_with(wanted, None);
    }

    pub fn assign_with(&mut self, wanted: Vec<i32>, witness: Option<i32>) {
        let now = self.now();
        if now.target(0).1 != wanted || now.witness(0) != witness {
            self.records.push(Record::Reassigning(wanted, witness));
        }
    }

    fn after(&self, count: usize) -> Declared {
        let mut topic = Declared {
            name: "moving".into(),
            topic_id: Uuid::nil(),
            partitions: vec![self.initial_voters.clone()],
            founding_witnesses: vec![self.founding_witness],
            configs: Default::default(),
            aggregation_producer_id: None,
            moved: Default::default(),
        };
        for record in &self.records[..count] {
            match record {
                Record::Reassigning(target, witness) => {
                    topic.reassign(0, target.clone(), *witness, None)
                }
                Record::Reassigned(epoch) => topic.reassigned(0, *epoch),
            }
        }
        topic
    }

    fn now(&self) -> Declared {
        self.after(self.records.len())
    }

    fn known_to(&self, node: usize) -> Declared {
        self.after(self.applied[node])
    }

    /// Whether this node should hold a replica, according to the records that it knows.
    pub fn is_wanted(&self, node: usize) -> bool {
        self.known_to(node).partitions[0].contains(&broker(node))
    }

    pub fn target_known_to(&self, node: usize) -> Target {
        target(&self.known_to(node))
    }

    /// Number of moves that were completed.
    pub fn ended(&self) -> u64 {
        let ends = self.records.iter();
        ends.filter(|record| matches!(record, Record::Reassigned(_)))
            .count() as u64
    }

    pub fn is_moving(&self) -> bool {
        self.now().reassignment(0).is_some()
    }

    /// Whether this node holds a replica according to all records.
    pub fn has_replica(&self, node: usize) -> bool {
        self.now().partitions[0].contains(&broker(node))
    }
}

fn broker(node: usize) -> i32 {
    i32::try_from(node).expect("few nodes")
}

fn target(topic: &Declared) -> Target {
    let (epoch, brokers) = topic.target(0);
    Target {
        epoch,
        voters: voter_ids(brokers, topic.witness(0)),
        learners: Vec::new(),
    }
}

/// Some of the nodes, at least one, in any order.
pub fn some_nodes(random: &mut Random, nodes: usize) -> Vec<i32> {
    let mut all = shuffled(random, nodes);
    all.truncate(1 + random.below(nodes as u64) as usize);
    all
}

pub fn pair_and_witness(random: &mut Random, nodes: usize) -> (Vec<i32>, Option<i32>) {
    let all = shuffled(random, nodes);
    (all[..2].to_vec(), Some(all[2]))
}

fn shuffled(random: &mut Random, nodes: usize) -> Vec<i32> {
    let mut all: Vec<i32> = (0..nodes).map(broker).collect();
    for at in 0..all.len() {
        let other = at + random.below((all.len() - at) as u64) as usize;
        all.swap(at, other);
    }
    all
}

impl World {
    /// Asks for other replicas of the partition, or takes back the current move.
    pub fn reassign(&mut self, number: usize) {
        let nodes = self.nodes.len();
        let moves = &mut self.topics[number].moves;
        if self.has_pairs && !self.random.one_in(3) {
            let (pair, witness) = pair_and_witness(&mut self.random, nodes);
            return moves.assign_with(pair, witness);
        }
        let wanted = match moves.now().reassignment(0) {
            Some(moving) if self.random.one_in(2) => moving.previous.clone(),
            _ => some_nodes(&mut self.random, nodes),
        };
        moves.assign(wanted);
    }

    /// Lets leaders report that their group has the wanted members, and lets nodes hear of new
    /// records.
    pub fn spread_moves(&mut self, all: bool) {
        for number in 0..self.topics.len() {
            if all || self.random.one_in(4) {
                self.report(number);
            }
            for node in 0..self.nodes.len() {
                while self.topics[number].moves.applied[node]
                    < self.topics[number].moves.records.len()
                    && (all || self.random.one_in(20))
                    && self.is_up(node)
                {
                    self.apply(node, number);
                }
            }
        }
    }

    /// Like [`Self::spread_moves`] for all records, but one node may hear of none.
    pub fn spread_moves_but_to(&mut self, deaf: Option<usize>) {
        for number in 0..self.topics.len() {
            self.report(number);
            for node in (0..self.nodes.len()).filter(|node| Some(*node) != deaf) {
                let moves = &self.topics[number].moves;
                for _ in moves.applied[node]..moves.records.len() {
                    self.apply(node, number);
                }
            }
        }
    }

    fn report(&mut self, number: usize) {
        let topic = &mut self.topics[number];
        let Some(leader) = topic.leader() else { return };
        let Some(replica) = &topic.replicas[leader] else {
            return;
        };
        let (settled, now) = (replica.view.settled(), topic.moves.now());
        let knows = topic.moves.known_to(leader).target(0).0 == now.target(0).0;
        if now.reassignment(0).is_some() && knows && now.target(0).0 == settled {
            topic.moves.records.push(Record::Reassigned(settled));
        }
    }

    /// Prints the state of moves that do not end.
    pub fn tell_of_moves(&mut self) {
        for number in 0..self.topics.len() {
            let moves = &self.topics[number].moves;
            if !moves.is_moving() {
                continue;
            }
            println!("topic {number} is to have {:?}", target(&moves.now()));
            for node in 0..self.nodes.len() {
                let Some(replica) = &self.topics[number].replicas[node] else {
                    continue;
                };
                let view = Arc::clone(&replica.view);
                let (reply, mut positions) = oneshot::channel();
                let partition = replica.id;
                self.handle(node, Event::Replicas { partition, reply });
                println!(
                    "node {node}: leader {}, epoch {}, serves {}, settled {}, high watermark {}, {:?}",
                    view.leader(),
                    view.leader_epoch(),
                    view.is_serving(),
                    view.settled(),
                    view.high_watermark(),
                    positions.try_recv()
                );
            }
        }
    }

    fn apply(&mut self, node: usize, number: usize) {
        let topic = &mut self.topics[number];
        topic.moves.applied[node] += 1;
        let is_wanted = topic.moves.is_wanted(node);
        match (topic.id(node), is_wanted) {
            (Some(partition), true) => {
                let target = topic.moves.target_known_to(node);
                self.handle(node, Event::Assign { partition, target });
            }
            (Some(partition), false) => {
                topic.replicas[node] = None;
                for producer in &mut topic.producers {
                    producer.must_retry |= producer.target == node;
                }
                let (reply, deleted) = oneshot::channel();
                let lives_on = Some(topic.moves.known_to(node).settled(0));
                let event = Event::Delete {
                    partition,
                    lives_on,
                    reply,
                };
                self.ask(node, event, deleted);
            }
            (None, true) => {
                if let Err(error) = self.open(node, number) {
                    println!("a new replica is not opened: {error}");
                    // The replica stays offline until the broker starts again.
                    self.nodes[node].must_restart = true;
                }
            }
            (None, false) => {}
        }
    }

    /// Removes the files of a replica that no longer belongs to this node, as a broker does at its
    /// start.
    pub fn remove_leftovers(&mut self, node: usize, number: usize) {
        let key = self.topics[number].key;
        let directory = PathBuf::from(format!("/data/topic-{number}-0"));
        let epoch = self.topics[number].moves.known_to(node).settled(0);
        self.handle(
            node,
            Event::RemoveLeftovers {
                key,
                directory,
                epoch,
            },
        );
    }
}
