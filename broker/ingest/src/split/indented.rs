//! Joins the lines of a JSON value, and splits an array of objects, with the results of
//! `json_lines`. Only one element is in memory at a time, unless the array is one line.
//!
//! A line that is a whole value by itself is emitted unchanged, even if it is invalid.

use serde::de::IgnoredAny;

use super::{Emit, Held};
use crate::Error;
use crate::json::{compact, parts};

const VALUE_BYTES_MAX: usize = 64 << 20;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

#[derive(Debug, Default)]
pub(super) struct Indented {
    place: Place,
    /// The buffered lines and scanner state of a value that has not ended yet.
    open: Option<(Held, Brackets)>,
    /// The first line, if it is an array, and any blank lines after it. The array is split into its
    /// elements if no other line follows.
    only_array: Option<Held>,
    /// True once a plain line was emitted as a record. From then on, arrays are not split and
    /// invalid JSON is not an error.
    has_lines: bool,
    /// True once the input is known to be indented JSON.
    is_indented: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Place {
    #[default]
    Outside,
    /// Before the first element of an array. Holds the line number of its `[`.
    Opened(u64),
    /// Inside an array of objects. Holds the line number of its `[`.
    Elements(u64),
}

/// Finds the end of a JSON value. Rejects non-JSON early, so that few lines are buffered.
#[derive(Clone, Copy, Debug, Default)]
struct Brackets {
    depth: usize,
    /// The last non-whitespace byte outside a string.
    previous: Option<u8>,
}

enum Scanned<'l> {
    Open,
    /// The value has ended. Holds its last part and the rest of the line.
    Closed(&'l [u8], &'l [u8]),
    Invalid,
}

impl Indented {
    pub fn push(&mut self, line: &[u8], number: u64, emit: &mut Emit<'_>) -> Result<(), Error> {
        if let Some(held) = &mut self.only_array {
            if line.trim_ascii().is_empty() && held.text.len() < VALUE_BYTES_MAX {
                held.add(line);
                return Ok(());
            }
            self.release(emit);
        }
        let mut rest = Some(line);
        while let Some(text) = rest {
            rest = match (self.open.take(), self.place) {
                (Some((held, brackets)), _) => self.resume(held, brackets, text, emit)?,
                (None, Place::Outside) => self.begin(text, number, emit),
                (None, Place::Opened(line) | Place::Elements(line)) => {
                    self.element(text, line, number, emit)?
                }
            };
        }
        Ok(())
    }

    /// Reads a line outside any value. Like `element` and `resume`, returns its unread rest.
    fn begin<'l>(&mut self, line: &'l [u8], number: u64, emit: &mut Emit<'_>) -> Option<&'l [u8]> {
        // Strip a byte order mark on any line, since files joined with `cat` keep theirs.
        let text = line
            .strip_prefix(BYTE_ORDER_MARK)
            .unwrap_or(line)
            .trim_ascii();
        let mut brackets = Brackets::default();
        let scanned = match text {
            [] | b"," | b"[]" if self.is_indented => return None,
            [b'{', .., b'}'] => Scanned::Closed(text, &[]),
            [b'{' | b'[', ..] => brackets.scan(text),
            _ => Scanned::Invalid,
        };
        let elements = text.strip_prefix(b"[").filter(|_| !self.has_lines);
        match (scanned, elements.map(<[u8]>::trim_ascii_start)) {
            (Scanned::Closed(_, []), Some([b'{' | b']', ..])) if !self.is_indented => {
                self.only_array = Some(Held::new(line, number));
            }
            (Scanned::Open | Scanned::Closed(_, []), Some(elements @ ([] | [b'{', ..]))) => {
                (self.place, self.is_indented) = (Place::Opened(number), true);
                return Some(elements);
            }
            (Scanned::Open, _) => {
                self.is_indented |= text == b"{" && !self.has_lines;
                let start = if self.is_indented { text } else { line };
                self.open = Some((Held::new(start, number), brackets));
            }
            _ => {
                self.has_lines |= !self.is_indented;
                emit(line, number..=number);
            }
        }
        None
    }

    /// Reads between the elements of the array that begins on the line `opened`.
    fn element<'l>(
        &mut self,
        text: &'l [u8],
        opened: u64,
        number: u64,
        emit: &mut Emit<'_>,
    ) -> Result<Option<&'l [u8]>, Error> {
        let text = text.trim_ascii_start();
        match (text, self.place) {
            ([], _) => return Ok(None),
            ([b',', rest @ ..], Place::Elements(_)) => return Ok(Some(rest)),
            ([b']', rest @ ..], _) => {
                self.place = Place::Outside;
                return Ok(Some(rest));
            }
            ([b'{', ..], _) => self.place = Place::Elements(opened),
            (_, Place::Opened(_)) => {
                // The array does not start with an object, so treat all of it as one record.
                let (mut held, mut brackets) = (Held::new(b"[", opened), Brackets::default());
                brackets.scan(b"[");
                (opened + 1..number).for_each(|_| held.add(b""));
                (self.place, self.open) = (Place::Outside, Some((held, brackets)));
                return Ok(Some(text));
            }
            _ => {
                let reason = format!("line {number} has an element that is no JSON object");
                return Err(Error::Invalid(reason));
            }
        }
        let mut brackets = Brackets::default();
        let object = match brackets.scan(text) {
            Scanned::Open => {
                self.open = Some((Held::new(text, number), brackets));
                return Ok(None);
            }
            Scanned::Closed(object, rest) => valid(object).map(|_| (object, rest)),
            Scanned::Invalid => None,
        };
        let (object, rest) = object.ok_or_else(|| malformed(&Held::new(text, number)))?;
        emit(object, number..=number);
        Ok(Some(rest))
    }

    /// Reads a line within a value.
    fn resume<'l>(
        &mut self,
        mut held: Held,
        mut brackets: Brackets,
        line: &'l [u8],
        emit: &mut Emit<'_>,
    ) -> Result<Option<&'l [u8]>, Error> {
        let has_room = held.text.len() + line.len() < VALUE_BYTES_MAX;
        match brackets.scan(line) {
            Scanned::Open if has_room => {
                held.add(line);
                self.open = Some((held, brackets));
                return Ok(None);
            }
            Scanned::Closed(end, rest) if has_room => {
                if let Some(value) = valid(&[&held.text, &b"\n"[..], end].concat()) {
                    emit(compact(value).as_bytes(), held.first..=held.last + 1);
                    self.is_indented |= !self.has_lines;
                    return Ok(Some(rest).filter(|it| !it.trim_ascii().is_empty()));
                }
            }
            _ => {}
        }
        if !self.is_indented {
            self.has_lines = true;
            held.emit_each_line(emit);
            return Ok(Some(line));
        }
        if !has_room {
            let reason = format!("line {} begins a value of more than 64 MiB", held.first);
            return Err(Error::TooLarge(reason));
        }
        held.add(line);
        Err(malformed(&held))
    }

    pub fn is_waiting(&self) -> bool {
        self.only_array.is_some() || self.open.is_some() && !self.is_indented
    }

    pub fn release(&mut self, emit: &mut Emit<'_>) {
        let open = self.open.take_if(|_| !self.is_indented);
        if let Some(held) = self.only_array.take().or(open.map(|(held, _)| held)) {
            self.has_lines = true;
            held.emit_each_line(emit);
        }
    }

    /// Ends the input, and fails if indented JSON is truncated. Buffered lines that are not JSON
    /// are left for [`Indented::release`].
    pub fn finish(&mut self, emit: &mut Emit<'_>) -> Result<(), Error> {
        if let Some(held) = &self.only_array
            && let Some(array) = valid(held.text.trim_ascii())
            && parts(array).all(|element| element.starts_with('{'))
        {
            parts(array).for_each(|element| emit(element.as_bytes(), held.first..=held.first));
            self.only_array = None;
        }
        let line = match (&self.open, self.place) {
            (Some((held, _)), _) if self.is_indented => held.first,
            (_, Place::Opened(line) | Place::Elements(line)) => line,
            _ => return Ok(()),
        };
        let reason = format!("line {line} begins a JSON value that does not end");
        Err(Error::Invalid(reason))
    }
}

impl Brackets {
    fn scan<'l>(&mut self, line: &'l [u8]) -> Scanned<'l> {
        let (mut is_in_string, mut is_escaped) = (false, false);
        for (at, byte) in line.iter().enumerate() {
            if is_in_string {
                is_in_string = *byte != b'"' || is_escaped;
                is_escaped = *byte == b'\\' && !is_escaped;
                continue;
            }
            let may_begin = matches!(self.previous, None | Some(b':' | b',' | b'['));
            match byte {
                b' ' | b'\t' | b'\r' => continue,
                b'"' => is_in_string = true,
                b'{' | b'[' if may_begin => self.depth += 1,
                b'}' | b']' if self.depth > 1 => self.depth -= 1,
                b'}' | b']' => {
                    let (end, rest) = line.split_at(at + 1);
                    return Scanned::Closed(end, rest);
                }
                _ if b":,+-.0123456789Etruefalsn".contains(byte) => {}
                _ => return Scanned::Invalid,
            }
            self.previous = Some(*byte);
        }
        match is_in_string {
            true => Scanned::Invalid,
            false => Scanned::Open,
        }
    }
}

fn valid(value: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(value).ok()?;
    serde_json::from_str::<IgnoredAny>(text).ok().map(|_| text)
}

fn malformed(held: &Held) -> Error {
    let error = serde_json::from_slice::<IgnoredAny>(&held.text).err();
    let Some(error) = error.filter(|_| std::str::from_utf8(&held.text).is_ok()) else {
        return Error::Invalid(format!(
            "line {} begins a value that is not UTF-8; convert the file, for example with iconv",
            held.first
        ));
    };
    let (line, message) = (held.first + error.line() as u64 - 1, error.to_string());
    let cause = message.split(" at line ").next().unwrap_or_default();
    Error::Invalid(format!("line {line} is not valid JSON: {cause}"))
}
