//! The share-partitions and the share sessions on this broker.

mod dead_letter_batch;
mod dead_letters;
mod task;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_config::share::{ShareConfig, ShareGroupConfig};
use streamgauge_coordinators::group::topics::TopicLookup;
use streamgauge_process::clock;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::view::PartitionKey;
use tokio::sync::Semaphore;

use crate::chunk::Chunk;
use crate::meters::Meters;
use crate::partition::Rules;
use crate::sessions::{Member, Sessions};
use crate::slot::Slot;
use crate::snapshot::ShareKey;
use crate::store::Store;

pub use dead_letters::{DeadLetterProducer, Unwritten};

/// The most share-partitions that are loaded on a broker.
const SLOTS_MAX: usize = 50_000;
/// The maximum total size of cached chunks. When the cache is full, each fetch reads the log.
const CACHE_BYTES: usize = 64 << 20;

pub struct Leader {
    pub node: Arc<Node>,
    pub store: Store,
    pub meters: Arc<Meters>,
    config: ShareConfig,
    producer: Box<dyn DeadLetterProducer>,
    slots: RwLock<Slots>,
    sessions: Mutex<Sessions>,
    cache_bytes: Arc<Semaphore>,
    last_number: AtomicI64,
}

#[derive(Default)]
struct Slots {
    count: usize,
    by_group: BTreeMap<Arc<str>, BTreeMap<PartitionKey, Arc<Slot>>>,
}

impl Leader {
    pub fn new(
        node: Arc<Node>,
        topics: Arc<dyn TopicLookup>,
        producer: Box<dyn DeadLetterProducer>,
    ) -> Self {
        let config = node.config.share();
        Self {
            store: Store::new(Arc::clone(&node), topics),
            node,
            meters: Arc::default(),
            producer,
            slots: RwLock::default(),
            sessions: Mutex::new(Sessions::new(config.sessions_max, config.group_size_max)),
            config,
            cache_bytes: Arc::new(Semaphore::new(CACHE_BYTES)),
            // Start from the clock, so that load numbers also grow across a restart: a sole replica
            // that cannot write keeps its leader epoch.
            last_number: AtomicI64::new(clock::now_ms().saturating_mul(1_000)),
        }
    }

    pub fn config_of(&self, group: &str) -> ShareGroupConfig {
        (self.node.controller).read(|image| self.config.of_group(image, group))
    }

    /// Returns a strictly increasing number, used to identify connections and loads.
    pub fn next_number(&self) -> i64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn slot_count(&self) -> usize {
        self.slots().count
    }

    pub fn find(&self, group: &str, partition: PartitionKey) -> Option<Arc<Slot>> {
        self.slots().get(group, partition).cloned()
    }

    /// Returns the share-partition's slot. Starts to load it unless it is loaded in this leader
    /// epoch.
    pub fn find_or_load(
        self: &Arc<Self>,
        group: &Arc<str>,
        partition: &PartitionHandle,
    ) -> Result<Arc<Slot>, Refusal> {
        let key = partition.view().key();
        if let Some(slot) = self.find(group, key).filter(|slot| slot.is_current()) {
            return Ok(slot);
        }
        let Some(topic) = self.node.topics.by_id(key.topic_id) else {
            return Err(Refusal::new(
                ErrorCode::UnknownTopicId,
                "the topic is deleted",
            ));
        };
        let mut slots = self.slots.write().unwrap_or_else(PoisonError::into_inner);
        let view = partition.view();
        // A load in another leader's epoch could fence that leader. The view's fields are not
        // updated atomically, so read the epoch before and after checking the leader.
        let epoch = view.leader_epoch();
        let leads = view.leader() == self.node.id() && view.is_serving();
        if !leads || view.leader_epoch() != epoch || *self.node.stopping.borrow() {
            let message = "this broker does not lead the partition";
            return Err(Refusal::new(ErrorCode::NotLeaderOrFollower, message));
        }
        match slots.get(group, key) {
            Some(slot) if slot.is_current() => return Ok(Arc::clone(slot)),
            Some(stale) => stale.unload(),
            None if slots.count >= SLOTS_MAX => {
                let message = format!("this broker serves {SLOTS_MAX} share-partitions already");
                return Err(Refusal::new(ErrorCode::KafkaStorageError, message));
            }
            None => {}
        }
        let share_key = ShareKey {
            group: Arc::clone(group),
            partition: key,
        };
        let (name, meters) = (Arc::clone(&topic.name), Arc::clone(&self.meters));
        let slot = Arc::new(Slot::new(share_key, name, partition.clone(), epoch, meters));
        let of_group = slots.by_group.entry(Arc::clone(group)).or_default();
        if of_group.insert(key, Arc::clone(&slot)).is_none() {
            slots.count += 1;
        }
        // Take the load number under the lock, so that the newest slot has the greatest number.
        let load = self.next_number();
        drop(slots);
        task::spawn(Arc::clone(self), Arc::clone(&slot), load);
        Ok(slot)
    }

    pub fn cache(&self, slot: &Slot, chunk: &Arc<Chunk>) {
        let bytes = u32::try_from(chunk.bytes).unwrap_or(u32::MAX);
        if let Ok(memory) = Arc::clone(&self.cache_bytes).try_acquire_many_owned(bytes) {
            slot.cache(chunk, memory);
        }
    }

    /// Releases a closed session's locks in all of the group's partitions, even those it has
    /// forgotten.
    pub fn release(&self, member: &Member) {
        let rules = Rules::of(&self.config_of(&member.group));
        let slots = self.slots();
        let of_group = slots.by_group.get(&member.group).into_iter();
        for slot in of_group.flat_map(BTreeMap::values) {
            slot.update(|state| {
                state.rules = rules;
                state.release_all_of(&member.id, member.session);
            });
        }
    }

    pub fn unload_all(&self) {
        for slot in self.slots().by_group.values().flat_map(BTreeMap::values) {
            slot.unload();
        }
    }

    /// Removes the slot, unless another slot has replaced it.
    fn remove(&self, slot: &Arc<Slot>) {
        let ShareKey { group, partition } = &slot.key;
        let mut slots = self.slots.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(of_group) = slots.by_group.get_mut(group)
            && (of_group.get(partition)).is_some_and(|known| Arc::ptr_eq(known, slot))
        {
            of_group.remove(partition);
            if of_group.is_empty() {
                slots.by_group.remove(group);
            }
            slots.count -= 1;
        }
    }

    fn slots(&self) -> RwLockReadGuard<'_, Slots> {
        self.slots.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slots {
    fn get(&self, group: &str, partition: PartitionKey) -> Option<&Arc<Slot>> {
        self.by_group.get(group)?.get(&partition)
    }
}
