//! Starting a broker from its configuration, and stopping it in order.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use streamgauge_alerting::receivers::Receivers;
use streamgauge_cluster::cluster::{Cluster, Transport};
use streamgauge_cluster::controller;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_cluster::controller::image::Endpoint;
use streamgauge_config::remote::{DRILL_DIR, drill_dir};
use streamgauge_config::security::ListenerSecurity;
use streamgauge_config::{BrokerConfig, Listener, advice, local_hostname};
use streamgauge_jobs::crashes::CrashDetector;
use streamgauge_jobs::{self as jobs, BrokerCluster, JobsHandle};
use streamgauge_links as links;
use streamgauge_node::login::Gate;
use streamgauge_node::services::Broker;
use streamgauge_node::services::lag_history::LagHistory;
use streamgauge_process::fatal::{Failure, Failures};
use streamgauge_process::logging;
use streamgauge_replica::peers::joining::JoiningPeer;
use streamgauge_replica::peers::{Inbox, Limits, Peers, PeersConfig};
use streamgauge_replica::replication::group::MESSAGE_BYTES_MAX;
use streamgauge_replica::shard::core::ShardSettings;
use streamgauge_replica::shard::event::Event;
use streamgauge_replica::shard::handle::ShardHandle;
use streamgauge_replica::shard::runner::{self, Outbound, Pools};
use streamgauge_security::Caller;
use streamgauge_storage::StorageError;
use streamgauge_storage::checkpoint::{CheckpointError, MetaProperties};
use streamgauge_storage::disk::Disk;
use streamgauge_storage::disk::reclaiming::ReclaimingDisk;
use streamgauge_storage::hard_state;
use streamgauge_storage::lock::{DirectoryLock, LockError};
use streamgauge_transport::tls::{Acceptor, PeerTls};
use streamgauge_web::http;
use streamgauge_web::metrics::{recorder, sampler};
use tokio::sync::{oneshot, watch};
use uuid::Uuid;

use super::accept::{self, Listening};
use super::core::{self, Core, Ground, Identity, check_identity, jobs_config, shard_directory};
use super::inbox::ShardOutbound;
use super::upgrade_check::{self, Confirmation};
use super::{addresses, declared, rejoin, space};

/// Why a broker did not start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("log.dirs names no directory")]
    NoDirectory,
    #[error("this version keeps its data in one directory; log.dirs names {0}")]
    SeveralDirectories(usize),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("{0}")]
    OtherNode(String),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Controller(#[from] controller::ControllerError),
    #[error("listener {listener}: {source}{}", listen_help(.source))]
    Listen { listener: String, source: io::Error },
    /// The errors in the receivers file, one per line.
    #[error("errors in alert.receivers.file:\n{0}")]
    Receivers(String),
    /// The validation errors in the configuration of links, one per line.
    #[error("{0}")]
    Links(String),
    #[error("{part}: {reason}")]
    Security { part: String, reason: String },
    #[error("no listener is configured")]
    NoListener,
    #[error("the cluster refuses this broker: {0}")]
    Refused(Refusal),
    /// The running brokers rule out a rolling upgrade.
    #[error("{0}")]
    Upgrade(String),
    #[error("starting threads: {0}")]
    Threads(io::Error),
    /// An essential part has failed while the broker started or served.
    #[error("{0}")]
    Failed(Failure),
}

fn listen_help(error: &io::Error) -> String {
    let help = match error.kind() {
        io::ErrorKind::AddrInUse => {
            "give this listener a port that no other listener or program uses"
        }
        _ => "",
    };
    streamgauge_common::message::with_help("", help)
}

/// A started broker, with the handles needed to stop it.
pub struct RunningBroker {
    pub broker: Arc<Broker>,
    /// The address of the first listener, with the port that the system chose if none was set.
    pub address: SocketAddr,
    /// The addresses of the web UI and the HTTP API. Empty if `http.listeners` is empty.
    pub http_addresses: Vec<SocketAddr>,
    /// Collects the failures of essential tasks and threads.
    pub failures: Failures,
    stop: watch::Sender<bool>,
    accepting: tokio::task::JoinHandle<()>,
    serving_http: tokio::task::JoinHandle<()>,
    auditing: tokio::task::JoinHandle<()>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
    jobs: JobsHandle,
    crash_watch: tokio::task::JoinHandle<()>,
    cleaners: Vec<JoinHandle<()>>,
    peers: Option<Peers>,
    shards: Vec<(ShardHandle, JoinHandle<()>)>,
    lock: DirectoryLock,
}

/// Runs a broker until the process receives SIGINT or SIGTERM, or until an essential part fails.
/// The process must exit after [`ServeError::Failed`].
pub async fn serve(config: BrokerConfig) -> Result<(), ServeError> {
    let failures = Failures::default();
    let mut serving = Box::pin(serve_until_told(config, &failures));
    let failure = tokio::select! {
        biased;
        failure = failures.first() => failure,
        served = &mut serving => return served,
    };
    // Skip the orderly stop, which could hang on the failed part. Leak the future to keep the data
    // directory locked, since other threads may write until the process exits.
    std::mem::forget(serving);
    Err(ServeError::Failed(failure))
}

async fn serve_until_told(config: BrokerConfig, failures: &Failures) -> Result<(), ServeError> {
    // Handle stop signals during startup too, which may wait for other brokers.
    let running = tokio::select! {
        running = start_guarded(config, failures) => running?,
        () = told_to_stop() => return Ok(()),
    };
    // Log this warning last, where the user looks for the address.
    if let Some(warning) = port_warning(&running.broker.node.config, &running.http_addresses) {
        logging::warn!("{warning}");
    }
    told_to_stop().await;
    logging::info!("stopping");
    running.stop().await;
    Ok(())
}

/// Returns a warning if the HTTP listener had to fall back from its default port to another.
fn port_warning(config: &BrokerConfig, bound: &[SocketAddr]) -> Option<String> {
    let (wanted, taken) = (config.http_listeners.first()?.port, bound.first()?.port());
    (wanted != 0 && wanted != taken).then(|| {
        format!(
            "port {wanted} is in use, so the web UI and the HTTP API are on port {taken}; \
             set http.listeners to choose a port"
        )
    })
}

/// Returns when the process gets SIGINT or SIGTERM.
pub async fn told_to_stop() {
    use tokio::signal::unix::{SignalKind, signal};
    match signal(SignalKind::terminate()) {
        Ok(mut terminate) => {
            tokio::select! {
                _ = tokio::signal::ctrl_c() => {}
                _ = terminate.recv() => {}
            }
        }
        Err(_) => drop(tokio::signal::ctrl_c().await),
    }
}

/// Starts a broker: data directory, shards, metadata, coordinators, and the listener last.
pub async fn start(config: BrokerConfig) -> Result<RunningBroker, ServeError> {
    start_guarded(config, &Failures::default()).await
}

/// Like [`start`], but reports failures of essential parts to `failures`, even during startup.
async fn start_guarded(
    mut config: BrokerConfig,
    failures: &Failures,
) -> Result<RunningBroker, ServeError> {
    let is_drill = drill_dir(&config.settings).is_some();
    if is_drill {
        logging::warn!(
            "this is a drill: it only reads the remote store, and has no links or alert receivers"
        );
        config.alert_receivers_file = None;
    }
    let config = Arc::new(config);
    for advice in advice::on_broker(&config) {
        logging::warn!("{advice}");
    }
    let directory = data_directory(&config)?;
    let disk: Arc<dyn Disk> = Arc::new(ReclaimingDisk::start().map_err(ServeError::Threads)?);
    let properties = MetaProperties::read(&*disk, &directory)?;
    // Reject another node's or cluster's directory before anything is opened.
    check_identity(&config, properties.as_ref())?;
    let peer_tls = config.security.peer_certs_dir.as_ref();
    let peer_tls = peer_tls
        .map(|directory| PeerTls::new(directory, config.node_id))
        .transpose();
    let peer_tls = peer_tls.map_err(|reason| ServeError::Security {
        part: "streamgauge.peer.certs.dir".to_owned(),
        reason,
    })?;
    let saved_addresses = addresses::read(&directory);
    let mut peer_addresses = saved_addresses.clone();
    peer_addresses.extend(config.join_peers());
    peer_addresses.extend(config.controller_quorum_voters.clone());
    peer_addresses.remove(&config.node_id);
    let is_new = properties.is_none();
    let cluster_id = properties
        .map(|it| it.cluster_id)
        .or(config.cluster_id.clone());
    let joining_peer = JoiningPeer::new(config.node_id, cluster_id, peer_tls.as_ref());
    upgrade_check::check(&joining_peer, &peer_addresses).await?;

    disk.create_dir_all(&directory)
        .map_err(|error| ServeError::Storage(StorageError::from(error)))?;
    let lock = DirectoryLock::acquire(&directory)?;
    raise_file_limit();
    super::machine::limit_working_memory(&config);

    // Bind before opening the data, so that a port conflict fails fast. Clients that connect early
    // wait in the backlog.
    let (listeners, endpoints) = listen(&config)?;
    let address = listeners
        .first()
        .and_then(|(_, socket)| socket.local_addr().ok())
        .ok_or(ServeError::NoListener)?;

    let http_gate = gate(&config.security.http)?;
    let gates = listeners.iter().map(|(gate, _)| &**gate);
    let acceptors = acceptors(gates.chain([&http_gate]), peer_tls.as_ref());
    let http_listeners = http::listen(&config).await;
    let http_listeners =
        http_listeners.map_err(|(listener, source)| ServeError::Listen { listener, source })?;
    let http_addresses: Vec<SocketAddr> = http_listeners
        .iter()
        .take(config.http_listeners.len())
        .filter_map(|listener| listener.local_addr().ok())
        .collect();

    let schemes = || {
        config
            .http_listeners
            .iter()
            .map(|listener| listener.name.to_lowercase())
    };
    let page_url = page_url(&schemes().next().unwrap_or_default(), &http_addresses);
    let receivers = match &config.alert_receivers_file {
        Some(path) => Receivers::load(path, &page_url).map_err(ServeError::Receivers)?,
        None => Receivers::none(page_url.clone()),
    };

    let link_configs = match is_drill {
        true => Default::default(),
        false => links::config::load(&config).map_err(ServeError::Links)?,
    };
    let peer_socket = match config.peer_bind_address() {
        Some(address) => {
            let failed = |source| ServeError::Listen {
                listener: format!("for other brokers, {address}"),
                source,
            };
            Some(
                tokio::net::TcpListener::bind(address)
                    .await
                    .map_err(failed)?,
            )
        }
        None => None,
    };
    if let Some(socket) = &peer_socket {
        rejoin::if_empty(&config, &*disk, &directory, socket, peer_tls.as_ref()).await?;
    }
    let config = rejoin::config_for_restore(&config, &*disk, &directory).await?;

    let cluster = Arc::new(Cluster::new(config.node_id));
    let disk = match space::open(&config, Arc::clone(&disk), &directory) {
        Some(space) => cluster.space.get_or_init(|| space).disk(),
        None => disk,
    };
    let outbound: Arc<dyn Outbound> = Arc::new(ShardOutbound(Arc::clone(&cluster)));
    let shards = start_shards(&config, &directory, &disk, &outbound, &cluster, failures)?;
    let ground = Ground {
        config: Arc::clone(&config),
        endpoints,
        directory: directory.clone(),
        disk,
        shards: shards.iter().map(|(handle, _)| handle.clone()).collect(),
        cluster: Arc::clone(&cluster),
        receivers,
        failures: failures.clone(),
    };
    let mut peers = None;
    let connect = |identity: &Identity, inbox: Arc<dyn Inbox>| {
        let Some(listener) = peer_socket else {
            return Ok(None);
        };
        let started = Peers::start(
            PeersConfig {
                node_id: config.node_id,
                directory_id: identity.directory_id,
                cluster_id: identity.cluster_id.clone(),
                listener,
                peers: peer_addresses.clone(),
                limits: Limits::default(),
                tls: peer_tls.clone(),
                failures: failures.clone(),
            },
            inbox,
        )
        .map_err(ServeError::Threads)?;
        peers = Some(started.clone());
        Ok(Some(Arc::new(started) as Arc<dyn Transport>))
    };
    let mut confirmation =
        Confirmation::new(&joining_peer, &peer_addresses, &cluster.earlier_peers);
    if is_new {
        // A new broker has no metadata, so confirm the previous release's peers first. Otherwise
        // the first connections to them would be refused.
        confirmation.ask().await;
    }
    let Core {
        broker,
        cluster_id,
        stop,
        mut tasks,
    } = tokio::select! {
        biased;
        core = core::start(ground, None, connect) => core?,
        never = confirmation.keep_asking() => match never {},
    };
    broker.node.controller.set_own_cores(shards.len());
    let checked = streamgauge_tiering::restore::check_is_drill(&broker.node).await;
    checked.map_err(|reason| ServeError::Security {
        part: DRILL_DIR.to_owned(),
        reason,
    })?;
    let tiering = streamgauge_tiering::start(Arc::clone(&broker.node), &broker.shards);
    tasks.push(failures.spawn("tiered storage", tiering.map_err(ServeError::Threads)?));
    let activity_file = directory.join("job-activity.json");
    let crashes = Arc::new(CrashDetector::open(&activity_file));
    let watching = Arc::clone(&crashes).watch(activity_file, stop.subscribe());
    let crash_watch = failures.spawn("the writer of job-activity.json", watching);
    let job_cluster = Arc::new(job_cluster(&broker, crashes));
    tasks.push(tokio::spawn(Arc::clone(&job_cluster).pause_suspects()));
    let jobs = jobs::start(
        job_cluster,
        jobs_config(&broker),
        Arc::clone(&broker.jobs),
        failures,
    );
    let jobs = jobs.map_err(ServeError::Threads)?;
    let cleaners = broker
        .cleaner
        .start(&stop.subscribe(), failures)
        .map_err(ServeError::Threads)?;
    tasks.push(tokio::spawn(declared::apply_directory(Arc::clone(&broker))));
    tasks.push(tokio::spawn(addresses::follow(
        Arc::clone(&broker.node),
        saved_addresses,
    )));
    // This is not in `core::start`, because the lookup of alert values searches logs on blocking
    // threads, which the simulator cannot schedule.
    broker.connect_alert_values();
    let caching = broker.results.cache_in(directory.join("results.cache"));
    tasks.push(tokio::spawn(caching));
    tasks.push(tokio::spawn(sampler::run(Arc::clone(&broker))));
    tasks.push(tokio::spawn(recorder::run(Arc::clone(&broker))));
    let here = Arc::clone(&broker);
    tasks.push(failures.spawn("the monitor of this machine", async move {
        here.notifier.monitor_machine(&here.node, &acceptors).await;
    }));
    let recalling = jobs::status::recall::run(Arc::clone(&broker.node), Arc::clone(&broker.jobs));
    tasks.push(tokio::spawn(recalling));
    let linking = links::run(
        Arc::clone(&broker.links),
        link_configs,
        Arc::clone(&broker.node),
        (broker.transport)(&broker, Caller::broker()),
    );
    tasks.push(failures.spawn("the supervisor of links", linking));
    if let Some(path) = config.alert_receivers_file.clone() {
        let broker = Arc::clone(&broker);
        tasks.push(
            failures.spawn("the reader of alert.receivers.file", async move {
                broker.notifier.follow_receivers(path, page_url).await;
            }),
        );
    }
    tasks.push(failures.spawn(
        "the watcher of consumer groups",
        LagHistory::follow(Arc::clone(&broker)),
    ));
    let serving_http = http::run(
        Arc::clone(&broker),
        http_gate,
        http_listeners,
        stop.subscribe(),
    );
    let serving_http = failures.spawn("the HTTP listeners", serving_http);
    let accepting = accept::run(Arc::clone(&broker), listeners, stop.subscribe());
    let accepting = failures.spawn("the listeners for clients", accepting);
    logging::info!(
        %address,
        listeners = %names(&config.listeners),
        advertised = %names(&config.advertised_listeners),
        node_id = config.node_id,
        %cluster_id,
        data_dir = %directory.display(),
        "listening"
    );
    for (scheme, address) in schemes().zip(&http_addresses) {
        logging::info!("the page is at {scheme}://{address}");
    }
    Ok(RunningBroker {
        auditing: failures.spawn("the writer of the audit", Arc::clone(&broker).keep_audit()),
        broker,
        address,
        http_addresses,
        failures: failures.clone(),
        stop,
        accepting,
        serving_http,
        tasks,
        jobs,
        crash_watch,
        cleaners,
        peers,
        shards,
        lock,
    })
}

/// How long a stopping broker waits for its leadership transfers to finish.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(3);

impl RunningBroker {
    /// Hands the leadership of all partitions to replicas elsewhere, so that clients see one change
    /// of leader and no error.
    async fn hand_over(&self) {
        if self.peers.is_none() {
            return;
        }
        let deadline = tokio::time::Instant::now() + HAND_OVER_PATIENCE;
        loop {
            let mut led: Vec<_> = self
                .broker
                .node
                .topics
                .all()
                .iter()
                .flat_map(|topic| topic.handles())
                .filter(|partition| {
                    let view = partition.view();
                    view.is_serving() && view.in_sync().len() > 1
                })
                .collect();
            let log = self.broker.node.controller.log();
            if log.view().is_serving() && log.view().in_sync().len() > 1 {
                led.push(log.clone());
            }
            if led.is_empty() || tokio::time::Instant::now() >= deadline {
                return;
            }
            for partition in &led {
                partition.transfer(None);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Stops the broker. Stops serving requests, then syncs and closes the logs, so that the next
    /// start need not scan them.
    pub async fn stop(mut self) {
        // An error only means that no receiver is left.
        let _ = self.stop.send(true);
        let patience =
            Duration::from_millis(self.broker.node.config.shutdown_timeout_ms.unsigned_abs());
        if tokio::time::timeout(HAND_OVER_PATIENCE, &mut self.auditing)
            .await
            .is_err()
        {
            logging::warn!("the last audit events could not be written");
            self.auditing.abort();
        }
        self.hand_over().await;
        // No task tracks leadership changes any more, so resign here. Otherwise a member that waits
        // for the rest of its group would keep its connection open and delay the shutdown.
        self.broker.resign_coordinators();
        let connections = async { tokio::join!(self.accepting, &mut self.serving_http) };
        if tokio::time::timeout(patience, connections).await.is_err() {
            logging::warn!("connections did not end in time");
            self.serving_http.abort();
        }
        // Stop the jobs before the shards, because jobs write their checkpoints to partitions.
        if tokio::time::timeout(patience, self.jobs.stop())
            .await
            .is_err()
        {
            logging::warn!("aggregations did not end in time");
        }
        // A panic of this task has already been reported to `failures`.
        drop(self.crash_watch.await);
        for task in &self.tasks {
            task.abort();
        }
        if let Some(peers) = &self.peers {
            peers.stop().await;
        }
        let mut closing = Vec::new();
        for (shard, _) in &self.shards {
            let (reply, closed) = oneshot::channel();
            shard.send(Event::Close { reply });
            closing.push(closed);
        }
        for closed in closing {
            // A shard that has ended already has nothing to close.
            drop(closed.await);
        }
        for cleaner in self.cleaners {
            // The cleaners are ending: they got the stop signal, and the shards have answered their
            // requests.
            drop(cleaner.join());
        }
        for (shard, thread) in self.shards {
            drop(shard);
            // A panic of this thread has already been reported to `failures`.
            drop(thread.join());
        }
        drop(self.lock);
        logging::info!("stopped");
    }
}

fn job_cluster(broker: &Broker, crashes: Arc<CrashDetector>) -> BrokerCluster {
    let memory_bytes = super::machine::available_bytes().and_then(|bytes| bytes.try_into().ok());
    BrokerCluster::new(Arc::clone(&broker.node)).with_safeguards(memory_bytes, crashes)
}

fn data_directory(config: &BrokerConfig) -> Result<PathBuf, ServeError> {
    match config.log_dirs.as_slice() {
        [] => Err(ServeError::NoDirectory),
        [directory] => Ok(directory.clone()),
        several => Err(ServeError::SeveralDirectories(several.len())),
    }
}

/// The URL of the web UI, for links in messages. Empty if there is no HTTP listener.
fn page_url(scheme: &str, addresses: &[SocketAddr]) -> String {
    match addresses.first() {
        Some(address) if address.ip().is_unspecified() => {
            format!("{scheme}://{}:{}", local_hostname(), address.port())
        }
        Some(address) => format!("{scheme}://{address}"),
        None => String::new(),
    }
}

/// Raises the soft limit on open files. Each open partition holds a file, so 1024 is too few.
fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let Some(before) = limit.current.filter(|_| limit.current != limit.maximum) else {
        return;
    };
    // macOS has no hard limit, but rejects a soft limit above `kern.maxfilesperproc`.
    let halves = std::iter::successors(limit.maximum.or(Some(1 << 20)), |files| Some(files / 2));
    let is_raised = halves.take_while(|files| *files > before).any(|files| {
        let current = Some(files);
        setrlimit(Resource::Nofile, Rlimit { current, ..limit }).is_ok()
    });
    if !is_raised {
        logging::warn!(
            limit = before,
            "the limit on open files could not be raised"
        );
    }
}

fn start_shards(
    config: &BrokerConfig,
    directory: &std::path::Path,
    disk: &Arc<dyn Disk>,
    outbound: &Arc<dyn Outbound>,
    cluster: &Cluster,
    failures: &Failures,
) -> Result<Vec<(ShardHandle, JoinHandle<()>)>, ServeError> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let wanted = config.shards.unwrap_or(cores);
    let count = shards_count(&**disk, directory, wanted)?;
    let pools = Pools::start(count, failures).map_err(ServeError::Threads)?;
    let settings = (0..count).map(|number| ShardSettings {
        broker_id: config.node_id,
        number: u32::try_from(number).unwrap_or(u32::MAX),
        directory: shard_directory(directory, number),
        retention_check_interval_ms: config.log_retention_check_interval_ms,
        producer_expiration_ms: config.producer_id_expiration_ms,
        producer_expiration_check_interval_ms: config.producer_id_expiration_check_interval_ms,
        seed: Uuid::new_v4().as_u128() as u64,
        message_bytes_max: MESSAGE_BYTES_MAX,
        quotas: Arc::clone(&cluster.quotas),
        changes: Arc::clone(&cluster.changes),
        backlogs: Arc::clone(&cluster.backlogs),
        journal_file_bytes: streamgauge_storage::journal::FILE_BYTES,
    });
    Ok(runner::start_all(
        settings,
        disk,
        cluster.space.get(),
        &pools,
        outbound,
        failures,
    )?)
}

/// The number of shards to start: as many as the data directory was created with, or `wanted` for a
/// new directory. A partition's shard depends on its hash and on this count, and the shard stores
/// its Raft state. With another count, a Raft group would lose its term and vote, and could vote
/// twice.
fn shards_count(
    disk: &dyn Disk,
    directory: &std::path::Path,
    wanted: usize,
) -> Result<usize, StorageError> {
    // Count up to the first missing shard directory. They are created in order, and an interrupted
    // first start has not led any partition yet.
    let mut existing = 0;
    while hard_state::has_existed(disk, &shard_directory(directory, existing))? {
        existing += 1;
    }
    if existing == 0 || existing == wanted {
        return Ok(wanted);
    }
    logging::warn!(
        existing,
        wanted,
        "the data directory keeps the number of shards that it was created with"
    );
    Ok(existing)
}

/// Opens all listeners. Also returns the advertised address of each.
fn listen(config: &BrokerConfig) -> Result<(Vec<Listening>, Vec<Endpoint>), ServeError> {
    let mut listening = Vec::new();
    let mut endpoints = Vec::new();
    let listeners = config.listeners.iter().zip(&config.advertised_listeners);
    for ((listener, advertised), security) in listeners.zip(&config.security.listeners) {
        let failed = |source| ServeError::Listen {
            listener: listener.to_string(),
            source,
        };
        let socket = accept::listen(resolve(listener).map_err(failed)?, config).map_err(failed)?;
        let port = match advertised.port {
            0 => socket.local_addr().map_err(failed)?.port(),
            port => port,
        };
        endpoints.push(Endpoint {
            listener: listener.name.clone(),
            host: advertised.host.clone(),
            port,
        });
        listening.push((Arc::new(gate(security)?), socket));
    }
    Ok((listening, endpoints))
}

fn gate(security: &ListenerSecurity) -> Result<Gate, ServeError> {
    Gate::new(security).map_err(|reason| ServeError::Security {
        part: format!("listener {}", security.name),
        reason,
    })
}

/// The listeners with TLS, by name.
fn acceptors<'a>(
    gates: impl Iterator<Item = &'a Gate>,
    peer: Option<&PeerTls>,
) -> Vec<(String, Acceptor)> {
    let named = gates.filter_map(|gate| Some((gate.config.name.clone(), gate.acceptor()?.clone())));
    let peer = peer.map(|tls| ("peer".to_owned(), tls.acceptor.clone()));
    named.chain(peer).collect()
}

fn names(listeners: &[Listener]) -> String {
    let names: Vec<String> = listeners.iter().map(Listener::to_string).collect();
    names.join(",")
}

fn resolve(listener: &Listener) -> io::Result<SocketAddr> {
    if listener.host.is_empty() {
        return Ok(SocketAddr::from((
            std::net::Ipv6Addr::UNSPECIFIED,
            listener.port,
        )));
    }
    (listener.host.as_str(), listener.port)
        .to_socket_addrs()?
        .next()
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the host has no address"))
}

#[cfg(test)]
mod tests {
    use streamgauge_config::ConfigLoader;
    use streamgauge_storage::disk::real::RealDisk;

    use super::*;

    #[test]
    fn a_data_directory_keeps_its_number_of_shards() {
        let directory = tempfile::tempdir().unwrap();
        let count = |wanted| shards_count(&RealDisk, directory.path(), wanted).unwrap();
        assert_eq!(count(3), 3);
        for number in 0..3 {
            RealDisk
                .create_dir_all(&shard_directory(directory.path(), number))
                .unwrap();
        }
        assert_eq!(count(3), 3);
        assert_eq!(count(1), 3);
        assert_eq!(count(8), 3);
        // The checkpoint of a lost directory counts, so that opening the shard reports the loss.
        let lost = shard_directory(directory.path(), 3);
        std::fs::write(hard_state::checkpoint::path(&lost), "").unwrap();
        assert_eq!(count(8), 4);
    }

    #[tokio::test]
    async fn a_default_http_port_that_is_in_use_is_reported_with_its_replacement() {
        let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let default = other.local_addr().unwrap();
        let mut config = ConfigLoader::new().finish("localhost").unwrap();
        config.http_listeners[0].port = default.port();
        let bound = http::listen(&config).await.unwrap()[0]
            .local_addr()
            .unwrap();
        let warning = port_warning(&config, &[bound]).unwrap();
        let expected = format!(
            "port {} is in use, so the web UI and the HTTP API are on port {};",
            default.port(),
            bound.port()
        );
        assert!(warning.starts_with(&expected), "{warning}");

        assert_eq!(port_warning(&config, &[default]), None);
        config.http_listeners[0].port = 0;
        assert_eq!(port_warning(&config, &[bound]), None);
    }
}
