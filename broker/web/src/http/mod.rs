//! The HTTP port: the web UI, the API of [`crate::monitoring`], `/metrics`, the schema registry,
//! the ingest routes and health probes. The listeners for OTLP over gRPC share everything except
//! connection handling with the ingest routes.
//!
//! This module handles sockets and browser security. `guard` rejects requests that other sites send
//! through a user's browser. `monitoring` produces the content of API responses.

mod assets;
mod connection;
mod grpc;
mod guard;
mod ingest;
mod metrics;
mod registry;
mod results;
mod session;
mod stream;
mod visitor;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use streamgauge_cluster::cluster::readiness::Readiness;
use streamgauge_config::security::HTTPS;
use streamgauge_config::{BrokerConfig, Listener};
use streamgauge_node::login::Gate;
use streamgauge_node::services::Broker;
use streamgauge_process::logging;
use streamgauge_registry::is_registry_path;
use streamgauge_security::Caller;
use streamgauge_transport::accept::next_connection;
use streamgauge_transport::admission::Admission;
use streamgauge_transport::tls::Stream;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::monitoring::memory::{Admitted, admit_text};
use crate::monitoring::{self, Answer, ApiRequest, Problem, Reply};
use connection::Connection;
use guard::Guard;
use ingest::Ingest;
use visitor::Visitor;

/// The maximum number of open connections. Each browser tab holds one for its event stream, and
/// opens a few more briefly.
const CONNECTIONS_MAX: usize = 512;
/// Connections that write records count against this separate limit, so they cannot lock out the
/// UI.
const INGEST_CONNECTIONS_MAX: usize = 2048;
/// The largest body of a request that writes no records.
const BODY_BYTES_MAX: usize = 1 << 20;
const UPLOAD_BYTES_MAX: usize = 16 << 20;
/// The largest body of posted alerts. Prometheus 3 posts 256 alerts at a time.
const ALERTS_BYTES_MAX: usize = 4 << 20;
/// The time limit for a client to send a request's head, and again to send its body.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(15);
/// The head of a request may take this much memory.
const HEAD_BYTES_MAX: usize = 64 << 10;

const FORM: &str = "application/x-www-form-urlencoded";

type Body = UnsyncBoxBody<Bytes, Infallible>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Http,
    Grpc,
}

fn configured(config: &BrokerConfig) -> impl Iterator<Item = (&Listener, Protocol)> {
    let http = config.http_listeners.iter().map(|it| (it, Protocol::Http));
    let grpc = config.ingest.otlp_grpc_listeners.iter();
    http.chain(grpc.map(|it| (it, Protocol::Grpc)))
}

/// Opens the HTTP listeners, followed by the gRPC listeners. If the default HTTP port is in use, it
/// binds a free port instead, which the caller reports.
pub async fn listen(config: &BrokerConfig) -> Result<Vec<TcpListener>, (String, io::Error)> {
    let mut listeners = Vec::new();
    for (listener, protocol) in configured(config) {
        let host = match listener.host.as_str() {
            "" => "::",
            host => host,
        };
        let mut bound = TcpListener::bind((host, listener.port)).await;
        if let Err(error) = &bound
            && error.kind() == io::ErrorKind::AddrInUse
            && config.http_port_may_change
            && protocol == Protocol::Http
        {
            bound = TcpListener::bind((host, 0)).await;
        }
        listeners.push(bound.map_err(|error| (listener.to_string(), error))?);
    }
    Ok(listeners)
}

/// The state shared by all connections.
struct Shared {
    broker: Arc<Broker>,
    gate: Gate,
    guard: Guard,
    readiness: Readiness,
    ingest: Ingest,
    ingest_places: Admission,
    stopping: watch::Receiver<bool>,
}

/// Serves all listeners until `stopping` becomes true.
pub async fn run(
    broker: Arc<Broker>,
    gate: Gate,
    listeners: Vec<TcpListener>,
    stopping: watch::Receiver<bool>,
) {
    let config = &broker.node.config;
    let advertised = config.advertised_listeners.iter();
    let mut hosts = config.http_allowed_hosts.clone();
    hosts.extend(advertised.map(|listener| listener.host.clone()));
    let shared = Arc::new(Shared {
        gate,
        guard: Guard::new(&hosts),
        readiness: Readiness::new(std::time::Instant::now()),
        ingest: Ingest::new(&config.ingest),
        ingest_places: Admission::with_places(INGEST_CONNECTIONS_MAX),
        broker,
        stopping,
    });
    let places = Admission::with_places(CONNECTIONS_MAX);
    let accepting = listeners
        .into_iter()
        .zip(configured(&shared.broker.node.config))
        .map(|(socket, (listener, protocol))| {
            if let (Protocol::Grpc, Ok(address)) = (protocol, socket.local_addr()) {
                let scheme = listener.name.to_lowercase();
                logging::info!("OTLP over gRPC is at {scheme}://{address}");
            }
            let has_tls = listener.name == HTTPS;
            run_one(
                Arc::clone(&shared),
                socket,
                protocol,
                has_tls,
                places.clone(),
            )
        });
    // Use a `JoinSet`, so that the task is aborted if this future is dropped.
    let mut preloading = JoinSet::new();
    if !shared.broker.node.config.http_listeners.is_empty() {
        preloading.spawn(monitoring::preload_dashboards(Arc::clone(&shared.broker)));
    }
    join_all(accepting).await;
    preloading.shutdown().await;
}

async fn run_one(
    shared: Arc<Shared>,
    listener: TcpListener,
    protocol: Protocol,
    has_tls: bool,
    places: Admission,
) {
    let mut connections = JoinSet::new();
    let mut stopping = shared.stopping.clone();
    let on_error = |error| logging::warn!(%error, "an HTTP connection could not be accepted");
    while let Some((stream, address)) =
        next_connection(&listener, &mut connections, &mut stopping, on_error).await
    {
        let Some(place) = places.admit(address.ip()) else {
            logging::warn!(%address, "HTTP connection refused: too many connections");
            continue;
        };
        // Drop stalled clients, because a response holds its working memory until it is read.
        #[cfg(target_os = "linux")]
        drop(socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(4 * REQUEST_TIME_MAX)));
        let shared = Arc::clone(&shared);
        connections.spawn(async move {
            let displaced = place.displaced();
            let serving = async {
                let opened = open(&shared, stream, address, protocol, has_tls).await;
                let Some((stream, visitor)) = opened else {
                    return;
                };
                let spoken = grpc::spoken_protocol(&shared, &stream, protocol).await;
                let connection = Connection::new(shared, visitor, protocol, place);
                match spoken {
                    Some(Protocol::Http) => connection::serve(&connection, stream).await,
                    Some(Protocol::Grpc) => grpc::serve(connection, stream).await,
                    None => {}
                }
            };
            tokio::select! {
                () = displaced => {}
                () = serving => {}
            }
        });
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn open(
    shared: &Shared,
    stream: TcpStream,
    address: SocketAddr,
    protocol: Protocol,
    has_tls: bool,
) -> Option<(Stream, Visitor)> {
    // Disable Nagle's algorithm, so that small responses are sent at once.
    drop(stream.set_nodelay(true));
    let (node, host) = (&shared.broker.node, address.ip());
    let stream = match protocol {
        _ if !has_tls => Stream::Plain(stream),
        Protocol::Http => shared.gate.secure(node, stream, host).await?,
        Protocol::Grpc => shared.gate.secure_http2(node, stream, host).await?,
    };
    match shared.gate.certified(&stream) {
        Ok(certified) => Some((
            stream,
            Visitor {
                host,
                certified,
                authorization: None,
                session: None,
                has_stale_cookie: Arc::default(),
            },
        )),
        Err(reason) => {
            shared
                .gate
                .refuse(node, host, reason, tokio::time::Instant::now())
                .await;
            None
        }
    }
}

async fn route(
    shared: &Arc<Shared>,
    visitor: Visitor,
    caller: Arc<Caller>,
    request: Request<Incoming>,
) -> Response<Body> {
    let path = request.uri().path();
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if is_read && let Some(wanted) = results::wanted(&request) {
        return results::respond(shared, visitor, &caller, wanted).await;
    }
    match path {
        "/metrics" if is_read => metrics::respond(&shared.broker, &caller, request.headers()).await,
        "/api/session" if is_read => session::describe(&shared.broker, &visitor, &caller)
            .unwrap_or_else(|problem| from_answer(problem.into())),
        "/api/stream" if is_read => stream::respond(shared, visitor, caller, request.uri().query()),
        _ if path.starts_with("/api/") => from_reply(
            ask(shared, &caller, request)
                .await
                .unwrap_or_else(Reply::from),
        ),
        _ if is_registry_path(path) => {
            from_answer(registry::answer(&shared.broker, &caller, request).await)
        }
        _ if is_read => assets::respond(path, request.headers()),
        _ => {
            let routes = "records go to /topics/TOPIC, /v1/logs, /v1/traces, /v1/metrics or \
                          /api/v1/write";
            from_answer(Problem::not_found(format!("there is no page {path}; {routes}")).into())
        }
    }
}

async fn ready(shared: &Shared) -> Response<Body> {
    match shared.readiness.check(&shared.broker.node).await {
        Ok(()) => text(StatusCode::OK, "ready"),
        Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, &reason),
    }
}

async fn ask(
    shared: &Shared,
    caller: &Arc<Caller>,
    request: Request<Incoming>,
) -> Result<Reply, Problem> {
    let host = shared.guard.check_host(&request);
    let (api_request, _memory) = read_api_request(request).await?;
    // Enforce the `Host` check only here: posted alerts are exempt, and only the body shows whether
    // a POST to `/api/v1/alerts` posts alerts or lists them.
    if !api_request.posts_alerts() {
        host?;
    }
    monitoring::reply(&shared.broker, caller, &api_request).await
}

async fn read_api_request(request: Request<Incoming>) -> Result<(ApiRequest, Admitted), Problem> {
    let (head, body) = request.into_parts();
    let mut target = head
        .uri
        .path_and_query()
        .map_or("/", |it| it.as_str())
        .to_owned();
    let is_upload = target.contains("/import")
        && ApiRequest::new(head.method.as_str(), head.uri.path(), Bytes::new())?.is_upload();
    let is_alerts = matches!(head.uri.path(), "/api/v1/alerts" | "/api/v2/alerts");
    let bytes_max = if is_upload {
        UPLOAD_BYTES_MAX
    } else if is_alerts {
        ALERTS_BYTES_MAX
    } else {
        BODY_BYTES_MAX
    };
    let content_type = head.headers.get(header::CONTENT_TYPE);
    // Grafana sends the parameters of long queries as a form body.
    let is_form = !is_upload
        && !is_alerts
        && content_type.is_some_and(|value| value.as_bytes().starts_with(FORM.as_bytes()));
    let length = body
        .size_hint()
        .upper()
        .unwrap_or(u64::MAX)
        .min(bytes_max as u64) as usize;
    let parameters = target.matches(['&', '/']).count() + if is_form { length / 2 } else { 0 };
    let memory = match admit_text(target.len() + length, parameters).await {
        Ok(memory) => memory,
        Err(problem) => {
            ingest::discard(&head.headers, body).await;
            return Err(problem);
        }
    };
    let reading = Limited::new(body, bytes_max).collect();
    let body = match tokio::time::timeout(REQUEST_TIME_MAX, reading).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(_)) => {
            let reason = format!("the request is cut off, or longer than {bytes_max} bytes");
            return Err(Problem::bad_request(reason));
        }
        Err(_) => return Err(Problem::bad_request("the request took too long")),
    };
    let method = match head.method {
        Method::HEAD => Method::GET,
        method => method,
    };
    if is_form {
        target.push(if target.contains('?') { '&' } else { '?' });
        target.push_str(&String::from_utf8_lossy(&body));
    }
    Ok((ApiRequest::new(method.as_str(), &target, body)?, memory))
}

fn from_reply(reply: Reply) -> Response<Body> {
    let chunks = match reply {
        Reply::Whole(answer) => return from_answer(answer),
        Reply::Streamed(chunks) => futures_util::stream::iter(chunks),
    };
    // Yield before each chunk, so that a fast client cannot monopolise the worker thread.
    let frames = chunks.then(|chunk| async {
        tokio::task::yield_now().await;
        Ok(Frame::data(chunk))
    });
    respond_with(
        StatusCode::OK,
        monitoring::JSON,
        StreamBody::new(frames).boxed_unsync(),
    )
}

fn from_answer(answer: Answer) -> Response<Body> {
    let body = Full::new(answer.body).boxed_unsync();
    respond_with(answer.status, answer.content_type, body)
}

fn text(status: StatusCode, line: &str) -> Response<Body> {
    let body = Full::new(Bytes::from(format!("{line}\n"))).boxed_unsync();
    respond_with(status, "text/plain; charset=utf-8", body)
}

fn respond_with(status: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use streamgauge_config::ConfigLoader;

    #[tokio::test]
    async fn another_port_is_used_only_if_nobody_has_chosen_the_one_that_is_taken() {
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let taken = other.local_addr().unwrap();
        let mut loader = ConfigLoader::new();
        loader.flag("--set", "http.listeners", &taken.to_string());
        let mut config = loader.finish("here").unwrap();
        assert!(listen(&config).await.is_err());
        // As if the port were that of the default.
        config.http_port_may_change = true;
        let listeners = listen(&config).await.unwrap();
        let address = listeners[0].local_addr().unwrap();
        assert_eq!(address.ip(), taken.ip());
        assert_ne!(address.port(), taken.port());
    }
}
