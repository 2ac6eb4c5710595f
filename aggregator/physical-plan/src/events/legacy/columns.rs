//! The columns of a flow's tuples, and the records that are made of them.

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::SourceRecord;
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::{Counter, Field, Row};
use streamgauge_logical_plan::expression::Expression;

use super::{Flow, Selection, Sink};
use crate::events::tuple::{JsonObject, Tuple, load_column};
use crate::events::{Written, source_id, write_object};

/// The columns of a tuple, ready for expressions.
#[derive(Debug)]
pub struct Columns<'a> {
    pub row: Row<'a>,
    /// The slots that hold no scalar value, each with its JSON text.
    texts: Vec<(usize, &'a str)>,
    /// The counter to which the row's bad values are added on drop.
    bad_values: &'a Counter,
}

impl Drop for Columns<'_> {
    fn drop(&mut self) {
        match self.row.bad_values.get() {
            0 => {}
            count => self.bad_values.add(count),
        }
    }
}

impl<'a> Columns<'a> {
    /// Creates a row in which all columns are NULL.
    pub fn new(flow: &'a Flow) -> Columns<'a> {
        let mut row = Row::new();
        row.fields
            .resize_with(flow.slots, || Field::Value(Value::Null));
        row.bad_values_are_null = flow.nulls_bad_values;
        Columns {
            row,
            texts: Vec::new(),
            bad_values: &flow.bad_values,
        }
    }

    /// Decodes one input's columns from `part` into `slots`. The flow itself encoded these bytes,
    /// and the log's checksum detects corruption before this point.
    pub fn load(&mut self, slots: impl Iterator<Item = usize>, mut part: &'a [u8]) {
        for slot in slots {
            let Some(json) = load_column(&mut part, &mut self.row.fields[slot]) else {
                return;
            };
            if !json.is_empty() {
                self.texts.push((slot, json));
            }
        }
    }

    /// The JSON of an object or array that the job writes whole.
    pub fn text(&self, slot: usize) -> Option<&'a str> {
        let found = self.texts.iter().find(|(known, _)| *known == slot);
        found.map(|(_, text)| *text)
    }
}

impl Flow {
    /// Returns the number of values that `bad_values: null` has made NULL in merge, and resets it.
    pub fn take_bad_values(&self) -> u64 {
        let of_matches = match &self.sink {
            Sink::Pattern(pattern) => pattern.bad_values.take(),
            Sink::Records(_) | Sink::Windows(_) => 0,
        };
        self.bad_values.take() + of_matches
    }

    /// Calls `visit` with a decoded record of `input` as a flow row, with other inputs NULL.
    pub fn visit_sample(&self, input: usize, record: &Row<'_>, visit: impl FnOnce(&Row<'_>)) {
        let (mut bytes, mut position) = (Vec::new(), Position::default());
        position.partition = source_id(input, 0);
        let input = self.inputs.get(input);
        if input.is_some_and(|input| input.put_columns(record, 0, &mut bytes).is_ok()) {
            let tuple = Tuple::new(position, bytes.into());
            let columns = self.columns_of(&tuple);
            visit(&columns.row);
            // Discard the count of bad values: the job has already counted them for this record.
            columns.row.bad_values.take();
        }
    }

    pub fn columns_of<'a>(&'a self, tuple: &'a Tuple) -> Columns<'a> {
        let mut columns = Columns::new(self);
        for (input, part) in self.inputs.iter().zip(&tuple.parts) {
            if let Some(part) = part {
                columns.load(input.slots(), part);
            }
        }
        let bounds = tuple
            .window
            .iter()
            .flat_map(|window| [window.start(), window.end()]);
        for (bound, slot) in bounds.zip(self.window_slots) {
            if let Some(slot) = slot {
                columns.row.fields[slot] =
                    Field::Value(Value::String(timestamp_text(bound).into()));
            }
        }
        columns
    }

    /// Converts a tuple to a dead letter. Merge does not have the source records, so the value is
    /// an object of the columns that the job uses.
    pub fn record_of(&self, tuple: &Tuple) -> SourceRecord {
        let columns = self.columns_of(tuple);
        let mut object = JsonObject::new();
        for (slot, name) in self.inputs.iter().flat_map(|input| input.field_names()) {
            if let Field::Value(value) = columns.row.field(slot) {
                value.write_json(object.member(&name));
            }
        }
        SourceRecord::at(tuple.position, object.finish())
    }
}

impl Selection {
    /// Builds the output record for a joined tuple.
    pub fn write(&self, columns: &Columns<'_>, timestamp: i64) -> Result<Written, String> {
        let record_key = |slot: &usize| match columns.row.field(*slot) {
            Field::Value(Value::String(key)) => Some(key.as_bytes().to_vec()),
            Field::Value(Value::Bytes(key)) => Some(key.to_vec()),
            _ => None,
        };
        let key = object(&self.key, columns)?;
        Ok(Written {
            key: key.or_else(|| self.record_keys.iter().find_map(record_key)),
            value: object(&self.value, columns)?.unwrap_or_default(),
            headers: Vec::new(),
            timestamp,
        })
    }
}

/// A JSON object of named expressions; `None` if there are none.
fn object(
    members: &[(String, Expression)],
    columns: &Columns<'_>,
) -> Result<Option<Vec<u8>>, String> {
    if members.is_empty() {
        return Ok(None);
    }
    let mut json = String::with_capacity(128);
    write_object(members, &columns.row, |slot| columns.text(slot), &mut json)?;
    Ok(Some(json.into_bytes()))
}
