//! The parts that the readers of Avro and Protobuf share: a cursor over bytes, and logical types.

use std::borrow::Cow;
use std::io::{Cursor, Write};

use num_bigint::BigInt;
use streamgauge_common::decimal::Decimal;
use streamgauge_common::timestamp::{INFINITIES, date_text, timestamp_text};
use streamgauge_common::value::{Value, sortable_text};
use streamgauge_protocol::varint;

use super::{DecodeError, Field, JSON_TEXT, Node, Projection};

/// The bytes of a value that are still unread. Each method returns `None` if they are malformed.
#[derive(Clone, Copy)]
pub struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    #[inline(always)]
    pub fn varint(&mut self) -> Option<u64> {
        varint::take(&mut self.0)
    }

    /// Reads a zigzag varint, whose lowest bit is the sign.
    #[inline(always)]
    pub fn signed(&mut self) -> Option<i64> {
        varint::take_signed(&mut self.0)
    }

    #[inline(always)]
    pub fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    #[inline(always)]
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }
}

/// Splits a value in Confluent's wire format into the id of its schema and the rest.
///
/// ```text
/// 0 | schema id, 4 bytes big-endian | payload
/// ```
#[inline]
pub fn split_schema_id(value: &[u8]) -> Result<(i32, &[u8]), DecodeError> {
    match value.split_first_chunk::<5>() {
        Some(([0, id @ ..], rest)) if id[0] < 0x80 => Ok((i32::from_be_bytes(*id), rest)),
        _ => Err(DecodeError::NoSchemaId),
    }
}

#[inline]
pub fn text(bytes: &[u8]) -> Option<Field<'_>> {
    let text = std::str::from_utf8(bytes).ok()?;
    Some(Field::Value(Value::String(Cow::Borrowed(text))))
}

pub(super) fn owned_text(text: String) -> Field<'static> {
    Field::Value(Value::String(Cow::Owned(text)))
}

/// A decimal whose unscaled value is in big-endian two's complement.
#[inline(never)]
pub fn decimal(unscaled: &[u8], scale: i64) -> Field<'static> {
    if unscaled.len() <= 16
        && let Ok(scale) = u32::try_from(scale)
    {
        let sign = -i128::from(unscaled.first().is_some_and(|first| *first >= 0x80));
        let mantissa = unscaled
            .iter()
            .fold(sign, |high, low| high << 8 | i128::from(*low));
        if let Some(decimal) = Decimal::new(mantissa, scale) {
            return Field::Value(Value::from_decimal(decimal));
        }
    }
    unusual_decimal(unscaled, scale)
}

/// The slow path of `decimal`, for a negative scale, or a long mantissa that may fit once its
/// trailing zeros are removed.
#[cold]
fn unusual_decimal(unscaled: &[u8], scale: i64) -> Field<'static> {
    /// Limits the mantissa, since formatting its digits takes quadratic time.
    const BITS_MAX: u64 = 4096;
    let mantissa = BigInt::from_signed_bytes_be(unscaled);
    let text =
        (mantissa.bits() <= BITS_MAX).then(|| format!("{mantissa}e{}", scale.saturating_neg()));
    match text.and_then(|text| Decimal::parse(&text).ok()) {
        Some(decimal) => Field::Value(Value::from_decimal(decimal)),
        None => Field::NumberOutOfRange(""),
    }
}

/// Widens a float through its shortest decimal form, so that 37.7 stays 37.7.
pub(super) fn widened(float: f32) -> f64 {
    let mut text = Cursor::new([0; 24]);
    let length = write!(text, "{float:e}").map(|()| text.position() as usize);
    let digits = length
        .ok()
        .and_then(|it| str::from_utf8(text.get_ref().get(..it)?).ok());
    (digits.and_then(|it| it.parse().ok())).unwrap_or(float.into())
}

/// Debezium encodes PostgreSQL's infinities as numbers of at least this magnitude, in any unit.
const INFINITE_DAYS: u64 = 2_146_000_000;
const INFINITE_STEPS: u64 = 9_223_372_036_825_200_000;

fn infinity(number: i64) -> Field<'static> {
    owned_text(INFINITIES[usize::from(number < 0)].to_owned())
}

/// Formats days since the epoch as text such as `2026-11-22`.
pub(super) fn date(days: i64) -> Field<'static> {
    match days.unsigned_abs() >= INFINITE_DAYS {
        true => infinity(days),
        false => owned_text(date_text(days)),
    }
}

/// Formats a time of day as text such as `10:00:00.000`. A millisecond has `per_ms` steps.
pub(super) fn time_of_day(steps: i64, per_ms: i64) -> Field<'static> {
    // Keep a negative value as a number. MySQL's TIME is a duration, so it may be negative.
    if steps < 0 {
        return Field::Value(Value::Int(steps));
    }
    let (seconds, fraction) = (steps / per_ms / 1000, steps / per_ms % 1000);
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    let finer = finer_digits(steps, per_ms);
    owned_text(format!(
        "{hour:02}:{minute:02}:{second:02}.{fraction:03}{finer}"
    ))
}

/// Text such as `2026-11-22T10:00:00.000Z`, or without the `Z` for a local time.
pub fn timestamp(steps: i64, per_ms: i64, has_zone: bool) -> Field<'static> {
    if steps.unsigned_abs() >= INFINITE_STEPS {
        return infinity(steps);
    }
    instant(
        steps.div_euclid(per_ms),
        &finer_digits(steps, per_ms),
        has_zone,
    )
}

/// Like [`timestamp`], from epoch milliseconds and the sub-millisecond digits in `finer`.
pub(super) fn instant(time_ms: i64, finer: &str, has_zone: bool) -> Field<'static> {
    match (finer, has_zone) {
        ("", true) => Field::Instant(time_ms),
        (_, true) => owned_text(sortable_text(time_ms, finer) + "Z"),
        (_, false) => owned_text(sortable_text(time_ms, finer)),
    }
}

/// The sub-millisecond digits of a time: none, three for microseconds, or six for nanoseconds.
pub(super) fn finer_digits(steps: i64, per_ms: i64) -> String {
    let nanoseconds = steps.rem_euclid(per_ms) * (1_000_000 / per_ms);
    match (nanoseconds / 1000, nanoseconds % 1000) {
        (0, 0) => String::new(),
        (microseconds, 0) => format!("{microseconds:03}"),
        _ => format!("{nanoseconds:06}"),
    }
}

/// The slots of a row that a reader is filling. A `node` is an index into the projection's tree.
pub struct Slots<'a, 'r> {
    nodes: &'r [Node],
    fields: &'r mut [Field<'a>],
}

impl<'a, 'r> Slots<'a, 'r> {
    /// Sets all slots to NULL.
    #[inline]
    pub fn cleared(projection: &'r Projection, fields: &'r mut Vec<Field<'a>>) -> Slots<'a, 'r> {
        if fields.len() != projection.paths.len() {
            fields.resize_with(projection.paths.len(), || Field::Value(Value::Null));
        }
        fields.fill_with(|| Field::Value(Value::Null));
        Slots {
            nodes: &projection.nodes,
            fields,
        }
    }

    /// Runs `fill` on empty slots, and returns the non-NULL fields that it set, with their slots.
    pub fn constants(
        nodes: &[Node],
        fill: impl FnOnce(Slots<'a, '_>) -> Option<()>,
    ) -> Vec<(usize, Field<'static>)> {
        let mut fields = vec![Field::Value(Value::Null); nodes.len()];
        fill(Slots {
            nodes,
            fields: &mut fields,
        });
        let all = fields.into_iter().map(Field::into_owned).enumerate();
        Vec::from_iter(all.filter(|it| !matches!(it.1, Field::Value(Value::Null))))
    }

    /// True if only the arguments of aggregates read the slot.
    #[cold]
    pub fn is_only_aggregated(&self, slot: usize) -> bool {
        (self.nodes.iter()).any(|it| it.slot == Some(slot) && !it.is_required)
    }

    pub fn node(&self, node: usize) -> &'r Node {
        &self.nodes[node]
    }

    #[inline(always)]
    pub fn set(&mut self, slot: usize, field: Field<'a>) {
        if let Some(place) = self.fields.get_mut(slot) {
            *place = field;
        }
    }

    /// Sets a slot to a [`decimal`], with a fast path for mantissas of up to 64 bits.
    #[inline(always)]
    pub fn set_decimal(&mut self, slot: usize, unscaled: &[u8], scale: u32) {
        if let [first, rest @ ..] = unscaled
            && rest.len() < 8
        {
            let sign = i64::from(first.cast_signed());
            let mantissa = rest
                .iter()
                .fold(sign, |high, low| high << 8 | i64::from(*low));
            if let Some(decimal) = Decimal::new(mantissa.into(), scale) {
                return self.set(slot, Field::Value(Value::from_decimal(decimal)));
            }
        }
        self.set(slot, decimal(unscaled, scale.into()));
    }

    #[inline(always)]
    pub fn store(&mut self, node: usize, field: Field<'a>) {
        let node = self.node(node);
        let field = match field {
            Field::Instant(time) if !node.is_only_time => owned_text(timestamp_text(time)),
            field => field,
        };
        match node.slot {
            Some(slot) if node.below.is_empty() => self.fields[slot] = field,
            _ => self.store_above_paths(node, field),
        }
    }

    /// Stores a scalar in a node that has no slot, or has paths below it. Those paths stay NULL, or
    /// keep the value that a dotted key gave them.
    #[cold]
    fn store_above_paths(&mut self, node: &Node, field: Field<'a>) {
        if field.holds_json() {
            for slot in &node.below {
                if let Field::Value(Value::Null) = self.fields[*slot] {
                    self.fields[*slot] = Field::NoContainer(JSON_TEXT);
                }
            }
        }
        if let Some(slot) = node.slot {
            self.fields[slot] = field;
        }
    }

    /// Resets the slots of a node, and all slots below it, to NULL.
    pub fn clear(&mut self, node: usize) {
        for slot in self.node(node).slots() {
            self.fields[slot] = Field::Value(Value::Null);
        }
    }

    /// Clears a node, and returns the values that were set at or below it, with their slots.
    pub fn take_found(&mut self, node: usize) -> Vec<(usize, Field<'a>)> {
        let slots = self.node(node).slots();
        let taken = slots.map(|slot| {
            let null = Field::Value(Value::Null);
            (slot, std::mem::replace(&mut self.fields[slot], null))
        });
        taken
            .filter(|(_, field)| {
                !matches!(field, Field::Value(Value::Null) | Field::NoContainer(_))
            })
            .collect()
    }

    #[inline]
    pub fn open_object(&mut self, node: usize) {
        let node = self.node(node);
        self.open(node, Field::Object, &node.elements, "an object");
    }

    pub fn open_array(&mut self, node: usize) {
        let node = self.node(node);
        self.open(node, Field::Array, &node.fields, "an array");
    }

    /// Stores a container in `node`, and marks the slots under `impossible`, the children that this
    /// kind of container cannot have.
    #[inline]
    fn open<T>(
        &mut self,
        node: &Node,
        field: Field<'a>,
        impossible: &[(T, usize)],
        kind: &'static str,
    ) {
        if let Some(slot) = node.slot {
            self.fields[slot] = field;
        }
        for (_, child) in impossible {
            let child = self.node(*child);
            for slot in child.slots() {
                self.fields[slot] = Field::NoContainer(kind);
            }
        }
    }
}
