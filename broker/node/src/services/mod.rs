//! The services that request handlers call: groups, transactions, fetch sessions, alerts, job
//! status, and the display of topic contents.
//!
//! The services build on this broker's [`Node`]. The coordinators in
//! [`streamgauge_coordinators::group`] and [`streamgauge_coordinators::transaction`] depend on
//! neither: [`coordinators`] connects them to the partitions that this broker leads, [`markers`]
//! and [`verify`] to the leaders and coordinators on other brokers.

pub mod account;
mod alert_values;
pub mod alerts;
mod audit;
pub mod auto_creation;
pub mod coordinators;
pub mod dead_letters;
pub mod fetch_sessions;
pub mod flows;
pub mod group_progress;
pub mod internal_replicas;
pub mod lag;
pub mod lag_history;
pub mod markers;
mod metrics_topic;
pub mod plans;
pub mod produce;
pub mod records;
pub mod share_store;
pub mod text_search;
mod unread_records;
pub mod verify;

use std::sync::Arc;

use streamgauge_alerting::Notifier;
use streamgauge_client::Transport;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::web_sessions::WebSessions;
use streamgauge_coordinators::group::service::GroupCoordinator;
use streamgauge_coordinators::transaction::service::TransactionCoordinator;
use streamgauge_formats::decode::Schemas;
use streamgauge_jobs::StatusRegistry;
use streamgauge_jobs::schemas::SchemaRegistry;
use streamgauge_links::Links;
use streamgauge_process::meters::Meters;
use streamgauge_registry::Registry;
use streamgauge_replica::cleaner::Cleaner;
use streamgauge_replica::shard::handle::ShardHandle;
use streamgauge_results::Results;
use streamgauge_security::Caller;
use streamgauge_security::throttle::Throttles;
use streamgauge_share::SharePartitions;
use tokio::sync::Semaphore;

use crate::telemetry::Telemetry;
use auto_creation::AutoCreations;
use coordinators::Coordinating;
use fetch_sessions::FetchSessions;
use flows::Flows;
use lag::RecordTimes;
use lag_history::LagHistory;

/// Everything that a request may need. Shared by all connections.
pub struct Broker {
    pub node: Arc<Node>,
    pub groups: GroupCoordinator,
    pub transactions: TransactionCoordinator,
    /// Delivers records to share groups, and keeps their state.
    pub share_partitions: SharePartitions,
    /// The status of the aggregations that run here.
    pub jobs: Arc<StatusRegistry>,
    /// Sends alert notifications, if this broker leads the notifier's partition.
    pub notifier: Notifier,
    /// The results of all aggregations of the cluster.
    pub results: Results,
    /// The schemas of the cluster.
    pub registry: Arc<Registry>,
    pub links: Arc<Links>,
    pub fetch_sessions: FetchSessions,
    /// The registry used to decode records: the external one, if one is configured.
    pub schemas: Arc<dyn SchemaRegistry>,
    /// A cache of the schemas of records that the web UI has shown.
    pub shown_schemas: Schemas,
    pub auto_creations: AutoCreations,
    /// Bytes of large requests that may still be forwarded to the controller.
    pub forwarding: Semaphore,
    /// The coordinator partitions for which this broker runs a coordinator.
    pub coordinating: Coordinating,
    /// Counts what clients use of their quotas.
    pub throttles: Throttles,
    /// Counts what clients use of their quotas for creating and deleting partitions.
    pub mutation_throttles: Throttles,
    pub flows: Flows,
    pub lag_history: LagHistory,
    /// The web UI sessions that began on this broker while the metadata could not store them.
    pub unstored_sessions: std::sync::Mutex<WebSessions>,
    /// The metrics that clients push to this broker.
    pub telemetry: Telemetry,
    /// The threads that own this broker's partitions.
    pub shards: Vec<ShardHandle>,
    /// Compacts this broker's logs.
    pub cleaner: Arc<Cleaner>,
    pub meters: Meters,
    /// Permits that limit concurrent metrics scrapes.
    pub scrapes: Arc<Semaphore>,
    /// Permits for ad hoc queries, and for the short samples that check them.
    pub queries: Arc<Semaphore>,
    pub samples: Arc<Semaphore>,
    /// Creates a transport for an in-process Kafka client, with the given caller's permissions.
    pub transport: fn(&Arc<Broker>, Arc<Caller>) -> Arc<dyn Transport>,
    /// A cache of record timestamps for [`lag`].
    pub record_times: RecordTimes,
}
