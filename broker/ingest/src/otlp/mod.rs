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
//! A request in JSON is first converted to protobuf, so both encodings give the same records.
//! `docs/jobs/ingest.md` lists the fields of the records.

mod logs;
mod metrics;
mod spans;

mod json;
mod schema;
mod writer;

pub mod wire;

use crate::Error;
use crate::batches::Batcher;
use wire::Message;
use writer::{Origin, Writer};

pub(crate) use json::from_json;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    Logs,
    Traces,
    Metrics,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Protobuf,
    Json,
}

pub(crate) fn read(request: &[u8], signal: Signal, batcher: &mut Batcher<'_>) -> Result<(), Error> {
    let mut writer = Writer::new(batcher);
    read_groups(request, signal, &mut writer).map_err(|error| {
        let item = match signal {
            Signal::Logs => "log record",
            Signal::Traces => "span",
            Signal::Metrics => "data point",
        };
        error.at(format_args!("{item} {}", writer.records() + 1))
    })
}

fn read_groups(request: &[u8], signal: Signal, writer: &mut Writer<'_, '_>) -> Result<(), Error> {
    let read_item = match signal {
        Signal::Logs => logs::read,
        Signal::Traces => spans::read,
        Signal::Metrics => metrics::read,
    };
    for group in Message::parse(request)?.messages(1) {
        let group = group?;
        let mut origin: Origin = writer.origin(&group.message(1)?)?;
        for group in group.messages(2) {
            let group = group?;
            origin.scope = group.message(1)?.bytes(1)?;
            for item in group.messages(2) {
                read_item(&item?, &origin, writer)?;
            }
        }
    }
    Ok(())
}

/// The `google.rpc.Status` in protobuf that an error response carries.
pub fn status(message: &str) -> Vec<u8> {
    let mut status = Vec::new();
    wire::put_bytes(&mut status, 2, message.as_bytes());
    status
}
