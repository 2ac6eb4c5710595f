//! The responses of the routes that write records, in the form that each API's clients expect.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{ALLOW, HeaderValue, RETRY_AFTER};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};
use streamgauge_ingest::Error;
use streamgauge_ingest::otlp::{self, Encoding, Rejected};
use streamgauge_ingest::prometheus::Accepted;

use super::super::{Body, respond_with};
use super::route::{PROTOBUF, Route};
use super::{grpc, remote_write};
use crate::monitoring::{JSON, Problem};

const REST_PROXY: &str = "application/vnd.kafka.v2+json";
pub(super) const UNKNOWN_TOPIC: u16 = 40401;
/// A REST Proxy response is rendered lazily, in frames of this many records.
const OFFSETS_PER_FRAME: usize = 256;

/// The result of a request whose records are all committed.
pub(super) struct Written {
    pub topic: Arc<str>,
    /// The offsets of each partition's batches.
    pub offsets: BTreeMap<i32, Vec<Range<i64>>>,
    /// The partition of each record of a REST Proxy request.
    pub order: Vec<i32>,
    /// The OTLP items or remote write samples that were rejected.
    pub rejected: Option<Rejected>,
    /// The counts of accepted data. Only remote write sets them.
    pub accepted: Accepted,
}

#[derive(Debug, Clone)]
pub struct Rejection {
    pub(super) status: StatusCode,
    pub(super) reason: String,
    /// REST Proxy's error code.
    pub(super) code: u16,
    pub(super) retry_after: Option<Duration>,
}

impl Rejection {
    pub(super) fn new(status: StatusCode, reason: impl Into<String>) -> Rejection {
        Rejection {
            status,
            reason: reason.into(),
            code: status.as_u16(),
            retry_after: None,
        }
    }

    pub(super) fn invalid(reason: impl Into<String>) -> Rejection {
        Rejection::new(StatusCode::BAD_REQUEST, reason)
    }

    /// A retriable error with status 503. OTLP exporters do not retry after 500.
    pub(super) fn unavailable(reason: impl Into<String>) -> Rejection {
        Rejection::new(StatusCode::SERVICE_UNAVAILABLE, reason)
    }

    pub(super) fn throttled(pause: Duration) -> Rejection {
        let seconds = pause.as_secs() + 1;
        let reason = format!("the client has exceeded its quota; retry in {seconds} s");
        Rejection {
            retry_after: Some(Duration::from_secs(seconds)),
            ..Rejection::new(StatusCode::TOO_MANY_REQUESTS, reason)
        }
    }

    pub(super) fn unknown_topic(name: &str) -> Rejection {
        let reason =
            format!("topic '{name}' does not exist; help: run `streamgauge topic create {name}`");
        Rejection {
            code: UNKNOWN_TOPIC,
            ..Rejection::new(StatusCode::NOT_FOUND, reason)
        }
    }
}

impl From<Problem> for Rejection {
    fn from(problem: Problem) -> Rejection {
        Rejection::new(problem.status, problem.reason)
    }
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Rejection {
        let rejection = |status| Rejection::new(status, error.to_string());
        match error {
            Error::Invalid(_) | Error::Empty => rejection(StatusCode::BAD_REQUEST),
            Error::Memory(_) => super::memory::lacking(error),
            Error::UndeclaredRestProxy => rejection(StatusCode::UNSUPPORTED_MEDIA_TYPE),
            Error::UnknownPartition(_) => Rejection {
                code: 40402,
                ..rejection(StatusCode::NOT_FOUND)
            },
            Error::TooLarge(_) | Error::Decompressed { .. } | Error::Expanded { .. } => {
                rejection(StatusCode::PAYLOAD_TOO_LARGE)
            }
        }
    }
}

impl Route {
    pub(super) fn success(&self, written: Written) -> Response<Body> {
        let (content_type, body) = match self {
            Route::Lines => (JSON, line(&summary(&written))),
            Route::RestProxy => (REST_PROXY, offsets(written)),
            Route::Grpc(signal) => return grpc::success(*signal, written.rejected),
            Route::RemoteWrite => return remote_write::success(&written),
            Route::Otlp(signal, encoding) => {
                let (content_type, complete) = match encoding {
                    Encoding::Json => (JSON, "{}\n"),
                    Encoding::Protobuf => (PROTOBUF, ""),
                };
                let partial = written.rejected.map(|it| it.response(*signal, *encoding));
                (
                    content_type,
                    whole(partial.unwrap_or_else(|| complete.into())),
                )
            }
        };
        respond_with(StatusCode::OK, content_type, body)
    }

    pub fn refusal(&self, rejection: Rejection) -> Response<Body> {
        let Rejection { status, reason, .. } = &rejection;
        let with = |content_type, body| respond_with(*status, content_type, body);
        let mut response = match self {
            Route::Lines => with(JSON, line(&json!({ "error": reason }))),
            Route::RestProxy => {
                let error = json!({ "error_code": rejection.code, "message": reason });
                with(REST_PROXY, line(&error))
            }
            Route::Otlp(_, Encoding::Json) => with(JSON, line(&json!({ "message": reason }))),
            Route::Otlp(_, Encoding::Protobuf) => with(PROTOBUF, whole(otlp::status(reason))),
            Route::Grpc(_) => return grpc::refusal(rejection),
            Route::RemoteWrite => remote_write::refusal(&rejection),
        };
        let headers = response.headers_mut();
        if let Some(pause) = rejection.retry_after {
            headers.insert(RETRY_AFTER, pause.as_secs().into());
        }
        if *status == StatusCode::METHOD_NOT_ALLOWED {
            headers.insert(ALLOW, HeaderValue::from_static("POST"));
        }
        response
    }
}

fn summary(written: &Written) -> Value {
    let count = |batches: &Vec<Range<i64>>| -> i64 {
        batches.iter().map(|batch| batch.end - batch.start).sum()
    };
    let partitions = written.offsets.iter().map(|(partition, batches)| {
        json!({
            "partition": partition,
            "records": count(batches),
            "first_offset": batches.first().map(|batch| batch.start),
            "last_offset": batches.last().map(|batch| batch.end - 1),
        })
    });
    json!({
        "topic": *written.topic,
        "records": written.offsets.values().map(count).sum::<i64>(),
        "partitions": partitions.collect::<Vec<_>>(),
    })
}

/// Streams the REST Proxy response: each record's partition and offset, in request order.
fn offsets(written: Written) -> Body {
    let partitions = written.offsets.into_iter();
    let mut left: BTreeMap<_, _> = partitions
        .map(|(partition, batches)| (partition, batches.into_iter().flatten()))
        .collect();
    let entries = written.order.into_iter().enumerate();
    let entries = entries.map(move |(at, partition)| {
        let offset = left.get_mut(&partition).and_then(Iterator::next);
        let entry =
            json!({ "partition": partition, "offset": offset, "error_code": null, "error": null });
        format!("{}{entry}", if at == 0 { "" } else { "," })
    });
    let start = r#"{"key_schema_id":null,"value_schema_id":null,"offsets":["#.to_owned();
    let pieces = [start]
        .into_iter()
        .chain(entries)
        .chain(["]}\n".to_owned()]);
    let frames = stream::iter(pieces).chunks(OFFSETS_PER_FRAME);
    let frames = frames.map(|pieces| Ok(Frame::data(Bytes::from(pieces.concat()))));
    StreamBody::new(frames).boxed_unsync()
}

fn line(value: &Value) -> Body {
    whole(format!("{value}\n").into_bytes())
}

fn whole(bytes: Vec<u8>) -> Body {
    Full::new(Bytes::from(bytes)).boxed_unsync()
}
