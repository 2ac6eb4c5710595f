//! A topic that a job reads, and how its records are decoded.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use super::format::Format;

/// The source topic.
#[derive(Clone, Debug, Default, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Source {
    /// The topic's name.
    pub topic: String,
    /// The name by which expressions call the topic's records, as in `c.session`.
    #[schemars(rename = "as")]
    pub alias: Option<String>,
    /// The format of record values. Default: json.
    #[schemars(default)]
    pub format: Format,
    /// The format of record keys. Default: the key's text or bytes.
    pub key_format: Option<Format>,
    /// The path of a list whose elements each become a row, such as Records, or `value` for a
    /// record that is a list. The path may lead through lists.
    // The names of the path; empty if each record is one row.
    #[schemars(with = "Option<String>")]
    pub unnest: Vec<String>,
    /// What a value of the wrong type does: `reject` (default) makes its record unreadable; with
    /// `null` the value is NULL, and is counted.
    #[schemars(schema_with = "bad_values_schema", default)]
    pub bad_values: BadValues,
    /// Where to begin: earliest (default, as Kafka Streams does) or latest.
    #[schemars(default)]
    pub start: Start,
}

/// What a value of the wrong type does to its record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BadValues {
    /// The record is unreadable.
    #[default]
    Reject,
    /// The value is NULL, and the record counts.
    Null,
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
