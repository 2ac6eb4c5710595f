//! The time field of a job in expressions. `hour(t)` and a comparison of `t` with a time read it as
//! the job reads its event time: in `time.unit`, `time.format` and `time.time_zone`.

use std::sync::Arc;

use super::naming::Naming;
use crate::declaration::{Declaration, Time, Within};
use crate::decode::{PathStep, Projection};
use crate::plan::EventTime;
use crate::value::Value;

#[derive(Clone, Debug)]
pub(crate) struct TimeField {
    pub input: usize,
    pub path: Vec<PathStep>,
    event_time: Arc<EventTime>,
    /// Reads literals, which have the field's zone but not its format.
    of_literals: Arc<EventTime>,
}

impl PartialEq for TimeField {
    fn eq(&self, other: &TimeField) -> bool {
        self.input == other.input && self.path == other.path
    }
}

impl TimeField {
    /// Those of all inputs whose event time is a plain field.
    pub fn of_inputs(declaration: &Declaration) -> Vec<TimeField> {
        let (time, alias) = (&declaration.time, declaration.from.alias.as_deref());
        let joined = (1..).zip(&declaration.join).filter_map(|(input, join)| {
            let Some(own) = &join.time else {
                return TimeField::new(input, time, alias).filter(|_| join.within != Within::Table);
            };
            let own = Time {
                field: own.field.clone(),
                unit: own.unit.or(time.unit),
                format: own.format.clone().or(time.format.clone()),
                time_zone: own.time_zone.clone().or(time.time_zone.clone()),
                ..time.clone()
            };
            TimeField::new(input, &own, join.source.alias.as_deref())
        });
        let first = TimeField::new(0, time, alias);
        first.into_iter().chain(joined).collect()
    }

    fn new(input: usize, time: &Time, alias: Option<&str>) -> Option<TimeField> {
        let mut projection = Projection::with_naming(Naming::of_one(alias));
        let event_time = EventTime::compile(time, &mut projection).ok()?;
        let EventTime::Field { expression, .. } = &event_time else {
            return None;
        };
        let path = projection.path(expression.field_slot()?).to_vec();
        let without_format = Time {
            format: None,
            ..time.clone()
        };
        Some(TimeField {
            input,
            path,
            event_time: Arc::new(event_time),
            of_literals: Arc::new(EventTime::compile(&without_format, &mut projection).ok()?),
        })
    }

    /// The milliseconds since the epoch that a value of the field means. `sent_ms` is the record's
    /// Kafka timestamp.
    pub fn read(&self, value: &Value<'_>, sent_ms: i64) -> Option<i64> {
        read(&self.event_time, value, sent_ms)
    }

    /// The same for a literal with which the field is compared.
    pub fn read_literal(&self, text: &str) -> Option<i64> {
        read(&self.of_literals, &Value::String(text.into()), -1)
    }
}

fn read(event_time: &EventTime, value: &Value<'_>, sent_ms: i64) -> Option<i64> {
    match event_time {
        EventTime::Field { reading, .. } => reading.read(value, sent_ms).ok(),
        _ => None,
    }
}
