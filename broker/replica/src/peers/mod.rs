//! The network transport between brokers.
//!
//! Every broker keeps one outgoing connection to every other, which carries all its Raft messages,
//! shard heartbeats and requests. Only responses and pings flow back on it. The other broker sends
//! its own traffic on its own outgoing connection.
//!
//! ```text
//! shards ── send ──▶ outbox ── dialer ═══ connection ═══▶ acceptor ──▶ Inbox of the other broker
//!          (bounded)        ◀── answers, pings ───────
//! ```
//!
//! Sending never waits for a slow or unreachable peer. If its queue is full or there is no
//! connection, messages are dropped and reported to [`Inbox::unreachable`], and Raft resends them.
//! Messages on one connection arrive in order, without duplicates. When a connection is lost, only
//! some of the messages sent on it may have arrived.
//!
//! [`outbox`], [`handshake`] and [`frame`] are pure logic; [`connection`] does the I/O.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use streamgauge_process::fatal::Failures;
use streamgauge_process::logging;
use streamgauge_transport::tls::PeerTls;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::replication::hibernation::Mark;
use crate::shard::view::PartitionKey;
use handshake::{Identity, Verdict};
use link::Link;

mod acceptor;
pub mod connection;
mod dialer;
pub mod directory;
pub mod frame;
pub mod handshake;
pub mod joining;
mod link;
pub mod outbox;
#[cfg(test)]
mod tests;

pub use crate::shard::event::GroupMessage;

/// Bounds for the traffic between brokers. They have to be the same on all brokers of a cluster, or
/// one broker refuses what another sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of bytes queued for one peer, including record data.
    pub queue_bytes_max: usize,
    pub frame_bytes_max: usize,
    /// The approximate size of one write, which limits the delay of the next item, such as a
    /// heartbeat.
    pub batch_bytes: usize,
    /// The maximum number of in-flight requests to one peer, and from one peer.
    pub requests_in_flight_max: usize,
    /// The maximum number of incoming connections, including those still in their handshake.
    pub connections_max: usize,
    /// How long connecting and the handshake may take together.
    pub connect_time_max: Duration,
    /// A side that has sent nothing for this long sends a ping.
    pub ping_interval: Duration,
    /// A connection is closed after this long without receiving data, or without being able to
    /// write.
    pub silence_max: Duration,
    /// The initial reconnect backoff. It doubles after each failed attempt.
    pub redial_wait_min: Duration,
    /// The maximum reconnect backoff.
    pub redial_wait_max: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            queue_bytes_max: 32 * 1024 * 1024,
            frame_bytes_max: 64 * 1024 * 1024,
            batch_bytes: 4 * 1024 * 1024,
            requests_in_flight_max: 256,
            connections_max: 256,
            connect_time_max: Duration::from_secs(3),
            ping_interval: Duration::from_secs(1),
            silence_max: Duration::from_secs(5),
            redial_wait_min: Duration::from_millis(50),
            redial_wait_max: Duration::from_secs(1),
        }
    }
}

/// The configuration of a broker's connections to the other brokers.
pub struct PeersConfig {
    pub node_id: i32,
    /// The id of this broker's log directory.
    pub directory_id: Uuid,
    /// `None` if the broker has yet to learn it; see [`Peers::set_cluster_id`].
    pub cluster_id: Option<String>,
    /// The listener for connections from other brokers.
    pub listener: TcpListener,
    /// The host and port of each peer, by broker id. An entry for this broker is ignored.
    pub peers: BTreeMap<i32, String>,
    pub limits: Limits,
    /// `None` without TLS, in which case any client that reaches the port is trusted.
    pub tls: Option<PeerTls>,
    /// Notified if the listener task or a dialer task fails.
    pub failures: Failures,
}

/// The handler for messages and requests from other brokers, and for connection events.
///
/// All methods are called on tokio's workers and must not block: a connection resumes reading only
/// when the call returns. For one peer, `raft` and `shard_heartbeat` are called sequentially, in
/// the order of sending. `connected` and `disconnected` are sequential too, and each `disconnected`
/// follows a `connected`.
pub trait Inbox: Send + Sync + 'static {
    /// Receives Raft messages, in the order of sending. This broker may not host their groups. Only
    /// their structure has been validated, so record data may be corrupt; see [`frame`]. A ping
    /// arrives as an empty list.
    fn raft(&self, from: i32, messages: Vec<GroupMessage>);

    /// Reports that messages of these groups for `to` were dropped: its queue was full, there was
    /// no connection, or the connection was lost while they were in flight. The handler should call
    /// Raft's `report_unreachable`. If a snapshot was in flight, it must also call
    /// `report_snapshot` with a failure, or Raft waits for ever.
    fn unreachable(&self, to: i32, groups: Vec<PartitionKey>);

    /// Receives a heartbeat from a shard of broker `from`.
    fn shard_heartbeat(&self, from: i32, mark: Mark);

    /// Answers a request. The future runs as a task of its own. If the connection is lost, it is
    /// dropped at whichever await it has reached.
    fn request(&self, from: i32, payload: Bytes) -> Pin<Box<dyn Future<Output = Bytes> + Send>>;

    /// The data directory id that is registered for a broker; `None` for an unknown broker.
    fn directory_of(&self, broker: i32) -> Option<Uuid>;

    /// Decides whether to allow a connection from or to a peer that runs an earlier release.
    fn check_earlier(&self, peer: i32) -> Verdict;

    /// Called when a peer permanently refuses this broker for its data directory or release.
    fn disowned(&self, by: i32, reason: &str);

    /// Called when the connection to the peer is established, so that messages can be sent.
    fn connected(&self, peer: i32);

    /// Called when the connection reported by [`Inbox::connected`] is lost.
    fn disconnected(&self, peer: i32);
}

/// An error in sending a request to a peer, or in waiting for its response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    #[error("broker {peer} is not known")]
    Unknown { peer: i32 },
    #[error("there is no connection to broker {peer}")]
    NotConnected { peer: i32 },
    /// The request may have been carried out.
    #[error("the connection to broker {peer} was lost before its answer came")]
    Disconnected { peer: i32 },
    /// The request may have been carried out.
    #[error("broker {peer} did not answer within {after:?}")]
    Timeout { peer: i32, after: Duration },
    #[error("too much waits to be sent to broker {peer}")]
    QueueFull { peer: i32 },
    #[error("broker {peer} has too many requests under way")]
    Busy { peer: i32 },
    /// The request may have been carried out in part.
    #[error("broker {peer} failed while it worked on a request")]
    Failed { peer: i32 },
    #[error("{bytes} bytes are too many for one frame")]
    TooLarge { bytes: usize },
}

/// A handle to the connections to and from other brokers. Clones share the connections, which are
/// closed when the last clone is dropped.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    local_address: SocketAddr,
    /// The runtime for tasks of new peers, which may be added from threads outside the runtime.
    runtime: Handle,
    /// The peers by broker id. A removed peer stays here without an address. Its task runs until
    /// shutdown, and is reused if the peer is added again.
    peers: RwLock<BTreeMap<i32, Entry>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    stop: watch::Sender<bool>,
}

struct Entry {
    link: Arc<Link>,
    address: watch::Sender<Option<String>>,
}

/// The state that all tasks share.
struct Shared {
    node_id: i32,
    directory_id: Uuid,
    cluster_id: Mutex<Option<String>>,
    tls: Option<PeerTls>,
    limits: Limits,
    inbox: Arc<dyn Inbox>,
    failures: Failures,
}

impl Shared {
    fn identity(&self) -> Identity {
        let cluster_id = self
            .cluster_id
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        Identity {
            node_id: self.node_id,
            directory_id: self.directory_id,
            cluster_id: cluster_id.clone(),
        }
    }
}

/// Waits until the stop signal is set or its sender is dropped.
async fn stopped(mut stopping: watch::Receiver<bool>) {
    drop(stopping.wait_for(|stop| *stop).await);
}

impl Peers {
    /// Starts accepting connections and dialling the peers. Must be called on a tokio runtime.
    pub fn start(config: PeersConfig, inbox: Arc<dyn Inbox>) -> io::Result<Peers> {
        let (stop, stopping) = watch::channel(false);
        let shared = Arc::new(Shared {
            node_id: config.node_id,
            directory_id: config.directory_id,
            cluster_id: Mutex::new(config.cluster_id),
            limits: config.limits,
            tls: config.tls,
            inbox,
            failures: config.failures,
        });
        let local_address = config.listener.local_addr()?;
        let runtime = Handle::current();
        let accepting = acceptor::run(config.listener, Arc::clone(&shared), stopping);
        let accepting = shared
            .failures
            .guarded("the listener for other brokers", accepting);
        let peers = Peers {
            inner: Arc::new(Inner {
                shared,
                local_address,
                tasks: Mutex::new(vec![runtime.spawn(accepting)]),
                runtime,
                peers: RwLock::default(),
                stop,
            }),
        };
        for (id, address) in config.peers {
            peers.set_peer(id, address);
        }
        Ok(peers)
    }

    /// The address on which this broker listens for other brokers.
    pub fn local_address(&self) -> SocketAddr {
        self.inner.local_address
    }

    /// Queues messages in their order. Never waits; dropped messages are reported to
    /// [`Inbox::unreachable`], from another thread.
    pub fn send(&self, to: i32, messages: Vec<GroupMessage>) {
        if messages.is_empty() {
            return;
        }
        match self.link(to) {
            Ok(link) => link.send(messages),
            Err(_) => {
                let inbox = Arc::clone(&self.inner.shared.inbox);
                let groups = messages.iter().map(|message| message.group).collect();
                // Call the inbox from another task, since it may notify the caller of this method.
                self.inner
                    .runtime
                    .spawn(async move { inbox.unreachable(to, groups) });
            }
        }
    }

    /// Sends a shard heartbeat, if there is a connection.
    pub fn shard_heartbeat(&self, to: i32, mark: Mark) {
        if let Ok(link) = self.link(to) {
            link.shard_heartbeat(mark);
        }
    }

    /// Sends a request and waits for its answer. Fails at once if there is no connection, and as
    /// soon as the connection is lost.
    pub async fn request(
        &self,
        to: i32,
        payload: Bytes,
        time_max: Duration,
    ) -> Result<Bytes, PeerError> {
        self.link(to)?.request(payload, time_max).await
    }

    /// Whether the outgoing connection to the peer is established.
    pub fn is_connected(&self, peer: i32) -> bool {
        self.link(peer).is_ok_and(|link| link.is_connected())
    }

    /// Adds a peer, or changes the address of one that is known.
    pub fn set_peer(&self, id: i32, address: String) {
        let inner = &self.inner;
        if id == inner.shared.node_id || *inner.stop.borrow() {
            return;
        }
        let mut peers = inner.peers.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(entry) = peers.get(&id) {
            entry.address.send_if_modified(|present| {
                let is_new = present.as_ref() != Some(&address);
                if is_new {
                    *present = Some(address);
                }
                is_new
            });
            return;
        }
        let (address, addresses) = watch::channel(Some(address));
        let link = Arc::new(Link::new(id, inner.shared.limits.clone()));
        let dialer = dialer::Dialer {
            link: Arc::clone(&link),
            shared: Arc::clone(&inner.shared),
            address: addresses,
            stopping: inner.stop.subscribe(),
        };
        let dialing = inner
            .shared
            .failures
            .guarded("the connection to another broker", dialer.run());
        let task = inner.runtime.spawn(dialing);
        let mut tasks = inner.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        tasks.push(task);
        peers.insert(id, Entry { link, address });
    }

    /// Closes the outgoing connection to a peer and stops dialling it. Its messages still arrive.
    pub fn remove_peer(&self, id: i32) {
        let peers = self.inner.peers.read();
        let peers = peers.unwrap_or_else(PoisonError::into_inner);
        if let Some(entry) = peers.get(&id) {
            entry
                .address
                .send_if_modified(|present| present.take().is_some());
        }
    }

    /// Sets this broker's cluster id once it is known. It applies to new connections.
    pub fn set_cluster_id(&self, id: String) {
        let mut cluster_id = self
            .inner
            .shared
            .cluster_id
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *cluster_id = Some(id);
    }

    /// Closes all connections and waits for their tasks to end. Queued messages are dropped.
    /// Handlers of incoming requests are cancelled at their next await.
    pub async fn stop(&self) {
        self.inner.stop.send_replace(true);
        let tasks = std::mem::take(
            &mut *self
                .inner
                .tasks
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        );
        for task in tasks {
            if let Err(error) = task.await {
                logging::error!(%error, "a task for other brokers failed");
            }
        }
    }

    fn link(&self, peer: i32) -> Result<Arc<Link>, PeerError> {
        let peers = self.inner.peers.read();
        let peers = peers.unwrap_or_else(PoisonError::into_inner);
        match peers.get(&peer) {
            Some(entry) => Ok(Arc::clone(&entry.link)),
            None => Err(PeerError::Unknown { peer }),
        }
    }
}
