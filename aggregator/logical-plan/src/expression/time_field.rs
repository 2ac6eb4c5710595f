//! The time field of a job in expressions. `hour(t)` and a comparison of `t` with a time read it as
//! the job reads its event time: in `time.unit`, `time.format` and `time.time_zone`.

use std::sync::Arc;

use streamgauge_formats::decode::naming::{Naming, TimeField};

use crate::declaration::{Declaration, Within};
use crate::event_time::{EventTime, TimeSource};

/// The time fields of all inputs whose event time is a plain field.
pub fn time_fields_of(declaration: &Declaration) -> Vec<TimeField> {
    let (time, alias) = (
        &declaration.time_source(),
        declaration.from.alias.as_deref(),
    );
    let joined = (1..).zip(&declaration.join).filter_map(|(input, join)| {
        let Some(own) = &join.time else {
            return time_field_of(input, time, alias).filter(|_| join.within != Within::Table);
        };
        let own = declaration.time_of_join(own).or(time.clone());
        time_field_of(input, &own, join.source.alias.as_deref())
    });
    let first = time_field_of(0, time, alias);
    first.into_iter().chain(joined).collect()
}

pub fn time_field_of(input: usize, time: &TimeSource, alias: Option<&str>) -> Option<TimeField> {
    let mut projection = Naming::of_one(alias).for_types();
    let event_time = EventTime::compile(time, &mut projection).ok()?;
    let EventTime::Field {
        expression,
        reading,
        ..
    } = event_time
    else {
        return None;
    };
    let path = projection.path(expression.field_slot()?).to_vec();
    let without_format = TimeSource {
        format: None,
        ..time.clone()
    };
    let of_literals = EventTime::compile(&without_format, &mut projection).ok()?;
    let EventTime::Field {
        reading: of_literals,
        ..
    } = of_literals
    else {
        return None;
    };
    Some(TimeField {
        input,
        path,
        reading: Arc::new(reading),
        of_literals: Arc::new(of_literals),
    })
}
