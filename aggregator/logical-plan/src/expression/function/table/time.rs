//! Functions over times, to the millisecond. They compute in UTC, unless the call has a zone.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use streamgauge_common::decimal::Decimal;

use super::prelude::*;
use crate::expression::function::calendar::{
    DAY_MS, TimePart, find_zone, from_milliseconds, time_of, to_milliseconds,
};
use crate::expression::function::zone::local;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("year(t)", &[Time], Returns::Integer, |call| {
        part(call, TimePart::Year)
    })
    .doc("The year")
    .example("year('2026-03-02 10:01:30')", "2026"),
    Function::new("quarter(t)", &[Time], Returns::Integer, |call| {
        part(call, TimePart::Quarter)
    })
    .doc("The quarter, from 1 to 4")
    .example("quarter('2026-03-02 10:01:30')", "1"),
    Function::new("month(t)", &[Time], Returns::Integer, |call| {
        part(call, TimePart::Month)
    })
    .doc("The month, from 1 to 12")
    .example("month('2026-03-02 10:01:30')", "3"),
    Function::new("week(t)", &[Time], Returns::Integer, |call| {
        part(call, TimePart::Week)
    })
    .doc("The week, numbered as in ISO 8601")
    .example("week('2026-03-02 10:01:30')", "10"),
    Function::new("dayofyear(t)", &[Time], Returns::Integer, |call| {
        part(call, TimePart::DayOfYear)
    })
    .doc("The day of the year, from 1")
    .example("dayofyear('2026-03-02 10:01:30')", "61"),
    Function::new("dayofmonth(t)", &[Time], Returns::Integer, |call| {
        part(call, TimePart::DayOfMonth)
    })
    .doc("The day of the month, from 1")
    .example("dayofmonth('2026-03-02 10:01:30')", "2"),
    Function::new("dayofweek(t)", &[Time], Returns::Integer, |call| {
        part(call, TimePart::DayOfWeek)
    })
    .doc("The day of the week; Sunday is 1")
    .example("dayofweek('2026-03-02 10:01:30')", "2"),
    Function::new("hour(t)", &[Time], Returns::Integer, |call| {
        part(call, TimePart::Hour)
    })
    .doc("The hour, from 0 to 23")
    .example("hour('2026-03-02 10:01:30')", "10"),
    Function::new("minute(t)", &[Time], Returns::Integer, |call| {
        part(call, TimePart::Minute)
    })
    .doc("The minute, from 0 to 59")
    .example("minute('2026-03-02 10:01:30')", "1"),
    Function::new("second(t)", &[Time], Returns::Integer, |call| {
        part(call, TimePart::Second)
    })
    .doc("The second, from 0 to 59")
    .example("second('2026-03-02 10:01:30')", "30"),
    Function::new(
        "extract(field FROM t)",
        &[Part, Time],
        Returns::Integer,
        |call| part(call, call.constant(0, Constant::part)?),
    )
    .flink(Flink::Template("EXTRACT({0} FROM {1})"))
    .doc("A field of the time. `EPOCH` is in whole seconds, as in Flink")
    .example("extract(EPOCH FROM '2026-03-02 10:00:00')", "1772445600"),
    FLOOR_TO,
    CEIL_TO,
    ADD_INTERVAL,
    Function::new(
        "timestampadd(unit, n, t)",
        &[Unit, Integer, Time],
        Returns::Timestamp,
        add,
    )
    .doc("`t` plus `n` units; a day that the resulting month lacks becomes its last day")
    .example(
        "timestampadd(MONTH, 1, '2026-01-31')",
        r#""2026-02-28T00:00:00.000Z""#,
    ),
    Function::new(
        "timestampdiff(unit, from, to)",
        &[Unit, Time, Time],
        Returns::Integer,
        |call| {
            let unit = call.constant(0, Constant::unit)?;
            Ok(Value::Int(match unit.about_ms() {
                unit_ms @ ..DAY_MS => -(call.instant(0)? - call.instant(1)?) / unit_ms,
                _ => unit.between(call.time(0)?, call.time(1)?),
            }))
        },
    )
    .doc("The number of whole units between two times")
    .example("timestampdiff(DAY, '2026-03-02', '2026-04-01')", "30"),
    Function::new(
        "date_format(t, 'format')",
        &[Time, OutputFormat],
        Returns::TimeText,
        |call| format(call, call.time(0)?, call.instant(0)?),
    )
    .doc("`t` formatted as a string")
    .example(
        "date_format('2026-03-02 14:05:00', 'd MMM, h:mm a')",
        r#""2 Mar, 2:05 PM""#,
    ),
    Function::new(
        "from_unixtime(seconds[, 'format'])",
        &[Long, OutputFormat],
        Returns::TimeText,
        |call| {
            let time = from_epoch(call, 1000)?;
            let time = time.ok_or_else(|| call.out_of_range())?;
            let shown = call.call.zone().map_or(time, |zone| local(zone, time));
            format(call, shown, to_milliseconds(time))
        },
    )
    .defaults(&["'yyyy-MM-dd HH:mm:ss'"])
    .doc("Seconds since the epoch, formatted as a string")
    .example("from_unixtime(1772445600)", r#""2026-03-02 10:00:00""#),
    Function::new(
        "convert_tz(t, from_zone, to_zone)",
        &[Time, Zone, Zone],
        Returns::TimeText,
        convert_zone,
    )
    .flink(Flink::Template(
        "CONVERT_TZ(DATE_FORMAT({0}, 'yyyy-MM-dd HH:mm:ss'), {1}, {2})",
    ))
    .doc("What the clocks of `to_zone` show when those of `from_zone` show `t`")
    .example(
        "convert_tz('2026-03-02 10:00:00', 'UTC', 'Asia/Tokyo')",
        r#""2026-03-02 19:00:00""#,
    ),
    CAST_TO_TIMESTAMP,
    TO_TIMESTAMP,
    Function::new(
        "to_timestamp(s, 'format')",
        &[AsText, InputFormat],
        Returns::Timestamp,
        |call| Ok(read(call, call.call.zone())?.map_or(Value::Null, timestamp)),
    )
    .doc("The timestamp that `s` spells in this format, or NULL")
    .example(
        "to_timestamp('02.03.2026 10:00', 'dd.MM.yyyy HH:mm')",
        r#""2026-03-02T10:00:00.000Z""#,
    ),
    Function::new(
        "to_timestamp_ltz(t)",
        &[Time],
        Returns::Timestamp,
        try_timestamp,
    )
    .flink(Flink::Template("{0}"))
    .doc("The same as `to_timestamp(t)`")
    .example(
        "to_timestamp_ltz(1772445600000)",
        r#""2026-03-02T10:00:00.000Z""#,
    ),
    Function::new(
        "to_timestamp_ltz(n, precision)",
        &[Number, Choice(&["0", "3"])],
        Returns::Timestamp,
        |call| {
            let is_in_seconds = call.constant(0, Constant::choice)? == "0";
            let time = from_epoch(call, if is_in_seconds { 1000 } else { 1 })?;
            Ok(time.map_or(Value::Null, timestamp))
        },
    )
    .flink(Flink::Template(
        "TO_TIMESTAMP_LTZ(CAST({0} * CAST(IF({1} = 0, 1000, 1) AS BIGINT) AS BIGINT), 3)",
    ))
    .doc(
        "The timestamp of `n` seconds (precision 0) or milliseconds (3) since the \
         epoch; NULL if out of range",
    )
    .example(
        "to_timestamp_ltz(1772445600, 0)",
        r#""2026-03-02T10:00:00.000Z""#,
    ),
    Function::new(
        "to_timestamp_ltz(s, 'format'[, zone])",
        &[AsText, InputFormat, Zone],
        Returns::Timestamp,
        |call| Ok(read(call, Some(&zone(call, 1)?))?.map_or(Value::Null, timestamp)),
    )
    .defaults(&["'UTC'"])
    .doc("Like `to_timestamp(s, 'format')`, for a string in the local time of a zone")
    .example(
        "to_timestamp_ltz('2026-03-02 19:00', 'yyyy-MM-dd HH:mm', 'Asia/Tokyo')",
        r#""2026-03-02T10:00:00.000Z""#,
    ),
    CAST_TO_DATE,
    TO_DATE,
    Function::new(
        "to_date(s, 'format')",
        &[AsText, InputFormat],
        Returns::Date,
        |call| Ok(read(call, None)?.map_or(Value::Null, date)),
    )
    .doc("The date that `s` spells in this format, or NULL")
    .example("to_date('02.03.2026', 'dd.MM.yyyy')", r#""2026-03-02""#),
    Function::new("unix_timestamp(t)", &[Time], Returns::Integer, |call| {
        Ok(call
            .instant(0)
            .map_or(Value::Null, |it| Value::Int(it / 1000)))
    })
    .flink(Flink::Template("EXTRACT(EPOCH FROM {0})"))
    .doc("The whole seconds since the epoch; NULL if `t` is no time")
    .example("unix_timestamp('2026-03-02 10:00:00')", "1772445600"),
    Function::new(
        "unix_timestamp(s, 'format')",
        &[AsText, InputFormat],
        Returns::Integer,
        |call| Ok(read(call, call.call.zone())?.map_or(Value::Null, epoch_seconds)),
    )
    .flink(Flink::Template(
        "NULLIF(UNIX_TIMESTAMP({0}, {1}), -9223372036854775808)",
    ))
    .doc("The same for the time that `s` spells in this format")
    .example("unix_timestamp('02.03.2026', 'dd.MM.yyyy')", "1772409600"),
];

pub(crate) const FLOOR_TO: Function = Function::new(
    "floor(t TO unit)",
    &[Time, Unit],
    Returns::Timestamp,
    |call| {
        let unit = call.constant(0, Constant::unit)?;
        call.timestamp(0, unit.floor(call.time(0)?), unit.about_ms())
    },
)
.syntax("floor")
.flink(Flink::Template("FLOOR({0} TO {1})"))
.doc("`t` rounded down to the start of a unit; weeks begin on Sunday")
.example(
    "floor('2026-03-02 10:01:30' TO HOUR)",
    r#""2026-03-02T10:00:00.000Z""#,
);

pub(crate) const CEIL_TO: Function = Function::new(
    "ceil(t TO unit)",
    &[Time, Unit],
    Returns::Timestamp,
    |call| {
        let unit = call.constant(0, Constant::unit)?;
        call.timestamp(0, unit.ceil(call.time(0)?), unit.about_ms())
    },
)
.syntax("ceil")
.flink(Flink::Template("CEIL({0} TO {1})"))
.doc("`t` rounded up to the start of a unit")
.example(
    "ceil('2026-03-02 10:01:30' TO HOUR)",
    r#""2026-03-02T11:00:00.000Z""#,
);

pub(crate) const ADD_INTERVAL: Function = Function::new(
    "t + INTERVAL 'n' unit",
    &[Unit, Integer, Time],
    Returns::Timestamp,
    add,
)
.syntax("INTERVAL")
.flink(Flink::Named("TIMESTAMPADD"))
.doc("`t` plus an interval, or minus it with `-`")
.example(
    "DATE '2026-03-02' - INTERVAL '90' MINUTE",
    r#""2026-03-01T22:30:00.000Z""#,
);

pub(crate) const CAST_TO_TIMESTAMP: Function = Function::new(
    "CAST(t AS TIMESTAMP)",
    &[Time],
    Returns::Timestamp,
    |call| call.timestamp(0, Some(call.time(0)?), 0),
)
.syntax("CAST")
.flink(Flink::Template("{0}"))
.doc("`t` as a timestamp; `TIMESTAMP_LTZ` is the same type")
.example(
    "CAST('2026-03-02 10:00:00' AS TIMESTAMP)",
    r#""2026-03-02T10:00:00.000Z""#,
);

pub(crate) const TO_TIMESTAMP: Function = Function::new(
    "to_timestamp(t)",
    &[Time],
    Returns::Timestamp,
    try_timestamp,
)
.flink(Flink::Template("{0}"))
.doc("Like the cast, but NULL if `t` is no time; also `TRY_CAST(t AS TIMESTAMP)`")
.example("to_timestamp('soon')", "null");

pub(crate) const CAST_TO_DATE: Function =
    Function::new("CAST(t AS DATE)", &[Time], Returns::Date, |call| {
        call.time(0).map(date)
    })
    .syntax("CAST")
    .flink(Flink::Template("CAST({0} AS DATE)"))
    .doc("The date of `t`")
    .example("CAST('2026-03-02 10:00:00' AS DATE)", r#""2026-03-02""#);

pub(crate) const TO_DATE: Function = Function::new("to_date(t)", &[Time], Returns::Date, |call| {
    Ok(call.time(0).map_or(Value::Null, date))
})
.flink(Flink::Template("CAST({0} AS DATE)"))
.doc("Like the cast, but NULL if `t` is no time; also `TRY_CAST(t AS DATE)`")
.example("to_date('2026-02-30')", "null");

fn timestamp(time: DateTime) -> Value<'static> {
    Value::Timestamp(to_milliseconds(time))
}

fn date(time: DateTime) -> Value<'static> {
    string(time.date().to_string())
}

fn epoch_seconds(time: DateTime) -> Value<'static> {
    Value::Int(TimePart::Epoch.of(time))
}

fn part(call: &Arguments<'_, '_>, part: TimePart) -> Outcome<'static> {
    use TimePart::{Epoch, Hour, Millisecond, Minute, Second};
    if part == Epoch {
        return Ok(Value::Int(call.instant(0)? / 1000));
    }
    let time = call.time(0).or_else(|error| {
        let is_of_clock = matches!(part, Hour | Minute | Second | Millisecond);
        let text = call.text(0).ok().filter(|text| text.contains(':'));
        let text = text.filter(|_| is_of_clock);
        let clock = text.and_then(|text| text.parse::<jiff::civil::Time>().ok());
        clock.map(|clock| clock.on(1970, 1, 1)).ok_or(error)
    });
    Ok(Value::Int(part.of(time?)))
}

pub(super) fn add<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let unit = call.constant(0, Constant::unit)?;
    // Add units shorter than a day as elapsed time, unaffected by changes of the UTC offset.
    let step_ms = Some(unit.about_ms()).filter(|it| *it >= DAY_MS);
    call.timestamp(
        1,
        unit.add(call.time(1)?, call.whole(0)?),
        step_ms.unwrap_or(0),
    )
}

fn try_timestamp<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    call.time(0)
        .map_or(Ok(Value::Null), |time| call.timestamp(0, Some(time), 0))
}

fn format(call: &Arguments<'_, '_>, time: DateTime, instant_ms: i64) -> Outcome<'static> {
    let format = call.constant(0, Constant::output_format)?;
    Ok(string(format.write(time, instant_ms, call.call.zone())))
}

/// Reads the first argument by the call's format. `zone` applies if the text names none. If the
/// format lacks the year, the compiler has added the record's timestamp as the last argument.
fn read(call: &Arguments<'_, '_>, zone: Option<&TimeZone>) -> Fallible<Option<DateTime>> {
    let format = call.constant(0, Constant::input_format)?;
    let sent_ms = match call.values.last() {
        Some(Value::Int(sent_ms @ 0..)) if format.lacks_year() => Some(*sent_ms),
        _ => None,
    };
    let time = format.read_text_in(&call.value(0).to_text(), zone, sent_ms);
    Ok(time.and_then(from_milliseconds))
}

/// Reads the first argument as a number of units since the epoch. A double is read by its JSON
/// digits, so that it gives the same millisecond as the JSON number would.
fn from_epoch(call: &Arguments<'_, '_>, unit_ms: i64) -> Fallible<Option<DateTime>> {
    let number = call.number(0)?;
    let exact = number
        .as_decimal()
        .or_else(|| Decimal::parse(&number.to_json()).ok());
    let time = exact.and_then(|exact| exact.checked_mul(unit_ms.into())?.floor().to_i64());
    Ok(time.and_then(from_milliseconds))
}

pub(super) fn zone(call: &Arguments<'_, '_>, at: usize) -> Fallible<TimeZone> {
    find_zone(call.text(at)?).ok_or_else(|| call.error("the time zone is unknown"))
}

/// Converts a local time between zones. As in Flink, an invalid time gives NULL, and an ambiguous
/// local time resolves to the later instant.
fn convert_zone<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (from, to) = (zone(call, 1)?, zone(call, 2)?);
    let instant =
        time_of(call.value(0)).and_then(|local| from.to_ambiguous_timestamp(local).later().ok());
    let shown = instant.map(|instant| to.to_datetime(instant).strftime("%Y-%m-%d %H:%M:%S"));
    Ok(shown.map_or(Value::Null, |shown| string(shown.to_string())))
}
