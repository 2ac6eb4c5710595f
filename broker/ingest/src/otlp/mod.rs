//! OpenTelemetry's export requests (OTLP), as one flat JSON record per log record, span or point.
//!
//! All three signals nest in the same way. The numbers are those of the protobuf fields:
//!
//! ```text
//! request   1 resource group…
//!   group   1 Resource: 1 attributes…  │ 2 scope group…
//!     group 1 Scope: 1 name            │ 2 LogRecord…, Span… or Metric…
//! ```
//!
//! A JSON request is first converted to protobuf, so both encodings give the same records.
//! `docs/reference/ingest.md` lists the records' fields. The module `rejected` explains which
//! errors reject one item and which fail the request.

mod stored;

mod logs;
mod metrics;
mod spans;

mod json;
mod scalars;
mod schema;
mod writer;

mod rejected;
mod sink;

pub mod wire;

use std::time::Duration;

use crate::Error;
use sink::Sink;
use wire::Message;
use writer::Writer;

pub(crate) use json::from_json;
pub use rejected::Rejected;
pub use stored::{Flattened, flatten};
pub(crate) use writer::hash_of;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    Logs,
    Traces,
    Metrics,
}

impl Signal {
    /// The name, for error messages, of this signal's items, each of which becomes a record.
    fn item(self) -> &'static str {
        match self {
            Signal::Logs => "log record",
            Signal::Traces => "span",
            Signal::Metrics => "data point",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Protobuf,
    Json,
}

/// Adds a record to `sink` for each item of a request, and counts invalid items in `rejected`.
/// Returns false if any item lacks a timestamp.
pub(crate) fn read(
    request: &[u8],
    signal: Signal,
    sink: &mut dyn Sink,
    rejected: &mut Option<Rejected>,
) -> Result<bool, Error> {
    if signal == Signal::Logs && sink.needs_keys() {
        let reason = "log records have no key, but the topic is compacted; set its cleanup.policy \
                      to delete";
        return Err(Error::Invalid(reason.to_owned()));
    }
    let mut writer = Writer::new(sink, signal, rejected);
    read_groups(request, signal, &mut writer)
        .map_err(|error| error.at(format_args!("{} {}", signal.item(), writer.position())))?;
    Ok(writer.has_times)
}

fn read_groups(request: &[u8], signal: Signal, writer: &mut Writer<'_>) -> Result<(), Error> {
    for group in Message::parse(request)?.messages(1) {
        let group = group?;
        let mut origin = writer.origin(&group.message(1)?)?;
        for group in group.messages(2) {
            let group = group?;
            writer.set_scope(&mut origin, group.message(1)?.bytes(1)?)?;
            for item in group.messages(2) {
                let (item, origin) = (&item?, &origin);
                match signal {
                    Signal::Logs => writer.item(origin, |out| logs::read(item, origin, out))?,
                    Signal::Traces => writer.item(origin, |out| spans::read(item, origin, out))?,
                    Signal::Metrics => metrics::read(item, origin, writer)?,
                }
            }
        }
    }
    Ok(())
}

/// Encodes the protobuf `google.rpc.Status` for an error response.
pub fn status(message: &str) -> Vec<u8> {
    let mut status = Vec::new();
    wire::put_bytes(&mut status, 2, message.as_bytes());
    status
}

/// Encodes a protobuf `google.rpc.RetryInfo` with `delay` truncated to whole seconds.
pub fn retry_info(delay: Duration) -> Vec<u8> {
    let (mut duration, mut info) = (Vec::new(), Vec::new());
    wire::put_tag(&mut duration, 1, wire::VARINT);
    wire::put_varint(&mut duration, delay.as_secs());
    wire::put_bytes(&mut info, 1, &duration);
    info
}

/// Like [`status`], with a gRPC status code and a [`retry_info`] as its detail.
pub fn status_with_retry(code: u16, message: &str, retry_info: &[u8]) -> Vec<u8> {
    let (mut detail, mut all) = (Vec::new(), Vec::new());
    wire::put_bytes(&mut detail, 1, b"type.googleapis.com/google.rpc.RetryInfo");
    wire::put_bytes(&mut detail, 2, retry_info);
    wire::put_tag(&mut all, 1, wire::VARINT);
    wire::put_varint(&mut all, code.into());
    all.extend(status(message));
    wire::put_bytes(&mut all, 3, &detail);
    all
}
