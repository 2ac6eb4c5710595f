//! Keys that are plain fields, and so can be read from an event without evaluating it: the keys of
//! joins, and the key by which combine shuffles their events.

use streamgauge_common::bounds::check_row;
use streamgauge_common::value::{Value, long_number, write_json_string};
use streamgauge_formats::decode::Field;

use super::tuple::load_column;
use super::{JoinKey, put_as_text, split_source};

/// A [`JoinKey`] of plain columns, each with its position in a row.
#[derive(Debug)]
pub struct KeyColumns(Vec<(usize, bool)>);

/// The columns of the results' key, if the operators combine only rows that have equal values in
/// them. Each has the text before its value, and its position in the events of each input.
#[derive(Debug)]
pub struct ShuffleKey(Vec<(String, Vec<usize>)>);

impl KeyColumns {
    /// `slots` has the slot of each column of a row.
    pub fn of(key: &JoinKey, slots: &[usize]) -> Option<KeyColumns> {
        let columns = key.0.iter().map(|(field, is_text)| {
            let slot = field.field_slot()?;
            Some((slots.iter().position(|known| *known == slot)?, *is_text))
        });
        columns.collect::<Option<_>>().map(KeyColumns)
    }

    /// A key that has the values of these columns as they are.
    #[inline]
    pub fn at(columns: Vec<usize>) -> KeyColumns {
        KeyColumns(columns.into_iter().map(|it| (it, false)).collect())
    }

    /// Like [`JoinKey::encode`]. `None` if a column is NULL or has no single value, or the key is
    /// too large.
    #[inline]
    pub fn encode(&self, row: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let start = out.len();
        for (column, is_text) in &self.0 {
            let part = from_column(row, *column)?;
            match Value::encoded_text(part) {
                Some(text) => out.extend_from_slice(text),
                None => match &field_at(part, 0)? {
                    Field::Value(Value::Null) => return None,
                    Field::Value(value) if *is_text => put_as_text(value, out),
                    Field::Value(value) => value.encode(out),
                    _ => return None,
                },
            }
            check_row(out.len() - start).ok()?;
        }
        Some(())
    }
}

#[inline(always)]
fn from_column(mut part: &[u8], column: usize) -> Option<&[u8]> {
    for _ in 0..column {
        part = part.get(Value::encoded_length(part)?..)?;
    }
    Some(part)
}

#[inline(always)]
pub(crate) fn field_at(row: &[u8], column: usize) -> Option<Field<'_>> {
    let mut field = Field::Value(Value::Null);
    load_column(&mut from_column(row, column)?, &mut field)?;
    Some(field)
}

impl ShuffleKey {
    /// Takes the columns by their names. `None` if there are none.
    pub fn new(mut members: Vec<(String, Vec<usize>)>) -> Option<ShuffleKey> {
        for (at, (name, _)) in members.iter_mut().enumerate() {
            let mut before = String::from(if at == 0 { '{' } else { ',' });
            write_json_string(name, &mut before);
            *name = before + ":";
        }
        (!members.is_empty()).then_some(ShuffleKey(members))
    }

    /// The key that all results of an event have, in its canonical spelling: a result may spell a
    /// double otherwise.
    pub fn of_event<'t>(
        &self,
        source: i32,
        event: &[u8],
        text: &'t mut String,
    ) -> Option<&'t [u8]> {
        text.clear();
        for (before, columns) in &self.0 {
            text.push_str(before);
            let value = match field_at(event, *columns.get(split_source(source).0)?) {
                Some(Field::Value(value)) => Some(value),
                Some(Field::NumberOutOfRange(digits)) => long_number(digits),
                // The join finds such a key unreadable, or takes it for NULL.
                _ => None,
            };
            match value.unwrap_or(Value::Null) {
                // A double must be spelled like the decimal that it equals.
                double @ Value::Double(_) => {
                    let mut canonical = Vec::new();
                    double.encode(&mut canonical);
                    Value::decode(&mut &canonical[..]).ok()?.write_json(text);
                }
                value => value.write_json(text),
            }
        }
        text.push('}');
        Some(text.as_bytes())
    }
}

mod signature {
    use crate::canonical::canonical;

    canonical! { struct super::ShuffleKey { 0 } }
}
