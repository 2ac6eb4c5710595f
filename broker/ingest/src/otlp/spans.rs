//! Converts a `Span` to a flat record, keyed by its trace id.
//!
//! The record's timestamp is the span's end. A span is exported when it ends, so using its start as
//! the event time would make the slowest spans late.

use super::wire::Message;
use super::writer::{Hex, Origin, Writer, hex_id};
use crate::error::Fault;

pub(super) const KINDS: [&str; 6] = [
    "unspecified",
    "internal",
    "server",
    "client",
    "producer",
    "consumer",
];
pub(super) const STATUSES: [&str; 3] = ["unset", "ok", "error"];

pub(super) fn read(
    span: &Message<'_>,
    origin: &Origin<'_>,
    out: &mut Writer<'_>,
) -> Result<(), Fault> {
    let (start_ns, end_ns) = (span.number(7)?, span.number(8)?);
    let timestamp = out.begin(end_ns.max(start_ns), origin)?;
    out.text("name", span.bytes(5)?)?;
    out.field("kind", KINDS.get(span.number(6)? as usize));
    out.time("start_time", start_ns);
    if start_ns != 0 && end_ns != 0 {
        out.field("duration_ms", end_ns.saturating_sub(start_ns) as f64 / 1e6);
    }
    let status = span.message(15)?;
    out.field("status", STATUSES.get(status.number(3)? as usize));
    out.text("status_message", status.bytes(2)?)?;
    out.id("trace_id", span.bytes(1)?)?;
    out.id("span_id", span.bytes(2)?)?;
    out.id("parent_span_id", span.bytes(4)?)?;
    out.text("trace_state", span.bytes(3)?)?;
    out.attributes(span, 9)?;
    if span.get(11).is_some() {
        out.name("events");
        out.array(span.messages(11), |out, event| {
            out.object(|out| {
                out.time("time", event.number(1)?);
                out.text("name", event.bytes(2)?)?;
                out.attributes(&event, 3).map(drop)
            })
        })?;
    }
    if span.get(13).is_some() {
        out.name("links");
        out.array(span.messages(13), |out, link| {
            out.object(|out| {
                out.id("trace_id", link.bytes(1)?)?;
                out.id("span_id", link.bytes(2)?)?;
                out.attributes(&link, 4).map(drop)
            })
        })?;
    }
    let key = hex_id(span.bytes(1)?)?;
    out.finish(origin, timestamp, key.as_ref().map(Hex::as_bytes))
}
