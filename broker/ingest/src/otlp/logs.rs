//! Converts a `LogRecord` to a flat record without a key.

use super::wire::Message;
use super::writer::{Origin, Writer};
use crate::error::Fault;

/// The severity names. Each covers four severity numbers, starting from 1.
pub(super) const SEVERITIES: [&str; 6] = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"];

pub(super) fn read(
    log: &Message<'_>,
    origin: &Origin<'_>,
    out: &mut Writer<'_>,
) -> Result<(), Fault> {
    let time_ns = match log.number(1)? {
        // Fall back to the time at which the SDK or the Collector observed the record.
        0 => log.number(11)?,
        time_ns => time_ns,
    };
    let timestamp = out.begin(time_ns, origin)?;
    let number = log.number(2)?;
    // Derive the name from the number, because SDKs differ in the text, as in WARN and WARNING.
    if let Some(severity) = SEVERITIES.get((number.wrapping_sub(1) / 4) as usize) {
        out.field("severity", severity);
        out.field("severity_number", number);
    }
    out.text("severity_text", log.bytes(3)?)?;
    out.text("event_name", log.bytes(12)?)?;
    out.name("body");
    out.any(&log.message(5)?, 0)?;
    out.id("trace_id", log.bytes(9)?)?;
    out.id("span_id", log.bytes(10)?)?;
    out.attributes(log, 6)?;
    out.finish(origin, timestamp, None)
}
