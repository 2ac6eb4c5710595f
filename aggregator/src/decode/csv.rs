//! Reads a value that is one line of CSV, with quotes as in RFC 4180.
//!
//! Texts borrow from the record, and a quote that never ends makes the record bad. The usual CSV
//! libraries copy each field and accept any input.

use std::borrow::Cow;

use super::binary::Slots;
use super::{DecodeError, Field, Node, ROOT};
use crate::declaration::{Csv, CsvType};
use crate::value::{Value, write_json_string};

#[derive(Clone, Debug)]
pub(super) struct Reader {
    delimiter: u8,
    columns: Vec<Column>,
}

#[derive(Clone, Debug)]
struct Column {
    name: String,
    kind: CsvType,
    /// `None` if no expression reads the column.
    node: Option<usize>,
}

impl Reader {
    pub fn new(csv: &Csv, nodes: &[Node]) -> Reader {
        let columns = csv.columns.iter();
        let columns = columns.map(|(name, kind)| Column {
            name: name.clone(),
            kind: *kind,
            node: nodes[ROOT].member(name),
        });
        Reader {
            delimiter: csv.delimiter,
            columns: columns.collect(),
        }
    }

    pub fn read<'a>(&self, line: &'a str, mut slots: Slots<'a, '_>) -> Result<(), DecodeError> {
        self.cells(line, |column, cell| {
            if let Some(node) = column.node {
                slots.store(node, field(cell, column.kind)?);
            }
            Ok(())
        })
    }

    pub fn names(&self) -> Vec<&str> {
        self.columns.iter().map(|column| &*column.name).collect()
    }

    pub fn to_json(&self, line: &str) -> Result<String, DecodeError> {
        let mut json = String::new();
        self.cells(line, |column, cell| {
            json.push(if json.is_empty() { '{' } else { ',' });
            write_json_string(&column.name, &mut json);
            json.push(':');
            let written = field(cell, column.kind)?.write_json(&mut json);
            written.ok_or(DecodeError::Unfit("CSV: a number has more than 38 digits"))
        })?;
        Ok(json + "}")
    }

    fn cells<'a>(
        &self,
        line: &'a str,
        mut take: impl FnMut(&Column, &'a str) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        let line = line.strip_suffix('\n').unwrap_or(line);
        let mut rest = Some(line.strip_suffix('\r').unwrap_or(line));
        for column in &self.columns {
            let text = rest.ok_or(DecodeError::Unfit("CSV: the line has too few columns"))?;
            let cell;
            (cell, rest) = self.split(text).ok_or(DecodeError::Unfit(
                "CSV: a quote or a line break is out of place",
            ))?;
            take(column, cell)?;
        }
        match rest {
            None => Ok(()),
            Some(_) => Err(DecodeError::Unfit("CSV: the line has too many columns")),
        }
    }

    /// Returns the first cell with its quotes, and the cells after it if there are any.
    fn split<'a>(&self, text: &'a str) -> Option<(&'a str, Option<&'a str>)> {
        let mut rest = text;
        // A doubled quote looks like the end of one quoted text and the start of the next.
        while let Some(inside) = rest.strip_prefix('"') {
            rest = inside.split_once('"')?.1;
        }
        if rest.len() == text.len() {
            let end = text
                .bytes()
                .position(|byte| byte == self.delimiter || byte == b'\n');
            rest = text.get(end.unwrap_or(text.len())..)?;
        }
        let cell = text.get(..text.len() - rest.len())?;
        match rest.bytes().next() {
            None => Some((cell, None)),
            Some(next) => (next == self.delimiter).then(|| (cell, rest.get(1..))),
        }
    }
}

fn field(cell: &str, kind: CsvType) -> Result<Field<'_>, DecodeError> {
    let quoted = cell
        .strip_prefix('"')
        .and_then(|cell| cell.strip_suffix('"'));
    let text = quoted.unwrap_or(cell);
    Ok(Field::Value(match (kind, text.trim_ascii()) {
        (CsvType::Text, _) if quoted.is_some() && text.contains('"') => {
            Value::String(text.replace("\"\"", "\"").into())
        }
        (CsvType::Text, _) if !cell.is_empty() => Value::String(Cow::Borrowed(text)),
        (CsvType::Text, _) | (_, "") => Value::Null,
        (CsvType::Number, number) => {
            return Field::number(number).ok_or(DecodeError::Unfit(
                "CSV: a column of numbers has something else",
            ));
        }
        (CsvType::Boolean, word) if word.eq_ignore_ascii_case("true") => Value::Bool(true),
        (CsvType::Boolean, word) if word.eq_ignore_ascii_case("false") => Value::Bool(false),
        (CsvType::Boolean, _) => {
            return Err(DecodeError::Unfit(
                "CSV: a column of booleans has something else",
            ));
        }
    }))
}
