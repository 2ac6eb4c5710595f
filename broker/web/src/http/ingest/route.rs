//! Reads the path, the parameters and the headers of a request that writes records.

use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderName};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use streamgauge_config::ingest::IngestConfig;
use streamgauge_ingest::otlp::{Encoding, Signal};
use streamgauge_ingest::prometheus::Version;
use streamgauge_ingest::{Embedded, Format};
use streamgauge_protocol::compression::Compression;

use super::headers::{self, Kept};
use super::response::Rejection;
use super::{grpc, remote_write};
use crate::monitoring::{ApiRequest, JSON};

pub(super) const PROTOBUF: &str = "application/x-protobuf";
/// The most segments in a key's path. Each one costs another pass over the record.
const KEY_DEPTH_MAX: usize = 8;
const REST_PROXY: &str = "application/vnd.kafka.";

/// The API that a request belongs to, which decides the form of the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    Lines,
    RestProxy,
    Otlp(Signal, Encoding),
    Grpc(Signal),
    RemoteWrite,
}

/// A parsed ingest request: where to write the records, and how to decode the body.
#[derive(Clone)]
pub(super) struct Wanted {
    pub topic: String,
    pub partition: Option<i32>,
    pub payload: Payload,
    pub codec: Option<Compression>,
    pub headers: Kept,
}

#[derive(Clone)]
pub(super) enum Payload {
    Records(Format),
    RemoteWrite(Version),
}

impl Wanted {
    /// The constructor for routes whose topic comes from a broker setting.
    fn new(topic: String, payload: Payload, codec: Option<Compression>) -> Wanted {
        Wanted {
            topic,
            partition: None,
            payload,
            codec,
            headers: Kept::new(),
        }
    }
}

impl Route {
    /// Returns the ingest route of a request, or `None` if it is not an ingest request.
    pub fn of<B>(request: &Request<B>) -> Option<Route> {
        let media_type = || header(request.headers(), &CONTENT_TYPE);
        let signal = match request.uri().path().trim_matches('/') {
            "v1/logs" => Signal::Logs,
            "v1/traces" => Signal::Traces,
            "v1/metrics" => Signal::Metrics,
            "api/v1/write" => return Some(Route::RemoteWrite),
            path if path.split('/').next() != Some("topics") => return None,
            _ if media_type().starts_with(REST_PROXY) => return Some(Route::RestProxy),
            _ => return Some(Route::Lines),
        };
        let encoding = match media_type().as_str() {
            PROTOBUF | "application/protobuf" => Encoding::Protobuf,
            _ => Encoding::Json,
        };
        Some(Route::Otlp(signal, encoding))
    }

    /// The label of the API in metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Route::Lines => "lines",
            Route::RestProxy => "rest_proxy",
            Route::Otlp(Signal::Logs, _) => "otlp_logs",
            Route::Otlp(Signal::Traces, _) => "otlp_traces",
            Route::Otlp(Signal::Metrics, _) => "otlp_metrics",
            Route::Grpc(Signal::Logs) => "otlp_logs_grpc",
            Route::Grpc(Signal::Traces) => "otlp_traces_grpc",
            Route::Grpc(Signal::Metrics) => "otlp_metrics_grpc",
            Route::RemoteWrite => "prometheus",
        }
    }

    pub(super) fn wanted(&self, head: &Parts, config: &IngestConfig) -> Result<Wanted, Rejection> {
        if !config.is_enabled {
            let reason = "writing over HTTP is disabled by streamgauge.ingest.enable";
            return Err(Rejection::new(StatusCode::NOT_FOUND, reason));
        }
        if head.method != Method::POST {
            let reason = "this route only writes records, with POST; /api/topics describes topics";
            return Err(Rejection::new(StatusCode::METHOD_NOT_ALLOWED, reason));
        }
        let content_codec = || codec(&head.headers, &CONTENT_ENCODING, "Content-Encoding");
        let media_type = header(&head.headers, &CONTENT_TYPE);
        let otlp = |signal, encoding| Payload::Records(Format::Otlp(signal, encoding));
        match *self {
            Route::Lines | Route::RestProxy => for_topic(head, &media_type, content_codec()?),
            Route::Otlp(signal, encoding) => {
                let (codec, topic) = (content_codec()?, otlp_topic(signal, config)?);
                if encoding == Encoding::Json && media_type != JSON {
                    let expected = format!("{PROTOBUF} or {JSON}");
                    return Err(unsupported("Content-Type", &media_type, &expected));
                }
                Ok(Wanted::new(topic, otlp(signal, encoding), codec))
            }
            Route::Grpc(signal) => {
                let codec = codec(&head.headers, &grpc::ENCODING, "grpc-encoding")?;
                let topic = otlp_topic(signal, config)?;
                Ok(Wanted::new(topic, otlp(signal, Encoding::Protobuf), codec))
            }
            Route::RemoteWrite => {
                let topic = config.prometheus_topic.clone().ok_or_else(|| {
                    let reason = "this route is off; to receive remote write, set streamgauge.ingest.prometheus.topic";
                    Rejection::new(StatusCode::NOT_FOUND, reason)
                })?;
                let payload = Payload::RemoteWrite(remote_write::negotiate(&head.headers)?);
                Ok(Wanted::new(topic, payload, Some(Compression::Snappy)))
            }
        }
    }
}

fn codec(
    headers: &HeaderMap,
    name: &HeaderName,
    spelling: &str,
) -> Result<Option<Compression>, Rejection> {
    match header(headers, name).as_str() {
        "" | "identity" => Ok(None),
        "gzip" | "x-gzip" => Ok(Some(Compression::Gzip)),
        "zstd" => Ok(Some(Compression::Zstd)),
        other => Err(unsupported(spelling, other, "gzip or zstd")),
    }
}

fn otlp_topic(signal: Signal, config: &IngestConfig) -> Result<String, Rejection> {
    let (name, topic) = match signal {
        Signal::Logs => ("logs", &config.otlp_logs_topic),
        Signal::Traces => ("traces", &config.otlp_traces_topic),
        Signal::Metrics => ("metrics", &config.otlp_metrics_topic),
    };
    topic.clone().ok_or_else(|| {
        let reason = format!(
            "this route is off; to receive {name}, set streamgauge.ingest.otlp.{name}.topic"
        );
        Rejection::new(StatusCode::NOT_FOUND, reason)
    })
}

fn for_topic(
    head: &Parts,
    media_type: &str,
    codec: Option<Compression>,
) -> Result<Wanted, Rejection> {
    let target = head.uri.path_and_query().map_or("/", |all| all.as_str());
    let api_request = ApiRequest::new("POST", target, Default::default())?;
    let (topic, partition) = match &api_request.path[..] {
        [_, topic] => (topic, None),
        [_, topic, word, index] if word == "partitions" => {
            let invalid = |_| Rejection::invalid(format!("{index:?} is not a partition number"));
            (topic, Some(index.parse().map_err(invalid)?))
        }
        _ => {
            let reason = "the path must be /topics/TOPIC or /topics/TOPIC/partitions/N";
            return Err(Rejection::new(StatusCode::NOT_FOUND, reason));
        }
    };
    let key = api_request.parameter("key").map(str::to_owned);
    if key
        .as_ref()
        .is_some_and(|path| path.split('.').count() > KEY_DEPTH_MAX)
    {
        let reason = format!("the path of the key has more than {KEY_DEPTH_MAX} parts");
        return Err(Rejection::invalid(reason));
    }
    let is_text = media_type.starts_with("text/") && !media_type.contains("json");
    let format = match media_type.strip_prefix(REST_PROXY) {
        Some("json.v1+json" | "json.v2+json") => Format::RestProxy(Embedded::Json),
        Some("binary.v1+json" | "binary.v2+json" | "v1+json" | "v2+json") => {
            Format::RestProxy(Embedded::Binary)
        }
        Some(_) => {
            let expected = format!("{REST_PROXY}json.v2+json or {REST_PROXY}binary.v2+json");
            return Err(unsupported("Content-Type", media_type, &expected));
        }
        None if media_type.starts_with("multipart/") => {
            let expected = "the records themselves as the body, as curl --data-binary sends them";
            return Err(unsupported("Content-Type", media_type, expected));
        }
        None if is_text && key.is_none() => Format::Text,
        None => Format::JsonLines {
            key,
            is_declared: media_type.contains("ndjson") || media_type.contains("jsonl"),
        },
    };
    let is_known = |name: &str| {
        name == "headers" || name == "key" && matches!(format, Format::JsonLines { .. })
    };
    if let Some((name, _)) = api_request
        .parameters
        .iter()
        .find(|(name, _)| !is_known(name))
    {
        return Err(Rejection::invalid(format!(
            "the parameter {name:?} does not apply; there are only headers, and key for JSON lines"
        )));
    }
    let lists = api_request
        .parameters
        .iter()
        .filter(|(name, _)| name == "headers");
    Ok(Wanted {
        topic: topic.clone(),
        partition,
        payload: Payload::Records(format),
        codec,
        headers: headers::kept(lists.map(|(_, list)| list.as_str()), &head.headers)?,
    })
}

/// The value of a header in lower case, without its parameters.
pub(super) fn header(headers: &HeaderMap, name: &HeaderName) -> String {
    let value = headers.get(name).map_or(&[][..], |value| value.as_bytes());
    let value = String::from_utf8_lossy(value);
    let bare = value.split(';').next().unwrap_or_default();
    bare.trim().to_ascii_lowercase()
}

pub(super) fn unsupported(header: &str, value: &str, expected: &str) -> Rejection {
    let reason = format!("{header} {value:?} is not supported; expected {expected}");
    Rejection::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason)
}
