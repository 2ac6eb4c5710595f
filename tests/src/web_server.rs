//! A web server on loopback that stands in for a receiver, a proxy, a token issuer or a registry.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

const TIME_MAX: Duration = Duration::from_secs(45);

pub struct WebServer {
    pub address: SocketAddr,
    requests: Receiver<Request>,
}

#[derive(Debug)]
pub struct Request {
    /// Such as `POST /alerts`.
    pub line: String,
    /// By their names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
    pub at: Instant,
}

impl Request {
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("the body is JSON")
    }
}

/// A whole response. `head` is the status, optionally followed by header lines.
pub fn response(head: &str, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {head}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}")
}

impl WebServer {
    /// Accepts every request.
    pub fn accepting() -> WebServer {
        Self::start(|_| response("200 OK", ""))
    }

    pub fn start(respond: impl FnMut(&Request) -> String + Send + 'static) -> WebServer {
        Self::listen(None, respond)
    }

    /// `identity` is a PEM file with the server's key and certificate.
    pub fn start_tls(
        identity: &Path,
        respond: impl FnMut(&Request) -> String + Send + 'static,
    ) -> WebServer {
        let certificate = CertificateDer::from_pem_file(identity).expect("a certificate");
        let key = PrivateKeyDer::from_pem_file(identity).expect("a key");
        #[expect(deprecated)]
        let provider = ring::default_provider();
        let config = ServerConfig::builder_with_provider(provider.into());
        let config = config.with_safe_default_protocol_versions();
        let config = config.expect("TLS versions").with_no_client_auth();
        let config = config.with_single_cert(vec![certificate], key);
        Self::listen(Some(Arc::new(config.expect("they match"))), respond)
    }

    fn listen(
        tls: Option<Arc<ServerConfig>>,
        mut respond: impl FnMut(&Request) -> String + Send + 'static,
    ) -> WebServer {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let (sender, requests) = channel();
        // The thread ends with the process.
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // A client that disconnects is not this server's problem.
                drop(match &tls {
                    None => serve(stream, &mut respond, &sender),
                    Some(config) => {
                        let tls = ServerConnection::new(Arc::clone(config)).expect("a session");
                        serve(StreamOwned::new(tls, stream), &mut respond, &sender)
                    }
                });
            }
        });
        WebServer { address, requests }
    }

    /// The next request, whatever its response was.
    pub fn next(&self) -> Request {
        let next = self.requests.recv_timeout(TIME_MAX);
        next.expect("a request comes in time")
    }

    /// The requests so far that [`WebServer::next`] has not returned.
    pub fn received(&self) -> Vec<Request> {
        self.requests.try_iter().collect()
    }
}

fn serve(
    stream: impl Read + Write,
    respond: &mut impl FnMut(&Request) -> String,
    requests: &Sender<Request>,
) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut lines = (&mut reader).lines();
    let first = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let headers = lines.map_while(|line| {
        let line = line.ok()?;
        let (name, value) = line.split_once(':')?;
        Some((name.to_ascii_lowercase(), value.trim().to_owned()))
    });
    let headers: BTreeMap<String, String> = headers.collect();
    let length = headers.get("content-length");
    let mut body = vec![0; length.and_then(|text| text.parse().ok()).unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let request = Request {
        line: first.trim_end_matches(" HTTP/1.1").to_owned(),
        headers,
        body,
        at: Instant::now(),
    };
    let response = respond(&request);
    // The test may have ended.
    drop(requests.send(request));
    reader.get_mut().write_all(response.as_bytes())?;
    reader.get_mut().flush()
}
