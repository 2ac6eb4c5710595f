//! Follows the replicas of the tiered partitions, and checks after every step that no record within
//! retention has left both tiers.
//!
//! That takes three checks. No replica's start passes such a record. No replica's local start
//! passes the end of its remote log. The store has the objects of the newest remote log.
//! [`restores`] checks what would be left if all brokers were lost.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge_node::services::Broker;
use streamgauge_process::ids::to_base64;
use streamgauge_replica::shard::view::{PartitionKey, PartitionView};
use streamgauge_tiering::restore::Choice;
use uuid::Uuid;

use super::archive::Archive;
use super::history::History;
use super::restores::{self, Restored};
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
    /// What a restore would have taken at the last change of the metadata in the store.
    choice: Option<Choice>,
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
    restored: Restored,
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
        if let Some(name) = store.changed.iter().find(|it| it.ends_with(".held")) {
            panic!("the store is put on hold, though no log has gone back: {name}");
        }
        let is_global =
            |name: &String| name.starts_with("metadata/") || name.starts_with("epochs/");
        if !store.changed.is_empty() {
            self.check_restore(store, store.changed.iter().any(is_global));
        }
    }

    /// Checks a restore that downloads every object.
    pub fn check_whole_restore(&mut self, store: &store::State) {
        for partition in &mut self.partitions {
            partition.restored.forget_objects();
        }
        self.check_restore(store, true);
    }

    /// Unless `is_anew`, this keeps the image, and looks only at the folders that have changed.
    fn check_restore(&mut self, store: &store::State, is_anew: bool) {
        if is_anew {
            let choice = restores::choose_all(store.view());
            let choice = choice.unwrap_or_else(|violation| panic!("{violation}"));
            assert!(
                choice.is_some() || self.choice.is_none(),
                "a restore finds no cluster any more"
            );
            self.choice = choice;
        }
        let Some(choice) = &self.choice else {
            return;
        };
        for partition in &mut self.partitions {
            if let Err(violation) = partition.check_restore(store, choice, is_anew) {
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

    fn check_restore(
        &mut self,
        store: &store::State,
        choice: &Choice,
        is_anew: bool,
    ) -> Result<(), String> {
        let (Some(topic_id), index) = (self.topic_id, self.index) else {
            return Ok(());
        };
        // A deleted topic keeps its objects as long as a restore would bring it back.
        if choice.image.topic_by_id(topic_id).is_none() {
            return match self.is_deleted {
                true => Ok(()),
                false => self.restored.note(None),
            };
        }
        let (key, view) = (PartitionKey { topic_id, index }, store.view());
        let folder = folder_of(topic_id, index);
        let chosen = if is_anew {
            choice.partitions.get(&key).cloned()
        } else if store.changed.iter().any(|it| it.starts_with(&folder)) {
            restores::choose_again(view, choice, key)?
        } else {
            return Ok(());
        };
        self.restored.note(chosen.as_ref())?;
        // The history of a deleted topic is not kept up.
        match chosen.filter(|_| !self.is_deleted) {
            Some(it) => (self.restored).compare(view, key, &it.manifest.remote, &self.history),
            None => Ok(()),
        }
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

    /// What keeps a restore from giving the whole log.
    pub fn restore_lag(&self) -> Option<String> {
        let (restored_to, end) = (self.restored.end_offset, self.history.end());
        let lag = || format!("a restore ends at {restored_to:?}, the log at {end}");
        (restored_to != Some(end)).then(lag)
    }

    /// An object that must go once nobody writes: one that the state does not name, or any if the
    /// topic has a `retention.ms`. The state's own manifest stays, twice if an upload came late.
    pub fn garbage(&self, store: &store::State) -> Option<String> {
        let folder = folder_of(self.topic_id?, self.index);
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

fn folder_of(topic_id: Uuid, index: i32) -> String {
    format!("{}/{index}/", to_base64(topic_id))
}
