//! One stream of server-sent events for everything that a tab of the web UI shows.
//!
//! `GET /api/stream?watch=/api/jobs&watch=/api/alerts` runs the watched requests once a second, and
//! sends each response that has changed:
//!
//! ```text
//! data: {"time_ms":1767268800000,"watch":0,"status":200,"body":[…]}
//! ```
//!
//! `watch` is the index of the parameter in the query. `time_ms` is the broker's time, since the
//! client's clock may be wrong. If nothing changes for a while, it is sent alone as a heartbeat.
//!
//! A tab uses a single stream, because browsers allow only six connections to a server. A response
//! is computed only after the previous one was consumed, so a slow client costs no memory.

use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::{Method, Response, StatusCode};
use streamgauge_process::clock;
use streamgauge_protocol::memory::{BUDGET, Reservation};
use streamgauge_security::Caller;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::visitor::Visitor;
use super::{Body, Shared, from_answer, respond_with};
use crate::monitoring::memory::text_bytes;
use crate::monitoring::{self, Answer, ApiRequest, Problem};

const INTERVAL: Duration = Duration::from_secs(1);
/// After this long without a change, an event with only the time is sent as a heartbeat.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const WATCHES_MAX: usize = 64;
/// The memory that a watch may use without a reservation. It covers the web UI's own watches.
const WATCH_FREE_BYTES: usize = 2 << 10;

pub(super) fn respond(
    shared: &Arc<Shared>,
    visitor: Visitor,
    caller: Arc<Caller>,
    query: Option<&str>,
) -> Response<Body> {
    let watches = match watches(query.unwrap_or_default()) {
        Ok(watches) => watches,
        Err(problem) => return from_answer(problem.into()),
    };
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let streaming = Streaming {
        shared: Arc::clone(shared),
        caller: Arc::clone(&caller),
        next: watches.len(),
        watches,
        ticks,
        sent_at: Instant::now(),
    };
    let events = stream::unfold(streaming, |mut streaming| async move {
        let event = streaming.next_event().await?;
        Some((stream::iter(event), streaming))
    });
    let events = events.take_until(visitor.revoked(Arc::clone(shared), caller, None));
    let body = StreamBody::new(
        events
            .flatten()
            .map(|part| Ok::<_, Infallible>(Frame::data(part))),
    )
    .boxed_unsync();
    respond_with(StatusCode::OK, "text/event-stream", body)
}

fn watches(query: &str) -> Result<Vec<Watch>, Problem> {
    let parameters = form_urlencoded::parse(query.as_bytes());
    let targets = parameters.filter(|(name, _)| name == "watch");
    let watches: Result<Vec<Watch>, Problem> = targets
        .map(|(_, target)| {
            let api_request = ApiRequest::new(Method::GET.as_str(), &target, Bytes::new())?;
            let bytes = text_bytes(0, api_request.parameters.len() + api_request.path.len());
            let memory = BUDGET.try_reserve(bytes.saturating_sub(WATCH_FREE_BYTES));
            Ok(Watch {
                _memory: memory.map_err(|it| Problem::unavailable(it.to_string()))?,
                api_request,
                sent: None,
            })
        })
        .collect();
    let watches = watches?;
    if watches.is_empty() || watches.len() > WATCHES_MAX {
        return Err(Problem::bad_request(format!(
            "name 1 to {WATCHES_MAX} paths, as in ?watch=/api/jobs"
        )));
    }
    Ok(watches)
}

struct Watch {
    _memory: Reservation,
    api_request: ApiRequest,
    /// The hash of the last response sent for this watch.
    sent: Option<u64>,
}

struct Streaming {
    caller: Arc<Caller>,
    shared: Arc<Shared>,
    watches: Vec<Watch>,
    /// The index of the next watch to poll. After the last one, the stream waits for the next tick.
    next: usize,
    ticks: Interval,
    sent_at: Instant,
}

impl Streaming {
    /// Waits for the next changed response or heartbeat. Returns `None` if the broker is stopping.
    async fn next_event(&mut self) -> Option<Vec<Bytes>> {
        let mut stopping = self.shared.stopping.clone();
        loop {
            if self.next >= self.watches.len() {
                tokio::select! {
                    _ = self.ticks.tick() => self.next = 0,
                    _ = stopping.wait_for(|stop| *stop) => return None,
                }
                if self.sent_at.elapsed() >= SILENCE_MAX {
                    self.sent_at = Instant::now();
                    let event = format!("data: {{\"time_ms\":{}}}\n\n", clock::now_ms());
                    return Some(vec![Bytes::from(event)]);
                }
            }
            let number = self.next;
            self.next += 1;
            let Some(watch) = self.watches.get_mut(number) else {
                continue;
            };
            let answer =
                monitoring::answer(&self.shared.broker, &self.caller, &watch.api_request).await;
            let hash = hash_of(&answer);
            if watch.sent.replace(hash) != Some(hash) {
                self.sent_at = Instant::now();
                return Some(event(number, &answer));
            }
        }
    }
}

fn hash_of(answer: &Answer) -> u64 {
    let mut hasher = DefaultHasher::new();
    (answer.status.as_u16(), &answer.body).hash(&mut hasher);
    hasher.finish()
}

/// Formats a response, whose body is single-line JSON, as the parts of an event. The body is not
/// copied, because it holds its own working memory reservation.
fn event(number: usize, answer: &Answer) -> Vec<Bytes> {
    let (time_ms, status) = (clock::now_ms(), answer.status.as_u16());
    let head =
        format!("data: {{\"time_ms\":{time_ms},\"watch\":{number},\"status\":{status},\"body\":");
    vec![head.into(), answer.body.clone(), "}\n\n".into()]
}
