//! Turns lines into records. A line is a record, unless it is a part of a JSON value (`indented`),
//! or of a CSV row or a line protocol point whose quotes hold a line break (`quoted`).
//!
//! Lines that may belong together are held back. If they turn out not to, each is a record, so a
//! stray quote or a line that was cut off affects no other line.

mod indented;
mod quoted;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use indented::Indented;
pub(crate) use quoted::Quoted;

use crate::Error;

/// A callback that receives each record and its range of line numbers.
pub type Emit<'e> = dyn FnMut(&[u8], RangeInclusive<u64>) + 'e;

/// Splits one input into records. Its first non-blank line determines whether it is JSON.
#[derive(Debug, Default)]
pub struct Splitter {
    lines: u64,
    kind: Kind,
}

#[derive(Debug, Default)]
enum Kind {
    #[default]
    Undecided,
    Lines,
    Json(Indented),
    Text(Quoted),
}

impl Splitter {
    /// Creates a splitter that emits each line as a record, regardless of its contents.
    pub fn by_line() -> Splitter {
        Splitter {
            lines: 0,
            kind: Kind::Lines,
        }
    }

    /// Takes the next line, without its line break. Fails only for invalid indented JSON.
    pub fn push(&mut self, line: &[u8], emit: &mut Emit<'_>) -> Result<(), Error> {
        self.lines += 1;
        if let (Kind::Undecided, text @ [_, ..]) = (&self.kind, line.trim_ascii_start()) {
            self.kind = match text {
                // Not a JSON array, but a column name such as `[Id]` or a log level such as
                // `[INFO]`.
                [b'[', next, ..] if next.is_ascii_alphabetic() => Kind::Text(Quoted::default()),
                [b'{' | b'[', ..] => Kind::Json(Indented::default()),
                _ => Kind::Text(Quoted::default()),
            };
        }
        match &mut self.kind {
            Kind::Undecided | Kind::Lines => emit(line, self.lines..=self.lines),
            Kind::Json(json) => json.push(line, self.lines, emit)?,
            Kind::Text(text) => text.push(line, self.lines, emit),
        }
        Ok(())
    }

    /// True if [`Splitter::release`] would emit lines.
    pub fn is_waiting(&self) -> bool {
        match &self.kind {
            Kind::Undecided | Kind::Lines => false,
            Kind::Json(json) => json.is_waiting(),
            Kind::Text(text) => text.is_waiting(),
        }
    }

    /// Stops waiting for the rest of a record, and emits each held line. Indented JSON stays held.
    pub fn release(&mut self, emit: &mut Emit<'_>) {
        match &mut self.kind {
            Kind::Undecided | Kind::Lines => {}
            Kind::Json(json) => json.release(emit),
            Kind::Text(text) => text.release(emit),
        }
    }

    /// Ends the input. Fails if indented JSON is cut off.
    pub fn finish(mut self, emit: &mut Emit<'_>) -> Result<(), Error> {
        if let Kind::Json(json) = &mut self.kind {
            json.finish(emit)?;
        }
        self.release(emit);
        Ok(())
    }
}

/// A buffer of consecutive lines, joined with LF.
#[derive(Debug)]
struct Held {
    text: Vec<u8>,
    first: u64,
    last: u64,
}

impl Held {
    fn new(line: &[u8], number: u64) -> Held {
        Held {
            text: line.to_vec(),
            first: number,
            last: number,
        }
    }

    fn add(&mut self, line: &[u8]) {
        self.text.push(b'\n');
        self.text.extend_from_slice(line);
        self.last += 1;
    }

    fn emit_each_line(&self, emit: &mut Emit<'_>) {
        for (line, number) in self.text.split(|byte| *byte == b'\n').zip(self.first..) {
            emit(line, number..=number);
        }
    }
}
