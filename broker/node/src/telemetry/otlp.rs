//! Reads metrics in OpenTelemetry's protocol (OTLP), as Kafka's clients push them.
//!
//! ```text
//! MetricsData       1 ResourceMetrics…
//! ResourceMetrics   1 Resource: 1 KeyValue…  │ 2 ScopeMetrics: 2 Metric…
//! Metric            1 name │ 5 Gauge: 1 NumberDataPoint…
//!                          │ 7 Sum: 1 NumberDataPoint… 2 temporality 3 is monotonic
//! NumberDataPoint   4 double │ 6 integer │ 7 KeyValue…
//! KeyValue          1 key │ 2 value: 1 text │ 2 boolean │ 3 integer │ 4 double
//! ```
//!
//! The numbers are protobuf field numbers. All other fields are skipped: clients send only gauges
//! and sums. The bytes come from clients and are untrusted.

use streamgauge_ingest::otlp::wire::{self, Fields, Value};

/// The decoded contents of one push.
#[derive(Debug, Default, PartialEq)]
pub struct Pushed {
    /// The client's resource attributes, such as its consumer group.
    pub resource: Vec<(String, String)>,
    pub metrics: Vec<Metric>,
}

#[derive(Debug, PartialEq)]
pub struct Metric {
    pub name: String,
    /// Whether the values count from the client's start, and so never fall.
    pub is_counter: bool,
    pub points: Vec<Point>,
}

/// A value of a metric.
#[derive(Debug, PartialEq)]
pub struct Point {
    pub labels: Vec<(String, String)>,
    pub value: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("these are no metrics in OpenTelemetry's protocol")]
pub struct Malformed;

impl From<wire::Malformed> for Malformed {
    fn from(_: wire::Malformed) -> Malformed {
        Malformed
    }
}

type Result<T> = std::result::Result<T, Malformed>;

/// `AGGREGATION_TEMPORALITY_CUMULATIVE`
const CUMULATIVE: u64 = 2;

pub fn read(bytes: &[u8]) -> Result<Pushed> {
    let mut pushed = Pushed::default();
    for resource_metrics in messages(bytes, 1) {
        let resource_metrics = resource_metrics?;
        for resource in messages(resource_metrics, 1) {
            pushed.resource.extend(attributes(resource?, 1)?);
        }
        for scope_metrics in messages(resource_metrics, 2) {
            for metric in messages(scope_metrics?, 2) {
                pushed.metrics.extend(read_metric(metric?)?);
            }
        }
    }
    Ok(pushed)
}

/// Decodes a `Metric`. Returns `None` unless it is a gauge or a sum.
fn read_metric(bytes: &[u8]) -> Result<Option<Metric>> {
    const GAUGE: u32 = 5;
    const SUM: u32 = 7;
    let (mut name, mut found) = (String::new(), None);
    for field in Fields(bytes) {
        match field? {
            (1, Value::Bytes(bytes)) => name = text(bytes)?,
            (kind @ (GAUGE | SUM), Value::Bytes(data)) => found = Some((kind, data)),
            _ => {}
        }
    }
    let Some((kind, data)) = found else {
        return Ok(None);
    };
    let (mut temporality, mut is_monotonic) = (0, false);
    let mut points = Vec::new();
    for field in Fields(data) {
        match field? {
            (1, Value::Bytes(point)) => points.extend(read_point(point)?),
            (2, Value::Number(number)) => temporality = number,
            (3, Value::Number(number)) => is_monotonic = number != 0,
            _ => {}
        }
    }
    Ok(Some(Metric {
        name,
        is_counter: kind == SUM && is_monotonic && temporality == CUMULATIVE,
        points,
    }))
}

/// Returns `None` for a point without a value.
fn read_point(bytes: &[u8]) -> Result<Option<Point>> {
    let mut value = None;
    for field in Fields(bytes) {
        match field? {
            (4, Value::Number(bits)) => value = Some(f64::from_bits(bits)),
            (6, Value::Number(bits)) => value = Some(bits.cast_signed() as f64),
            _ => {}
        }
    }
    let labels = attributes(bytes, 7)?;
    Ok(value.map(|value| Point { labels, value }))
}

/// The attributes in a field of a message.
fn attributes(bytes: &[u8], field: u32) -> Result<Vec<(String, String)>> {
    let mut attributes = Vec::new();
    for attribute in messages(bytes, field) {
        let (mut key, mut found) = (String::new(), String::new());
        for field in Fields(attribute?) {
            match field? {
                (1, Value::Bytes(name)) => key = text(name)?,
                (2, Value::Bytes(value)) => {
                    for field in Fields(value) {
                        found = match field? {
                            (1, Value::Bytes(value)) => text(value)?,
                            (2, Value::Number(value)) => (value != 0).to_string(),
                            (3, Value::Number(value)) => value.cast_signed().to_string(),
                            (4, Value::Number(bits)) => f64::from_bits(bits).to_string(),
                            _ => continue,
                        };
                    }
                }
                _ => {}
            }
        }
        attributes.push((key, found));
    }
    Ok(attributes)
}

fn text(bytes: &[u8]) -> Result<String> {
    let text = std::str::from_utf8(bytes).map_err(|_| Malformed)?;
    Ok(text.to_owned())
}

/// The messages in one field of a message.
fn messages(bytes: &[u8], wanted: u32) -> impl Iterator<Item = Result<&[u8]>> {
    Fields(bytes).filter_map(move |field| match field {
        Ok((field, Value::Bytes(message))) if field == wanted => Some(Ok(message)),
        Ok(_) => None,
        Err(malformed) => Some(Err(malformed.into())),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Encodes a length-delimited protobuf field. The field number must fit in a one-byte tag.
    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let mut length = content.len();
        let mut bytes = vec![number << 3 | 2];
        while length >= 0x80 {
            bytes.push((length & 0x7f) as u8 | 0x80);
            length >>= 7;
        }
        bytes.push(length as u8);
        [&bytes, content].concat()
    }

    fn attribute(number: u8, key: &str, value: &str) -> Vec<u8> {
        let value = field(1, value.as_bytes());
        field(
            number,
            &[field(1, key.as_bytes()), field(2, &value)].concat(),
        )
    }

    /// Encodes a push with one metric for each name, each with the label `node` and the value 7.
    pub fn pushed(names: &[&str]) -> Vec<u8> {
        let value = [&[4 << 3 | 1][..], &7.0f64.to_le_bytes()].concat();
        let point = field(1, &[value, attribute(7, "node", "1")].concat());
        let metrics = names.iter().flat_map(|name| {
            let name_field = field(1, name.as_bytes());
            let data = match name.ends_with(".total") {
                // A sum that is cumulative and monotonic.
                true => field(7, &[&point[..], &[2 << 3, 2, 3 << 3, 1]].concat()),
                false => field(5, &point),
            };
            field(2, &[name_field, data].concat())
        });
        let scope = field(2, &metrics.collect::<Vec<u8>>());
        let resource = field(1, &attribute(1, "group_id", "billing"));
        field(1, &[resource, scope].concat())
    }

    #[test]
    fn gauges_and_sums_are_read_with_their_labels() {
        let read = read(&pushed(&["a.rate", "a.total"])).unwrap();
        let metric = |name: &str, is_counter| Metric {
            name: name.to_owned(),
            is_counter,
            points: vec![Point {
                labels: vec![("node".to_owned(), "1".to_owned())],
                value: 7.0,
            }],
        };
        assert_eq!(
            read.metrics,
            [metric("a.rate", false), metric("a.total", true)]
        );
        assert_eq!(
            read.resource,
            [("group_id".to_owned(), "billing".to_owned())]
        );
        assert_eq!(super::read(&[]), Ok(Pushed::default()));
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn hostile_bytes_are_read_or_refused(at in 0usize..200, byte: u8, end in 0usize..200) {
            let mut bytes = pushed(&["a.rate", "a.total", "b"]);
            let length = bytes.len();
            bytes[at % length] = byte;
            bytes.truncate(end.max(1));
            if let Ok(read) = read(&bytes) {
                prop_assert!(read.metrics.len() <= bytes.len());
            }
        }
    }
}
