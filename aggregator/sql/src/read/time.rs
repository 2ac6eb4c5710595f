//! Reads the field `time`, of a job and of a join.

use streamgauge_common::diagnostic::did_you_mean;
use streamgauge_common::timestamp::Unit;
use streamgauge_logical_plan::declaration::{Clock, Join, JoinTime, TIMES, Text, Time};
use streamgauge_logical_plan::event_time::EventTime;

use super::{Kind, Mapping, Node, Reader};

/// The settings that name a time field and define how it is parsed.
const OF_FIELD: [&str; 4] = ["field", "unit", "format", "time_zone"];
const OF_WATERMARK: [&str; 3] = ["max_out_of_orderness", "idle_timeout", "max_ahead"];

impl Reader<'_> {
    /// Reads `time`. `read_by_sql` is the time field of the SQL statement's windows, if any.
    pub(super) fn time(&mut self, node: &Node, read_by_sql: Option<&Text>) -> Option<Time> {
        let defaults = Time::default();
        if let Kind::Scalar = node.kind {
            return Some(Time {
                clock: self.clock(&node.place),
                ..defaults
            });
        }
        let mapping = self.mapping(node, "time", &[&OF_FIELD[..], &OF_WATERMARK].concat())?;
        let field = read_by_sql
            .cloned()
            .or_else(|| self.text(&mapping, "field", false));
        let JoinTime {
            field,
            unit,
            format,
            time_zone,
        } = self.time_field(&mapping, field);
        if field.is_none() {
            let reason = "needs time.field: the record timestamp is always milliseconds";
            if unit.is_some() {
                self.error(&node.place, "time.unit", reason, None);
            }
            self.refuse_fields(&mapping, &["format"], reason);
            let reason =
                "needs time.field; help: for the zone of days and months, set window.time_zone";
            self.refuse_fields(&mapping, &["time_zone"], reason);
        }
        let mut duration = |field| self.duration(&mapping, field, false);
        let time = Time {
            clock: None,
            field,
            unit,
            format,
            time_zone,
            max_out_of_orderness_ms: duration("max_out_of_orderness").unwrap_or(0),
            idle_timeout_ms: duration("idle_timeout").unwrap_or(defaults.idle_timeout_ms),
            max_ahead_ms: duration("max_ahead").unwrap_or(defaults.max_ahead_ms),
        };
        if time.idle_timeout_ms == 0 {
            let reason = "must be greater than 0";
            self.error(&node.place, "time.idle_timeout", reason, None);
        }
        Some(time)
    }

    fn clock(&mut self, name: &Text) -> Option<Clock> {
        if name.text.eq_ignore_ascii_case("append") {
            return Some(Clock::Append);
        }
        if name.text.eq_ignore_ascii_case("processing") {
            return Some(Clock::Processing);
        }
        if !name.text.eq_ignore_ascii_case("record") {
            let reason = format!(
                "'{}' is neither 'record', 'append', 'processing' nor a mapping such as \
                 {{ field: order_time }}",
                name.text
            );
            self.error(name, "time", reason, did_you_mean(&name.text, TIMES));
        }
        None
    }

    pub(super) fn join_time(&mut self, mapping: &Mapping<'_>) -> Option<JoinTime> {
        let node = self.find(mapping, "time")?;
        if matches!(node.kind, Kind::Scalar) && node.place.text.eq_ignore_ascii_case("record") {
            return Some(JoinTime::default());
        }
        let time = self.mapping(node, &mapping.path("time"), &OF_FIELD)?;
        let field = self.text(&time, "field", true);
        Some(self.time_field(&time, field))
    }

    fn time_field(&mut self, mapping: &Mapping<'_>, field: Option<Text>) -> JoinTime {
        let units = [
            ("s", Unit::S),
            ("ms", Unit::Ms),
            ("us", Unit::Us),
            ("ns", Unit::Ns),
        ];
        JoinTime {
            field,
            unit: self.choice(mapping, "unit", &units),
            format: self.time_format(mapping),
            time_zone: self.time_zone(mapping).unwrap_or_default(),
        }
    }

    fn time_format(&mut self, mapping: &Mapping<'_>) -> Option<String> {
        let text = self.text(mapping, "format", false)?;
        if let Err(reason) = EventTime::check_format(&text.text) {
            let advice = "write a pattern such as 'dd/MM/yyyy HH:mm:ss' or '%d/%m/%Y %H:%M:%S'; \
                          ISO-8601, RFC 2822, access logs and epochs need none";
            self.error(&text, &mapping.path("format"), reason, Some(advice.into()));
            return None;
        }
        Some(text.text)
    }
}

/// True if the field `time` has a bound on out-of-orderness, even one of zero.
pub(super) fn has_bound(time: &Node) -> bool {
    let is_bound = |(key, value): &(Text, Node)| {
        key.text == "max_out_of_orderness" && !matches!(value.kind, Kind::Null)
    };
    matches!(&time.kind, Kind::Map(entries) if entries.iter().any(is_bound))
}

/// Fills in the unit, format and time zone that a join's time field omits from the job's.
pub(super) fn inherit_time(joins: &mut [Join], of_job: &Time) {
    let times = joins.iter_mut().filter_map(|join| join.time.as_mut());
    for time in times.filter(|time| time.field.is_some()) {
        time.unit = time.unit.or(of_job.unit);
        time.format = time.format.take().or_else(|| of_job.format.clone());
        time.time_zone = time.time_zone.take().or_else(|| of_job.time_zone.clone());
    }
}
