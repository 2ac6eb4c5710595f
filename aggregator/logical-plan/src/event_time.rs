//! A record's event time, in milliseconds since the epoch.

use std::borrow::Cow;

use streamgauge_common::fault::Fault;
use streamgauge_common::timestamp::{PLAUSIBLE_MS, TimeReading, Unit};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::cell::{Cell, Heaps};
use streamgauge_formats::decode::columns::{Block, Outcome};
use streamgauge_formats::decode::{Field, PathStep, Projection, Row};

use crate::declaration::{Clock, Declaration, JoinTime, Text, Time};
use crate::expression::{CompileError, Expression, Scalar};

/// The source of the event time.
#[derive(Clone, Debug)]
pub enum EventTime {
    /// The Kafka record timestamp.
    Record,
    /// The time at which the broker stored the record. Records from before the topic had append
    /// times use their own timestamps, raised if necessary so that times never go backwards.
    Append,
    /// The clock time at which the job reads the record.
    Processing,
    Field {
        expression: Expression,
        unit: Option<Unit>,
        reading: TimeReading,
        /// If the field is `window_time`: the slot of `window_end`, from which it is computed.
        window_end: Option<usize>,
    },
}

/// The declared source of a topic's event times. The default is the timestamp of each record.
#[derive(Clone, Debug, Default)]
pub struct TimeSource {
    pub clock: Option<Clock>,
    pub field: Option<Scalar>,
    pub unit: Option<Unit>,
    pub format: Option<String>,
    pub time_zone: Option<String>,
}

impl TimeSource {
    /// The time source of a joined topic. `parse` returns the expression of its time field.
    pub fn of_join(time: &JoinTime, parse: impl Fn(&Text) -> Scalar) -> TimeSource {
        TimeSource {
            clock: None,
            field: time.field.as_ref().map(parse),
            unit: time.unit,
            format: time.format.clone(),
            time_zone: time.time_zone.clone(),
        }
    }

    /// Fills in a missing unit, format or time zone from `other`.
    pub fn or(self, other: TimeSource) -> TimeSource {
        TimeSource {
            unit: self.unit.or(other.unit),
            format: self.format.or(other.format),
            time_zone: self.time_zone.or(other.time_zone),
            ..self
        }
    }

    #[inline]
    pub fn place(&self) -> Text {
        self.field.as_deref().cloned().unwrap_or_default()
    }
}

impl Declaration {
    pub fn time_source(&self) -> TimeSource {
        let Time {
            clock,
            field,
            unit,
            format,
            time_zone,
            ..
        } = self.time.clone();
        TimeSource {
            clock,
            field: field.map(|it| self.scalar(&it)),
            unit,
            format,
            time_zone,
        }
    }

    pub fn time_of_join(&self, time: &JoinTime) -> TimeSource {
        TimeSource::of_join(time, |it| self.scalar(it))
    }
}

impl EventTime {
    pub fn compile(
        time: &TimeSource,
        projection: &mut Projection,
    ) -> Result<EventTime, CompileError> {
        let Some(field) = &time.field else {
            return Ok(match time.clock {
                None => EventTime::Record,
                Some(Clock::Append) => EventTime::Append,
                Some(Clock::Processing) => EventTime::Processing,
            });
        };
        let (format, zone) = (time.format.as_deref(), time.time_zone.as_deref());
        let reading = TimeReading::new(time.unit, format, zone).map_err(CompileError::new)?;
        let expression = field.compile(projection)?;
        // Mark the slot only if it has no format or zone, since decoders parse the texts of a
        // marked slot as UTC, once for all jobs.
        if let Some(slot) = expression.field_slot()
            && reading.reads_texts_as_usual()
        {
            projection.note_time(slot);
        }
        if let Some(slot) = expression.field_slot()
            && reading != TimeReading::default()
        {
            projection.note_time_settings(slot);
        }
        let window_end = (expression.text() == "window_time")
            .then(|| projection.slot(&[PathStep::Field("window_end".to_owned())]));
        Ok(EventTime::Field {
            expression,
            unit: time.unit,
            reading,
            window_end,
        })
    }

    /// Validates a `time.format`. `Err` has the reason why it is invalid.
    pub fn check_format(format: &str) -> Result<(), String> {
        TimeReading::new(None, Some(format), None).map(|_| ())
    }

    pub fn text(&self) -> String {
        match self {
            EventTime::Record => "record".to_string(),
            EventTime::Append => "append".to_string(),
            EventTime::Processing => "processing".to_string(),
            EventTime::Field {
                expression,
                reading,
                ..
            } => format!("{} {reading}", expression.text()),
        }
    }

    /// True if the times come from a broker's clock. They then follow the order of the records, and
    /// the clock alone determines when a window ends.
    pub fn follows_clock(&self) -> bool {
        matches!(self, EventTime::Append | EventTime::Processing)
    }

    /// True if, for the results of another job, this event time is the window's end to within 1 ms.
    pub fn is_end_of_result(&self) -> bool {
        match self {
            EventTime::Record => true,
            EventTime::Field {
                expression, unit, ..
            } => unit.is_none() && matches!(expression.text(), "window_end" | "window_time"),
            EventTime::Append | EventTime::Processing => false,
        }
    }

    /// Returns the row's event time. `Err` is the reason why the record is bad; it contains no
    /// record data, so that equal reasons can be counted. `earliest_ms` is the first instant after
    /// the partition's watermark (see `Plan::read`). [`EventTime::Processing`] returns it as the
    /// clock's time, since the runtime then keeps the watermark just behind its clock.
    pub fn read(&self, row: &Row<'_>, earliest_ms: i64) -> Result<i64, Cow<'static, str>> {
        let timestamp = row.record().timestamp;
        let (expression, reading) = match self {
            EventTime::Processing => return Ok(earliest_ms),
            EventTime::Record | EventTime::Append if timestamp < 0 => {
                return Err(Fault::NoTimestamp.text().into());
            }
            EventTime::Record => return Ok(timestamp),
            EventTime::Append => return Ok(timestamp.max(earliest_ms)),
            EventTime::Field {
                expression,
                reading,
                ..
            } => (expression, reading),
        };
        let read = |value: &Value<'_>| {
            let time = reading.read(value, timestamp)?;
            if reading.is_repeated(value, time, timestamp) {
                row.repeated_times.set(1);
            }
            Ok(time)
        };
        match expression.field_slot().map(|slot| row.field(slot)) {
            Some(Field::Value(value)) => return read(value).map_err(Cow::Borrowed),
            Some(Field::Instant(time)) => return Ok(*time),
            _ => {}
        }
        expression
            .look(row, |value| read(value).map_err(Cow::Borrowed))
            .unwrap_or_else(|error| Err(Cow::Owned(format!("time: {error}"))))
    }

    /// Like [`EventTime::read`], but accepts a record without a timestamp if `is_used` is false.
    #[inline]
    pub fn read_if(
        &self,
        is_used: bool,
        row: &Row<'_>,
        earliest_ms: i64,
    ) -> Result<i64, Cow<'static, str>> {
        match self {
            EventTime::Record if !is_used => Ok(row.record().timestamp),
            _ => self.read(row, earliest_ms),
        }
    }

    /// [`EventTime::read`] for a whole block, without `earliest_ms`. Marks records without a valid
    /// time as undecided.
    pub fn read_block(&self, block: &mut Block<'_>) -> Vec<i64> {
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
            EventTime::Field {
                expression,
                unit,
                reading,
                ..
            } => {
                let is_in_ms = *unit == Some(Unit::Ms) || *reading == TimeReading::default();
                let cells = expression.values(block);
                // Fast path without branches: usually all cells are timestamps or plausible
                // milliseconds.
                let mut are_simple = true;
                let times = Vec::from_iter(cells.iter().map(|cell| {
                    let time = cell.bits() as i64;
                    let is_number = *cell == Cell::of_number(time, 0);
                    let is_plausible = is_in_ms & is_number & PLAUSIBLE_MS.contains(&time);
                    are_simple &= is_plausible | cell.instant().is_some();
                    time
                }));
                if are_simple {
                    return times;
                }
                let times = cells.iter().zip(block.heads).map(|(cell, head)| {
                    cell.instant()
                        .or_else(|| time_of_cell(cell, &block.heaps, reading, head.timestamp))
                });
                times.zip(&mut block.outcomes).map(settle).collect()
            }
        }
    }
}

#[inline(never)]
fn time_of_cell(
    cell: &Cell,
    heaps: &Heaps<'_>,
    reading: &TimeReading,
    sent_ms: i64,
) -> Option<i64> {
    let value = heaps.value(cell)?;
    let time = reading.read(&value, sent_ms).ok();
    time.filter(|time| !reading.is_repeated(&value, *time, sent_ms))
}
