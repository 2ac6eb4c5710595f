//! Reads a value that is one row of CSV. Only the cells that a job reads must be UTF-8 and of their
//! column's type.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock, PoisonError};

use streamgauge_common::fault::Fault;
use streamgauge_common::value::{Value, write_json_string};
use streamgauge_ingest::csv::{Cell, split_whole, trim_start};

use super::binary::Slots;
use super::lines::{BYTE_ORDER_MARK, text_of};
use super::{DecodeError, Field, Projection, path_text};
use crate::format::{Csv, CsvType};

pub const CSV_HEADER_IN_ANOTHER_ORDER: &str = Fault::CsvHeaderOrder.text();
const OUT_OF_PLACE: &str = "CSV: a quote or a line break is out of place";

/// The first words of the comments in Zeek's logs.
const ZEEK_DIRECTIVES: [&[u8]; 9] = [
    b"#separator",
    b"#set_separator",
    b"#empty_field",
    b"#unset_field",
    b"#path",
    b"#open",
    b"#fields",
    b"#types",
    b"#close",
];

#[derive(Clone, Debug)]
pub struct Reader {
    delimiter: u8,
    columns: Vec<Column>,
    /// True if a line may have extra cells after the declared columns, which are ignored.
    skips_rest: bool,
    skips_any: bool,
}

#[derive(Clone, Debug)]
pub struct Column {
    pub name: String,
    pub kind: CsvType,
    is_skipped: bool,
    /// The slots whose path equals the column's name; empty if no expression reads the column.
    pub slots: Vec<usize>,
    /// The error message for a bad cell in this column, built on first use.
    reason: OnceLock<&'static str>,
}

impl Reader {
    pub fn new(csv: &Csv, projection: &Projection) -> Reader {
        Reader {
            delimiter: csv.delimiter,
            columns: Column::all(csv.columns.iter().map(Option::as_ref), projection),
            skips_rest: csv.skips_rest,
            skips_any: csv.skips_any(),
        }
    }

    /// Decodes a line into `slots`. Returns the number of bad cells, and the reason for one. A bad
    /// cell is an error unless `bad_values_are_null` is set or only aggregates read it.
    pub fn read<'a>(
        &self,
        value: &'a [u8],
        bad_values_are_null: bool,
        mut slots: Slots<'a, '_>,
        padded_slots: &mut Vec<usize>,
    ) -> Result<(u64, &'static str), DecodeError> {
        let line = self.data_line(value)?;
        let (mut bad_values, mut why) = (0, "");
        padded_slots.clear();
        let read = self.cells(line, |column, cell| {
            for slot in &column.slots {
                if column.kind == CsvType::Number && matches!(cell.text, [b'0', b'0'..=b'9', _, ..])
                {
                    padded_slots.push(*slot);
                }
                match field(cell, column.kind) {
                    Some(field) => slots.set(*slot, field),
                    None if bad_values_are_null || slots.is_only_aggregated(*slot) => {
                        (bad_values, why) = (bad_values + 1, column.reason(Fault::CsvCell.text()));
                    }
                    None => return Err(column.reason(Fault::CsvCell.text())),
                }
            }
            Ok(())
        });
        // Skip a bad line that begins with `# `: it is a comment, even with as many cells as a row.
        if (read.is_err() || bad_values > 0) && line.starts_with(b"# ") && !line.contains(&b'\n') {
            return Err(DecodeError::NoData);
        }
        read.map_err(|reason| DecodeError::Unfit(self.deeper_cause(line).unwrap_or(reason)))?;
        match (bad_values > 0).then(|| self.deeper_cause(line)).flatten() {
            Some(cause) => Err(DecodeError::Unfit(cause)),
            None => Ok((bad_values, why)),
        }
    }

    pub fn names(&self) -> Vec<&str> {
        self.named().map(|column| &*column.name).collect()
    }

    fn named(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| !column.is_skipped)
    }

    /// Converts a line to a JSON object. A cell that does not match its column's type is a string.
    pub fn to_json(&self, value: &[u8]) -> Result<String, DecodeError> {
        let mut json = String::new();
        self.cells(self.data_line(value)?, |column, cell| {
            if column.is_skipped {
                return Ok(());
            }
            json.push(if json.is_empty() { '{' } else { ',' });
            write_json_string(&column.name, &mut json);
            json.push(':');
            if field(cell, column.kind)
                .and_then(|it| it.write_decoded(true, &mut json))
                .is_none()
            {
                write_json_string(&text_of(cell.text), &mut json);
            }
            Ok(())
        })
        .map_err(DecodeError::Unfit)?;
        Ok(json + "}")
    }

    /// Strips the byte order mark and line break. Fails for a blank line, a header or a comment.
    #[inline]
    fn data_line<'a>(&self, value: &'a [u8]) -> Result<&'a [u8], DecodeError> {
        let line = value.strip_prefix(BYTE_ORDER_MARK).unwrap_or(value);
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        // Skip Excel's `sep=;`, and blank lines unless they are the empty cell of a single column.
        let is_blank = (self.columns.len() > 1 || self.skips_rest)
            && (trim_start(line, self.delimiter).is_empty()
                || matches!(line, [b's', b'e', b'p', b'=', _]));
        match is_blank || self.is_header(line) || line.starts_with(b"#") && self.is_comment(line)? {
            true => Err(DecodeError::NoData),
            // Look for a shifted header here: a wrong number of skipped columns may cause no other
            // error.
            false
                if self.skips_any
                    && self.has_only_words(line)
                    && self.is_reordered(self.texts(line)) =>
            {
                Err(DecodeError::Unfit(CSV_HEADER_IN_ANOTHER_ORDER))
            }
            false => Ok(line),
        }
    }

    #[inline]
    fn is_header(&self, line: &[u8]) -> bool {
        // With a single column, require an exact match, since a value may resemble the name.
        let is_name = |column: &Column, cell: Cell<'_>| match self.columns.len() {
            1 if !self.skips_rest => cell.text == column.name.as_bytes(),
            _ => column.is_skipped || spells(cell, &column.name) || repeats(cell, &column.name),
        };
        let has_names = self.cells(line, |column, cell| {
            is_name(column, cell).then_some(()).ok_or("")
        });
        // With only one named column, the skipped cells must look like names too.
        has_names.is_ok()
            && (!self.skips_any || self.named().count() > 1 || self.has_only_words(line))
    }

    /// True if the cells could be names: only the first may be empty, and none is a number.
    fn has_only_words(&self, line: &[u8]) -> bool {
        let is_word = |(at, text): (usize, &[u8])| match text {
            [] => at == 0,
            [first, ..] => !first.is_ascii_digit() && *first != b'-',
        };
        self.texts(line).enumerate().all(is_word)
    }

    /// True if a line that begins with `#` is a comment. Rows may begin with `#` too, as a colour
    /// or a ticket does. So a comment must have the wrong number of cells or, where that is
    /// inconclusive, begin with a directive. Fails for a header such as `#Fields: date time` that
    /// contradicts the declaration.
    #[cold]
    fn is_comment(&self, line: &[u8]) -> Result<bool, DecodeError> {
        let words = line.split(u8::is_ascii_whitespace);
        let mut words = words.filter(|word| !word.is_empty());
        let first = words.next().unwrap_or_default();
        let is_directive =
            first == b"#" || first.ends_with(b":") || ZEEK_DIRECTIVES.contains(&first);
        let is_comment = !line.contains(&b'\n')
            && !matches!(first, [_, b'0'..=b'9', ..])
            && (is_directive && (self.skips_rest || self.delimiter == b' ')
                || self.cells(line, |_, _| Ok(())).is_err());
        match is_comment
            && matches!(first, b"#Fields:" | b"#fields")
            && (self.has_moved(words.clone()) || self.is_reordered(words))
        {
            true => Err(DecodeError::Unfit(CSV_HEADER_IN_ANOTHER_ORDER)),
            false => Ok(is_comment),
        }
    }

    /// True if one of `names` belongs to a column that is declared at a different position.
    fn has_moved<'a>(&self, names: impl Iterator<Item = &'a [u8]>) -> bool {
        let cells = names.map(|text| Cell {
            text,
            is_quoted: false,
        });
        cells.zip(&self.columns).any(|(cell, own)| {
            !spells(cell, &own.name)
                && !repeats(cell, &own.name)
                && self.named().any(|it| spells(cell, &it.name))
        })
    }

    /// True if `names` includes every named column, but not all at their declared positions.
    fn is_reordered<'a>(&self, names: impl Iterator<Item = &'a [u8]> + Clone) -> bool {
        let is_quoted = false;
        let is_name = |text, column: &Column| spells(Cell { text, is_quoted }, &column.name);
        let mut in_order = names.clone().zip(&self.columns);
        in_order.any(|(text, column)| !column.is_skipped && !is_name(text, column))
            && (self.named()).all(|column| names.clone().any(|text| is_name(text, column)))
    }

    /// The error in the declaration that explains a bad line, if there is one.
    #[cold]
    fn deeper_cause(&self, line: &[u8]) -> Option<&'static str> {
        if self.cells(line, |_, _| Ok(())).is_ok() && self.is_reordered(self.texts(line)) {
            return Some(CSV_HEADER_IN_ANOTHER_ORDER);
        }
        let misfit = self.cells(line, |_, _| Ok(())).err()?;
        let fits = |delimiter: u8| {
            let other = Reader {
                delimiter,
                ..self.clone()
            };
            other.cells(line, |_, _| Ok(())).is_ok()
        };
        let mut others = b",;\t|".iter().filter(|other| line.contains(other));
        Some(match others.any(|other| fits(*other)) {
            true => Fault::CsvDelimiter.text(),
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
            let text = rest.ok_or(Fault::CsvTooFew.text())?;
            let cell;
            (cell, rest) = self.split(text).ok_or(OUT_OF_PLACE)?;
            take(column, cell)?;
        }
        match rest {
            None => Ok(()),
            Some(rest) if self.skips_rest => self.check_rest(rest).ok_or(OUT_OF_PLACE),
            Some(_) => Err(Fault::CsvTooMany.text()),
        }
    }

    /// The raw text of every cell in the line, regardless of the declared columns.
    fn texts<'a>(&self, line: &'a [u8]) -> impl Iterator<Item = &'a [u8]> + Clone {
        let cells = std::iter::successors(self.split(line), |(_, rest)| self.split((*rest)?));
        cells.map(|(cell, _)| cell.text)
    }

    /// Returns `None` if the skipped trailing cells contain the start of another row.
    fn check_rest(&self, cells: &[u8]) -> Option<()> {
        let mut rest = cells.contains(&b'\n').then_some(cells);
        while let Some(text) = rest {
            rest = self.split(text)?.1;
        }
        Some(())
    }

    /// Returns the first cell, and the cells after it if there are any.
    #[inline]
    fn split<'a>(&self, text: &'a [u8]) -> Option<(Cell<'a>, Option<&'a [u8]>)> {
        split_whole(text, self.delimiter).ok()
    }
}

impl Column {
    /// Builds the columns from their declarations, where `None` is a skipped column.
    pub fn all<'c>(
        declared: impl Iterator<Item = Option<&'c (String, CsvType)>>,
        projection: &Projection,
    ) -> Vec<Column> {
        let paths: Vec<String> = projection.paths.iter().map(|it| path_text(it)).collect();
        let columns = declared.map(|column| {
            let (name, kind) = column.cloned().unwrap_or((String::new(), CsvType::Text));
            let is_read = |at: &usize| column.is_some() && paths[*at] == name;
            Column {
                slots: (0..paths.len()).filter(is_read).collect(),
                name,
                kind,
                is_skipped: column.is_none(),
                reason: OnceLock::new(),
            }
        });
        columns.collect()
    }

    /// The error message for a bad value: `subject`, the column's name and its expected type.
    #[cold]
    pub fn reason(&self, subject: &str) -> &'static str {
        const NAME_CHARS_MAX: usize = 100;
        self.reason.get_or_init(|| {
            let name: String = self.name.chars().take(NAME_CHARS_MAX).collect();
            let wanted = match self.kind {
                CsvType::Text => "text in UTF-8",
                CsvType::Number => "number",
                CsvType::Boolean => "boolean",
            };
            intern(format!("{subject} '{name}' is no {wanted}"))
                .unwrap_or("CSV: a cell is not of its column's type")
        })
    }
}

/// Leaks a reason to make it `'static`, since bad records are counted by static reasons. Reuses
/// equal ones, and returns `None` once there are too many.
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

/// Parses a cell as the type `kind`; `None` if it is not of that type.
#[inline]
fn field(cell: Cell<'_>, kind: CsvType) -> Option<Field<'_>> {
    let text = std::str::from_utf8(cell.text).ok()?;
    // Spreadsheets pad with no-break spaces too.
    let trimmed = text.trim();
    let text = if cell.is_quoted { text } else { trimmed };
    Some(Field::Value(match kind {
        CsvType::Text if cell.is_quoted && text.contains('"') => {
            Value::String(text.replace("\"\"", "\"").into())
        }
        CsvType::Text if cell.is_quoted || !text.is_empty() => Value::String(Cow::Borrowed(text)),
        CsvType::Text => Value::Null,
        _ => return number_or_boolean(trimmed, kind),
    }))
}

/// True for the cell `a` and the name `a_2`. Column detection numbers repeated and empty names.
#[inline]
fn repeats(cell: Cell<'_>, name: &str) -> bool {
    let base = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    base.len() < name.len() && base.strip_suffix('_').is_some_and(|it| spells(cell, it))
}

/// True if the cell has the letters and digits of the name, in any case.
#[inline]
fn spells(cell: Cell<'_>, name: &str) -> bool {
    fn letters(text: &[u8]) -> impl Iterator<Item = u8> {
        let is_letter = |byte: &&u8| byte.is_ascii_alphanumeric() || !byte.is_ascii();
        text.iter().filter(is_letter).map(u8::to_ascii_lowercase)
    }
    let has_letter = || letters(cell.text).any(|byte| !byte.is_ascii_digit());
    let in_lower_case = || String::from_utf8_lossy(cell.text).to_lowercase() == name.to_lowercase();
    let is_as_long = cell.text.len() == name.len();
    letters(cell.text).eq(letters(name.as_bytes())) && (is_as_long || has_letter())
        || !name.is_ascii() && (is_as_long || name.contains('\u{fffd}')) && in_lower_case()
}

/// Parses `text` as `kind`; `None` if that fails. Empty text and `-`, as in logs, are NULL.
#[inline]
pub(super) fn number_or_boolean(text: &str, kind: CsvType) -> Option<Field<'_>> {
    match (text, kind) {
        ("" | "-", _) => Some(Field::Value(Value::Null)),
        (_, CsvType::Boolean) => Some(Field::Value(Value::Bool(boolean(text)?))),
        _ => Field::number(text)
            .or_else(|| with_minus_sign(text))
            .or_else(|| non_finite(text)),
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

#[cold]
fn non_finite(text: &str) -> Option<Field<'static>> {
    let number = text.parse::<f64>().ok().filter(|it| !it.is_finite())?;
    Some(Field::Value(Value::Double(number)))
}

fn boolean(word: &str) -> Option<bool> {
    let is_any = |words: [&str; 5]| words.iter().any(|known| known.eq_ignore_ascii_case(word));
    match is_any(["true", "t", "yes", "y", "1"]) {
        true => Some(true),
        false => is_any(["false", "f", "no", "n", "0"]).then_some(false),
    }
}
