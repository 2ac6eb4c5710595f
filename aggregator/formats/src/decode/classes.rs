//! Classifies values by their type, and strings by their first and last bytes. This is cheap enough
//! for every field of every record.

use streamgauge_common::value::Value;

use super::{Field, Row};

/// A set of classes, with a bit for each.
pub type Classes = u8;

// The lowest four bits are the classes that `of_short_text` returns.
pub(super) const LONG_TEXT: Classes = 1 << 4;
pub(super) const NUMBER: Classes = 1 << 5;
pub(super) const BOOLEAN: Classes = 1 << 6;
/// A CSV number with leading zeros and at least three digits, unlike an hour or a month.
pub const PADDED: Classes = 1 << 7;

/// Classifies a string by its first and last bytes: `elm`, `93ms`, `$9.50` and `120` all differ.
#[inline]
pub(super) fn of_short_text(first: u8, last: u8) -> Classes {
    1 << (u8::from(matches!(first, b'+'..=b'9')) + 2 * u8::from(last.is_ascii_digit()))
}

impl Row<'_> {
    #[inline]
    pub fn class(&self, slot: usize) -> Classes {
        match self.field(slot) {
            Field::Value(Value::String(text)) => match text.as_bytes() {
                [] => 0,
                long if long.len() > super::cell::SHORT_BYTES_MAX => LONG_TEXT,
                short => of_short_text(short[0], short[short.len() - 1]),
            },
            Field::Value(Value::Bool(_)) => BOOLEAN,
            Field::Value(Value::Int(_)) if self.padded_slots.contains(&slot) => PADDED,
            Field::Value(value) if value.is_number() => NUMBER,
            _ => 0,
        }
    }
}
