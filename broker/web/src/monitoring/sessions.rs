//! Finds and ends a session of the web UI on any broker.
//!
//! A session's id is `BROKER.TOKEN`. Only that broker knows the token, so the others pass the id on.

use bytes::Bytes;
use hyper::Method;
use streamgauge_node::services::Broker;
use streamgauge_security::Policy;
use tokio::time::Instant;

use super::{Answer, PATIENCE, Problem, Question, ask_one, json};

/// Only brokers can ask for this path, since it is outside of `/api`.
pub(super) const PATH: &str = "session";

/// Returns the id.
pub(crate) fn begin(broker: &Broker, user: &str, policy: &Policy) -> String {
    let token = broker.web_sessions.begin(user, policy, Instant::now());
    format!("{}.{token}", broker.node.id())
}

/// `None` if the session has ended, or if its broker is down.
pub(crate) async fn user_of(broker: &Broker, id: &str) -> Result<Option<String>, Problem> {
    match id.split_once('.').and_then(|it| it.0.parse().ok()) {
        Some(owner) if owner == broker.node.id() || broker.node.cluster.is_there(owner) => {
            at_owner(broker, Method::GET, id).await
        }
        _ => Ok(None),
    }
}

/// Fails if the session's broker cannot confirm the end.
pub(crate) async fn end(broker: &Broker, id: &str) -> Result<(), Problem> {
    at_owner(broker, Method::DELETE, id).await.map(drop)
}

async fn at_owner(broker: &Broker, method: Method, id: &str) -> Result<Option<String>, Problem> {
    let parts = id.split_once('.');
    let Some((Ok(owner), token)) = parts.map(|(owner, token)| (owner.parse(), token)) else {
        return Ok(None);
    };
    if owner == broker.node.id() {
        return Ok(here(broker, &method, token));
    }
    let token = Bytes::copy_from_slice(token.as_bytes());
    let question = Question::new(method.as_str(), PATH, token)?;
    let answer = ask_one(broker, owner, &question, PATIENCE).await?;
    // A broker of an earlier release has no sessions, and responds with an error.
    Ok(serde_json::from_slice(&answer.body).unwrap_or_default())
}

/// Answers another broker.
pub(super) fn serve(broker: &Broker, question: &Question) -> Result<Answer, Problem> {
    let token = String::from_utf8_lossy(&question.body);
    json(&here(broker, &question.method, &token))
}

fn here(broker: &Broker, method: &Method, token: &str) -> Option<String> {
    let sessions = &broker.web_sessions;
    if method == Method::DELETE {
        sessions.end(token);
    }
    sessions.user_of(token, &broker.node.policy(), Instant::now())
}
