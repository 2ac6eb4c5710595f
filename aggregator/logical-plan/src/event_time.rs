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
    /// The time at which the broker stored the record. Records of before the topic had append times
    /// count at their own timestamps, but not before those that they follow.
    Append,
    /// The clock at which the job reads the record.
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
    /// `parse` gives the expression of the field.
    pub fn of_join(time: &JoinTime, parse: impl Fn(&Text) -> Scalar) -> TimeSource {
        TimeSource {
            clock: None,
            field: time.field.as_ref().map(parse),
            unit: time.unit,
            format: time.format.clone(),
            time_zone: time.time_zone.clone(),
        }
    }

    /// Takes the settings that this one leaves out from another.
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
        // Decoders read the texts of a noted field as UTC, once for all jobs.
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

    /// `Err` says why a text is no `time.format`.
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
            EventTime::Field {
                expression, unit, ..
            } => unit.is_none() && matches!(expression.text(), "window_end" | "window_time"),
            EventTime::Append | EventTime::Processing => false,
        }
    }

    /// `Err` says why the record is bad. The text holds no data of the record, so that reasons can
    /// be counted. For `earliest_ms` see `Plan::read`. With
    /// [`EventTime::Processing`] the runtime keeps the watermark right behind its clock, so that
    /// this is the clock's time.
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

    /// Like [`EventTime::read`]. Unless the time `is_used`, a record needs no timestamp.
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

    /// Like [`EventTime::read`] without an earliest time. Records without a time become undecided.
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
                // Mostly all times are of a simple kind, and then need no loop with branches.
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
