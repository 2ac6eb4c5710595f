//! A field or a computed value in sixteen bytes, for [columns](super::columns).
//!
//! ```text
//! short text   the bytes, then zeros               | length, 0 to 15
//! all others   payload, 8 bytes | extra, 7 bytes   | kind
//! ```

use std::borrow::Cow;

use streamgauge_common::decimal::Decimal;
use streamgauge_common::value::json::{needs_no_escapes, spell_number};
use streamgauge_common::value::{Value, long_number, without_trailing_zeros};

use super::Field;
use super::classes::{self, Classes};

pub(super) const SHORT_BYTES_MAX: usize = 15;
/// The longest text that a cell can refer to. This bounds the heap memory of each cell.
pub const TEXT_BYTES_MAX: usize = 1024;

// The order of the kinds matters: see `is_whole` and `is_value`.
const NULL: u8 = 16;
const BOOL: u8 = 17;
/// The payload is the mantissa, and the extra is the scale.
const NUMBER: u8 = 18;
/// The extra is [`ROUNDED`] if the record has the number with more digits than a double holds.
const DOUBLE: u8 = 19;
const TIMESTAMP: u8 = 20;
/// The payload is an offset in [`Heap::texts`]. The extra is twice the length, plus 1 if the text
/// is in the computed heap.
const LONG_TEXT: u8 = 21;
/// The payload is an index into [`Heap::values`]. The extra is 1 for the computed heap, else 0.
const RARE: u8 = 22;
const OBJECT: u8 = 23;
const ARRAY: u8 = 24;
const INSTANT: u8 = 25;
const UNDECIDED: u8 = 26;

const ROUNDED: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell([u8; 16]);

impl Cell {
    pub const NULL: Cell = Cell::new(NULL, 0, 0);
    pub const FALSE: Cell = Cell::of_bool(false);
    pub const TRUE: Cell = Cell::of_bool(true);
    /// An error, or a value that no cell can hold. The job must decode the record itself.
    pub const UNDECIDED: Cell = Cell::new(UNDECIDED, 0, 0);
    /// In a table's row: a placeholder for the lookup key, which is a short text.
    pub const LOOKUP_KEY: Cell = Cell::new(UNDECIDED, 1, 0);

    #[inline]
    const fn new(kind: u8, payload: u64, extra: u32) -> Cell {
        Cell(((kind as u128) << 120 | (extra as u128) << 64 | payload as u128).to_le_bytes())
    }

    #[inline]
    pub const fn of_bool(value: bool) -> Cell {
        Cell::new(BOOL, value as u64, 0)
    }

    #[inline]
    pub const fn of_number(mantissa: i64, scale: u32) -> Cell {
        Cell::new(NUMBER, mantissa as u64, scale)
    }

    /// A cell that holds `text` inline; `None` if it is longer than `SHORT_BYTES_MAX`.
    #[inline]
    pub fn of_short_text(text: &[u8]) -> Option<Cell> {
        let mut cell = Cell::new(text.len() as u8, 0, 0);
        let place = cell.0[..SHORT_BYTES_MAX].get_mut(..text.len())?;
        place.copy_from_slice(text);
        Some(cell)
    }

    /// See [`Field::Instant`].
    #[inline]
    pub fn of_instant(time_ms: i64) -> Cell {
        Cell::new(INSTANT, time_ms as u64, 0)
    }

    #[inline]
    pub fn bits(&self) -> u128 {
        u128::from_le_bytes(self.0)
    }

    #[inline]
    fn kind(&self) -> u8 {
        self.0[15]
    }

    #[inline]
    fn extra(&self) -> u32 {
        (self.bits() >> 64) as u32
    }

    #[inline]
    pub fn is_value(&self) -> bool {
        self.kind() <= RARE
    }

    /// True if the cell holds a value that was not rounded.
    #[inline]
    pub fn is_exact(&self) -> bool {
        self.is_value() && (self.kind(), self.extra()) != (DOUBLE, ROUNDED)
    }

    /// True if the cell refers to data in [`Heaps::computed`].
    #[inline]
    pub fn is_computed(&self) -> bool {
        matches!(self.kind(), LONG_TEXT | RARE) && self.extra() & 1 == 1
    }

    /// True if the cell holds its value inline, without a heap. Such cells, if equal, have equal
    /// values.
    #[inline]
    pub fn is_whole(&self) -> bool {
        self.kind() <= TIMESTAMP
    }

    /// True if the cell holds a text inline. Equal short texts have equal cells.
    #[inline]
    pub fn is_short_text(&self) -> bool {
        self.kind() < NULL
    }

    #[inline]
    pub fn is_text(&self) -> bool {
        self.is_short_text() || self.kind() == LONG_TEXT
    }

    #[inline]
    pub fn class(&self) -> Classes {
        match self.kind() {
            NUMBER | DOUBLE => classes::NUMBER,
            0 | NULL => 0,
            length @ 1..NULL => classes::of_short_text(self.0[0], self.0[usize::from(length) - 1]),
            LONG_TEXT => classes::LONG_TEXT,
            BOOL => classes::BOOLEAN,
            _ => 0,
        }
    }

    /// Whether the value is NULL; `None` for an undecided cell.
    #[inline]
    pub fn is_null(&self) -> Option<bool> {
        (self.kind() != UNDECIDED).then_some(self.kind() == NULL)
    }

    #[inline]
    pub fn boolean(&self) -> Option<bool> {
        (self.kind() == BOOL).then_some(self.0[0] != 0)
    }

    /// The mantissa and the scale, if the cell holds an integer or a decimal inline.
    #[inline]
    pub fn number(&self) -> Option<(i64, u32)> {
        (self.kind() == NUMBER).then(|| (self.bits() as i64, self.extra()))
    }

    /// Strips the trailing zeros of a number. Other cells are returned unchanged.
    #[inline]
    pub fn normalized(&self) -> Cell {
        let Some((mantissa, scale)) = self.number() else {
            return *self;
        };
        let (mantissa, scale) = without_trailing_zeros(mantissa, scale);
        Cell::of_number(mantissa, scale)
    }

    /// Like [`Value::encode_short`].
    #[inline]
    pub fn encode_short(&self) -> Option<(u128, usize)> {
        match self.kind() {
            NUMBER if self.extra() == 0 => Value::Int(self.bits() as i64).encode_short(),
            length @ 0..=10 => {
                let bytes = 6 | u128::from(length) << 8 | self.bits() << 40;
                Some((bytes, 5 + usize::from(length)))
            }
            _ => None,
        }
    }

    #[inline]
    pub fn instant(&self) -> Option<i64> {
        (self.kind() == INSTANT).then(|| self.bits() as i64)
    }
}

/// Creates cells, and stores the data that does not fit inline.
#[derive(Debug, Default)]
pub struct Heap {
    is_computed: bool,
    texts: Vec<u8>,
    /// Bytes, long decimals, and other rarely used kinds of values.
    values: Vec<Value<'static>>,
    values_bytes: usize,
}

impl Heap {
    #[inline]
    pub fn bytes(&self) -> usize {
        self.texts.capacity() + self.values_bytes
    }

    /// Stores the UTF-8 text in `bytes[..length]`. Extra bytes after it only enable a fast path.
    #[inline(always)]
    pub fn put_text(&mut self, bytes: &[u8], length: usize) -> Cell {
        const MASKS: [u128; 16] = {
            let (mut masks, mut length) = ([0; 16], 0);
            while length < 16 {
                masks[length] = (1 << (8 * length)) - 1;
                length += 1;
            }
            masks
        };
        match (bytes.first_chunk(), MASKS.get(length)) {
            (Some(chunk), Some(mask)) => {
                Cell((u128::from_le_bytes(*chunk) & mask | (length as u128) << 120).to_le_bytes())
            }
            _ => self.put_any_text(&bytes[..length]),
        }
    }

    fn put_any_text(&mut self, text: &[u8]) -> Cell {
        if let Some(cell) = Cell::of_short_text(text) {
            return cell;
        }
        if text.len() > TEXT_BYTES_MAX {
            return Cell::UNDECIDED;
        }
        let start = self.texts.len() as u64;
        self.texts.extend_from_slice(text);
        Cell::new(
            LONG_TEXT,
            start,
            2 * text.len() as u32 + u32::from(self.is_computed),
        )
    }

    #[inline]
    pub fn put_value(&mut self, value: &Value<'_>) -> Cell {
        match value {
            Value::Null => Cell::NULL,
            Value::Bool(value) => Cell::of_bool(*value),
            Value::Int(number) => Cell::of_number(*number, 0),
            Value::Decimal(number) => match i64::try_from(number.mantissa()) {
                Ok(mantissa) if number.scale() > 0 => Cell::of_number(mantissa, number.scale()),
                _ => self.put_rare(value, 0),
            },
            Value::Double(number) => Cell::new(DOUBLE, number.to_bits(), 0),
            Value::String(text) => self.put_any_text(text.as_bytes()),
            Value::Bytes(bytes) if bytes.len() > TEXT_BYTES_MAX => Cell::UNDECIDED,
            Value::Bytes(bytes) => self.put_rare(value, bytes.len()),
            Value::List(json) | Value::Object(json) if json.len() > TEXT_BYTES_MAX => {
                Cell::UNDECIDED
            }
            Value::List(json) | Value::Object(json) => self.put_rare(value, json.len()),
            Value::Timestamp(time_ms) => Cell::new(TIMESTAMP, *time_ms as u64, 0),
        }
    }

    fn put_rare(&mut self, value: &Value<'_>, bytes: usize) -> Cell {
        self.values_bytes += size_of::<Value<'_>>() + bytes;
        self.values.push(value.reborrow().into_owned());
        Cell::new(RARE, self.values.len() as u64 - 1, self.is_computed.into())
    }

    #[inline]
    pub fn put_field(&mut self, field: &Field<'_>) -> Cell {
        match field {
            Field::Value(value) => self.put_value(value),
            Field::Object => Cell::new(OBJECT, 0, 0),
            Field::Array => Cell::new(ARRAY, 0, 0),
            Field::Instant(time_ms) => Cell::of_instant(*time_ms),
            Field::NumberOutOfRange(text) => match long_number(text) {
                Some(Value::Double(double)) => Cell::new(DOUBLE, double.to_bits(), ROUNDED),
                _ => Cell::UNDECIDED,
            },
            Field::Nested(_) | Field::NoContainer(_) => Cell::UNDECIDED,
        }
    }

    /// The bytes of a text cell that this heap created; `None` for other kinds of cells.
    #[inline]
    pub fn text<'h>(&'h self, cell: &'h Cell) -> Option<&'h [u8]> {
        match cell.kind() {
            length @ 0..NULL => cell.0.get(..length.into()),
            LONG_TEXT => self
                .texts
                .get(cell.bits() as u64 as usize..)?
                .get(..cell.extra() as usize / 2),
            _ => None,
        }
    }

    /// The value of a cell that this heap created.
    #[inline]
    pub fn value<'h>(&'h self, cell: &'h Cell) -> Option<Value<'h>> {
        let payload = cell.bits() as u64;
        Some(match cell.kind() {
            NULL => Value::Null,
            BOOL => Value::Bool(payload != 0),
            NUMBER if cell.extra() == 0 => Value::Int(payload as i64),
            NUMBER => Value::Decimal(Decimal::new((payload as i64).into(), cell.extra())?),
            DOUBLE => Value::Double(f64::from_bits(payload)),
            TIMESTAMP => Value::Timestamp(payload as i64),
            RARE => self.values.get(payload as usize)?.reborrow(),
            _ => Value::String(Cow::Borrowed(
                simdutf8::basic::from_utf8(self.text(cell)?).ok()?,
            )),
        })
    }

    #[inline]
    pub fn field<'h>(&'h self, cell: &'h Cell) -> Option<Field<'h>> {
        match cell.kind() {
            OBJECT => Some(Field::Object),
            ARRAY => Some(Field::Array),
            _ => self.value(cell).map(Field::Value),
        }
    }
}

/// The heap of decoded values, which jobs share, and the heap of one job's computed values.
pub struct Heaps<'c> {
    pub decoded: &'c Heap,
    pub computed: Heap,
}

impl<'c> Heaps<'c> {
    #[inline]
    pub fn new(decoded: &'c Heap) -> Heaps<'c> {
        Heaps {
            decoded,
            computed: Heap {
                is_computed: true,
                ..Heap::default()
            },
        }
    }

    /// The heap that holds a cell's data. For an inline cell, either heap works.
    #[inline]
    fn of(&self, cell: &Cell) -> &Heap {
        if cell.extra() & 1 == 1 {
            &self.computed
        } else {
            self.decoded
        }
    }

    #[inline]
    pub fn value<'h>(&'h self, cell: &'h Cell) -> Option<Value<'h>> {
        self.of(cell).value(cell)
    }

    #[inline]
    pub fn text<'h>(&'h self, cell: &'h Cell) -> Option<&'h [u8]> {
        self.of(cell).text(cell)
    }

    /// Like [`Value::write_json`]. The cell must have a value.
    #[inline]
    pub fn write_json(&self, cell: &Cell, out: &mut Vec<u8>) {
        if let Some((mantissa, scale)) = cell.number() {
            return spell_number(mantissa, scale, |text| out.extend_from_slice(text));
        }
        match self.text(cell).filter(|text| needs_no_escapes(text)) {
            Some(text) => {
                out.push(b'"');
                out.extend_from_slice(text);
                out.push(b'"');
            }
            None => {
                let json = self.value(cell).map(|value| value.to_json());
                out.extend_from_slice(json.unwrap_or_default().as_bytes());
            }
        }
    }

    /// Like [`Value::encode_typed`]. The cell must have a value.
    #[inline]
    pub fn encode_typed(&self, cell: &Cell, out: &mut Vec<u8>) {
        match (self.text(cell), cell.number()) {
            (Some(text), _) => streamgauge_common::value::encode_text(text, out),
            (_, Some((mantissa, scale))) => {
                streamgauge_common::value::encode_number(mantissa, scale, out)
            }
            _ => self.value(cell).unwrap_or(Value::Null).encode_typed(out),
        }
    }

    /// Like [`Value::encode`]. The cell must have a value.
    #[inline]
    pub fn encode(&self, cell: &Cell, out: &mut Vec<u8>) {
        match self.text(cell) {
            Some(text) => streamgauge_common::value::encode_text(text, out),
            None => self.value(cell).unwrap_or(Value::Null).encode(out),
        }
    }
}
