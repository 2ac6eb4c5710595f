//! Completes the encoded row of a change event that has only some of the table's columns.

use std::collections::HashSet;

use streamgauge_common::value::Value;
use streamgauge_formats::decode::change::Object;
use streamgauge_formats::decode::rows::Unread;
use streamgauge_formats::decode::{Field, PathStep, RecordInput, Row};
use streamgauge_formats::source::BadValues;
use streamgauge_logical_plan::event_time::EventTime;

use super::Input;
use super::input::InputColumn;
use super::tuple::{load_column, put_column};

impl Input {
    /// True if the job reads all or part of the member `name` of a record's value.
    pub fn reads_member(&self, name: &str) -> bool {
        let mut columns = self.columns.iter();
        self.decoder.projection().reads_member(name)
            || columns.any(|(_, column)| matches!(column, InputColumn::WholeValue))
    }

    /// Returns `row` with the values of the members in `names` taken from `donor`.
    pub fn with_members(&self, row: &[u8], donor: &[u8], names: &HashSet<&str>) -> Vec<u8> {
        let is_named = |it: &PathStep| matches!(it, PathStep::Field(it) if names.contains(&**it));
        let mut out = Vec::with_capacity(row.len());
        for (at, (own, other)) in columns_of(row).zip(columns_of(donor)).enumerate() {
            match self.columns.get(at).map(|(_, column)| column) {
                Some(InputColumn::Field { path, .. }) if path.first().is_some_and(is_named) => {
                    out.extend_from_slice(other);
                }
                Some(InputColumn::WholeValue) => {
                    let mut object = Object::of(json_of(own));
                    object.take_from(Object::of(json_of(other)), |name| names.contains(name));
                    put_column(&Field::Object, &object.to_json(), &mut out);
                }
                _ => out.extend_from_slice(own),
            }
        }
        out
    }

    /// Encodes a patched document as a row, and returns it with its event time. `event` is the row
    /// of the patch record, and `old` is the previous row.
    pub fn row_of_document(
        &self,
        document: &str,
        [event, old]: [&[u8]; 2],
        record_time: i64,
    ) -> Result<(Vec<u8>, i64), Unread> {
        let (mut row, mut fresh) = (Row::new(), Vec::new());
        let record = RecordInput {
            value: Some(document.as_bytes()),
            timestamp: record_time,
            ..RecordInput::default()
        };
        row.bad_values_are_null = self.source.bad_values == BadValues::Null;
        self.decoder.decode(record, &mut row)?;
        let time = match &self.event_time {
            time @ EventTime::Field { .. } => time.read(&row, i64::MIN).unwrap_or(record_time),
            _ => record_time,
        };
        self.put_columns(&row, time, &mut fresh)?;
        let mut out = Vec::with_capacity(fresh.len());
        let both = columns_of(&fresh).zip(columns_of(event));
        for ((_, column), (fresh, of_record)) in self.columns.iter().zip(both) {
            out.extend_from_slice(match column {
                InputColumn::KeyField(_)
                | InputColumn::Own(_)
                | InputColumn::RawKey
                | InputColumn::Element => of_record,
                _ => fresh,
            });
        }
        // Copy the row's key from `old`, if one follows the columns there.
        out.extend(columns_of(old).skip(self.columns.len()).flatten());
        Ok((out, time))
    }
}

/// Adds `number` to the JSON key in a row's last column, to distinguish otherwise equal rows.
pub fn with_numbered_key(row: &[u8], number: usize) -> Vec<u8> {
    let mut last = columns_of(row).last().unwrap_or_default();
    let mut out = row[..row.len() - last.len()].to_vec();
    let key = Value::decode(&mut last).unwrap_or(Value::Null);
    let key = key.to_text();
    let mut key = Object::of(&key);
    key.0.push(("#".into(), number.to_string().into()));
    Value::String(key.to_json().into()).encode(&mut out);
    out
}

fn columns_of(mut row: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || row.split_off(..Value::encoded_length(row)?))
}

fn json_of(mut column: &[u8]) -> &str {
    load_column(&mut column, &mut Field::Object).unwrap_or_default()
}
