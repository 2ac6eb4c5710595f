//! The accept loop of the Kafka, HTTP and inter-broker listeners.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The delay before retrying a failed `accept`, as when the process is out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Waits for the next connection and reaps finished `connections`; `None` on shutdown. Errors are
/// retried. The caller logs them in `on_error`, so that the line has the caller's log target.
pub async fn next_connection(
    listener: &TcpListener,
    connections: &mut JoinSet<()>,
    stopping: &mut watch::Receiver<bool>,
    on_error: fn(io::Error),
) -> Option<(TcpStream, SocketAddr)> {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopping.wait_for(|stop| *stop) => return None,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
        };
        match accepted {
            Ok(accepted) => return Some(accepted),
            Err(error) => on_error(error),
        }
        tokio::time::sleep(ACCEPT_RETRY).await;
    }
}
