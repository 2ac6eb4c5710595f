//! `/api/session`: signs a browser in and out, and reports the current user.
//!
//! The session cookie is `HttpOnly` and `SameSite=Strict`. It has no `Path`, so it applies to the
//! parent path of this route, even behind a proxy that adds a prefix.

use std::cell::LazyCell;
use std::sync::Arc;

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::{Request, Response};
use serde::Deserialize;
use serde_json::json;
use streamgauge_cluster::controller::web_sessions::AGE_MS_MAX;
use streamgauge_node::services::Broker;
use streamgauge_security::{Caller, Principal};
use tokio::time::{Instant, timeout};

use super::visitor::{Visitor, knows_users, wrong_password};
use super::{Body, REQUEST_TIME_MAX, Shared, from_answer};
use crate::monitoring::{self, Problem, may_change_all, sessions};

/// The limit for a sign-in body. It is small, because the body is read before authentication.
const BODY_BYTES_MAX: usize = 8 << 10;

#[derive(Deserialize)]
struct SignIn {
    user: String,
    password: String,
}

/// Returns the session id from a request's cookie.
pub(super) fn id_in(broker: &Broker, headers: &HeaderMap) -> Option<String> {
    let lines = headers.get_all(header::COOKIE).into_iter();
    let cookies = lines.flat_map(|line| line.to_str().unwrap_or_default().split(';'));
    let mut cookies = cookies.filter_map(|cookie| cookie.trim().split_once('='));
    let own = LazyCell::new(|| cookie_name(broker));
    let (_, id) = cookies.find(|(name, _)| *name == *own)?;
    Some(id.to_owned())
}

/// The name of the session cookie. It differs by cluster, since all ports of a host share cookies.
fn cookie_name(broker: &Broker) -> String {
    let controller = &broker.node.controller;
    let cluster = controller.read(|image| crc32fast::hash(image.cluster_id().as_bytes()));
    format!("streamgauge-{cluster:08x}")
}

/// `GET /api/session`: returns the current user and what they may do.
pub(super) fn describe(
    broker: &Broker,
    visitor: &Visitor,
    caller: &Arc<Caller>,
) -> Result<Response<Body>, Problem> {
    let is_known = caller.principal != Principal::anonymous();
    let has_other_proof = visitor.authorization.is_some() || visitor.certified.is_some();
    let described = json!({
        "user": is_known.then_some(&*caller.principal.name),
        "can_sign_in": !is_known && knows_users(broker),
        "can_sign_out": is_known && !has_other_proof,
        "may_change_all": may_change_all(broker, caller),
    });
    monitoring::json(&described).map(from_answer)
}

/// `POST /api/session`: checks the password, starts a session and sets its cookie.
pub(super) async fn sign_in(
    shared: &Shared,
    visitor: &Visitor,
    request: Request<Incoming>,
) -> Result<Response<Body>, Problem> {
    let (broker, (head, body)) = (&shared.broker, request.into_parts());
    if !knows_users(broker) {
        return Err(Problem::bad_request("this port has no logins"));
    }
    let reading = Limited::new(body, BODY_BYTES_MAX).collect();
    let body = timeout(REQUEST_TIME_MAX, reading).await.ok();
    let body = body.and_then(|body| serde_json::from_slice(&body.ok()?.to_bytes()).ok());
    // Use a fixed message, because the parser's error could quote the password.
    let SignIn { user, password } =
        body.ok_or_else(|| Problem::bad_request("the body must have a user and a password"))?;
    let (policy, begun) = (broker.node.policy(), Instant::now());
    if !(visitor.has_password(shared, &policy, &user, &password)).await {
        return Err(visitor.refuse(shared, wrong_password(&user), begun).await);
    }
    let caller = Caller::new(Principal::user(&user), visitor.host);
    shared.gate.admit(&broker.node, &caller, "HTTP");
    // End the previous session. Once its cookie is replaced, no sign-out could end it.
    if let Some(id) = &visitor.session {
        drop(sessions::end(broker, id).await);
    }
    let id = sessions::begin(broker, &shared.gate, &user, &policy).await;
    // Detect TLS from `Origin`, which also works if a proxy terminates TLS.
    let origin = head.headers.get(header::ORIGIN);
    let has_tls = origin.is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
    let secure = if has_tls { "; Secure" } else { "" };
    let mut response = from_answer(monitoring::json(&json!({}))?);
    let value = format!("{id}; Max-Age={}{secure}", AGE_MS_MAX / 1_000);
    set_cookie(broker, &mut response, &value);
    Ok(response)
}

/// `DELETE /api/session`: ends the session and clears its cookie.
pub(super) async fn sign_out(
    broker: &Broker,
    visitor: &Visitor,
) -> Result<Response<Body>, Problem> {
    if let Some(id) = &visitor.session {
        sessions::end(broker, id).await?;
    }
    let mut response = from_answer(monitoring::json(&json!({}))?);
    clear_cookie(broker, &mut response);
    Ok(response)
}

/// Clears the session cookie. This works only in responses to routes directly under `/api`, such as
/// `/api/session` and `/api/stream`.
pub(super) fn clear_cookie(broker: &Broker, response: &mut Response<Body>) {
    set_cookie(broker, response, "; Max-Age=0");
}

fn set_cookie(broker: &Broker, response: &mut Response<Body>, value: &str) {
    let cookie = format!("{}={value}; HttpOnly; SameSite=Strict", cookie_name(broker));
    if let Ok(cookie) = HeaderValue::try_from(cookie) {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
}
