//! Sends one HTTP request, and interprets the response.

use std::time::UNIX_EPOCH;

use bytes::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, RETRY_AFTER};
use hyper::{Request, StatusCode};
use streamgauge_process::clock;
use streamgauge_transport::tls::http::{Client, Response};
use tokio::time::{Instant, timeout_at};

use super::attempt::{Attempt, REASON_BYTES_MAX, TIME_MAX, doubtful, refused};
use crate::alert::bounds::truncated;
use crate::receivers::Endpoint;
use crate::state::Failure;

const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The retry delay after a 429 response without a valid `Retry-After` header.
const RETRY_AFTER_MS_DEFAULT: i64 = 30_000;

pub struct Posted {
    /// `None` if there was no response.
    pub status: Option<StatusCode>,
    pub attempt: Attempt,
}

/// Posts a JSON body to the endpoint. Any status other than 2xx is a failure.
pub async fn post_json(endpoint: &Endpoint, body: String) -> Posted {
    let deadline = Instant::now() + TIME_MAX;
    let sent = timeout_at(deadline, send(endpoint, body)).await;
    let timed_out = |_| Err(doubtful(format!("has not answered within {TIME_MAX:?}")));
    match sent.unwrap_or_else(timed_out) {
        Ok(response) => Posted {
            status: Some(response.status()),
            attempt: interpret(endpoint, response, deadline).await,
        },
        Err(failure) => Posted {
            status: None,
            attempt: failure.into(),
        },
    }
}

async fn send(endpoint: &Endpoint, body: String) -> Result<Response, Failure> {
    let mut request = Request::post(&endpoint.url).header(CONTENT_TYPE, "application/json");
    if let Some(authorization) = &endpoint.authorization {
        request = request.header(AUTHORIZATION, authorization);
    }
    let request = request.body(Bytes::from(body));
    let request = request.map_err(|error| refused(error.to_string()))?;
    let client = Client {
        trust: endpoint.trust.clone(),
        proxy: endpoint.proxy.clone(),
    };
    client.send(request).await.map_err(|error| Failure {
        reason: error.reason,
        is_doubtful: error.may_have_arrived,
    })
}

async fn interpret(endpoint: &Endpoint, response: Response, deadline: Instant) -> Attempt {
    let status = response.status();
    // Slack's Web API reports a failure in the body of a 200.
    if status.is_success() && !endpoint.url.path().ends_with("/chat.postMessage") {
        return Attempt::delivered();
    }
    let header = response.headers().get(RETRY_AFTER);
    let header = header.and_then(|value| value.to_str().ok());
    let retry_after_ms = retry_after_ms(status, header, clock::now_ms());
    let body = timeout_at(deadline, response.body(RESPONSE_BYTES_MAX)).await;
    let body = body.ok().and_then(Result::ok).unwrap_or_default();
    let says_no = |answer: serde_json::Value| answer["ok"] == false;
    if status.is_success() && !serde_json::from_slice(&body).is_ok_and(says_no) {
        return Attempt::delivered();
    }
    let mut attempt = Attempt::from(refused(reason(status, &body)));
    attempt.feedback.retry_after_ms = retry_after_ms;
    attempt
}

/// Returns the retry delay for a 429 or 503 response. `header` is its `Retry-After`, which holds a
/// number of seconds or a date (RFC 9110, section 10.2.3).
fn retry_after_ms(status: StatusCode, header: Option<&str>, now_ms: i64) -> Option<i64> {
    let named = header.map(str::trim).and_then(|text| {
        if let Ok(seconds) = text.parse::<f64>() {
            // The conversion saturates.
            return Some((seconds * 1_000.0) as i64);
        }
        let date = httpdate::parse_http_date(text).ok()?;
        let date_ms = i64::try_from(date.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
        Some(date_ms - now_ms)
    });
    let named = named.map(|pause_ms| pause_ms.max(1_000));
    match status {
        StatusCode::TOO_MANY_REQUESTS => named.or(Some(RETRY_AFTER_MS_DEFAULT)),
        StatusCode::SERVICE_UNAVAILABLE => named,
        _ => None,
    }
}

fn reason(status: StatusCode, body: &[u8]) -> String {
    if status.is_redirection() {
        return format!(
            "answered {status}; only 307 and 308 with a location are followed, so set url to the \
             new address"
        );
    }
    let text = truncated(String::from_utf8_lossy(body).trim(), REASON_BYTES_MAX);
    match text.is_empty() {
        true => format!("answered {status}"),
        false => format!("answered {status}: {text}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_a_number_of_seconds_or_a_date() {
        for (status, header, expected) in [
            (429, Some("7"), Some(7_000)),
            (429, Some("Thu, 01 Jan 1970 00:01:00 GMT"), Some(50_000)),
            (429, Some("Thu, 01 Jan 1970 00:00:00 GMT"), Some(1_000)),
            (429, Some("-3"), Some(1_000)),
            (429, Some("99999999999999999999999"), Some(i64::MAX)),
            (429, Some("soon"), Some(30_000)),
            (429, None, Some(30_000)),
            (503, Some("7"), Some(7_000)),
            (503, None, None),
            (400, Some("7"), None),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(
                retry_after_ms(status, header, 10_000),
                expected,
                "{header:?}"
            );
        }
    }
}
