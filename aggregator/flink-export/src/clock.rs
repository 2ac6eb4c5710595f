//! Times in Flink SQL, and their conversion between UTC and local time. Zones are SQL expressions
//! too.

use streamgauge_logical_plan::expression::Invocation;

use crate::call::within_bound;

pub(crate) const UTC: &str = "'UTC'";
const FORMAT: &str = "'yyyy-MM-dd HH:mm:ss.SSS'";

pub(crate) struct Time {
    /// The SQL expression, of type TIMESTAMP.
    pub written: String,
    pub clock: Clock,
}

/// Whether a time's TIMESTAMP is in UTC or a wall-clock time.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Clock {
    /// An instant, in UTC.
    Utc,
    /// A wall-clock time, without an offset.
    Wall,
    /// A wall-clock time in the rows where this SQL condition is true, and an instant otherwise.
    WallIf(String),
}

impl Clock {
    /// Returns SQL that yields `of_wall` for a wall-clock time, and `of_utc` for an instant.
    pub fn choose(&self, of_wall: &str, of_utc: &str) -> String {
        match self {
            Clock::Utc => of_utc.to_owned(),
            Clock::Wall => of_wall.to_owned(),
            Clock::WallIf(is_wall) => {
                format!("CASE WHEN {is_wall} THEN {of_wall} ELSE {of_utc} END")
            }
        }
    }
}

impl Time {
    pub fn utc(written: String) -> Time {
        let clock = Clock::Utc;
        Time { written, clock }
    }

    pub fn wall(written: String) -> Time {
        let clock = Clock::Wall;
        Time { written, clock }
    }

    pub fn of_text(text: &str) -> Time {
        Time {
            written: format!(
                "TRY_CAST(REPLACE(REPLACE({text}, 'T', ' '), 'Z', '') AS TIMESTAMP(3))"
            ),
            clock: Clock::WallIf(format!(
                r"REGEXP({text}, '^\d{{4}}-\d\d-\d\d([ T][\d:.]+)?$')"
            )),
        }
    }

    /// The local time in a zone.
    pub fn local(&self, zone: Option<&str>) -> String {
        match zone.filter(|_| self.clock != Clock::Wall) {
            Some(zone) => self.converted(UTC, &self.clock.choose(UTC, zone)),
            None => self.written.clone(),
        }
    }

    /// The time in UTC. A local time that occurs twice in the zone maps to the later instant.
    pub fn instant(&self, zone: Option<&str>) -> String {
        match zone.filter(|_| self.clock != Clock::Utc) {
            Some(zone) => self.converted(&self.clock.choose(zone, UTC), UTC),
            None => self.written.clone(),
        }
    }

    /// The time as a TIMESTAMP_LTZ. A local time that occurs twice maps to the earlier instant.
    pub fn first_instant(&self, zone: &str) -> String {
        let (time, zone) = (&self.written, self.clock.choose(zone, UTC));
        format!("TO_TIMESTAMP_LTZ(DATE_FORMAT({time}, {FORMAT}), {FORMAT}, {zone})")
    }

    /// `AT TIME ZONE`: converts an instant to a wall-clock time, or the reverse.
    pub fn at_time_zone(&self, zone: &str) -> Time {
        let (from, to) = (self.clock.choose(zone, UTC), self.clock.choose(UTC, zone));
        Time {
            written: self.converted(&from, &to),
            clock: match &self.clock {
                Clock::Utc => Clock::Wall,
                Clock::Wall => Clock::Utc,
                Clock::WallIf(is_wall) => Clock::WallIf(format!("(NOT {is_wall})")),
            },
        }
    }

    /// Formats the time as it appears in a job's results.
    pub fn text(&self) -> String {
        let time = &self.written;
        let of_wall = format!(r"REGEXP_REPLACE(DATE_FORMAT({time}, {FORMAT}), '\.?0*$', '')");
        self.clock.choose(&of_wall, &utc_text(time))
    }

    /// Returns this time, or an error about `call` if its SQL exceeds the size limit.
    pub fn within_bound(self, call: &Invocation) -> Result<Time, String> {
        within_bound(call, &self.written).map(|()| self)
    }

    /// Converts between zones. CONVERT_TZ takes only whole seconds, so the fraction is appended.
    fn converted(&self, from: &str, to: &str) -> String {
        let time = &self.written;
        format!(
            "CAST(CONVERT_TZ(DATE_FORMAT({time}, 'yyyy-MM-dd HH:mm:ss'), {from}, {to}) || \
             DATE_FORMAT({time}, '.SSS') AS TIMESTAMP(3))"
        )
    }
}

/// Formats a TIMESTAMP in UTC as it appears in a job's results.
pub(crate) fn utc_text(time: &str) -> String {
    format!("DATE_FORMAT({time}, 'yyyy-MM-dd''T''HH:mm:ss.SSS''Z''')")
}
