//! Session windows, which end when a group has had no record for the gap time.

use super::{Pane, Window};

/// The parameters of session windows; see [`super::WindowAssigner::session`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionWindows {
    gap_ms: i64,
    max_ms: Option<i64>,
}

impl SessionWindows {
    #[inline]
    pub fn new(gap_ms: i64, max_ms: Option<i64>) -> Option<SessionWindows> {
        let valid = gap_ms > 0 && max_ms.is_none_or(|max| max >= gap_ms);
        valid.then_some(SessionWindows { gap_ms, max_ms })
    }

    pub fn gap_ms(&self) -> i64 {
        self.gap_ms
    }

    /// The length beyond which a session is split.
    pub fn max_ms(&self) -> Option<i64> {
        self.max_ms
    }

    /// The session of a single record.
    #[inline]
    pub fn alone(&self, timestamp: i64) -> Option<Window> {
        Window::new(timestamp, timestamp.checked_add(self.gap_ms)?)
    }

    /// The interval between the two multiples of `max_ms` around `timestamp`, at which long
    /// sessions are split. Without a maximum, it covers all time.
    #[inline]
    pub fn cell(&self, timestamp: i64) -> Window {
        let always = Window {
            start: i64::MIN,
            end: i64::MAX,
        };
        let Some(max_ms) = self.max_ms else {
            return always;
        };
        let start = timestamp.saturating_sub(timestamp.rem_euclid(max_ms));
        Window::new(start, start.saturating_add(max_ms)).unwrap_or(always)
    }

    /// A record's pane. Its window is the record's own session, ending at the next multiple of
    /// `max_ms` at the latest. Once that window is closed, the record may be late.
    #[inline]
    pub fn pane_at(&self, timestamp: i64) -> Option<Pane> {
        let span = self.alone(timestamp)?;
        let end = span.end.min(self.cell(timestamp).end);
        let window = Window::new(timestamp, end)?;
        Some(Pane {
            span,
            first: window,
            last: window,
        })
    }

    /// An interval around `time`, usually 1 to 10 s long, in which at most one session per group
    /// ends.
    pub(super) fn step_at(&self, time: i64) -> Option<Window> {
        let step_ms = (self.gap_ms / 60).clamp(self.gap_ms.min(1_000), 10_000);
        let start = time.checked_sub(time.rem_euclid(step_ms))?;
        let end = start.checked_add(step_ms)?;
        if self.max_ms.is_none() {
            return Window::new(start, end);
        }
        // Give the millisecond before a split its own step: one session may end at the split, and
        // another one just before it.
        let cell = self.cell(time);
        let cut = cell.end - 1;
        match time < cut {
            true => Window::new(start.max(cell.start), end.min(cut)),
            false => Window::new(cut, cell.end),
        }
    }

    /// A pane whose window ends at the session's end, rounded up by at most 50 ms or, for a long
    /// gap, a ten-thousandth of the gap. So many sessions share one such window.
    #[inline]
    pub fn watched(&self, session: Window) -> Option<Pane> {
        let step_max = (self.gap_ms / 10_000).clamp(50, 1000);
        let step = (self.gap_ms / 64).clamp(1, step_max);
        let past = (session.end - 1).rem_euclid(step);
        let end = (session.end - 1).checked_sub(past)?.checked_add(step)?;
        let window = Window::new(end.checked_sub(self.gap_ms)?, end)?;
        Some(Pane {
            span: window,
            first: window,
            last: window,
        })
    }
}
