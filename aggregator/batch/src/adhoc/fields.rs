//! Describes the fields of sample records, and proposes the one with their event time.

use serde::Serialize;
use serde_json::Value;
use streamgauge_common::diagnostic::shortened;
use streamgauge_diagnostics::{SampleField, fields_of};

use super::{Row, event_time};

#[derive(Clone, Debug, Default, Serialize)]
pub struct Fields {
    /// The fields, sorted by path.
    pub fields: Vec<Field>,
    pub time: Option<TimeField>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Field {
    /// The field's path in SQL syntax.
    pub path: String,
    pub types: Vec<&'static str>,
    /// The number of records that have the field.
    pub count: usize,
    /// An example value as JSON. Long strings are truncated, and objects and lists are elided.
    pub example: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TimeField {
    pub field: String,
    /// The unit of a numeric timestamp. `None` for a string.
    pub unit: Option<&'static str>,
}

impl Fields {
    pub fn of(rows: &[Row]) -> Fields {
        Fields::with_note(rows).0
    }

    /// Like [`Fields::of`], plus a note on further settings that a job needs for the event time.
    pub fn with_note(rows: &[Row]) -> (Fields, Option<String>) {
        let parsed = rows
            .iter()
            .filter_map(|it| serde_json::from_str(&it.json).ok());
        let records = Vec::from_iter(parsed);
        let sampled = fields_of(&records, "");
        let (time, note) = event_time::propose(&sampled, &records).unzip();
        let fields = sampled.iter().map(Field::of).collect();
        (Fields { fields, time }, note.flatten())
    }
}

impl Field {
    fn of(field: &SampleField) -> Field {
        let example = match &field.example {
            Some(Value::String(text)) => Value::from(shortened(text)).to_string(),
            Some(value) => value.to_string(),
            None if field.types.contains("object") => "{…}".to_owned(),
            None if field.types.contains("array") => "[…]".to_owned(),
            None => "null".to_owned(),
        };
        Field {
            path: field.spelling(),
            types: field.types.iter().copied().collect(),
            count: field.count,
            example,
        }
    }
}
