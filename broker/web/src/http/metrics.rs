//! `GET /metrics`.

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::header::{self, HeaderMap};
use hyper::{Response, StatusCode};
use streamgauge_node::services::Broker;
use streamgauge_security::Caller;

use super::{Body, from_answer, respond_with};
use crate::metrics::{self, Format};
use crate::monitoring::{self, ApiRequest, Problem};

pub(super) async fn respond(
    broker: &Arc<Broker>,
    caller: &Arc<Caller>,
    headers: &HeaderMap,
) -> Response<Body> {
    let api_request = ApiRequest::new("GET", "/metrics", Default::default());
    if let Err(problem) =
        api_request.and_then(|api_request| monitoring::authorize(broker, caller, &api_request))
    {
        return from_answer(problem.into());
    }
    let accept = headers.get(header::ACCEPT);
    let accept = accept.and_then(|accept| accept.to_str().ok());
    let format = Format::accepted(accept.unwrap_or_default());
    let scrape = match metrics::scrape(broker, format).await {
        Ok(scrape) => scrape,
        Err(reason) => return from_answer(Problem::unavailable(reason).into()),
    };
    let pieces = stream::unfold(scrape, |mut scrape| async move {
        let piece = scrape.next().await?;
        Some((Ok::<_, Infallible>(Frame::data(piece)), scrape))
    });
    let body = StreamBody::new(pieces).boxed_unsync();
    respond_with(StatusCode::OK, format.content_type(), body)
}
