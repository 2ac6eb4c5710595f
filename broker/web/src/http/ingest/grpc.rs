//! OTLP's three `Export` methods as unary gRPC calls.
//!
//! ```text
//! request   POST /SERVICE/Export │ compressed u8 │ length u32 │ Export…ServiceRequest
//! success   200                  │ 0             │ length u32 │ Export…ServiceResponse │ trailers
//! failure   200, with the status in the headers
//! ```
//!
//! A call is handled by the same code as OTLP over HTTP. Its response has an HTTP status until
//! [`finish`] converts that to a gRPC status.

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
/// The characters to percent-encode in `grpc-message`, in addition to non-ASCII ones.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
/// The limit for `grpc-message`. Clients accept 8 KiB of headers, and escaping can triple it.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The gRPC status codes that this server returns.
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
    /// Maps an HTTP status to a gRPC code. Exporters retry after `DeadlineExceeded` and
    /// `Unavailable`. In OTLP, `ResourceExhausted` is not retried unless it has a `RetryInfo`.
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

/// Returns the route of a gRPC call, or an error response. `is_enabled` is true if the listener is
/// configured for gRPC.
pub fn route<B>(request: &Request<B>, is_enabled: bool) -> Result<Route, Box<Response<Body>>> {
    let media_type = header(request.headers(), &CONTENT_TYPE);
    if ![GRPC, "application/grpc+proto"].contains(&media_type.as_str()) {
        // Use an HTTP error: non-gRPC clients would mistake a failed call's 200 for success.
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

/// Reads the five-byte prefix of a gRPC message, and returns the message's codec. `offered` is the
/// codec named in `grpc-encoding`, which the client need not use.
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

/// Builds a response with the rejection's HTTP status, and attaches the rejection for [`finish`].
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
        // Python's exporter reads the retry delay only from this header.
        put(
            "google.rpc.retryinfo-bin",
            BASE64_STANDARD_NO_PAD.encode(info),
        );
    }
    response
}
