//! How brokers talk to each other.
//!
//! Every broker dials every other and keeps the connection open for all that it sends there: Raft
//! messages of all groups, shard heartbeats, requests. Only answers and pings come back on it. What
//! the other broker sends comes on the connection that the other one dials.
//!
//! ```text
//! shards ── send ──▶ outbox ── dialer ═══ connection ═══▶ acceptor ──▶ Inbox of the other broker
//!          (bounded)        ◀── answers, pings ───────
//! ```
//!
//! Nothing here waits for a slow or absent peer. Messages that do not fit into its queue, or find
//! no connection, are dropped and reported to [`Inbox::unreachable`], and Raft sends them again.
//! Messages on one connection arrive in order and once. When a connection is lost, some of what was
//! sent on it may have arrived and some not.
//!
//! [`outbox`], [`handshake`] and [`frame`] decide and do no I/O; [`connection`] moves
//! bytes.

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
    /// Bytes that may wait for one peer, record data included.
    pub queue_bytes_max: usize,
    pub frame_bytes_max: usize,
    /// About this many bytes are written at once. What comes after them, for instance a heartbeat,
    /// need not wait for more.
    pub batch_bytes: usize,
    /// Requests that may be under way to one peer, and from one peer.
    pub requests_in_flight_max: usize,
    /// Connections that other brokers may have open to this one, those in their handshake included.
    pub connections_max: usize,
    /// How long connecting and the handshake may take together.
    pub connect_time_max: Duration,
    /// A side that has sent nothing for this long sends a ping.
    pub ping_interval: Duration,
    /// A connection is closed when nothing was heard on it, or nothing could be written to it, for
    /// this long.
    pub silence_max: Duration,
    /// The first wait between attempts to connect; each further wait is twice as long…
    pub redial_wait_min: Duration,
    /// …up to this.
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

/// Everything that a broker needs to talk to the others.
pub struct PeersConfig {
    pub node_id: i32,
    /// The id of this broker's log directory.
    pub directory_id: Uuid,
    /// `None` if the broker has yet to learn it; see [`Peers::set_cluster_id`].
    pub cluster_id: Option<String>,
    /// Where the others connect to.
    pub listener: TcpListener,
    /// Host and port of the others by id. An entry for this broker itself is ignored.
    pub peers: BTreeMap<i32, String>,
    pub limits: Limits,
    /// `None` if brokers trust whoever reaches their port.
    pub tls: Option<PeerTls>,
    /// Hears if the listener or a dialer fails.
    pub failures: Failures,
}

/// Takes in what comes from other brokers.
///
/// Everything is called from tokio's workers and must not block; a connection reads on when the
/// call returns. For one peer, `raft` and `shard_heartbeat` are called one after the other, in the
/// order in which the peer sent. So are `connected` and `disconnected`, and each `disconnected`
/// follows a `connected`.
pub trait Inbox: Send + Sync + 'static {
    /// Messages for groups of this broker, in the order in which they were sent. The broker may not
    /// have these groups. Nothing but the form of the messages has been checked; record data may
    /// even be damaged, see [`frame`]. A ping comes as an empty list.
    fn raft(&self, from: i32, messages: Vec<GroupMessage>);

    /// Some messages of these groups for `to` were dropped: its queue was full, there was no
    /// connection, or the connection was lost before the messages were known to have arrived. Raft
    /// wants to hear `report_unreachable`. If a snapshot was under way, it also wants to hear
    /// `report_snapshot` with a failure, since it waits for that without end.
    fn unreachable(&self, to: i32, groups: Vec<PartitionKey>);

    /// A shard of that broker is alive.
    fn shard_heartbeat(&self, from: i32, mark: Mark);

    /// Answers a request. The future runs as a task of its own. If the connection is lost, it is
    /// dropped at whichever await it has reached.
    fn request(&self, from: i32, payload: Bytes) -> Pin<Box<dyn Future<Output = Bytes> + Send>>;

    /// The data directory with which the cluster knows a broker; `None` for an unknown broker.
    fn directory_of(&self, broker: i32) -> Option<Uuid>;

    /// Decides about a connection from or to a peer that runs an earlier release.
    fn check_earlier(&self, peer: i32) -> Verdict;

    /// The peer refuses this broker for good, because of its data directory or its release.
    fn disowned(&self, by: i32, reason: &str);

    /// There is a connection to the peer: what is sent to it from now on leaves.
    fn connected(&self, peer: i32);

    /// The connection that [`Inbox::connected`] told of is lost.
    fn disconnected(&self, peer: i32);
}

/// Why something could not be sent, or a request has no answer.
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

/// Sends to other brokers, and takes in what they send. Clones share the same connections; when the
/// last clone is dropped, all connections are closed.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    local_address: SocketAddr,
    /// The runtime for tasks of new peers, which may be added from threads outside the runtime.
    runtime: Handle,
    /// Peers that were removed stay here without an address. Their tasks end with all others, and a
    /// peer that comes back goes on with the task that it had.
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

/// Waits for the stop. It counts as a stop, too, if the sender of that signal is gone.
async fn stopped(mut stopping: watch::Receiver<bool>) {
    drop(stopping.wait_for(|stop| *stop).await);
}

impl Peers {
    /// Begins to listen and to dial. To be called on a tokio runtime.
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

    /// Where this broker listens for others.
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
                // Do not call the inbox from here: it may want to tell the very caller.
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

    /// Whether there is a connection to the peer, so that what is sent to it leaves.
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

    /// Closes the connection to a peer and dials it no more. What the peer sends still arrives.
    pub fn remove_peer(&self, id: i32) {
        let peers = self.inner.peers.read();
        let peers = peers.unwrap_or_else(PoisonError::into_inner);
        if let Some(entry) = peers.get(&id) {
            entry
                .address
                .send_if_modified(|present| present.take().is_some());
        }
    }

    /// Sets the id of this broker's cluster once it is learned. Counts for new connections.
    pub fn set_cluster_id(&self, id: String) {
        let mut cluster_id = self
            .inner
            .shared
            .cluster_id
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *cluster_id = Some(id);
    }

    /// Closes all connections and waits until their tasks have ended. What is queued is dropped.
    /// Requests of others that are being answered end at their next await.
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
