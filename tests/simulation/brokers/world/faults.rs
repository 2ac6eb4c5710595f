//! Starts and kills brokers, spoils their disks, and cuts their links.

use streamgauge_cluster::cluster::rejoin;
use streamgauge_cluster::cluster::rejoin::Answer;
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::topics::{GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC};
use streamgauge_storage::disk::sim::Faults;
use uuid::Uuid;

use super::inspect::partitions;
use super::{Circumstances, PATIENCE_MS, World};
use crate::aimed::Aims;
use crate::network::broker_id;
use crate::node::{OFFSETS_PARTITIONS, STATE_PARTITIONS, Trouble};
use crate::{transfers, windows};

impl World {
    /// Adds the faults of [`Aims`] to those of the next trouble.
    pub fn aim(&mut self) {
        let states = |world: &Self| {
            let mut brokers = world.brokers();
            brokers.find_map(|broker| broker.node.topics.by_name(TRANSACTION_STATE_TOPIC))
        };
        self.until("transactions have their topic", |world| {
            states(world).is_some()
        });
        let aims = states(self).map(|topic| Aims::new(self.random.number(), topic.topic_id));
        self.network.set_aims(aims);
    }

    /// Lets this much time pass, with faults.
    pub fn trouble(&mut self, duration_ms: u64) {
        let end = self.now_ms + duration_ms;
        self.network.set_unreliable(true);
        self.is_troubled = true;
        while self.now_ms < end {
            self.pass();
            if self.random.one_in(250) {
                self.fault();
            }
        }
        self.network.set_unreliable(false);
        self.network.set_aims(None);
    }

    /// Destroys the disk of the one node that may lose data, and brings the broker back as
    /// `server::rejoin` does. The faults go on for `trouble_ms`, or until it is admitted.
    pub fn lose_disk(&mut self, trouble_ms: u64) {
        let node = self.damaged_node;
        self.kill(node, true);
        self.around[node].is_empty = true;
        let (sender, answers) = crossbeam_channel::unbounded();
        let request = rejoin::request(broker_id(node), Uuid::new_v4());
        let calm_from = self.now_ms + trouble_ms;
        let (cluster_id, directory_id) = loop {
            let asked = self.random.below(self.nodes.len() as u64) as usize;
            self.nodes[asked].serve_joining_peer(node, request.clone(), sender.clone());
            if self.now_ms < calm_from {
                self.trouble(200);
            } else {
                self.end_faults();
                let next_ms = self.now_ms + 200;
                self.until("time has passed", |world| world.now_ms >= next_ms);
            }
            let answer = answers.try_iter().last().map(|it| Answer::decode(&it));
            match answer {
                Some(Answer::Admitted {
                    cluster_id,
                    directory_id,
                }) => break (cluster_id, directory_id),
                _ => assert!(self.now_ms < calm_from + PATIENCE_MS, "{answer:?}"),
            }
        };
        self.kill(node, false);
        self.nodes[node].replace_disk(cluster_id, directory_id);
        self.around[node].is_empty = false;
        self.start(node);
    }

    /// Makes this node the one that may lose data.
    pub fn distrust(&mut self, node: usize) {
        self.damaged_node = node;
    }

    /// Flips a bit in each replica of a topic on the node that may lose data, while it runs.
    pub fn flip_bits(&mut self) {
        let node = &self.nodes[self.damaged_node];
        let mut topics = node.broker().expect("it runs").node.topics.all();
        topics.sort_by_key(|topic| topic.topic_id);
        let mut flipped = 0;
        for topic in topics {
            for index in 0..topic.partition_count() {
                let directory = format!("{}-{index}", topic.name);
                flipped += u64::from(node.flip_bit(&directory, self.random.number()));
            }
        }
        assert!(flipped > 0, "no log is synced");
    }

    /// Ends all faults, and waits until all brokers serve.
    pub fn settle(&mut self) {
        self.end_faults();
        self.until("all brokers serve", |world| {
            world.brokers().count() == world.nodes.len()
        });
    }

    /// Waits until the brokers agree on metadata and leaders, and all replicas are in place.
    pub fn await_health(&mut self) {
        self.until("all brokers have one image", |world| {
            world.images_differ().is_none()
        });
        self.until("all partitions are led", |world| world.unled().is_none());
        self.until("all brokers know who leads and who is in sync", |world| {
            world.leadership_unknown().is_none()
        });
        self.until("all damaged replicas are replaced", |world| {
            world.damaged().is_none() && !world.finds_damage() && world.unled().is_none()
        });
    }

    /// Restarts all nodes at once by a loss of power, and waits until they serve.
    pub fn lose_power(&mut self) {
        for node in 0..self.nodes.len() {
            self.restart(node, true);
        }
        self.settle();
    }

    fn end_faults(&mut self) {
        self.network.mend_links();
        self.network.set_unreliable(false);
        self.is_troubled = false;
        for node in 0..self.nodes.len() {
            self.around[node].stopped_until = 0;
            let trouble = self.nodes[node].trouble;
            match trouble {
                // A running broker recovers by itself once its disk can write, unless a log could
                // not be put back into its former state.
                Trouble::Writes if self.nodes[node].is_up() && !self.has_failed(node) => {
                    self.nodes[node].disk.set_faults(Faults::default());
                    self.nodes[node].trouble = Trouble::None;
                }
                Trouble::None if self.nodes[node].is_up() && !self.has_failed(node) => {}
                _ => self.restart(node, trouble == Trouble::Fatal),
            }
        }
    }

    /// Whether a replica on that node accepts no more writes until a restart.
    fn has_failed(&self, node: usize) -> bool {
        let broker = self.nodes[node].broker();
        broker.is_some_and(|broker| {
            let mut partitions = partitions(&broker).into_iter();
            partitions.any(|partition| partition.view().has_failed())
        })
    }

    pub(super) fn start(&mut self, node: usize) {
        if self.around[node].is_empty {
            self.around[node].down_until = None;
            return;
        }
        let seed = self.random.number();
        self.around[node] = Circumstances {
            had_trouble: self.nodes[node].trouble != Trouble::None,
            ..Circumstances::default()
        };
        self.tally.starts += 1;
        // Only this broker's disk is ever damaged, so that the others' replicas are a majority.
        let may_be_damaged = self.nodes.len() > 2 && node == self.damaged_node;
        if may_be_damaged && self.damages_logs && self.is_troubled && self.random.one_in(3) {
            self.damage(node);
        }
        let started = self.nodes[node].start(self.now_ms, seed);
        if let Err(error) = started {
            assert!(
                self.nodes[node].trouble != Trouble::None,
                "broker {} does not start: {error}",
                broker_id(node)
            );
            self.nodes[node].stop();
            self.around[node].down_until = Some(self.now_ms + 1_000);
        }
    }

    /// Flips a bit in the synced part of a log, loses a file, or writes a sector to the wrong
    /// place.
    fn damage(&mut self, node: usize) {
        let (from, to) = (self.any_partition(), self.any_partition());
        let (place, other) = (self.random.number(), self.random.number());
        let is_done = match self.random.below(3) {
            0 => self.nodes[node].flip_bit(&from, place),
            1 => self.nodes[node].lose_file(&from, place),
            _ => self.nodes[node].misdirect(&from, &to, (place, other)),
        };
        if is_done {
            self.tally.damaged += 1;
        }
    }

    fn any_partition(&mut self) -> String {
        let (topic, partitions) = match self.random.below(5) {
            0 => (windows::SOURCE, windows::SOURCE_PARTITIONS),
            1 => (windows::DERIVED, windows::DERIVED_PARTITIONS),
            2 => (transfers::TOPIC, transfers::PARTITIONS),
            3 => (TRANSACTION_STATE_TOPIC, STATE_PARTITIONS),
            _ => (GROUP_METADATA_TOPIC, OFFSETS_PARTITIONS),
        };
        let partition = self.random.below(partitions.unsigned_abs().into());
        format!("{topic}-{partition}")
    }

    /// Stops a node by a loss of power, or by the death of its process alone, where the page cache
    /// survives.
    fn kill(&mut self, node: usize, power_failure: bool) {
        self.nodes[node].stop();
        let state = &mut self.nodes[node];
        if power_failure {
            let random = &mut self.random;
            state.disk.crash(&mut || random.number());
        }
        state.disk.set_faults(Faults::default());
        state.trouble = Trouble::None;
        self.around[node].stopped_until = 0;
    }

    fn restart(&mut self, node: usize, power_failure: bool) {
        self.kill(node, power_failure);
        self.start(node);
    }

    /// Kills a node's process, which starts again after that time or when the world settles.
    pub fn take_down(&mut self, node: usize, down_ms: u64) {
        self.kill(node, false);
        self.around[node].down_until = Some(self.now_ms + down_ms);
    }

    /// Cuts a node off from the others until the world settles.
    pub fn isolate(&mut self, node: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.network.cut(node, other);
            self.network.cut(other, node);
        }
    }

    /// Cuts the link between two nodes until the world settles.
    pub fn cut_link(&mut self, one: usize, other: usize) {
        self.network.cut_silently(one, other);
    }

    /// Stops a node, and drops all packets to and from it until the world settles.
    pub fn blackhole(&mut self, node: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.cut_link(node, other);
        }
        self.network.blackhole(node);
        self.around[node].stopped_until = u64::MAX;
    }

    fn fault(&mut self) {
        let node = self.random.below(self.nodes.len() as u64) as usize;
        let is_alone = self.nodes.len() == 1;
        if self.nodes[node].trouble != Trouble::None {
            return self.mend(node);
        }
        match self.random.below(12) {
            0 | 1 => {
                let power_failure = self.random.one_in(2);
                self.kill(node, power_failure);
                let down_ms = 10 + self.random.below(700);
                self.around[node].down_until = Some(self.now_ms + down_ms);
            }
            2 if self.around.iter().all(|other| other.down_until.is_none()) => {
                self.kill(node, true);
                let down_ms = 2_000 + self.random.below(9_000);
                self.around[node].down_until = Some(self.now_ms + down_ms);
            }
            3 | 4 => self.around[node].stopped_until = self.now_ms + 100 + self.random.below(7_000),
            5..8 if !is_alone => self.cut_or_mend_links(node),
            8 | 9 => self.spoil_disk(node),
            10 | 11 if !is_alone => self.transfer(node),
            _ => {}
        }
    }

    fn mend(&mut self, node: usize) {
        if self.nodes[node].trouble == Trouble::Fatal || self.random.one_in(2) {
            let power_failure = self.random.one_in(2);
            return self.restart(node, power_failure);
        }
        self.nodes[node].disk.set_faults(Faults::default());
        self.nodes[node].trouble = Trouble::None;
    }

    fn spoil_disk(&mut self, node: usize) {
        let (few, small) = (self.random.below(60), self.random.below(2_000));
        let choice = self.random.below(4);
        let state = &mut self.nodes[node];
        let used = state.disk.used_bytes();
        let (trouble, faults) = match choice {
            0 => (
                Trouble::Writes,
                Faults {
                    capacity_bytes: Some(used + small),
                    ..Faults::default()
                },
            ),
            1 => (
                Trouble::Writes,
                Faults {
                    fail_writes: true,
                    ..Faults::default()
                },
            ),
            2 => (
                Trouble::Fatal,
                Faults {
                    fail_syncs: true,
                    ..Faults::default()
                },
            ),
            _ => (
                Trouble::Fatal,
                Faults {
                    stop_after: Some(few),
                    ..Faults::default()
                },
            ),
        };
        state.trouble = trouble;
        state.disk.set_faults(faults);
        self.around[node].had_trouble = true;
    }

    fn cut_or_mend_links(&mut self, one: usize) {
        if self.network.is_cut() {
            return self.network.mend_links();
        }
        let other = self.random.below(self.nodes.len() as u64) as usize;
        let others = (0..self.nodes.len()).filter(|node| *node != one);
        let links: Vec<(usize, usize)> = match self.random.below(3) {
            // Cut off a node, cut a link, or cut one direction of a link.
            0 => others
                .flat_map(|other| [(one, other), (other, one)])
                .collect(),
            1 => vec![(one, other), (other, one)],
            _ => vec![(one, other)],
        };
        for (from, to) in links {
            self.network.cut(from, to);
        }
    }

    /// Moves the leadership of the metadata or of a partition that this node leads.
    fn transfer(&mut self, node: usize) {
        let to = self.random.below(self.nodes.len() as u64) as usize;
        let Some(broker) = self.nodes[node].broker() else {
            return;
        };
        let mut led: Vec<PartitionHandle> = vec![broker.node.controller.log().clone()];
        led.extend(partitions(&broker));
        led.retain(|partition| partition.view().is_serving());
        if let Some(count) = u64::try_from(led.len()).ok().filter(|count| *count > 0) {
            let at = self.random.below(count) as usize;
            led[at].transfer(Some(broker_id(to)));
        }
    }
}
