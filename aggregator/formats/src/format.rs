//! The formats of the values that a job reads and writes.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

/// The format of a source's values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Format {
    #[default]
    Json,
    /// Values in `Avro`, `Protobuf` and `JsonSchema` begin with a schema id (Confluent's wire
    /// format).
    Avro,
    Protobuf,
    JsonSchema,
    Csv(Csv),
    Regex(LinePattern),
    Plain(Plain),
    /// Kafka Connect's JSON, with a schema beside each payload.
    ConnectJson,
    Lines(LineFormat),
}

/// A format whose values contain rows of named fields, usually one row per line of text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineFormat {
    Influx,
    Logfmt,
    AccessLog,
    Syslog,
    Cri,
    /// OpenTelemetry's export requests, whose items are the rows, or those rows as JSON.
    Otlp,
}

/// A single value, as Kafka's serializer of that type writes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plain {
    Text,
    Long,
    Integer,
    Double,
}

/// The typed columns of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Csv {
    /// `None` for a column that is skipped.
    pub columns: Vec<Option<(String, CsvType)>>,
    /// True if any columns after the listed ones are skipped.
    pub skips_rest: bool,
    /// The column delimiter, an ASCII character.
    pub delimiter: u8,
}

impl Csv {
    pub fn skips_any(&self) -> bool {
        self.skips_rest || self.columns.contains(&None)
    }
}

/// A regular expression for a line. Its named groups are the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinePattern {
    pub pattern: String,
    pub groups: Vec<(String, CsvType)>,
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

pub const OTLP: Format = Format::Lines(LineFormat::Otlp);

/// The formats that have no options, by name.
pub const FORMATS: [(&str, &Format); 15] = [
    ("json", &Format::Json),
    ("avro", &Format::Avro),
    ("protobuf", &Format::Protobuf),
    ("json_schema", &Format::JsonSchema),
    ("connect_json", &Format::ConnectJson),
    ("influx", &Format::Lines(LineFormat::Influx)),
    ("logfmt", &Format::Lines(LineFormat::Logfmt)),
    ("access_log", &Format::Lines(LineFormat::AccessLog)),
    ("syslog", &Format::Lines(LineFormat::Syslog)),
    ("cri", &Format::Lines(LineFormat::Cri)),
    ("otlp", &OTLP),
    ("text", &Format::Plain(Plain::Text)),
    ("long", &Format::Plain(Plain::Long)),
    ("integer", &Format::Plain(Plain::Integer)),
    ("double", &Format::Plain(Plain::Double)),
];

pub const CSV_TYPES: [(&str, CsvType); 3] = [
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
            "properties": {
                "skip": {
                    "type": ["integer", "string"],
                    "description": "A number of columns that the job does not read, or `rest` at \
                                    the end of the list for all further ones.",
                },
            },
            "additionalProperties": { "enum": types },
        });
        let csv = json_schema!({
            "type": "object",
            "properties": {
                "csv": {
                    "type": "array",
                    "minItems": 1,
                    "items": column,
                    "description": "The CSV columns in order, each as `name` or `name: type`. The \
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
        let regex = json_schema!({
            "type": "object",
            "properties": {
                "regex": {
                    "type": "string",
                    "description": "A regular expression for a line of text. Its named groups, \
                                    such as `(?<status>[0-9]+)`, are the fields.",
                },
                "types": {
                    "type": "object",
                    "additionalProperties": { "enum": types },
                    "description": "The types of the groups of `regex`. Default: `text`.",
                },
            },
            "required": ["regex"],
            "additionalProperties": false,
        });
        json_schema!({ "anyOf": [{ "enum": FORMATS.map(|(name, _)| name) }, csv, regex] })
    }
}
