//! The broker's settings in typed form, checked against one another.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use super::broker_table::CONNECTION_OVERRIDES;
use super::definition::ConfigValue;
use super::load::ConfigProblem;
use super::security::{SecurityConfig, is_public};
use super::settings::{BrokerLayers, Origin, StaticSettings};
use super::topic::TopicConfig;

/// The settings that a broker was started with. Each field is named after its setting, with
/// underscores for dots. Settings without effect have no field.
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    pub node_id: i32,
    pub cluster_id: Option<String>,
    pub broker_rack: Option<String>,
    pub listeners: Vec<Listener>,
    /// The addresses advertised to clients: one for each of `listeners`, in the same order.
    pub advertised_listeners: Vec<Listener>,
    pub http_listeners: Vec<Listener>,
    /// True if `http.listeners` was not set, so that the broker may fall back to another port.
    pub http_port_may_change: bool,
    pub http_allowed_hosts: Vec<String>,
    pub ingest: super::ingest::IngestConfig,
    pub query: super::query::QueryConfig,
    /// Whether `/metrics` has series for each partition.
    pub metrics_partitions: bool,
    /// The maximum size of one client telemetry push.
    pub telemetry_max_bytes: i32,
    pub alert_receivers_file: Option<PathBuf>,
    pub log_dirs: Vec<PathBuf>,
    /// Host and port for broker-to-broker traffic, by node id; empty for a broker alone.
    pub controller_quorum_voters: BTreeMap<i32, String>,
    /// The inter-broker address. `None` for a standalone broker.
    pub peer_address: Option<String>,
    pub security: SecurityConfig,

    pub num_partitions: i32,
    pub default_replication_factor: i16,
    pub auto_create_topics_enable: bool,
    /// The total time for which a leader retries adding a partition to a transaction. The next
    /// field is the delay between retries.
    pub add_partitions_to_txn_retry_backoff_max_ms: i64,
    pub add_partitions_to_txn_retry_backoff_ms: i64,
    pub auto_leader_rebalance_enable: bool,
    pub leader_imbalance_check_interval_seconds: i64,
    pub delete_topic_enable: bool,

    pub max_connections: usize,
    pub max_connections_per_ip: usize,
    pub max_connections_per_ip_overrides: BTreeMap<IpAddr, usize>,
    pub connections_max_idle_ms: i64,
    pub socket_request_max_bytes: usize,
    /// `None` uses the operating system's default.
    pub socket_receive_buffer_bytes: Option<usize>,
    /// `None` uses the operating system's default.
    pub socket_send_buffer_bytes: Option<usize>,
    pub socket_listen_backlog_size: i32,
    /// The memory limit for requests in flight. `None` means no limit.
    pub queued_max_request_bytes: Option<usize>,
    /// `None` means one thread for each core.
    pub num_network_threads: Option<usize>,
    pub request_timeout_ms: i64,

    pub fetch_max_bytes: i32,
    /// Whether `replica.selector.class` is Kafka's `RackAwareReplicaSelector`.
    pub selects_replicas_by_rack: bool,
    pub max_incremental_fetch_session_cache_slots: usize,

    pub group_initial_rebalance_delay_ms: i64,
    pub group_min_session_timeout_ms: i32,
    pub group_max_session_timeout_ms: i32,
    pub group_max_size: usize,
    pub group_consumer_assignors: Vec<String>,
    pub group_consumer_heartbeat_interval_ms: i32,
    pub group_consumer_session_timeout_ms: i32,
    pub group_consumer_max_size: usize,
    pub group_consumer_migration_policy: String,
    pub group_consumer_regex_refresh_interval_ms: i64,
    pub offset_metadata_max_bytes: usize,
    pub offsets_commit_timeout_ms: i64,
    pub offsets_retention_check_interval_ms: i64,
    pub offsets_retention_minutes: i64,
    pub offsets_topic_num_partitions: i32,
    pub offsets_topic_replication_factor: i16,
    pub offsets_topic_segment_bytes: i32,

    pub producer_id_expiration_ms: i64,
    pub producer_id_expiration_check_interval_ms: i64,
    /// How often the coordinator looks for transactions that have timed out.
    pub transaction_abort_interval_ms: i64,
    pub transaction_max_timeout_ms: i32,
    pub transaction_state_log_min_isr: i32,
    pub transaction_state_log_num_partitions: i32,
    pub transaction_state_log_replication_factor: i16,
    pub transaction_state_log_segment_bytes: i32,
    /// How often the coordinator looks for transactional ids that have expired.
    pub transactional_id_expiration_interval_ms: i64,
    pub transactional_id_expiration_ms: i64,

    pub log_retention_check_interval_ms: i64,
    pub log_cleaner_enable: bool,
    pub log_cleaner_threads: usize,
    pub log_cleaner_backoff_ms: i64,
    pub log_cleaner_dedupe_buffer_size: u64,
    pub log_cleaner_io_buffer_load_factor: f64,
    pub log_cleaner_io_max_bytes_per_second: f64,
    pub metadata_log_max_record_bytes_between_snapshots: i32,

    /// Threads that own partitions; `None`: one for each core.
    pub shards: Option<usize>,
    pub declarations_dir: Option<PathBuf>,
    pub external_registry: Option<super::registry::RegistryConfig>,
    pub aggregation_combine_interval_ms: i64,
    /// The limit at startup. A dynamic config may override it.
    pub aggregation_state_bytes_max: i64,
    /// The limit at startup, which a dynamic config may override. -1 derives it from the machine's
    /// memory.
    pub aggregation_memory_bytes_max: i64,
    pub all_aggregations_paused: bool,
    pub auto_upgrade_delay_ms: i64,
    pub catch_up_rate_min: i64,
    pub lost_broker_grace_ms: i64,
    pub shutdown_timeout_ms: i64,
    pub log_filter: String,
    pub log_format: LogFormat,

    /// A topic's settings when it overrides none.
    pub topic_defaults: TopicConfig,
    /// The text form of all these settings, for DescribeConfigs and as the base layer of topic
    /// settings.
    pub settings: StaticSettings,
}

/// A listener, written as `NAME://host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    pub name: String,
    /// An empty host binds all interfaces.
    pub host: String,
    pub port: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    Json,
}

/// See [`BrokerConfig::self_monitoring`].
#[derive(Clone, Copy, Debug)]
pub struct SelfMonitoringConfig {
    pub alert_delay_ms: i64,
    pub alert_disk_percent: u64,
    pub alert_certificate_days: i64,
    /// 0 if the broker does not write to the metrics topic.
    pub metrics_topic_interval_ms: i64,
}

const PLAINTEXT: &str = "PLAINTEXT";
/// Kafka's security protocols.
const SECURITY_PROTOCOLS: [&str; 4] = [PLAINTEXT, "SSL", "SASL_PLAINTEXT", "SASL_SSL"];

/// The setting that a broker needs to join a cluster.
const PEER_LISTENER: &str = "streamgauge.peer.listener";
const PEER_JOIN: &str = "streamgauge.peer.join";

impl BrokerConfig {
    /// The minimum free disk space. `None` if it is derived from the disk's size.
    pub fn disk_free_bytes_min(&self) -> Option<u64> {
        let value = self.settings.value("streamgauge.disk.free.min.bytes")?;
        u64::try_from(value.as_integer()?).ok()
    }

    /// The size limit of the jobs' internal logs, which a dynamic config may override. `None` if it
    /// is derived from the disk's size.
    pub fn aggregation_disk_bytes_max(&self) -> Option<u64> {
        let name = "streamgauge.aggregation.disk.max.bytes";
        u64::try_from(self.settings.value(name)?.as_integer()?).ok()
    }

    /// The working memory budget. `None` if it is derived from the machine's memory.
    pub fn working_memory_bytes_max(&self) -> Option<u64> {
        let value = self
            .settings
            .value("streamgauge.working.memory.max.bytes")?;
        u64::try_from(value.as_integer()?).ok()
    }

    /// The initial voters, which form the cluster and vote on its metadata until others are chosen.
    pub fn voters(&self) -> Vec<i32> {
        match self.controller_quorum_voters.is_empty() {
            true => vec![self.node_id],
            false => self.controller_quorum_voters.keys().copied().collect(),
        }
    }

    /// The additional brokers through which this one may join, with their inter-broker addresses.
    pub fn join_peers(&self) -> BTreeMap<i32, String> {
        let mut read = Reader {
            settings: &self.settings,
            problems: Vec::new(),
        };
        read.peers(PEER_JOIN)
    }

    pub fn links_file(&self) -> Option<PathBuf> {
        Some(
            self.settings
                .value("streamgauge.links.file")?
                .to_string()
                .into(),
        )
    }

    /// The settings of the built-in alerts and of the metrics topic.
    pub fn self_monitoring(&self) -> SelfMonitoringConfig {
        let read = Reader {
            settings: &self.settings,
            problems: Vec::new(),
        };
        SelfMonitoringConfig {
            alert_delay_ms: read.number("streamgauge.alert.delay.ms"),
            alert_disk_percent: read.number("streamgauge.alert.disk.percent"),
            alert_certificate_days: read.number("streamgauge.alert.certificate.days"),
            metrics_topic_interval_ms: read.number("streamgauge.metrics.topic.interval.ms"),
        }
    }

    /// The settings of tiered storage.
    pub fn remote(&self) -> super::remote::RemoteConfig {
        let read = Reader {
            settings: &self.settings,
            problems: Vec::new(),
        };
        read.remote()
    }

    /// The settings of share groups.
    pub fn share(&self) -> super::share::ShareConfig {
        let read = Reader {
            settings: &self.settings,
            problems: Vec::new(),
        };
        read.share()
    }

    /// The value of `serve --mirror`.
    pub fn mirror(&self) -> Option<String> {
        Some(self.settings.value("streamgauge.mirror")?.to_string())
    }

    /// The address at which the broker listens for other brokers.
    pub fn peer_bind_address(&self) -> Option<&str> {
        self.settings
            .peer_bound_at
            .as_deref()
            .or(self.peer_address.as_deref())
    }

    /// Converts the settings to their types, and checks what a single definition cannot check.
    pub(super) fn from_settings(
        settings: StaticSettings,
        hostname: &str,
    ) -> Result<Self, Vec<ConfigProblem>> {
        let mut read = Reader {
            settings: &settings,
            problems: Vec::new(),
        };
        let protocols = read.protocols();
        let listeners = read.listeners("listeners", &protocols);
        let advertised_listeners = read.advertised(&listeners, &protocols, hostname);
        read.check_ports(&listeners);
        read.check_join_peers();
        read.check_bounds();
        read.check_remote();
        let http_listeners = read.http_listeners("http.listeners");
        let ingest = read.ingest();
        let with_grpc = [&http_listeners[..], &ingest.otlp_grpc_listeners].concat();
        let config = Self {
            security: read.security(&listeners, &protocols, &with_grpc),
            node_id: read.number("node.id"),
            cluster_id: read.text("cluster.id"),
            broker_rack: read.text("broker.rack"),
            listeners,
            advertised_listeners,
            http_listeners,
            http_port_may_change: settings.get("http.listeners").is_none(),
            http_allowed_hosts: read.list("http.allowed.hosts"),
            ingest,
            query: read.query(),
            metrics_partitions: read.bool("streamgauge.metrics.partitions"),
            telemetry_max_bytes: read.number("telemetry.max.bytes"),
            alert_receivers_file: read.text("alert.receivers.file").map(PathBuf::from),
            log_dirs: read.log_dirs(),
            controller_quorum_voters: read.voters(),
            peer_address: read.peer_address(),
            num_partitions: read.number("num.partitions"),
            default_replication_factor: read.replication_factor("default.replication.factor"),
            auto_create_topics_enable: read.bool("auto.create.topics.enable"),
            add_partitions_to_txn_retry_backoff_max_ms: read
                .number("add.partitions.to.txn.retry.backoff.max.ms"),
            add_partitions_to_txn_retry_backoff_ms: read
                .number("add.partitions.to.txn.retry.backoff.ms"),
            auto_leader_rebalance_enable: read.bool("auto.leader.rebalance.enable"),
            leader_imbalance_check_interval_seconds: read
                .number("leader.imbalance.check.interval.seconds"),
            delete_topic_enable: read.bool("delete.topic.enable"),
            max_connections: read.number("max.connections"),
            max_connections_per_ip: read.number("max.connections.per.ip"),
            max_connections_per_ip_overrides: read.connection_overrides(),
            connections_max_idle_ms: read.number("connections.max.idle.ms"),
            socket_request_max_bytes: read.number("socket.request.max.bytes"),
            socket_receive_buffer_bytes: read.limit("socket.receive.buffer.bytes"),
            socket_send_buffer_bytes: read.limit("socket.send.buffer.bytes"),
            socket_listen_backlog_size: read.number("socket.listen.backlog.size"),
            queued_max_request_bytes: read
                .limit("queued.max.request.bytes")
                .filter(|bytes| *bytes > 0),
            num_network_threads: read.optional("num.network.threads"),
            request_timeout_ms: read.number("request.timeout.ms"),
            fetch_max_bytes: read.number("fetch.max.bytes"),
            selects_replicas_by_rack: read
                .text("replica.selector.class")
                .is_some_and(|class| class.ends_with("RackAwareReplicaSelector")),
            max_incremental_fetch_session_cache_slots: read
                .number("max.incremental.fetch.session.cache.slots"),
            group_initial_rebalance_delay_ms: read.number("group.initial.rebalance.delay.ms"),
            group_min_session_timeout_ms: read.number("group.min.session.timeout.ms"),
            group_max_session_timeout_ms: read.number("group.max.session.timeout.ms"),
            group_max_size: read.number("group.max.size"),
            group_consumer_assignors: read.list("group.consumer.assignors"),
            group_consumer_heartbeat_interval_ms: read
                .number("group.consumer.heartbeat.interval.ms"),
            group_consumer_session_timeout_ms: read.number("group.consumer.session.timeout.ms"),
            group_consumer_max_size: read.number("group.consumer.max.size"),
            group_consumer_migration_policy: read
                .text("group.consumer.migration.policy")
                .unwrap_or_default()
                .to_lowercase(),
            group_consumer_regex_refresh_interval_ms: read
                .number("group.consumer.regex.refresh.interval.ms"),
            offset_metadata_max_bytes: read.number("offset.metadata.max.bytes"),
            offsets_commit_timeout_ms: read.number("offsets.commit.timeout.ms"),
            offsets_retention_check_interval_ms: read.number("offsets.retention.check.interval.ms"),
            offsets_retention_minutes: read.number("offsets.retention.minutes"),
            offsets_topic_num_partitions: read.number("offsets.topic.num.partitions"),
            offsets_topic_replication_factor: read
                .replication_factor("offsets.topic.replication.factor"),
            offsets_topic_segment_bytes: read.number("offsets.topic.segment.bytes"),
            producer_id_expiration_ms: read.number("producer.id.expiration.ms"),
            producer_id_expiration_check_interval_ms: read
                .number("producer.id.expiration.check.interval.ms"),
            transaction_abort_interval_ms: read
                .number("transaction.abort.timed.out.transaction.cleanup.interval.ms"),
            transaction_max_timeout_ms: read.number("transaction.max.timeout.ms"),
            transaction_state_log_min_isr: read.number("transaction.state.log.min.isr"),
            transaction_state_log_num_partitions: read
                .number("transaction.state.log.num.partitions"),
            transaction_state_log_replication_factor: read
                .replication_factor("transaction.state.log.replication.factor"),
            transaction_state_log_segment_bytes: read.number("transaction.state.log.segment.bytes"),
            transactional_id_expiration_interval_ms: read
                .number("transaction.remove.expired.transaction.cleanup.interval.ms"),
            transactional_id_expiration_ms: read.number("transactional.id.expiration.ms"),
            log_retention_check_interval_ms: read.number("log.retention.check.interval.ms"),
            log_cleaner_enable: read.bool("log.cleaner.enable"),
            log_cleaner_threads: read.number("log.cleaner.threads"),
            log_cleaner_backoff_ms: read.number("log.cleaner.backoff.ms"),
            log_cleaner_dedupe_buffer_size: read.number("log.cleaner.dedupe.buffer.size"),
            log_cleaner_io_buffer_load_factor: read.double("log.cleaner.io.buffer.load.factor"),
            log_cleaner_io_max_bytes_per_second: read.double("log.cleaner.io.max.bytes.per.second"),
            metadata_log_max_record_bytes_between_snapshots: read
                .number("metadata.log.max.record.bytes.between.snapshots"),
            shards: read
                .limit("streamgauge.shards")
                .filter(|shards| *shards > 0),
            declarations_dir: read.text("streamgauge.declarations.dir").map(PathBuf::from),
            external_registry: read.external_registry(),
            aggregation_combine_interval_ms: read
                .number("streamgauge.aggregation.combine.interval.ms"),
            aggregation_state_bytes_max: read.number("streamgauge.aggregation.state.max.bytes"),
            aggregation_memory_bytes_max: read.number("streamgauge.aggregation.memory.max.bytes"),
            all_aggregations_paused: read.bool("streamgauge.aggregation.paused"),
            auto_upgrade_delay_ms: read.number("streamgauge.auto.upgrade.delay.ms"),
            catch_up_rate_min: read.number("streamgauge.catch.up.min.rate"),
            lost_broker_grace_ms: read.number("streamgauge.lost.broker.grace.ms"),
            shutdown_timeout_ms: read.number("streamgauge.shutdown.timeout.ms"),
            log_filter: read.text("streamgauge.log.filter").unwrap_or_default(),
            log_format: match read.text("streamgauge.log.format").as_deref() {
                Some("json") => LogFormat::Json,
                _ => LogFormat::Text,
            },
            topic_defaults: match TopicConfig::resolve(
                &BTreeMap::new(),
                &BrokerLayers::of_static(&settings),
            ) {
                Ok(defaults) => defaults,
                Err(error) => {
                    read.conflict(None, error.to_string());
                    return Err(read.problems);
                }
            },
            settings: StaticSettings::default(),
        };
        if !read.problems.is_empty() {
            return Err(read.problems);
        }
        let config = Self { settings, ..config };
        match config.unprotected_peers() {
            Some(problem) => Err(vec![problem]),
            None => Ok(config),
        }
    }

    /// The inter-broker address, if other machines can use it without a certificate.
    pub(super) fn open_peer_address(&self) -> Option<&str> {
        let address = self.peer_bind_address()?;
        let (host, _) = address.rsplit_once(':')?;
        (is_public(host) && self.security.peer_certs_dir.is_none()).then_some(address)
    }

    /// Returns an error if clients must log in but the inter-broker port is open. Brokers trust
    /// each other fully, so that port would bypass every login.
    fn unprotected_peers(&self) -> Option<ConfigProblem> {
        let address = self.open_peer_address()?;
        let mut listeners = self.listeners.iter().zip(&self.security.listeners);
        let (listener, _) = listeners.find(|(_, secured)| !secured.admits_strangers())?;
        let mut ids = self.voters();
        ids.extend(Some(self.node_id).filter(|id| !ids.contains(id)));
        let brokers = String::from_iter(ids.iter().map(|id| format!(" --broker {id}")));
        Some(ConfigProblem::Conflict {
            origin: None,
            reason: format!(
                "{listener} needs a login, but whoever reaches {address} can act as a broker \
                 without one; help: run `streamgauge certs --dir certs{brokers}`, and start every \
                 broker with a copy of that directory in streamgauge.peer.certs.dir"
            ),
        })
    }

    /// This broker's config layers, without any dynamic settings.
    pub fn layers(&self) -> BrokerLayers<'_> {
        BrokerLayers::of_static(&self.settings)
    }
}

/// Reads the elements of `max.connections.per.ip.overrides`.
pub fn parse_connection_overrides(elements: &[String]) -> Result<BTreeMap<IpAddr, usize>, String> {
    let parse = |element: &String| {
        let parsed = element.rsplit_once(':').and_then(|(address, count)| {
            let address = address.trim_start_matches('[').trim_end_matches(']');
            Some((address.parse().ok()?, count.parse().ok()?))
        });
        parsed.ok_or_else(|| {
            format!("{CONNECTION_OVERRIDES} holds {element:?}, expected address:count")
        })
    };
    elements.iter().map(parse).collect()
}

/// The name of this machine, for [`super::ConfigLoader::finish`].
pub fn local_hostname() -> String {
    match rustix::system::uname().nodename().to_str() {
        Ok("") | Err(_) => "localhost".to_owned(),
        Ok(name) => name.to_owned(),
    }
}

pub(super) struct Reader<'a> {
    pub(super) settings: &'a StaticSettings,
    problems: Vec<ConfigProblem>,
}

impl Reader<'_> {
    pub(super) fn integer(&self, name: &str) -> i64 {
        self.settings
            .value(name)
            .and_then(|value| value.as_integer())
            .unwrap_or_else(|| panic!("{name} is read as a number"))
    }

    /// Reads a numeric setting whose definition bounds it to the range of `T`.
    pub(super) fn number<T: TryFrom<i64>>(&self, name: &str) -> T {
        T::try_from(self.integer(name))
            .unwrap_or_else(|_| panic!("the definition of {name} does not bound it to its type"))
    }

    /// Reads a numeric setting that has no default. `None` if it is not set.
    fn optional(&self, name: &str) -> Option<usize> {
        let value = self.settings.value(name)?;
        usize::try_from(value.as_integer()?).ok()
    }

    /// Reads a limit. A negative value means no limit, and yields `None`.
    fn limit(&self, name: &str) -> Option<usize> {
        usize::try_from(self.integer(name)).ok()
    }

    fn double(&self, name: &str) -> f64 {
        match self.settings.value(name) {
            Some(ConfigValue::Double(value)) => value,
            _ => panic!("{name} is read as a number with a fraction"),
        }
    }

    pub(super) fn bool(&self, name: &str) -> bool {
        self.settings
            .value(name)
            .and_then(|value| value.as_bool())
            .unwrap_or_else(|| panic!("{name} is read as a truth value"))
    }

    pub(super) fn text(&self, name: &str) -> Option<String> {
        self.settings.value(name).map(|value| value.to_string())
    }

    /// Reads a list. Skips empty elements, as scripts that build a list often leave a trailing
    /// comma.
    pub(super) fn list(&self, name: &str) -> Vec<String> {
        match self.settings.value(name) {
            Some(ConfigValue::List(list)) => list.into_iter().filter(|it| !it.is_empty()).collect(),
            _ => Vec::new(),
        }
    }

    pub(super) fn conflict(&mut self, name: Option<&str>, reason: impl Into<String>) {
        let origin: Option<Origin> = name
            .and_then(|name| self.settings.get(name))
            .map(|value| value.origin.clone());
        self.problems.push(ConfigProblem::Conflict {
            origin,
            reason: reason.into(),
        });
    }

    fn replication_factor(&mut self, name: &str) -> i16 {
        let value = self.integer(name);
        i16::try_from(value).unwrap_or_else(|_| {
            self.conflict(
                Some(name),
                format!(
                    "{name} is {value}; a replication factor is at most {}",
                    i16::MAX
                ),
            );
            1
        })
    }

    fn log_dirs(&mut self) -> Vec<PathBuf> {
        let list = self.list("log.dirs");
        for (index, directory) in list.iter().enumerate() {
            if directory.is_empty() {
                self.conflict(Some("log.dirs"), "log.dirs holds an empty name");
            } else if list[..index].contains(directory) {
                self.conflict(
                    Some("log.dirs"),
                    format!("log.dirs names {directory} twice"),
                );
            }
        }
        list.into_iter().map(PathBuf::from).collect()
    }

    fn connection_overrides(&mut self) -> BTreeMap<IpAddr, usize> {
        let name = "max.connections.per.ip.overrides";
        parse_connection_overrides(&self.list(name)).unwrap_or_else(|reason| {
            self.conflict(Some(name), reason);
            BTreeMap::new()
        })
    }

    /// Parses a list of listeners. Each must have a unique name and a security protocol.
    fn listeners(&mut self, name: &str, protocols: &BTreeMap<String, String>) -> Vec<Listener> {
        let mut listeners: Vec<Listener> = Vec::new();
        for element in self.list(name) {
            let parsed = Listener::parse(&element).and_then(|listener| {
                listener.check_protocol(protocols)?;
                Ok(listener)
            });
            match parsed {
                Ok(listener) if listeners.iter().any(|other| other.name == listener.name) => {
                    self.conflict(Some(name), format!("{name} names {} twice", listener.name));
                }
                Ok(listener) => listeners.push(listener),
                Err(reason) => {
                    self.conflict(Some(name), format!("{name} holds {element:?}: {reason}"));
                }
            }
        }
        listeners
    }

    /// The addresses for HTTP, written as `host:port`, `http://host:port` or `https://host:port`.
    pub(super) fn http_listeners(&mut self, name: &str) -> Vec<Listener> {
        let mut listeners = Vec::new();
        for element in self.list(name) {
            let has_scheme = element.starts_with("http://") || element.starts_with("https://");
            let scheme = if has_scheme { "" } else { "http://" };
            match Listener::parse(&format!("{scheme}{element}")) {
                Ok(listener) => listeners.push(listener),
                Err(_) => self.conflict(
                    Some(name),
                    format!("{name} holds {element:?}, expected host:port"),
                ),
            }
        }
        listeners
    }

    /// Security protocols by listener name.
    fn protocols(&mut self) -> BTreeMap<String, String> {
        let name = "listener.security.protocol.map";
        let mut protocols = BTreeMap::new();
        for element in self.list(name) {
            let parsed = element.split_once(':').map(|(listener, protocol)| {
                (listener.trim().to_ascii_uppercase(), protocol.trim())
            });
            match parsed {
                Some((listener, protocol)) if SECURITY_PROTOCOLS.contains(&protocol) => {
                    protocols.insert(listener, protocol.to_owned());
                }
                _ => self.conflict(
                    Some(name),
                    format!(
                        "{name} holds {element:?}: expected NAME:PROTOCOL, with a protocol of {}",
                        SECURITY_PROTOCOLS.join(", ")
                    ),
                ),
            }
        }
        protocols
    }

    /// Parses a list of brokers in Kafka's voter format: `1@host:port,2@host:port`.
    fn peers(&mut self, name: &str) -> BTreeMap<i32, String> {
        let mut peers = BTreeMap::new();
        for element in self.list(name) {
            let parsed = element.split_once('@').and_then(|(id, address)| {
                let id: i32 = id.trim().parse().ok().filter(|id| *id >= 0)?;
                let (host, port) = address.rsplit_once(':')?;
                let port: u16 = port.parse().ok().filter(|port| *port > 0)?;
                (!host.is_empty()).then(|| (id, format!("{host}:{port}")))
            });
            match parsed {
                Some((id, address)) => {
                    if peers.insert(id, address).is_some() {
                        self.conflict(Some(name), format!("{name} names broker {id} twice"));
                    }
                }
                None => self.conflict(
                    Some(name),
                    format!("{name} holds {element:?}: expected id@host:port"),
                ),
            }
        }
        peers
    }

    fn voters(&mut self) -> BTreeMap<i32, String> {
        let name = "controller.quorum.voters";
        let voters = self.peers(name);
        let node_id: i32 = self.number("node.id");
        let joins = self.settings.get(PEER_LISTENER).is_some();
        if !voters.is_empty() && !voters.contains_key(&node_id) && !joins {
            self.conflict(
                Some(name),
                format!(
                    "{name} does not name this broker, whose node.id is {node_id}; help: to join \
                     an existing cluster, set {PEER_LISTENER}"
                ),
            );
        }
        voters
    }

    /// The voters, without reporting their problems once more.
    fn known_voters(&mut self) -> BTreeMap<i32, String> {
        let problems = std::mem::take(&mut self.problems);
        let voters = self.voters();
        self.problems = problems;
        voters
    }

    /// Rejects `streamgauge.peer.join` on an initial voter, which would form a new cluster if it
    /// found no peers.
    fn check_join_peers(&mut self) {
        if self.peers(PEER_JOIN).is_empty() {
            return;
        }
        let node_id: i32 = self.number("node.id");
        let voters = self.known_voters();
        if voters.is_empty() || voters.contains_key(&node_id) {
            self.conflict(
                Some(PEER_JOIN),
                format!(
                    "{PEER_JOIN} is set, but this broker could form a new cluster; help: set \
                     controller.quorum.voters to the cluster's original list, and use a node.id \
                     that is not in it"
                ),
            );
        }
    }

    /// This broker's inter-broker address: from the voter list, or else
    /// `streamgauge.peer.listener`.
    fn peer_address(&mut self) -> Option<String> {
        let node_id: i32 = self.number("node.id");
        let voters = self.known_voters();
        if let Some(address) = voters.get(&node_id) {
            return Some(address.clone());
        }
        let address = self.text(PEER_LISTENER)?;
        let port = address
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse::<u16>().ok());
        if port.is_none_or(|port| port == 0) {
            self.conflict(
                Some(PEER_LISTENER),
                format!("{PEER_LISTENER} is {address:?}: expected host:port"),
            );
        }
        if voters.is_empty() {
            self.conflict(
                Some(PEER_LISTENER),
                format!("{PEER_LISTENER} needs controller.quorum.voters, the cluster to join"),
            );
        }
        Some(address)
    }

    /// The advertised address of each listener. One that `advertised.listeners` omits is advertised
    /// with its own address, whereas Kafka would return no brokers to its clients.
    fn advertised(
        &mut self,
        listeners: &[Listener],
        protocols: &BTreeMap<String, String>,
        hostname: &str,
    ) -> Vec<Listener> {
        let name = "advertised.listeners";
        let named = self.listeners(name, protocols);
        for listener in &named {
            if listener.is_on_every_interface() {
                self.conflict(
                    Some(name),
                    format!("{name} must name a host that clients can connect to, not {listener}"),
                );
            }
            if !listeners.iter().any(|other| other.name == listener.name) {
                self.conflict(
                    Some(name),
                    format!("{name} names {}, which is not in listeners", listener.name),
                );
            }
        }
        let advertised = listeners.iter().map(|listener| {
            let named = named.iter().find(|named| named.name == listener.name);
            match named {
                Some(named) => named.clone(),
                None if listener.is_on_every_interface() => Listener {
                    host: hostname.to_owned(),
                    ..listener.clone()
                },
                None => listener.clone(),
            }
        });
        advertised.collect()
    }

    /// Reports listeners that share a port. As in Kafka, that is allowed only if one has an IPv4
    /// address and the other an IPv6 address.
    fn check_ports(&mut self, listeners: &[Listener]) {
        for (index, listener) in listeners.iter().enumerate() {
            let shares_port = listeners[..index].iter().any(|other| {
                other.port == listener.port
                    && other.port != 0
                    && !matches!(
                        (other.host.parse(), listener.host.parse()),
                        (Ok(IpAddr::V4(_)), Ok(IpAddr::V6(_)))
                            | (Ok(IpAddr::V6(_)), Ok(IpAddr::V4(_)))
                    )
            });
            if shares_port {
                self.conflict(
                    Some("listeners"),
                    format!("listeners uses port {} twice", listener.port),
                );
            }
        }
    }

    fn check_bounds(&mut self) {
        for (name, reason) in super::share::conflicts(self.settings) {
            self.conflict(Some(name), reason);
        }
        let min = self.integer("group.min.session.timeout.ms");
        let max = self.integer("group.max.session.timeout.ms");
        if min > max {
            self.conflict(
                Some("group.min.session.timeout.ms"),
                format!(
                    "group.min.session.timeout.ms ({min}) > group.max.session.timeout.ms ({max})"
                ),
            );
        }
        let queued = self.integer("queued.max.request.bytes");
        let request = self.integer("socket.request.max.bytes");
        // Like Kafka, reject a memory limit that is smaller than the largest request.
        if (1..request).contains(&queued) {
            self.conflict(
                Some("queued.max.request.bytes"),
                format!(
                    "queued.max.request.bytes ({queued}) < socket.request.max.bytes ({request}): \
                     the memory for all requests must suffice for the largest one"
                ),
            );
        }
    }
}

impl Listener {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (name, address) = text.split_once("://").ok_or("expected NAME://host:port")?;
        let name = name.to_ascii_uppercase();
        let is_name = !name.is_empty()
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
        if !is_name {
            return Err("expected NAME://host:port".to_owned());
        }
        let (host, port) = address
            .rsplit_once(':')
            .ok_or("expected a host and a port, such as 127.0.0.1:9092")?;
        let port = port
            .parse()
            .map_err(|_| format!("{port:?} is not a port"))?;
        let host = match host.strip_prefix('[') {
            Some(rest) => rest.strip_suffix(']').ok_or("[ without ]")?,
            None if host.contains(':') => {
                return Err("an IPv6 address is written in brackets".to_owned());
            }
            None => host,
        };
        Ok(Self {
            name,
            host: host.to_owned(),
            port,
        })
    }

    fn check_protocol(&self, protocols: &BTreeMap<String, String>) -> Result<(), String> {
        match protocols.get(&self.name) {
            Some(_) => Ok(()),
            None => Err(format!(
                "listener.security.protocol.map does not name {}",
                self.name
            )),
        }
    }

    /// Whether the host stands for every interface, which is no address that a client could use.
    pub fn is_on_every_interface(&self) -> bool {
        matches!(self.host.as_str(), "" | "0.0.0.0" | "::")
    }
}

impl std::fmt::Display for Listener {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, host, port } = self;
        if host.contains(':') {
            write!(formatter, "{name}://[{host}]:{port}")
        } else {
            write!(formatter, "{name}://{host}:{port}")
        }
    }
}
