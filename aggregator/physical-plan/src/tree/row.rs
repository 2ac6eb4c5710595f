//! A row between two operators, ready for expressions. Its columns are encoded as in
//! `events/tuple.rs`, one after the other.

use std::borrow::Cow;

use streamgauge_common::value::{Value, long_number};
use streamgauge_formats::decode::{Field, Row};

use crate::events::tuple::{JsonObject, load_column};

/// The encoding of NULL.
const NULL: &[u8] = &[0];

/// A row decoded into an operator's slots. It is reused from row to row.
#[derive(Debug)]
pub struct Loaded<'a> {
    pub row: Row<'a>,
    /// The encoded bytes of the row that was loaded last.
    pub bytes: &'a [u8],
    /// False with the legacy planner, where a path through a value of another kind gives NULL, and
    /// arrays and objects in keys are not canonicalised.
    pub has_current_planner: bool,
    /// For each slot: the encoded column, and its JSON text if it is an object or an array.
    columns: Vec<(&'a [u8], &'a str)>,
}

impl<'a> Loaded<'a> {
    /// Creates a row with `slots` columns, all NULL.
    pub fn new(slots: usize, nulls_bad_values: bool) -> Loaded<'a> {
        let mut row = Row::new();
        row.fields.resize_with(slots, || Field::Value(Value::Null));
        row.bad_values_are_null = nulls_bad_values;
        Loaded {
            row,
            bytes: &[],
            has_current_planner: false,
            columns: vec![(NULL, ""); slots],
        }
    }

    /// Decodes the columns of a row into `slots`. The bytes are trusted: they are this job's own
    /// encoding, and log checksums detect corruption earlier.
    pub fn load(&mut self, slots: &[usize], bytes: &'a [u8]) {
        self.bytes = bytes;
        let mut rest = bytes;
        for slot in slots {
            let from = rest;
            let Some(json) = load_column(&mut rest, &mut self.row.fields[*slot]) else {
                return;
            };
            self.columns[*slot] = (&from[..from.len() - rest.len()], json);
        }
    }

    /// Like [`Loaded::load`], but only for [`Loaded::encoded`]: the values are not decoded.
    #[inline]
    pub fn split(&mut self, slots: &[usize], bytes: &'a [u8]) {
        self.bytes = bytes;
        let mut rest = bytes;
        for slot in slots {
            let length = Value::encoded_length(rest);
            let Some(column) = length.and_then(|length| rest.split_off(..length)) else {
                return;
            };
            self.columns[*slot].0 = column;
        }
    }

    #[inline]
    pub fn encoded(&self, slot: usize) -> &'a [u8] {
        self.columns[slot].0
    }

    /// The bytes of the first `count` columns. The row must be loaded into consecutive slots
    /// from 0.
    #[inline]
    pub fn first_columns(&self, count: usize) -> &'a [u8] {
        let length = self
            .columns
            .iter()
            .take(count)
            .map(|(bytes, _)| bytes.len());
        &self.bytes[..length.sum()]
    }

    /// The value of a column, including objects and arrays.
    #[inline]
    pub fn value(&self, slot: usize) -> Value<'_> {
        match (self.row.field(slot), self.columns[slot].1) {
            (Field::Value(value), _) => value.reborrow(),
            (Field::NumberOutOfRange(text), _) => {
                long_number(text).unwrap_or(Value::String(text.trim_matches('"').into()))
            }
            (_, "") => Value::Null,
            (_, json) => Value::of_nested(Cow::Borrowed(json)),
        }
    }

    /// The JSON text of a column that is not a plain value, such as an object or an array.
    #[inline]
    pub fn text(&self, slot: usize) -> Option<&'a str> {
        Some(self.columns[slot].1).filter(|json| !json.is_empty())
    }

    /// The latest of the times in these columns, in milliseconds.
    pub fn latest_time(&self, slots: &[usize]) -> Option<i64> {
        let times = slots.iter().filter_map(|slot| match self.value(*slot) {
            Value::Int(time) | Value::Timestamp(time) => Some(time),
            _ => None,
        });
        times.max()
    }

    /// The named columns as a JSON object, for a dead letter.
    pub fn to_json(&self, names: &[String], slots: &[usize]) -> Vec<u8> {
        let mut object = JsonObject::new();
        for slot in slots.iter().filter(|slot| !names[**slot].is_empty()) {
            self.value(*slot).write_json(object.member(&names[*slot]));
        }
        object.finish()
    }
}
