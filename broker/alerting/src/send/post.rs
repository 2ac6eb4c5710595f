//! Sends one HTTP request on a connection of its own. Alerts are rare, so that connections need not
//! be kept.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, StatusCode};
use streamgauge_transport::tls::web;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::receivers::Endpoint;
use crate::state::Failure;

const ANSWER_BYTES_MAX: usize = 64 << 10;
/// How much of an answer is shown as the reason for a failure.
const REASON_LETTERS_MAX: usize = 300;

/// A connection, with TLS or without.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub fn refused(reason: impl Into<String>) -> Failure {
    Failure {
        reason: reason.into(),
        is_doubtful: false,
    }
}

pub fn doubtful(reason: impl Into<String>) -> Failure {
    Failure {
        reason: reason.into(),
        is_doubtful: true,
    }
}

/// Posts JSON. Any status but one of success is a failure.
pub async fn post_json(endpoint: &Endpoint, body: Bytes) -> Result<(), Failure> {
    let url = &endpoint.url;
    let (mut sender, request) = web::open(url, &endpoint.trust).await.map_err(refused)?;
    let mut request = request
        .method(Method::POST)
        .header(CONTENT_TYPE, "application/json");
    if let Some(authorization) = &endpoint.authorization {
        request = request.header(AUTHORIZATION, authorization);
    }
    let request = request.body(Full::new(body));
    let request = request.map_err(|error| refused(error.to_string()))?;

    let host = url.host().unwrap_or_default();
    let lost = |error: hyper::Error| doubtful(format!("{host} has not answered: {error}"));
    let response = sender.send_request(request).await.map_err(lost)?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect();
    let body = body.await.map(|body| body.to_bytes()).unwrap_or_default();
    Err(refused(reason(status, &body)))
}

fn reason(status: StatusCode, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let text: String = text.trim().chars().take(REASON_LETTERS_MAX).collect();
    match text.is_empty() {
        true => format!("answered {status}"),
        false => format!("answered {status}: {text}"),
    }
}
