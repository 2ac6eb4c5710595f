//! Converts between instants and a time zone's local time, for calendar windows.
//!
//! Clocks are set forward and back, but window starts must never decrease. So windows follow the
//! latest local time reached so far, which stays constant while the clock repeats an hour. A window
//! begins when the clock first shows its start or, if the clock skips that, a later time.
//!
//! ```text
//! set forward   01:58 01:59 03:00 03:01             a window from 02:30 begins at 03:00
//! set back      02:58 02:59 02:00 … 02:59 03:00     a window from 02:30 begins at the first 02:30
//! ```
//!
//! The time zone database is bundled in the binary. The system's files are never read, so all
//! brokers with the same binary compute the same windows.

use std::sync::Arc;

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};

/// Offset changes after this year are ignored. The table of changes must be finite, and no country
/// has set rules so far ahead.
const LAST_YEAR_WITH_CHANGES: i16 = 2199;

/// A time zone's local time, made monotonic. Local times are in ms since 1970-01-01 00:00 local.
#[derive(Clone)]
pub(super) struct WallClock {
    changes: Arc<[Change]>,
    /// How far this clock runs behind the zone's local time. This implements window offsets.
    behind_ms: i64,
}

/// A change of the zone's UTC offset at the instant `at`.
struct Change {
    at: i64,
    /// The UTC offset from `at` on.
    ahead_ms: i64,
    /// The latest local time reached up to `at`.
    shown: i64,
}

impl Change {
    fn shown_at(&self, instant: i64) -> i64 {
        self.shown.max(instant + self.ahead_ms)
    }
}

impl WallClock {
    /// The clock of a time zone, set back by `behind_ms`. `None` if there is no such zone.
    pub fn new(time_zone: &str, behind_ms: i64) -> Option<WallClock> {
        let zone = find_time_zone(time_zone)?;
        let ahead = |offset: Offset| i64::from(offset.seconds()) * 1000;
        let mut last = Change {
            at: i64::MIN,
            ahead_ms: ahead(zone.to_offset(Timestamp::MIN)),
            shown: i64::MIN,
        };
        let mut changes = Vec::new();
        for change in zone.following(Timestamp::MIN) {
            if change.offset().to_datetime(change.timestamp()).year() > LAST_YEAR_WITH_CHANGES {
                break;
            }
            let at = change.timestamp().as_millisecond();
            let ahead_ms = ahead(change.offset());
            if ahead_ms == last.ahead_ms {
                continue;
            }
            let shown = last.shown_at(at - 1).max(at + ahead_ms);
            let next = Change {
                at,
                ahead_ms,
                shown,
            };
            changes.push(std::mem::replace(&mut last, next));
        }
        changes.push(last);
        Some(WallClock {
            changes: changes.into(),
            behind_ms,
        })
    }

    /// The latest local time reached up to an instant.
    pub fn shown(&self, instant: i64) -> i64 {
        let changes = self.changes.partition_point(|change| change.at <= instant);
        let last = changes.checked_sub(1).and_then(|at| self.changes.get(at));
        last.map_or(instant, |change| change.shown_at(instant)) - self.behind_ms
    }

    /// The first instant at which the clock shows this time or a later one.
    pub fn first_at(&self, time: i64) -> i64 {
        let time = time + self.behind_ms;
        let changes = self.changes.partition_point(|change| change.shown < time);
        let last = changes.checked_sub(1).and_then(|at| self.changes.get(at));
        let instant = last.map_or(time, |change| time - change.ahead_ms);
        // If a change skips over this local time, return the instant of that change.
        let next = self.changes.get(changes);
        next.map_or(instant, |change| instant.min(change.at))
    }
}

fn find_time_zone(name: &str) -> Option<TimeZone> {
    let zone = TimeZoneDatabase::bundled().get(name).ok()?;
    (!zone.is_unknown()).then_some(zone)
}

/// A time zone's IANA name in its standard spelling. `None` if there is no such zone.
pub fn time_zone_name(name: &str) -> Option<String> {
    find_time_zone(name)?.iana_name().map(str::to_owned)
}

/// The names of all time zones.
pub fn time_zone_names() -> Vec<String> {
    let zones = TimeZoneDatabase::bundled();
    let names = zones.available();
    names.map(|name| name.as_str().to_owned()).collect()
}
