//! The topics whose partitions this broker holds, by name and by id; and the names of internal
//! topics.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use arc_swap::ArcSwap;
use streamgauge_config::CompressionType;
use streamgauge_config::topic::TopicConfig;
use streamgauge_process::meters::{Counter, Served, Traffic};
use streamgauge_protocol::compression::Compression;
use streamgauge_protocol::error::ErrorCode;
use uuid::Uuid;

use crate::remote_status::RemoteStatus;
use crate::shard::changes::Changes;
use crate::shard::handle::PartitionHandle;
use crate::shard::mirror::read_only;
use crate::shard::view::PartitionKey;

/// The brokers' internal topics (Kafka's `Topic.INTERNAL_TOPICS`).
pub const GROUP_METADATA_TOPIC: &str = "__consumer_offsets";
pub const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";
pub const SHARE_STATE_TOPIC: &str = "__share_group_state";

/// The state topic of the notifier, which delivers alert notifications.
pub const ALERT_STATE_TOPIC: &str = "__alert_state";
/// The topic for alerts about links to other clusters.
pub const LINK_ALERTS_TOPIC: &str = "__link_alerts";

/// The audit topic, which records logins, refused requests and changes.
pub const AUDIT_TOPIC: &str = "__audit";

/// The metrics that the brokers write about themselves.
pub const METRICS_TOPIC: &str = "__streamgauge_metrics";

/// Internal topics whose names an earlier release allowed users to take.
const NEWLY_RESERVED: [&str; 2] = [METRICS_TOPIC, SHARE_STATE_TOPIC];
/// The UUID version in the ids of `NEWLY_RESERVED` topics. Other topics have version 4, so the id
/// distinguishes the internal topic from a user's topic of the same name.
const RESERVED_ID_VERSION: usize = 8;

/// The topic of the schema registry. Clients may create and write it, so it is not internal.
pub const SCHEMAS_TOPIC: &str = "_schemas";

/// Longest topic name that Kafka takes (`Topic.MAX_NAME_LENGTH`).
pub const TOPIC_NAME_BYTES_MAX: usize = 249;

/// The prefix of the topics between the two stages of an aggregation.
pub const AGGREGATION_TOPIC_PREFIX: &str = "__aggregation";

/// The name of a job version's internal topic. For version 1, the name omits the version number.
pub fn aggregation_topic(derived_topic: &str, version: u32) -> String {
    match version {
        1 => format!("{AGGREGATION_TOPIC_PREFIX}-{derived_topic}"),
        _ => format!("{AGGREGATION_TOPIC_PREFIX}{version}-{derived_topic}"),
    }
}

/// The name of the topic that holds a job version's results until they replace the earlier ones.
/// Earlier releases also reserve names with this leading zero, so no user has such a topic.
pub fn staging_topic(derived_topic: &str, version: u32) -> String {
    format!("{AGGREGATION_TOPIC_PREFIX}0{version}-{derived_topic}")
}

pub fn is_staging_topic(topic: &str) -> bool {
    job_of(topic).is_some_and(|(name, version)| staging_topic(name, version) == topic)
}

/// The codec that a topic's batches are stored in, and its level. `None` keeps the producer's.
pub fn compression_of(config: &TopicConfig) -> (Option<Compression>, Option<i32>) {
    match config.compression_type {
        CompressionType::Producer => (None, None),
        CompressionType::Uncompressed => (Some(Compression::None), None),
        CompressionType::Gzip => {
            // Kafka's level of -1 selects the codec's default.
            let level = Some(config.compression_gzip_level).filter(|level| *level > 0);
            (Some(Compression::Gzip), level)
        }
        CompressionType::Snappy => (Some(Compression::Snappy), None),
        CompressionType::Lz4 => (Some(Compression::Lz4), None),
        CompressionType::Zstd => (Some(Compression::Zstd), Some(config.compression_zstd_level)),
    }
}

/// The derived topic and job version of an internal topic: the inverse of [`aggregation_topic`].
pub fn job_of(topic: &str) -> Option<(&str, u32)> {
    match topic
        .strip_prefix(AGGREGATION_TOPIC_PREFIX)?
        .split_once('-')?
    {
        ("", derived_topic) => Some((derived_topic, 1)),
        (version, derived_topic) => Some((derived_topic, version.parse().ok()?)),
    }
}

/// Whether clients see the topic as internal. They may read such topics, but not create them or
/// write to them by accident.
pub fn is_internal(topic: &str) -> bool {
    topic == GROUP_METADATA_TOPIC
        || topic == TRANSACTION_STATE_TOPIC
        || topic == SHARE_STATE_TOPIC
        || topic == ALERT_STATE_TOPIC
        || topic == LINK_ALERTS_TOPIC
        || topic == AUDIT_TOPIC
        || topic == METRICS_TOPIC
        || job_of(topic).is_some()
}

/// Like [`is_internal`], for an existing topic. A user's topic does not become internal when a
/// later release reserves its name.
pub fn is_internal_topic(name: &str, id: Uuid) -> bool {
    is_internal(name)
        && (!NEWLY_RESERVED.contains(&name) || id.get_version_num() == RESERVED_ID_VERSION)
}

/// Derives a new topic's id from a random UUID, marking the ids of `NEWLY_RESERVED` topics.
pub fn topic_id_for(name: &str, random: Uuid) -> Uuid {
    match NEWLY_RESERVED.contains(&name) {
        true => uuid::Builder::from_custom_bytes(random.into_bytes()).into_uuid(),
        false => random,
    }
}

/// Whether the topic is written even below the disk's floor. Consumers, transactions, alerts and
/// serializers depend on these topics, and they grow slowly.
pub fn is_essential(topic: &str) -> bool {
    [
        GROUP_METADATA_TOPIC,
        TRANSACTION_STATE_TOPIC,
        SHARE_STATE_TOPIC,
        ALERT_STATE_TOPIC,
        LINK_ALERTS_TOPIC,
        SCHEMAS_TOPIC,
    ]
    .contains(&topic)
}

/// The state of a partition on this broker.
#[derive(Clone)]
pub enum Slot {
    /// This broker has a replica.
    Here(PartitionHandle),
    /// Only other brokers have replicas.
    Elsewhere,
    /// A replica is assigned to this broker, but could not be opened.
    Offline,
    /// A replica is assigned to this broker, but its files are corrupt or were lost with a former
    /// disk.
    Damaged,
}

/// A topic with the handles of its partitions.
pub struct TopicHandle {
    pub name: Arc<str>,
    pub topic_id: Uuid,
    config: ArcSwap<TopicConfig>,
    /// The slot of each partition, by partition index.
    partitions: ArcSwap<Vec<Slot>>,
    served: Served,
    /// The append counts of replicas that have left this broker. Locked while a replica is removed,
    /// so that the topic's totals never decrease.
    gone: Mutex<Traffic>,
}

impl Slot {
    fn is_damaged(&self) -> bool {
        match self {
            Self::Here(partition) => partition.view().is_damaged(),
            Self::Damaged => true,
            Self::Elsewhere | Self::Offline => false,
        }
    }

    /// Whether a replica is assigned here but takes no part in its group. A sole replica that has
    /// failed but still serves reads does not count as closed.
    fn is_closed(&self) -> bool {
        match self {
            Self::Offline | Self::Damaged => true,
            Self::Here(partition) => {
                partition.view().has_failed() && !partition.view().is_serving()
            }
            Self::Elsewhere => false,
        }
    }
}

impl TopicHandle {
    pub fn new(
        name: Arc<str>,
        topic_id: Uuid,
        config: Arc<TopicConfig>,
        partitions: Vec<Slot>,
    ) -> Self {
        Self {
            name,
            topic_id,
            config: ArcSwap::new(config),
            partitions: ArcSwap::from_pointee(partitions),
            served: Served::default(),
            gone: Mutex::default(),
        }
    }

    /// The current slots by partition index, for callers that iterate over many partitions.
    pub fn slots(&self) -> Arc<Vec<Slot>> {
        self.partitions.load_full()
    }

    pub fn config(&self) -> Arc<TopicConfig> {
        self.config.load_full()
    }

    pub fn is_internal(&self) -> bool {
        is_internal_topic(&self.name, self.topic_id)
    }

    /// Returns an error message if the topic is a read-only mirror.
    pub fn check_writable(&self) -> Result<(), String> {
        match &self.config.load().mirror_link {
            Some(link) => Err(read_only(&self.name, link)),
            None => Ok(()),
        }
    }

    pub fn partition_count(&self) -> i32 {
        i32::try_from(self.partitions.load().len()).unwrap_or(i32::MAX)
    }

    fn slot(&self, index: i32) -> Option<Slot> {
        let at = usize::try_from(index).ok()?;
        self.partitions.load().get(at).cloned()
    }

    /// The partition with that index, if a replica of it is here and open.
    pub fn partition(&self, index: i32) -> Option<PartitionHandle> {
        match self.slot(index)? {
            Slot::Here(partition) => Some(partition),
            Slot::Elsewhere | Slot::Offline | Slot::Damaged => None,
        }
    }

    /// The partition with that index, or the error for the client.
    pub fn open_partition(&self, index: i32) -> Result<PartitionHandle, ErrorCode> {
        match self.slot(index) {
            Some(Slot::Here(partition)) => Ok(partition),
            Some(Slot::Elsewhere) => Err(ErrorCode::NotLeaderOrFollower),
            Some(Slot::Offline | Slot::Damaged) => Err(ErrorCode::KafkaStorageError),
            None => Err(ErrorCode::UnknownTopicOrPartition),
        }
    }

    /// The partitions that have a replica here.
    pub fn handles(&self) -> Vec<PartitionHandle> {
        self.partitions
            .load()
            .iter()
            .filter_map(|slot| match slot {
                Slot::Here(partition) => Some(partition.clone()),
                Slot::Elsewhere | Slot::Offline | Slot::Damaged => None,
            })
            .collect()
    }

    /// The partitions whose replica here is damaged.
    pub fn damaged(&self) -> Vec<i32> {
        let partitions = self.partitions.load();
        let damaged = (0..).zip(partitions.iter());
        damaged
            .filter(|(_, slot)| slot.is_damaged())
            .map(|(index, _)| index)
            .collect()
    }

    /// The partitions that could not be opened here. They may open at a later attempt.
    pub fn offline(&self) -> Vec<i32> {
        let partitions = self.partitions.load();
        let offline = (0..).zip(partitions.iter());
        offline
            .filter(|(_, slot)| matches!(slot, Slot::Offline))
            .map(|(index, _)| index)
            .collect()
    }

    /// Whether the partition has a replica assigned here that is offline, corrupt or has failed.
    pub fn is_closed(&self, index: i32) -> bool {
        self.slot(index).is_some_and(|slot| slot.is_closed())
    }

    fn keys(&self, indexes: Range<i32>) -> impl Iterator<Item = PartitionKey> {
        let topic_id = self.topic_id;
        indexes.map(move |index| PartitionKey { topic_id, index })
    }

    /// The counters of the responses to this topic's clients.
    pub fn served(&self) -> &Served {
        &self.served
    }

    /// The topic's traffic on this broker.
    pub fn traffic(&self) -> Traffic {
        let gone = self.gone.lock().unwrap_or_else(PoisonError::into_inner);
        let mut traffic = self.served.read();
        traffic += *gone;
        for slot in self.partitions.load().iter() {
            traffic += appended(slot);
        }
        traffic
    }

    fn set_slot(&self, index: i32, slot: Slot) {
        let mut gone = self.gone.lock().unwrap_or_else(PoisonError::into_inner);
        let mut all = self.partitions.load().as_ref().clone();
        if let Some(at) = usize::try_from(index).ok().and_then(|at| all.get_mut(at)) {
            *gone += appended(at);
            *at = slot;
            self.partitions.store(Arc::new(all));
        }
    }

    fn add_partitions(&self, added: Vec<Slot>) {
        let mut all = self.partitions.load().as_ref().clone();
        all.extend(added);
        self.partitions.store(Arc::new(all));
    }

    pub fn configure(&self, config: Arc<TopicConfig>) {
        self.config.store(Arc::clone(&config));
        for partition in self.handles() {
            partition.configure(Arc::clone(&config));
        }
    }
}

fn appended(slot: &Slot) -> Traffic {
    let Slot::Here(partition) = slot else {
        return Traffic::default();
    };
    let appended = partition.view().appended();
    Traffic {
        records_in: appended.records.get(),
        bytes_in: appended.bytes.get(),
        ..Traffic::default()
    }
}

/// Truncates an overlong topic name to just above the limit, so that it stays invalid. A request
/// may name 250,000 partitions of a topic whose name has 32 KB, so the whole name must not be
/// hashed or copied for each of them.
pub fn cut_name(name: &str) -> &str {
    let end = name.ceil_char_boundary(TOPIC_NAME_BYTES_MAX + 1);
    name.get(..end).unwrap_or(name)
}

#[derive(Default)]
struct Maps {
    by_name: HashMap<Arc<str>, Arc<TopicHandle>>,
    by_id: HashMap<Uuid, Arc<TopicHandle>>,
    /// The traffic of topics that have been deleted.
    gone: Traffic,
}

/// This broker's topics, by name and by id. Only the applier of the metadata log changes it.
pub struct TopicRegistry {
    maps: RwLock<Maps>,
    /// Notified when replicas are added or removed.
    changes: Arc<Changes>,
    remote_status: Arc<RemoteStatus>,
    repairs: Counter,
}

/// The number of corrupt replicas that this broker has removed to rebuild them from their leaders.
pub fn repairs(topics: &TopicRegistry) -> u64 {
    topics.repairs.get()
}

impl TopicRegistry {
    pub fn new(changes: Arc<Changes>) -> Self {
        Self {
            maps: RwLock::default(),
            changes,
            remote_status: Arc::default(),
            repairs: Counter::default(),
        }
    }

    /// This broker's traffic and failure statistics for the remote store of tiered topics.
    pub fn remote_status(&self) -> &Arc<RemoteStatus> {
        &self.remote_status
    }

    pub fn by_name(&self, name: &str) -> Option<Arc<TopicHandle>> {
        self.read(|maps| maps.by_name.get(cut_name(name)).cloned())
    }

    /// Whether the topic is internal, or would be if it existed.
    pub fn is_internal(&self, name: &str) -> bool {
        is_internal(name) && self.by_name(name).is_none_or(|topic| topic.is_internal())
    }

    pub fn by_id(&self, topic_id: Uuid) -> Option<Arc<TopicHandle>> {
        self.read(|maps| maps.by_id.get(&topic_id).cloned())
    }

    pub fn all(&self) -> Vec<Arc<TopicHandle>> {
        self.read(|maps| maps.by_id.values().cloned().collect())
    }

    /// All topics, and the total traffic of deleted ones.
    pub fn all_and_gone(&self) -> (Vec<Arc<TopicHandle>>, Traffic) {
        self.read(|maps| (maps.by_id.values().cloned().collect(), maps.gone))
    }

    pub fn insert(&self, topic: Arc<TopicHandle>) {
        let mut maps = self.maps.write().unwrap_or_else(PoisonError::into_inner);
        maps.by_id.insert(topic.topic_id, Arc::clone(&topic));
        maps.by_name
            .insert(Arc::clone(&topic.name), Arc::clone(&topic));
        drop(maps);
        self.changes.note(topic.keys(0..topic.partition_count()));
    }

    /// Updates a partition's slot after its replica was opened, has failed or was removed.
    pub fn set_slot(&self, topic: &TopicHandle, index: i32, slot: Slot) {
        if matches!(slot, Slot::Elsewhere) && topic.slot(index).is_some_and(|it| it.is_damaged()) {
            self.repairs.add(1);
        }
        topic.set_slot(index, slot);
        self.changes.note(topic.keys(index..index + 1));
    }

    pub fn add_partitions(&self, topic: &TopicHandle, added: Vec<Slot>) {
        let before = topic.partition_count();
        topic.add_partitions(added);
        self.changes
            .note(topic.keys(before..topic.partition_count()));
    }

    pub fn remove(&self, topic_id: Uuid) -> Option<Arc<TopicHandle>> {
        let mut maps = self.maps.write().unwrap_or_else(PoisonError::into_inner);
        let topic = maps.by_id.remove(&topic_id)?;
        maps.by_name.remove(&topic.name);
        maps.gone += topic.traffic();
        drop(maps);
        self.changes.note(topic.keys(0..topic.partition_count()));
        Some(topic)
    }

    fn read<T>(&self, look: impl FnOnce(&Maps) -> T) -> T {
        look(&self.maps.read().unwrap_or_else(PoisonError::into_inner))
    }
}
