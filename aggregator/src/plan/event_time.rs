//! A record's event time, in milliseconds since the epoch.

use std::borrow::Cow;

use super::timestamp::read_timestamp;
use crate::declaration::{Clock, Time, Unit};
use crate::decode::cell::{Cell, Heaps};
use crate::decode::columns::{Block, Outcome};
use crate::decode::{Field, Projection, Row};
use crate::expression::{CompileError, Expression, compile};
use crate::value::Value;

/// The years 1980 to 2199 in milliseconds. An epoch number outside of them is in another unit than
/// the declared one: seconds read as milliseconds fall into January 1970, and milliseconds read as
/// seconds after the year 50000.
const PLAUSIBLE_MS: std::ops::Range<i64> = 315_532_800_000..7_258_118_400_000;

/// The source of the event time.
#[derive(Clone, Debug)]
pub enum EventTime {
    /// The Kafka record timestamp.
    Record,
    /// The time at which the broker stored the record. Records of before the topic had append times
    /// count at their own timestamps, but not before those that they follow.
    Append,
    /// The clock at which the job reads the record.
    Processing,
    Field {
        expression: Expression,
        unit: Option<Unit>,
    },
}

impl EventTime {
    pub(crate) fn compile(
        time: &Time,
        projection: &mut Projection,
    ) -> Result<EventTime, CompileError> {
        Ok(match (&time.field, time.clock) {
            (Some(field), _) => EventTime::of_field(&field.text, time.unit, projection)?,
            (None, None) => EventTime::Record,
            (None, Some(Clock::Append)) => EventTime::Append,
            (None, Some(Clock::Processing)) => EventTime::Processing,
        })
    }

    pub(crate) fn of_field(
        text: &str,
        unit: Option<Unit>,
        projection: &mut Projection,
    ) -> Result<EventTime, CompileError> {
        let expression = compile(text, projection)?;
        if let Some(slot) = expression.field_slot() {
            projection.note_time(slot);
        }
        Ok(EventTime::Field { expression, unit })
    }

    pub(crate) fn text(&self) -> String {
        match self {
            EventTime::Record => "record".to_string(),
            EventTime::Append => "append".to_string(),
            EventTime::Processing => "processing".to_string(),
            EventTime::Field { expression, unit } => format!("{} {unit:?}", expression.text()),
        }
    }

    /// True if a clock of the brokers gives the times. They then follow the order of the records,
    /// and the clock alone tells when a window is over.
    pub fn follows_clock(&self) -> bool {
        matches!(self, EventTime::Append | EventTime::Processing)
    }

    /// True if a result of another job has its window's end as event time here, give or take a
    /// millisecond.
    pub fn is_end_of_result(&self) -> bool {
        match self {
            EventTime::Record => true,
            EventTime::Field { expression, unit } => {
                unit.is_none() && expression.text() == "window_end"
            }
            EventTime::Append | EventTime::Processing => false,
        }
    }

    /// `Err` says why the record is bad. The text holds no data of the record, so that reasons can
    /// be counted. For `earliest_ms` see [`crate::job::Job::read`]. With [`EventTime::Processing`]
    /// the runtime keeps the watermark right behind its clock, so that this is the clock's time.
    pub fn read(&self, row: &Row<'_>, earliest_ms: i64) -> Result<i64, Cow<'static, str>> {
        let timestamp = row.record().timestamp;
        let (expression, unit) = match self {
            EventTime::Processing => return Ok(earliest_ms),
            EventTime::Record | EventTime::Append if timestamp < 0 => {
                return Err("time: the record has no timestamp".into());
            }
            EventTime::Record => return Ok(timestamp),
            EventTime::Append => return Ok(timestamp.max(earliest_ms)),
            EventTime::Field { expression, unit } => (expression, unit),
        };
        match expression.field_slot().map(|slot| row.field(slot)) {
            Some(Field::Value(value)) => return time_of(value, *unit),
            Some(Field::Instant(time)) => return Ok(*time),
            _ => {}
        }
        expression
            .look(row, |value| time_of(value, *unit))
            .unwrap_or_else(|error| Err(Cow::Owned(format!("time: {error}"))))
    }

    /// Like [`EventTime::read`] without an earliest time. Records without a time become undecided.
    pub(super) fn read_block(&self, block: &mut Block<'_>) -> Vec<i64> {
        let settle = |(time, outcome): (Option<i64>, &mut Outcome)| {
            time.unwrap_or_else(|| {
                *outcome = Outcome::Undecided;
                0
            })
        };
        match self {
            EventTime::Processing => vec![i64::MIN; block.heads.len()],
            EventTime::Record | EventTime::Append => {
                let times = block
                    .heads
                    .iter()
                    .map(|head| (head.timestamp >= 0).then_some(head.timestamp));
                times.zip(&mut block.outcomes).map(settle).collect()
            }
            EventTime::Field { expression, unit } => {
                let cells = expression.values(block);
                // Mostly all times are of one simple kind, and then need no loop with branches.
                let is_plausible = |cell: &Cell| matches!(cell.number(), Some((time, 0)) if PLAUSIBLE_MS.contains(&time));
                if cells.iter().all(|cell| cell.instant().is_some())
                    || *unit == Some(Unit::Ms) && cells.iter().all(is_plausible)
                {
                    return cells.iter().map(|cell| cell.bits() as i64).collect();
                }
                let times = cells.iter().map(|cell| {
                    cell.instant()
                        .or_else(|| time_of_cell(cell, &block.heaps, *unit))
                });
                times.zip(&mut block.outcomes).map(settle).collect()
            }
        }
    }
}

#[inline(never)]
fn time_of_cell(cell: &Cell, heaps: &Heaps<'_>, unit: Option<Unit>) -> Option<i64> {
    time_of(&heaps.value(cell)?, unit).ok()
}

#[inline]
fn time_of(value: &Value<'_>, unit: Option<Unit>) -> Result<i64, Cow<'static, str>> {
    match value {
        Value::String(text) => read_timestamp(text).ok_or(Cow::Borrowed(
            "time: the text is not an ISO-8601 date and time",
        )),
        Value::Int(number) => {
            let unit = unit.ok_or(Cow::Borrowed(
                "time: a number needs the declaration's time.unit",
            ))?;
            let milliseconds = match unit {
                Unit::S => number.saturating_mul(1000),
                Unit::Ms => *number,
                Unit::Us => number.div_euclid(1000),
                Unit::Ns => number.div_euclid(1_000_000),
            };
            plausible(milliseconds)
        }
        Value::Decimal(number) => {
            let unit = unit.ok_or(Cow::Borrowed(
                "time: a number needs the declaration's time.unit",
            ))?;
            // Python, for example, writes epoch seconds with a fraction.
            let factor = match unit {
                Unit::S => crate::decimal::Decimal::from(1000).checked_mul(*number),
                Unit::Ms => Some(*number),
                Unit::Us => number.checked_div(1000.into()),
                Unit::Ns => number.checked_div(1_000_000.into()),
            };
            plausible(
                factor
                    .and_then(|number| number.floor().to_i64())
                    .unwrap_or(-1),
            )
        }
        Value::Double(number) => time_of_double(*number, unit),
        Value::Null => Err("time: the field is missing or null".into()),
        _ => Err("time: the field is neither text nor a number".into()),
    }
}

/// Goes by the digits that JSON would have, so that both give the same millisecond.
#[inline(never)]
fn time_of_double(number: f64, unit: Option<Unit>) -> Result<i64, Cow<'static, str>> {
    let decimal = crate::decimal::Decimal::parse(&number.to_string());
    time_of(&decimal.map_or(Value::Int(-1), Value::Decimal), unit)
}

fn plausible(milliseconds: i64) -> Result<i64, Cow<'static, str>> {
    if PLAUSIBLE_MS.contains(&milliseconds) {
        return Ok(milliseconds);
    }
    Err("time: outside the years 1980 to 2199; is time.unit right?".into())
}
