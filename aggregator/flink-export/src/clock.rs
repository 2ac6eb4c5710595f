//! A time in Flink's SQL, and its conversions between UTC and the clocks of a zone. Zones are SQL
//! expressions too.

use streamgauge_logical_plan::expression::Invocation;

use crate::call::within_bound;

pub(crate) const UTC: &str = "'UTC'";
const FORMAT: &str = "'yyyy-MM-dd HH:mm:ss.SSS'";

pub(crate) struct Time {
    /// A TIMESTAMP.
    pub written: String,
    pub clock: Clock,
}

/// The meaning of the TIMESTAMP of a time.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Clock {
    /// An instant.
    Utc,
    /// A time without an offset.
    Wall,
    /// The latter in the rows in which this condition is true.
    WallIf(String),
}

impl Clock {
    /// One of two expressions: that for a wall-clock time, or that for an instant.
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

    /// The time in UTC. One that the clocks of the zone show twice is the later one.
    pub fn instant(&self, zone: Option<&str>) -> String {
        match zone.filter(|_| self.clock != Clock::Utc) {
            Some(zone) => self.converted(&self.clock.choose(zone, UTC), UTC),
            None => self.written.clone(),
        }
    }

    /// A TIMESTAMP_LTZ. A time that the clocks of the zone show twice is the earlier one.
    pub fn first_instant(&self, zone: &str) -> String {
        let (time, zone) = (&self.written, self.clock.choose(zone, UTC));
        format!("TO_TIMESTAMP_LTZ(DATE_FORMAT({time}, {FORMAT}), {FORMAT}, {zone})")
    }

    /// An instant becomes a wall-clock time, and the reverse.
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

    /// The text that results have.
    pub fn text(&self) -> String {
        let time = &self.written;
        let of_wall = format!(r"REGEXP_REPLACE(DATE_FORMAT({time}, {FORMAT}), '\.?0*$', '')");
        self.clock.choose(&of_wall, &utc_text(time))
    }

    /// Refuses the result of a call if it is too long.
    pub fn within_bound(self, call: &Invocation) -> Result<Time, String> {
        within_bound(call, &self.written).map(|()| self)
    }

    /// CONVERT_TZ takes only whole seconds.
    fn converted(&self, from: &str, to: &str) -> String {
        let time = &self.written;
        format!(
            "CAST(CONVERT_TZ(DATE_FORMAT({time}, 'yyyy-MM-dd HH:mm:ss'), {from}, {to}) || \
             DATE_FORMAT({time}, '.SSS') AS TIMESTAMP(3))"
        )
    }
}

/// A TIMESTAMP in UTC as the text that results have.
pub(crate) fn utc_text(time: &str) -> String {
    format!("DATE_FORMAT({time}, 'yyyy-MM-dd''T''HH:mm:ss.SSS''Z''')")
}
