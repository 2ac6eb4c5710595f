//! Begins, finds and ends a session of the web UI on any broker.
//!
//! Sessions are stored in the metadata. But users must be able to sign in while the majority is
//! lost, so such a session is kept only in its broker's memory. A session id has the form
//! `BROKER.TOKEN`, so that other brokers can forward lookups to that broker.

use std::sync::{Arc, PoisonError};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use hyper::Method;
use ring::digest::{SHA256, digest};
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::features::Feature;
use streamgauge_cluster::controller::web_sessions::{SessionChange, WebSession};
use streamgauge_node::login::Gate;
use streamgauge_node::services::Broker;
use streamgauge_process::clock::now_ms;
use streamgauge_security::{Policy, random_bytes};
use tokio::time::timeout;

use super::{Answer, ApiRequest, PATIENCE, Problem, ask_one, ask_others, json};

/// The path of session requests between brokers. Clients cannot reach it: it is outside `/api`.
pub(super) const PATH: &str = "session";

pub(crate) enum Standing {
    Valid {
        user: String,
    },
    Ended,
    /// This broker does not know the session, and may lack the newest metadata.
    Unknown,
}

/// Starts a session and returns its id. `policy` must be the one that verified the password.
pub(crate) async fn begin(broker: &Broker, gate: &Gate, user: &str, policy: &Policy) -> String {
    let draw = || {
        let (token, now_ms) = (BASE64_URL_SAFE_NO_PAD.encode(random_bytes()), now_ms());
        let id = format!("{}.{token}", broker.node.id());
        let session = WebSession {
            user: user.to_owned(),
            seal: gate.seal(policy, user, &id),
            begun_ms: now_ms,
            used_ms: now_ms,
        };
        (id, SessionChange::Begin(session))
    };
    let (id, begin) = draw();
    let can_store = (broker.node.controller).read(|image| image.supports(Feature::WebSessions));
    if can_store && store(broker, key_of(&id), begin).await.is_ok() {
        return id;
    }
    // Fall back to an in-memory session with a new id. The first one may still be committed, and
    // would then outlive a sign-out.
    let (id, begin) = draw();
    change_unstored(broker, key_of(&id), begin);
    id
}

/// Looks up and validates a session. This counts as a use of the session.
pub(crate) async fn find(broker: &Arc<Broker>, gate: &Gate, id: &str) -> Result<Standing, Problem> {
    let (key, now_ms) = (key_of(id), now_ms());
    let mut session = stored(broker, &key);
    let is_stored = session.is_some();
    if session.is_none() {
        session = at_owner(broker, Method::GET, id).await?;
    }
    if session.is_none() {
        if !catch_up(broker).await {
            return Ok(Standing::Unknown);
        }
        session = stored(broker, &key);
    }
    let policy = broker.node.policy();
    let is_valid =
        |it: &WebSession| !it.has_expired(now_ms) && it.seal == gate.seal(&policy, &it.user, id);
    let Some(session) = session.filter(is_valid) else {
        return Ok(Standing::Ended);
    };
    if is_stored && session.records_use_at(now_ms) {
        let (node, change) = (Arc::clone(&broker.node), SessionChange::Use { now_ms });
        let command = Command::WebSession { key, change };
        tokio::spawn(async move { drop(timeout(PATIENCE, node.command(command)).await) });
    }
    Ok(Standing::Valid { user: session.user })
}

/// Ends a session. Fails if it cannot confirm that the session has ended.
pub(crate) async fn end(broker: &Broker, id: &str) -> Result<(), Problem> {
    let key = key_of(id);
    if stored(broker, &key).is_none() {
        at_owner(broker, Method::DELETE, id).await?;
        catch_up(broker).await;
    }
    match stored(broker, &key) {
        Some(_) => store(broker, key, SessionChange::End).await,
        None => Ok(()),
    }
}

fn key_of(id: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, id.as_bytes()))
}

fn stored(broker: &Broker, key: &str) -> Option<WebSession> {
    (broker.node.controller).read(|image| image.web_sessions().0.get(key).cloned())
}

/// Commits a session change, and waits until all brokers that respond have applied it.
async fn store(broker: &Broker, key: String, change: SessionChange) -> Result<(), Problem> {
    let storing = broker.node.command(Command::WebSession { key, change });
    if !matches!(timeout(PATIENCE, storing).await, Ok(Ok(_))) {
        return Err(Problem::unavailable(
            "the cluster cannot change a session without a controller; retry later",
        ));
    }
    ask_others(broker, &ApiRequest::new("POST", PATH, Bytes::new())?).await;
    Ok(())
}

async fn catch_up(broker: &Broker) -> bool {
    matches!(timeout(PATIENCE, broker.node.catch_up()).await, Ok(Ok(())))
}

/// Looks up an in-memory session on the broker named in its id, or with DELETE ends it.
async fn at_owner(
    broker: &Broker,
    method: Method,
    id: &str,
) -> Result<Option<WebSession>, Problem> {
    let (node, key) = (&broker.node, key_of(id));
    match id.split_once('.').and_then(|it| it.0.parse().ok()) {
        Some(owner) if owner == node.id() => Ok(here(broker, &method, key)),
        Some(owner) if node.cluster.is_there(owner) => {
            let request = ApiRequest::new(method.as_str(), PATH, key.into())?;
            let answer = ask_one(broker, owner, &request, PATIENCE).await?;
            // A broker of an earlier release has no sessions, and responds with an error.
            Ok(serde_json::from_slice(&answer.body).unwrap_or_default())
        }
        _ => Ok(None),
    }
}

/// Handles a peer's request: POST catches up on metadata, and other methods look up or end an
/// in-memory session.
pub(super) async fn serve(broker: &Broker, request: &ApiRequest) -> Result<Answer, Problem> {
    if request.method == Method::POST {
        return json(&catch_up(broker).await);
    }
    let key = String::from_utf8_lossy(&request.body).into_owned();
    json(&here(broker, &request.method, key))
}

fn here(broker: &Broker, method: &Method, key: String) -> Option<WebSession> {
    let change = match *method {
        Method::DELETE => SessionChange::End,
        _ => SessionChange::Use { now_ms: now_ms() },
    };
    change_unstored(broker, key, change)
}

/// Applies a change to an in-memory session, and returns the session if it still exists.
fn change_unstored(broker: &Broker, key: String, change: SessionChange) -> Option<WebSession> {
    let mut sessions = (broker.unstored_sessions.lock()).unwrap_or_else(PoisonError::into_inner);
    for (key, session) in sessions.decide(key.clone(), change) {
        sessions.apply(key, session);
    }
    sessions.0.get(&key).cloned()
}
