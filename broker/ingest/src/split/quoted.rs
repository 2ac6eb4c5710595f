//! Joins the lines of a CSV row, or of a line protocol point, whose quotes hold a line break.
//!
//! ```text
//! 7,"first line            log,host=a text="first line
//! second line",4           second line",n=1i
//! ```
//!
//! The format is not declared, so lines are joined only if the result is strictly valid and has the
//! same dialect and delimiter count as the input's first or previous record, if any. A dialect in
//! which those two records agree takes precedence, since cells may contain the delimiters of other
//! dialects.

use std::cell::OnceCell;

use super::{Emit, Held};
use crate::csv::{self, Malformed};

/// A quote that is still open after this many lines or bytes is treated as a stray quote.
pub(super) const LINES_MAX: u64 = 10_000;
const BYTES_MAX: usize = 1 << 20;

const DIALECTS: [Dialect; 5] = [
    Dialect::Csv(b','),
    Dialect::Csv(b';'),
    Dialect::Csv(b'\t'),
    Dialect::Csv(b'|'),
    Dialect::LineProtocol,
];

#[derive(Debug, Default)]
pub(crate) struct Quoted {
    /// The first and the latest record that is neither blank nor a comment.
    first: Option<Example>,
    previous: Example,
    /// The buffered lines, and the parse state of each dialect in which a quote is still open.
    held: Option<(Held, Vec<Reading>)>,
}

/// An earlier record, against which the shape of a multi-line record is checked.
#[derive(Debug, Default)]
struct Example {
    text: Vec<u8>,
    /// The parse result for each dialect in which `text` is a valid record.
    readings: OnceCell<Vec<Reading>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    Csv(u8),
    LineProtocol,
}

/// The parse state of a possibly incomplete record in one dialect.
#[derive(Clone, Copy, Debug)]
struct Reading {
    dialect: Dialect,
    /// The number of CSV delimiters found so far.
    delimiters: usize,
    is_open: bool,
}

impl Quoted {
    pub fn push(&mut self, line: &[u8], number: u64, emit: &mut Emit<'_>) {
        if let Some((mut held, readings)) = self.held.take() {
            let mut readings = Vec::from_iter(readings.iter().filter_map(|it| it.after(line)));
            let has_room = held.text.len() + line.len() < BYTES_MAX;
            if has_room && readings.iter().any(|it| self.is_like_others(it)) {
                held.add(line);
                return self.emit(&held.text, held.first, number, emit);
            }
            readings.retain(|it| it.is_open);
            if has_room && number - held.first < LINES_MAX && !readings.is_empty() {
                held.add(line);
                self.held = Some((held, readings));
                return;
            }
            held.emit_each_line(emit);
        }
        if line.contains(&b'"') {
            let open = self.open_readings(line);
            if !open.is_empty() {
                self.held = Some((Held::new(line, number), open));
                return;
            }
        }
        self.emit(line, number, number, emit);
    }

    pub fn is_waiting(&self) -> bool {
        self.held.is_some()
    }

    pub fn release(&mut self, emit: &mut Emit<'_>) {
        if let Some((held, _)) = self.held.take() {
            held.emit_each_line(emit);
        }
    }

    fn emit(&mut self, record: &[u8], first: u64, last: u64, emit: &mut Emit<'_>) {
        emit(record, first..=last);
        let is_data = !matches!(
            record.trim_ascii(),
            [] | [b'#', ..] | [b's', b'e', b'p', b'=', _]
        );
        if is_data && record.len() <= BYTES_MAX {
            record.clone_into(&mut self.previous.text);
            self.previous.readings.take();
            if self.first.is_none() {
                self.first = Some(std::mem::take(&mut self.previous));
            }
        }
    }

    /// Returns the parse state for each dialect in which `line` starts a multi-line record.
    fn open_readings(&self, line: &[u8]) -> Vec<Reading> {
        let mut readings = Vec::from_iter(DIALECTS.iter().filter_map(|it| Reading::of(*it, line)));
        // A leading `#` starts a comment, except after a CSV header, where it may start a cell such
        // as an order number.
        if line.starts_with(b"#") {
            readings.retain(|it| self.first.is_some() && it.dialect != Dialect::LineProtocol);
        }
        if !readings.iter().any(|it| it.is_open) {
            return Vec::new();
        }
        if readings.iter().any(|it| self.is_like_both(it)) {
            readings.retain(|it| self.is_like_both(it));
        }
        readings.retain(|it| it.is_open && self.may_be_used(it));
        readings
    }

    /// The parse results of the first and the previous record, if they are valid in `dialect`.
    fn others(&self, dialect: Dialect) -> impl Iterator<Item = &Reading> {
        let readings = self
            .first
            .iter()
            .chain([&self.previous])
            .flat_map(|example| {
                example.readings.get_or_init(|| {
                    let readings = DIALECTS
                        .iter()
                        .filter_map(|it| Reading::of(*it, &example.text));
                    readings.filter(Reading::is_record).collect()
                })
            });
        readings.filter(move |it| it.dialect == dialect)
    }

    fn may_be_used(&self, reading: &Reading) -> bool {
        self.first.is_none() || self.others(reading.dialect).next().is_some()
    }

    fn is_like_others(&self, reading: &Reading) -> bool {
        let is_alike = |other: &Reading| other.delimiters == reading.delimiters;
        reading.is_record() && (self.first.is_none() || self.others(reading.dialect).any(is_alike))
    }

    /// True if the first and the previous record have the same delimiter count, and `reading` has
    /// that count or can still reach it.
    fn is_like_both(&self, reading: &Reading) -> bool {
        let mut shapes = self.others(reading.dialect).map(|it| it.delimiters);
        match (shapes.next(), shapes.next()) {
            (Some(first), Some(previous)) if first == previous => {
                reading.delimiters == first || reading.is_open && reading.delimiters < first
            }
            _ => false,
        }
    }
}

impl Reading {
    /// Parses the start of a record. Returns `None` if it is invalid in `dialect`.
    fn of(dialect: Dialect, text: &[u8]) -> Option<Reading> {
        let start = Reading {
            dialect,
            delimiters: 0,
            is_open: false,
        };
        start.after(text)
    }

    /// Parses the record's next line. Returns `None` if it is not a valid continuation.
    fn after(mut self, line: &[u8]) -> Option<Reading> {
        self.is_open = match self.dialect {
            Dialect::Csv(delimiter) => self.read_cells(line, delimiter)?,
            Dialect::LineProtocol if self.is_open => read_fields(line, true)?,
            Dialect::LineProtocol => read_fields(after_tags(line)?, false)?,
        };
        Some(self)
    }

    /// True if the record is complete. A single CSV cell does not count, since prose can contain
    /// multi-line quotations too.
    fn is_record(&self) -> bool {
        !self.is_open && (self.delimiters > 0 || matches!(self.dialect, Dialect::LineProtocol))
    }

    /// Parses a CSV line. Returns whether it ends inside quotes, or `None` if it is malformed.
    fn read_cells(&mut self, line: &[u8], delimiter: u8) -> Option<bool> {
        // Prepend a quote, so that the rest of an open cell parses as a new quoted cell.
        let continued = self.is_open.then(|| [b"\"", line].concat());
        let mut rest = continued.as_deref().unwrap_or(line);
        loop {
            rest = match csv::split(rest, delimiter) {
                Ok((_, Some(rest))) => rest,
                Ok((_, None)) => return Some(false),
                Err(Malformed::Open) => return Some(true),
                Err(Malformed::Misplaced) => return None,
            };
            self.delimiters += 1;
        }
    }
}

/// Skips a point's measurement and tags, and returns its fields. Returns `None` for logfmt such as
/// `level=info text="…`, whose first word contains `=`.
fn after_tags(line: &[u8]) -> Option<&[u8]> {
    let rest = from_unescaped(line, b", =");
    if rest.len() == line.len() || rest.starts_with(b"=") {
        return None;
    }
    from_unescaped(rest, b" ").strip_prefix(b" ")
}

/// Parses a point's fields. Returns whether they end inside a string, or `None` if invalid.
fn read_fields(mut rest: &[u8], mut is_open: bool) -> Option<bool> {
    loop {
        if !is_open {
            rest = from_unescaped(rest, b", =").strip_prefix(b"=")?;
            match rest.strip_prefix(b"\"") {
                Some(inside) => (rest, is_open) = (inside, true),
                None => rest = from(rest, |byte| b", ".contains(&byte)),
            }
        }
        if is_open {
            let [_, after @ ..] = from_unescaped(rest, b"\"") else {
                return Some(true);
            };
            (rest, is_open) = (after, false);
        }
        let is_of_time = |byte: &u8| byte.is_ascii_digit() || b" -".contains(byte);
        match rest {
            [b',', more @ ..] => rest = more,
            [] => return Some(false),
            [b' ', time @ ..] if time.iter().all(is_of_time) => return Some(false),
            _ => return None,
        }
    }
}

/// The text from the first byte that `is_wanted`. Empty if there is none.
fn from(text: &[u8], is_wanted: impl Fn(u8) -> bool) -> &[u8] {
    let at = text.iter().position(|byte| is_wanted(*byte));
    at.and_then(|at| text.get(at..)).unwrap_or_default()
}

/// The text starting at the first unescaped byte that is in `wanted`. A backslash escapes another
/// backslash only inside a string, that is, if `wanted` is a quote.
fn from_unescaped<'t>(mut text: &'t [u8], wanted: &[u8]) -> &'t [u8] {
    loop {
        text = match text {
            [b'\\', next, rest @ ..] if *next != b'\\' || wanted == b"\"" => rest,
            [byte, rest @ ..] if !wanted.contains(byte) => rest,
            _ => return text,
        };
    }
}
