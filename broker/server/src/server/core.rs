//! Starts the core of a broker: metadata, coordinators and their background tasks, but no sockets,
//! threads or directory lock. The simulator starts the same core on its own disks and networks.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use streamgauge_alerting::Notifier;
use streamgauge_alerting::receivers::Receivers;
use streamgauge_cluster::cluster::auto_upgrade::AutoUpgrade;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::{self, Cluster, Transport};
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_cluster::controller::image::{BrokerInfo, Endpoint};
use streamgauge_cluster::controller::levels;
use streamgauge_cluster::controller::namesakes::SHARD_DIRECTORY_PREFIX;
use streamgauge_cluster::controller::{self, Controller, ControllerError, Placed};
use streamgauge_config::remote::RESTORE;
use streamgauge_config::{BrokerConfig, dynamic_long};
use streamgauge_coordinators::coordinator::clock::Clock;
use streamgauge_coordinators::group::service::GroupCoordinator;
use streamgauge_coordinators::transaction::service::TransactionCoordinator;
use streamgauge_jobs::schemas::{ExternalRegistry, with_mirror_subjects};
use streamgauge_jobs::{BrokerCluster, JobsConfig};
use streamgauge_node::services::Broker;
use streamgauge_node::services::coordinators::ImageLookup;
use streamgauge_node::services::coordinators::TransactionSurroundings;
use streamgauge_node::services::dead_letters;
use streamgauge_node::services::fetch_sessions::FetchSessions;
use streamgauge_node::services::share_store::BrokerShareStore;
use streamgauge_process::clock;
use streamgauge_process::fatal::Failures;
use streamgauge_process::logging;
use streamgauge_process::meters::Meters;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_registry::Registry;
use streamgauge_replica::cleaner::Cleaner;
use streamgauge_replica::peers::Inbox;
use streamgauge_replica::peers::directory::replacement_epoch;
use streamgauge_replica::shard::handle::ShardHandle;
use streamgauge_replica::topics::TopicRegistry;
use streamgauge_results::Results;
use streamgauge_security::audit::Audit;
use streamgauge_security::throttle::Throttles;
use streamgauge_share::SharePartitions;
use streamgauge_storage::checkpoint::MetaProperties;
use streamgauge_storage::disk::Disk;
use streamgauge_tiering::{Store, restore};
use streamgauge_web::metrics::SCRAPES_MAX;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::ServeError;
use super::inbox::ClusterInbox;
use crate::api::FORWARDED_BYTES_MAX;

const APPLIER: &str = "the applier of the metadata";

/// The resources that a broker needs to start.
pub struct Ground {
    pub config: Arc<BrokerConfig>,
    /// The addresses of this broker for clients, one for each listener. There is at least one.
    pub endpoints: Vec<Endpoint>,
    /// The data directory, which exists.
    pub directory: PathBuf,
    pub disk: Arc<dyn Disk>,
    /// Shard threads, already started.
    pub shards: Vec<ShardHandle>,
    /// The other brokers. [`start`] connects to them.
    pub cluster: Arc<Cluster>,
    /// The receivers of alert notifications.
    pub receivers: Receivers,
    /// Collects the failures of essential tasks.
    pub failures: Failures,
}

/// How a broker identifies itself to the others.
pub struct Identity {
    pub directory_id: Uuid,
    /// `None` if the data directory does not record a cluster id yet.
    pub cluster_id: Option<String>,
}

/// A broker that has joined its cluster and does not listen for clients yet.
pub struct Core {
    pub broker: Arc<Broker>,
    pub cluster_id: String,
    /// Signals all tasks to stop.
    pub stop: watch::Sender<bool>,
    pub tasks: Vec<JoinHandle<()>>,
}

/// Opens the metadata and connects to the other brokers through `connect`, which returns no
/// transport for a standalone broker. Returns once this broker is registered and any restore has
/// finished. Must be called on a tokio runtime.
///
/// If `store` is given, as by the simulator, a restore reads it instead of the configured store.
pub async fn start(
    ground: Ground,
    store: Option<&dyn Store>,
    connect: impl FnOnce(&Identity, Arc<dyn Inbox>) -> Result<Option<Arc<dyn Transport>>, ServeError>,
) -> Result<Core, ServeError> {
    let Ground {
        config,
        endpoints,
        directory,
        disk,
        shards,
        cluster,
        receivers,
        failures,
    } = ground;
    let others = config
        .voters()
        .into_iter()
        .filter(|id| *id != config.node_id);
    clock::current().compare_with(&others.collect());
    let external_registry = config.external_registry.as_ref().map(ExternalRegistry::new);
    let external_registry =
        external_registry
            .transpose()
            .map_err(|reason| ServeError::Security {
                part: "the external schema registry".to_owned(),
                reason,
            })?;
    let properties = MetaProperties::read(&*disk, &directory)?;
    check_identity(&config, properties.as_ref())?;
    let placed = Placed {
        shards: shards.clone(),
        config: Arc::clone(&config),
        directory: directory.clone(),
    };
    let directory_id = properties
        .as_ref()
        .and_then(|properties| streamgauge_process::ids::from_base64(&properties.directory_id))
        .unwrap_or_else(streamgauge_process::ids::new_id);
    let topics = Arc::new(TopicRegistry::new(Arc::clone(&cluster.changes)));
    let (controller, writer, applier, known_to) =
        controller::open_as(placed.clone(), Arc::clone(&topics), directory_id).await?;
    let checking = cluster.check_generations(
        Arc::clone(&disk),
        &directory,
        controller.clone(),
        config.voters(),
    )?;
    let (outdated, is_outdated) = oneshot::channel();
    let checking = async move {
        checking.await;
        let _ = outdated.send(());
    };
    let applying = {
        let failures = failures.clone();
        async move {
            if let Err(error) = applier.run().await {
                failures.report(APPLIER, error);
            }
        }
    };
    let mut tasks = vec![
        failures.spawn("the writer of the metadata", writer.run()),
        failures.spawn(APPLIER, applying),
        failures.spawn(
            "the announcer of leaders",
            cluster::leader_updates::announce(Arc::clone(&cluster), Arc::clone(&topics)),
        ),
    ];
    // Other brokers may connect from here on, since their directory ids can be checked against the
    // metadata. The partitions are still opening, but the metadata's Raft group does not wait for
    // them.
    let inbox = Arc::new(ClusterInbox {
        cluster: Arc::clone(&cluster),
        placed,
        controller: controller.clone(),
        broker: OnceLock::new(),
    });
    let identity = Identity {
        directory_id,
        cluster_id: properties
            .as_ref()
            .map(|properties| properties.cluster_id.clone()),
    };
    if let Some(transport) = connect(&identity, Arc::clone(&inbox) as Arc<dyn Inbox>)? {
        cluster.connect(transport);
        tasks.push(failures.spawn("the exchange of generations", checking));
        tasks.push(failures.spawn(
            "the listener to news of leaders",
            cluster::leader_updates::listen(
                Arc::clone(&cluster),
                controller.clone(),
                Arc::clone(&config),
            ),
        ));
    }
    // This task passes the addresses of joined brokers to the transport, so it starts once there is
    // a transport. Without these addresses this broker may not reach the controller.
    tasks.push(failures.spawn(
        "the follower of the voters",
        cluster::quorum::follow(
            Arc::clone(&cluster),
            controller.clone(),
            Arc::clone(&config),
        ),
    ));
    let refused = |reason| {
        let code = ErrorCode::DuplicateBrokerRegistration;
        ServeError::Refused(Refusal::new(code, reason))
    };
    let first = endpoints.first().ok_or(ServeError::NoListener)?;
    let info = BrokerInfo {
        node_id: config.node_id,
        directory_id,
        host: first.host.clone(),
        port: first.port,
        endpoints,
        rack: config.broker_rack.clone(),
        peer: config.peer_address.clone(),
        levels: Some(levels::KNOWN),
    };
    // An initial voter with a new data directory must join too: it may have been unregistered.
    let joins = !config.voters().contains(&config.node_id) || replacement_epoch(directory_id) > 0;
    let mut properties = properties;
    if joins && controller.read(|image| image.cluster_id().is_empty()) {
        logging::info!(voters = ?config.voters(), "joining the cluster");
        if properties.is_none() {
            // Save the directory id before registering. Otherwise a restart would generate another
            // id, which the cluster would refuse.
            let cluster_id = cluster::quorum::cluster_to_join(&cluster, &config).await;
            let joining = meta_properties(&config, cluster_id, directory_id);
            joining.write(&*disk, &directory)?;
            properties = Some(joining);
        }
        tokio::select! {
            biased;
            joined = cluster::quorum::join(&cluster, &config, &info) => {
                joined.map_err(ServeError::Refused)?;
            }
            // An existing member that only lacked its metadata receives it by replication, even if
            // the initial voters are gone.
            known = joined_cluster(&config, &controller, properties.as_ref()) => drop(known?),
            reason = cluster.disowned() => return Err(refused(reason)),
        }
    }
    let cluster_id = tokio::select! {
        biased;
        joined = joined_cluster(&config, &controller, properties.as_ref()) => joined?,
        reason = cluster.disowned() => return Err(refused(reason)),
    };
    if let Some(peers) = cluster.peers() {
        peers.set_cluster_id(cluster_id.clone());
    }
    if properties.is_none() {
        if !joins {
            check_restore_has_begun(&config, &controller)?;
        }
        meta_properties(&config, cluster_id.clone(), directory_id).write(&*disk, &directory)?;
    } else if !joins && check_restore_has_begun(&config, &controller).is_err() {
        logging::warn!(
            %cluster_id,
            "nothing is restored, since the data directory already has a cluster. To restore, \
             start all brokers on empty data directories, with the lost cluster's id as \
             cluster.id; otherwise remove streamgauge.remote.restore"
        );
    }

    tokio::select! {
        biased;
        () = controller.wait_rejoined() => {}
        reason = cluster.disowned() => return Err(refused(reason)),
    }

    // Before serving clients, wait until all partitions known to be on this broker are open.
    controller.wait_applied(known_to).await;

    let (stop, stopping) = watch::channel(false);
    let coordinators_clock = Clock::new(clock::steady_ms, clock::now_ms);
    let groups = GroupCoordinator::new(
        super::groups::group_config(&config),
        Arc::new(ImageLookup(controller.clone())),
        coordinators_clock.clone(),
    );
    let transactions = TransactionCoordinator::new(&config, coordinators_clock);
    let node = Arc::new(Node {
        directory: directory.clone(),
        ignores_case: MetaProperties::ignores_case(&*disk, &directory)?,
        controller,
        topics,
        producer_ids: Default::default(),
        audit: Arc::new(Audit::new(config.node_id, config.security.audit_enable)),
        stopping,
        cluster,
        config: Arc::clone(&config),
    });
    let cleaner = Arc::new(Cleaner::new(Arc::clone(&node.topics), Arc::clone(&config)));
    let registry = Arc::new(Registry::new(Arc::clone(&node)));
    let broker = Arc::new(Broker {
        node: Arc::clone(&node),
        groups,
        transactions,
        share_partitions: SharePartitions::new(
            Arc::clone(&node),
            Arc::new(ImageLookup(node.controller.clone())),
            dead_letters::producer(Arc::clone(&node)),
        ),
        jobs: Default::default(),
        notifier: Notifier::new(receivers, Arc::new(clock::now_ms)),
        results: Results::new(Arc::new(BrokerCluster::new(Arc::clone(&node)))),
        registry: Arc::clone(&registry),
        links: Arc::default(),
        fetch_sessions: FetchSessions::new(config.max_incremental_fetch_session_cache_slots),
        auto_creations: Default::default(),
        schemas: match external_registry {
            Some(external) => with_mirror_subjects(external, Arc::clone(&node)),
            None => registry,
        },
        shown_schemas: Default::default(),
        forwarding: Semaphore::new(FORWARDED_BYTES_MAX),
        coordinating: Default::default(),
        throttles: Throttles::new(config.security.quota_window_seconds),
        mutation_throttles: Throttles::new(config.security.controller_quota_window_seconds),
        flows: Default::default(),
        lag_history: Default::default(),
        telemetry: Default::default(),
        shards,
        cleaner,
        meters: Meters::new(clock::now_ms()),
        scrapes: Arc::new(Semaphore::new(SCRAPES_MAX)),
        queries: Arc::new(Semaphore::new(config.query.concurrent_max)),
        samples: Arc::new(Semaphore::new(config.query.concurrent_max)),
        transport: crate::api::in_process::transport,
        record_times: Default::default(),
        unstored_sessions: Default::default(),
    });
    let surroundings = TransactionSurroundings(Arc::downgrade(&broker));
    broker.transactions.connect(Arc::new(surroundings));
    let share_store = Arc::new(BrokerShareStore(Arc::downgrade(&broker)));
    broker
        .groups
        .connect_share_groups(config.share(), share_store);
    let _ = inbox.broker.set(Arc::downgrade(&broker));
    let upgrade = AutoUpgrade::open(&node, &disk);
    tokio::select! {
        biased;
        registered = node.register(&info) => registered.map_err(ServeError::Refused)?,
        reason = node.cluster.disowned() => return Err(refused(reason)),
    }
    tokio::select! {
        biased;
        () = restore::run(&node, &disk, store) => {}
        reason = node.cluster.disowned() => return Err(refused(reason)),
    }
    broker.follow_coordinators();
    let ending = {
        let (cluster, failures) = (Arc::clone(&node.cluster), failures.clone());
        async move {
            if is_outdated.await.is_ok() {
                failures.report("the check of the data directory", cluster.disowned().await);
            }
        }
    };
    tasks.extend([
        tokio::spawn(ending),
        failures.spawn(
            "the follower of coordinators' leadership",
            Arc::clone(&broker).follow_leadership(),
        ),
        failures.spawn(
            "the balancer of leaders",
            Arc::clone(&node).balance_leaders(),
        ),
        failures.spawn(
            "the check of the leader's clock",
            cluster::wrong_clock::hand_over(Arc::clone(&node)),
        ),
        failures.spawn(
            "the replication throttle",
            cluster::throttle::follow(Arc::clone(&node)),
        ),
        failures.spawn(
            "the follower of the cleaner's backoff",
            follow_cleaner_backoff(Arc::clone(&node), Arc::clone(&broker.cleaner)),
        ),
        failures.spawn(
            "the reporter of damaged replicas",
            cluster::damage::report(Arc::clone(&node)),
        ),
        failures.spawn(
            "the reporter of reassignments",
            cluster::reassignments::report(Arc::clone(&node)),
        ),
        failures.spawn(
            "the keeper of witnesses",
            cluster::witnesses::keep(Arc::clone(&node)),
        ),
        failures.spawn(
            "the tidying of the data directory",
            Arc::clone(&node).remove_strays(),
        ),
        failures.spawn("the keeper of the registration", node.stay_registered(info)),
        failures.spawn(
            "the monitor of the cluster",
            Arc::clone(&broker).raise_built_in_alerts(),
        ),
        failures.spawn(
            "the keeper of internal topics",
            Arc::clone(&broker).add_internal_replicas(),
        ),
        failures.spawn(
            "the retention of unread records",
            Arc::clone(&broker).release_read_records(),
        ),
    ]);
    tasks.extend(upgrade.map(|it| failures.spawn("the upgrade countdown", it.run())));
    Ok(Core {
        broker,
        cluster_id,
        stop,
        tasks,
    })
}

/// Fails if this broker is configured to restore, but the cluster was founded without a restore
/// because its first controller lacked the setting. Such a cluster has neither the lost records nor
/// their ACLs, so the other initial voters must not serve it.
fn check_restore_has_begun(
    config: &BrokerConfig,
    controller: &Controller,
) -> Result<(), ServeError> {
    let has_begun = controller.read(|image| image.store_claim().began_with_restore());
    if has_begun || !config.remote().restores {
        return Ok(());
    }
    Err(ServeError::Security {
        part: RESTORE.to_owned(),
        reason: "a broker without this setting has founded a new cluster. To restore, start all \
                 brokers with it, on empty data directories; to join that cluster, remove it"
            .to_owned(),
    })
}

/// Gives the cleaner the dynamic value of `log.cleaner.backoff.ms`, until the broker stops.
async fn follow_cleaner_backoff(node: Arc<Node>, cleaner: Arc<Cleaner>) {
    let mut metadata = node.controller.changes();
    loop {
        let backoff_ms = node
            .controller
            .read(|image| dynamic_long(image, node.id(), "log.cleaner.backoff.ms"));
        cleaner.set_backoff_ms(backoff_ms);
        tokio::select! {
            biased;
            () = node.stopping() => return,
            Ok(()) = metadata.changed() => {}
        }
    }
}

pub(super) fn meta_properties(
    config: &BrokerConfig,
    cluster_id: String,
    directory_id: Uuid,
) -> MetaProperties {
    MetaProperties {
        cluster_id,
        node_id: config.node_id,
        directory_id: streamgauge_process::ids::to_base64(directory_id),
    }
}

/// Waits until the metadata has a cluster id, and returns it. Fails if the configuration or the
/// data directory names another cluster.
async fn joined_cluster(
    config: &BrokerConfig,
    controller: &Controller,
    properties: Option<&MetaProperties>,
) -> Result<String, ServeError> {
    let mut changes = controller.changes();
    let mut said = false;
    let found = loop {
        let found = controller.read(|image| image.cluster_id().to_owned());
        if !found.is_empty() {
            break found;
        }
        if !said {
            said = true;
            logging::info!(
                voters = ?config.voters(),
                "waiting for a majority of the voters to form the cluster"
            );
        }
        if changes.changed().await.is_err() {
            return Err(ServeError::Controller(ControllerError::Open(
                "the metadata log has stopped".into(),
            )));
        }
    };
    let expected = config
        .cluster_id
        .as_ref()
        .or(properties.map(|properties| &properties.cluster_id));
    match expected {
        Some(expected) if *expected != found => {
            Err(ServeError::Controller(ControllerError::OtherCluster {
                found,
                expected: expected.clone(),
            }))
        }
        _ => Ok(found),
    }
}

/// The settings of a broker's jobs.
pub fn jobs_config(broker: &Broker) -> JobsConfig {
    let node = &broker.node;
    JobsConfig {
        reads: Default::default(),
        uptime: Default::default(),
        broker_id: node.id(),
        flush_interval_ms: node.config.aggregation_combine_interval_ms,
        delegated_records_min: 1_000,
        checkpoints: Default::default(),
        merger: Default::default(),
        registry: Arc::clone(&broker.schemas),
        clock: Arc::new(clock::now_ms),
    }
}

/// Fails if the data directory belongs to another node or cluster than the configured one.
pub(super) fn check_identity(
    config: &BrokerConfig,
    properties: Option<&MetaProperties>,
) -> Result<(), ServeError> {
    let Some(properties) = properties else {
        return Ok(());
    };
    if properties.node_id != config.node_id {
        return Err(ServeError::OtherNode(format!(
            "the data directory is that of node {}, but node.id is {}",
            properties.node_id, config.node_id
        )));
    }
    if let Some(expected) = &config.cluster_id
        && *expected != properties.cluster_id
    {
        return Err(ServeError::OtherNode(format!(
            "the data directory belongs to cluster {}, but cluster.id is {expected}",
            properties.cluster_id
        )));
    }
    Ok(())
}

/// The directory in which a shard keeps the hard states of its Raft groups.
pub fn shard_directory(directory: &Path, number: usize) -> PathBuf {
    directory.join(format!("{SHARD_DIRECTORY_PREFIX}-{number}"))
}
