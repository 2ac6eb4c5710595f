//! A topic that a job reads, and how its records are decoded.

use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use crate::format::Format;

/// The source topic.
#[derive(Clone, Debug, Default, JsonSchema)]
#[schemars(deny_unknown_fields, transform = add_fields_of_plan)]
pub struct Source {
    /// The name of the topic. In `from`, it can be a list of topics with the same kind of records.
    #[schemars(schema_with = "topic_schema")]
    pub topic: String,
    /// The alias of the topic in expressions, such as `c` in `c.session`.
    #[schemars(rename = "as")]
    pub alias: Option<String>,
    /// The format of record values. Default: `json`.
    #[schemars(default)]
    pub format: Format,
    /// The format of record keys. Default: the key is read as a string or as bytes.
    pub key_format: Option<Format>,
    /// The path of an array to expand into one row per element, such as `Records`, or `value` if
    /// the record itself is an array. The path can pass through other arrays.
    // The names of the path; empty if each record is one row.
    #[schemars(with = "Option<String>")]
    pub unnest: Vec<String>,
    /// How values of the wrong type are handled: `reject` makes the record unreadable, and `null`
    /// replaces the value with NULL and counts it. Default: an aggregate leaves the value out, and
    /// any other use rejects the record.
    #[schemars(schema_with = "bad_values_schema", default)]
    pub bad_values: BadValues,
    /// The start position: `earliest` (default, as in Kafka Streams) or `latest`.
    #[schemars(default)]
    pub start: Start,
}

/// How a value of the wrong type affects its record.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum BadValues {
    /// An aggregate leaves the value out. In any other use, the record is unreadable.
    #[default]
    LeaveOut,
    /// The record is unreadable.
    Reject,
    /// The value becomes NULL, and the record is still processed.
    Null,
}

/// Plan signatures include this text. `LeaveOut` and `Reject` print the same, so that a job keeps
/// its state when it switches between them.
impl fmt::Debug for BadValues {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            BadValues::LeaveOut | BadValues::Reject => "Reject",
            BadValues::Null => "Null",
        })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, JsonSchema)]
#[schemars(rename_all = "lowercase")]
pub enum Start {
    #[default]
    Earliest,
    Latest,
}

fn bad_values_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "enum": ["reject", "null", null] })
}

fn topic_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": ["string", "array"], "items": { "type": "string" } })
}

/// Adds `topic_pattern` and `changelog`, which are stored in the logical plan, not in `Source`.
fn add_fields_of_plan(schema: &mut Schema) {
    let topic_pattern = serde_json::json!({
        "type": "string",
        "description": "In place of `topic`: a regular expression. The job reads the topics whose \
                        whole names match it, also those that are created later.",
    });
    let either = ["topic", "topic_pattern"].map(|field| serde_json::json!({ "required": [field] }));
    schema.insert("required".to_owned(), serde_json::json!([]));
    schema.insert("oneOf".to_owned(), serde_json::json!(either));
    let changelog = serde_json::json!({
        "enum": ["append", "upsert", "debezium", "maxwell", "canal"],
        "description": "What a record means: a new row (`append`, default), the new row of its key, \
                        which a tombstone deletes (`upsert`), or a change event (`debezium`, \
                        `maxwell`, `canal`). An aggregation without windows reads a compacted \
                        topic as `upsert` by default.",
    });
    if let Some(properties) = schema
        .get_mut("properties")
        .and_then(|it| it.as_object_mut())
    {
        properties.insert("changelog".to_owned(), changelog);
        properties.insert("topic_pattern".to_owned(), topic_pattern);
    }
}
