//! The names, numbers and types of the OTLP fields that are read, for the conversion from JSON.

use super::Signal;
use super::{metrics::TEMPORALITIES, spans::KINDS, spans::STATUSES};

/// A field's name in JSON, its number and its type. An array in JSON is a repeated field.
pub(super) type Field = (&'static str, u32, Type);

#[derive(Clone, Copy)]
pub(super) enum Type {
    /// A message that contains items, with the name that error messages use for it.
    Group(&'static str, &'static [Field]),
    /// A log record, span or data point.
    Item(&'static [Field]),
    /// A message that is dropped if it is invalid, because its item is still useful without it.
    Optional(&'static [Field]),
    /// Any other message.
    Nested(&'static [Field]),
    /// An `AnyValue`. It has its own variant because it is recursive, which a constant cannot be.
    Any,
    Text,
    Base64,
    /// A trace or span id, with its length in bytes.
    Id(usize),
    Bool,
    /// An enum, with the last word of each value's name, such as `server` for `SPAN_KIND_SERVER`.
    Enum(&'static [&'static str]),
    Severity,
    Int64,
    Uint64,
    Sint32,
    Fixed64,
    Sfixed64,
    Double,
}

use Type::*;

impl Type {
    /// The fields of a message. A scalar has none.
    pub fn fields(self) -> Option<&'static [Field]> {
        match self {
            Group(_, fields) | Item(fields) | Optional(fields) | Nested(fields) => Some(fields),
            Any => Some(ANY_VALUE),
            _ => None,
        }
    }

    /// Describes the JSON that this type expects, for error messages.
    pub fn expected(self) -> String {
        let text = match self {
            Group(_, fields) | Item(fields) | Optional(fields) | Nested(fields) => {
                return object_with(fields);
            }
            Any => return object_with(ANY_VALUE),
            Id(bytes) => return format!("{} hexadecimal digits", 2 * bytes),
            Text => "a string",
            Base64 => "a string in base64",
            Bool => "true or false",
            Enum(_) | Severity => "the number of an enum value",
            Int64 | Sfixed64 => "a signed 64-bit integer",
            Uint64 | Fixed64 => "an unsigned 64-bit integer",
            Sint32 => "a signed 32-bit integer",
            Double => "a number",
        };
        text.to_owned()
    }
}

fn object_with(fields: &[Field]) -> String {
    let names = Vec::from_iter(fields.iter().map(|(name, ..)| *name).take(3));
    format!("an object with members such as {}", names.join(", "))
}

#[rustfmt::skip]
pub(super) fn request(signal: Signal) -> &'static [Field] {
    const RESOURCE: Field = ("resource", 1, Nested(&[attributes(1)]));
    const SCOPE: Field = ("scope", 1, Nested(&[("name", 1, Text)]));
    const LOGS: Field = ("scopeLogs", 2, Group("scope", &[SCOPE, ("logRecords", 2, Item(LOG))]));
    const SPANS: Field = ("scopeSpans", 2, Group("scope", &[SCOPE, ("spans", 2, Item(SPAN))]));
    const METRICS: Field = ("scopeMetrics", 2, Group("scope", &[SCOPE, ("metrics", 2, METRIC)]));
    match signal {
        Signal::Logs => &[("resourceLogs", 1, Group("resource", &[RESOURCE, LOGS]))],
        Signal::Traces => &[("resourceSpans", 1, Group("resource", &[RESOURCE, SPANS]))],
        Signal::Metrics => &[("resourceMetrics", 1, Group("resource", &[RESOURCE, METRICS]))],
    }
}

const KEY_VALUE: Type = Nested(&[("key", 1, Text), ("value", 2, Any)]);

const fn attributes(number: u32) -> Field {
    ("attributes", number, KEY_VALUE)
}

const ANY_VALUE: &[Field] = &[
    ("stringValue", 1, Text),
    ("boolValue", 2, Bool),
    ("intValue", 3, Int64),
    ("doubleValue", 4, Double),
    ("arrayValue", 5, Nested(&[("values", 1, Any)])),
    ("kvlistValue", 6, Nested(&[("values", 1, KEY_VALUE)])),
    ("bytesValue", 7, Base64),
];

const LOG: &[Field] = &[
    ("timeUnixNano", 1, Fixed64),
    ("severityNumber", 2, Severity),
    ("severityText", 3, Text),
    ("body", 5, Any),
    attributes(6),
    ("traceId", 9, Id(16)),
    ("spanId", 10, Id(8)),
    ("observedTimeUnixNano", 11, Fixed64),
    ("eventName", 12, Text),
];

#[rustfmt::skip]
const SPAN: &[Field] = &[
    ("traceId", 1, Id(16)),
    ("spanId", 2, Id(8)),
    ("traceState", 3, Text),
    ("parentSpanId", 4, Id(8)),
    ("name", 5, Text),
    ("kind", 6, Enum(&KINDS)),
    ("startTimeUnixNano", 7, Fixed64),
    ("endTimeUnixNano", 8, Fixed64),
    attributes(9),
    ("events", 11, Nested(&[("timeUnixNano", 1, Fixed64), ("name", 2, Text), attributes(3)])),
    ("links", 13, Nested(&[("traceId", 1, Id(16)), ("spanId", 2, Id(8)), attributes(4)])),
    ("status", 15, Nested(&[("message", 2, Text), ("code", 3, Enum(&STATUSES))])),
];

#[rustfmt::skip]
const METRIC: Type = Group("metric", &[
    ("name", 1, Text),
    ("unit", 3, Text),
    ("gauge", 5, Group("metric", &[points(NUMBER)])),
    ("sum", 7, Group("metric", &[points(NUMBER), TEMPORALITY, ("isMonotonic", 3, Bool)])),
    ("histogram", 9, Group("metric", &[points(HISTOGRAM), TEMPORALITY])),
    ("exponentialHistogram", 10, Group("metric", &[points(EXPONENTIAL_HISTOGRAM), TEMPORALITY])),
    ("summary", 11, Group("metric", &[points(SUMMARY)])),
]);

const fn points(fields: &'static [Field]) -> Field {
    ("dataPoints", 1, Item(fields))
}

const fn flags(number: u32) -> Field {
    ("flags", number, Uint64)
}

#[rustfmt::skip]
const fn exemplars(number: u32) -> Field {
    ("exemplars", number, Optional(&[
        ("timeUnixNano", 2, Fixed64), ("asDouble", 3, Double), ("spanId", 4, Id(8)),
        ("traceId", 5, Id(16)), ("asInt", 6, Sfixed64),
    ]))
}

const TEMPORALITY: Field = ("aggregationTemporality", 2, Enum(&TEMPORALITIES));
const START: Field = ("startTimeUnixNano", 2, Fixed64);
const TIME: Field = ("timeUnixNano", 3, Fixed64);
const COUNT: Field = ("count", 4, Fixed64);
const SUM: Field = ("sum", 5, Double);
const BUCKETS: Type = Nested(&[("offset", 1, Sint32), ("bucketCounts", 2, Uint64)]);

#[rustfmt::skip]
const NUMBER: &[Field] = &[
    START, TIME, ("asDouble", 4, Double), ("asInt", 6, Sfixed64), attributes(7), flags(8),
];

#[rustfmt::skip]
const HISTOGRAM: &[Field] = &[
    START, TIME, COUNT, SUM, ("bucketCounts", 6, Fixed64), ("explicitBounds", 7, Double),
    exemplars(8), attributes(9), flags(10), ("min", 11, Double), ("max", 12, Double),
];

#[rustfmt::skip]
const EXPONENTIAL_HISTOGRAM: &[Field] = &[
    attributes(1), START, TIME, COUNT, SUM, ("scale", 6, Sint32), ("zeroCount", 7, Fixed64),
    ("positive", 8, BUCKETS), ("negative", 9, BUCKETS), ("min", 12, Double), ("max", 13, Double),
    ("zeroThreshold", 14, Double), flags(10), exemplars(11),
];

#[rustfmt::skip]
const SUMMARY: &[Field] = &[
    START, TIME, COUNT, SUM, attributes(7), flags(8),
    ("quantileValues", 6, Nested(&[("quantile", 1, Double), ("value", 2, Double)])),
];
