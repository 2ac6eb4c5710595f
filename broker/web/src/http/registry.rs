//! The HTTP routes of the schema registry. Its clients expect its own content type and error
//! format.

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::header::ACCEPT;
use hyper::{HeaderMap, Request, StatusCode};
use streamgauge_node::services::Broker;
use streamgauge_registry::{self as registry, Code, Error};
use streamgauge_security::Caller;

use super::read_api_request;
use crate::monitoring::memory::admit;
use crate::monitoring::{Answer, ApiRequest, JSON, Problem, check_may_change, is_viewer};

const V1: &str = "application/vnd.schemaregistry.v1+json";
const CONTENT_TYPES: [&str; 3] = [V1, "application/vnd.schemaregistry+json", JSON];
const ACCEPTS_UNKNOWN: &str = "confluent-accept-unknown-properties";

pub(super) async fn answer(
    broker: &Broker,
    caller: &Caller,
    mut request: Request<Incoming>,
) -> Answer {
    // Remove the headers, so that the body is read as JSON even if curl labels it as a form.
    let headers = std::mem::take(request.headers_mut());
    let answering = async {
        let (api_request, _memory) = read_api_request(request).await?;
        let (admitted, is_change) = (admit(&api_request).await?, is_change(&api_request));
        admitted.hold(ask(broker, caller, &headers, api_request).await, is_change)
    };
    answering.await.unwrap_or_else(refusal)
}

async fn ask(
    broker: &Broker,
    caller: &Caller,
    headers: &HeaderMap,
    api_request: ApiRequest,
) -> Answer {
    let content_type = content_type(headers);
    if is_change(&api_request)
        && let Err(problem) = check_may_change(broker, caller)
    {
        return failure(&Error::new(Code::Forbidden, problem.reason), content_type);
    }
    let Ok(body) = String::from_utf8(api_request.body.into()) else {
        return refusal(Problem::bad_request("the body is not UTF-8"));
    };
    let request = registry::Request {
        method: api_request.method.to_string(),
        path: api_request.path,
        parameters: api_request.parameters,
        body,
        caller: caller.clone(),
        is_viewer: is_viewer(broker, caller),
        accepts_unknown: headers.contains_key(ACCEPTS_UNKNOWN),
    };
    match broker.registry.answer(request).await {
        Ok(body) => Answer {
            status: StatusCode::OK,
            content_type,
            body: Bytes::from(body),
        },
        Err(error) => failure(&error, content_type),
    }
}

/// Whether a request modifies the registry. Lookups and compatibility tests use POST, but do not.
fn is_change(api_request: &ApiRequest) -> bool {
    let path: Vec<&str> = api_request.path.iter().map(String::as_str).collect();
    !matches!(
        (api_request.method.as_str(), path.as_slice()),
        ("GET", _) | ("POST", ["subjects", _] | ["compatibility", ..])
    )
}

/// Builds a registry-style error for a request that failed before it reached the registry.
pub(super) fn refusal(problem: Problem) -> Answer {
    let error = Error {
        error_code: problem.status.as_u16(),
        message: problem.reason,
    };
    failure(&error, V1)
}

fn failure(error: &Error, content_type: &'static str) -> Answer {
    Answer {
        status: StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        content_type,
        body: Bytes::from(serde_json::json!(error).to_string()),
    }
}

fn content_type(headers: &HeaderMap) -> &'static str {
    let accepted = headers.get(ACCEPT).and_then(|value| value.to_str().ok());
    let is_accepted = |name: &&str| accepted.is_some_and(|accepted| accepted.contains(name));
    CONTENT_TYPES.into_iter().find(is_accepted).unwrap_or(V1)
}
