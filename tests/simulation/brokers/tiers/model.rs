//! Follows the replicas of the tiered partitions, and checks after every step that no record within
//! retention has left both tiers.
//!
//! That takes three checks. No replica's start passes such a record. No replica's local start
//! passes the end of its remote log. The store has the objects of the newest remote log.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge::ids::to_base64;
use streamgauge::services::Broker;
use streamgauge::shard::view::{PartitionKey, PartitionView};
use uuid::Uuid;

use super::archive::Archive;
use super::history::History;
use super::store;
use crate::host::world_ms;
use crate::network::broker_index;
use crate::tally::Tally;

/// A broker whose clock is ahead applies retention early, by at most so much.
pub const SKEW_MS_MAX: i64 = 2_000;

/// What the scenario shares with its clients.
#[derive(Clone, Default)]
pub struct Shared(Arc<Mutex<Model>>);

#[derive(Default)]
pub struct Model {
    /// Clients name a partition by its place here. Those of deleted topics stay.
    pub partitions: Vec<Partition>,
    pub tally: Tally,
}

#[derive(Default)]
pub struct Partition {
    pub topic: String,
    pub index: i32,
    /// `None` until a broker has the topic.
    pub topic_id: Option<Uuid>,
    /// Somebody has asked for the topic's deletion, so nothing is promised any more.
    pub is_deleted: bool,
    pub history: History,
    pub archive: Archive,
    retention_ms: Option<i64>,
    leader: Option<Leader>,
    /// The lowest local start among the running replicas.
    local_start: i64,
    /// The end of each broker's log, as it was last seen.
    log_ends: BTreeMap<usize, i64>,
}

/// The serving replica with the highest epoch.
#[derive(Clone, Copy)]
pub struct Leader {
    pub node: usize,
    pub epoch: i32,
    pub high_watermark: i64,
    pub local_start: i64,
}

/// What a client needs for a request about a partition.
pub struct Target {
    pub topic: String,
    pub index: i32,
    pub leader: Leader,
    pub first_kept: i64,
}

impl Shared {
    pub fn lock(&self) -> MutexGuard<'_, Model> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a partition, and returns its place.
    pub fn add(&self, topic: &str, index: i32, retention_ms: Option<i64>) -> usize {
        let partitions = &mut self.lock().partitions;
        partitions.push(Partition {
            topic: topic.to_owned(),
            index,
            retention_ms,
            ..Partition::default()
        });
        partitions.len() - 1
    }

    /// `None` while the partition has no leader.
    pub fn target(&self, place: usize) -> Option<Target> {
        let partition = &self.lock().partitions[place];
        Some(Target {
            topic: partition.topic.clone(),
            index: partition.index,
            leader: partition.leader?,
            first_kept: partition.history.first_kept(),
        })
    }
}

impl Model {
    /// Must be called after every step, so that it sees each batch before a replica can remove it.
    pub fn observe(&mut self, brokers: &[Arc<Broker>], store: &store::State) {
        for partition in self.partitions.iter_mut().filter(|it| !it.is_deleted) {
            if let Err(violation) = partition.observe(brokers, store, &mut self.tally) {
                panic!("{}-{}: {violation}", partition.topic, partition.index);
            }
        }
    }

    /// The first thing that `look` finds in a partition that still exists.
    pub fn find(&self, look: impl Fn(&Partition) -> Option<String>) -> Option<String> {
        let mut existing = self.partitions.iter().filter(|it| !it.is_deleted);
        existing.find_map(|it| Some(format!("{}-{}: {}", it.topic, it.index, look(it)?)))
    }
}

impl Partition {
    fn observe(
        &mut self,
        brokers: &[Arc<Broker>],
        store: &store::State,
        tally: &mut Tally,
    ) -> Result<(), String> {
        if self.topic_id.is_none() {
            let mut registries = brokers.iter().map(|broker| &broker.node.topics);
            self.topic_id = registries.find_map(|it| Some(it.by_name(&self.topic)?.topic_id));
        }
        let (Some(topic_id), index) = (self.topic_id, self.index) else {
            return Ok(());
        };
        let replicas = Vec::from_iter(brokers.iter().filter_map(|broker| {
            let replica = broker.node.topics.by_id(topic_id)?.partition(index)?;
            Some((broker_index(broker.node.id()), Arc::clone(replica.view())))
        }));
        for (_, view) in &replicas {
            self.history.copy_committed(view);
        }
        if let Some(retention_ms) = self.retention_ms {
            self.history.expire(world_ms() + SKEW_MS_MAX - retention_ms);
        }
        (self.leader, self.local_start) = (None, i64::MAX);
        for (node, view) in &replicas {
            self.check_starts(view)?;
            self.note_replica(*node, view, tally);
        }
        let key = PartitionKey { topic_id, index };
        self.archive.check(key, &self.history, store)
    }

    fn check_starts(&self, view: &PartitionView) -> Result<(), String> {
        let (start, first_kept) = (view.log_start_offset(), self.history.first_kept());
        if start > first_kept {
            return Err(format!(
                "a replica starts at {start}, and {first_kept} must be kept"
            ));
        }
        let log = view.reader();
        let uploaded_to = log.active_remote().map_or(0, |it| it.end_offset).max(start);
        match log.log_start_offset() > uploaded_to {
            true => Err(format!(
                "a replica has offset {uploaded_to} in neither tier"
            )),
            false => Ok(()),
        }
    }

    fn note_replica(&mut self, node: usize, view: &PartitionView, tally: &mut Tally) {
        let (log, epoch) = (view.reader(), view.leader_epoch());
        let local_start = log.log_start_offset();
        self.local_start = self.local_start.min(local_start);
        if let Some(state) = log.active_remote() {
            self.archive.note(state);
        }
        let copied_to = self.log_ends.insert(node, log.log_end_offset());
        let has_skipped = local_start > copied_to.unwrap_or(0).max(view.log_start_offset());
        tally.local_copies += u64::from(has_skipped);
        if view.is_serving() && self.leader.is_none_or(|it| it.epoch < epoch) {
            self.leader = Some(Leader {
                node,
                epoch,
                high_watermark: view.high_watermark(),
                local_start,
            });
        }
    }

    /// What keeps all records from being in the store, and only there.
    pub fn backlog(&self) -> Option<String> {
        let end = self.history.end();
        let uploaded_to = self.archive.state.as_ref().map(|it| it.end_offset);
        if self.history.has_open_transaction() {
            Some("a transaction is open".to_owned())
        } else if uploaded_to != Some(end) {
            Some(format!(
                "the store ends at {uploaded_to:?}, the log at {end}"
            ))
        } else {
            (self.local_start != end).then(|| format!("{} is still local", self.local_start))
        }
    }

    /// An object that must go once nobody writes: one that the state does not name, or any if the
    /// topic has a `retention.ms`. The state's own manifest stays, twice if an upload came late.
    pub fn garbage(&self, store: &store::State) -> Option<String> {
        let folder = format!("{}/{}/", to_base64(self.topic_id?), self.index);
        let state = self.archive.state.as_ref();
        let newest = format!("/{:020}-", state.map_or(0, |it| it.lineage.sequence));
        let mut names = store.objects.keys().filter(|it| it.starts_with(&folder));
        let name = names.find(|it| match store::is_manifest(it) {
            true => !it.contains(&newest),
            false => self.retention_ms.is_some() || !self.archive.named.contains(*it),
        });
        name.map(|name| format!("the store still has {name}"))
    }
}
