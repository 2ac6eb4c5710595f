//! The HTTP API, through which the web UI, commands and other programs read and change the cluster.
//! Any broker can respond for the whole cluster.
//!
//! Requests arrive over HTTP, from commands inside a Kafka request, and from other brokers. This
//! module is independent of the transport: sockets and browser security are in `http`.
//!
//! A request for data that is spread over the brokers is forwarded to them with `partial::gather`.
//! Each then responds only for itself ([`Scope::Broker`]).

mod access;
mod alert_history;
mod alert_json;
mod alertmanager;
mod alerts;
mod assignment;
mod bounds;
pub mod brokers;
mod dashboards;
mod derived;
mod groups;
mod jobs;
pub mod links;
mod listing;
mod lookup;
mod marks;
pub(crate) mod memory;
mod outage;
mod panel;
mod partial;
mod preload;
mod prometheus;
mod record;
mod reply;
mod request;
pub mod results;
mod schemas;
pub(crate) mod sessions;
mod silences;
mod source_query;
mod summary;
mod topics;
mod usual;
pub mod window;
mod workbench;

use std::sync::Arc;
use std::time::Duration;

pub use access::authorize;
pub(crate) use access::{check_may_change, is_viewer, may_change_all};
use bytes::Bytes;
pub use dashboards::check_dashboard;
use futures_util::future::join_all;
use hyper::StatusCode;
pub use listing::Listed;
pub(crate) use preload::preload_dashboards;
pub(crate) use reply::Reply;
pub use reply::json;
pub use request::{ApiRequest, Scope};
use streamgauge_cluster::cluster::ClusterRequest;
use streamgauge_node::services::Broker;
use streamgauge_security::Caller;
use streamgauge_security::audit::Event;

/// The default timeout for a request to another broker.
const PATIENCE: Duration = Duration::from_secs(2);

/// How much of the body of a change request is written to the audit log.
const AUDITED_BYTES_MAX: usize = 16 << 10;

pub const JSON: &str = "application/json";

/// The response to an [`ApiRequest`].
#[derive(Debug, Clone)]
pub struct Answer {
    pub status: StatusCode,
    pub content_type: &'static str,
    pub body: Bytes,
}

/// An API error, with its HTTP status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub status: StatusCode,
    /// A user-facing message that explains what is wrong and what to do.
    pub reason: String,
}

impl Problem {
    pub fn bad_request(reason: impl Into<String>) -> Problem {
        Problem {
            status: StatusCode::BAD_REQUEST,
            reason: reason.into(),
        }
    }

    pub fn not_found(reason: impl Into<String>) -> Problem {
        Problem {
            status: StatusCode::NOT_FOUND,
            reason: reason.into(),
        }
    }

    /// A 503 error, for a request that may succeed if it is retried later.
    pub fn unavailable(reason: impl Into<String>) -> Problem {
        Problem {
            status: StatusCode::SERVICE_UNAVAILABLE,
            reason: reason.into(),
        }
    }
}

impl From<Problem> for Answer {
    fn from(problem: Problem) -> Answer {
        let body = serde_json::json!({ "error": problem.reason });
        Answer {
            status: problem.status,
            content_type: JSON,
            body: Bytes::from(body.to_string()),
        }
    }
}

/// Authorizes and handles a request, and returns the whole response.
pub async fn answer(broker: &Arc<Broker>, caller: &Arc<Caller>, request: &ApiRequest) -> Answer {
    let reply = reply(broker, caller, request).await;
    reply.unwrap_or_else(Reply::from).into_answer().await
}

/// Like [`answer`], for a transport that can stream.
pub(crate) async fn reply(
    broker: &Arc<Broker>,
    caller: &Arc<Caller>,
    request: &ApiRequest,
) -> Result<Reply, Problem> {
    authorize(broker, caller, request)?;
    let (is_change, is_dry_run) = (access::is_change(request), access::is_dry_run(request)?);
    let admitted = memory::admit(request).await?;
    if let Some(route) = workbench::Route::of(request) {
        let answering = workbench::answer(broker, caller, route, request, admitted);
        return Ok(Reply::Whole(answering.await));
    }
    if is_change && request.scope == Scope::Cluster && !is_dry_run && !request.posts_alerts() {
        // Audit before the change, which continues even if the caller disconnects. Posted alerts
        // are not audited, because they are data, like records.
        audit(broker, caller, request, &request.body);
    }
    match route(broker, caller, request).await {
        Reply::Whole(answer) => admitted.hold(answer, is_change).map(Reply::Whole),
        streamed => Ok(streamed),
    }
}

fn audit(broker: &Broker, caller: &Caller, request: &ApiRequest, body: &[u8]) {
    let change = serde_json::json!({
        "type": "http-request",
        "method": request.method.as_str(),
        "path": request.path.join("/"),
        "body": String::from_utf8_lossy(body.get(..AUDITED_BYTES_MAX).unwrap_or(body)),
    });
    broker.node.audit.note(caller, Event::Changed { change });
}

/// Dispatches a request to its handler. Every route outside `workbench` needs a line here, its
/// permissions in `access`, and a case in `tests/queries/route_memory`.
async fn route(broker: &Arc<Broker>, caller: &Arc<Caller>, request: &ApiRequest) -> Reply {
    let rights = &access::rights_to_see(broker, caller);
    let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
    let answered = match (request.method.as_str(), path.as_slice()) {
        ("GET", ["api", "alerts"]) => alerts::list(broker, request).await,
        ("GET", ["api", "alerts", "history"]) => alert_history::find(broker, request).await,
        ("GET", ["api", "alerts", "route"]) => alerts::route(broker, request).await,
        ("POST", ["api", "alerts", "dismiss"]) => silences::dismiss(broker, request).await,
        ("GET", ["api", "silences"]) => silences::list(broker, request).await,
        ("POST", ["api", "silences"]) => silences::add(broker, request).await,
        ("POST", ["api", "silences", "preview"]) => silences::preview(broker, request).await,
        ("DELETE", ["api", "silences", id]) => silences::end(broker, request, id).await,
        ("POST", ["api", "receivers", name, "test"]) => alerts::test(broker, request, name).await,
        ("GET", ["api", "dashboards"]) => dashboards::list(broker, request),
        ("POST", ["api", "dashboards"]) => dashboards::write(broker, request).await,
        ("POST", ["api", "dashboards", "preview"]) => dashboards::preview(broker, rights, request),
        ("GET", ["api", "dashboards", name]) => dashboards::describe(broker, rights, name),
        ("GET", ["api", "dashboards", name, "variables"]) => {
            dashboards::variables(broker, rights, name, request).await
        }
        ("DELETE", ["api", "dashboards", name]) => dashboards::delete(broker, name).await,
        ("GET", ["api", "derived"]) => derived::list(broker, rights, request),
        ("GET", ["api", "groups"]) => groups::list(broker, request).await,
        ("GET", ["api", "groups", name]) => groups::describe(broker, request, name).await,
        ("GET", ["api", "jobs"]) => jobs::list(broker, rights, request).await,
        ("GET", ["api", "links"]) => links::list(broker, request).await,
        ("GET", ["api", "links", name]) => links::describe(broker, name).await,
        ("POST", ["api", "mirrors", "promote"]) => links::promote_all(broker, request).await,
        ("POST", ["api", "links", name, "accept-gaps"]) => {
            links::accept_gaps(broker, request, name).await
        }
        ("POST", ["api", "mirrors", topic, "promote"]) => {
            links::promote(broker, request, topic).await
        }
        ("GET", ["api", "summary"]) => summary::summary(broker, request).await,
        ("GET", ["api", "quorum"]) => outage::quorum(broker),
        ("GET", ["api", "partitions"]) => outage::partitions(broker, request).await,
        ("GET", ["api", "permissions"]) => access::permissions(broker, caller, request),
        ("GET", ["api", "brokers"]) => brokers::brokers(broker, request).await,
        ("GET", ["api", "brokers", id, "assignment"]) => assignment::describe(broker, id),
        ("GET", ["api", "jobs", topic]) => jobs::describe(broker, rights, topic).await,
        ("POST", ["api", "jobs", topic, "accept-gap"]) => {
            jobs::accept_gap(broker, rights, request, topic).await
        }
        ("GET", ["api", "jobs", topic, "usual"]) => usual::find(broker, request, topic).await,
        ("GET", ["api", "topics"]) => topics::list(broker, rights, request).await,
        ("GET", ["api", "topics", topic]) => topics::describe(broker, request, topic).await,
        ("GET", ["api", "topics", topic, "record"]) => record::whole(broker, request, topic).await,
        ("GET", ["api", "topics", topic, "bounds"]) => bounds::find(broker, request, topic).await,
        ("GET", ["api", "topics", topic, "lookup"]) => lookup::find(broker, request, topic).await,
        ("GET", ["api", "topics", topic, "schema"]) => {
            schemas::of_record(broker, request, topic).await
        }
        ("GET", ["api", "topics", topic, "window"]) => {
            window::find(broker, caller, request, topic).await
        }
        ("GET", ["api", "topics", topic, "window", "queries"]) => {
            source_query::write(broker, request, topic).await
        }
        ("GET", ["api", "topics", topic, "results"]) => results::list(broker, topic, request).await,
        ("GET", ["api", "topics", topic, "extent"]) => {
            results::extent(broker, topic, request).await
        }
        ("GET", ["api", "topics", topic, "incomplete"]) => results::incomplete(broker, topic),
        ("GET", ["api", "topics", topic, "chart"]) => {
            results::chart(broker, rights, topic, request).await
        }
        ("GET", ["api", "topics", topic, "panel"]) => {
            panel::data(broker, rights, topic, request).await
        }
        (_, ["api", "v2", rest @ ..]) => Ok(alertmanager::answer(broker, rest, request).await),
        ("GET" | "POST", ["api", "v1", rest @ ..]) => {
            return prometheus::answer(broker, rest, request).await;
        }
        (method, _) => {
            let hint = match path[..] {
                ["api", "topics", topic] if method == "POST" => {
                    format!("; send records to /topics/{topic}")
                }
                _ => String::new(),
            };
            Err(Problem::not_found(format!(
                "there is no {method} /{}{hint}",
                path.join("/")
            )))
        }
    };
    answered.map_or_else(Reply::from, Reply::Whole)
}

/// Handles a request forwarded by another broker, and responds only for this broker.
pub async fn serve(broker: &Arc<Broker>, request: &[u8]) -> Bytes {
    let answer = match ApiRequest::decode(request) {
        Ok(request) if request.path == [sessions::PATH] => sessions::serve(broker, &request)
            .await
            .unwrap_or_else(Answer::from),
        // The forwarding broker has already authorized the original caller.
        Ok(request) => answer(broker, &Caller::broker(), &request).await,
        Err(problem) => problem.into(),
    };
    let status = answer.status.as_u16().to_be_bytes();
    Bytes::from([&status, &*answer.body].concat())
}

/// Forwards a request to all other brokers. Returns their responses by broker id, and the ids of
/// the brokers that did not respond.
pub async fn ask_others(broker: &Broker, request: &ApiRequest) -> (Vec<(i32, Answer)>, Vec<i32>) {
    let node = &broker.node;
    let forwarded = ClusterRequest::Monitoring(request.encode());
    let others = node.controller.read(|image| image.broker_ids());
    let others = others.into_iter().filter(|other| *other != node.id());
    let asked = others.map(|other| {
        let forwarded = &forwarded;
        async move {
            let answer = match node.cluster.is_there(other) {
                true => node.cluster.ask(other, forwarded, PATIENCE).await.ok(),
                false => None,
            };
            (other, answer.and_then(|answer| decode_answer(&answer)))
        }
    });
    let mut answers = Vec::new();
    let mut silent = Vec::new();
    for (other, answer) in join_all(asked).await {
        match answer {
            Some(answer) => answers.push((other, answer)),
            None => silent.push(other),
        }
    }
    (answers, silent)
}

/// Forwards a request to one other broker, which responds only for itself.
async fn ask_one(
    broker: &Broker,
    other: i32,
    request: &ApiRequest,
    time_max: Duration,
) -> Result<Answer, Problem> {
    let forwarded = ClusterRequest::Monitoring(request.encode());
    let answer = broker.node.cluster.ask(other, &forwarded, time_max).await;
    let answer = answer.ok().and_then(|answer| decode_answer(&answer));
    answer.ok_or_else(|| Problem::unavailable(format!("broker {other} does not answer")))
}

fn decode_answer(bytes: &Bytes) -> Option<Answer> {
    let (status, body) = bytes.split_first_chunk::<2>()?;
    Some(Answer {
        status: StatusCode::from_u16(u16::from_be_bytes(*status)).ok()?,
        content_type: JSON,
        body: bytes.slice_ref(body),
    })
}
