//! How Flink reads the values of a source: its format, and the types that the format prescribes.
//!
//! Only JSON leaves the type of a field open. Flink's readers of the other formats accept exactly
//! the stored type, so a table declares that, and the query converts it.

mod avro;
mod protobuf;

use std::collections::BTreeMap;

use prost_reflect::MessageDescriptor;
use streamgauge_formats::decode::change::Dialect;
use streamgauge_formats::format::{Csv, CsvType, FORMATS, Format, Plain};
use streamgauge_formats::schema::avro::Schema;
use streamgauge_formats::source::Source;
use streamgauge_logical_plan::logical::ChangelogMode;

use crate::expression::Type;
use crate::{ExportOptions, quoted};

pub enum Layout<'d> {
    Json,
    /// Change events in JSON.
    Changes(Dialect),
    Csv(&'d Csv),
    Plain(Plain),
    Avro(Schema),
    /// A message and the name of its Java class.
    Protobuf(MessageDescriptor, String),
}

/// A field whose type the format prescribes.
#[derive(Clone, Debug, PartialEq)]
pub struct Stored {
    /// The type in Flink's table.
    pub declared: String,
    /// The SQL that converts the stored value, with `{}` as the placeholder for the field.
    conversion: String,
    /// The type of `conversion`; `None` for a TIMESTAMP_LTZ.
    pub found: Option<Type>,
}

/// The types of fields in Flink's table, keyed by path.
pub type Declared = BTreeMap<Vec<String>, String>;

impl<'d> Layout<'d> {
    pub fn of(
        source: &'d Source,
        changelog: ChangelogMode,
        options: &ExportOptions,
    ) -> Result<Layout<'d>, String> {
        let topic = &source.topic;
        let schema = || {
            let missing = "Flink needs the types of the fields; give a schema with --schema";
            (options.schemas.get(topic)).ok_or_else(|| format!("{missing} {topic}=FILE"))
        };
        if let Some(dialect) = changelog.dialect() {
            let is_json = matches!(source.format, Format::Json | Format::ConnectJson);
            let reason = || format!("from.format: {dialect:?}'s events are exported only in JSON");
            return is_json
                .then_some(Layout::Changes(dialect))
                .ok_or_else(reason);
        }
        let layout = || match &source.format {
            Format::Json => Ok(Layout::Json),
            Format::Regex(_) => Err("regex is not exported".to_owned()),
            Format::Csv(csv) if csv.skips_any() => {
                Err("csv with skip is not exported; list all columns".to_owned())
            }
            Format::Csv(csv) => Ok(Layout::Csv(csv)),
            Format::Plain(plain) => Ok(Layout::Plain(*plain)),
            Format::Avro => avro::parse(schema()?),
            Format::Protobuf => protobuf::parse(schema()?),
            Format::JsonSchema | Format::ConnectJson | Format::Lines(_) => {
                let named = FORMATS.iter().find(|(_, it)| **it == source.format);
                Err(format!(
                    "{} is not exported: Flink has no json_schema, connect_json or \
                     line-based formats",
                    named.map_or("it", |it| it.0)
                ))
            }
        };
        layout().map_err(|reason| format!("from.format: {reason}"))
    }

    /// The path of a field in Flink's table. The name of a CSV column may contain dots.
    pub fn path(&self, path: &[&str]) -> Vec<String> {
        match self {
            Layout::Csv(_) => vec![path.join(".")],
            _ => path.iter().map(|name| (*name).to_owned()).collect(),
        }
    }

    /// A field's stored type, or `None` if the format allows any. `number` is the type for numbers
    /// that are stored as text.
    pub fn field(&self, path: &[String], number: &str) -> Result<Option<Stored>, String> {
        let stored = match self {
            Layout::Json | Layout::Changes(_) => return Ok(None),
            Layout::Csv(csv) => {
                let column = csv
                    .columns
                    .iter()
                    .flatten()
                    .find(|(name, _)| path == [name.clone()]);
                column.map(|(_, kind)| of_cell(*kind, number))
            }
            Layout::Plain(plain) => (path == ["value"]).then(|| of_plain(*plain)),
            Layout::Avro(schema) => avro::field(schema, path)?,
            Layout::Protobuf(message, _) => protobuf::field(message, path)?,
        };
        stored
            .map(Some)
            .ok_or_else(|| "there is no such field".to_owned())
    }

    /// The columns of a table with these fields. Each format needs at least one.
    pub fn columns(&self, fields: &Declared) -> Result<Vec<String>, String> {
        let column = |name: &str, declared: &str| format!("{} {declared}", quoted(name));
        Ok(match self {
            Layout::Csv(csv) => Vec::from_iter(
                csv.columns
                    .iter()
                    .flatten()
                    .map(|(name, _)| column(name, "STRING")),
            ),
            Layout::Plain(plain) => vec![column("value", &of_plain(*plain).declared)],
            Layout::Protobuf(message, _) if fields.is_empty() => {
                let (name, stored) = protobuf::any_field(message)?;
                vec![column(&name, &stored.declared)]
            }
            _ if fields.is_empty() => vec![column(NOTHING, "STRING")],
            _ => nested(&Vec::from_iter(
                fields
                    .iter()
                    .map(|(path, declared)| (&path[..], &**declared)),
            )),
        })
    }

    /// The options of a table with these fields.
    pub fn options(&self, fields: &Declared, options: &ExportOptions) -> Vec<(String, String)> {
        let lenient = ("ignore-parse-errors", "true".to_owned());
        let times = ("timestamp-format.standard", "ISO-8601".to_owned());
        let (format, own) = match self {
            Layout::Json => ("json", vec![lenient, times]),
            Layout::Changes(Dialect::Debezium) => ("debezium-json", vec![lenient, times]),
            // Maxwell and Canal write MySQL's times with a space, which is Flink's default format.
            Layout::Changes(Dialect::Maxwell) => ("maxwell-json", vec![lenient]),
            Layout::Changes(Dialect::Canal) => ("canal-json", vec![lenient]),
            Layout::Csv(csv) => {
                let delimiter = ("field-delimiter", char::from(csv.delimiter).to_string());
                ("csv", vec![delimiter, lenient])
            }
            Layout::Plain(_) => ("raw", Vec::new()),
            Layout::Avro(schema) => {
                let reader = ("schema", avro::reader_schema(schema, fields));
                let url = ("url", options.schema_registry_url.clone());
                ("avro-confluent", vec![url, reader])
            }
            Layout::Protobuf(_, class) => {
                let class = ("message-class-name", class.clone());
                ("protobuf-confluent", vec![class, lenient])
            }
        };
        let own = own.into_iter();
        let own = own.map(|(name, value)| (format!("value.{format}.{name}"), value));
        let format = ("value.format".to_owned(), format.to_owned());
        [format].into_iter().chain(own).collect()
    }

    /// The note for the user about Flink's limits or requirements with this format, if any.
    pub fn note(&self) -> Option<String> {
        match self {
            Layout::Json | Layout::Plain(_) => None,
            Layout::Changes(Dialect::Maxwell) => {
                Some("Flink skips the rows of Maxwell's bootstrap.".to_owned())
            }
            Layout::Changes(Dialect::Canal) => Some("Flink skips Canal's TRUNCATE.".to_owned()),
            Layout::Changes(Dialect::Debezium) => Some(
                "Flink needs 'before' in Debezium's events. If they have Kafka Connect's envelope, \
                 set 'value.debezium-json.schema-include' = 'true'."
                    .to_owned(),
            ),
            Layout::Csv(_) => Some("Flink reads the header line of CSV as a record.".to_owned()),
            Layout::Avro(_) => Some("An unreadable Avro record fails the job in Flink.".to_owned()),
            Layout::Protobuf(_, class) => Some(format!(
                "Flink needs the class {class} from protoc, and the format protobuf-confluent from \
                 Streamgauge's examples/flink-protobuf."
            )),
        }
    }
}

/// The name of the dummy column in a table whose fields are all unused.
const NOTHING: &str = "no_field_is_used";

impl Stored {
    fn new(declared: &str, conversion: &str, found: Type) -> Stored {
        Stored {
            declared: declared.to_owned(),
            conversion: conversion.to_owned(),
            found: Some(found),
        }
    }

    /// A field of type `declared` that is cast, if necessary, to the result type of `found`.
    fn widened(declared: &str, found: Type) -> Stored {
        match found.of_results() {
            target if target == declared => Stored::new(declared, "{}", found),
            target => Stored::new(declared, &format!("CAST({{}} AS {target})"), found),
        }
    }

    fn timestamp(declared: &str, milliseconds: &str) -> Stored {
        Stored {
            declared: declared.to_owned(),
            conversion: format!("TO_TIMESTAMP_LTZ({milliseconds}, 3)"),
            found: None,
        }
    }

    /// An array or map (by `kind`) of this type; `None` if its conversion is more than a cast.
    fn collected(self, kind: Type) -> Option<Stored> {
        let is_cast = self.conversion == "{}" || self.conversion.starts_with("CAST({} AS");
        let declared = match kind {
            Type::Map => format!("MAP<STRING, {}>", self.declared),
            _ => format!("ARRAY<{}>", self.declared),
        };
        is_cast.then(|| Stored::widened(&declared, kind))
    }

    pub fn converted(&self, field: &str) -> String {
        self.conversion.replace("{}", field)
    }
}

/// Reads a CSV cell as STRING and casts it. Unlike a cast, Flink's CSV format accepts neither
/// surrounding spaces nor the various spellings of booleans.
fn of_cell(kind: CsvType, number: &str) -> Stored {
    let cast = |target| format!("TRY_CAST(TRIM({{}}) AS {target})");
    match kind {
        CsvType::Text => Stored::new("STRING", "NULLIF(TRIM({}), '')", Type::Text),
        CsvType::Number => Stored::new("STRING", &cast(number), Type::named(number)),
        CsvType::Boolean => Stored::new("STRING", &cast("BOOLEAN"), Type::Boolean),
    }
}

fn of_plain(plain: Plain) -> Stored {
    match plain {
        Plain::Text => Stored::widened("STRING", Type::Text),
        Plain::Long => Stored::widened("BIGINT", Type::Whole),
        Plain::Integer => Stored::widened("INT", Type::Whole),
        Plain::Double => Stored::widened("DOUBLE", Type::Double),
    }
}

/// The column definitions for `fields`, which are sorted by path. Objects become ROW types.
fn nested(fields: &[(&[String], &str)]) -> Vec<String> {
    let column = |same: &[(&[String], &str)]| {
        let (path, declared) = same.first()?;
        let inner = same.iter().filter(|(path, _)| path.len() > 1);
        let inner = Vec::from_iter(inner.map(|(path, declared)| (&path[1..], *declared)));
        let name = quoted(path.first()?);
        Some(match inner.is_empty() {
            true => format!("{name} {declared}"),
            false => format!("{name} ROW<{}>", nested(&inner).join(", ")),
        })
    };
    let columns = fields.chunk_by(|one, other| one.0.first() == other.0.first());
    columns.filter_map(column).collect()
}
