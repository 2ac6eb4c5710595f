//! The routes that write records: `POST /topics/TOPIC`, OTLP's `POST /v1/{logs,traces,metrics}` and
//! its gRPC services, and Prometheus' `POST /api/v1/write`.
//!
//! A request is authorized and throttled like Produce. Its whole body is received and converted to
//! batches before the first one is appended, and the response waits for all commits. A 4xx status
//! therefore means that nothing was written. After a 503, any part may have been written. Only OTLP
//! and remote write can partly succeed. Their responses then count the rejected items, and remote
//! write responds with status 400.

pub(super) mod grpc;
mod headers;
mod losses;
mod memory;
mod remote_write;
mod response;
mod retries;
mod route;
mod writer;

use std::hash::RandomState;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode};
use streamgauge_cluster::controller::decide::check_topic_name;
use streamgauge_config::ingest::IngestConfig;
use streamgauge_node::services::Broker;
use streamgauge_node::services::account::Account;
use streamgauge_node::services::produce::Producer;
use streamgauge_security::quota::Quota;
use streamgauge_security::{Caller, Operation, Resource, Rights};
use tokio::sync::Mutex;

use super::Body;
use crate::monitoring::{Problem, check_may_change};
use memory::{Memory, Upload};
use response::Rejection;
use writer::Writer;

pub(super) use route::Route;

/// The client id under which ingest requests are charged to quotas.
const CLIENT_ID: &str = "http";
/// The longest throttling delay. A client that would have to wait longer gets 429 instead.
const PAUSE_MAX: Duration = Duration::from_secs(5);

pub(super) struct Ingest {
    memory: Memory,
    losses: losses::Losses,
    producer: Producer,
    hasher: RandomState,
    recent: Mutex<retries::RecentCommits>,
    /// Held while creating a topic, so that concurrent requests create it only once.
    creating: Mutex<()>,
}

impl Ingest {
    pub fn new(config: &IngestConfig) -> Ingest {
        Ingest {
            memory: Memory::new(config),
            losses: Default::default(),
            producer: Producer::default(),
            hasher: RandomState::new(),
            recent: Mutex::default(),
            creating: Mutex::default(),
        }
    }

    /// Handles an ingest request. Calls `admit` once the caller is authorized to write.
    pub async fn respond(
        &self,
        broker: &Arc<Broker>,
        caller: &Arc<Caller>,
        route: &Route,
        request: Request<Incoming>,
        admit: impl FnOnce() -> Result<(), Problem>,
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        let mut upload = Upload::new(&head.headers, body);
        let writing = async {
            let mut wanted = route.wanted(&head, &broker.node.config.ingest)?;
            let policy = broker.node.policy();
            let rights = broker.node.rights(&policy, caller, "HTTP");
            authorize(broker, &rights, &wanted.topic)?;
            admit()?;
            let account = Account::of(broker, &policy, caller, CLIENT_ID);
            throttle(&account).await?;
            if let Route::Grpc(_) = route {
                wanted.codec = grpc::read_prefix(&mut upload, wanted.codec).await?;
            }
            let writer = Writer {
                ingest: self,
                broker,
                rights,
                account,
                wanted,
            };
            writer.write(&mut upload).await
        };
        match writing.await {
            Ok(written) => route.success(written),
            Err(rejection) => {
                upload.discard_after(&rejection).await;
                route.refusal(rejection)
            }
        }
    }
}

/// Rejects an HTTP/1 request that was sent to a gRPC listener.
pub(super) async fn refuse_http_1(
    route: Option<Route>,
    request: Request<Incoming>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    Upload::new(&head.headers, body).discard().await;
    let reason = "this port is for OTLP over gRPC; set OTEL_EXPORTER_OTLP_PROTOCOL=grpc, or send \
                  HTTP/1 to a port of http.listeners";
    let route = route.unwrap_or(Route::Lines);
    route.refusal(Rejection::invalid(reason))
}

fn authorize(broker: &Broker, rights: &Rights, topic: &str) -> Result<(), Rejection> {
    let forbidden = |reason: String| Rejection::new(StatusCode::FORBIDDEN, reason);
    check_may_change(broker, rights.caller())?;
    check_topic_name(topic).map_err(|refusal| Rejection::invalid(refusal.message))?;
    let (operation, resource) = (Operation::Write, Resource::Topic(topic));
    let allowed = rights.check(operation, resource);
    allowed.map_err(|_| forbidden(rights.lack(operation, resource)))?;
    match broker.node.topics.is_internal(topic) {
        true => Err(Rejection::invalid(format!("{topic} is an internal topic"))),
        false => Ok(()),
    }
}

/// Delays or rejects a request if the client's earlier ones exceeded its quotas. Pausing the
/// connection, as for Produce, would not work: curl opens a new one for each request.
async fn throttle(account: &Account) -> Result<(), Rejection> {
    account.charge(Quota::ProducedBytes, 0.0);
    account.charge(Quota::RequestTime, 0.0);
    match account.pause() {
        Duration::ZERO => {}
        pause if pause <= PAUSE_MAX => tokio::time::sleep(pause).await,
        pause => return Err(Rejection::throttled(pause)),
    }
    Ok(())
}

/// Drains the body of a rejected request; see [`Upload::discard`].
pub(super) async fn discard(headers: &hyper::HeaderMap, body: Incoming) {
    Upload::new(headers, body).discard().await;
}
