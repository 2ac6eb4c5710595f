//! Which windows an event time falls into, and when a window is over. The rules are Flink's
//! (`TimeWindow`, `SlidingEventTimeWindows`, `CumulativeWindowAssigner`,
//! `EventTimeSessionWindows`).
//!
//! A window is `[start, end)` in milliseconds since the epoch; its last instant, `end - 1`, is the
//! timestamp of its result. It fires once the watermark is at or past that instant. A record that
//! arrives for it afterwards is late (Flink's `isWindowLate`).
//!
//! **Panes.** Windows may overlap, but a record is accumulated once: in its [`Pane`], the stretch
//! of time between two neighbouring window bounds. Every window is a run of panes. So a record
//! costs the same however many windows it is in.
//!
//! **Sessions.** A session is not known before its records are. A record's pane is the session that
//! it would make alone, and panes of a group that touch are merged.

mod calendar;
mod fixed;
mod session;

use serde::{Deserialize, Serialize};

pub use calendar::{CalendarWindows, Length, time_zone_name, time_zone_names};
pub use fixed::{CumulativeWindows, HoppingWindows};
pub use session::SessionWindows;

/// `[start, end)`, milliseconds since the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Window {
    // `end` first: windows fire in the order of their ends.
    end: i64,
    start: i64,
}

impl Window {
    /// `None` unless `start < end` and both lie within the range of timestamps that watermarks can
    /// pass.
    #[inline]
    pub fn new(start: i64, end: i64) -> Option<Window> {
        (start < end && start > i64::MIN && end < i64::MAX).then_some(Window { start, end })
    }

    #[inline]
    pub fn start(&self) -> i64 {
        self.start
    }

    #[inline]
    pub fn end(&self) -> i64 {
        self.end
    }

    /// The last millisecond of the window, which is its result's timestamp
    /// (`TimeWindow.maxTimestamp`).
    #[inline]
    pub fn max_timestamp(&self) -> i64 {
        self.end - 1
    }

    /// True if the window has fired or must fire now. A record that arrives for it is then late.
    #[inline]
    pub fn is_closed_at(&self, watermark: i64) -> bool {
        self.max_timestamp() <= watermark
    }

    #[inline]
    pub fn contains(&self, timestamp: i64) -> bool {
        self.start <= timestamp && timestamp < self.end
    }

    /// The shortest window that contains both.
    #[inline]
    pub fn hull(self, other: Window) -> Window {
        Window {
            end: self.end.max(other.end),
            start: self.start.min(other.start),
        }
    }
}

/// The stretch of time in which a record is accumulated, and the windows that contain it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pane {
    pub span: Window,
    /// The window that ends first.
    pub first: Window,
    /// The window that ends last.
    pub last: Window,
}

/// The window assigner of a job.
///
/// All windows of an assigner but sessions form a sequence in which neither starts nor ends ever go
/// back, and no two have the same end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WindowAssigner {
    /// Windows of a fixed size that begin at regular times. Tumbling windows are those whose size
    /// is the distance between their starts.
    Hopping(HoppingWindows),
    /// Windows that share their start and grow by a step, until the next start.
    Cumulative(CumulativeWindows),
    /// Windows of all these kinds that follow the calendar and the clock of a time zone.
    Calendar(CalendarWindows),
    /// Windows of a group that end once it had no record for a while.
    Session(SessionWindows),
    /// See [`WindowAssigner::steps`].
    Steps(Box<WindowAssigner>),
}

impl WindowAssigner {
    #[inline]
    pub fn is_session(&self) -> bool {
        matches!(self, WindowAssigner::Session(_))
    }

    /// Windows of `size_ms` without overlaps or gaps. One of them starts `offset_ms` after the
    /// epoch. `None` unless `size_ms > 0` and `|offset_ms| < size_ms`, as Flink demands.
    pub fn tumbling(size_ms: i64, offset_ms: i64) -> Option<WindowAssigner> {
        Self::hopping(size_ms, size_ms, offset_ms)
    }

    /// A single window for all times that records have.
    #[inline]
    pub fn endless() -> WindowAssigner {
        Self::tumbling(1 << 61, -(1 << 60)).expect("the offset is within the size")
    }

    /// Windows of `size_ms`, of which one begins every `every_ms`. `None` unless both are positive
    /// and `|offset_ms| < every_ms`.
    pub fn hopping(size_ms: i64, every_ms: i64, offset_ms: i64) -> Option<WindowAssigner> {
        HoppingWindows::new(size_ms, every_ms, offset_ms).map(WindowAssigner::Hopping)
    }

    /// Windows that begin every `size_ms` and are reported every `every_ms` until they have their
    /// full size. `None` unless `0 < every_ms <= size_ms` and `|offset_ms| < size_ms`.
    pub fn cumulative(size_ms: i64, every_ms: i64, offset_ms: i64) -> Option<WindowAssigner> {
        CumulativeWindows::new(size_ms, every_ms, offset_ms).map(WindowAssigner::Cumulative)
    }

    /// Windows of `size`, of which one begins every `every`, in a time zone such as Europe/Berlin.
    /// Windows with `size == every` are tumbling ones. `None` unless one of the lengths depends on
    /// the calendar, a step within a day is a part of it such as 1 or 6 hours, and the offset is
    /// shorter than `every`.
    ///
    /// Windows of months that begin every so many days or hours would not be regular. So a window
    /// ends at each of these steps instead.
    pub fn calendar_hopping(
        size: Length,
        every: Length,
        time_zone: &str,
        offset_ms: i64,
    ) -> Option<WindowAssigner> {
        CalendarWindows::hopping(size, every, time_zone, offset_ms).map(WindowAssigner::Calendar)
    }

    /// Windows that begin every `size` and are reported every `every`, counted from their start,
    /// until they have their full size. `None` unless `size` depends on the calendar and neither
    /// `every` nor the offset is longer.
    pub fn calendar_cumulative(
        size: Length,
        every: Length,
        time_zone: &str,
        offset_ms: i64,
    ) -> Option<WindowAssigner> {
        CalendarWindows::cumulative(size, every, time_zone, offset_ms).map(WindowAssigner::Calendar)
    }

    /// Sessions that end after `gap_ms` without a record. Those longer than `max_ms` are cut at its
    /// multiples since the epoch. `None` unless `0 < gap_ms <= max_ms`.
    #[inline]
    pub fn session(gap_ms: i64, max_ms: Option<i64>) -> Option<WindowAssigner> {
        SessionWindows::new(gap_ms, max_ms).map(WindowAssigner::Session)
    }

    /// Windows without gaps or overlaps, in each of which at most one window of this assigner ends,
    /// or one of each group for sessions.
    pub fn steps(&self) -> WindowAssigner {
        WindowAssigner::Steps(Box::new(self.clone()))
    }

    /// The stretch around a time between two neighbouring ends of windows. For sessions, see
    /// [`SessionWindows::step_at`].
    fn step_at(&self, time: i64) -> Option<Window> {
        match self {
            WindowAssigner::Hopping(windows) => windows.step_at(time),
            WindowAssigner::Cumulative(windows) => Some(windows.pane_at(time)?.span),
            WindowAssigner::Calendar(windows) => windows.step_at(time),
            WindowAssigner::Session(sessions) => sessions.step_at(time),
            WindowAssigner::Steps(others) => others.step_at(time),
        }
    }

    /// The pane of a record with this event time. `None` if no window contains it: it lies between
    /// two windows, or so near an end of the 64-bit range that its windows would not fit.
    pub fn pane_at(&self, timestamp: i64) -> Option<Pane> {
        match self {
            WindowAssigner::Hopping(windows) => windows.pane_at(timestamp),
            WindowAssigner::Cumulative(windows) => windows.pane_at(timestamp),
            WindowAssigner::Calendar(windows) => windows.pane_at(timestamp),
            WindowAssigner::Session(sessions) => sessions.pane_at(timestamp),
            WindowAssigner::Steps(others) => others.step_at(timestamp).map(|step| Pane {
                span: step,
                first: step,
                last: step,
            }),
        }
    }

    /// Like [`WindowAssigner::pane_at`], but see [`SessionWindows::watched`].
    #[inline]
    pub fn watched_at(&self, timestamp: i64) -> Option<Pane> {
        match self {
            WindowAssigner::Session(sessions) => sessions.watched(sessions.alone(timestamp)?),
            windows => windows.pane_at(timestamp),
        }
    }

    /// How far a window can end after a record that it has, in milliseconds, or a little more.
    pub fn reach_ms(&self) -> i64 {
        match self {
            WindowAssigner::Hopping(windows) => windows.size_ms(),
            WindowAssigner::Cumulative(windows) => windows.size_ms(),
            WindowAssigner::Session(sessions) => sessions.gap_ms(),
            WindowAssigner::Steps(others) => others.reach_ms(),
            // Days and months have different lengths, but none is twice as long as another.
            WindowAssigner::Calendar(windows) => windows.pane_at(0).map_or(i64::MAX, |pane| {
                let length_ms = pane.last.end.saturating_sub(pane.last.start);
                length_ms.saturating_mul(2)
            }),
        }
    }

    /// True if a time may lie in several windows, of whatever groups.
    pub fn has_overlaps(&self) -> bool {
        match self {
            WindowAssigner::Session(_) => true,
            windows => windows
                .pane_at(0)
                .is_none_or(|pane| pane.first != pane.last),
        }
    }

    /// The first window that ends after `time`, whether it has records or not. `None` for sessions,
    /// which are not known without records.
    pub fn next_ending_after(&self, time: i64) -> Option<Window> {
        match self {
            WindowAssigner::Hopping(windows) => windows.first_ending_after(time),
            WindowAssigner::Cumulative(windows) => Some(windows.pane_at(time)?.first),
            WindowAssigner::Calendar(windows) => windows.first_ending_after(time),
            WindowAssigner::Session(_) => None,
            WindowAssigner::Steps(others) => others.step_at(time),
        }
    }

    /// The distance between the ends of two windows near this time. `None` for sessions.
    pub fn step_ms(&self, near_ms: i64) -> Option<i64> {
        let first = self.next_ending_after(near_ms)?.end();
        Some((self.next_ending_after(first)?.end() - first).max(1))
    }

    /// The first window that contains the pane and ends after `time`.
    pub fn first_ending_after(&self, pane: &Pane, time: i64) -> Option<Window> {
        if time < pane.first.end {
            return Some(pane.first);
        }
        if time >= pane.last.end {
            return None;
        }
        match self {
            WindowAssigner::Hopping(windows) => windows.first_ending_after(time),
            WindowAssigner::Cumulative(windows) => windows.first_ending_after(pane, time),
            WindowAssigner::Calendar(windows) => windows.first_ending_after(time),
            // A record has one session, and one step.
            WindowAssigner::Session(_) | WindowAssigner::Steps(_) => None,
        }
    }

    /// The last window that contains the pane and ends at or before `time`.
    pub fn last_ending_by(&self, pane: &Pane, time: i64) -> Option<Window> {
        if time < pane.first.end {
            return None;
        }
        if time >= pane.last.end {
            return Some(pane.last);
        }
        match self {
            WindowAssigner::Hopping(windows) => windows.last_ending_by(time),
            WindowAssigner::Cumulative(windows) => windows.last_ending_by(pane, time),
            WindowAssigner::Calendar(windows) => windows.last_ending_by(time),
            WindowAssigner::Session(_) | WindowAssigner::Steps(_) => None,
        }
    }
}

#[cfg(test)]
mod tests;
