//! A request to the HTTP API, whether it arrives over HTTP, in a Kafka request or from a peer.

use bytes::Bytes;
use hyper::Method;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use streamgauge_physical_plan::plan::read_timestamp;

use super::Problem;

/// Whether a response covers the cluster or only this broker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Scope {
    #[default]
    Cluster,
    /// Another broker is the caller, and merges the responses of all brokers.
    Broker,
}

/// The method, path, parameters and body of a request, without HTTP's headers.
#[derive(Debug, Clone)]
pub struct ApiRequest {
    pub method: Method,
    /// The segments of the path, percent-decoded.
    pub path: Vec<String>,
    /// The query parameters, in their order in the URL.
    pub parameters: Vec<(String, String)>,
    pub body: Bytes,
    pub scope: Scope,
    target: String,
}

/// The form in which a broker forwards a request to another.
#[derive(Debug, Serialize, Deserialize)]
struct Sent {
    method: String,
    target: String,
    body: String,
}

impl ApiRequest {
    /// Parses a request. `target` is the path and query, as in an HTTP request line.
    pub fn new(method: &str, target: &str, body: Bytes) -> Result<ApiRequest, Problem> {
        let method = Method::from_bytes(method.as_bytes())
            .map_err(|_| Problem::bad_request("the HTTP method is invalid"))?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let parts = path.split('/').filter(|part| !part.is_empty());
        let path: Result<Vec<String>, Problem> = parts
            .map(|part| {
                let text = percent_decode_str(part).decode_utf8();
                let text = text.map_err(|_| Problem::bad_request("the path is not UTF-8"))?;
                Ok(text.into_owned())
            })
            .collect();
        let parameters = form_urlencoded::parse(query.as_bytes()).into_owned();
        Ok(ApiRequest {
            method,
            path: path?,
            parameters: parameters.collect(),
            body,
            scope: Scope::Cluster,
            target: target.to_owned(),
        })
    }

    /// True if the body is a file, rather than JSON or a form.
    pub(crate) fn is_upload(&self) -> bool {
        self.method == Method::POST
            && matches!(&self.path[..], [api, topics, _, last] if [api, topics, last] == ["api", "topics", "import"])
    }

    /// True if the request posts alerts. In API version 1, a POST with a form or no body lists
    /// them.
    pub(crate) fn posts_alerts(&self) -> bool {
        let has_alerts = || {
            self.body.trim_ascii_start().starts_with(b"[")
                || self.body.windows(8).any(|it| it == b"\"labels\"")
        };
        self.method == Method::POST
            && (self.path == ["api", "v2", "alerts"]
                || self.path == ["api", "v1", "alerts"] && has_alerts())
    }

    /// The value of the first parameter with this name.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        let mut parameters = self.parameters.iter();
        let (_, value) = parameters.find(|(other, _)| other == name)?;
        Some(value)
    }

    /// An optional parameter that must be a number.
    pub fn number(&self, name: &str) -> Result<Option<i64>, Problem> {
        let value = self.parameter(name).filter(|value| !value.is_empty());
        let read = |value: &str| {
            let wrong = |_| Problem::bad_request(format!("{name} is {value:?}, expected a number"));
            value.parse().map_err(wrong)
        };
        value.map(read).transpose()
    }

    /// An optional parameter that must be a time: milliseconds since the epoch, or ISO-8601 text.
    /// Zero and negative numbers count from `now_ms`.
    pub fn time(&self, name: &str, now_ms: i64) -> Result<Option<i64>, Problem> {
        let Some(value) = self.parameter(name).filter(|value| !value.is_empty()) else {
            return Ok(None);
        };
        let time_ms = match value.parse() {
            Ok(number @ ..=0) => Some(now_ms.saturating_add(number)),
            Ok(number) => Some(number),
            Err(_) => read_timestamp(value),
        };
        let wrong = || {
            Problem::bad_request(format!(
                "{name} is {value:?}, expected a time: milliseconds since 1970, or a text such as \
                 2026-01-31T12:00:00Z, or a number such as -60000 for a minute ago"
            ))
        };
        time_ms.map(Some).ok_or_else(wrong)
    }

    pub(super) fn encode(&self) -> Bytes {
        let sent = Sent {
            method: self.method.to_string(),
            target: self.target.clone(),
            body: String::from_utf8_lossy(&self.body).into_owned(),
        };
        // Strings cannot fail to serialise.
        Bytes::from(serde_json::to_vec(&sent).unwrap_or_default())
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<ApiRequest, Problem> {
        let sent: Sent = serde_json::from_slice(bytes)
            .map_err(|error| Problem::bad_request(format!("unreadable request: {error}")))?;
        let request = ApiRequest::new(&sent.method, &sent.target, Bytes::from(sent.body))?;
        Ok(ApiRequest {
            scope: Scope::Broker,
            ..request
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_the_same_on_another_broker_but_for_its_scope() {
        let target = "/api/topics/a%2Fb/results?shop=caf%C3%A9+noir&limit=5&limit=6";
        let request = ApiRequest::new("GET", target, Bytes::from("{}")).unwrap();
        assert_eq!(request.path, ["api", "topics", "a/b", "results"]);
        assert_eq!(request.parameter("shop"), Some("café noir"));
        assert_eq!(request.number("limit"), Ok(Some(5)));
        assert!(request.number("shop").is_err());
        let sent = ApiRequest::decode(&request.encode()).unwrap();
        assert_eq!(sent.scope, Scope::Broker);
        assert_eq!((&sent.path, &sent.body), (&request.path, &request.body));
        assert_eq!(sent.parameters, request.parameters);
        assert!(ApiRequest::new("GET", "/api/%ff", Bytes::new()).is_err());
    }

    #[test]
    fn times_are_numbers_or_texts() {
        let time = |value: &str| {
            let target = format!("/api?from={value}");
            let request = ApiRequest::new("GET", &target, Bytes::new()).unwrap();
            request.time("from", 5_000)
        };
        assert_eq!(time("1763805600123"), Ok(Some(1_763_805_600_123)));
        assert_eq!(
            time("2025-11-22T10:00:00.123Z"),
            Ok(Some(1_763_805_600_123))
        );
        assert_eq!(
            (time("0"), time("-1000")),
            (Ok(Some(5_000)), Ok(Some(4_000)))
        );
        assert_eq!(time(""), Ok(None));
        assert!(
            time("yesterday")
                .unwrap_err()
                .reason
                .contains("expected a time")
        );
    }
}
