//! The table of broker settings. Where Kafka has a setting, its name, type, bounds and default are
//! used; if we chose another default, the setting's documentation says so. Our own settings are
//! under `streamgauge.`.

use super::definition::{ConfigType, Definition, Validator};

use ConfigType::{Boolean, Double, Int, List, Long, Password, Short, String};
use Validator::{Any, AtLeast, Between, BetweenOr, EachOneOf, NotEmpty, OneOf, Only};

const fn setting(
    name: &'static str,
    config_type: ConfigType,
    default: &'static str,
    validator: Validator,
    documentation: &'static str,
) -> Definition {
    Definition::new(name, config_type, Some(default), validator, documentation)
}

const fn unset(
    name: &'static str,
    config_type: ConfigType,
    validator: Validator,
    documentation: &'static str,
) -> Definition {
    Definition::new(name, config_type, None, validator, documentation)
}

const LONG_MAX: &str = "9223372036854775807";
const DOUBLE_MAX: &str = "1.7976931348623157E308";
const INT_MAX: &str = "2147483647";
const STORE_TYPES: Validator = OneOf(&["PEM", "PKCS12", "JKS", "pkcs12", "jks"]);

/// Bytes a second; see `replication::throttle`.
pub const LEADER_THROTTLED_RATE: &str = "leader.replication.throttled.rate";
/// Bytes a second, like [`LEADER_THROTTLED_RATE`].
pub const FOLLOWER_THROTTLED_RATE: &str = "follower.replication.throttled.rate";

/// The brokers that get no new replicas; see `controller::cordon`.
pub const CORDONED_BROKERS: &str = "streamgauge.cordoned.brokers";
/// This and the next setting hold the state of `broker remove` and `broker rebalance`. Brokers do
/// not read them.
pub const REASSIGNMENT_OWNER: &str = "streamgauge.reassignment.owner";
pub const REASSIGNMENT_STATE: &str = "streamgauge.reassignment.state";

/// The limit on job state. It is dynamic, so it can be raised while jobs are paused at the limit.
pub const AGGREGATION_STATE_BYTES_MAX: &str = "streamgauge.aggregation.state.max.bytes";
pub const AGGREGATION_DISK_BYTES_MAX: &str = "streamgauge.aggregation.disk.max.bytes";
pub const AGGREGATION_MEMORY_BYTES_MAX: &str = "streamgauge.aggregation.memory.max.bytes";
pub const ALL_AGGREGATIONS_PAUSED: &str = "streamgauge.aggregation.paused";

pub const CONNECTION_OVERRIDES: &str = "max.connections.per.ip.overrides";

/// See `cluster::auto_upgrade` in the crate of the cluster.
pub const AUTO_UPGRADE_DELAY: &str = "streamgauge.auto.upgrade.delay.ms";

/// Bytes a second; see `shard::backlogs`.
pub const CATCH_UP_RATE_MIN: &str = "streamgauge.catch.up.min.rate";

/// The minimum free disk space; see `space` in the replica crate.
pub const DISK_FREE_BYTES_MIN: &str = "streamgauge.disk.free.min.bytes";

/// All broker settings, sorted by name.
#[rustfmt::skip]
pub static BROKER_DEFINITIONS: &[Definition] = &[
    setting("add.partitions.to.txn.retry.backoff.max.ms", Int, "100", AtLeast(0),
        "The maximum time for which the broker retries adding a partition to a transaction while \
         the coordinator is still completing the producer's previous transaction."),
    setting("add.partitions.to.txn.retry.backoff.ms", Int, "20", AtLeast(1),
        "The delay between retries of adding a partition to a transaction."),
    unset("advertised.listeners", List, Any,
        "The address that clients of each listener use to reach this broker, as NAME://host:port. \
         Defaults to the listener's own address, with the machine's host name if it binds all \
         interfaces."),
    unset("alert.receivers.file", String, NotEmpty,
        "The YAML file that defines the receivers of alert notifications. It must be the same on \
         all brokers, and is reloaded when it changes."),
    setting("allow.everyone.if.no.acl.found", Boolean, "false", Any,
        "Whether all users may access a resource that has no matching ACL."),
    setting("authorizer.class.name", String, "", OneOf(&["", "StandardAuthorizer", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"]),
        "Set to StandardAuthorizer on all brokers to enforce ACLs."),
    setting("auto.create.topics.enable", Boolean, "true", Any,
        "Whether a topic is created automatically when a client requests it and it does not \
         exist."),
    setting("auto.leader.rebalance.enable", Boolean, "true", Any,
        "Whether leadership moves back to the preferred replica of a partition once that replica \
         is in sync."),
    unset("broker.rack", String, Any,
        "The rack or availability zone of this broker."),
    unset("cluster.id", String, NotEmpty,
        "The id of the cluster. By default, an id is generated when the data directory is \
         initialized."),
    setting("compression.gzip.level", Int, "-1", BetweenOr(1, 9, -1),
        "Default of the topic setting compression.gzip.level."),
    setting("compression.lz4.level", Int, "9", Between(1, 17),
        "Default of the topic setting compression.lz4.level."),
    setting("compression.type", String, "producer", OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        "Default of the topic setting compression.type."),
    setting("compression.zstd.level", Int, "3", Between(-131_072, 22),
        "Default of the topic setting compression.zstd.level."),
    setting("connection.failed.authentication.delay.ms", Int, "100", AtLeast(0),
        "How long the response to a failed authentication is delayed."),
    setting("connections.max.idle.ms", Long, "600000", AtLeast(1),
        "The time after which an idle connection is closed."),
    setting("connections.max.reauth.ms", Long, "0", AtLeast(0),
        "The time after which a SASL client must re-authenticate; 0 means never. A session also \
         ends when its token expires."),
    unset("controller.quorum.voters", List, NotEmpty,
        "The initial voters of the metadata quorum, as id@host:port. The list must be the same on \
         all brokers, and its addresses carry the inter-broker traffic. If unset, the broker \
         forms a single-node cluster."),
    setting("controller.quota.window.num", Int, "11", AtLeast(1),
        "The number of samples over which the controller_mutation_rate quota is measured."),
    setting("controller.quota.window.size.seconds", Int, "1", AtLeast(1),
        "The duration of each sample of the controller_mutation_rate quota."),
    setting("default.replication.factor", Int, "3", AtLeast(1),
        "The replication factor of topics that are created without one. Unless this is set, a \
         cluster of fewer than three brokers uses its number of voters."),
    setting("delete.topic.enable", Boolean, "true", Any, "Whether topics can be deleted."),
    setting("errors.deadletterqueue.auto.create.topics.enable", Boolean, "false", Any,
        "Whether the dead-letter topic of a share group is created if it does not exist."),
    setting("errors.deadletterqueue.topic.name.prefix", String, "dlq.", Any,
        "The prefix that the name of a dead-letter topic must have. If empty, any name is \
         allowed."),
    setting("fetch.max.bytes", Int, "57671680", AtLeast(1_024),
        "The maximum size of a fetch response. The first batch is returned even if it is larger."),
    setting(FOLLOWER_THROTTLED_RATE, Long, LONG_MAX, AtLeast(0),
        "The maximum rate, in bytes per second, at which this broker receives data for lagging \
         replicas listed in follower.replication.throttled.replicas. Can be set only at run time."),
    setting("group.consumer.assignors", List, "uniform,range", Any,
        "The assignors for groups of the consumer protocol. The first is the default. Custom \
         assignors are skipped with a warning."),
    setting("group.consumer.heartbeat.interval.ms", Int, "5000", AtLeast(1),
        "The interval at which members of the consumer protocol send heartbeats."),
    setting("group.consumer.max.heartbeat.interval.ms", Int, "15000", AtLeast(1),
        "The maximum of the group config consumer.heartbeat.interval.ms."),
    setting("group.consumer.max.session.timeout.ms", Int, "60000", AtLeast(1),
        "The maximum of the group config consumer.session.timeout.ms."),
    setting("group.consumer.max.size", Int, INT_MAX, AtLeast(1),
        "The maximum number of members in a group of the consumer protocol."),
    setting("group.consumer.migration.policy", String, "bidirectional", OneOf(&["bidirectional", "upgrade", "downgrade", "disabled", "BIDIRECTIONAL", "UPGRADE", "DOWNGRADE", "DISABLED"]),
        "Whether a group with members can be upgraded from the classic to the consumer protocol, \
         and downgraded again."),
    setting("group.consumer.min.heartbeat.interval.ms", Int, "5000", AtLeast(1),
        "The minimum of the group config consumer.heartbeat.interval.ms."),
    setting("group.consumer.min.session.timeout.ms", Int, "45000", AtLeast(1),
        "The minimum of the group config consumer.session.timeout.ms."),
    setting("group.consumer.regex.refresh.interval.ms", Int, "600000", AtLeast(1),
        "The interval at which subscription patterns are matched again, so that they follow \
         changes of ACLs. New topics are matched at the next heartbeat."),
    setting("group.consumer.session.timeout.ms", Int, "45000", AtLeast(1),
        "The time without a heartbeat after which a member of the consumer protocol is removed."),
    setting("group.coordinator.rebalance.protocols", List, "classic,consumer,share", Any,
        "Not needed: these protocols are always enabled. Kafka's \
         default has streams in the place of share.").without_effect(),
    setting("group.initial.rebalance.delay.ms", Int, "3000", AtLeast(0),
        "How long a new consumer group waits for more members before its first rebalance. \
         `streamgauge demo` sets it to 0."),
    setting("group.max.session.timeout.ms", Int, "1800000", AtLeast(1),
        "The maximum session timeout that a group member can request."),
    setting("group.max.size", Int, INT_MAX, AtLeast(1),
        "The maximum number of members in a group of the classic protocol."),
    setting("group.min.session.timeout.ms", Int, "6000", AtLeast(1),
        "The minimum session timeout that a group member can request."),
    setting("group.share.assignment.interval.ms", Int, "1000", AtLeast(0),
        "Default of the group config share.assignment.interval.ms."),
    setting("group.share.delivery.count.limit", Int, "5", Between(2, 10),
        "Default of the group config share.delivery.count.limit."),
    setting("group.share.heartbeat.interval.ms", Int, "5000", AtLeast(1),
        "Default of the group config share.heartbeat.interval.ms."),
    setting("group.share.max.assignment.interval.ms", Int, "15000", AtLeast(0),
        "The maximum of the group config share.assignment.interval.ms."),
    setting("group.share.max.delivery.count.limit", Int, "10", Between(5, 25),
        "The maximum of the group config share.delivery.count.limit."),
    setting("group.share.max.heartbeat.interval.ms", Int, "15000", AtLeast(1),
        "The maximum of the group config share.heartbeat.interval.ms."),
    setting("group.share.max.partition.max.record.locks", Int, "4000", Between(2_000, 10_000),
        "The maximum of the group config share.partition.max.record.locks."),
    setting("group.share.max.record.lock.duration.ms", Int, "60000", Between(30_000, 3_600_000),
        "The maximum of the group config share.record.lock.duration.ms."),
    setting("group.share.max.session.timeout.ms", Int, "60000", AtLeast(1),
        "The maximum of the group config share.session.timeout.ms."),
    setting("group.share.max.share.sessions", Int, "2000", AtLeast(1),
        "The maximum number of share sessions on this broker."),
    setting("group.share.max.size", Int, "200", Between(1, 1_000),
        "The maximum number of members in a share group."),
    setting("group.share.min.assignment.interval.ms", Int, "0", AtLeast(0),
        "The minimum of the group config share.assignment.interval.ms."),
    setting("group.share.min.delivery.count.limit", Int, "2", Between(2, 5),
        "The minimum of the group config share.delivery.count.limit."),
    setting("group.share.min.heartbeat.interval.ms", Int, "5000", AtLeast(1),
        "The minimum of the group config share.heartbeat.interval.ms."),
    setting("group.share.min.partition.max.record.locks", Int, "100", Between(100, 2_000),
        "The minimum of the group config share.partition.max.record.locks."),
    setting("group.share.min.record.lock.duration.ms", Int, "15000", Between(1_000, 30_000),
        "The minimum of the group config share.record.lock.duration.ms."),
    setting("group.share.min.session.timeout.ms", Int, "45000", AtLeast(1),
        "The minimum of the group config share.session.timeout.ms."),
    setting("group.share.partition.max.record.locks", Int, "2000", Between(100, 10_000),
        "Default of the group config share.partition.max.record.locks."),
    setting("group.share.record.lock.duration.ms", Int, "30000", Between(1_000, 3_600_000),
        "Default of the group config share.record.lock.duration.ms."),
    setting("group.share.session.timeout.ms", Int, "45000", AtLeast(1),
        "Default of the group config share.session.timeout.ms."),
    setting("http.allowed.hosts", List, "", Any,
        "Host names under which the HTTP port can be reached, in addition to IP addresses, \
         localhost, the machine's host name and the hosts of advertised.listeners. Other names are \
         rejected to prevent DNS rebinding attacks, except in posts of telemetry and alerts."),
    setting("http.listeners", List, "127.0.0.1:9644", Any,
        "The addresses of the web UI, the HTTP API and /metrics, as host:port or \
         https://host:port. An empty list disables HTTP. If the default port is in use, the \
         broker picks a free one."),
    unset("http.login.required", Boolean, Any,
        "Whether the HTTP port requires authentication. By default, it does if all Kafka \
         listeners require authentication, or if any of them does and the HTTP port or a gRPC \
         listener is reachable beyond loopback."),
    unset("http.viewers", String, Any,
        "Users with read-only access to everything in the web UI and the HTTP API, as \
         User:NAME;User:NAME."),
    setting("leader.imbalance.check.interval.seconds", Long, "300", AtLeast(1),
        "The interval between checks for partitions whose leadership can move back to the \
         preferred replica."),
    setting(LEADER_THROTTLED_RATE, Long, LONG_MAX, AtLeast(0),
        "The maximum rate, in bytes per second, at which this broker sends data to lagging \
         replicas of the partitions for which leader.replication.throttled.replicas lists it. Can \
         be set only at run time."),
    setting("listener.security.protocol.map", List,
        "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT", Any,
        "The security protocol of each listener name, as NAME:PROTOCOL."),
    setting("listeners", List, "PLAINTEXT://127.0.0.1:9092", NotEmpty,
        "The addresses on which the broker accepts Kafka clients, as NAME://host:port. An empty \
         host binds all interfaces, which is Kafka's default."),
    setting("log.cleaner.backoff.ms", Long, "15000", AtLeast(0),
        "The interval between checks for logs to compact."),
    setting("log.cleaner.dedupe.buffer.size", Long, "134217728", AtLeast(1_048_576),
        "The size in bytes of the deduplication buffer, which holds the keys of the logs being \
         compacted. All cleaner threads share it."),
    setting("log.cleaner.delete.retention.ms", Long, "86400000", AtLeast(0), "Default of the topic setting delete.retention.ms."),
    setting("log.cleaner.enable", Boolean, "true", Any,
        "Whether the log cleaner runs. Without it, no topic is compacted on this broker."),
    setting("log.cleaner.io.buffer.load.factor", Double, "0.9", Between(0, 1),
        "The maximum load factor of the deduplication buffer. A higher value fits more keys but \
         makes lookups slower."),
    setting("log.cleaner.io.buffer.size", Int, "524288", AtLeast(0),
        "The size of the log cleaner's I/O buffers. The cleaner always reads about 1 MiB at a \
         time.").without_effect(),
    setting("log.cleaner.io.max.bytes.per.second", Double, DOUBLE_MAX, Any,
        "The maximum combined read and write rate of all cleaner threads, in bytes per second."),
    setting("log.cleaner.max.compaction.lag.ms", Long, LONG_MAX, AtLeast(1), "Default of the topic setting max.compaction.lag.ms."),
    setting("log.cleaner.min.cleanable.ratio", Double, "0.5", Between(0, 1), "Default of the topic setting min.cleanable.dirty.ratio."),
    setting("log.cleaner.min.compaction.lag.ms", Long, "0", AtLeast(0), "Default of the topic setting min.compaction.lag.ms."),
    setting("log.cleaner.threads", Int, "1", Between(0, 64),
        "The number of log cleaner threads."),
    setting("log.cleanup.policy", List, "delete", EachOneOf(&["compact", "delete"]), "Default of the topic setting cleanup.policy."),
    setting("log.dirs", List, "./data", NotEmpty,
        "The data directory. Only one directory is supported."),
    setting("log.flush.interval.messages", Long, LONG_MAX, AtLeast(1), "Default of the topic setting flush.messages."),
    unset("log.flush.interval.ms", Long, AtLeast(0), "Default of the topic setting flush.ms."),
    setting("log.flush.scheduler.interval.ms", Long, LONG_MAX, AtLeast(1), "Default of log.flush.interval.ms."),
    setting("log.index.interval.bytes", Int, "4096", AtLeast(0), "Default of the topic setting index.interval.bytes."),
    setting("log.index.size.max.bytes", Int, "10485760", AtLeast(4), "Default of the topic setting segment.index.bytes."),
    setting("log.local.retention.bytes", Long, "-2", AtLeast(-2), "Default of the topic setting local.retention.bytes."),
    setting("log.local.retention.ms", Long, "-2", AtLeast(-2), "Default of the topic setting local.retention.ms."),
    setting("log.message.timestamp.after.max.ms", Long, "3600000", AtLeast(0), "Default of the topic setting message.timestamp.after.max.ms."),
    setting("log.message.timestamp.before.max.ms", Long, LONG_MAX, AtLeast(0), "Default of the topic setting message.timestamp.before.max.ms."),
    setting("log.message.timestamp.type", String, "CreateTime", OneOf(&["CreateTime", "LogAppendTime"]), "Default of the topic setting message.timestamp.type."),
    setting("log.preallocate", Boolean, "false", Any, "Default of the topic setting preallocate."),
    setting("log.retention.bytes", Long, "-1", Any, "Default of the topic setting retention.bytes."),
    setting("log.retention.check.interval.ms", Long, "300000", AtLeast(1),
        "The interval between checks for segments that are eligible for deletion. On a nearly full \
         disk it is one second."),
    setting("log.retention.hours", Int, "168", AtLeast(-1), "Default of the topic setting retention.ms, in hours."),
    unset("log.retention.minutes", Int, AtLeast(-1),
        "Default of the topic setting retention.ms, in minutes. Overrides log.retention.hours."),
    unset("log.retention.ms", Long, AtLeast(-1),
        "Default of the topic setting retention.ms. Overrides log.retention.minutes and \
         log.retention.hours."),
    setting("log.roll.hours", Int, "168", AtLeast(1), "Default of the topic setting segment.ms, in hours."),
    setting("log.roll.jitter.hours", Int, "0", AtLeast(0), "Default of the topic setting segment.jitter.ms, in hours."),
    unset("log.roll.jitter.ms", Long, AtLeast(0),
        "Default of the topic setting segment.jitter.ms. Overrides log.roll.jitter.hours."),
    unset("log.roll.ms", Long, AtLeast(1),
        "Default of the topic setting segment.ms. Overrides log.roll.hours."),
    setting("log.segment.bytes", Int, "1073741824", AtLeast(1_048_576), "Default of the topic setting segment.bytes."),
    setting("log.segment.delete.delay.ms", Long, "60000", AtLeast(0), "Default of the topic setting file.delete.delay.ms."),
    setting("max.connection.creation.rate", Int, INT_MAX, AtLeast(1),
        "The maximum number of connections that the broker accepts per second. Further \
         connections are delayed."),
    setting("max.connections", Int, "10000", AtLeast(1),
        "The maximum number of open connections. Kafka has no limit by default."),
    setting("max.connections.per.ip", Int, INT_MAX, AtLeast(0),
        "The maximum number of open connections from one IP address."),
    setting("max.connections.per.ip.overrides", List, "", Any,
        "Overrides of max.connections.per.ip for individual addresses, as address:count."),
    setting("max.incremental.fetch.session.cache.slots", Int, "1000", AtLeast(0),
        "The maximum number of cached incremental fetch sessions."),
    setting("message.max.bytes", Int, "1048588", AtLeast(0), "Default of the topic setting max.message.bytes."),
    setting("metadata.log.max.record.bytes.between.snapshots", Int, "20971520", AtLeast(1),
        "The number of bytes appended to the metadata log after which the controller writes a \
         snapshot and deletes the records that precede it."),
    setting("min.insync.replicas", Int, "1", AtLeast(1),
        "Default of the topic setting min.insync.replicas."),
    setting("node.id", Int, "1", AtLeast(0),
        "The id of this broker in its cluster. Kafka has no default."),
    unset("num.network.threads", Int, Between(1, 1_024),
        "The number of threads that handle network I/O and decode and encode messages. Defaults \
         to one per core; Kafka's default is 3."),
    setting("num.partitions", Int, "1", AtLeast(1),
        "The partition count of topics that are created without one."),
    setting("offset.metadata.max.bytes", Int, "4096", AtLeast(0),
        "The maximum size of the metadata string of a committed offset."),
    setting("offsets.commit.timeout.ms", Int, "5000", AtLeast(1),
        "The maximum time that an offset commit waits for replication."),
    setting("offsets.retention.check.interval.ms", Long, "600000", AtLeast(1),
        "The interval between checks for expired committed offsets."),
    setting("offsets.retention.minutes", Int, "10080", AtLeast(1),
        "How long the committed offsets of an empty consumer group are retained."),
    setting("offsets.topic.num.partitions", Int, "50", AtLeast(1),
        "The partition count of __consumer_offsets. Cannot be changed once the topic exists."),
    setting("offsets.topic.replication.factor", Short, "3", AtLeast(1),
        "The replication factor of __consumer_offsets. If the cluster has fewer brokers, the \
         topic is created with fewer replicas."),
    setting("offsets.topic.segment.bytes", Int, "104857600", AtLeast(1_048_576),
        "The segment size of __consumer_offsets."),
    setting("producer.id.expiration.check.interval.ms", Int, "600000", AtLeast(1),
        "The interval between checks for expired producer ids."),
    setting("producer.id.expiration.ms", Int, "86400000", AtLeast(1),
        "The time without writes after which a producer id expires, together with its \
         deduplication state."),
    setting("queued.max.request.bytes", Long, "268435456", AtLeast(-1),
        "The memory limit for requests larger than 32 KiB that are being received or processed. \
         One request can exceed the limit; further requests wait until memory is free. 0 and -1 \
         mean no limit; Kafka's default is -1."),
    setting("quota.window.num", Int, "11", AtLeast(1),
        "The number of samples over which client quotas are measured. An idle client can use the \
         quota of all samples in one burst."),
    setting("quota.window.size.seconds", Int, "1", AtLeast(1),
        "The duration of each sample of a client quota."),
    setting("remote.log.manager.copy.max.bytes.per.second", Long, "9223372036854775807", AtLeast(1),
        "The maximum average rate of this broker's uploads to the remote store. The backups of \
         internal topics and schemas are exempt."),
    setting("remote.log.manager.fetch.max.bytes.per.second", Long, "9223372036854775807", AtLeast(1),
        "The maximum average rate at which this broker reads records from the remote store. A \
         restore is exempt."),
    setting("remote.log.manager.task.interval.ms", Long, "30000", AtLeast(1),
        "How often the leader of a tiered partition looks for records to upload or to expire."),
    setting("remote.log.storage.system.enable", Boolean, "false", Any,
        "Whether topics can use tiered storage. streamgauge.remote.url names the store."),
    unset("replica.selector.class", String, OneOf(&[
            "RackAwareReplicaSelector",
            "org.apache.kafka.common.replica.RackAwareReplicaSelector",
            "org.apache.kafka.common.replica.LeaderSelector",
        ]),
        "With RackAwareReplicaSelector, consumers that set client.rack fetch from a replica in \
         that rack. By default, consumers fetch from the leader."),
    setting("request.timeout.ms", Int, "30000", AtLeast(1),
        "The timeout of requests between brokers."),
    setting("sasl.enabled.mechanisms", List, "SCRAM-SHA-256,SCRAM-SHA-512", EachOneOf(&["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"]),
        "The mechanisms enabled on SASL listeners. Kafka's default, GSSAPI, is not supported."),
    unset("sasl.jaas.config", Password, Any,
        "Static users for PLAIN and SCRAM, in JAAS syntax, such as \
         `PlainLoginModule required user_alice='password';`."),
    setting("sasl.oauthbearer.clock.skew.seconds", Int, "30", AtLeast(0),
        "The allowed difference between the clocks of the broker and the token issuer."),
    unset("sasl.oauthbearer.expected.audience", List, Any,
        "The accepted token audiences. A token must have one of them or, if this is unset, no \
         audience."),
    unset("sasl.oauthbearer.expected.issuer", String, NotEmpty,
        "The issuer that a token must have."),
    setting("sasl.oauthbearer.jwks.endpoint.refresh.ms", Long, "3600000", AtLeast(1),
        "The interval between refreshes of the JSON Web Key Set. A token signed with an unknown \
         key also triggers a refresh."),
    unset("sasl.oauthbearer.jwks.endpoint.url", String, NotEmpty,
        "The URL of the JSON Web Key Set that verifies token signatures, as https://… or file:…."),
    setting("sasl.oauthbearer.sub.claim.name", String, "sub", NotEmpty,
        "The token claim that contains the user name."),
    unset("sasl.server.callback.handler.class", String, OneOf(&["org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler"]),
        "Not needed: tokens are always validated as by Kafka's \
         OAuthBearerValidatorCallbackHandler.").without_effect(),
    setting("sasl.server.max.receive.size", Int, "524288", AtLeast(1),
        "The maximum size in bytes of a request from a client that has not authenticated."),
    setting("share.coordinator.snapshot.update.records.per.snapshot", Int, "500", Between(0, 500),
        "Not needed: every write of a share-partition's state is a snapshot.").without_effect(),
    setting("share.coordinator.state.topic.min.isr", Short, "2", AtLeast(1),
        "The min.insync.replicas of __share_group_state, capped at the topic's replica count."),
    setting("share.coordinator.state.topic.num.partitions", Int, "50", AtLeast(1),
        "The partition count of __share_group_state. Cannot be changed once the topic exists."),
    setting("share.coordinator.state.topic.replication.factor", Short, "3", AtLeast(1),
        "The replication factor of __share_group_state. If the cluster has fewer brokers, the \
         topic is created with fewer replicas."),
    setting("share.coordinator.state.topic.segment.bytes", Int, "104857600", AtLeast(1_048_576),
        "The segment size of __share_group_state."),
    setting("share.coordinator.write.timeout.ms", Int, "5000", AtLeast(1),
        "The maximum time that a write to __share_group_state waits for replication."),
    setting("socket.listen.backlog.size", Int, "1024", AtLeast(1),
        "The maximum number of connections waiting to be accepted. Kafka's default is 50."),
    setting("socket.receive.buffer.bytes", Int, "-1", AtLeast(-1),
        "The SO_RCVBUF size of a connection. With -1, the operating system tunes it \
         automatically. Kafka's default is 102400."),
    setting("socket.request.max.bytes", Int, "104857600", AtLeast(1),
        "The maximum size of a request. A larger request closes the connection."),
    setting("socket.send.buffer.bytes", Int, "-1", AtLeast(-1),
        "The SO_SNDBUF size of a connection. With -1, the operating system tunes it \
         automatically. Kafka's default is 102400."),
    setting("ssl.cipher.suites", List, "", Any,
        "The enabled TLS cipher suites. Defaults to all suites with ECDHE and AES-GCM or \
         ChaCha20."),
    setting("ssl.client.auth", String, "none", OneOf(&["required", "requested", "none"]),
        "Whether clients authenticate with a certificate. For SASL_SSL and HTTP listeners, set \
         listener.name.NAME.ssl.client.auth instead."),
    setting("ssl.enabled.protocols", List, "TLSv1.2,TLSv1.3", EachOneOf(&["TLSv1.2", "TLSv1.3", "TLSv1.1", "TLSv1"]),
        "The enabled TLS versions. As in Java, versions below 1.2 are never used."),
    setting("ssl.endpoint.identification.algorithm", String, "https", Any,
        "Not needed: brokers verify each other by node id, not by host name.").without_effect(),
    unset("ssl.key.password", Password, Any,
        "The password of an encrypted private key in PEM format."),
    unset("ssl.keystore.certificate.chain", Password, Any,
        "The certificate chain of ssl.keystore.key, in PEM format."),
    unset("ssl.keystore.key", Password, Any,
        "The broker's private key in PEM format, as an alternative to ssl.keystore.location."),
    unset("ssl.keystore.location", String, NotEmpty,
        "The PEM or PKCS12 file with the broker's private key and certificate chain. It is \
         reloaded when it changes."),
    unset("ssl.keystore.password", Password, Any,
        "The password of a PKCS12 key store."),
    unset("ssl.keystore.type", String, STORE_TYPES,
        "Not needed: PEM and PKCS12 are detected automatically. JKS files are not supported.").without_effect(),
    setting("ssl.principal.mapping.rules", String, "DEFAULT", NotEmpty,
        "Rules that map the subject of a client certificate to a user name, such as \
         RULE:^CN=([^,]*).*$/$1/L,DEFAULT."),
    setting("ssl.protocol", String, "TLSv1.3", Any,
        "Not needed: ssl.enabled.protocols selects the TLS versions.").without_effect(),
    unset("ssl.truststore.certificates", Password, Any,
        "Trusted CA certificates in PEM format, as an alternative to ssl.truststore.location."),
    unset("ssl.truststore.location", String, NotEmpty,
        "The PEM or PKCS12 file with the CA certificates that verify client certificates. It is \
         reloaded when it changes."),
    unset("ssl.truststore.password", Password, Any,
        "The password of a PKCS12 trust store."),
    unset("ssl.truststore.type", String, STORE_TYPES,
        "Not needed: PEM and PKCS12 are detected automatically. JKS files are not supported.").without_effect(),
    setting("streamgauge.aggregation.combine.interval.ms", Int, "1000", AtLeast(1),
        "The maximum time for which a job buffers partial aggregates before the final \
         aggregation. The end of a window flushes them immediately."),
    setting(AGGREGATION_DISK_BYTES_MAX, Long, "-1", AtLeast(-1),
        "The disk space for the internal topics of all jobs on this broker. A running job counts \
         with four times its state on disk for each replica, and a paused one with the size of its \
         logs. Past it, the largest job waits. Each replica of a running job can take about \
         250 MiB more. -1 means half of the disk. Can be changed at run time."),
    setting(AGGREGATION_MEMORY_BYTES_MAX, Long, "-1", AtLeast(-1),
        "The memory for the state of all jobs on this broker together. State on disk is cached in \
         it. If the state that must stay in memory exceeds it, the largest job waits. -1 means a \
         quarter of the memory of the machine or container. Can be changed at run time."),
    setting(ALL_AGGREGATIONS_PAUSED, Boolean, "false", Any,
        "Whether this broker runs no jobs. Use it to start a broker that a job would crash, and \
         then pause, change or delete that job."),
    setting(AGGREGATION_STATE_BYTES_MAX, Long, "1073741824", AtLeast(1),
        "The memory for the state of each partition of a job. State on disk is cached in it. If \
         the state that must stay in memory exceeds it, the job waits until the limit is raised, \
         which needs no restart."),
    setting("streamgauge.alert.certificate.days", Int, "14", AtLeast(0),
        "How many days before the end of one of this broker's certificates the alert \
         CertificateExpiring fires."),
    setting("streamgauge.alert.delay.ms", Int, "60000", AtLeast(1000),
        "How long a broker, a partition or a job must be down before a built-in alert fires. Set \
         it on all brokers, to more than a restart takes."),
    setting("streamgauge.alert.disk.percent", Int, "85", Between(0, 100),
        "The usage of this broker's disk, as df shows it, above which the alert DiskNearlyFull \
         fires. 100 disables the alert."),
    setting("streamgauge.audit.enable", Boolean, "false", Any,
        "Whether this broker writes authentications, denied requests and administrative changes \
         to the topic __audit."),
    setting(AUTO_UPGRADE_DELAY, Long, "86400000", AtLeast(-1),
        "How long all brokers must have run a new release before the cluster raises \
         metadata.version, which rules out a rollback. -1 on any broker holds the level. Can be \
         changed at run time."),
    setting(CATCH_UP_RATE_MIN, Long, "10485760", AtLeast(0),
        "The minimum rate, in bytes per second, at which this broker tries to send catch-up \
         traffic to each other broker, even if that slows down producers. Can be changed at run \
         time."),
    setting(CORDONED_BROKERS, List, "", Any,
        "The ids of brokers that get no new replicas or witnesses, as set by `broker remove`. Can \
         be set only at run time, as a default for all brokers."),
    unset("streamgauge.declarations.dir", String, NotEmpty,
        "A directory of declarations (*.yaml) that are applied at startup."),
    setting(DISK_FREE_BYTES_MIN, Long, "-1", AtLeast(-1),
        "The free disk space below which this broker refuses records from producers, jobs and \
         mirrors. -1 means a sixteenth of the disk, from 2 MiB to 96 MiB. With 0, the broker \
         writes until the disk is full, and keeps no reserve with which to free it."),
    setting("streamgauge.ingest.body.max.bytes", Int, "33554432", AtLeast(1024),
        "The maximum size of the body of an HTTP request that writes records, as it is sent."),
    setting("streamgauge.ingest.decompressed.max.bytes", Int, "67108864", AtLeast(1024),
        "The maximum size of such a body after decompression. Its records can take twice as much."),
    setting("streamgauge.ingest.enable", Boolean, "true", Any,
        "Whether the broker accepts records at /topics/TOPIC, over OTLP and by remote write."),
    setting("streamgauge.ingest.otlp.grpc.listeners", List, "", Any,
        "The addresses for OTLP over gRPC, as host:port or https://host:port; exporters expect \
         port 4317. They have the TLS and authentication settings of the HTTP port."),
    setting("streamgauge.ingest.otlp.logs.topic", String, "otlp_logs", Any,
        "The topic for OpenTelemetry logs. An empty name disables POST /v1/logs."),
    setting("streamgauge.ingest.otlp.metrics.topic", String, "otlp_metrics", Any,
        "The topic for OpenTelemetry metrics. An empty name disables POST /v1/metrics."),
    setting("streamgauge.ingest.otlp.traces.topic", String, "otlp_spans", Any,
        "The topic for OpenTelemetry spans. An empty name disables POST /v1/traces."),
    setting("streamgauge.ingest.prometheus.topic", String, "samples", Any,
        "The topic for samples from Prometheus' remote write. An empty name disables \
         POST /api/v1/write."),
    unset("streamgauge.jwks.proxy.url", Password, Any,
        "The HTTP proxy for sasl.oauthbearer.jwks.endpoint.url, as http://user:password@host:port. \
         The credentials are optional."),
    unset("streamgauge.links.file", String, NotEmpty,
        "The YAML file that defines links to other Kafka clusters. It must be the same on all \
         brokers, and is reloaded when it changes."),
    setting("streamgauge.log.filter", String, "info", NotEmpty,
        "The log filter: a level, target=level pairs, or both, separated by commas."),
    setting("streamgauge.log.format", String, "text", OneOf(&["text", "json"]),
        "The format of the broker's log output."),
    setting("streamgauge.lost.broker.grace.ms", Int, "9000", AtLeast(0),
        "How long Metadata responses to librdkafka clients still list a failed broker. Their \
         transactions can hang if it is removed immediately."),
    setting("streamgauge.metrics.partitions", Boolean, "true", Any,
        "Whether /metrics includes per-partition series. If false, topics and consumer groups \
         report only their sums."),
    setting("streamgauge.metrics.topic.interval.ms", Int, "15000", BetweenOr(100, 3_600_000, 0),
        "How often this broker appends its metrics to the topic __streamgauge_metrics. 0 disables \
         that."),
    unset("streamgauge.mirror", String, NotEmpty,
        "Topics of another Kafka cluster to mirror, as host:port/topic,topic. Defines the link \
         main without a file."),
    unset("streamgauge.peer.certs.dir", String, NotEmpty,
        "A directory created by `streamgauge certs`. Enables mutual TLS between brokers; set it \
         on all brokers."),
    unset("streamgauge.peer.join", List, NotEmpty,
        "Current brokers, as id@host:port, that a broker with an empty data directory asks besides \
         those in controller.quorum.voters. Needed once all of those have been removed."),
    unset("streamgauge.peer.listener", String, NotEmpty,
        "The inter-broker address, as host:port, of a broker that is not listed in \
         controller.quorum.voters. Setting it makes the broker join the existing cluster."),
    setting("streamgauge.query.concurrent.max", Int, "4", AtLeast(0),
        "The maximum number of ad hoc queries and alert tests that a broker runs at a time for the \
         web UI and the HTTP API. 0 disables them."),
    setting("streamgauge.query.rows.max", Int, "10000", AtLeast(1),
        "The maximum number of rows that such a query returns."),
    setting("streamgauge.query.scan.bytes.max", Long, "1073741824", AtLeast(1),
        "Such a query reads about this many bytes of record batches at most: the newest ones."),
    setting("streamgauge.query.state.bytes.max", Long, "67108864", AtLeast(1024),
        "The memory for the state of such a query, and that for its rows. Further state spills to \
         the data directory if it can; otherwise the query ends."),
    setting("streamgauge.query.time.max.ms", Int, "60000", AtLeast(1),
        "Such a query ends after this time."),
    unset(REASSIGNMENT_OWNER, String, Any,
        "Identifies the process that runs `broker remove` or `broker rebalance`. Only these \
         commands set it."),
    unset(REASSIGNMENT_STATE, String, Any,
        "The reassignments and throttles of an unfinished `broker remove` or `broker rebalance`. \
         Only these commands set it."),
    unset("streamgauge.remote.access.key.id", String, NotEmpty,
        "The access key for the S3 store."),
    setting("streamgauge.remote.backup", Boolean, "false", Any,
        "Whether the remote store has a copy of every topic and job, unless a topic says \
         otherwise. Give all brokers the same value."),
    setting("streamgauge.remote.cache.bytes", Long, "268435456", AtLeast(16_777_216),
        "The memory for records and indexes that were read from the remote store."),
    setting("streamgauge.remote.credentials", String, "keys",
        OneOf(&["keys", "instance", "web-identity", "container"]),
        "How the broker logs in to the S3 store: with the configured keys, with the role of its \
         EC2 instance, with a web identity token (IRSA), or with the role of its ECS task or EKS \
         Pod Identity. Only the last two read AWS_ variables."),
    unset("streamgauge.remote.credentials.file", String, NotEmpty,
        "A file with the keys for the S3 store, as the default profile of an AWS credentials \
         file. A change takes effect within a second."),
    unset("streamgauge.remote.drill.dir", String, NotEmpty,
        "Makes a new cluster a drill: it is restored from the remote store, but only reads that, \
         and writes to this empty directory instead. A drill has no links and no alert receivers."),
    unset("streamgauge.remote.endpoint", String, NotEmpty,
        "The URL of an S3-compatible server. By default, that of Amazon S3 in the region."),
    setting("streamgauge.remote.payload.signing.enable", Boolean, "false", Any,
        "Whether the signature of an upload to S3 covers its content, which takes more CPU. \
         Otherwise the server verifies a CRC-64/NVME checksum."),
    setting("streamgauge.remote.region", String, "us-east-1", NotEmpty,
        "The region of the S3 bucket."),
    setting("streamgauge.remote.restore", Boolean, "false", Any,
        "Whether brokers that form a cluster on empty data directories restore it from the remote \
         store. It has no effect on a cluster that exists."),
    setting("streamgauge.remote.restore.accept.gaps", Boolean, "false", Any,
        "Whether a restore goes on after a missing object, and gives up its records, and those \
         after an overdue save point. Otherwise the store is put on hold."),
    setting("streamgauge.remote.restore.force", Boolean, "false", Any,
        "Whether a restore takes over the remote store without checking that its cluster has \
         stopped. That cluster then uploads nothing, and can lose its remote records."),
    setting("streamgauge.remote.restore.save.point.enable", Boolean, "true", Any,
        "Whether a restore takes jobs and committed offsets from the last save point. Otherwise \
         jobs lose their state, and only tiered and backed-up topics have records."),
    unset("streamgauge.remote.secret.access.key", Password, Any,
        "The secret of streamgauge.remote.access.key.id."),
    unset("streamgauge.remote.session.token", Password, Any,
        "The session token of a temporary streamgauge.remote.access.key.id."),
    unset("streamgauge.remote.sse.kms.key.id", String, NotEmpty,
        "The KMS key with which S3 encrypts new objects. By default, the bucket decides."),
    unset("streamgauge.remote.ssl.truststore.location", String, NotEmpty,
        "A PEM file with the CA certificates that verify the S3 server. By default, those that the \
         machine trusts."),
    setting("streamgauge.remote.upload.interval.ms", Long, "300000", AtLeast(1),
        "How often the new records of tiered and backed-up topics are uploaded, however few they \
         are, and a save point is taken. A restore can lose the records of this long."),
    unset("streamgauge.remote.url", String, NotEmpty,
        "The store for tiered storage: s3://BUCKET/PREFIX, or file:///FOLDER for a folder that \
         all brokers share."),
    setting("streamgauge.remote.virtual.hosted.enable", Boolean, "false", Any,
        "Whether the name of the S3 bucket goes into the host name instead of the path."),
    unset("streamgauge.schema.registry.basic.auth.user.info", Password, Any,
        "The credentials for the external schema registry, as user:password."),
    unset("streamgauge.schema.registry.bearer.auth.token", Password, Any,
        "The bearer token for the external schema registry, instead of a user and a password."),
    unset("streamgauge.schema.registry.proxy.url", Password, Any,
        "The HTTP proxy for the external schema registry, as http://user:password@host:port. The \
         credentials are optional."),
    unset("streamgauge.schema.registry.ssl.key.password", Password, Any,
        "The password of an encrypted PEM key in the key store for the external schema registry."),
    unset("streamgauge.schema.registry.ssl.keystore.location", String, NotEmpty,
        "The PEM or PKCS12 file with the client certificate and key for the external schema \
         registry."),
    unset("streamgauge.schema.registry.ssl.keystore.password", Password, Any,
        "The password of the PKCS12 key store for the external schema registry."),
    unset("streamgauge.schema.registry.ssl.truststore.location", String, NotEmpty,
        "The PEM or PKCS12 file with the CA certificates that verify the external schema \
         registry. Defaults to the system's trust store."),
    unset("streamgauge.schema.registry.ssl.truststore.password", Password, Any,
        "The password of the PKCS12 trust store for the external schema registry."),
    unset("streamgauge.schema.registry.url", List, Any,
        "The URLs of an external schema registry, which jobs use instead of the built-in one. Set \
         it on all brokers."),
    setting("streamgauge.shards", Int, "0", Between(0, 1_024),
        "The number of shards, the threads that own partitions; 0 means one per core. The number \
         is fixed when the data directory is created."),
    setting("streamgauge.shutdown.timeout.ms", Int, "30000", AtLeast(0),
        "The maximum time that a graceful shutdown waits for requests in progress."),
    setting("streamgauge.working.memory.max.bytes", Long, "-1", AtLeast(-1),
        "The memory for decompressing batches, for large responses to links, and for queries, \
         together. Past it, they wait or are refused. -1 means 45% of the memory of the machine or \
         container. Values below 64 MiB count as 64 MiB."),
    unset("super.users", String, Any,
        "Users who are authorized for all operations, as User:NAME;User:NAME."),
    setting("telemetry.max.bytes", Int, "1048576", AtLeast(1),
        "The maximum size of the metrics that a client pushes in one request, both compressed and \
         uncompressed."),
    setting("transaction.abort.timed.out.transaction.cleanup.interval.ms", Int, "10000", AtLeast(1),
        "The interval between checks for transactions that have timed out."),
    setting("transaction.max.timeout.ms", Int, "900000", AtLeast(1),
        "The maximum transaction timeout that a producer can request."),
    setting("transaction.remove.expired.transaction.cleanup.interval.ms", Int, "3600000", AtLeast(1),
        "The interval between checks for expired transactional ids."),
    setting("transaction.state.log.min.isr", Int, "2", AtLeast(1),
        "The min.insync.replicas of __transaction_state, capped at the topic's replica count."),
    setting("transaction.state.log.num.partitions", Int, "50", AtLeast(1),
        "The partition count of __transaction_state. Cannot be changed once the topic exists."),
    setting("transaction.state.log.replication.factor", Short, "3", AtLeast(1),
        "The replication factor of __transaction_state. If the cluster has fewer brokers, the \
         topic is created with fewer replicas."),
    setting("transaction.state.log.segment.bytes", Int, "104857600", AtLeast(1_048_576),
        "The segment size of __transaction_state."),
    setting("transactional.id.expiration.ms", Int, "604800000", AtLeast(1),
        "The time after which an unused transactional id expires."),
    setting("unclean.leader.election.enable", Boolean, "false",
        Only("false", "A leader needs a majority of the replicas; unclean election is not supported"),
        "Default of the topic setting unclean.leader.election.enable."),
];

/// Other names that are accepted for a setting.
pub static ALIASES: &[(&str, &str)] = &[
    ("broker.id", "node.id"),
    ("data-dir", "log.dirs"),
    ("data.dir", "log.dirs"),
    ("log.dir", "log.dirs"),
];

const PEER_SECURITY: &str =
    "brokers authenticate each other with the certificates in streamgauge.peer.certs.dir";

/// Kafka's security settings that do not apply here, each with the reason.
pub static WITHOUT_MEANING: &[(&str, &str)] = &[
    ("sasl.mechanism.controller.protocol", PEER_SECURITY),
    ("sasl.mechanism.inter.broker.protocol", PEER_SECURITY),
    ("security.inter.broker.protocol", PEER_SECURITY),
];

/// The definition of a broker setting, by its canonical name and not an alias.
pub fn broker_definition(name: &str) -> Option<&'static Definition> {
    BROKER_DEFINITIONS
        .binary_search_by(|candidate| candidate.name.cmp(name))
        .ok()
        .and_then(|index| BROKER_DEFINITIONS.get(index))
}

/// Whether a setting has any effect in this version. For a topic default, this follows its topic
/// setting, so that only the topic table needs the flag.
pub fn has_effect(definition: &Definition) -> bool {
    let mut topics = super::topic_table::TOPIC_DEFINITIONS
        .iter()
        .filter(|topic| {
            let mut synonyms = topic.synonyms.iter();
            synonyms.any(|synonym| synonym.name == definition.name)
        })
        .peekable();
    definition.has_effect
        && (topics.peek().is_none() || topics.any(|topic| topic.definition.has_effect))
}

/// Whether a setting can be set only at run time, like Kafka's `QuotaConfig.brokerQuotaConfigs`.
pub fn is_dynamic_only(name: &str) -> bool {
    [
        CORDONED_BROKERS,
        FOLLOWER_THROTTLED_RATE,
        LEADER_THROTTLED_RATE,
        REASSIGNMENT_OWNER,
        REASSIGNMENT_STATE,
    ]
    .contains(&name)
}

/// Whether a running broker accepts a change of the setting. It does for the defaults of topic
/// settings, which topics look up whenever the metadata changes, for settings that exist only at
/// run time, and for those listed here.
pub fn is_dynamic(name: &str) -> bool {
    is_dynamic_only(name)
        || is_topic_default(name)
        || [
            AGGREGATION_DISK_BYTES_MAX,
            AGGREGATION_MEMORY_BYTES_MAX,
            AGGREGATION_STATE_BYTES_MAX,
            AUTO_UPGRADE_DELAY,
            CATCH_UP_RATE_MIN,
            CONNECTION_OVERRIDES,
            "errors.deadletterqueue.auto.create.topics.enable",
            "errors.deadletterqueue.topic.name.prefix",
            "group.share.assignment.interval.ms",
            "log.cleaner.backoff.ms",
            "max.connections",
            "max.connections.per.ip",
            "remote.log.manager.copy.max.bytes.per.second",
            "remote.log.manager.fetch.max.bytes.per.second",
        ]
        .contains(&name)
}

fn is_topic_default(name: &str) -> bool {
    super::topic_table::TOPIC_DEFINITIONS
        .iter()
        .flat_map(|topic| topic.synonyms)
        // As in Kafka, only the synonym with the finest unit (ms, not hours) is dynamic.
        .any(|synonym| synonym.name == name && synonym.factor == 1)
        && name != "log.flush.scheduler.interval.ms"
        && name != "streamgauge.remote.backup"
        && name != "unclean.leader.election.enable"
}

/// Whether a listener may have a value of its own for the setting.
pub fn is_of_listeners(name: &str) -> bool {
    name.starts_with("ssl.")
        || name.starts_with("sasl.") && name != "sasl.server.max.receive.size"
        || name == "connections.max.reauth.ms"
}
