//! Reads `time_intervals`, in Alertmanager's syntax.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use jiff::tz::TimeZone;
use streamgauge_common::yaml::{Node, items};

use super::settings::{ConfigError, Notes, Settings, scalar};
use crate::matcher::Dialect;
use crate::routing::intervals::{DAY_MINUTES, Interval, Named};

pub(super) type Intervals = BTreeMap<String, Arc<Named>>;

const FIELDS: [&str; 6] = [
    "times",
    "weekdays",
    "days_of_month",
    "months",
    "years",
    "location",
];
const WEEKDAYS: &str = "sunday monday tuesday wednesday thursday friday saturday";
const MONTHS: &str =
    "january february march april may june july august september october november december";

/// Parses a list of named time intervals into `all`.
pub(super) fn read(
    list: &Node,
    all: &mut Intervals,
    dialect: Dialect,
    notes: &mut Notes,
) -> Result<(), ConfigError> {
    for node in items(list) {
        let settings = Settings::of(node, &["name", "time_intervals"])?;
        let name: Option<String> = settings.read("name")?;
        let name = name.ok_or_else(|| ConfigError::at(node, "an interval needs a name"))?;
        if all.contains_key(&name) {
            return Err(ConfigError::at(
                node,
                format!("{name} is defined twice; rename one"),
            ));
        }
        let mut intervals = Vec::new();
        for node in settings.items("time_intervals") {
            let fields = Settings::of(node, &FIELDS)?;
            match (empty_field(fields), dialect) {
                (None, _) => intervals.push(interval(fields)?),
                (Some(config_error), Dialect::Native) => return Err(config_error),
                (Some(config_error), Dialect::Alertmanager) => notes.warn(config_error),
            }
        }
        all.insert(name.clone(), Arc::new(Named { name, intervals }));
    }
    Ok(())
}

fn empty_field(settings: Settings<'_>) -> Option<ConfigError> {
    FIELDS.into_iter().find_map(|name| {
        let list = settings.get(name).filter(|list| items(list).is_empty())?;
        let reason = format!("{name} is empty and matches no time; fill or remove it");
        Some(ConfigError::at(list, reason))
    })
}

fn interval(settings: Settings<'_>) -> Result<Interval, ConfigError> {
    let ranges = |name: &str, examples: &str, value: fn(&str) -> Option<i32>| {
        let ranges = settings.items(name).iter().map(|node| {
            let text = scalar(node).unwrap_or_default();
            range(text, value).ok_or_else(|| {
                let reason =
                    format!("{name}: {text:?} is not an ascending range such as {examples}");
                ConfigError::at(node, reason)
            })
        });
        ranges.collect::<Result<Vec<_>, _>>()
    };
    let weekdays = "'monday:friday'; the week begins on Sunday, so write [saturday, sunday]";
    let times = settings.items("times").iter().map(times);
    Ok(Interval {
        times: times.collect::<Result<_, _>>()?,
        weekdays: ranges("weekdays", weekdays, |text| position(WEEKDAYS, text))?,
        days_of_month: ranges("days_of_month", "'1:7', '-3:-1' or '15'", |text| {
            let day = text.parse().ok();
            day.filter(|day| (-31..=31).contains(day) && *day != 0)
        })?,
        months: ranges("months", "'may:august', '1:3' or 'december'", |text| {
            let named = position(MONTHS, text).map(|at| at + 1);
            named.or(text.parse().ok().filter(|month| (1..=12).contains(month)))
        })?,
        years: ranges("years", "'2030:2032' or '2030'", |text| {
            text.parse().ok().filter(|year| *year > 0)
        })?,
        location: settings.get("location").map_or(Ok(TimeZone::UTC), zone)?,
    })
}

fn position(names: &str, name: &str) -> Option<i32> {
    let mut names = names.split(' ').zip(0..);
    let (_, at) = names.find(|(known, _)| known.eq_ignore_ascii_case(name))?;
    Some(at)
}

fn range(text: &str, value: fn(&str) -> Option<i32>) -> Option<RangeInclusive<i32>> {
    let (first, last) = text.split_once(':').unwrap_or((text, text));
    let (first, last) = (value(first)?, value(last)?);
    // A negative day counts from the end of the month.
    let is_ascending = match (first < 0, last < 0) {
        (false, true) => first <= 32 + last,
        (true, false) => false,
        _ => first <= last,
    };
    is_ascending.then_some(first..=last)
}

fn times(node: &Node) -> Result<Range<i32>, ConfigError> {
    let settings = Settings::of(node, &["start_time", "end_time"])?;
    let time = |name: &str| {
        let time = settings.get(name).and_then(scalar).and_then(minutes);
        time.ok_or_else(|| ConfigError::at(node, format!("{name} must be from '00:00' to '24:00'")))
    };
    let times = time("start_time")?..time("end_time")?;
    if times.is_empty() {
        let reason = "start_time must be before end_time; split a night into one range up to \
                      '24:00' and one from '00:00'";
        return Err(ConfigError::at(node, reason));
    }
    Ok(times)
}

fn minutes(text: &str) -> Option<i32> {
    let (hour, minute) = text.split_once(':').filter(|it| it.1.len() == 2)?;
    let (hour, minute): (u8, u8) = (hour.parse().ok()?, minute.parse().ok()?);
    let minutes = i32::from(hour) * 60 + i32::from(minute);
    (minute < 60 && minutes <= DAY_MINUTES).then_some(minutes)
}

fn zone(node: &Node) -> Result<TimeZone, ConfigError> {
    let name = scalar(node).unwrap_or_default();
    TimeZone::get(name).map_err(|_| {
        let why = match name {
            "Local" => "could differ between brokers",
            _ => "is not a time zone",
        };
        let reason = format!("location: {name:?} {why}; name one such as Europe/Berlin");
        ConfigError::at(node, reason)
    })
}
