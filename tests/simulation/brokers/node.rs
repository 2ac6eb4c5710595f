//! A broker: the production core on a disk in memory, with a runtime of its own. The world moves
//! its clock and turns its shards.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, unbounded};
use streamgauge_alerting::receivers::Receivers;
use streamgauge_cluster::cluster::{Cluster, Transport};
use streamgauge_cluster::controller::image::Endpoint;
use streamgauge_config::{BrokerConfig, ConfigLoader};
use streamgauge_jobs::status::JobStatus;
use streamgauge_jobs::{BrokerCluster, CheckpointPolicy, JobsConfig, SharedReads, supervise};
use streamgauge_node::services::Broker;
use streamgauge_process::clock::{self, Clock};
use streamgauge_process::fatal::Failures;
use streamgauge_replica::peers::{GroupMessage, Inbox};
use streamgauge_replica::shard::core::open_shards;
use streamgauge_replica::shard::core::{Shard, ShardSettings};
use streamgauge_replica::shard::event::{Effect, Event};
use streamgauge_replica::shard::handle::ShardHandle;
use streamgauge_server::api;
use streamgauge_server::api::Peer;
use streamgauge_server::server::core;
use streamgauge_server::server::core::{Ground, jobs_config, shard_directory};
use streamgauge_storage::StorageError;
use streamgauge_storage::checkpoint::MetaProperties;
use streamgauge_storage::disk::Disk;
use streamgauge_storage::disk::sim::{SECTOR_BYTES, SimDisk};
use streamgauge_storage::log::Log;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use uuid::Uuid;

use crate::host;
use crate::links::{self, Source};
use crate::network::{Content, Letter, Network, Place, Wire, broker_id, broker_index};
use crate::shares;
use crate::tiers::{self, SimulatedStore};

const DIRECTORY: &str = "/data";
const LISTENER: &str = "PLAINTEXT";

/// Partitions of `__consumer_offsets`.
pub const OFFSETS_PARTITIONS: i32 = 2;

/// Partitions of `__transaction_state`.
pub const STATE_PARTITIONS: i32 = 2;

/// The same interval as in `shard::runner`.
const TICK_MS: u64 = 100;

/// A fault of the disk that has not been repaired yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    None,
    /// The disk is full or refuses writes.
    Writes,
    /// A sync failed, or power is about to fail. Only a restart helps.
    Fatal,
}

/// The outcome of starting a broker.
#[derive(Default)]
struct Start {
    inbox: Option<Arc<dyn Inbox>>,
    broker: Option<Arc<Broker>>,
    failed: Option<String>,
    /// Kept because all tasks end when these senders are dropped.
    stop: Option<(watch::Sender<bool>, watch::Sender<bool>)>,
}

/// A running process.
struct Life {
    shards: Vec<(Shard, Sender<Event>, Receiver<Event>)>,
    /// Each with the mailbox of its shard.
    effects: Vec<(Effect, Sender<Event>)>,
    next_tick_ms: u64,
    start: Arc<Mutex<Start>>,
    failures: Failures,
    /// The open connections, by client.
    peers: BTreeMap<u32, Peer>,
    runtime: Runtime,
}

pub struct Node {
    index: usize,
    nodes: usize,
    pub disk: SimDisk,
    pub trouble: Trouble,
    /// Difference between the node's wall clock and the world's.
    pub skew_ms: i64,
    /// The source of the cluster's link, if it has one.
    pub source: Option<Source>,
    /// The store of the cluster's tiered topics, if it has one.
    pub store: Option<SimulatedStore>,
    /// Whether the cluster saves all its topics, and whether it begins with a restore.
    pub backs_up_all: bool,
    pub restores: bool,
    /// Share sessions end with their connection, so connections then outlast a request.
    pub has_share_groups: bool,
    pub receivers: Receivers,
    network: Network,
    clock: &'static Clock,
    life: Option<Life>,
}

impl Node {
    pub fn new(index: usize, nodes: usize, skew_ms: i64, network: Network) -> Self {
        Self {
            index,
            nodes,
            disk: SimDisk::new(),
            trouble: Trouble::None,
            skew_ms,
            source: None,
            store: None,
            backs_up_all: false,
            restores: false,
            has_share_groups: false,
            receivers: Receivers::default(),
            network,
            clock: host::new_clock(),
            life: None,
        }
    }

    pub fn is_up(&self) -> bool {
        self.life.is_some()
    }

    /// The broker, once it has joined its cluster.
    pub fn broker(&self) -> Option<Arc<Broker>> {
        self.start_of(|start| start.broker.clone())
    }

    /// The state of each aggregation that runs here.
    pub fn jobs(&self) -> Vec<JobStatus> {
        self.broker()
            .map_or_else(Vec::new, |broker| broker.jobs.all())
    }

    /// The reason why the broker does not start, if it has failed to.
    pub fn failure(&self) -> Option<String> {
        self.start_of(|start| start.failed.clone())
    }

    fn start_of<T>(&self, look: impl FnOnce(&Start) -> Option<T>) -> Option<T> {
        let life = self.life.as_ref()?;
        look(&life.start.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sets the clocks of this thread to this broker's, and returns the broker's time.
    fn enter(&self, now_ms: u64) -> i64 {
        let wall_ms = host::WALL_START_MS + to_i64(now_ms) + self.skew_ms;
        host::set_clocks(wall_ms, to_i64(now_ms));
        clock::enter(self.clock);
        clock::now_ms()
    }

    /// The last file of a partition's log with synced data, and the length of that data.
    fn synced(&self, partition: &str) -> Option<(PathBuf, u64)> {
        let directory = Path::new(DIRECTORY).join(partition);
        let synced = Log::recovery_point(&self.disk, &directory);
        let path = directory.join(format!("{:020}.log", synced.base_offset));
        let there = self.disk.list(&directory).unwrap_or_default();
        let is_there = there.iter().any(|name| path.ends_with(name));
        (synced.position > 0 && is_there).then_some((path, synced.position))
    }

    /// The directories of partitions.
    pub fn partition_directories(&self) -> Vec<String> {
        let names = self.disk.list(Path::new(DIRECTORY)).unwrap_or_default();
        let is_one = |name: &String| {
            let directory = Path::new(DIRECTORY).join(name);
            Log::topic_id(&self.disk, &directory).is_ok_and(|id| id.is_some())
        };
        names.into_iter().filter(is_one).collect()
    }

    /// Flips a bit in the synced part of a partition's log. Returns false if there is none.
    pub fn flip_bit(&self, partition: &str, place: u64) -> bool {
        let Some((path, length)) = self.synced(partition) else {
            return false;
        };
        self.disk.flip_bit(&path, (place % (length * 8)) as usize);
        true
    }

    /// Loses a partition's last segment, the file with its topic id, or its directory.
    pub fn lose_file(&self, partition: &str, which: u64) -> bool {
        let Some((segment, _)) = self.synced(partition) else {
            return false;
        };
        let directory = Path::new(DIRECTORY).join(partition);
        let paths = [segment, directory.join("partition.metadata"), directory];
        drop(self.disk.lose(&paths[(which % 3) as usize]));
        true
    }

    /// Copies a synced sector over another one, in the same partition or in another, as after a
    /// write to the wrong place.
    pub fn misdirect(&self, from: &str, to: &str, places: (u64, u64)) -> bool {
        let sector = |partition, place: u64| {
            let (path, length) = self.synced(partition)?;
            let sectors = length / SECTOR_BYTES as u64;
            (sectors > 0).then(|| (path, (place % sectors) as usize))
        };
        let (Some(from), Some(to)) = (sector(from, places.0), sector(to, places.1)) else {
            return false;
        };
        if from == to {
            return false;
        }
        self.disk.misdirect((&from.0, from.1), (&to.0, to.1));
        true
    }

    /// Starts the process. It serves as soon as the rest of the cluster allows it.
    pub fn start(&mut self, now_ms: u64, seed: u64) -> Result<(), StorageError> {
        self.clock = host::new_clock();
        let wall_ms = self.enter(now_ms);
        let config = Arc::new(self.config());
        let directory = PathBuf::from(DIRECTORY);
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        disk.create_dir_all(&directory)?;
        let cluster = Arc::new(Cluster::new(config.node_id));
        let settings = (0..self.shards()).map(|number| ShardSettings {
            broker_id: config.node_id,
            number: number as u32,
            directory: shard_directory(&directory, number),
            retention_check_interval_ms: if self.store.is_some() { 1_000 } else { 5_000 },
            producer_expiration_ms: config.producer_id_expiration_ms,
            producer_expiration_check_interval_ms: 5_000,
            seed: seed.wrapping_add((number as u64) << 24),
            // Gaps are larger, so that followers get them in parts.
            message_bytes_max: 20_000,
            quotas: Arc::clone(&cluster.quotas),
            changes: Arc::clone(&cluster.changes),
            backlogs: Arc::clone(&cluster.backlogs),
            journal_file_bytes: 20_000,
        });
        // Some brokers begin as earlier releases did, with a journal for each shard.
        let is_new = !disk.exists(&shard_directory(&directory, 0))?;
        let shards = match is_new && seed.is_multiple_of(3) {
            true => {
                let open = |settings| Shard::open(settings, Arc::clone(&disk), wall_ms);
                settings.map(open).collect::<Result<_, _>>()?
            }
            false => open_shards(settings, &disk, wall_ms)?,
        };
        let shards = Vec::from_iter(shards.into_iter().map(|shard| {
            let (mailbox, events) = unbounded();
            (shard, mailbox, events)
        }));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime without threads");
        let start = Arc::new(Mutex::new(Start::default()));
        let failures = Failures::default();
        let ground = Ground {
            endpoints: vec![Endpoint {
                listener: LISTENER.to_owned(),
                host: format!("broker-{}", self.index),
                port: 9092,
            }],
            directory,
            disk,
            shards: Vec::from_iter(shards.iter().map(|it| ShardHandle::new(it.1.clone()))),
            cluster,
            config,
            receivers: self.receivers.clone(),
            failures: failures.clone(),
        };
        let wire = (self.nodes > 1).then(|| {
            Arc::new(Wire {
                network: self.network.clone(),
                broker: self.index,
            }) as Arc<dyn Transport>
        });
        runtime.spawn(run(
            ground,
            wire,
            Arc::clone(&start),
            self.network.clone(),
            self.index,
            self.source.clone(),
            self.store.clone(),
        ));
        self.life = Some(Life {
            shards,
            effects: Vec::new(),
            next_tick_ms: now_ms + TICK_MS,
            start,
            failures,
            peers: BTreeMap::new(),
            runtime,
        });
        Ok(())
    }

    fn shards(&self) -> usize {
        2 - self.index % 2
    }

    fn config(&self) -> BrokerConfig {
        let mut loader = ConfigLoader::new();
        let voters: Vec<String> = (0..self.nodes)
            .map(|index| format!("{}@broker-{index}:9093", broker_id(index)))
            .collect();
        let replicas = self.nodes.min(3).to_string();
        let majority = (self.nodes.min(3) / 2 + 1).to_string();
        let settings = [
            ("node.id", broker_id(self.index).to_string()),
            ("streamgauge.shards", self.shards().to_string()),
            ("streamgauge.remote.backup", self.backs_up_all.to_string()),
            ("streamgauge.remote.restore", self.restores.to_string()),
            // Messages are small here. The default would keep the windows of backlogs wide open.
            ("streamgauge.catch.up.min.rate", "200000".into()),
            ("default.replication.factor", replicas),
            ("min.insync.replicas", majority),
            (
                "offsets.topic.num.partitions",
                OFFSETS_PARTITIONS.to_string(),
            ),
            (
                "transaction.state.log.num.partitions",
                STATE_PARTITIONS.to_string(),
            ),
            (
                "transaction.abort.timed.out.transaction.cleanup.interval.ms",
                "2000".to_owned(),
            ),
            ("group.initial.rebalance.delay.ms", "200".into()),
            ("leader.imbalance.check.interval.seconds", "7".into()),
            ("log.segment.bytes", "1048576".into()),
            // The topics of the coordinators are compacted. Their segments must be sealed for that.
            ("log.roll.ms", "2000".into()),
            ("log.cleaner.backoff.ms", "700".into()),
            ("log.cleaner.min.cleanable.ratio", "0.2".into()),
            ("log.cleaner.delete.retention.ms", "3000".into()),
            (
                "metadata.log.max.record.bytes.between.snapshots",
                "4000".into(),
            ),
        ];
        for (name, value) in settings {
            loader.program(name, &value);
        }
        if self.store.is_some() {
            for (name, value) in tiers::SETTINGS {
                loader.program(name, value);
            }
        }
        if self.backs_up_all {
            loader.program("log.segment.delete.delay.ms", "1000");
            loader.program("log.roll.ms", "30000");
            // Faults can leave the save point overdue, and no operator would lift the hold.
            loader.program("streamgauge.remote.restore.accept.gaps", "true");
        }
        if self.has_share_groups {
            for (name, value) in shares::settings() {
                loader.program(name, &value);
            }
        }
        if self.nodes > 1 {
            loader.program("controller.quorum.voters", &voters.join(","));
        }
        loader
            .finish("simulation")
            .expect("these settings are valid")
    }

    /// Ends the process with all its tasks.
    pub fn stop(&mut self) {
        self.network.fall(self.index);
        self.life = None;
    }

    /// Lets the broker's tasks and its shards do all work that there is.
    pub fn turn(&mut self, now_ms: u64) {
        let wall_ms = self.enter(now_ms);
        let (index, network) = (self.index, self.network.clone());
        let Some(life) = &mut self.life else { return };
        life.runtime.block_on(async {
            for _ in 0..3 {
                tokio::task::yield_now().await;
            }
        });
        if let Some(failure) = life.failures.heard() {
            panic!("broker-{index}: {failure}");
        }
        let is_tick = now_ms >= life.next_tick_ms;
        if is_tick {
            life.next_tick_ms = now_ms + TICK_MS;
        }
        let wire = Wire {
            network,
            broker: index,
        };
        for (shard, mailbox, events) in &mut life.shards {
            let tick = is_tick.then_some(Event::Tick);
            for event in events.try_iter().take(1024).chain(tick) {
                shard.handle(event, wall_ms);
            }
            let effects = shard.flush(wall_ms).into_iter();
            life.effects.extend(effects.map(|it| (it, mailbox.clone())));
            let mut by_broker: Vec<(i32, Vec<GroupMessage>)> = Vec::new();
            for (to, message) in shard.take_outbox() {
                match by_broker.iter_mut().find(|(broker, _)| *broker == to) {
                    Some((_, messages)) => messages.push(message),
                    None => by_broker.push((to, vec![message])),
                }
            }
            for (to, messages) in by_broker {
                wire.network.send_raft(index, broker_index(to), messages);
            }
            for (to, mark) in shard.take_shard_heartbeats() {
                wire.shard_heartbeat(to, mark);
            }
        }
    }

    /// Runs one of the shards' syncs and blocking tasks.
    pub fn run_effect(&mut self, choice: u64) {
        let Some(life) = &mut self.life else { return };
        if let Some(at) = choice.checked_rem(life.effects.len() as u64) {
            let (effect, mailbox) = life.effects.remove(at as usize);
            drop(mailbox.send(effect.run()));
        }
    }

    /// Handles a message that has arrived. Tasks for it run on this broker's runtime.
    pub fn receive(&mut self, letter: Letter) {
        let (inbox, broker) = (self.start_of(|start| start.inbox.clone()), self.broker());
        let Some(life) = &mut self.life else { return };
        match (letter.content, letter.from) {
            (Content::Raft(messages), Place::Broker(from)) => {
                if let Some(inbox) = inbox {
                    inbox.raft(broker_id(from), messages);
                }
            }
            (Content::ShardHeartbeat(mark), Place::Broker(from)) => {
                if let Some(inbox) = inbox {
                    inbox.shard_heartbeat(broker_id(from), mark);
                }
            }
            (Content::Request { call, payload }, Place::Broker(from)) => {
                let Some(inbox) = inbox else { return };
                let is_round = self.backs_up_all && payload.starts_with(b"\x14{\"Note");
                let answer = inbox.request(broker_id(from), payload);
                let (network, here) = (self.network.clone(), self.index);
                life.runtime.spawn(async move {
                    if is_round {
                        // Jobs and clients then make progress between the rounds of a save point.
                        host::sleep_ms(300).await;
                    }
                    network.answer(here, Place::Broker(from), call, answer.await);
                });
            }
            (Content::Request { call, payload }, Place::Client(client)) => {
                let Some(broker) = broker else {
                    // The broker does not accept connections yet.
                    self.network.forget(call);
                    return;
                };
                let (network, here) = (self.network.clone(), self.index);
                let peer = match self.has_share_groups {
                    true => life.peers.entry(client).or_insert_with(new_peer).clone(),
                    false => new_peer(),
                };
                life.runtime.spawn(async move {
                    match serve_client(&broker, peer, payload).await {
                        Some(answer) => network.answer(here, Place::Client(client), call, answer),
                        None => network.forget(call),
                    }
                });
            }
            (Content::Answer { call, payload }, _) => self.network.answered(call, payload),
            (Content::HangUp, Place::Client(client)) => {
                let peer = life.peers.remove(&client);
                life.runtime.spawn(async move { drop(peer) });
            }
            (Content::HangUp, Place::Broker(_)) => unreachable!("only clients hang up"),
            (_, Place::Client(_)) => unreachable!("clients send requests"),
        }
    }

    /// Serves the request of a broker whose disk is empty. The answer comes to `answers`.
    pub fn serve_joining_peer(&self, from: usize, request: Bytes, answers: Sender<Bytes>) {
        let inbox = self.start_of(|start| start.inbox.clone());
        if let (Some(life), Some(inbox)) = (&self.life, inbox) {
            let answer = inbox.request(broker_id(from), request);
            life.runtime.spawn(async move {
                drop(answers.send(answer.await));
            });
        }
    }

    /// Gives the node a new disk that has only the ids with which it was admitted.
    pub fn replace_disk(&mut self, cluster_id: String, directory_id: Uuid) {
        self.disk = SimDisk::new();
        let directory = Path::new(DIRECTORY);
        self.disk.create_dir_all(directory).expect("a new disk");
        let properties = MetaProperties {
            cluster_id,
            node_id: broker_id(self.index),
            directory_id: streamgauge_process::ids::to_base64(directory_id),
        };
        properties.write(&self.disk, directory).expect("a new disk");
    }

    /// Passes news of the transport to the broker.
    pub fn tell(&self, news: impl FnOnce(&dyn Inbox)) {
        if let Some(inbox) = self.start_of(|start| start.inbox.clone()) {
            self.enter((host::world_ms() - host::WALL_START_MS).unsigned_abs());
            news(&*inbox);
        }
    }
}

fn new_peer() -> Peer {
    Peer::new(
        SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
        Arc::from(LISTENER),
    )
}

/// Handles a request as a connection would.
async fn serve_client(broker: &Arc<Broker>, peer: Peer, frame: Bytes) -> Option<Bytes> {
    let answer = api::handle(broker, &peer, frame, Arc::new(()))
        .ok()?
        .answer
        .await
        .ok()?;
    let bytes: Vec<u8> = answer
        .pieces
        .iter()
        .flat_map(|piece| piece.iter().copied())
        .collect();
    (!bytes.is_empty()).then(|| Bytes::from(bytes))
}

/// Runs a broker as `server::start` does.
async fn run(
    ground: Ground,
    wire: Option<Arc<dyn Transport>>,
    start: Arc<Mutex<Start>>,
    network: Network,
    index: usize,
    source: Option<Source>,
    store: Option<SimulatedStore>,
) {
    let known = Arc::clone(&start);
    let connect = move |_: &core::Identity, inbox: Arc<dyn Inbox>| {
        known.lock().unwrap_or_else(PoisonError::into_inner).inbox = Some(inbox);
        network.rise(index);
        Ok(wire)
    };
    let started = core::start(ground, store.as_ref().map(|it| it as _), connect).await;
    let mut start = start.lock().unwrap_or_else(PoisonError::into_inner);
    match started {
        Ok(started) => {
            let broker = started.broker;
            let mut checkpoints = CheckpointPolicy::default();
            if let Some(store) = store {
                // Checkpoints then fall between the rounds of a save point.
                checkpoints.interval_ms = 400;
                tiers::start(&broker, store);
            }
            let (stop_jobs, stopped) = watch::channel(false);
            let jobs = supervise(
                Arc::new(BrokerCluster::new(Arc::clone(&broker.node))),
                // Simulated clients send few records.
                JobsConfig {
                    delegated_records_min: 3,
                    checkpoints,
                    reads: SharedReads::in_small_chunks(),
                    uptime: Default::default(),
                    ..jobs_config(&broker)
                },
                Arc::clone(&broker.jobs),
                stopped,
            );
            drop(tokio::spawn(jobs));
            let cleaner = Arc::clone(&broker.cleaner);
            drop(tokio::spawn(cleaner.run(started.stop.subscribe())));
            if let Some(source) = source {
                links::start(&broker, source);
            }
            start.stop = Some((started.stop, stop_jobs));
            start.broker = Some(broker);
        }
        Err(error) => start.failed = Some(error.to_string()),
    }
}

fn to_i64(number: u64) -> i64 {
    i64::try_from(number).expect("a simulated time")
}
