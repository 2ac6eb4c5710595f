//! Streams job results as server-sent events, each as soon as it is written:
//!
//! ```text
//! id: 1204.998
//! data: {"window_start":"2026-12-17T10:00:00.000Z",…}
//! ```
//!
//! Browsers and other clients reconnect automatically and send the last id as `Last-Event-ID`. The
//! stream resumes from there. A `retracted` event carries the key of a retracted result.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::header::{ACCEPT, HeaderName};
use hyper::{Method, Request, Response, StatusCode};
use streamgauge_results::follow::{FollowedResult, Follower};
use streamgauge_security::Caller;

use super::visitor::Visitor;
use super::{Body, Shared, from_answer, respond_with};
use crate::monitoring::{self, ApiRequest};

const EVENTS: &str = "text/event-stream";
/// After this long without a result, an SSE comment is sent as a keep-alive.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A request for a stream of results.
pub(super) struct Wanted {
    target: String,
    last_event: Option<String>,
}

/// Recognises `/api/topics/TOPIC/results/stream`, and `…/results` if `Accept` asks for events.
pub(super) fn wanted<B>(request: &Request<B>) -> Option<Wanted> {
    let parts: Vec<&str> = request.uri().path().split('/').collect();
    let header = |name: &HeaderName| {
        let value = request.headers().get(name)?;
        Some(value.to_str().ok()?.to_owned())
    };
    match parts.as_slice() {
        ["", "api", "topics", _, "results", "stream"] => {}
        ["", "api", "topics", _, "results"] if header(&ACCEPT).as_deref() == Some(EVENTS) => {}
        _ => return None,
    }
    Some(Wanted {
        target: request.uri().path_and_query()?.to_string(),
        last_event: header(&HeaderName::from_static("last-event-id")),
    })
}

pub(super) async fn respond(
    shared: &Arc<Shared>,
    visitor: Visitor,
    caller: &Arc<Caller>,
    wanted: Wanted,
) -> Response<Body> {
    let last_event = wanted.last_event.as_deref();
    let following = async {
        let api_request = ApiRequest::new(Method::GET.as_str(), &wanted.target, Bytes::new())?;
        let topic = api_request.path.get(2).cloned().unwrap_or_default();
        monitoring::authorize(&shared.broker, caller, &api_request)?;
        let follower =
            monitoring::results::follow(&shared.broker, &topic, &api_request, last_event).await;
        follower.map(|follower| (follower, api_request))
    };
    let (follower, api_request) = match following.await {
        Ok(following) => following,
        Err(problem) => return from_answer(problem.into()),
    };
    let state = Some((follower, shared.stopping.clone()));
    let events = stream::unfold(state, |state| async move {
        let (mut follower, mut stopping) = state?;
        let event = tokio::select! {
            event = next_event(&mut follower) => event,
            _ = stopping.wait_for(|stop| *stop) => return None,
        };
        let (event, goes_on) = match event {
            Ok(event) => (event, true),
            // End the stream with a comment. The client gets the full error when it reconnects.
            Err(reason) => (Bytes::from(format!(": {reason}\n\n")), false),
        };
        let state = goes_on.then_some((follower, stopping));
        Some((Ok::<_, Infallible>(Frame::data(event)), state))
    });
    let events = events.take_until(visitor.revoked(
        Arc::clone(shared),
        Arc::clone(caller),
        Some(api_request),
    ));
    respond_with(
        StatusCode::OK,
        EVENTS,
        StreamBody::new(events).boxed_unsync(),
    )
}

async fn next_event(follower: &mut Follower) -> Result<Bytes, String> {
    match tokio::time::timeout(SILENCE_MAX, follower.next()).await {
        Ok(Ok(result)) => Ok(event(&result)),
        Ok(Err(error)) => Err(error.to_string().replace('\n', " ")),
        Err(_) => Ok(Bytes::from_static(b":\n\n")),
    }
}

fn event(result: &FollowedResult) -> Bytes {
    let name = if result.is_taken_back {
        "event: retracted\n"
    } else {
        ""
    };
    let head = format!("{name}id: {}\ndata: ", result.position);
    let mut event = Vec::from(head);
    // Remove line breaks, which would split the event. In valid JSON they are only white space.
    let text = result
        .text
        .iter()
        .filter(|byte| !matches!(byte, b'\n' | b'\r'));
    event.extend(text);
    event.extend_from_slice(b"\n\n");
    Bytes::from(event)
}
