//! What is checked and noted at every moment of every scenario.

use std::cell::RefCell;
use std::sync::Arc;

use streamgauge_cluster::controller::image::Topic;
use streamgauge_node::services::Broker;
use streamgauge_replica::topics::{GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC};

use super::World;
use crate::node::{OFFSETS_PARTITIONS, STATE_PARTITIONS};
use crate::windows;

thread_local! {
    /// Panics of the run on this thread. They are kept here because a runtime does not pass on
    /// those of its tasks.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Makes a panic in a task end the run in which it happens.
pub fn watch_panics() {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.with_borrow_mut(|panics| panics.push(panic.to_string()));
        default(panic);
    }));
}

impl World {
    pub(super) fn check_panics(&self) {
        if let Some(violation) = self.everybody.first_violation() {
            panic!("{violation}");
        }
        let panicked = PANICS.with_borrow(|panics| panics.first().cloned());
        if let Some(panicked) = panicked {
            panic!("a task has panicked: {panicked}");
        }
    }

    /// Checks that every replica of a topic which the image shows for the first time is open.
    pub(super) fn check_shown(&mut self, node: usize) {
        let Some(broker) = self.nodes[node].broker() else {
            return;
        };
        let around = &mut self.around[node];
        let controller = &broker.node.controller;
        let applied = controller.applied_offset();
        let is_behind = controller.log().view().log_start_offset() > applied;
        let was_behind = std::mem::replace(&mut around.is_behind, is_behind);
        self.tally.jumps += u64::from(is_behind && !was_behind);
        if around.looked_at == applied {
            return;
        }
        around.looked_at = applied;
        let shown: Vec<Arc<Topic>> = broker
            .node
            .controller
            .read(|image| image.topics().cloned().collect());
        for topic in shown {
            if !around.shown.insert(topic.topic_id) {
                continue;
            }
            let handle = broker.node.topics.by_id(topic.topic_id);
            for (index, replicas) in (0..).zip(&topic.partitions) {
                if !replicas.contains(&broker.node.id()) || around.had_trouble {
                    continue;
                }
                let is_open = handle
                    .as_ref()
                    .is_some_and(|handle| handle.partition(index).is_some());
                let is_damaged = handle
                    .as_ref()
                    .is_some_and(|handle| handle.damaged().contains(&index));
                assert!(
                    is_open || is_damaged,
                    "broker {} shows {}-{index}, which is not open",
                    broker.node.id(),
                    topic.name
                );
            }
        }
        self.tally.topics = self.tally.topics.max(around.shown.len() as u64);
    }

    pub(super) fn note_controller(&mut self, node: usize) {
        let Some(broker) = self.nodes[node].broker() else {
            return;
        };
        if broker.node.controller.is_active() {
            let now = (broker.node.id(), broker.node.controller.leader_epoch());
            if now.1 > self.last_controller.1 {
                self.last_controller = now;
                self.tally.controllers += 1;
            }
        }
    }

    /// Notes when two brokers believe that they lead. A deposed broker may not know it yet.
    pub(super) fn note_doubts(&self) {
        let brokers: Vec<Arc<Broker>> = self.brokers().collect();
        let active = brokers
            .iter()
            .filter(|broker| broker.node.controller.is_active());
        if active.count() > 1 {
            self.everybody.doubt_controller();
        }
        let watched = (0..OFFSETS_PARTITIONS).map(|index| (GROUP_METADATA_TOPIC, index));
        let states = 0..STATE_PARTITIONS;
        let watched = watched.chain(states.map(|index| (TRANSACTION_STATE_TOPIC, index)));
        let watched =
            watched.chain((0..windows::SOURCE_PARTITIONS).map(|index| (windows::SOURCE, index)));
        for (topic, index) in watched {
            let leads = |broker: &&Arc<Broker>| {
                let topic = broker.node.topics.by_name(topic);
                topic
                    .and_then(|topic| topic.partition(index))
                    .is_some_and(|partition| partition.view().is_serving())
            };
            if brokers.iter().filter(leads).count() > 1 {
                self.everybody.doubt_leader();
            }
        }
    }
}
