//! The format `otlp`: each span, data point or log record of an export request becomes a row, with
//! the same JSON and key that the broker's OTLP routes store. A value that already is such a row is
//! left as it is, so one declaration can read records from those routes and from the Collector's
//! Kafka exporter.

use streamgauge_common::fault::Fault;
use streamgauge_ingest::Error;
use streamgauge_ingest::otlp::flatten;

use super::reading::{Reading, Split, Values};

/// The keys of the rows, if they differ from the record's.
pub type RowKeys = Vec<Option<Vec<u8>>>;

pub fn rows(value: &[u8], timestamp: i64, bytes_max: usize) -> (Split<'static>, RowKeys) {
    let unread = |fault: Fault| {
        let reason = fault.text().into();
        (Split::Unread(Reading::Bad { reason }), Vec::new())
    };
    match flatten(value, timestamp, bytes_max) {
        None => (Split::Whole, Vec::new()),
        Some(Err(Error::Expanded { .. } | Error::Decompressed { .. })) => {
            unread(Fault::TooManyRows)
        }
        Some(Err(_)) => unread(Fault::NotOtlp),
        Some(Ok(mut flat)) => {
            // Add the cause of a rejection as a last row. It is not JSON, so the record becomes
            // unreadable, and its dead letter shows the cause.
            let cause = flat.rejected.map(|it| it.cause.to_string().into_bytes());
            flat.values.extend(cause);
            let mut values = Values::default();
            for value in flat.values {
                values.push(|out| out.extend(value));
            }
            (Split::Rows(values), flat.keys)
        }
    }
}

/// The first row of a request, as a sample of its fields.
pub(super) fn first_row(value: &[u8], timestamp: i64, bytes_max: usize) -> Option<String> {
    let mut rows = flatten(value, timestamp, bytes_max)?
        .ok()?
        .values
        .into_iter();
    String::from_utf8(rows.next()?).ok()
}

/// True if `value` looks like an OTLP export request. In Protobuf, every item must also have a
/// time, because messages of other schemas can nest in the same way.
pub fn is_request(value: &[u8]) -> bool {
    let flat = flatten(value, 0, super::rows::BYTES_MAX).and_then(Result::ok);
    flat.is_some_and(|it| !it.values.is_empty() && (it.has_times || value.starts_with(b"{")))
}
