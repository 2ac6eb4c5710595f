//! The listening sockets, which accept connections subject to limits and quotas.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use socket2::{Domain, Protocol, Socket, Type};
use streamgauge_config::{BrokerConfig, BrokerLayers};
use streamgauge_node::login::Gate;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_process::logging;
use streamgauge_security::quota::{Quota, Rate};
use streamgauge_transport::accept::next_connection;
use streamgauge_transport::admission::{Admission, Place};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::connection::{self, Budgets};
use super::memory::MemoryBudget;

/// A connection that would have to wait longer for its quota is closed, as in Kafka.
const QUOTA_DELAY_MAX: Duration = Duration::from_secs(1);

/// The memory budget for large requests, shared by all unauthenticated clients.
const STRANGERS_BYTES: usize = 16 << 20;

/// Memory for requests in flight where the configuration sets no bound.
const UNBOUNDED_REQUEST_BYTES: usize = usize::MAX >> 8;

/// Opens the listening socket. An unspecified IPv6 address also accepts IPv4, since clients resolve
/// `localhost` to either.
pub fn listen(address: SocketAddr, config: &BrokerConfig) -> io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    // Set the buffer sizes on the listener, from which connections inherit them, because the TCP
    // window is negotiated before a connection is accepted.
    if let Some(bytes) = config.socket_receive_buffer_bytes {
        socket.set_recv_buffer_size(bytes)?;
    }
    if let Some(bytes) = config.socket_send_buffer_bytes {
        socket.set_send_buffer_size(bytes)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(config.socket_listen_backlog_size)?;
    TcpListener::from_std(socket.into())
}

/// A listener's gate, which handles TLS and authentication, and its socket.
pub type Listening = (Arc<Gate>, TcpListener);

/// Accepts and serves connections on all listeners until `stopping` is set, then waits for the open
/// ones to end. The listeners share the connection limits and memory budgets.
pub async fn run(broker: Arc<Broker>, listeners: Vec<Listening>, stopping: watch::Receiver<bool>) {
    let admission = Admission::new(&broker.node.config);
    let memory = MemoryBudget::new(
        broker
            .node
            .config
            .queued_max_request_bytes
            .unwrap_or(UNBOUNDED_REQUEST_BYTES),
        Arc::clone(&broker.meters.request_bytes),
    );
    let memory = Budgets {
        clients: memory,
        strangers: MemoryBudget::new(STRANGERS_BYTES, Arc::default()),
    };
    let accepting = listeners.into_iter().map(|listening| {
        run_one(
            Arc::clone(&broker),
            listening,
            memory.clone(),
            admission.clone(),
            stopping.clone(),
        )
    });
    join_all(accepting).await;
}

async fn run_one(
    broker: Arc<Broker>,
    (gate, listener): Listening,
    memory: Budgets,
    mut admission: Admission,
    mut stopping: watch::Receiver<bool>,
) {
    let mut connections = JoinSet::new();
    let open = broker
        .meters
        .connections_of(&Arc::from(gate.config.name.as_str()));
    let stop = stopping.clone();
    let on_error = |error| logging::warn!(%error, "a connection could not be accepted");
    while let Some((stream, address)) =
        next_connection(&listener, &mut connections, &mut stopping, on_error).await
    {
        let Some(delay) = delay_of(&broker, address.ip()) else {
            logging::debug!(%address, "connection refused: over connection_creation_rate");
            continue;
        };
        let node = &broker.node;
        node.controller.read(|image| {
            admission.set_limits(&BrokerLayers::new(image, node.id(), &node.config.settings));
        });
        let Some(place) = admission.admit(address.ip()) else {
            logging::warn!(%address, "connection refused: too many connections");
            continue;
        };
        let serving = serve(
            Arc::clone(&broker),
            memory.clone(),
            stream,
            place,
            address,
            Arc::clone(&gate),
            stop.clone(),
        );
        let counted = open.count();
        connections.spawn(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            serving.await;
            drop(counted);
        });
        // Pause if over the broker's connection rate (KIP-612). New connections wait in the
        // backlog.
        if let Some(rate) = Rate::new(
            broker
                .node
                .config
                .security
                .max_connection_creation_rate
                .into(),
        ) {
            let limit = broker.throttles.limit(Quota::Connections, rate);
            let pause = limit.pause(broker.throttles.charge(limit, 1.0, clock::steady_ms()));
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// How long a new connection must wait because of its address's quota; `None` if that is too long.
fn delay_of(broker: &Broker, ip: IpAddr) -> Option<Duration> {
    let ip = ip.to_canonical();
    let Some(rate) = broker.node.policy().quotas.of_address(ip) else {
        return Some(Duration::ZERO);
    };
    let limit = broker.throttles.limit((Quota::Connections, ip), rate);
    broker
        .throttles
        .admit(limit, QUOTA_DELAY_MAX, clock::steady_ms())
}

async fn serve(
    broker: Arc<Broker>,
    memory: Budgets,
    stream: TcpStream,
    place: Place,
    address: SocketAddr,
    gate: Arc<Gate>,
    stopping: watch::Receiver<bool>,
) {
    use connection::ConnectionError;
    match connection::serve(broker, memory, stream, place, address, gate, stopping).await {
        Ok(()) => {}
        // Clients often disconnect abruptly, so this is no warning.
        Err(ConnectionError::Io(error)) => logging::debug!(%address, %error, "connection lost"),
        // The `Gate` has already logged why authentication failed.
        Err(ConnectionError::Refused) => {}
        Err(error) => logging::warn!(%address, %error, "connection closed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(settings: &[(&str, &str)]) -> BrokerConfig {
        let mut loader = streamgauge_config::ConfigLoader::new();
        for (key, value) in settings {
            loader.flag("--set", key, value);
        }
        loader.finish("here").unwrap()
    }

    #[tokio::test]
    async fn sockets_have_the_buffers_that_are_configured() {
        let config = config(&[
            ("socket.send.buffer.bytes", "20000"),
            ("socket.receive.buffer.bytes", "30000"),
        ]);
        let listener = listen(SocketAddr::from(([127, 0, 0, 1], 0)), &config).unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let socket = socket2::SockRef::from(&accepted);
        // Linux doubles the sizes, for its own records.
        assert_eq!(socket.send_buffer_size().unwrap(), 40_000);
        assert_eq!(socket.recv_buffer_size().unwrap(), 60_000);
    }
}
