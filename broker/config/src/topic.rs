//! A topic's settings with types: its overrides over the broker's defaults (Kafka's `LogConfig`).

use std::cell::RefCell;

use thiserror::Error;

use super::definition::{ConfigValue, InvalidValue};
use super::settings::{BrokerLayers, ConfigMap};
use super::throttled_replicas::ThrottledReplicas;
use super::topic_table::{AGGREGATION, TopicDefinition, topic_definition};

/// The settings in force for one topic. Settings without effect are checked and kept as text only.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicConfig {
    /// The aggregation declaration, YAML; `None` for an ordinary topic.
    pub aggregation: Option<String>,
    /// Whether retention measures a record's age from its write time instead of its timestamp. For
    /// the side topics of jobs, this comes from the metadata.
    pub ages_by_write_time: bool,
    /// Whether a record also stays until the log has one with a timestamp `retention.ms` later.
    pub ages_by_newest_record: bool,
    /// Whether retention waits for the jobs that read the topic. This comes from the metadata.
    pub awaits_jobs: bool,
    pub cleanup_policy: CleanupPolicy,
    pub compression_type: CompressionType,
    pub compression_gzip_level: i32,
    pub compression_zstd_level: i32,
    /// How long a compacted topic keeps tombstones.
    pub delete_retention_ms: i64,
    /// Replicas that may catch up no faster than their brokers'
    /// `follower.replication.throttled.rate`.
    pub follower_throttled: ThrottledReplicas,
    pub flush: Flush,
    pub index_interval_bytes: i32,
    /// Replicas that, as leaders, send to lagging followers no faster than
    /// `leader.replication.throttled.rate`.
    pub leader_throttled: ThrottledReplicas,
    /// How long a record may stay uncompacted.
    pub max_compaction_lag_ms: i64,
    pub max_message_bytes: i32,
    pub message_timestamp_after_max_ms: i64,
    pub message_timestamp_before_max_ms: i64,
    pub message_timestamp_type: TimestampType,
    /// The part of the log that must be uncompacted before compaction begins.
    pub min_cleanable_dirty_ratio: f64,
    /// How long a record is safe from compaction.
    pub min_compaction_lag_ms: i64,
    pub min_insync_replicas: i32,
    /// For a mirror, the link that alone may write to it. It comes from the metadata, not a
    /// setting.
    pub mirror_link: Option<String>,
    /// -1 means no limit.
    pub retention_bytes: i64,
    /// -1 means no limit.
    pub retention_ms: i64,
    pub segment_bytes: i32,
    pub segment_index_bytes: i32,
    pub segment_jitter_ms: i64,
    pub segment_ms: i64,
    pub tiering: Tiering,
}

/// A topic's settings of tiered storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tiering {
    pub is_enabled: bool,
    pub is_copy_disabled: bool,
    pub deletes_on_disable: bool,
    /// Whether the store has a copy of the local log, if the topic is not tiered.
    pub is_backed_up: bool,
    /// -1 means no limit, and -2 means the same as `retention.bytes`.
    pub local_retention_bytes: i64,
    /// -1 means no limit, and -2 means the same as `retention.ms`.
    pub local_retention_ms: i64,
    /// How long an expired object stays in the store.
    pub delete_delay_ms: i64,
}

impl Tiering {
    /// Whether new records are copied to the store.
    pub fn uploads(&self) -> bool {
        self.is_enabled && !self.is_copy_disabled
    }
}

/// The value of `cleanup.policy`. As in Kafka 4.1, both flags may be false: nothing is then
/// removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanupPolicy {
    pub compact: bool,
    pub delete: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompressionType {
    /// Batches are kept as the producer compressed them.
    Producer,
    Uncompressed,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    CreateTime,
    LogAppendTime,
}

/// When an appended batch is synced to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flush {
    /// Before the append is acknowledged. This is the default, unlike in Kafka.
    BeforeAcknowledge,
    /// After this many records or milliseconds, whichever comes first: `flush.messages` or
    /// `flush.ms` was set. `i64::MAX` means never.
    Relaxed { messages: i64, ms: i64 },
}

/// The reason why a topic cannot have these settings. The Kafka error code is `INVALID_CONFIG`.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TopicConfigError {
    #[error("Unknown topic config name: {0}")]
    Unknown(String),
    #[error(transparent)]
    Invalid(#[from] InvalidValue),
    #[error(
        "conflict topic config setting min.compaction.lag.ms ({min_ms}) > max.compaction.lag.ms ({max_ms})"
    )]
    CompactionLags { min_ms: i64, max_ms: i64 },
}

impl CleanupPolicy {
    /// Reads a valid value of `cleanup.policy`.
    pub fn parse(text: &str) -> Self {
        let has = |wanted| text.split(',').any(|policy| policy.trim() == wanted);
        Self {
            compact: has("compact"),
            delete: has("delete"),
        }
    }
}

impl TopicConfig {
    /// The limit on the age of local segments; -1 if there is none.
    pub fn local_retention_ms(&self) -> i64 {
        self.local_limit(self.tiering.local_retention_ms, self.retention_ms)
    }

    /// The limit on the size of the local segments; -1 if there is none.
    pub fn local_retention_bytes(&self) -> i64 {
        self.local_limit(self.tiering.local_retention_bytes, self.retention_bytes)
    }

    fn local_limit(&self, local: i64, total: i64) -> i64 {
        match (local, total) {
            _ if !self.tiering.uploads() => total,
            (0.., 0..) => local.min(total),
            (0.., _) => local,
            _ => total,
        }
    }

    /// The settings of a topic with these overrides on a broker with these layers.
    pub fn resolve(
        overrides: &ConfigMap,
        layers: &BrokerLayers<'_>,
    ) -> Result<Self, TopicConfigError> {
        for (name, text) in overrides {
            topic_definition(name)
                .ok_or_else(|| TopicConfigError::Unknown(name.clone()))?
                .definition
                .parse(text)?;
        }
        let read = Reader {
            overrides,
            layers,
            skipped: None,
        };
        let config = Self::read(&read)?;
        let (min_ms, max_ms) = (config.min_compaction_lag_ms, config.max_compaction_lag_ms);
        if min_ms > max_ms {
            return Err(TopicConfigError::CompactionLags { min_ms, max_ms });
        }
        Ok(config)
    }

    /// Like [`Self::resolve`], for settings that another version of the program may have accepted.
    /// A setting that this version refuses is skipped, so that the next layer's value counts. The
    /// reasons are returned.
    ///
    /// # Panics
    /// If a default in the table is not valid, which is a bug.
    pub fn resolve_valid(
        overrides: &ConfigMap,
        layers: &BrokerLayers<'_>,
    ) -> (Self, Vec<TopicConfigError>) {
        let skipped = RefCell::default();
        let config = Self::read(&Reader {
            overrides,
            layers,
            skipped: Some(&skipped),
        });
        let config = config.unwrap_or_else(|error| panic!("a default does not parse: {error}"));
        let unknown = overrides
            .keys()
            .filter(|name| topic_definition(name).is_none())
            .map(|name| TopicConfigError::Unknown(name.clone()));
        let invalid = skipped.into_inner().into_iter();
        let refused = unknown.chain(invalid.map(TopicConfigError::Invalid));
        (config, refused.collect())
    }

    fn read(read: &Reader<'_>) -> Result<Self, InvalidValue> {
        let overrides = read.overrides;
        // Untrimmed: indentation means something in YAML.
        let aggregation = job_in(overrides);
        let tiering = read.tiering()?;
        let mut cleanup_policy = CleanupPolicy::parse(&read.text("cleanup.policy")?);
        // Disable compaction on a tiered topic, which can get it from a later change of the
        // broker's default policy. It would drop tombstones whose keys still have records in the
        // store.
        cleanup_policy.compact &= !tiering.is_enabled;
        Ok(Self {
            aggregation: aggregation.cloned(),
            ages_by_write_time: match read.text("retention.clock")?.as_str() {
                "auto" => aggregation.is_some(),
                clock => clock != "record",
            },
            ages_by_newest_record: read.text("retention.clock")? == "newest",
            awaits_jobs: false,
            cleanup_policy,
            compression_type: match read.text("compression.type")?.as_str() {
                "uncompressed" => CompressionType::Uncompressed,
                "gzip" => CompressionType::Gzip,
                "snappy" => CompressionType::Snappy,
                "lz4" => CompressionType::Lz4,
                "zstd" => CompressionType::Zstd,
                _ => CompressionType::Producer,
            },
            compression_gzip_level: read.int("compression.gzip.level")?,
            compression_zstd_level: read.int("compression.zstd.level")?,
            delete_retention_ms: read.long("delete.retention.ms")?,
            follower_throttled: read.replicas("follower.replication.throttled.replicas")?,
            flush: read.flush()?,
            index_interval_bytes: read.int("index.interval.bytes")?,
            leader_throttled: read.replicas("leader.replication.throttled.replicas")?,
            max_compaction_lag_ms: read.long("max.compaction.lag.ms")?,
            max_message_bytes: read.int("max.message.bytes")?,
            message_timestamp_after_max_ms: read.long("message.timestamp.after.max.ms")?,
            message_timestamp_before_max_ms: read.long("message.timestamp.before.max.ms")?,
            message_timestamp_type: match read.text("message.timestamp.type")?.as_str() {
                "LogAppendTime" => TimestampType::LogAppendTime,
                _ => TimestampType::CreateTime,
            },
            min_cleanable_dirty_ratio: read.double("min.cleanable.dirty.ratio")?,
            min_compaction_lag_ms: read.long("min.compaction.lag.ms")?,
            min_insync_replicas: read.int("min.insync.replicas")?,
            mirror_link: None,
            retention_bytes: read.long("retention.bytes")?,
            retention_ms: read.long("retention.ms")?,
            segment_bytes: read.int("segment.bytes")?,
            segment_index_bytes: read.int("segment.index.bytes")?,
            segment_jitter_ms: read.long("segment.jitter.ms")?,
            segment_ms: read.long("segment.ms")?,
            tiering,
        })
    }
}

/// The value of a topic setting that the topic does not override: the broker's value, converted to
/// the topic setting's unit, or the default.
pub fn inherited_value(
    topic: &TopicDefinition,
    layers: &BrokerLayers<'_>,
) -> Result<ConfigValue, InvalidValue> {
    match layers.said(synonyms(topic)).first() {
        Some((name, text, _)) => convert(topic, name, text),
        None => default_value(topic),
    }
}

/// Whether share groups may write dead letters to a topic with these overrides.
pub fn takes_dead_letters(overrides: &ConfigMap) -> bool {
    is_true(overrides, "errors.deadletterqueue.group.enable")
}

/// Whether the overrides of a topic set a boolean to true.
pub fn is_true(overrides: &ConfigMap, name: &str) -> bool {
    let text = overrides.get(name);
    text.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}

/// The declaration of a topic's job.
pub fn job_in(overrides: &ConfigMap) -> Option<&String> {
    let text = overrides.get(AGGREGATION);
    text.filter(|text| !text.trim().is_empty())
}

fn synonyms(topic: &TopicDefinition) -> impl Iterator<Item = &'static str> + Clone {
    topic.synonyms.iter().map(|synonym| synonym.name)
}

fn default_value(topic: &TopicDefinition) -> Result<ConfigValue, InvalidValue> {
    let default = topic.definition.default.unwrap_or_default();
    topic.definition.parse(default)
}

/// Converts the value of the broker setting `name` to the topic setting's unit.
fn convert(topic: &TopicDefinition, name: &str, text: &str) -> Result<ConfigValue, InvalidValue> {
    let factor = topic
        .synonyms
        .iter()
        .find(|synonym| synonym.name == name)
        .map_or(1, |synonym| synonym.factor);
    if factor == 1 {
        return topic.definition.parse(text);
    }
    // A negative number of hours is "no limit", not minus so many hours.
    let value = match text.trim().parse::<i64>() {
        Ok(value) if value < 0 => -1,
        Ok(value) => value.saturating_mul(factor),
        Err(_) => return Err(topic.definition.invalid(text, "Not a number of type LONG")),
    };
    topic.definition.parse(&value.to_string())
}

struct Reader<'a> {
    overrides: &'a ConfigMap,
    layers: &'a BrokerLayers<'a>,
    /// Collects invalid settings, which are then skipped. If `None`, the first one is an error.
    skipped: Option<&'a RefCell<Vec<InvalidValue>>>,
}

impl Reader<'_> {
    fn value(&self, name: &str) -> Result<ConfigValue, InvalidValue> {
        let topic = topic_definition(name)
            .unwrap_or_else(|| panic!("{name} is not in the table of topic settings"));
        let own = self.overrides.get(name);
        let own = own.map(|text| topic.definition.parse(text));
        let Some(skipped) = self.skipped else {
            return own.unwrap_or_else(|| inherited_value(topic, self.layers));
        };
        let inherited = self.layers.said(synonyms(topic)).into_iter();
        let inherited = inherited.map(|(name, text, _)| convert(topic, name, text));
        for value in own.into_iter().chain(inherited) {
            match value {
                Ok(value) => return Ok(value),
                Err(error) => skipped.borrow_mut().push(error),
            }
        }
        default_value(topic)
    }

    fn typed<T>(
        &self,
        name: &str,
        read: impl FnOnce(&ConfigValue) -> Option<T>,
    ) -> Result<T, InvalidValue> {
        let value = self.value(name)?;
        Ok(read(&value).unwrap_or_else(|| panic!("{name} is read as another type than it has")))
    }

    fn long(&self, name: &str) -> Result<i64, InvalidValue> {
        self.typed(name, ConfigValue::as_integer)
    }

    fn int(&self, name: &str) -> Result<i32, InvalidValue> {
        self.typed(name, |value| value.as_integer()?.try_into().ok())
    }

    fn double(&self, name: &str) -> Result<f64, InvalidValue> {
        self.typed(name, |value| match value {
            ConfigValue::Double(value) => Some(*value),
            _ => None,
        })
    }

    fn text(&self, name: &str) -> Result<String, InvalidValue> {
        self.value(name).map(|value| value.to_string())
    }

    fn replicas(&self, name: &str) -> Result<ThrottledReplicas, InvalidValue> {
        self.typed(name, |value| value.as_list().map(ThrottledReplicas::parse))
    }

    fn tiering(&self) -> Result<Tiering, InvalidValue> {
        let flag = |name| self.typed(name, ConfigValue::as_bool);
        Ok(Tiering {
            is_enabled: flag("remote.storage.enable")?,
            is_copy_disabled: flag("remote.log.copy.disable")?,
            deletes_on_disable: flag("remote.log.delete.on.disable")?,
            is_backed_up: flag("streamgauge.remote.backup")?,
            local_retention_bytes: self.long("local.retention.bytes")?,
            local_retention_ms: self.long("local.retention.ms")?,
            delete_delay_ms: self.long("file.delete.delay.ms")?,
        })
    }

    fn flush(&self) -> Result<Flush, InvalidValue> {
        let messages = self.long("flush.messages")?;
        let ms = self.long("flush.ms")?;
        // By default neither limit is set. Kafka then leaves durability to replication and the page
        // cache, but this broker syncs before it acknowledges.
        let is_default = messages == i64::MAX && ms == i64::MAX;
        Ok(if is_default || messages == 1 || ms == 0 {
            Flush::BeforeAcknowledge
        } else {
            Flush::Relaxed { messages, ms }
        })
    }
}
