//! A row between two operators, ready for expressions. Its columns are encoded as in
//! `events/tuple.rs`, one after the other.

use std::borrow::Cow;

use streamgauge_common::value::{Value, long_number};
use streamgauge_formats::decode::{Field, Row};

use crate::events::tuple::{JsonObject, load_column};

/// The encoding of NULL.
const NULL: &[u8] = &[0];

/// See the top of this file. It is reused from row to row.
#[derive(Debug)]
pub struct Loaded<'a> {
    pub row: Row<'a>,
    /// The row that was loaded last.
    pub bytes: &'a [u8],
    /// With the legacy planner, a path that leads through a value of another kind gives NULL, and
    /// arrays and objects keep their spelling in keys.
    pub has_current_planner: bool,
    /// By slot: the encoding, and the JSON of an object or an array.
    columns: Vec<(&'a [u8], &'a str)>,
}

impl<'a> Loaded<'a> {
    /// All columns are NULL at first.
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

    /// Puts the columns of a row into these slots. The bytes are this job's own encoding; a damaged
    /// log is noticed by its checksum before it gets here.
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

    /// The first so many columns of a row that was loaded into the slots from 0 on.
    #[inline]
    pub fn first_columns(&self, count: usize) -> &'a [u8] {
        let length = self
            .columns
            .iter()
            .take(count)
            .map(|(bytes, _)| bytes.len());
        &self.bytes[..length.sum()]
    }

    /// A column as a value, also an object or an array.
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

    /// The JSON of a column that has no single value.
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
