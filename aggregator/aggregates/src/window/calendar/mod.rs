//! Windows that follow the calendar and the clock of a time zone.
//!
//! A day has 24 hours, or 23 or 25 when daylight saving begins or ends. A day that a zone has
//! skipped, as Samoa did with 2011-12-30, has no window.
//!
//! All times here are either instants or local times on the windows' [`WallClock`]. A window offset
//! is modelled as a clock that runs behind: business days from 06:00 are the days of a clock that
//! is 6 hours slow.

mod clock;
mod known_panes;
mod periods;

use std::fmt;
use std::sync::Arc;

use super::{Pane, Window};
use clock::WallClock;
pub use clock::{time_zone_name, time_zone_names};
use known_panes::KnownPanes;
pub use periods::Length;
use periods::{DAY_MS, Periods, Unit};

/// The maximum window length, about a thousand years. Longer windows could overflow time sums.
const LENGTH_MS_MAX: i64 = 400_000 * DAY_MS;

/// The sequence of instants (*steps*) at which windows begin or end.
#[derive(Debug, Clone, Copy)]
struct Steps {
    periods: Periods,
    /// The interval between steps, counted from each period's start. `None` for one step per
    /// period.
    every: Option<Length>,
}

impl Steps {
    /// One step at the start of each period.
    fn at(periods: Periods) -> Steps {
        Steps {
            periods,
            every: None,
        }
    }

    /// The last step at or before an instant, and the first one after it.
    fn around(&self, clock: &WallClock, instant: i64) -> (i64, i64) {
        let shown = clock.shown(instant);
        let (start, end) = self.periods.around(shown);
        let end = clock.first_at(end);
        match self.every {
            None => (clock.first_at(start), end),
            Some(Length::Time(every_ms)) => {
                let past = (instant - clock.first_at(start)).rem_euclid(every_ms);
                (instant - past, end.min(instant - past + every_ms))
            }
            Some(every) => {
                let steps = Periods::new(every).map(|steps| steps.counted_from(start));
                let (before, after) = steps.unwrap_or(self.periods).around(shown);
                (clock.first_at(before), end.min(clock.first_at(after)))
            }
        }
    }
}

/// How a window's bounds are derived from the steps.
#[derive(Debug, Clone, Copy)]
enum Size {
    /// A window begins at a step, and lasts this many milliseconds.
    Time(i64),
    /// A window ends at a step, and begins this much earlier in local time.
    Calendar(Length),
    /// A window ends at a step, and begins at the start of the period that the step is in.
    Period,
}

/// Windows that follow a time zone's calendar. See [`super::WindowAssigner::calendar_hopping`] and
/// [`super::WindowAssigner::calendar_cumulative`].
#[derive(Clone)]
pub struct CalendarWindows {
    clock: WallClock,
    steps: Steps,
    size: Size,
    known: KnownPanes,
    /// A description of all parameters of the windows. It is part of the text that describes a
    /// job's state, so it must not change between builds.
    text: Arc<str>,
}

impl fmt::Debug for CalendarWindows {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

impl PartialEq for CalendarWindows {
    fn eq(&self, other: &CalendarWindows) -> bool {
        self.text == other.text
    }
}

impl Eq for CalendarWindows {}

impl CalendarWindows {
    pub fn hopping(
        size: Length,
        every: Length,
        time_zone: &str,
        offset_ms: i64,
    ) -> Option<CalendarWindows> {
        let (steps, window) = match (size, every) {
            _ if size == every => return Self::tumbling(size, time_zone, offset_ms),
            (Length::Time(size_ms), _) => (Steps::at(Periods::new(every)?), Size::Time(size_ms)),
            (_, Length::Time(every_ms)) => {
                // Restart the steps each day, so that they stay aligned with local time.
                let is_regular = every_ms > 0 && DAY_MS % every_ms == 0;
                let periods = Periods::new(Length::Days(1)).filter(|_| is_regular)?;
                let every = Some(every);
                (Steps { periods, every }, Size::Calendar(size))
            }
            _ => {
                let mut periods = Periods::new(every)?;
                match (size, periods.unit) {
                    (Length::Months(count), Unit::Month) => periods.first += count,
                    // Not every month has every day, so align the windows' ends to the steps.
                    (Length::Months(_), Unit::Day) => {}
                    _ => periods.later_ms = size.about_ms(),
                }
                (Steps::at(periods), Size::Calendar(size))
            }
        };
        let text = format!("hopping {size} every {every}");
        Self::new(steps, window, [size, every], text, time_zone, offset_ms)
    }

    pub fn cumulative(
        size: Length,
        every: Length,
        time_zone: &str,
        offset_ms: i64,
    ) -> Option<CalendarWindows> {
        if size == every {
            return Self::tumbling(size, time_zone, offset_ms);
        }
        if every.about_ms() > size.about_ms() {
            return None;
        }
        let steps = Steps {
            periods: Periods::new(size)?,
            every: Some(every),
        };
        let text = format!("cumulative {size} every {every}");
        let lengths = [every, size];
        Self::new(steps, Size::Period, lengths, text, time_zone, offset_ms)
    }

    fn tumbling(size: Length, time_zone: &str, offset_ms: i64) -> Option<CalendarWindows> {
        let steps = Steps::at(Periods::new(size)?);
        let text = format!("tumbling {size}");
        Self::new(steps, Size::Period, [size; 2], text, time_zone, offset_ms)
    }

    /// `None` if a length or the zone is invalid, or the offset is not shorter than `lengths[1]`.
    fn new(
        steps: Steps,
        size: Size,
        lengths: [Length; 2],
        mut text: String,
        time_zone: &str,
        offset_ms: i64,
    ) -> Option<CalendarWindows> {
        let are_valid = lengths
            .iter()
            .all(|length| (1..=LENGTH_MS_MAX).contains(&length.about_ms()));
        if !are_valid || offset_ms.checked_abs()? >= lengths[1].about_ms() {
            return None;
        }
        text.push_str(&format!(" in {}", time_zone_name(time_zone)?));
        if offset_ms != 0 {
            text.push_str(&format!(" offset {offset_ms}ms"));
        }
        Some(CalendarWindows {
            clock: WallClock::new(time_zone, offset_ms)?,
            steps,
            size,
            known: KnownPanes::default(),
            text: text.into(),
        })
    }

    /// The window that ends at a given instant, which must be the end of one.
    fn ending_at(&self, end: i64) -> Option<Window> {
        let clock = &self.clock;
        let start = match self.size {
            Size::Time(size_ms) => end - size_ms,
            Size::Calendar(size) => {
                // Use the local time just before `end`, as the clock may skip the end time itself.
                let shown = clock.shown(end - 1);
                let end = match self.steps.every {
                    None => self.steps.periods.around(shown).1,
                    Some(_) => shown + 1,
                };
                clock.first_at(size.before(end))
            }
            Size::Period => clock.first_at(self.steps.periods.around(clock.shown(end - 1)).0),
        };
        Window::new(start, end)
    }

    /// The last window that begins at or before an instant.
    fn last_started_by(&self, instant: i64) -> Option<Window> {
        let (clock, periods) = (&self.clock, &self.steps.periods);
        self.ending_at(match self.size {
            Size::Time(size_ms) => self.steps.around(clock, instant).0 + size_ms,
            Size::Calendar(size) => {
                let latest_end = size.after(clock.shown(instant));
                match self.steps.every {
                    None => clock.first_at(periods.around(latest_end).0),
                    Some(_) => self.steps.around(clock, clock.first_at(latest_end)).0,
                }
            }
            Size::Period => clock.first_at(periods.around(clock.shown(instant)).1),
        })
    }

    /// The last window end at or before an instant, and the first one after it. `None` near either
    /// limit of `i64`, where sums could overflow.
    fn ends_around(&self, instant: i64) -> Option<(i64, i64)> {
        if instant.unsigned_abs() > i64::MAX.unsigned_abs() / 2 {
            return None;
        }
        let size_ms = match self.size {
            Size::Time(size_ms) => size_ms,
            Size::Calendar(_) | Size::Period => 0,
        };
        let (before, after) = self.steps.around(&self.clock, instant - size_ms);
        Some((before + size_ms, after + size_ms))
    }

    pub fn last_ending_by(&self, time: i64) -> Option<Window> {
        self.ending_at(self.ends_around(time)?.0)
    }

    pub fn first_ending_after(&self, time: i64) -> Option<Window> {
        self.ending_at(self.ends_around(time)?.1)
    }

    /// The interval from the last window end at or before `time` to the next window end.
    pub(super) fn step_at(&self, time: i64) -> Option<Window> {
        let (start, end) = self.ends_around(time)?;
        Window::new(start, end)
    }

    pub fn pane_at(&self, timestamp: i64) -> Option<Pane> {
        self.known.find(timestamp, || self.work_out_pane(timestamp))
    }

    fn work_out_pane(&self, timestamp: i64) -> Option<Pane> {
        let (ended, end) = self.ends_around(timestamp)?;
        let last = self.last_started_by(timestamp)?;
        let first = self.ending_at(end)?;
        if first > last {
            return None;
        }
        let next = self.first_ending_after(last.end())?;
        // The pane lies between the nearest window bounds (starts or ends) around the timestamp.
        let start = last.start().max(ended);
        let end = first.end().min(next.start());
        Some(Pane {
            span: Window::new(start, end)?,
            first,
            last,
        })
    }
}

#[cfg(test)]
mod tests;
