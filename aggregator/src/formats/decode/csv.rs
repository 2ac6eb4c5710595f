//! Reads a value that is one line of CSV, with quotes as in RFC 4180.
//!
//! Texts borrow from the record, and a quote that never ends makes the record bad. The usual CSV
//! libraries copy each field and accept any input. Only the cells that a job reads must be UTF-8
//! and of their column's type.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock, PoisonError};

use super::binary::Slots;
use super::lines::{BYTE_ORDER_MARK, text_of};
use super::{DecodeError, Field, Projection, path_text};
use crate::formats::format::{Csv, CsvType};
use crate::types::value::{Value, write_json_string};

pub(crate) const CSV_HEADER_IN_ANOTHER_ORDER: &str =
    "CSV: the header line has the columns in another order";

#[derive(Clone, Debug)]
pub(super) struct Reader {
    delimiter: u8,
    columns: Vec<Column>,
}

#[derive(Clone, Debug)]
struct Column {
    name: String,
    kind: CsvType,
    /// The slots of the paths that spell the name; none if no expression reads the column.
    slots: Vec<usize>,
    /// Why a cell of this column is bad, once one was.
    reason: OnceLock<&'static str>,
}

/// A cell without the blanks and quotes around it.
#[derive(Clone, Copy)]
struct Cell<'a> {
    text: &'a [u8],
    is_quoted: bool,
}

impl Reader {
    pub fn new(csv: &Csv, projection: &Projection) -> Reader {
        let paths: Vec<String> = projection.paths.iter().map(|it| path_text(it)).collect();
        let columns = csv.columns.iter().map(|(name, kind)| Column {
            name: name.clone(),
            kind: *kind,
            slots: (0..paths.len()).filter(|at| paths[*at] == *name).collect(),
            reason: OnceLock::new(),
        });
        Reader {
            delimiter: csv.delimiter,
            columns: columns.collect(),
        }
    }

    /// Returns the number of bad cells, which are errors unless `bad_values_are_null`.
    pub fn read<'a>(
        &self,
        value: &'a [u8],
        bad_values_are_null: bool,
        mut slots: Slots<'a, '_>,
    ) -> Result<u64, DecodeError> {
        let line = self.data_line(value)?;
        let mut bad_values = 0;
        let read = self.cells(line, |column, cell| {
            for slot in &column.slots {
                match cell.field(column.kind) {
                    Some(field) => slots.set(*slot, field),
                    None if bad_values_are_null => bad_values += 1,
                    None => return Err(column.reason()),
                }
            }
            Ok(())
        });
        read.map_err(|reason| DecodeError::Unfit(self.deeper_cause(line).unwrap_or(reason)))?;
        match (bad_values > 0).then(|| self.deeper_cause(line)).flatten() {
            Some(cause) => Err(DecodeError::Unfit(cause)),
            None => Ok(bad_values),
        }
    }

    pub fn names(&self) -> Vec<&str> {
        self.columns.iter().map(|column| &*column.name).collect()
    }

    /// A cell that is not of its column's type is a text here.
    pub fn to_json(&self, value: &[u8]) -> Result<String, DecodeError> {
        let mut json = String::new();
        self.cells(self.data_line(value)?, |column, cell| {
            json.push(if json.is_empty() { '{' } else { ',' });
            write_json_string(&column.name, &mut json);
            json.push(':');
            let field = cell.field(column.kind);
            if field.and_then(|it| it.write_json(&mut json)).is_none() {
                write_json_string(&text_of(cell.text), &mut json);
            }
            Ok(())
        })
        .map_err(DecodeError::Unfit)?;
        Ok(json + "}")
    }

    /// The line without its byte order mark and line break, unless it has no data.
    #[inline]
    fn data_line<'a>(&self, value: &'a [u8]) -> Result<&'a [u8], DecodeError> {
        let line = value.strip_prefix(BYTE_ORDER_MARK).unwrap_or(value);
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        // With a single column, a blank line is an empty cell. `sep=;` is Excel's.
        let is_blank = self.columns.len() > 1
            && (self.trim_start(line).is_empty() || matches!(line, [b's', b'e', b'p', b'=', _]));
        // A single cell may well be a value that resembles the name.
        let is_name = |column: &Column, cell: Cell<'_>| match self.columns.len() {
            1 => (cell.text == column.name.as_bytes()).then_some(()),
            _ => cell.spells(&column.name).then_some(()),
        };
        let is_header = || {
            self.cells(line, |column, cell| is_name(column, cell).ok_or(""))
                .is_ok()
        };
        match is_blank || is_header() {
            true => Err(DecodeError::NoData),
            false => Ok(line),
        }
    }

    /// The mistake in the declaration that explains a bad line, if there is one.
    #[cold]
    fn deeper_cause(&self, line: &[u8]) -> Option<&'static str> {
        let is_name = |cell: Cell<'_>| self.columns.iter().any(|it| cell.spells(&it.name));
        if self
            .cells(line, |_, cell| is_name(cell).then_some(()).ok_or(""))
            .is_ok()
        {
            return Some(CSV_HEADER_IN_ANOTHER_ORDER);
        }
        let misfit = self.cells(line, |_, _| Ok(())).err()?;
        let fits = |delimiter: u8| {
            let other = Reader {
                delimiter,
                columns: self.columns.clone(),
            };
            other.cells(line, |_, _| Ok(())).is_ok()
        };
        let mut others = b",;\t|".iter().filter(|other| line.contains(other));
        Some(match others.any(|other| fits(*other)) {
            true => "CSV: the line has another delimiter than the declared one",
            false => misfit,
        })
    }

    #[inline]
    fn cells<'a>(
        &self,
        line: &'a [u8],
        mut take: impl FnMut(&Column, Cell<'a>) -> Result<(), &'static str>,
    ) -> Result<(), &'static str> {
        let mut rest = Some(line);
        for column in &self.columns {
            let text = rest.ok_or("CSV: the line has too few columns")?;
            let cell;
            (cell, rest) = self
                .split(text)
                .ok_or("CSV: a quote or a line break is out of place")?;
            take(column, cell)?;
        }
        match rest {
            None => Ok(()),
            Some(_) => Err("CSV: the line has too many columns"),
        }
    }

    /// Returns the first cell, and the cells after it if there are any.
    #[inline]
    fn split<'a>(&self, text: &'a [u8]) -> Option<(Cell<'a>, Option<&'a [u8]>)> {
        let trimmed = self.trim_start(text);
        // After blanks, a quote that does not enclose the cell is a part of its text.
        let is_after_blanks = trimmed.len() < text.len();
        self.split_cell(trimmed, true)
            .or_else(|| self.split_cell(trimmed, false).filter(|_| is_after_blanks))
    }

    #[inline]
    fn split_cell<'a>(
        &self,
        text: &'a [u8],
        may_be_quoted: bool,
    ) -> Option<(Cell<'a>, Option<&'a [u8]>)> {
        let mut rest = text;
        // A doubled quote looks like the end of one quoted text and the start of the next.
        while let Some(inside) = rest.strip_prefix(b"\"").filter(|_| may_be_quoted) {
            rest = inside.get(inside.iter().position(|byte| *byte == b'"')? + 1..)?;
        }
        let is_quoted = rest.len() < text.len();
        let (text, rest) = if is_quoted {
            let inside = text.get(1..text.len() - rest.len() - 1)?;
            (inside, self.trim_start(rest))
        } else {
            let is_end = |byte: &u8| *byte == self.delimiter || *byte == b'\n';
            let (cell, rest) = text.split_at(text.iter().position(is_end).unwrap_or(text.len()));
            (cell.trim_ascii_end(), rest)
        };
        let cell = Cell { text, is_quoted };
        match rest.split_first() {
            None => Some((cell, None)),
            Some((next, rest)) => (*next == self.delimiter).then_some((cell, Some(rest))),
        }
    }

    #[inline]
    fn trim_start<'a>(&self, mut text: &'a [u8]) -> &'a [u8] {
        while let [blank @ (b' ' | b'\t'), rest @ ..] = text
            && *blank != self.delimiter
        {
            text = rest;
        }
        text
    }
}

impl Column {
    #[cold]
    fn reason(&self) -> &'static str {
        const NAME_CHARS_MAX: usize = 100;
        self.reason.get_or_init(|| {
            let name: String = self.name.chars().take(NAME_CHARS_MAX).collect();
            let wanted = match self.kind {
                CsvType::Text => "text in UTF-8",
                CsvType::Number => "number",
                CsvType::Boolean => "boolean",
            };
            intern(format!("CSV: a cell of the column '{name}' is no {wanted}"))
                .unwrap_or("CSV: a cell is not of its column's type")
        })
    }
}

/// Keeps a reason for the life of the process, since records are counted by static reasons. `None`
/// once there are too many.
fn intern(reason: String) -> Option<&'static str> {
    const REASONS_MAX: usize = 4096;
    static REASONS: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut reasons = REASONS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = reasons.get(reason.as_str()) {
        return Some(known);
    }
    let reason: &str = (reasons.len() < REASONS_MAX).then(|| reason.leak())?;
    reasons.insert(reason);
    Some(reason)
}

impl<'a> Cell<'a> {
    /// `None` if the cell is not of this type.
    #[inline]
    fn field(self, kind: CsvType) -> Option<Field<'a>> {
        let text = std::str::from_utf8(self.text).ok()?;
        // Spreadsheets pad with no-break spaces too.
        let trimmed = text.trim();
        let text = if self.is_quoted { text } else { trimmed };
        Some(Field::Value(match (kind, trimmed) {
            (CsvType::Text, _) if self.is_quoted && text.contains('"') => {
                Value::String(text.replace("\"\"", "\"").into())
            }
            (CsvType::Text, _) if self.is_quoted || !text.is_empty() => {
                Value::String(Cow::Borrowed(text))
            }
            (CsvType::Text, _) | (_, "") => Value::Null,
            (CsvType::Number, number) => {
                return Field::number(number).or_else(|| with_minus_sign(number));
            }
            (CsvType::Boolean, word) => Value::Bool(boolean(word)?),
        }))
    }

    /// True for the name in any letter case, and with blanks or hyphens for its underscores.
    #[inline]
    fn spells(self, name: &str) -> bool {
        let fold = |byte: &u8| match byte {
            b' ' | b'-' => b'_',
            _ => byte.to_ascii_lowercase(),
        };
        let in_lower_case = || text_of(self.text).to_lowercase() == name.to_lowercase();
        self.text.len() == name.len()
            && (self
                .text
                .iter()
                .map(fold)
                .eq(name.as_bytes().iter().map(fold))
                || !name.is_ascii() && in_lower_case())
    }
}

/// A number that begins with Unicode's minus sign, as Nordic locales write it.
#[cold]
fn with_minus_sign(text: &str) -> Option<Field<'static>> {
    match Field::number(&format!("-{}", text.strip_prefix('−')?))? {
        Field::Value(number) => Some(Field::Value(number.into_owned())),
        _ => None,
    }
}

fn boolean(word: &str) -> Option<bool> {
    let is_any = |words: [&str; 5]| words.iter().any(|known| known.eq_ignore_ascii_case(word));
    match is_any(["true", "t", "yes", "y", "1"]) {
        true => Some(true),
        false => is_any(["false", "f", "no", "n", "0"]).then_some(false),
    }
}
