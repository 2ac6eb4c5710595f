//! The records that a flow writes without a pattern or an aggregation.

use bytes::Bytes;

use super::failed_in;
use super::tuple::{Columns, JsonObject};
use crate::formats::decode::Field;
use crate::formats::encode::ColumnType;
use crate::query::expression::Expression;
use crate::types::bounds::check_row;
use crate::types::codec::{CodecError, Reader};
use crate::types::value::Value;

/// A record for the derived topic.
#[derive(Debug, Default)]
pub struct Written {
    pub key: Option<Vec<u8>>,
    pub value: Vec<u8>,
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    pub timestamp: i64,
}

impl Written {
    /// Reads the event of a stateless job; see `input.rs`.
    pub(crate) fn decode(payload: &[u8], timestamp: i64) -> Result<Written, CodecError> {
        let mut reader = Reader::new("record", payload);
        let key = reader.optional_bytes()?.map(<[u8]>::to_vec);
        let value = reader.bytes()?.to_vec();
        let mut headers = Vec::new();
        while !reader.is_empty() {
            let name = reader.owned_bytes()?;
            headers.push((name, reader.optional_bytes()?.map(Bytes::copy_from_slice)));
        }
        Ok(Written {
            key,
            value,
            headers,
            timestamp,
        })
    }
}

/// The compiled fields `select` and `key`.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    /// Empty if a stateless job passes values on as they are.
    pub(super) value: Vec<(String, Expression)>,
    /// Empty if results have the key of their first record.
    pub(super) key: Vec<(String, Expression)>,
    /// The slots with the keys of the joined records.
    pub(super) record_keys: Vec<usize>,
}

impl Selection {
    pub(super) fn columns(&self) -> Vec<(String, ColumnType)> {
        let columns = self.value.iter();
        columns
            .map(|(name, expression)| (name.clone(), ColumnType::of_expression(expression)))
            .collect()
    }

    /// The record of a joined tuple.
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
pub(super) fn object(
    members: &[(String, Expression)],
    columns: &Columns<'_>,
) -> Result<Option<Vec<u8>>, String> {
    if members.is_empty() {
        return Ok(None);
    }
    let mut object = JsonObject::new();
    for (name, expression) in members {
        let out = object.member(name);
        match expression.field_slot().and_then(|slot| columns.text(slot)) {
            Some(text) => out.push_str(text),
            None => expression
                .look(&columns.row, |value| value.write_json(out))
                .map_err(failed_in(name))?,
        }
        check_row(out.len())?;
    }
    Ok(Some(object.finish()))
}
