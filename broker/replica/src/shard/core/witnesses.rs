//! The witnesses that a shard keeps for partitions on other brokers; see
//! [`crate::replication::witness`].
//!
//! A witness is created by the first message for it and removed with its topic. It has no files or
//! timers of its own: it is one record among the shard's hard states. Deleting a topic also removes
//! the other states that no local replica owns, such as the vote of one that has moved away.

use std::collections::{BTreeMap, HashMap, VecDeque};

use raft::eraftpb::Message;
use streamgauge_process::logging;
use streamgauge_storage::Term;
use streamgauge_storage::hard_state::GroupKey;
use uuid::Uuid;

use super::{Shard, group_key};
use crate::replication::witness::{Testimony, Witness};
use crate::shard::event::WitnessEvent;
use crate::shard::view::PartitionKey;

/// The most responses that may wait for a sync. Further messages are dropped, and resent.
const HELD_BACK_MAX: usize = 64 * 1024;

#[derive(Default)]
pub(super) struct Witnesses {
    /// All topics of the cluster, each with the witnesses that have received a message since
    /// startup.
    topics: HashMap<Uuid, BTreeMap<i32, Witness>>,
    /// Responses that are sent once the state write with that sequence number is durable.
    held_back: VecDeque<(u64, PartitionKey, Message)>,
    /// The sequence number of the last write of a witness's state.
    state_number: u64,
    ticks: u64,
    /// Whether the last write of a witness's state failed, so that the error is logged only once.
    is_failing: bool,
}

impl Witnesses {
    pub fn tick(&mut self) {
        self.ticks += 1;
    }

    /// Notifies all witnesses that the connection to that replica's broker is lost.
    pub fn lost(&mut self, raft_id: u64) {
        for witness in self.topics.values_mut().flat_map(BTreeMap::values_mut) {
            witness.lost(raft_id);
        }
    }
}

impl Shard {
    pub(super) fn handle_witnesses(&mut self, event: WitnessEvent) {
        match event {
            WitnessEvent::Admit { topic_id } => {
                self.witnesses.topics.entry(topic_id).or_default();
            }
            WitnessEvent::Forget {
                topic_id,
                partitions,
            } => {
                self.witnesses.topics.remove(&topic_id);
                let groups = (0..partitions).map(|index| PartitionKey { topic_id, index });
                let keys = groups.flat_map(|group| [testimony_key(group), group_key(group)]);
                let remains = keys.filter(|key| self.is_without_replica(*key));
                self.remove_states(remains.collect());
            }
            WitnessEvent::ForgetStrays => {
                let topics = &self.witnesses.topics;
                let strays = self.hard_states.keys().filter(|key| {
                    !topics.contains_key(&Uuid::from_bytes(key.topic_id))
                        && self.is_without_replica(*key)
                });
                self.remove_states(strays.collect());
            }
            WitnessEvent::LeaderEpoch { group, reply } => {
                let saved = self.hard_states.get(testimony_key(group));
                let _ = reply.send(Term(Testimony::from_saved(saved).term).leader_epoch());
            }
        }
    }

    /// Processes a message for a witness, and queues the response until its state is durable.
    pub(super) fn step_witness(&mut self, group: PartitionKey, message: &Message) {
        let all = &mut self.witnesses;
        if self.has_failed || all.held_back.len() >= HELD_BACK_MAX || group.index < 0 {
            return;
        }
        // Drop the message if the topic is not known here yet, or was deleted with its witnesses.
        let Some(of_topic) = all.topics.get_mut(&group.topic_id) else {
            return;
        };
        let key = testimony_key(group);
        let restored = || Witness::new(Testimony::from_saved(self.hard_states.get(key)));
        let witness = of_topic.entry(group.index).or_insert_with(restored);
        let mut next = *witness;
        let answer = next.step(message, all.ticks);
        if next.testimony != witness.testimony {
            let saved = self.hard_states.put(key, next.testimony.to_saved());
            let was_failing = std::mem::replace(&mut all.is_failing, saved.is_err());
            if let Err(error) = saved {
                if !was_failing {
                    logging::error!(%error, "witnesses cannot vote until the disk takes writes");
                }
                return;
            }
            all.state_number = self.syncs.count_state();
        }
        *witness = next;
        all.held_back
            .extend(answer.map(|it| (all.state_number, group, it)));
    }

    /// Sends the queued responses whose witness state is durable.
    pub(super) fn release_testimonies(&mut self) {
        if self.has_failed {
            self.witnesses.held_back.clear();
        }
        let durable = self.syncs.states_durable;
        let is_due = |(number, ..): &mut (u64, _, _)| *number <= durable;
        while let Some((_, group, answer)) = self.witnesses.held_back.pop_front_if(is_due) {
            self.post(group, vec![answer]);
        }
    }

    /// Whether no local replica owns this saved state; an owner removes its own. An unowned state
    /// belongs to a witness, to a replica that has moved away, or to a replica whose topic was
    /// deleted while the broker was down.
    fn is_without_replica(&self, key: GroupKey) -> bool {
        let (topic_id, index) = (Uuid::from_bytes(key.topic_id), key.partition);
        !self.by_key.contains_key(&PartitionKey { topic_id, index })
    }

    fn remove_states(&mut self, keys: Vec<GroupKey>) {
        if self.has_failed {
            return;
        }
        let mut keys = keys.into_iter();
        if let Err(error) = keys.try_for_each(|key| self.hard_states.remove(key)) {
            logging::warn!(%error, "a deleted topic's Raft states remain until the next start");
        }
    }
}

fn testimony_key(group: PartitionKey) -> GroupKey {
    Testimony::key(group_key(group))
}
