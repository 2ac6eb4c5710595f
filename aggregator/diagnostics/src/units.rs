//! Finds epoch times that are read as milliseconds although they have another unit, in declared
//! columns and in record timestamps.

use streamgauge_common::timestamp::{Epoch, Unit};
use streamgauge_logical_plan::expression::{CastTarget, Node, Parameter, Returns, TimeForm};
use streamgauge_physical_plan::observed::Observed;
use streamgauge_physical_plan::plan::{EventTime, Plan};

use crate::sites::Sampler;
use crate::texts::name_of;
use crate::{Warning, WarningKind};

/// The warning for a job whose event time is the record timestamp, if that is in seconds.
pub(crate) fn in_timestamps(plan: &Plan, observed: &Observed) -> Option<Warning> {
    let goes_by_them = matches!(plan.event_time, EventTime::Record) && plan.can_be_late();
    let seconds = (observed.samples.iter().find_map(|it| it.seconds)).filter(|_| goes_by_them)?;
    let advice = format!(
        "{seconds} is in 1970: let the producer send milliseconds, or take _timestamp * 1000 as \
         the time"
    );
    let summary = "the timestamps of the records are in seconds".to_owned();
    Some(Warning::new(WarningKind::MisreadValues, summary, &advice))
}

/// The warning for a call whose time argument has sampled epoch values in a unit other than ms.
pub(crate) fn in_node(place: &str, node: &Node, sample: Sampler<'_>) -> Option<Warning> {
    let Node::Call(call) = node else {
        return None;
    };
    let parameters = call.function.parameters().filter(|it| !it.is_constant());
    let mut times = parameters
        .zip(&call.arguments)
        .filter(|(parameter, node)| *parameter == Parameter::Time && node.as_written() == *node);
    let (time, unit) = times.find_map(|(_, time)| {
        let values = sample(time);
        let mut units = values.iter().filter_map(Epoch::of).map(|it| it.unit);
        Some((time, units.find(|unit| *unit != Unit::Ms)?))
    })?;
    let name = name_of(time).unwrap_or("…");
    let (units, outcome, converted) = match unit {
        Unit::S => ("seconds", "fall into 1970", format!("{name}, 0")),
        Unit::Us => ("microseconds", "are no times", format!("{name} / 1000, 3")),
        _ => (
            "nanoseconds",
            "are no times",
            format!("{name} / 1000000, 3"),
        ),
    };
    let advice = format!("they {outcome}: write to_timestamp_ltz({converted})");
    let summary = format!("`{place}` read epoch {units} as milliseconds");
    Some(Warning::new(WarningKind::MisreadValues, summary, &advice))
}

/// The warning for casting a number such as 20260101, or a spreadsheet's 46085, to a date.
pub(crate) fn in_date(place: &str, node: &Node, sample: Sampler<'_>) -> Option<Warning> {
    const FIRST_DAY_MS: std::ops::Range<f64> = 1.0..86_400_000.0;
    let Node::Call(call) = node else {
        return None;
    };
    let is_cast = call.function.returns == Returns::Date
        && call.function.parameters().take(2).eq([Parameter::Time]);
    let is_checked =
        |it: &&Node| matches!(it, Node::Cast(_, CastTarget::Time(TimeForm::OnlyEpoch), _));
    let time = call
        .arguments
        .first()
        .filter(|it| is_cast && !is_checked(it))?
        .as_written();
    let mut numbers = sample(time).into_iter().filter(|it| it.is_number());
    let number = numbers.find(|it| it.to_f64().is_some_and(|it| FIRST_DAY_MS.contains(&it)))?;
    let (number, name) = (number.to_json(), name_of(time).unwrap_or("…"));
    let remedy = match number.parse() {
        Ok(10_000_000_u32..) => format!("write to_date({name}, 'yyyyMMdd')"),
        _ => {
            format!(
                "for days, write timestampadd(DAY, {name}, DATE '1970-01-01'), or '1899-12-30' for a spreadsheet"
            )
        }
    };
    let summary = format!("`{place}` read numbers as milliseconds since 1970");
    Some(Warning::new(
        WarningKind::MisreadValues,
        summary,
        &format!("{number} became 1970-01-01: {remedy}"),
    ))
}
