//! The records that a job writes without a pattern or an aggregation.

use bytes::Bytes;
use streamgauge_common::bounds::check_row;
use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_common::value::write_json_string;
use streamgauge_formats::decode::Row;
use streamgauge_formats::decode::naming::{FlowColumn, Metadata, Origin};
use streamgauge_formats::encode::ColumnType;
use streamgauge_logical_plan::expression::{Expression, NamedScalar, Node};

use super::{FlowCompiler, failed_in};
use crate::plan::formats::column_type_of;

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
    pub fn decode(payload: &[u8], timestamp: i64) -> Result<Written, CodecError> {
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

/// The compiled `select` and `key` fields of a declaration.
#[derive(Debug, Default)]
pub struct Selection {
    /// The members of the result value. Empty if a stateless job passes values on unchanged.
    pub value: Vec<(String, Expression)>,
    /// The members of the result key. Empty if results use the key of their first record.
    pub key: Vec<(String, Expression)>,
    /// The slots with the keys of the joined records.
    pub record_keys: Vec<usize>,
}

impl Selection {
    /// Compiles the selection. Without `select`, each joined record becomes a member named after
    /// its input. The results of a window join begin with the window's bounds.
    pub fn compile(
        select: &[NamedScalar],
        key: &[NamedScalar],
        compiler: &mut FlowCompiler<'_>,
    ) -> Selection {
        let mut selection = Selection::default();
        let naming = &mut compiler.projection.naming;
        let bounds = ["window_start", "window_end"].into_iter();
        for (name, column) in bounds.zip(naming.window_bounds()) {
            if naming.has_window && select.iter().all(|column| column.name != name) {
                selection.value.push(member(name, naming.slot(column)));
            }
        }
        let inputs = naming.inputs.clone();
        for (number, input) in inputs.iter().enumerate().filter(|_| inputs.len() > 1) {
            if select.is_empty() {
                let slot = naming.slot(FlowColumn::Of(number, Origin::Path(Vec::new())));
                selection.value.push(member(&input.name, slot));
            }
            if key.is_empty() && !input.is_table {
                let slot = naming.slot(FlowColumn::Of(number, Origin::Own(Metadata::Key)));
                selection.record_keys.push(slot);
            }
        }
        selection
            .value
            .extend(compiler.record_columns(select, "select"));
        selection.key = compiler.record_columns(key, "key");
        selection
    }

    /// True if the column in this slot is written as it is.
    pub fn writes(&self, slot: usize) -> bool {
        let mut members = self.value.iter().chain(&self.key);
        members.any(|(_, member)| member.field_slot() == Some(slot))
    }

    pub fn columns(&self) -> Vec<(String, ColumnType)> {
        let columns = self.value.iter();
        columns
            .map(|(name, expression)| (name.clone(), column_type_of(expression)))
            .collect()
    }
}

/// Creates an implicit result member that copies `slot`.
fn member(name: &str, slot: usize) -> (String, Expression) {
    (
        name.to_owned(),
        Expression::of_node(Node::Field {
            slot,
            name: name.into(),
            declared: Default::default(),
        }),
    )
}

/// Appends a JSON object of named expressions. `text_of` returns the JSON of a non-scalar slot.
pub fn write_object<'t>(
    members: &[(String, Expression)],
    row: &Row<'_>,
    text_of: impl Fn(usize) -> Option<&'t str>,
    out: &mut String,
) -> Result<(), String> {
    out.push('{');
    for (at, (name, expression)) in members.iter().enumerate() {
        out.push_str(if at > 0 { "," } else { "" });
        write_json_string(name, out);
        out.push(':');
        match expression.field_slot().and_then(&text_of) {
            Some(text) => out.push_str(text),
            None => expression
                .look(row, |value| value.write_json(out))
                .map_err(failed_in(name))?,
        }
        check_row(out.len())?;
    }
    out.push('}');
    Ok(())
}
