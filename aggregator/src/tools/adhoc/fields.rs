//! Describes the fields of sample records, and proposes the one with their event time.

use serde::Serialize;
use serde_json::Value;

use super::Row;
use crate::engine::health::{SampleField, fields_of};
use crate::types::diagnostic::shortened;
use crate::types::timestamp::{PLAUSIBLE_MS, TimeReading};
use crate::types::value::read_number;

/// Each unit with its milliseconds.
const UNITS: [(&str, f64); 4] = [("s", 1e3), ("ms", 1.0), ("us", 1e-3), ("ns", 1e-6)];
/// Words in the names of fields that hold a time, the most telling first.
const TIME_WORDS: [&str; 8] = [
    "timestamp",
    "time",
    "ts",
    "t",
    "created",
    "at",
    "date",
    "when",
];

#[derive(Clone, Debug, Default, Serialize)]
pub struct Fields {
    /// In the order of their paths.
    pub fields: Vec<Field>,
    pub time: Option<TimeField>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Field {
    /// As SQL spells it.
    pub path: String,
    pub types: Vec<&'static str>,
    /// The number of records that have it.
    pub count: usize,
    /// A value as JSON. Long texts are cut, and objects and lists are only indicated.
    pub example: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TimeField {
    pub field: String,
    /// `None` for a text.
    pub unit: Option<&'static str>,
}

impl Fields {
    pub fn of(rows: &[Row]) -> Fields {
        let parsed = rows
            .iter()
            .filter_map(|it| serde_json::from_str(&it.json).ok());
        let sampled = fields_of(&Vec::from_iter(parsed), "");
        let times = sampled.iter().filter_map(|field| {
            let (unit, word) = (time_unit(field)?, time_word(field));
            // Many ids lie in the range of epoch numbers.
            let is_likely = field.within_list().is_none() && (unit.is_none() || word.is_some());
            let rank = (
                rows.len() - field.count,
                word.unwrap_or(usize::MAX),
                field.names().len(),
            );
            is_likely.then(|| {
                (
                    rank,
                    TimeField {
                        field: field.spelling(),
                        unit,
                    },
                )
            })
        });
        Fields {
            time: times.min_by_key(|(rank, _)| *rank).map(|(_, time)| time),
            fields: sampled.iter().map(Field::of).collect(),
        }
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

/// `Some` if the field's example is a time, with its unit if it is a number.
fn time_unit(field: &SampleField) -> Option<Option<&'static str>> {
    let number = match field.example.as_ref()? {
        Value::String(text) => match read_number(text) {
            Some(number) => number.to_f64()?,
            None => {
                let text = crate::types::value::Value::String(text.as_str().into());
                let time = TimeReading::default().read(&text, PLAUSIBLE_MS.start);
                return time.ok().map(|_| None);
            }
        },
        other => other.as_f64()?,
    };
    let mut units = UNITS.iter();
    let unit = units.find(|(_, ms)| PLAUSIBLE_MS.contains(&((number * ms) as i64)))?;
    Some(Some(unit.0))
}

/// The position in [`TIME_WORDS`] of a word of the field's name.
fn time_word(field: &SampleField) -> Option<usize> {
    let mut name = String::new();
    for letter in field.names().last()?.chars() {
        name.extend(letter.is_uppercase().then_some('_'));
        name.extend(letter.to_lowercase());
    }
    let whole = field.names().last()?.to_lowercase();
    let has = |word: &&str| {
        name.split(|letter: char| !letter.is_alphanumeric())
            .any(|part| part == *word)
            || word.starts_with("time") && whole.contains(word)
    };
    TIME_WORDS.iter().position(has)
}
