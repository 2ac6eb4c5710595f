//! Opens TCP connections to servers that the operator has named.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONNECTION, HOST, USER_AGENT};
use hyper::http::request::Builder;
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use super::{Stream, Trust};

pub(super) const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);

pub async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    let connecting = TcpStream::connect((host.trim_matches(['[', ']']), port));
    match tokio::time::timeout(CONNECT_TIME_MAX, connecting).await {
        Ok(connected) => connected.map_err(|error| format!("{host}:{port}: {error}")),
        Err(_) => Err(format!("{host}:{port} does not answer")),
    }
}

/// Opens a connection to the server of `url`, and begins a request for it.
#[deprecated(note = "use `tls::http::Client`, which follows redirects and supports proxies")]
pub async fn open(url: &Uri, trust: &Trust) -> Result<(SendRequest<Full<Bytes>>, Builder), String> {
    let (authority, host) = url
        .authority()
        .zip(url.host())
        .ok_or("the url has no host")?;
    let stream = match url.scheme_str() {
        Some("https") => {
            trust
                .secure(host, connect(host, url.port_u16().unwrap_or(443)).await?)
                .await?
        }
        _ => Stream::Plain(connect(host, url.port_u16().unwrap_or(80)).await?),
    };
    let opened = http1::handshake(TokioIo::new(stream)).await;
    let (sender, connection) = opened.map_err(|error| error.to_string())?;
    // The connection ends with the sender.
    drop(tokio::spawn(connection));
    let request = Request::builder()
        .uri(url.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, authority.as_str())
        .header(
            USER_AGENT,
            concat!("streamgauge/", env!("CARGO_PKG_VERSION")),
        )
        .header(CONNECTION, "close");
    Ok((sender, request))
}
