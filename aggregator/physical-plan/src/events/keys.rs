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

/// The columns of the result key, for operators that combine only rows with equal values in them.
/// Each entry has the column's JSON prefix, and its position in each input's events.
#[derive(Debug)]
pub struct ShuffleKey(Vec<(String, Vec<usize>)>);

impl KeyColumns {
    /// Returns `None` unless all parts of `key` are plain columns. `slots` has each column's slot.
    pub fn of(key: &JoinKey, slots: &[usize]) -> Option<KeyColumns> {
        let columns = key.0.iter().map(|(field, is_text)| {
            let slot = field.field_slot()?;
            Some((slots.iter().position(|known| *known == slot)?, *is_text))
        });
        columns.collect::<Option<_>>().map(KeyColumns)
    }

    /// Creates a key from these column positions, without conversion to text.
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
    /// Creates a key from column names and their positions in each input; `None` if empty.
    pub fn new(mut members: Vec<(String, Vec<usize>)>) -> Option<ShuffleKey> {
        for (at, (name, _)) in members.iter_mut().enumerate() {
            let mut before = String::from(if at == 0 { '{' } else { ',' });
            write_json_string(name, &mut before);
            *name = before + ":";
        }
        (!members.is_empty()).then_some(ShuffleKey(members))
    }

    /// Returns the key shared by all results of an event, in canonical form. A result may format a
    /// double differently.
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
                // Use NULL: the join rejects such a key as unreadable, or treats it as NULL.
                _ => None,
            };
            match value.unwrap_or(Value::Null) {
                // Format a double like the decimal that it equals, so that both give the same key.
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
