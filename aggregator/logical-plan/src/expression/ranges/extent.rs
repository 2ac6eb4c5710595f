//! An extent: the minimum and maximum of a set of values of one kind.

use serde::{Deserialize, Serialize};
use streamgauge_common::timestamp::{
    PLAUSIBLE_MS, names_local_zone, read_timestamp, spells_no_time, timestamp_text,
};
use streamgauge_common::value::{Value, read_instant, read_number, sortable_text};

use crate::expression::function::calendar::DAY_MS;
use crate::expression::is_wall_clock;

/// Numbers below this cannot be epoch times or the digits of a date, such as 20260302.
const SMALL_END: i64 = 100_000_000;

/// A class of values that comparisons and time functions all treat alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// An epoch time whose unit has this many sub-second digits, such as 3 for milliseconds.
    Epoch(u32),
    /// Like `Epoch`, but written as a string.
    EpochText(u32),
    /// A number that no function reads as an epoch time or a date.
    Small,
    /// Any number. Its numeric order may differ from its order when read as a time.
    Number,
    /// A timestamp, or a text with an offset. The bounds are in milliseconds.
    Instant,
    /// A time without an offset, in milliseconds as if it were UTC.
    WallClock,
    Null,
    /// Neither a time nor a number: a boolean, an object, an array or any other string.
    Invalid,
    /// The record cannot be decoded, so it produces no row.
    Unreadable,
    /// Any value.
    Unknown,
}

/// The range of some values of one kind. Both bounds are inclusive and rounded outwards. They are 0
/// for an unordered kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    pub kind: Kind,
    pub min: i64,
    pub max: i64,
}

impl Kind {
    pub fn is_number(self) -> bool {
        matches!(self, Kind::Epoch(_) | Kind::Small | Kind::Number)
    }

    pub fn is_time(self) -> bool {
        matches!(self, Kind::Instant | Kind::WallClock)
    }

    pub fn between(self, min: i64, max: i64) -> Extent {
        let kind = self;
        Extent { kind, min, max }
    }
}

impl From<Kind> for Extent {
    fn from(kind: Kind) -> Extent {
        kind.between(0, 0)
    }
}

impl Extent {
    pub fn of(value: &Value<'_>) -> Extent {
        let known = match value {
            Value::Null => Some(Kind::Null.into()),
            Value::Int(number) => Some(Extent::of_numbers(*number, *number)),
            Value::Decimal(number) => (number.floor().to_i64().zip(number.ceil().to_i64()))
                .map(|(min, max)| Extent::of_numbers(min, max)),
            Value::Double(number) => (number.abs() < 9e18).then(|| {
                // The margin covers the rounding of arithmetic in doubles.
                let (whole, margin) = (*number as i64, 2 + (number.abs() as i64 >> 40));
                Extent::of_numbers(whole - margin, whole + margin)
            }),
            Value::Timestamp(time) => Some(Kind::Instant.between(*time, *time)),
            Value::String(text) => Extent::of_text(text),
            Value::Bool(_) | Value::List(_) | Value::Object(_) => Some(Kind::Invalid.into()),
            Value::Bytes(_) => None,
        };
        known.unwrap_or(Kind::Unknown.into())
    }

    #[inline]
    pub fn of_numbers(min: i64, max: i64) -> Extent {
        let is_in_unit = |digits: &u32| {
            let in_unit = |time_ms: i64| time_ms / 1000 * 10_i64.pow(*digits);
            min >= in_unit(PLAUSIBLE_MS.start) && max < in_unit(PLAUSIBLE_MS.end)
        };
        let kind = match [3, 0, 6, 9].into_iter().find(is_in_unit) {
            Some(digits) => Kind::Epoch(digits),
            None if max < SMALL_END => Kind::Small,
            None => Kind::Number,
        };
        kind.between(min, max)
    }

    fn of_text(text: &str) -> Option<Extent> {
        if let Some(time_ms) = read_instant(text) {
            return Extent::of_iso(text.as_bytes(), time_ms).or_else(|| {
                let kind = match is_wall_clock(text) {
                    true => Kind::WallClock,
                    false => Kind::Instant,
                };
                let margin_ms = i64::from(names_local_zone(text)) * DAY_MS;
                Some(kind.between(time_ms - margin_ms, time_ms + 1 + margin_ms))
            });
        }
        let Some(number) = read_number(text) else {
            return spells_no_time(text).then(|| Kind::Invalid.into());
        };
        if !text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'.')) {
            return None;
        }
        let number = Extent::of(&number);
        match (number.kind, read_timestamp(text)) {
            (Kind::Epoch(digits), None) => {
                Some(Kind::EpochText(digits).between(number.min, number.max))
            }
            _ => None,
        }
    }

    /// The extent of a string that was parsed as `time_ms`. `None` unless it is in a common
    /// ISO-8601 form.
    #[inline]
    pub fn of_iso(text: &[u8], time_ms: i64) -> Option<Extent> {
        let (date, clock) = text.split_first_chunk::<11>()?;
        let [b'0'..=b'9', _, _, b'0'..=b'9', b'-', .., b'T' | b' '] = date else {
            return None;
        };
        let kind = match clock {
            [.., b'Z'] | [_, _, b':', .., b'+' | b'-', _, _, b':', _, _] => Kind::Instant,
            _ if clock.iter().all(|it| matches!(it, b'0'..=b':' | b'.')) => Kind::WallClock,
            _ => return None,
        };
        // Round the upper bound up, since the text may have sub-millisecond digits.
        Some(kind.between(time_ms, time_ms + 1))
    }

    /// Merges this extent into the entry of the same kind in `extents`, or appends it.
    #[inline]
    pub fn add_to(self, extents: &mut Vec<Extent>) {
        match extents.iter_mut().find(|it| it.kind == self.kind) {
            Some(it) => (it.min, it.max) = (it.min.min(self.min), it.max.max(self.max)),
            None => {
                extents.reserve_exact(1);
                extents.push(self);
            }
        }
    }

    /// The two bounds as values of the extent's kind. `None` for an unordered kind.
    pub fn ends(self) -> Option<[Value<'static>; 2]> {
        let value = |bound: i64| match self.kind {
            Kind::Epoch(_) | Kind::Small | Kind::Number => Some(Value::Int(bound)),
            Kind::EpochText(_) => Some(Value::String(bound.to_string().into())),
            Kind::Instant => Some(Value::String(timestamp_text(bound).into())),
            Kind::WallClock => Some(Value::String(sortable_text(bound, "").into())),
            Kind::Null | Kind::Invalid | Kind::Unreadable | Kind::Unknown => None,
        };
        Some([value(self.min)?, value(self.max)?])
    }

    /// The extent between two values, given in either order. `None` if they have no common order.
    pub(super) fn spanning(ends: &[Value<'_>; 2]) -> Option<Extent> {
        let [one, other] = ends.each_ref().map(Extent::of);
        let (min, max) = (one.min.min(other.min), one.max.max(other.max));
        if one.kind.is_number() && other.kind.is_number() {
            return Some(Extent::of_numbers(min, max));
        }
        let has_order = one.kind.is_time() || matches!(one.kind, Kind::EpochText(_));
        (has_order && one.kind == other.kind).then_some(one.kind.between(min, max))
    }
}
