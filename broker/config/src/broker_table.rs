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

/// A limit that can be raised while jobs pause because of it.
pub const AGGREGATION_STATE_BYTES_MAX: &str = "streamgauge.aggregation.state.max.bytes";

/// Bytes a second; see `shard::backlogs`.
pub const CATCH_UP_RATE_MIN: &str = "streamgauge.catch.up.min.rate";

/// Sorted by name.
#[rustfmt::skip]
pub static BROKER_DEFINITIONS: &[Definition] = &[
    setting("add.partitions.to.txn.retry.backoff.max.ms", Int, "100", AtLeast(0),
        "How long a transaction's coordinator is asked about a partition while it ends the producer's transaction before, in milliseconds."),
    setting("add.partitions.to.txn.retry.backoff.ms", Int, "20", AtLeast(1),
        "Between two such questions, in milliseconds."),
    unset("advertised.listeners", List, Any,
        "Where clients of each listener are told to find this broker, as NAME://host:port; by default where it listens, \
         and by its host name if that is every interface."),
    unset("alert.receivers.file", String, NotEmpty,
        "A YAML file of those who are told of alerts, the same on each broker. It is read again when it changes."),
    setting("allow.everyone.if.no.acl.found", Boolean, "false", Any,
        "Whether everybody may use a resource that no ACL is about."),
    setting("authorizer.class.name", String, "", OneOf(&["", "StandardAuthorizer", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"]),
        "With StandardAuthorizer, ACLs are enforced. Set it on all brokers."),
    setting("auto.create.topics.enable", Boolean, "true", Any,
        "Whether a topic that a client asks for and that does not exist is created."),
    setting("auto.leader.rebalance.enable", Boolean, "true", Any,
        "Whether partitions are led by their preferred replicas again when those are back and in sync."),
    unset("broker.rack", String, Any, "The rack or zone that this broker stands in."),
    unset("cluster.id", String, NotEmpty, "The cluster's id; by default one is made up when the data directory is first used."),
    setting("compression.gzip.level", Int, "-1", BetweenOr(1, 9, -1), "Default of the topic setting of this name."),
    setting("compression.lz4.level", Int, "9", Between(1, 17), "Default of the topic setting of this name."),
    setting("compression.type", String, "producer", OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        "Default of the topic setting of this name."),
    setting("compression.zstd.level", Int, "3", Between(-131_072, 22), "Default of the topic setting of this name."),
    setting("connection.failed.authentication.delay.ms", Int, "100", AtLeast(0), "How long the answer to a failed login takes."),
    setting("connections.max.idle.ms", Long, "600000", AtLeast(1), "A connection idle for so long is closed."),
    setting("connections.max.reauth.ms", Long, "0", AtLeast(0),
        "A client of SASL must log in again after so long; 0 is never. A session also ends with its token."),
    unset("controller.quorum.voters", List, NotEmpty,
        "The brokers that found the cluster and vote on its metadata, as id@host:port, the same on each. At that port brokers talk to \
         each other. Without it, a broker is a cluster of its own."),
    setting("controller.quota.window.num", Int, "11", AtLeast(1), "Like quota.window.num, for controller_mutation_rate."),
    setting("controller.quota.window.size.seconds", Int, "1", AtLeast(1),
        "Like quota.window.size.seconds, for controller_mutation_rate."),
    setting("default.replication.factor", Int, "1", AtLeast(1), "Replicas of a topic that is created without saying how many."),
    setting("delete.topic.enable", Boolean, "true", Any, "Whether topics can be deleted."),
    setting("fetch.max.bytes", Int, "57671680", AtLeast(1_024), "The most that one fetch response holds, but for a first batch that is larger."),
    setting(FOLLOWER_THROTTLED_RATE, Long, LONG_MAX, AtLeast(0),
        "Bytes a second that this broker is sent for replicas that lag and are named in follower.replication.throttled.replicas. Set at run time only."),
    setting("group.initial.rebalance.delay.ms", Int, "3000", AtLeast(0),
        "How long a new group waits for more members before its first rebalance. Development mode sets 0."),
    setting("group.max.session.timeout.ms", Int, "1800000", AtLeast(1), "The longest session timeout that a group member may ask for."),
    setting("group.max.size", Int, INT_MAX, AtLeast(1), "The most members of one group."),
    setting("group.min.session.timeout.ms", Int, "6000", AtLeast(1), "The shortest session timeout that a group member may ask for."),
    setting("http.allowed.hosts", List, "", Any,
        "Names under which browsers may open the page, beside addresses, localhost and this machine's name. \
         Any other name is refused, so that no web page can reach the broker through its visitors."),
    setting("http.listeners", List, "127.0.0.1:9644", Any,
        "Where the page, the HTTP API and /metrics are, as host:port or https://host:port; empty for nowhere. If the port of the default is taken, \
         the broker uses a free one."),
    unset("http.login.required", Boolean, Any,
        "Whether the HTTP port refuses those who do not log in. By default it does if all of listeners do, \
         and beyond loopback if any of them does."),
    unset("http.viewers", String, Any,
        "Users who see everything on the page and in the HTTP API, and change nothing there, as User:NAME;User:NAME."),
    setting("leader.imbalance.check.interval.seconds", Long, "300", AtLeast(1),
        "How often it is looked for partitions that their preferred replica could lead and does not."),
    setting(LEADER_THROTTLED_RATE, Long, LONG_MAX, AtLeast(0),
        "Bytes a second that this broker sends to replicas that lag, of partitions that leader.replication.throttled.replicas names it for. \
         Set at run time only."),
    setting("listener.security.protocol.map", List,
        "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT", Any,
        "The security protocol of each listener name, as NAME:PROTOCOL."),
    setting("listeners", List, "PLAINTEXT://127.0.0.1:9092", NotEmpty,
        "Where the broker listens, as NAME://host:port; no host is every interface. Kafka listens on every interface by default."),
    setting("log.cleaner.backoff.ms", Long, "15000", AtLeast(0), "Pause between two looks for a log to compact."),
    setting("log.cleaner.dedupe.buffer.size", Long, "134217728", AtLeast(1_048_576), "Memory for the keys of the logs that are being compacted, shared by all threads."),
    setting("log.cleaner.delete.retention.ms", Long, "86400000", AtLeast(0), "Default of the topic setting delete.retention.ms."),
    setting("log.cleaner.enable", Boolean, "true", Any, "Whether compacted topics are compacted."),
    setting("log.cleaner.io.buffer.load.factor", Double, "0.9", Between(0, 1),
        "How full the memory for keys may get. More keys fit into a fuller memory, and take longer to find."),
    setting("log.cleaner.io.buffer.size", Int, "524288", AtLeast(0), "Memory for reading and writing. Compaction reads about 1 MiB at a time.").without_effect(),
    setting("log.cleaner.io.max.bytes.per.second", Double, DOUBLE_MAX, Any, "How many bytes a second compaction reads and writes at most, in all threads together."),
    setting("log.cleaner.max.compaction.lag.ms", Long, LONG_MAX, AtLeast(1), "Default of the topic setting max.compaction.lag.ms."),
    setting("log.cleaner.min.cleanable.ratio", Double, "0.5", Between(0, 1), "Default of the topic setting min.cleanable.dirty.ratio."),
    setting("log.cleaner.min.compaction.lag.ms", Long, "0", AtLeast(0), "Default of the topic setting min.compaction.lag.ms."),
    setting("log.cleaner.threads", Int, "1", Between(0, 64), "Threads that compact."),
    setting("log.cleanup.policy", List, "delete", EachOneOf(&["compact", "delete"]), "Default of the topic setting cleanup.policy."),
    setting("log.dirs", List, "./data", NotEmpty, "Directories that hold the broker's data. Also called data-dir."),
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
    setting("log.retention.check.interval.ms", Long, "300000", AtLeast(1), "How often it is looked for segments to delete."),
    setting("log.retention.hours", Int, "168", AtLeast(-1), "Default of the topic setting retention.ms, in hours."),
    unset("log.retention.minutes", Int, AtLeast(-1), "Default of the topic setting retention.ms, in minutes; goes before hours."),
    unset("log.retention.ms", Long, AtLeast(-1), "Default of the topic setting retention.ms; goes before minutes and hours."),
    setting("log.roll.hours", Int, "168", AtLeast(1), "Default of the topic setting segment.ms, in hours."),
    setting("log.roll.jitter.hours", Int, "0", AtLeast(0), "Default of the topic setting segment.jitter.ms, in hours."),
    unset("log.roll.jitter.ms", Long, AtLeast(0), "Default of the topic setting segment.jitter.ms; goes before hours."),
    unset("log.roll.ms", Long, AtLeast(1), "Default of the topic setting segment.ms; goes before hours."),
    setting("log.segment.bytes", Int, "1073741824", AtLeast(1_048_576), "Default of the topic setting segment.bytes."),
    setting("log.segment.delete.delay.ms", Long, "60000", AtLeast(0), "Default of the topic setting file.delete.delay.ms."),
    setting("max.connection.creation.rate", Int, INT_MAX, AtLeast(1),
        "The most connections that the broker accepts each second; others wait."),
    setting("max.connections", Int, "10000", AtLeast(1), "The most connections at a time. Kafka sets no limit by default."),
    setting("max.connections.per.ip", Int, INT_MAX, AtLeast(0), "The most connections at a time from one address."),
    setting("max.connections.per.ip.overrides", List, "", Any, "Addresses with their own limit, as address:count."),
    setting("max.incremental.fetch.session.cache.slots", Int, "1000", AtLeast(0), "The most fetch sessions that are remembered."),
    setting("message.max.bytes", Int, "1048588", AtLeast(0), "Default of the topic setting max.message.bytes."),
    setting("metadata.log.max.record.bytes.between.snapshots", Int, "20971520", AtLeast(1),
        "After so many bytes of records, the controller writes a snapshot of the cluster's metadata, and removes the records before it."),
    setting("min.insync.replicas", Int, "1", AtLeast(1), "Default of the topic setting of this name."),
    setting("node.id", Int, "1", AtLeast(0), "This broker's number in its cluster. Kafka has no default."),
    unset("num.network.threads", Int, Between(1, 1_024),
        "Threads that read, decode, encode and write for connections; by default one for each core. Kafka's default is 3."),
    setting("num.partitions", Int, "1", AtLeast(1), "Partitions of a topic that is created without saying how many."),
    setting("offset.metadata.max.bytes", Int, "4096", AtLeast(0), "The longest metadata text of a committed offset."),
    setting("offsets.commit.timeout.ms", Int, "5000", AtLeast(1), "How long an offset commit waits to be replicated."),
    setting("offsets.retention.check.interval.ms", Long, "600000", AtLeast(1), "How often it is looked for committed offsets to forget."),
    setting("offsets.retention.minutes", Int, "10080", AtLeast(1), "How long the offsets of a group without members are kept."),
    setting("offsets.topic.num.partitions", Int, "50", AtLeast(1), "Partitions of __consumer_offsets. Cannot change once the topic exists."),
    setting("offsets.topic.replication.factor", Short, "3", AtLeast(1), "Replicas of __consumer_offsets; fewer if there are fewer brokers when it is created."),
    setting("offsets.topic.segment.bytes", Int, "104857600", AtLeast(1_048_576), "Segment size of __consumer_offsets."),
    setting("producer.id.expiration.check.interval.ms", Int, "600000", AtLeast(1), "How often it is looked for producers to forget."),
    setting("producer.id.expiration.ms", Int, "86400000", AtLeast(1), "A producer silent for so long is forgotten, and with it which of its batches are duplicates."),
    setting("queued.max.request.bytes", Long, "268435456", AtLeast(-1),
        "Memory for requests above 32 KiB that are being received or handled; one may go beyond it, and others wait while it is full. \
         0 and -1 are no limit; -1 is Kafka's default."),
    setting("quota.window.num", Int, "11", AtLeast(1),
        "Over how many samples quotas are averaged. A quiet client may use the quota of that time at once."),
    setting("quota.window.size.seconds", Int, "1", AtLeast(1), "The length of one such sample."),
    unset("replica.selector.class", String, OneOf(&[
            "RackAwareReplicaSelector",
            "org.apache.kafka.common.replica.RackAwareReplicaSelector",
            "org.apache.kafka.common.replica.LeaderSelector",
        ]),
        "RackAwareReplicaSelector sends consumers that give a client.rack to a replica in it; by default they read from the leader."),
    setting("request.timeout.ms", Int, "30000", AtLeast(1), "How long brokers wait for one another's answers."),
    setting("sasl.enabled.mechanisms", List, "SCRAM-SHA-256,SCRAM-SHA-512", EachOneOf(&["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"]),
        "The mechanisms of listeners with SASL. Kafka's default is GSSAPI, which is not supported."),
    unset("sasl.jaas.config", Password, Any,
        "Users for PLAIN and SCRAM, as in: PlainLoginModule required user_alice='password';"),
    setting("sasl.oauthbearer.clock.skew.seconds", Int, "30", AtLeast(0),
        "By how much the clock of a token's issuer may differ."),
    unset("sasl.oauthbearer.expected.audience", List, Any,
        "A token must be for one of these. Without them, it must name no audience."),
    unset("sasl.oauthbearer.expected.issuer", String, NotEmpty, "The issuer that a token must name."),
    setting("sasl.oauthbearer.jwks.endpoint.refresh.ms", Long, "3600000", AtLeast(1),
        "How often the keys for tokens are fetched. A token with an unknown key has them fetched, too."),
    unset("sasl.oauthbearer.jwks.endpoint.url", String, NotEmpty,
        "The public keys that tokens are signed with, as https://… or file:…."),
    setting("sasl.oauthbearer.sub.claim.name", String, "sub", NotEmpty, "The claim of a token that names the user."),
    unset("sasl.server.callback.handler.class", String, OneOf(&["org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler"]),
        "Not needed: tokens are always checked as this class of Kafka does.").without_effect(),
    setting("sasl.server.max.receive.size", Int, "524288", AtLeast(1),
        "The largest request of a client that has not logged in."),
    setting("socket.listen.backlog.size", Int, "1024", AtLeast(1), "Connections that wait to be accepted. Kafka's default is 50."),
    setting("socket.receive.buffer.bytes", Int, "-1", AtLeast(-1),
        "SO_RCVBUF of a connection; -1 leaves it to the system, which fits it to the connection. Kafka's default is 102400."),
    setting("socket.request.max.bytes", Int, "104857600", AtLeast(1), "The largest request; a larger one closes its connection."),
    setting("socket.send.buffer.bytes", Int, "-1", AtLeast(-1),
        "SO_SNDBUF of a connection; -1 leaves it to the system, which fits it to the connection. Kafka's default is 102400."),
    setting("ssl.cipher.suites", List, "", Any, "The cipher suites of TLS; by default all with ECDHE and AES-GCM or ChaCha20."),
    setting("ssl.client.auth", String, "none", OneOf(&["required", "requested", "none"]),
        "Whether clients show a certificate. For SASL_SSL and HTTP, set it behind listener.name.NAME."),
    setting("ssl.enabled.protocols", List, "TLSv1.2,TLSv1.3", EachOneOf(&["TLSv1.2", "TLSv1.3", "TLSv1.1", "TLSv1"]),
        "The versions of TLS. Those before 1.2 are never used, as in Java."),
    setting("ssl.endpoint.identification.algorithm", String, "https", Any, "Brokers know each other by node ids, not by host names.").without_effect(),
    unset("ssl.key.password", Password, Any, "The password of an encrypted key in PEM."),
    unset("ssl.keystore.certificate.chain", Password, Any, "The certificates of ssl.keystore.key, in PEM."),
    unset("ssl.keystore.key", Password, Any, "The broker's key in PEM, in place of ssl.keystore.location."),
    unset("ssl.keystore.location", String, NotEmpty,
        "A file with the broker's key and certificates, in PEM or PKCS12. It is read again when it changes."),
    unset("ssl.keystore.password", Password, Any, "The password of a key store in PKCS12."),
    unset("ssl.keystore.type", String, STORE_TYPES, "Not needed: the content of the file tells.").without_effect(),
    setting("ssl.principal.mapping.rules", String, "DEFAULT", NotEmpty,
        "Rules that make a user's name of a certificate's subject, as in RULE:^CN=([^,]*).*$/$1/L,DEFAULT."),
    setting("ssl.protocol", String, "TLSv1.3", Any, "ssl.enabled.protocols chooses the versions.").without_effect(),
    unset("ssl.truststore.certificates", Password, Any, "Authorities in PEM, in place of ssl.truststore.location."),
    unset("ssl.truststore.location", String, NotEmpty,
        "A file with the authorities of clients' certificates, in PEM or PKCS12. It is read again when it changes."),
    unset("ssl.truststore.password", Password, Any, "The password of a trust store in PKCS12."),
    unset("ssl.truststore.type", String, STORE_TYPES, "Not needed: the content of the file tells.").without_effect(),
    setting("streamgauge.aggregation.combine.interval.ms", Int, "1000", AtLeast(1),
        "For how long partial aggregates are held back at most. The end of a window passes them on at once."),
    setting(AGGREGATION_STATE_BYTES_MAX, Long, "1073741824", AtLeast(1),
        "Memory for the open windows of one partition of an aggregation. A job that needs more pauses until this is raised, which works at run time."),
    setting("streamgauge.audit.enable", Boolean, "false", Any,
        "Whether this broker writes logins, refusals and changes to the topic __audit."),
    setting(CATCH_UP_RATE_MIN, Long, "10485760", AtLeast(0),
        "Bytes a second of a backlog that this broker tries to send to each other one, even if that slows producers down. Can be changed at run time."),
    unset("streamgauge.declarations.dir", String, NotEmpty, "A directory of declarations (*.yaml) that are applied at start."),
    setting("streamgauge.log.filter", String, "info", NotEmpty, "Which log lines are written: a level, or target=level pairs."),
    setting("streamgauge.log.format", String, "text", OneOf(&["text", "json"]), "How log lines are written."),
    setting("streamgauge.lost.broker.grace.ms", Int, "9000", AtLeast(0),
        "For how long librdkafka's clients are still told of a broker that is gone. Their transactions may hang if it vanishes at once."),
    setting("streamgauge.metrics.partitions", Boolean, "true", Any,
        "Whether /metrics has series for each partition. Without them, topics and consumer groups have only their sums."),
    unset("streamgauge.peer.certs.dir", String, NotEmpty,
        "A directory of `streamgauge certs`. With it, brokers use mutual TLS among themselves; set it on all."),
    unset("streamgauge.peer.listener", String, NotEmpty,
        "Where a broker that controller.quorum.voters does not name talks to the others, as host:port. With it the broker joins the cluster."),
    unset("streamgauge.schema.registry.basic.auth.user.info", Password, Any, "user:password for the external schema registry."),
    unset("streamgauge.schema.registry.ssl.truststore.location", String, NotEmpty,
        "A file with the authorities of the external schema registry, in PEM or PKCS12. Default: those that this machine trusts."),
    unset("streamgauge.schema.registry.ssl.truststore.password", Password, Any, "The password of that trust store, if it is PKCS12."),
    unset("streamgauge.schema.registry.url", List, Any,
        "The servers of an external schema registry, which jobs then use in place of the built-in one. Set it on all brokers."),
    setting("streamgauge.shards", Int, "0", Between(0, 1_024), "Threads that own partitions; 0 is one for each core."),
    setting("streamgauge.shutdown.timeout.ms", Int, "30000", AtLeast(0), "How long a stop waits for requests in progress."),
    unset("super.users", String, Any, "Users who may do everything, as User:NAME;User:NAME."),
    setting("telemetry.max.bytes", Int, "1048576", AtLeast(1), "The most metrics that a client may push at a time, compressed or not."),
    setting("transaction.abort.timed.out.transaction.cleanup.interval.ms", Int, "10000", AtLeast(1),
        "How often it is looked for transactions that have been open for longer than their timeout."),
    setting("transaction.max.timeout.ms", Int, "900000", AtLeast(1), "The longest transaction timeout that a producer may ask for."),
    setting("transaction.remove.expired.transaction.cleanup.interval.ms", Int, "3600000", AtLeast(1),
        "How often it is looked for transactional ids to forget."),
    setting("transaction.state.log.min.isr", Int, "2", AtLeast(1),
        "min.insync.replicas of __transaction_state; fewer if it has fewer replicas."),
    setting("transaction.state.log.num.partitions", Int, "50", AtLeast(1), "Partitions of __transaction_state. Cannot change once the topic exists."),
    setting("transaction.state.log.replication.factor", Short, "3", AtLeast(1), "Replicas of __transaction_state; fewer if there are fewer brokers when it is created."),
    setting("transaction.state.log.segment.bytes", Int, "104857600", AtLeast(1_048_576), "Segment size of __transaction_state."),
    setting("transactional.id.expiration.ms", Int, "604800000", AtLeast(1), "A transactional id unused for so long is forgotten."),
    setting("unclean.leader.election.enable", Boolean, "false",
        Only("false", "A leader needs a majority of the replicas; unclean election is not supported"),
        "Default of the topic setting of this name."),
];

/// Other names that are accepted for a setting.
pub static ALIASES: &[(&str, &str)] = &[
    ("broker.id", "node.id"),
    ("data-dir", "log.dirs"),
    ("data.dir", "log.dirs"),
    ("log.dir", "log.dirs"),
];

const ADDRESSES_OF_BROKERS: &str =
    "brokers talk to each other at the addresses in controller.quorum.voters";

/// Settings of Kafka that would mean nothing here, and why.
pub static WITHOUT_MEANING: &[(&str, &str)] = &[
    ("inter.broker.listener.name", ADDRESSES_OF_BROKERS),
    (
        "sasl.mechanism.inter.broker.protocol",
        "brokers know each other by the certificates in streamgauge.peer.certs.dir",
    ),
    ("security.inter.broker.protocol", ADDRESSES_OF_BROKERS),
];

/// The definition of a broker setting, by its own name.
pub fn broker_definition(name: &str) -> Option<&'static Definition> {
    BROKER_DEFINITIONS
        .binary_search_by(|candidate| candidate.name.cmp(name))
        .ok()
        .and_then(|index| BROKER_DEFINITIONS.get(index))
}

/// Whether a setting changes anything in this version. A topic default does if its topic setting
/// does, so that only one table has the mark.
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

/// Whether a setting exists only on running brokers, with a value for each broker (Kafka's
/// `QuotaConfig.brokerQuotaConfigs`).
pub fn is_dynamic_only(name: &str) -> bool {
    [LEADER_THROTTLED_RATE, FOLLOWER_THROTTLED_RATE].contains(&name)
}

/// Whether a running broker accepts a change of the setting. It does for the defaults of topic
/// settings, which topics look up whenever the metadata changes, for settings that exist only at
/// run time, for the limit at which jobs pause, and for the least rate of backlogs.
pub fn is_dynamic(name: &str) -> bool {
    is_dynamic_only(name)
        || is_topic_default(name)
        || [AGGREGATION_STATE_BYTES_MAX, CATCH_UP_RATE_MIN].contains(&name)
}

fn is_topic_default(name: &str) -> bool {
    super::topic_table::TOPIC_DEFINITIONS
        .iter()
        .flat_map(|topic| topic.synonyms)
        // Only the finest unit of a setting can be changed at run time, as in Kafka.
        .any(|synonym| synonym.name == name && synonym.factor == 1)
        && name != "log.flush.scheduler.interval.ms"
        && name != "unclean.leader.election.enable"
}

/// Whether a listener may have a value of its own for the setting.
pub fn is_of_listeners(name: &str) -> bool {
    name.starts_with("ssl.")
        || name.starts_with("sasl.") && name != "sasl.server.max.receive.size"
        || name == "connections.max.reauth.ms"
}
