//! The key columns of a job's upserts, and their normalised encoding for index lookups.

use streamgauge_common::codec::put_bytes;
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_common::value::{Value, read_number};
use streamgauge_formats::decode::{Field, PathStep, Projection, RecordInput, Row};
use streamgauge_logical_plan::expression::TimeForm;
use streamgauge_logical_plan::logical::Operator;

use super::Plan;

impl Plan {
    /// The names of the key columns, if the results are upserts whose keys have no window. Empty
    /// otherwise, or if the keys are copied from a source.
    pub fn key_columns(&self) -> Vec<String> {
        let has_groups = self.writes_table() || self.keeps_latest_only() && !self.writes_records();
        match () {
            () if self.is_series_view() => Vec::new(),
            () if has_groups => self.group_by.iter().map(|it| it.name.clone()).collect(),
            () if self.writes_rows() => self.key_of_records().unwrap_or_default(),
            () => Vec::new(),
        }
    }

    fn key_of_records(&self) -> Option<Vec<String>> {
        let logical = self.tree.as_ref()?.logical.as_ref()?;
        if !logical.key.is_empty() {
            return (!logical.has_raw_key).then(|| logical.key.clone());
        }
        let mut relation = &logical.root;
        let columns = loop {
            match &relation.operator {
                Operator::Project(_) | Operator::Filter(_) => relation = relation.inputs.first()?,
                Operator::Aggregate(it) if it.window.is_none() => break &it.group_by,
                Operator::Rank(it) => break &it.partition_by,
                _ => return None,
            }
        };
        Some(columns.iter().map(|it| it.name.clone()).collect())
    }
}

/// Reads the key columns in the JSON of a record's key or value.
#[derive(Debug)]
pub struct KeyReader {
    projection: Projection,
    slots: Vec<usize>,
    row: Row<'static>,
}

impl KeyReader {
    pub fn new(columns: &[String]) -> KeyReader {
        let mut projection = Projection::default();
        let paths = columns.iter().map(|name| [PathStep::Field(name.clone())]);
        KeyReader {
            slots: paths.map(|path| projection.slot(&path)).collect(),
            projection,
            row: Row::new(),
        }
    }

    /// Overwrites `key` with the columns, encoded by [`put_normalized`]. Returns false if `json` is
    /// unreadable. A missing or nested column is NULL, as in [`super::StoredResult::group`].
    pub fn read(&mut self, json: Option<&[u8]>, key: &mut Vec<u8>) -> bool {
        let mut row = std::mem::take(&mut self.row).reuse();
        let input = RecordInput {
            value: json,
            ..RecordInput::default()
        };
        let is_readable = self.projection.decode(input, &mut row).is_ok();
        key.clear();
        if is_readable {
            row.approximate_numbers();
            for slot in &self.slots {
                match row.field(*slot) {
                    Field::Value(value) => put_normalized(&value.to_text(), key),
                    _ => put_normalized(&Value::Null.to_text(), key),
                }
            }
        }
        self.row = row.reuse();
        is_readable
    }
}

/// Appends the normalised encoding of a value, given as its [`Value::to_text`]. Values that are
/// equal in SQL get the same bytes, such as `7` and `'07'`, or a time and its epoch number. So do a
/// few unequal values.
pub fn put_normalized(text: &str, out: &mut Vec<u8>) {
    let number = read_number(text).and_then(|number| match number {
        Value::Double(_) => read_number(&number.to_json()),
        exact => Some(exact),
    });
    let string = Value::String(text.into());
    let time = TimeForm::Utc.convert(number.as_ref().unwrap_or(&string));
    // Also try the digits as a date: 20260302 equals its string, which equals a date.
    let time = time.or_else(|| read_timestamp(&number.as_ref()?.to_text()).map(Value::Timestamp));
    let instant =
        (time.and_then(|it| it.exact_instant())).or_else(|| Some((string.open_end()?, 0)));
    match (instant, number) {
        (Some((milliseconds, nanos)), _) => {
            out.push(0);
            out.extend_from_slice(&milliseconds.to_le_bytes());
            out.extend_from_slice(&nanos.to_le_bytes());
        }
        (None, Some(number)) => {
            out.push(1);
            number.encode(out);
        }
        (None, None) => {
            out.push(2);
            put_bytes(out, text.as_bytes());
        }
    }
}
