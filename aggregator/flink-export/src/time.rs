//! Translates times, and the calls of functions over them.
//!
//! An export represents times as strings, as a job's results do. A function receives each as a
//! TIMESTAMP, which does not depend on Flink's session time zone, and a time that it returns
//! becomes a string again. A call with a zone follows `expression/function/zone.rs`: it computes in
//! the zone's local time, and converts its result back.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::Expr;
use streamgauge_common::timestamp::interval::Interval;
use streamgauge_common::timestamp::{PLAUSIBLE_MS, Unit, timestamp_text};
use streamgauge_logical_plan::expression::dialect::{interval_of, standard_root};
use streamgauge_logical_plan::expression::{
    AT_TIME_ZONE, Invocation, Parameter, Returns, WITH_TIME_ZONE, find_zone, is_over_time_zone,
    is_wall_clock, keyword_of, passes_wall_clock, time_literal,
};

use crate::clock::{Clock, Time, UTC, utc_text};
use crate::expression::{Scope, Translator, Type, Typed, text_of};
use crate::input::{EventTime, time_of_number};
use crate::literal;
use crate::position::{YEAR_1_MS, sortable_ms};

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
const UNITS_OF_CLOCKS: [&str; 4] = ["MILLISECOND", "SECOND", "MINUTE", "HOUR"];

/// Which times without an offset remain wall-clock times. See `expression/compile/zone.rs`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kept {
    Texts,
    /// `Texts`, plus typed literals, computed timestamps, and the time field of a job in UTC.
    Computed,
    /// `Computed`, plus the time field of a job that has a time zone.
    All,
}

impl Translator<'_> {
    /// Translates a call of any scalar function.
    pub fn call(&mut self, expr: &Expr, call: &Invocation, wanted: Type) -> Result<Typed, String> {
        let zone = self.zone_of(call)?;
        let is_in_utc = zone.is_none() && self.time_zone == "UTC";
        match (call.function.name(), &call.arguments[..]) {
            (_, [value, zone]) if *call.function == WITH_TIME_ZONE => {
                self.read_in_zone(value, zone, wanted)
            }
            ("epoch_ms", [value]) => self.epoch_ms(value, zone.as_deref()),
            ("from_unixtime", [seconds, format]) if !is_in_utc => {
                let seconds = self.argument(Parameter::Long, seconds)?;
                let time = self.of_epoch(&format!("CAST({seconds} AS BIGINT) * 1000"));
                let format = self.argument(Parameter::OutputFormat, format)?;
                let sql = format!("DATE_FORMAT({}, {format})", time.local(zone.as_deref()));
                Ok((sql, Type::Text))
            }
            ("unix_timestamp", [text, format]) if !is_in_utc => {
                let text = self.argument(Parameter::AsText, text)?;
                let format = self.argument(Parameter::InputFormat, format)?;
                let read = Time::wall(format!("TO_TIMESTAMP({text}, {format})"));
                let time = self.first_instant(&read, zone.as_deref());
                Ok((format!("EXTRACT(EPOCH FROM {time})"), Type::Whole))
            }
            _ if gives_time(call) => {
                let time = self.computed_time(expr, call, Kept::Texts)?;
                Ok(match call.function.returns {
                    Returns::Date => (format!("CAST({} AS STRING)", date(&time)), Type::Text),
                    _ => (time.text(), Type::Text),
                })
            }
            _ => {
                let times = self.times(call, Kept::Texts)?;
                let times = times.iter().map(|it| reading(call, it, zone.as_deref()));
                self.scalar(call, &Vec::from_iter(times), wanted)
            }
        }
    }

    /// Translates a time into a TIMESTAMP in UTC. A string without an offset is taken as written.
    pub fn timestamp(&mut self, expr: &Expr) -> Result<String, String> {
        Ok(self.time(expr, Kept::Texts)?.written)
    }

    /// The TIMESTAMP to print in a cast to a string: local time if `expr` uses a named zone.
    pub fn shown_timestamp(&mut self, expr: &Expr) -> Result<String, String> {
        let zone = call_of(expr).map_or(Ok(None), |call| self.zone_of(&call))?;
        let zone = zone.filter(|it| !it.starts_with("'GMT+") && !it.starts_with("'GMT-"));
        Ok(self.time(expr, Kept::Texts)?.local(zone.as_deref()))
    }

    /// Translates an event time into a TIMESTAMP_LTZ. A time without an offset is read in `zone`.
    pub fn event_time(&mut self, expr: &Expr, zone: Option<&str>) -> Result<String, String> {
        let time = self.time(expr, Kept::Texts)?;
        Ok(match zone {
            None if self.time_zone == "UTC" => {
                format!("CAST({} AS TIMESTAMP_LTZ(3))", time.written)
            }
            _ => time.first_instant(zone.unwrap_or(UTC)),
        })
    }

    /// Translates an operand that is compared with a time field whose strings are local to `zone`.
    pub fn beside_local_time(&mut self, expr: &Expr, zone: &str) -> Result<String, String> {
        let time = self.time(expr, Kept::Computed)?;
        Ok(self.first_instant(&time, Some(zone)))
    }

    /// Translates a time zone. A literal becomes its IANA name, the only spelling Java accepts.
    pub fn zone(&mut self, zone: &Expr) -> Result<String, String> {
        let known = text_of(zone).ok().and_then(find_zone);
        match known.as_ref().and_then(|it| it.iana_name()) {
            Some(name) => Ok(literal(name)),
            None => self.sql(zone, Type::Text),
        }
    }

    fn zone_of(&mut self, call: &Invocation) -> Result<Option<String>, String> {
        call.zone.as_ref().map(|it| self.zone(it)).transpose()
    }

    /// Translates `with_time_zone` outside a time function. Non-string values are left unchanged.
    fn read_in_zone(&mut self, value: &Expr, zone: &Expr, wanted: Type) -> Result<Typed, String> {
        let (sql, found) = self.typed(value, wanted)?;
        if found != Type::Text {
            return Ok((sql, found));
        }
        let (time, zone) = (self.time(value, Kept::Texts)?, self.zone(zone)?);
        let instant = utc_text(&time.instant(Some(&zone)));
        Ok(match time.clock {
            Clock::WallIf(_) => (time.clock.choose(&instant, &sql), found),
            _ => (instant, found),
        })
    }

    fn epoch_ms(&mut self, value: &Expr, zone: Option<&str>) -> Result<Typed, String> {
        let (sql, found) = self.typed(value, Type::Unknown)?;
        if found >= Type::Whole {
            let time = self.of_epoch(&format!("CAST(FLOOR({sql}) AS BIGINT)"));
            return Ok((time.text(), Type::Text));
        }
        let time = self.time(value, Kept::Texts)?.instant(zone);
        let sql = format!("(EXTRACT(EPOCH FROM {time}) * 1000 + EXTRACT(MILLISECOND FROM {time}))");
        Ok((sql, Type::Whole))
    }

    /// Translates those arguments of a call that are times.
    fn times(&mut self, call: &Invocation, kept: Kept) -> Result<Vec<Time>, String> {
        let arguments = call.function.parameters().zip(&call.arguments);
        let times = arguments.filter(|(parameter, _)| *parameter == Parameter::Time);
        times.map(|(_, time)| self.time(time, kept)).collect()
    }

    fn time(&mut self, expr: &Expr, kept: Kept) -> Result<Time, String> {
        let expr = &standard_root(expr);
        if let Some((written, time_ms)) = time_literal(expr) {
            let may_be_wall = match expr {
                Expr::TypedLiteral { .. } if self.type_of(expr) == DeclaredType::Date => true,
                Expr::TypedLiteral { sql_type, .. } => {
                    kept != Kept::Texts && sql_type.is_without_zone()
                }
                _ => true,
            };
            let text = timestamp_text(time_ms).replace('T', " ").replace('Z', "");
            let sql = format!("TIMESTAMP {}", literal(&text));
            return Ok(match may_be_wall && is_wall_clock(written) {
                true => Time::wall(sql),
                false => Time::utc(sql),
            });
        }
        match call_of(expr) {
            Some(call) if gives_time(&call) => self.computed_time(expr, &call, kept),
            Some(call) if *call.function == WITH_TIME_ZONE && call.arguments.len() == 2 => {
                let time = self.time(&call.arguments[0], Kept::Texts)?;
                let zone = self.zone(&call.arguments[1])?;
                Ok(Time::utc(time.instant(Some(&zone))))
            }
            _ => self.time_of_value(expr, kept),
        }
    }

    /// Translates a string or number expression that is used as a time.
    fn time_of_value(&mut self, expr: &Expr, kept: Kept) -> Result<Time, String> {
        let (sql, found) = self.typed(expr, Type::Unknown)?;
        if let Some(event_time) = self.event_time_of(&sql) {
            return Ok(Time::utc(self.in_utc(&event_time)));
        }
        if let Some(unit) = self.time_numbers.get(&sql) {
            return Ok(Time::utc(self.in_utc(&time_of_number((sql, found), *unit))));
        }
        let mut units = self.inputs.iter().map(|input| match input.time {
            EventTime::Field(_, unit) => unit,
            _ => self.job.time.unit,
        });
        let is_name = expr.is_dotted_name();
        // Reject such a field, since the job may read it in the unit of its time field.
        if is_name
            && self.scope != Scope::Result
            && units.any(|unit| unit.is_some_and(|unit| unit != Unit::Ms))
        {
            return Err(format!(
                "'{expr}' as a time is exported only with time.unit ms"
            ));
        }
        if found >= Type::Whole {
            return Ok(match self.infers_unit(expr) {
                true => self.of_epoch(&in_milliseconds(&sql)),
                false => self.of_epoch(&format!("CAST({sql} AS BIGINT)")),
            });
        }
        let time = Time::of_text(&sql);
        let is_instant = matches!(
            self.type_of(expr),
            DeclaredType::Instant { .. } | DeclaredType::Timestamp { has_zone: true, .. }
        );
        Ok(match self.local_times.get(&sql).map(String::as_str) {
            None | Some(UTC) if is_instant => Time::utc(time.written),
            Some(UTC) if kept == Kept::Texts => Time::utc(time.written),
            Some(zone) if zone != UTC && kept != Kept::All => {
                Time::utc(self.first_instant(&time, Some(zone)))
            }
            _ => time,
        })
    }

    fn computed_time(
        &mut self,
        expr: &Expr,
        call: &Invocation,
        kept: Kept,
    ) -> Result<Time, String> {
        let zone = self.zone_of(call)?;
        let keeps_wall_clock = is_over_time_zone(expr, call, 0)
            || kept != Kept::Texts && passes_wall_clock(expr, call);
        let kept = match (keeps_wall_clock, &zone) {
            (false, _) => Kept::Texts,
            (true, None) => Kept::Computed,
            (true, Some(_)) => Kept::All,
        };
        let (zone, times) = (zone.as_deref(), self.times(call, kept)?);
        if let ([time], [_, other]) = (&times[..], &call.arguments[..])
            && *call.function == AT_TIME_ZONE
        {
            return time.at_time_zone(&self.zone(other)?).within_bound(call);
        }
        let locals = Vec::from_iter(times.iter().map(|time| time.local(zone)));
        let (shown, _) = self.spelled(call, &locals, Type::Unknown)?;
        if call.function.returns == Returns::Date {
            return Ok(Time::wall(format!("CAST({shown} AS TIMESTAMP(3))")));
        }
        let Some(time) = times.first() else {
            return Ok(Time::utc(match call.function.name() {
                "to_timestamp_ltz" => self.in_utc(&shown),
                _ => self.first_instant(&Time::wall(shown), zone),
            }));
        };
        let clock = match expr {
            _ if self.type_of(expr) == DeclaredType::Date => Clock::Wall,
            _ if !keeps_wall_clock => Clock::Utc,
            Expr::Cast(..) => Clock::Wall,
            _ => time.clock.clone(),
        };
        let instant = match (zone, step_ms(call)) {
            (None, _) => {
                let written = shown;
                return Ok(Time { written, clock });
            }
            (_, 0) => self.spelled(call, &[time.instant(zone)], Type::Unknown)?.0,
            (Some(zone), step_ms) => self.rounded_instant(&shown, time, zone, step_ms),
        };
        let written = clock.choose(&shown, &instant);
        Time { written, clock }.within_bound(call)
    }

    /// Converts `shown`, a local time computed from `time`, to UTC. It reuses the offset of `time`
    /// where it can, so that the two occurrences of a repeated hour stay distinct.
    fn rounded_instant(&self, shown: &str, time: &Time, zone: &str, step_ms: i64) -> String {
        let zone = Some(zone);
        let (local, instant) = (time.local(zone), time.instant(zone));
        let moved =
            format!("TIMESTAMPADD(SECOND, TIMESTAMPDIFF(SECOND, {local}, {instant}), {shown})");
        let first = self.first_instant(&Time::wall(shown.to_owned()), zone);
        match step_ms {
            ..=HOUR_MS => moved,
            DAY_MS.. => first,
            _ => format!(
                "CASE WHEN {} = {shown} THEN {moved} ELSE {first} END",
                Time::utc(moved.clone()).local(zone)
            ),
        }
    }

    /// Like [`Time::instant`], but a local time that occurs twice maps to the earlier instant.
    fn first_instant(&self, time: &Time, zone: Option<&str>) -> String {
        match zone.filter(|_| time.clock != Clock::Utc) {
            Some(zone) => self.in_utc(&time.first_instant(zone)),
            None => time.written.clone(),
        }
    }

    fn of_epoch(&self, milliseconds: &str) -> Time {
        Time::utc(self.in_utc(&format!("TO_TIMESTAMP_LTZ({milliseconds}, 3)")))
    }

    /// Converts a TIMESTAMP_LTZ to a TIMESTAMP in UTC. A plain cast would use the session's zone.
    fn in_utc(&self, instant: &str) -> String {
        match self.time_zone {
            "UTC" => format!("CAST({instant} AS TIMESTAMP(3))"),
            _ => format!(
                "TIMESTAMPADD(MINUTE, \
                 TIMESTAMPDIFF(MINUTE, TO_TIMESTAMP_LTZ({YEAR_1_MS}, 3), {instant}), \
                 CAST('0001-01-01 00:00:' || DATE_FORMAT({instant}, 'ss.SSS') AS TIMESTAMP(3)))"
            ),
        }
    }

    /// Formats a TIMESTAMP_LTZ as it appears in a job's results.
    pub fn time_text(&self, instant: &str) -> Typed {
        match self.time_zone {
            "UTC" => (utc_text(instant), Type::Text),
            _ => (utc_text(&self.in_utc(instant)), Type::Text),
        }
    }

    /// Formats `window_start`, `window_end` or `window_time` as it appears in a job's results.
    pub fn bound_text(&self, name: &str) -> Typed {
        let bound = Time::wall(match name {
            "window_time" => "window_end - INTERVAL '0.001' SECOND".to_owned(),
            bound => bound.to_owned(),
        });
        let zone = (self.time_zone != "UTC").then(|| literal(self.time_zone));
        (utc_text(&bound.instant(zone.as_deref())), Type::Text)
    }

    /// A TIMESTAMP_LTZ as epoch milliseconds.
    pub fn milliseconds(&self, instant: &str) -> Typed {
        let sql = match self.time_zone {
            "UTC" => format!(
                "(UNIX_TIMESTAMP(DATE_FORMAT({instant}, 'yyyy-MM-dd HH:mm:ss')) * 1000 + \
                 CAST(DATE_FORMAT({instant}, 'SSS') AS BIGINT))"
            ),
            _ => format!("({} + {YEAR_1_MS})", sortable_ms(instant)),
        };
        (sql, Type::Whole)
    }
}

fn gives_time(call: &Invocation) -> bool {
    call.function.returns.is_time() || *call.function == AT_TIME_ZONE
}

fn date(time: &Time) -> String {
    format!("CAST({} AS DATE)", time.written)
}

fn argument_of<'c>(call: &'c Invocation, wanted: &[Parameter]) -> Option<&'c Expr> {
    let mut all = call.function.parameters().zip(&call.arguments);
    all.find_map(|(parameter, argument)| wanted.contains(&parameter).then_some(argument))
}

fn unit_of(call: &Invocation) -> Option<String> {
    argument_of(call, &[Parameter::Unit, Parameter::Part]).map(|it| keyword_of(&it.to_string()))
}

/// The SQL for a time argument of a call that does not return a time. Differences in hours or
/// smaller units use UTC, since they measure elapsed time. Most other calls use local time.
fn reading(call: &Invocation, time: &Time, zone: Option<&str>) -> String {
    match (call.function.name(), unit_of(call).as_deref()) {
        ("convert_tz", _) => time.written.clone(),
        // Subtract the local minutes, since some zones are offset by a fraction of an hour.
        ("date_diff", Some("HOUR")) if zone.is_some() => format!(
            "TIMESTAMPADD(MINUTE, -CAST(MINUTE({}) AS INT), {})",
            time.local(zone),
            time.instant(zone)
        ),
        ("timestampdiff" | "date_diff", Some(unit)) if UNITS_OF_CLOCKS.contains(&unit) => {
            time.instant(zone)
        }
        ("unix_timestamp", _) | (_, Some("EPOCH")) => time.instant(zone),
        _ => time.local(zone),
    }
}

/// The granularity of a call's result: its interval width, an hour or a day. It is 0 if the result
/// does not depend on the time zone.
fn step_ms(call: &Invocation) -> i64 {
    if let Some(width) = argument_of(call, &[Parameter::Width]) {
        return width_of(width).fixed_ms().unwrap_or(DAY_MS);
    }
    let adds = argument_of(call, &[Parameter::Integer]).is_some();
    match unit_of(call) {
        Some(unit) if !UNITS_OF_CLOCKS.contains(&&*unit) => DAY_MS,
        Some(_) if !adds => HOUR_MS,
        _ => 0,
    }
}

pub(crate) fn width_of(expr: &Expr) -> Interval {
    let width = interval_of(expr).or_else(|| Interval::parse(text_of(expr).ok()?));
    width.unwrap_or_default()
}

/// Converts an epoch number to BIGINT milliseconds, inferring its unit from its magnitude.
fn in_milliseconds(number: &str) -> String {
    let (from, to) = (PLAUSIBLE_MS.start / 1000, PLAUSIBLE_MS.end / 1000);
    let units = [
        (1, "* 1000"),
        (1_000_000, "/ 1000"),
        (1_000_000_000, "/ 1000000"),
    ];
    let branches = units.map(|(per_second, scaling)| {
        let (from, to) = (from * per_second, to * per_second);
        format!(
            "WHEN {number} >= {from} AND {number} < {to} THEN CAST({number} {scaling} AS BIGINT)"
        )
    });
    format!(
        "CASE {} ELSE CAST({number} AS BIGINT) END",
        branches.join(" ")
    )
}

/// True if the operands must be compared as timestamps, because their string formats differ.
pub(crate) fn are_computed_times(operands: &[&Expr]) -> bool {
    let has_literal = operands.iter().any(|it| time_literal(it).is_some());
    let mut calls = operands
        .iter()
        .filter_map(|operand| match call_of(operand)? {
            call if *call.function == WITH_TIME_ZONE => call_of(call.arguments.first()?),
            call => Some(call),
        });
    calls.any(|it| gives_time(&it) || (has_literal && it.function.returns == Returns::TimeText))
}

fn call_of(expr: &Expr) -> Option<Invocation> {
    Invocation::of(&standard_root(expr)).ok().flatten()
}
