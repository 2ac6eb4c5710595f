//! OTLP's three `Export` methods as unary gRPC calls.
//!
//! ```text
//! request   POST /SERVICE/Export │ compressed u8 │ length u32 │ Export…ServiceRequest
//! success   200                  │ 0             │ length u32 │ Export…ServiceResponse │ trailers
//! failure   200, with the status in the headers
//! ```
//!
//! A call takes the path of OTLP over HTTP, and has that route's HTTP status until [`finish`]
//! turns it into a gRPC status.

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt, Empty, StreamBody};
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::{Request, Response, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use streamgauge_ingest::otlp::{self, Encoding, Rejected, Signal};
use streamgauge_protocol::compression::Compression;

use super::super::{Body, respond_with, text};
use super::memory::Upload;
use super::response::{Rejection, UNKNOWN_TOPIC};
use super::route::{Route, header};

const GRPC: &str = "application/grpc";
pub(super) const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// What `grpc-message` escapes, besides all that is not ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
/// Clients accept 8 KiB of headers, and escaping can triple a message.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The status codes of gRPC that calls end with.
#[derive(Clone, Copy)]
enum Code {
    Ok = 0,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

impl Code {
    /// Exporters retry after `DeadlineExceeded` and `Unavailable`. OTLP makes `ResourceExhausted`
    /// final unless it has a `RetryInfo`.
    fn of(status: StatusCode, rejection: &Rejection) -> Code {
        match status.as_u16() {
            400 => Code::InvalidArgument,
            401 => Code::Unauthenticated,
            403 | 421 => Code::PermissionDenied,
            404 if rejection.code == UNKNOWN_TOPIC => Code::NotFound,
            404 | 405 | 415 => Code::Unimplemented,
            408 => Code::DeadlineExceeded,
            413 => Code::ResourceExhausted,
            429 | 503 => Code::Unavailable,
            _ => Code::Internal,
        }
    }
}

/// The route of a call, or else the response to it. `is_enabled` says whether the listener is one
/// for gRPC.
pub fn route<B>(request: &Request<B>, is_enabled: bool) -> Result<Route, Box<Response<Body>>> {
    let media_type = header(request.headers(), &CONTENT_TYPE);
    if ![GRPC, "application/grpc+proto"].contains(&media_type.as_str()) {
        // Other clients would take the 200 of a failed call for a success.
        let reason = format!("HTTP/2 is only for {GRPC}; send other requests in HTTP/1.1");
        return Err(Box::new(text(StatusCode::UNSUPPORTED_MEDIA_TYPE, &reason)));
    }
    let unknown = |reason: &str| Box::new(refusal(Rejection::new(StatusCode::NOT_FOUND, reason)));
    if !is_enabled {
        return Err(unknown(
            "this port is for HTTP; set OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf, or send gRPC to \
             a port of streamgauge.ingest.otlp.grpc.listeners",
        ));
    }
    let method = request.uri().path();
    match method.strip_prefix("/opentelemetry.proto.collector.") {
        Some("logs.v1.LogsService/Export") => Ok(Route::Grpc(Signal::Logs)),
        Some("trace.v1.TraceService/Export") => Ok(Route::Grpc(Signal::Traces)),
        Some("metrics.v1.MetricsService/Export") => Ok(Route::Grpc(Signal::Metrics)),
        _ => Err(unknown(&format!(
            "this port has only OTLP's Export of logs, traces and metrics, not {method}"
        ))),
    }
}

/// Reads the prefix of the call's message, and returns the message's codec. `offered` is that of
/// `grpc-encoding`, which a client need not use.
pub(super) async fn read_prefix(
    upload: &mut Upload,
    offered: Option<Compression>,
) -> Result<Option<Compression>, Rejection> {
    let Some([compressed, length @ ..]) = upload.prefix::<5>().await? else {
        return Err(Rejection::invalid("the call has no message"));
    };
    upload.declare_length(u32::from_be_bytes(length) as usize);
    match (compressed, offered) {
        (0, _) => Ok(None),
        (1, Some(codec)) => Ok(Some(codec)),
        (1, None) => Err(Rejection::invalid(
            "the message is compressed, but grpc-encoding names no codec",
        )),
        _ => Err(Rejection::invalid("the body is not a gRPC message")),
    }
}

pub(super) fn success(signal: Signal, rejected: Option<Rejected>) -> Response<Body> {
    let partial = rejected.map(|it| it.response(signal, Encoding::Protobuf));
    let message = partial.unwrap_or_default();
    let length = (message.len() as u32).to_be_bytes();
    let data = Bytes::from([&[0], &length[..], &message].concat());
    let trailers = HeaderMap::from_iter([(STATUS, HeaderValue::from(Code::Ok as u16))]);
    let frames = [Frame::data(data), Frame::trailers(trailers)].map(Ok);
    let body = StreamBody::new(stream::iter(frames)).boxed_unsync();
    respond_with(StatusCode::OK, GRPC, body)
}

/// The response has the rejection's HTTP status, and carries the rejection to [`finish`].
pub(super) fn refusal(rejection: Rejection) -> Response<Body> {
    let mut response = respond_with(rejection.status, GRPC, Empty::new().boxed_unsync());
    response.extensions_mut().insert(rejection);
    response
}

/// Replaces the HTTP status of a failed call by a gRPC status.
pub fn finish(mut response: Response<Body>) -> Response<Body> {
    let accepted = HeaderValue::from_static("identity,gzip,zstd");
    response
        .headers_mut()
        .insert("grpc-accept-encoding", accepted);
    let Some(rejection) = response.extensions_mut().remove::<Rejection>() else {
        return response;
    };
    let status = std::mem::replace(response.status_mut(), StatusCode::OK);
    let (code, reason) = (Code::of(status, &rejection) as u16, &rejection.reason);
    let reason = reason[..reason.floor_char_boundary(MESSAGE_BYTES_MAX)].trim_end();
    let headers = response.headers_mut();
    headers.insert(STATUS, code.into());
    let mut put = |name: &'static str, ascii: String| {
        if let Ok(value) = HeaderValue::try_from(ascii) {
            headers.insert(name, value);
        }
    };
    put(
        "grpc-message",
        utf8_percent_encode(reason, ESCAPED).to_string(),
    );
    if let Some(pause) = rejection.retry_after {
        let info = otlp::retry_info(pause);
        let details = otlp::status_with_retry(code, reason, &info);
        put(
            "grpc-status-details-bin",
            BASE64_STANDARD_NO_PAD.encode(details),
        );
        // Python's exporter looks only here.
        put(
            "google.rpc.retryinfo-bin",
            BASE64_STANDARD_NO_PAD.encode(info),
        );
    }
    response
}
