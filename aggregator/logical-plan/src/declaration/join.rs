//! The field `join`.

use schemars::{Schema, SchemaGenerator, json_schema};
use serde_json::json;
use streamgauge_common::timestamp::Unit;
use streamgauge_formats::source::Source;

use super::Text;

/// The most joins of one declaration.
pub const JOINS_MAX: usize = 8;

/// A topic that is joined to the result of `from` and of the preceding joins.
#[derive(Clone, Debug)]
pub struct Join {
    pub source: Source,
    /// `None` if the job's `time` applies.
    pub time: Option<JoinTime>,
    pub on: Text,
    pub kind: JoinKind,
    pub within: Within,
}

/// The event time of a joined topic. Settings that the join leaves out are those of the job.
#[derive(Clone, Debug, Default)]
pub struct JoinTime {
    /// `None` for the record timestamp.
    pub field: Option<Text>,
    pub unit: Option<Unit>,
    pub format: Option<String>,
    pub time_zone: Option<String>,
}

/// The join type, which determines whose unmatched records are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum JoinKind {
    #[default]
    Inner,
    Left,
    Right,
    Full,
}

impl JoinKind {
    pub fn keeps_left(self) -> bool {
        matches!(self, JoinKind::Left | JoinKind::Full)
    }

    pub fn keeps_right(self) -> bool {
        matches!(self, JoinKind::Right | JoinKind::Full)
    }
}

/// The time condition that a record of the joined topic must meet to match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Within {
    /// At most `before_ms` before and `after_ms` after the left record, inclusive. One bound may be
    /// negative, but not their sum.
    Interval { before_ms: i64, after_ms: i64 },
    /// In the same window of the job.
    SameWindow,
    /// The topic is a table: the version of each key at the left record's time.
    Table,
}

pub fn schema(generator: &mut SchemaGenerator) -> Schema {
    let text = |description: &str| json!({ "type": "string", "description": description });
    let object = |properties| json!({ "type": "object", "properties": properties, "additionalProperties": false });
    let bounds = object(json!({
        "before": text("How far a matching record can precede the left record. Default: 0s."),
        "after": text("How far a matching record can follow the left record. Default: 0s."),
    }));
    let mut unit = generator.subschema_for::<Unit>();
    unit.insert("description".into(), "The unit of epoch numbers.".into());
    let time = object(json!({
        "field": text("The field that contains the event time."),
        "unit": unit,
        "format": text("The timestamp pattern of the field, such as dd/MM/yyyy HH:mm:ss."),
        "time_zone": text("The time zone of timestamps that have none, such as Asia/Kolkata."),
    }));
    let own = json!({
        "table": text("A topic to join as a versioned table, instead of `topic`."),
        "on": text("The SQL join condition. Except in a window join, it needs an equality \
                    between the two sides, or for a table a subnet or a range."),
        "type": {
            "enum": ["inner", "left", "right", "full"],
            "description": "The join type. Default: `inner`. Tables allow only `inner` and `left`.",
        },
        "within": {
            "anyOf": [text("A duration in both directions, or `same window`."), bounds],
            "description": "The time bounds of a stream join: a duration in both directions, \
                            separate bounds, `same window` for a window join, or `unbounded`.",
        },
        "time": {
            "anyOf": [{ "const": "record" }, time],
            "description": "The event time of the joined topic. Default: the job's `time`.",
        },
    });
    let source = <Source as schemars::JsonSchema>::json_schema(generator);
    let properties = source.get("properties").into_iter().chain([&own]);
    let properties = properties.filter_map(|properties| properties.as_object().cloned());
    let properties = properties
        .flatten()
        .filter(|(name, _)| name != "topic_pattern");
    let mut join = object(serde_json::Value::Object(properties.collect()));
    join["oneOf"] = json!([
        { "required": ["topic", "on", "within"] },
        { "required": ["table", "on"] },
        // With `sql`, the query defines the join, and an entry has only the source's settings.
        { "propertyNames": { "not": { "enum": ["table", "on", "type", "within"] } } },
    ]);
    json_schema!({ "type": "array", "maxItems": JOINS_MAX, "items": join })
}
