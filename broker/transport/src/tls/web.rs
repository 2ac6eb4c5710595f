//! Opens TCP connections to servers that the operator has named.

use std::time::Duration;

use tokio::net::TcpStream;

pub(super) const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);

pub async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    let connecting = TcpStream::connect((host.trim_matches(['[', ']']), port));
    match tokio::time::timeout(CONNECT_TIME_MAX, connecting).await {
        Ok(connected) => connected.map_err(|error| format!("{host}:{port}: {error}")),
        Err(_) => Err(format!("{host}:{port} does not answer")),
    }
}
