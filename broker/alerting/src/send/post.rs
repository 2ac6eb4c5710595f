//! Sends one HTTP request.

use bytes::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, StatusCode};
use streamgauge_transport::tls::http::Client;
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
    let mut request = Request::post(&endpoint.url).header(CONTENT_TYPE, "application/json");
    if let Some(authorization) = &endpoint.authorization {
        request = request.header(AUTHORIZATION, authorization);
    }
    let request = request.body(body);
    let request = request.map_err(|error| refused(error.to_string()))?;
    let client = Client {
        trust: endpoint.trust.clone(),
        proxy: endpoint.proxy.clone(),
    };
    let response = client.send(request).await.map_err(|error| Failure {
        reason: error.reason,
        is_doubtful: error.may_have_arrived,
    })?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let body = response.body(ANSWER_BYTES_MAX).await.unwrap_or_default();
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
