//! This broker's view of the cluster: leaders, live brokers, and inter-broker requests.
//!
//! A standalone broker is a cluster of one. It runs the same code, but has no peers.

pub mod append_times;
pub mod auto_upgrade;
mod callers;
pub mod create_topics;
pub mod damage;
pub mod dead_letters;
pub mod earlier_peers;
mod evacuation;
pub mod generations;
mod job_detach;
pub mod job_resets;
pub mod job_retention;
pub mod job_start;
pub mod job_versions;
pub mod leader_updates;
pub mod leaders;
mod losses;
pub mod node;
pub mod producer_ids;
pub mod quorum;
pub mod readiness;
pub mod reassignments;
pub mod rejoin;
mod relay;
pub mod replica_count;
mod request;
pub mod restored_jobs;
pub mod restored_metadata;
pub mod save_points;
pub mod saved_jobs;
pub mod throttle;
pub mod tiered_topics;
pub mod topic_changes;
pub mod vanished;
pub mod witnesses;
pub mod wrong_clock;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use uuid::Uuid;

pub use request::{ClusterAnswer, ClusterRequest, HandOver, UnreadableRequest};

use dead_letters::DeadLetterFailures;
use generations::Generations;
use leaders::{Copies, Leadership, Table};
use losses::Losses;
use streamgauge_process::clock;
use streamgauge_process::logging;
use streamgauge_protocol::error::{ErrorCode, NO_ERROR};
use streamgauge_replica::peers::{GroupMessage, PeerError, Peers};
use streamgauge_replica::replication::hibernation::Mark;
use streamgauge_replica::replication::throttle::ReplicationQuotas;
use streamgauge_replica::shard::backlogs::Backlogs;
use streamgauge_replica::shard::changes::Changes;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::space::Space;

/// Carries messages to the other brokers: [`Peers`] over sockets, the simulator in memory. Messages
/// from them go to the [`streamgauge_replica::peers::Inbox`].
pub trait Transport: Send + Sync {
    /// See [`Peers::send`].
    fn send(&self, to: i32, messages: Vec<GroupMessage>);

    /// See [`Peers::shard_heartbeat`].
    fn shard_heartbeat(&self, to: i32, mark: Mark);

    /// See [`Peers::request`].
    fn request(
        &self,
        to: i32,
        payload: Bytes,
        time_max: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>>;

    /// Whether there is a connection to the peer.
    fn is_connected(&self, peer: i32) -> bool;

    /// Adds a peer, or changes its address.
    fn set_peer(&self, id: i32, address: String);

    /// Called when the broker has learned the id of its cluster.
    fn set_cluster_id(&self, id: String);
}

impl Transport for Peers {
    fn send(&self, to: i32, messages: Vec<GroupMessage>) {
        Peers::send(self, to, messages);
    }

    fn shard_heartbeat(&self, to: i32, mark: Mark) {
        Peers::shard_heartbeat(self, to, mark);
    }

    fn request(
        &self,
        to: i32,
        payload: Bytes,
        time_max: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let peers = self.clone();
        Box::pin(async move { Peers::request(&peers, to, payload, time_max).await })
    }

    fn is_connected(&self, peer: i32) -> bool {
        Peers::is_connected(self, peer)
    }

    fn set_peer(&self, id: i32, address: String) {
        Peers::set_peer(self, id, address);
    }

    fn set_cluster_id(&self, id: String) {
        Peers::set_cluster_id(self, id);
    }
}

/// This broker's connections to the other brokers, and the state that they have reported.
pub struct Cluster {
    save_points: save_points::SavePoints,
    node_id: i32,
    peers: OnceLock<Arc<dyn Transport>>,
    /// This broker's table, which the others copy.
    table: watch::Sender<Table>,
    /// Copies of the other brokers' tables.
    copies: RwLock<Copies>,
    losses: Mutex<Losses>,
    vanished: Mutex<vanished::Vanished>,
    /// Changes of local partitions, which are used to keep `table` up to date.
    pub changes: Arc<Changes>,
    /// The replication quotas, which limit what the shards send to lagging replicas.
    pub quotas: Arc<ReplicationQuotas>,
    pub backlogs: Arc<Backlogs>,
    /// The free space of this broker's disk. Unset if no minimum of free space is enforced.
    pub space: OnceLock<Arc<Space>>,
    pub dead_letter_failures: DeadLetterFailures,
    /// Set to the reason once the other brokers have permanently rejected this one.
    disowned: watch::Sender<Option<String>>,
    generations: OnceLock<Arc<Generations>>,
    pub earlier_peers: earlier_peers::EarlierPeers,
    /// Whether this broker's countdown to the automatic feature level upgrade has ended.
    is_upgrade_due: AtomicBool,
}

impl Cluster {
    pub fn new(node_id: i32) -> Self {
        Self {
            node_id,
            peers: OnceLock::new(),
            table: watch::Sender::new(Table::new(Uuid::new_v4())),
            copies: RwLock::default(),
            losses: Mutex::new(Losses::new(clock::steady_ms())),
            vanished: Mutex::default(),
            changes: Arc::default(),
            quotas: Arc::default(),
            backlogs: Arc::default(),
            space: OnceLock::new(),
            save_points: Default::default(),
            dead_letter_failures: DeadLetterFailures::default(),
            disowned: watch::Sender::new(None),
            generations: OnceLock::new(),
            earlier_peers: Default::default(),
            is_upgrade_due: AtomicBool::new(false),
        }
    }

    /// Sets the transport to the other brokers. Called once, at start; no message is sent before.
    pub fn connect(&self, peers: Arc<dyn Transport>) {
        let _ = self.peers.set(peers);
    }

    pub fn peers(&self) -> Option<&Arc<dyn Transport>> {
        self.peers.get()
    }

    /// Marks this broker as rejected. Called when another broker reports that this node id belongs
    /// to another data directory, or to a later state of this directory.
    pub fn disown(&self, reason: &str) {
        self.disowned.send_replace(Some(reason.to_owned()));
    }

    /// Waits until [`Self::disown`] is called, and returns the reason.
    pub async fn disowned(&self) -> String {
        let mut told = self.disowned.subscribe();
        loop {
            if let Some(reason) = told.borrow_and_update().clone() {
                return reason;
            }
            // This cannot fail, because `self` owns the sender.
            drop(told.changed().await);
        }
    }

    /// Whether `broker` is this broker, or is directly connected to it.
    pub fn is_alive(&self, broker: i32) -> bool {
        broker == self.node_id
            || self
                .peers
                .get()
                .is_some_and(|peers| peers.is_connected(broker))
    }

    /// Whether `broker` is reachable, either directly or through a third broker.
    pub fn is_there(&self, broker: i32) -> bool {
        self.is_alive(broker) || self.way_to(broker).is_some()
    }

    /// Whether `broker` was connected within the last `time_ms`, or this broker started within that
    /// time.
    pub fn was_alive_within(&self, broker: i32, time_ms: i64) -> bool {
        let losses = self.losses.lock().unwrap_or_else(PoisonError::into_inner);
        losses.away_ms(broker, clock::steady_ms()) < time_ms
    }

    /// Whether `broker` is reachable only through a third broker.
    pub fn is_there_for_others(&self, broker: i32) -> bool {
        !self.is_alive(broker) && self.way_to(broker).is_some()
    }

    /// Returns a connected third broker that can relay requests to `broker`.
    fn way_to(&self, broker: i32) -> Option<i32> {
        self.read_copies(|copies| {
            let mut by = copies.who_reach(broker);
            by.find(|by| *by != broker && self.is_alive(*by))
        })
    }

    /// Sends a request to another broker. If the link between the two is cut, a third broker passes
    /// the request on.
    pub async fn ask(
        &self,
        broker: i32,
        request: &ClusterRequest,
        time_max: Duration,
    ) -> Result<Bytes, PeerError> {
        self.ask_encoded(broker, request.encode(), time_max).await
    }

    async fn ask_encoded(
        &self,
        broker: i32,
        request: Bytes,
        time_max: Duration,
    ) -> Result<Bytes, PeerError> {
        let Some(peers) = self.peers.get() else {
            return Err(PeerError::Unknown { peer: broker });
        };
        let by = match self.is_alive(broker) {
            true => None,
            false => self.way_to(broker),
        };
        let Some(by) = by else {
            return peers.request(broker, request, time_max).await;
        };
        let relayed = relay::request(broker, time_max, &request);
        let answer = peers.request(by, relayed, time_max).await?;
        relay::answer(answer).ok_or(PeerError::Failed { peer: broker })
    }

    /// Like [`Self::ask`], for requests whose response is only a Kafka error code.
    /// NETWORK_EXCEPTION means that it is unknown whether the request was carried out.
    pub async fn ask_code(
        &self,
        broker: i32,
        request: &ClusterRequest,
        time_max: Duration,
    ) -> Result<(), ErrorCode> {
        let answer = self.ask(broker, request, time_max).await;
        let mut answer = answer.map_err(|error| {
            logging::debug!(broker, %error, "another broker was not reached");
            ErrorCode::NetworkException
        })?;
        match answer.try_get_i16() {
            Ok(NO_ERROR) => Ok(()),
            Ok(code) => {
                Err(ErrorCode::try_from_code(code).unwrap_or(ErrorCode::UnknownServerError))
            }
            Err(_) => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Forwards another broker's request to a third broker, and returns the response.
    pub async fn relay(&self, request: Bytes) -> Bytes {
        let asked = match (self.peers.get(), relay::decode(request)) {
            (Some(peers), Some((to, time_max, payload))) => {
                peers.request(to, payload, time_max).await.ok()
            }
            _ => None,
        };
        relay::answered(asked)
    }

    /// The leader of a partition, as reported by the other brokers.
    pub fn told_leader(&self, partition: PartitionKey) -> Option<Leadership> {
        self.read_copies(|copies| copies.leader(partition))
    }

    /// Whether another broker has reported that its replica of the partition is offline.
    pub fn told_offline(&self, broker: i32, partition: PartitionKey) -> bool {
        self.read_copies(|copies| copies.is_offline(broker, partition))
    }

    /// Notes that the connection to a broker has been opened or lost.
    pub fn reaches(&self, broker: i32, is_reached: bool) {
        self.losses
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .set_reached(broker, is_reached, clock::steady_ms());
        self.table
            .send_if_modified(|table| table.set_reached(broker, is_reached));
        (self.vanished()).set_reached(broker, is_reached, clock::steady_ms());
        self.find_vanished();
    }

    fn read_copies<T>(&self, look: impl FnOnce(&Copies) -> T) -> T {
        look(&self.copies.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn write_copies(&self, change: impl FnOnce(&mut Copies)) {
        change(&mut self.copies.write().unwrap_or_else(PoisonError::into_inner));
        self.find_vanished();
    }
}

#[cfg(test)]
mod tests;
