//! The table of topic settings: all of Apache Kafka 4.1's (`TopicConfig`, `LogConfig`) and ours.

use super::definition::{ConfigType, Definition, Validator};

/// A topic setting and where its default comes from.
#[derive(Debug)]
pub struct TopicDefinition {
    pub definition: Definition,
    /// Broker settings that give the default; the first that is set counts (Kafka's
    /// `ServerTopicConfigSynonyms`).
    pub synonyms: &'static [Synonym],
}

/// A broker setting, and the factor that converts its unit to the topic setting's unit.
#[derive(Debug)]
pub struct Synonym {
    pub name: &'static str,
    pub factor: i64,
}

const fn same(name: &'static str) -> Synonym {
    Synonym { name, factor: 1 }
}

const fn minutes(name: &'static str) -> Synonym {
    Synonym {
        name,
        factor: 60_000,
    }
}

const fn hours(name: &'static str) -> Synonym {
    Synonym {
        name,
        factor: 3_600_000,
    }
}

const fn topic(definition: Definition, synonyms: &'static [Synonym]) -> TopicDefinition {
    TopicDefinition {
        definition,
        synonyms,
    }
}

/// The topic setting that carries a derived topic's declaration.
pub const AGGREGATION: &str = "aggregation";
pub const AGGREGATION_ADOPTED: &str = "aggregation.adopted";
pub const AGGREGATION_DETACH: &str = "aggregation.detach";
pub const AGGREGATION_PAUSED: &str = "aggregation.paused";
pub const AGGREGATION_PAUSED_REASON: &str = "aggregation.paused.reason";
pub const AGGREGATION_RESET: &str = "aggregation.reset";
pub const AGGREGATION_RESUME_BLOCKED: &str = "aggregation.resume.blocked";
pub const AGGREGATION_ROW_IDS: &str = "aggregation.row.ids";

/// Whether a topic setting belongs to the topic's job.
pub fn is_job_setting(name: &str) -> bool {
    name.split('.').next() == Some(AGGREGATION)
}

/// The topic setting that selects the clock by which retention measures a record's age.
pub const RETENTION_CLOCK: &str = "retention.clock";

const LONG_MAX: &str = "9223372036854775807";

use ConfigType::{Boolean, Double, Int, List, Long, String};
use Validator::{Any, AtLeast, Between, BetweenOr, EachOneOf, OneOf, Only, ThrottledReplicas};

/// All topic settings, sorted by name.
#[rustfmt::skip]
pub static TOPIC_DEFINITIONS: &[TopicDefinition] = &[
    topic(Definition::new(AGGREGATION, String, Some(""), Any,
        "The YAML declaration of the job whose results this topic holds. Empty for an ordinary \
         topic."), &[]),
    topic(Definition::new(AGGREGATION_ADOPTED, Boolean, Some("false"), Any,
        "Whether the job shares this topic with other producers' records. A topic that has \
         records gets a job only with this. It then keeps its cleanup policy, and is not deleted \
         with the job."), &[]),
    topic(Definition::new(AGGREGATION_DETACH, Boolean, Some("false"), Any,
        "Setting this to true deletes the job and its state, and keeps the topic with its \
         records. The value is not stored."), &[]),
    topic(Definition::new(AGGREGATION_PAUSED, Boolean, Some("false"), Any,
        "Whether the job that writes this topic is paused. A paused job keeps its state and its \
         source offsets."), &[]),
    topic(Definition::new(AGGREGATION_PAUSED_REASON, String, Some(""), Any,
        "Why the job is paused. A broker sets this when it pauses a job that may have crashed \
         it."), &[]),
    topic(Definition::new(AGGREGATION_RESET, String, Some(""), Any,
        "Setting this makes the job recompute its results from earliest, latest, a time, an \
         offset, or per-partition offsets such as 0:1200,1:900. With `replace` before that, a job \
         that writes single rows deletes its earlier ones. The value is not stored."), &[]),
    topic(Definition::new(AGGREGATION_RESUME_BLOCKED, String, Some(""), Any,
        "Why resuming a restored job would change or repeat its results. The job stays paused \
         until it is reset, or this setting is deleted."), &[]),
    topic(Definition::new(AGGREGATION_ROW_IDS, Boolean, Some("false"), Any,
        "Whether the job writes single rows that late records revise, with row_time and row_id in \
         their keys. The broker sets this."), &[]),
    topic(Definition::new("cleanup.policy", List, Some("delete"), EachOneOf(&["compact", "delete"]),
        "The cleanup policy: \"delete\" removes whole segments by age or size, and \"compact\" \
         retains the latest record of each key. The two can be combined."),
        &[same("log.cleanup.policy")]),
    topic(Definition::new("compression.gzip.level", Int, Some("-1"), BetweenOr(1, 9, -1),
        "The compression level if compression.type is gzip; -1 selects the codec's default."), &[same("compression.gzip.level")]),
    topic(Definition::new("compression.lz4.level", Int, Some("9"), Between(1, 17),
        "The compression level if compression.type is lz4.").without_effect(), &[same("compression.lz4.level")]),
    topic(Definition::new("compression.type", String, Some("producer"), OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        "The compression codec of stored batches; \"producer\" retains the codec that the \
         producer used."), &[same("compression.type")]),
    topic(Definition::new("compression.zstd.level", Int, Some("3"), Between(-131_072, 22),
        "The compression level if compression.type is zstd."), &[same("compression.zstd.level")]),
    topic(Definition::new("delete.retention.ms", Long, Some("86400000"), AtLeast(0),
        "How long a compacted topic retains tombstones, so that a consumer that reads from the \
         beginning has time to see them."), &[same("log.cleaner.delete.retention.ms")]),
    topic(Definition::new("errors.deadletterqueue.group.enable", Boolean, Some("false"), Any,
        "Whether share groups can write undeliverable records to this topic."), &[]),
    topic(Definition::new("file.delete.delay.ms", Long, Some("60000"), AtLeast(0),
        "With tiered storage, the delay before expired objects are removed from the store."), &[same("log.segment.delete.delay.ms")]),
    topic(Definition::new("flush.messages", Long, Some(LONG_MAX), AtLeast(1),
        "If set, syncs to disk can be deferred until this many records are unsynced. This is \
         faster, but a power failure can lose acknowledged records. By default, writes with \
         acks=all are synced before they are acknowledged."),
        &[same("log.flush.interval.messages")]),
    topic(Definition::new("flush.ms", Long, Some(LONG_MAX), AtLeast(0),
        "If set, syncs to disk can be deferred for this many milliseconds. This is faster, but a \
         power failure can lose acknowledged records. By default, writes with acks=all are synced \
         before they are acknowledged."),
        &[same("log.flush.interval.ms"), same("log.flush.scheduler.interval.ms")]),
    topic(Definition::new("follower.replication.throttled.replicas", List, Some(""), ThrottledReplicas,
        "The replicas whose catch-up traffic is throttled on the follower side, as \
         partition:broker pairs, or * for all."), &[]),
    topic(Definition::new("index.interval.bytes", Int, Some("4096"), AtLeast(0),
        "The approximate number of log bytes between two entries of the offset index."), &[same("log.index.interval.bytes")]),
    topic(Definition::new("leader.replication.throttled.replicas", List, Some(""), ThrottledReplicas,
        "The replicas whose catch-up traffic is throttled on the leader side, as partition:broker \
         pairs, or * for all."), &[]),
    topic(Definition::new("local.retention.bytes", Long, Some("-2"), AtLeast(-2),
        "With tiered storage, the number of bytes of a partition retained on local disk; -2 uses \
         retention.bytes."), &[same("log.local.retention.bytes")]),
    topic(Definition::new("local.retention.ms", Long, Some("-2"), AtLeast(-2),
        "With tiered storage, how long a segment is retained on local disk; -2 uses retention.ms."), &[same("log.local.retention.ms")]),
    topic(Definition::new("max.compaction.lag.ms", Long, Some(LONG_MAX), AtLeast(1),
        "The maximum time for which a record remains uncompacted."), &[same("log.cleaner.max.compaction.lag.ms")]),
    topic(Definition::new("max.decompressed.message.bytes", Int, Some("2147483639"), AtLeast(1),
        "The maximum size of a decompressed record. A decompressed batch is limited to 128 times \
         max.message.bytes instead.").without_effect(), &[]),
    topic(Definition::new("max.message.bytes", Int, Some("1048588"), AtLeast(0),
        "The maximum size of a record batch, as sent by the producer."), &[same("message.max.bytes")]),
    topic(Definition::new("message.timestamp.after.max.ms", Long, Some("3600000"), AtLeast(0),
        "How far a record's timestamp can be ahead of the broker's clock. This also limits how \
         far one record can advance a job's watermark."),
        &[same("log.message.timestamp.after.max.ms")]),
    topic(Definition::new("message.timestamp.before.max.ms", Long, Some(LONG_MAX), AtLeast(0),
        "How far a record's timestamp can be behind the broker's clock."), &[same("log.message.timestamp.before.max.ms")]),
    topic(Definition::new("message.timestamp.type", String, Some("CreateTime"), OneOf(&["CreateTime", "LogAppendTime"]),
        "Whether record timestamps are set by the producer (CreateTime) or by the broker when it \
         appends them (LogAppendTime)."), &[same("log.message.timestamp.type")]),
    topic(Definition::new("min.cleanable.dirty.ratio", Double, Some("0.5"), Between(0, 1),
        "The uncompacted fraction of a log at which compaction starts."), &[same("log.cleaner.min.cleanable.ratio")]),
    topic(Definition::new("min.compaction.lag.ms", Long, Some("0"), AtLeast(0),
        "The minimum time for which a record remains uncompacted."), &[same("log.cleaner.min.compaction.lag.ms")]),
    topic(Definition::new("min.insync.replicas", Int, Some("1"), AtLeast(1),
        "The minimum number of in-sync replicas for a write with acks=all to be accepted. A \
         majority of the replicas is always required."), &[same("min.insync.replicas")]),
    topic(Definition::new("preallocate", Boolean, Some("false"), Any,
        "Whether the file of a new segment is preallocated at its full size.").without_effect(), &[same("log.preallocate")]),
    topic(Definition::new("remote.copy.lag.bytes", Long, Some("-1"), AtLeast(-1),
        "With tiered storage, the bytes of newer records after which a segment is copied.").without_effect(), &[]),
    topic(Definition::new("remote.copy.lag.ms", Long, Some("0"), AtLeast(-1),
        "With tiered storage, the time after which a segment is copied.").without_effect(), &[]),
    topic(Definition::new("remote.log.copy.disable", Boolean, Some("false"), Any,
        "Whether a tiered topic uploads no more records. Those in the store stay readable until \
         they expire."), &[]),
    topic(Definition::new("remote.log.delete.on.disable", Boolean, Some("false"), Any,
        "Must be true to set remote.storage.enable back to false, which deletes the records that \
         are only in the store."), &[]),
    topic(Definition::new("remote.storage.enable", Boolean, Some("false"), Any,
        "Whether the topic's older records move to the remote store. A compacted topic cannot be \
         tiered."), &[]),
    topic(Definition::new("retention.bytes", Long, Some("-1"), Any,
        "The size of a partition above which its oldest segments are deleted; -1 means no limit."), &[same("log.retention.bytes")]),
    topic(Definition::new(RETENTION_CLOCK, String, Some("auto"), OneOf(&["auto", "record", "write", "newest"]),
        "The time from which retention.ms, segment.ms and the compaction lags count: \"record\" \
         is a record's timestamp, as in Kafka, and \"write\" the time at which it was written. \
         \"newest\" is \"write\", but also keeps a record until its partition has one whose \
         timestamp is later by retention.ms. \
         \"auto\" means \"write\" for the topics that jobs write, and \"record\" for others."), &[]),
    topic(Definition::new("retention.ms", Long, Some("604800000"), AtLeast(-1),
        "The retention time: a segment is deleted once its newest record is older than this; -1 \
         means no limit."),
        &[same("log.retention.ms"), minutes("log.retention.minutes"), hours("log.retention.hours")]),
    topic(Definition::new("segment.bytes", Int, Some("1073741824"), AtLeast(1_048_576),
        "The size at which a new segment is rolled, at most a sixteenth of the disk. Retention and \
         compaction operate on whole segments."), &[same("log.segment.bytes")]),
    topic(Definition::new("segment.index.bytes", Int, Some("10485760"), AtLeast(4),
        "The maximum size of a segment's offset index. A new segment is rolled when the index is \
         full."), &[same("log.index.size.max.bytes")]),
    topic(Definition::new("segment.jitter.ms", Long, Some("0"), AtLeast(0),
        "The maximum random jitter subtracted from segment.ms, so that segments do not all roll \
         at the same time."),
        &[same("log.roll.jitter.ms"), hours("log.roll.jitter.hours")]),
    topic(Definition::new("segment.ms", Long, Some("604800000"), AtLeast(1),
        "The age at which a new segment is rolled even if the active segment is not full."), &[same("log.roll.ms"), hours("log.roll.hours")]),
    topic(Definition::new("streamgauge.remote.backup", Boolean, Some("false"), Any,
        "Whether the remote store has a copy of the topic, from which a lost cluster can be \
         restored. The topic may be compacted. A tiered topic needs no such copy. A job is saved \
         with its sources, unless it sets this to false."), &[same("streamgauge.remote.backup")]),
    topic(Definition::new("unclean.leader.election.enable", Boolean, Some("false"), Only("false",
        "A leader needs a majority of the replicas; unclean election is not supported"),
        "Whether a replica that lacks acknowledged records can be elected leader. This is not \
         supported, so only false is accepted."), &[same("unclean.leader.election.enable")]),
];

/// The definition of a topic setting.
pub fn topic_definition(name: &str) -> Option<&'static TopicDefinition> {
    TOPIC_DEFINITIONS
        .binary_search_by(|candidate| candidate.definition.name.cmp(name))
        .ok()
        .and_then(|index| TOPIC_DEFINITIONS.get(index))
}
