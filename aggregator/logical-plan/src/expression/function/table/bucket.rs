//! The functions over times that come from PostgreSQL and DuckDB: buckets, fields and time zones.

use jiff::civil::{DateTime, date};
use streamgauge_common::decimal::Decimal;
use streamgauge_common::timestamp::interval::Interval;
use streamgauge_common::value::sortable_text;

use super::prelude::*;
use super::time::{add, zone};
use crate::expression::compute::time_difference;
use crate::expression::function::calendar::{
    DAY_MS, TimePart, TimeUnit, WEEK_MS, from_milliseconds, month_number, time_of, to_milliseconds,
};
use crate::expression::function::zone::{instant_in, local, wall_clock_text};

/// The default bucket origins: a Monday for fixed widths, and 1 January for months.
const FIRST_MONDAY: DateTime = date(2000, 1, 3).at(0, 0, 0, 0);
const FIRST_MONTH: DateTime = date(2000, 1, 1).at(0, 0, 0, 0);

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(
        "date_trunc('unit', t)",
        &[Unit, Time],
        Returns::Timestamp,
        |call| {
            let unit = call.constant(0, Constant::unit)?;
            call.timestamp(0, truncated(unit, call.time(0)?), unit.about_ms())
        },
    )
    .aliases(&["datetrunc"])
    .flink(Flink::Computed(|all| {
        Some(floor_in_flink(all.first()?, all.get(1)?))
    }))
    .doc("Like `floor(t TO unit)`, but weeks begin on Monday")
    .example(
        "date_trunc('week', '2026-03-04 10:01:30')",
        r#""2026-03-02T00:00:00.000Z""#,
    ),
    Function::new(
        "time_bucket(interval, t[, origin])",
        &[Width, Time, Time],
        Returns::Timestamp,
        |call| {
            let width = call.constant(0, Constant::width)?;
            let start = bucket(width, call.time(0)?, call.optional(1, Arguments::time)?);
            call.timestamp(0, start, width.fixed_ms().unwrap_or(DAY_MS))
        },
    )
    .optional(1)
    .flink(Flink::Computed(bucket_in_flink))
    .doc(
        "The start of the bucket of this width. Buckets count from `origin`, by default Monday \
         2000-01-03, or January for months. A zone can stand in the place of `origin`",
    )
    .example(
        "time_bucket(INTERVAL '5 minutes', '2026-03-02 10:07:30')",
        r#""2026-03-02T10:05:00.000Z""#,
    ),
    Function::new(
        "date_part('field', t)",
        &[Part, Time],
        Returns::Number,
        date_part,
    )
    .aliases(&["datepart"])
    .flink(Flink::Computed(part_in_flink))
    .doc(
        "Like `extract`, but Sunday is 0 in `dow`, `epoch` has a fraction, and `millisecond` \
             and smaller fields include the seconds",
    )
    .example("date_part('dow', '2026-03-02')", "1"),
    Function::new(
        "time_difference(later, earlier)",
        &[Time, Time],
        Returns::Number,
        |call| {
            let is_exact = call.call.zone().is_none();
            match time_difference(call.value(0), call.value(1)).filter(|_| is_exact) {
                Some(difference) => Ok(difference),
                None => Ok(Value::Int(call.instant(0)? - call.instant(1)?)),
            }
        },
    )
    .flink(Flink::Unsupported)
    .doc("The milliseconds between two times; also `later - earlier`, unless both are numbers")
    .example(
        "time_difference('2026-03-02 10:00:01.5', '2026-03-02 10:00:00')",
        "1500",
    ),
    Function::new(
        "date_diff('unit', from, to)",
        &[Unit, Time, Time],
        Returns::Integer,
        date_diff,
    )
    .aliases(&["datediff"])
    .flink(Flink::Computed(difference_in_flink))
    .doc("The number of starts of a unit that lie after `from`, up to `to`")
    .example(
        "date_diff('day', '2026-03-02 23:00:00', '2026-03-03 01:00:00')",
        "1",
    ),
    Function::new(
        "dateadd('unit', n, t)",
        &[Unit, Integer, Time],
        Returns::Timestamp,
        add,
    )
    .aliases(&["date_add"])
    .flink(Flink::Named("TIMESTAMPADD"))
    .doc("The same as `timestampadd`")
    .example(
        "dateadd('hour', 2, '2026-03-02')",
        r#""2026-03-02T02:00:00.000Z""#,
    ),
    Function::new("epoch_ms(x)", &[Alike], Returns::Scalar, |call| {
        let time =
            time_of(call.value(0)).ok_or_else(|| call.wrong_type(0, "a time or a number"))?;
        Ok(match call.value(0).is_number() {
            true => Value::Timestamp(to_milliseconds(time)),
            false => Value::Int(call.instant(0)?),
        })
    })
    .flink(Flink::OfTimes)
    .doc("The milliseconds since the epoch of a time, or the timestamp of such a number")
    .example("epoch_ms('2026-03-02T10:00:00Z')", "1772445600000"),
    AT_TIME_ZONE,
    WITH_TIME_ZONE,
];

pub const AT_TIME_ZONE: Function = Function::new(
    "t AT TIME ZONE zone",
    &[Time, Zone],
    Returns::TimeText,
    |call| {
        let (written, zone) = (call.written_time(0)?, zone(call, 1)?);
        Ok(match call.is_wall_clock(0) {
            true => Value::Timestamp(instant_in(&zone, to_milliseconds(written))),
            false => wall_clock_text(local(&zone, written)),
        })
    },
)
.syntax("AT TIME ZONE")
.flink(Flink::OfTimes)
.doc(
    "What the clocks of the zone show at an instant. For a time without an offset, the \
         instant at which they show it",
)
.example(
    "'2026-03-02T10:00:00Z' AT TIME ZONE 'Asia/Tokyo'",
    r#""2026-03-02 19:00:00""#,
);

pub const WITH_TIME_ZONE: Function = Function::new(
    "with_time_zone(t, 'zone')",
    &[Alike, LiteralZone],
    Returns::Alike,
    |call| {
        let time = call.value(0).instant().filter(|_| call.is_wall_clock(0));
        Ok(match time {
            Some((_, below)) => string(sortable_text(call.instant(0)?, below) + "Z"),
            None => call.value(0).clone(),
        })
    },
)
.flink(Flink::OfTimes)
.doc(
    "As the argument of another function, makes that compute in the zone. Elsewhere, reads a time \
     without an offset in the zone",
)
.example(
    "with_time_zone('2026-03-02 19:00:00', 'Asia/Tokyo')",
    r#""2026-03-02T10:00:00.000Z""#,
);

fn truncated(unit: TimeUnit, time: DateTime) -> Option<DateTime> {
    match unit {
        TimeUnit::Milliseconds(WEEK_MS) => floor_from(FIRST_MONDAY, WEEK_MS, time),
        _ => unit.floor(time),
    }
}

fn floor_from(origin: DateTime, width_ms: i64, time: DateTime) -> Option<DateTime> {
    let time_ms = to_milliseconds(time);
    let past_ms = (time_ms - to_milliseconds(origin)).checked_rem_euclid(width_ms)?;
    from_milliseconds(time_ms.checked_sub(past_ms)?)
}

fn bucket(width: Interval, time: DateTime, origin: Option<DateTime>) -> Option<DateTime> {
    if let Some(width_ms) = width.fixed_ms() {
        return floor_from(origin.unwrap_or(FIRST_MONDAY), width_ms, time);
    }
    let months = month_number(time) - month_number(origin.unwrap_or(FIRST_MONTH));
    let month = TimeUnit::Months(1);
    month.add(
        month.floor(time)?,
        -months.checked_rem_euclid(width.months)?,
    )
}

fn date_part<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (part, time) = (call.constant(0, Constant::part)?, call.time(0)?);
    let with_seconds = |per_second: i64| TimePart::Second.of(time) * per_second + part.of(time);
    Ok(Value::Int(match part {
        TimePart::Epoch => {
            let seconds = Decimal::new(call.instant(0)?.into(), 3);
            return Ok(seconds.map_or(Value::Null, |it| Value::from_decimal(it.normalized())));
        }
        TimePart::DayOfWeek => part.of(time) - 1,
        TimePart::Millisecond => with_seconds(1000),
        TimePart::Microsecond => with_seconds(1_000_000),
        TimePart::Nanosecond => with_seconds(1_000_000_000),
        _ => part.of(time),
    }))
}

fn date_diff<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let unit = call.constant(0, Constant::unit)?;
    let start = |at: usize| -> Fallible<DateTime> {
        let time = call.time(at)?;
        // Measure units shorter than a day in elapsed time, unaffected by changes of the UTC
        // offset.
        let offset_ms = match unit.about_ms() < DAY_MS {
            true => to_milliseconds(time) - call.instant(at)?,
            false => 0,
        };
        let start = truncated(unit, time).map(|start| to_milliseconds(start) - offset_ms);
        start
            .and_then(from_milliseconds)
            .ok_or_else(|| call.out_of_range())
    };
    Ok(Value::Int(unit.between(start(0)?, start(1)?)))
}

fn floor_in_flink(unit: &str, time: &str) -> String {
    match unit {
        "MILLISECOND" => time.to_owned(),
        "WEEK" => format!("TIMESTAMPADD(DAY, 1, FLOOR(TIMESTAMPADD(DAY, -1, {time}) TO WEEK))"),
        _ => format!("FLOOR({time} TO {unit})"),
    }
}

/// Flink SQL for `time_bucket`. The width is a number and `MONTH`, `SECOND` or `MILLISECOND`.
fn bucket_in_flink(arguments: &[String]) -> Option<String> {
    let (width, unit) = arguments.first()?.split_once(' ')?;
    let count = |time: &str| match unit {
        "MONTH" => format!("(YEAR({time}) * 12 + MONTH({time}))"),
        "SECOND" => format!("EXTRACT(EPOCH FROM {time})"),
        _ => epoch_ms_in_flink(time),
    };
    let default = if unit == "MONTH" {
        FIRST_MONTH
    } else {
        FIRST_MONDAY
    };
    let default = format!("TIMESTAMP '{} 00:00:00'", default.date());
    let (time, origin) = (arguments.get(1)?, arguments.get(2).unwrap_or(&default));
    let past = format!(
        "MOD(MOD({} - {}, {width}) + {width}, {width})",
        count(time),
        count(origin)
    );
    Some(format!(
        "TIMESTAMPADD({unit}, -CAST({past} AS INT), FLOOR({time} TO {unit}))"
    ))
}

fn epoch_ms_in_flink(time: &str) -> String {
    format!("(EXTRACT(EPOCH FROM {time}) * 1000 + EXTRACT(MILLISECOND FROM {time}))")
}

fn part_in_flink(arguments: &[String]) -> Option<String> {
    let (part, time) = (arguments.first()?, arguments.get(1)?);
    let field = |name: &str| format!("EXTRACT({name} FROM {time})");
    let with_seconds = |factor: i64| format!("({} * {factor} + {})", field("SECOND"), field(part));
    Some(match part.as_str() {
        "EPOCH" => format!("({} + {} * 0.001)", field(part), field("MILLISECOND")),
        "DOW" => format!("({} - 1)", field(part)),
        "MILLISECOND" => with_seconds(1000),
        "MICROSECOND" => with_seconds(1_000_000),
        "NANOSECOND" => with_seconds(1_000_000_000),
        _ => field(part),
    })
}

fn difference_in_flink(arguments: &[String]) -> Option<String> {
    let [unit, from, to] = arguments else {
        return None;
    };
    // Flink computes differences in whole seconds, so milliseconds use epoch arithmetic below.
    let [start, end] = [from, to].map(|time| floor_in_flink(unit, time));
    Some(match unit.as_str() {
        "MILLISECOND" => format!("({} - {})", epoch_ms_in_flink(to), epoch_ms_in_flink(from)),
        _ => format!("TIMESTAMPDIFF({unit}, {start}, {end})"),
    })
}
