//! The formats of the values that a job reads and writes.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

/// The format of a source's values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Format {
    #[default]
    Json,
    /// This and the next two begin with the id of a schema, in Confluent's wire format.
    Avro,
    Protobuf,
    JsonSchema,
    Csv(Csv),
    Plain(Plain),
    /// Kafka Connect's JSON, with a schema beside each payload.
    ConnectJson,
    Lines(LineFormat),
}

/// A format in which each line of text is a record with named parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineFormat {
    Influx,
    Logfmt,
    AccessLog,
}

/// A single value, as Kafka's serializer of that type writes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plain {
    Text,
    Long,
    Integer,
    Double,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Csv {
    pub columns: Vec<(String, CsvType)>,
    /// An ASCII character.
    pub delimiter: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CsvType {
    Text,
    Number,
    Boolean,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, JsonSchema)]
#[schemars(rename_all = "lowercase")]
pub enum ResultFormat {
    #[default]
    Json,
    Avro,
}

/// The formats that need no more than their name.
pub(crate) const FORMATS: [(&str, &Format); 12] = [
    ("json", &Format::Json),
    ("avro", &Format::Avro),
    ("protobuf", &Format::Protobuf),
    ("json_schema", &Format::JsonSchema),
    ("connect_json", &Format::ConnectJson),
    ("influx", &Format::Lines(LineFormat::Influx)),
    ("logfmt", &Format::Lines(LineFormat::Logfmt)),
    ("access_log", &Format::Lines(LineFormat::AccessLog)),
    ("text", &Format::Plain(Plain::Text)),
    ("long", &Format::Plain(Plain::Long)),
    ("integer", &Format::Plain(Plain::Integer)),
    ("double", &Format::Plain(Plain::Double)),
];

pub(crate) const CSV_TYPES: [(&str, CsvType); 3] = [
    ("text", CsvType::Text),
    ("number", CsvType::Number),
    ("boolean", CsvType::Boolean),
];

impl JsonSchema for Format {
    fn schema_name() -> Cow<'static, str> {
        "Format".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let types = CSV_TYPES.map(|(name, _)| name);
        let column = json_schema!({
            "type": ["string", "object"],
            "additionalProperties": { "enum": types },
        });
        let csv = json_schema!({
            "type": "object",
            "properties": {
                "csv": {
                    "type": "array",
                    "minItems": 1,
                    "items": column,
                    "description": "All CSV columns in order, each as `name` or `name: type`. The \
                                    types are `text` (default), `number` and `boolean`.",
                },
                "delimiter": {
                    "type": "string",
                    "minLength": 1,
                    "maxLength": 1,
                    "description": "The CSV delimiter, one ASCII character. Default: a comma.",
                },
            },
            "required": ["csv"],
            "additionalProperties": false,
        });
        json_schema!({ "anyOf": [{ "enum": FORMATS.map(|(name, _)| name) }, csv] })
    }
}
