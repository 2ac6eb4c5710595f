//! Which windows an event time falls into, and when a window is over. The rules are Flink's
//! (`TimeWindow`, `SlidingEventTimeWindows`, `CumulativeWindowAssigner`,
//! `EventTimeSessionWindows`).
//!
//! A window is `[start, end)` in milliseconds since the epoch; its last instant, `end - 1`, is the
//! timestamp of its result. It fires once the watermark is at or past that instant. A record that
//! arrives for it afterwards is late (Flink's `isWindowLate`).
//!
//! **Panes.** Windows may overlap, but a record is accumulated once: in its [`Pane`], the interval
//! between two adjacent window bounds. Every window is a sequence of panes. So a record costs the
//! same however many windows it is in.
//!
//! **Sessions.** A session's bounds depend on its records. A record's pane is the session that it
//! would form alone, and a group's panes are merged where they touch.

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
    /// Creates a window. `None` unless `start < end` and both lie within the range of timestamps
    /// that watermarks can pass.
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

/// The time interval in which a record is accumulated, and the windows that contain it.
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
/// Except for sessions, an assigner's windows form a sequence in which neither starts nor ends ever
/// decrease, and no two have the same end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WindowAssigner {
    /// Windows of a fixed size that begin at regular times. Tumbling windows are those whose size
    /// is the distance between their starts.
    Hopping(HoppingWindows),
    /// Windows that share their start and grow by a step, until the next start.
    Cumulative(CumulativeWindows),
    /// Tumbling, hopping or cumulative windows that follow the calendar and clock of a time zone.
    Calendar(CalendarWindows),
    /// Per-group windows that end after a gap without records.
    Session(SessionWindows),
    /// The intervals between another assigner's window ends; see [`WindowAssigner::steps`].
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

    /// A single global window that covers all event times.
    #[inline]
    pub fn endless() -> WindowAssigner {
        Self::tumbling(1 << 61, -(1 << 60)).expect("the offset is within the size")
    }

    /// Windows of `size_ms`, of which one begins every `every_ms`. `None` unless both are positive
    /// and `|offset_ms| < every_ms`.
    pub fn hopping(size_ms: i64, every_ms: i64, offset_ms: i64) -> Option<WindowAssigner> {
        HoppingWindows::new(size_ms, every_ms, offset_ms).map(WindowAssigner::Hopping)
    }

    /// Windows that begin every `size_ms` and are emitted every `every_ms` until they reach their
    /// full size. `None` unless `0 < every_ms <= size_ms` and `|offset_ms| < size_ms`.
    pub fn cumulative(size_ms: i64, every_ms: i64, offset_ms: i64) -> Option<WindowAssigner> {
        CumulativeWindows::new(size_ms, every_ms, offset_ms).map(WindowAssigner::Cumulative)
    }

    /// Windows of `size`, of which one begins every `every`, in a time zone such as Europe/Berlin.
    /// They are tumbling if `size == every`. `None` unless one of the lengths depends on the
    /// calendar, a fixed `every` divides a day evenly (such as 1 or 6 hours), and the offset is
    /// shorter than `every`.
    ///
    /// If `size` is in months and `every` in days or hours, the windows' ends are aligned to
    /// `every` instead of their starts, because the windows would otherwise be irregular.
    pub fn calendar_hopping(
        size: Length,
        every: Length,
        time_zone: &str,
        offset_ms: i64,
    ) -> Option<WindowAssigner> {
        CalendarWindows::hopping(size, every, time_zone, offset_ms).map(WindowAssigner::Calendar)
    }

    /// Windows that begin every `size` and are emitted every `every`, counted from their start,
    /// until they reach their full size. `None` unless `size` depends on the calendar and neither
    /// `every` nor the offset is longer.
    pub fn calendar_cumulative(
        size: Length,
        every: Length,
        time_zone: &str,
        offset_ms: i64,
    ) -> Option<WindowAssigner> {
        CalendarWindows::cumulative(size, every, time_zone, offset_ms).map(WindowAssigner::Calendar)
    }

    /// Sessions that end after `gap_ms` without a record. A session longer than `max_ms` is split
    /// at the multiples of `max_ms` since the epoch. `None` unless `0 < gap_ms <= max_ms`.
    #[inline]
    pub fn session(gap_ms: i64, max_ms: Option<i64>) -> Option<WindowAssigner> {
        SessionWindows::new(gap_ms, max_ms).map(WindowAssigner::Session)
    }

    /// An assigner of consecutive, non-overlapping intervals, each of which contains at most one of
    /// this assigner's window ends (for sessions, at most one per group).
    pub fn steps(&self) -> WindowAssigner {
        WindowAssigner::Steps(Box::new(self.clone()))
    }

    /// The interval between two adjacent window ends that contains `time`. For sessions, see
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

    /// Like [`WindowAssigner::pane_at`], but rounds a session's end up
    /// ([`SessionWindows::watched`]).
    #[inline]
    pub fn watched_at(&self, timestamp: i64) -> Option<Pane> {
        match self {
            WindowAssigner::Session(sessions) => sessions.watched(sessions.alone(timestamp)?),
            windows => windows.pane_at(timestamp),
        }
    }

    /// An upper bound on the time from a record to the end of any of its windows, in milliseconds.
    pub fn reach_ms(&self) -> i64 {
        match self {
            WindowAssigner::Hopping(windows) => windows.size_ms(),
            WindowAssigner::Cumulative(windows) => windows.size_ms(),
            WindowAssigner::Session(sessions) => sessions.gap_ms(),
            WindowAssigner::Steps(others) => others.reach_ms(),
            // Double a sample window's length: no day or month is twice as long as another.
            WindowAssigner::Calendar(windows) => windows.pane_at(0).map_or(i64::MAX, |pane| {
                let length_ms = pane.last.end.saturating_sub(pane.last.start);
                length_ms.saturating_mul(2)
            }),
        }
    }

    /// True if a time may lie in several windows, including sessions of different groups.
    pub fn has_overlaps(&self) -> bool {
        match self {
            WindowAssigner::Session(_) => true,
            windows => windows
                .pane_at(0)
                .is_none_or(|pane| pane.first != pane.last),
        }
    }

    /// The first window that ends after `time`, whether it has records or not. `None` for sessions,
    /// whose bounds depend on their records.
    pub fn next_ending_after(&self, time: i64) -> Option<Window> {
        match self {
            WindowAssigner::Hopping(windows) => windows.first_ending_after(time),
            WindowAssigner::Cumulative(windows) => Some(windows.pane_at(time)?.first),
            WindowAssigner::Calendar(windows) => windows.first_ending_after(time),
            WindowAssigner::Session(_) => None,
            WindowAssigner::Steps(others) => others.step_at(time),
        }
    }

    /// The distance between two consecutive window ends after `near_ms`. `None` for sessions.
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
            // These panes have a single window, which the checks above have handled.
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
