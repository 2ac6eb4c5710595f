//! The client at the other end of a connection.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use streamgauge_security::Caller;
use tokio::sync::Notify;

use super::produce::transactional::Turns;

/// The state of a client's connection that handlers and logging need.
#[derive(Clone)]
pub struct Peer {
    pub address: SocketAddr,
    /// The name of the client's listener. Responses give the brokers' addresses on this listener.
    pub listener: Arc<str>,
    /// Wakes the connection's waiting fetch. A fetch registers it with the partitions it waits for.
    pub changed: Arc<Notify>,
    /// Keeps the connection's transactional produce requests in order.
    pub turns: Turns,
    /// The client's authenticated principal, and its host.
    pub caller: Arc<Caller>,
    /// The client's software name and version, once it has sent them in ApiVersions (KIP-511).
    pub software: Arc<OnceLock<(String, String)>>,
    /// The connection's share sessions end when the last clone is dropped.
    pub share: Arc<streamgauge_share::Connection>,
}

impl Peer {
    /// Creates the peer for a forwarded request, or for the broker itself. It has no listener,
    /// since responses to such requests contain no broker addresses.
    pub fn without_connection(caller: Arc<Caller>) -> Self {
        let address = SocketAddr::new(caller.host, 0);
        Self {
            caller,
            ..Self::new(address, Arc::from(""))
        }
    }

    pub fn new(address: SocketAddr, listener: Arc<str>) -> Self {
        Self {
            address,
            listener,
            changed: Arc::new(Notify::new()),
            turns: Turns::default(),
            caller: Caller::anonymous(address.ip()),
            software: Arc::default(),
            share: Arc::default(),
        }
    }

    /// False for [`Peer::without_connection`].
    pub fn has_connection(&self) -> bool {
        self.address.port() != 0
    }

    /// Whether the client is librdkafka, or a library built on it.
    pub fn is_librdkafka(&self) -> bool {
        self.software.get().is_some_and(|(name, version)| {
            name.starts_with("confluent-kafka-")
                || name.contains("rdkafka")
                || version.contains("rdkafka")
        })
    }
}
