//! The headers and status codes of Prometheus' remote write 1.0 and 2.0.
//!
//! A sender retries after 5xx, may retry after 429, and drops its samples after any other 4xx. A
//! partly written request gets 400, with the written counts in the response headers.

use http_body_util::{BodyExt, Empty};
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderName};
use hyper::{Response, StatusCode};
use streamgauge_ingest::prometheus::{Accepted, Version};

use super::super::{Body, text};
use super::response::{Rejection, Written};
use super::route::{PROTOBUF, header, unsupported};

const V1: &str = "prometheus.WriteRequest";
const V2: &str = "io.prometheus.write.v2.Request";

/// Returns the protocol version named by `Content-Type`. As in Prometheus, missing headers mean 1.0
/// and Snappy.
pub(super) fn negotiate(headers: &HeaderMap) -> Result<Version, Rejection> {
    let encoding = header(headers, &CONTENT_ENCODING);
    if !["", "snappy"].contains(&encoding.as_str()) {
        return Err(unsupported("Content-Encoding", &encoding, "snappy"));
    }
    let Some(content_type) = headers.get(CONTENT_TYPE) else {
        return Ok(Version::V1);
    };
    let content_type = String::from_utf8_lossy(content_type.as_bytes());
    let mut parameters = content_type.split(';').filter_map(|it| it.split_once('='));
    let proto = parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("proto"));
    let message = proto.map_or(V1, |(_, value)| value.trim().trim_matches('"'));
    match (header(headers, &CONTENT_TYPE).as_str(), message) {
        (PROTOBUF, V1) => Ok(Version::V1),
        (PROTOBUF, V2) => Ok(Version::V2),
        _ => {
            let expected = format!("{PROTOBUF}, optionally with ;proto={V1} or ;proto={V2}");
            Err(unsupported("Content-Type", &content_type, &expected))
        }
    }
}

pub(super) fn success(written: &Written) -> Response<Body> {
    let accepted = written.accepted;
    let Some(rejected) = &written.rejected else {
        let mut response = Response::new(Empty::new().boxed_unsync());
        *response.status_mut() = StatusCode::NO_CONTENT;
        return with_counts(response, accepted);
    };
    let all = accepted.samples + accepted.histograms + rejected.items;
    let reason = format!(
        "rejected {} of {all} samples; for example, {}",
        rejected.items, rejected.cause
    );
    with_counts(text(StatusCode::BAD_REQUEST, &reason), accepted)
}

pub(super) fn refusal(rejection: &Rejection) -> Response<Body> {
    let status = match rejection.status {
        // Report a timeout as 503, so that the sender retries.
        StatusCode::REQUEST_TIMEOUT => StatusCode::SERVICE_UNAVAILABLE,
        status => status,
    };
    with_counts(text(status, &rejection.reason), Accepted::default())
}

fn with_counts(mut response: Response<Body>, accepted: Accepted) -> Response<Body> {
    for (name, count) in [
        (
            "x-prometheus-remote-write-samples-written",
            accepted.samples,
        ),
        (
            "x-prometheus-remote-write-histograms-written",
            accepted.histograms,
        ),
        (
            "x-prometheus-remote-write-exemplars-written",
            accepted.exemplars,
        ),
    ] {
        let name = HeaderName::from_static(name);
        response.headers_mut().insert(name, count.into());
    }
    response
}
