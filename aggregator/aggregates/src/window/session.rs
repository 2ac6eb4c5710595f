//! Sessions: windows that end once a group had no record for a while.

use super::{Pane, Window};

/// See [`super::WindowAssigner::session`].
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

    /// The longest that a session may be before it is cut.
    pub fn max_ms(&self) -> Option<i64> {
        self.max_ms
    }

    /// The session that a record makes alone.
    #[inline]
    pub fn alone(&self, timestamp: i64) -> Option<Window> {
        Window::new(timestamp, timestamp.checked_add(self.gap_ms)?)
    }

    /// The stretch between two times at which long sessions are cut. Without a maximum, there is
    /// one for all times.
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

    /// A record's own window, as far as the next time at which a long session would be cut. Once it
    /// is closed, the record may be late.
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

    /// The stretch around a time, of a second to ten, in which at most one session of a group ends.
    pub(super) fn step_at(&self, time: i64) -> Option<Window> {
        let step_ms = (self.gap_ms / 60).clamp(self.gap_ms.min(1_000), 10_000);
        let start = time.checked_sub(time.rem_euclid(step_ms))?;
        let end = start.checked_add(step_ms)?;
        if self.max_ms.is_none() {
            return Window::new(start, end);
        }
        // Where a long session is cut, another one may have ended right before.
        let cell = self.cell(time);
        let cut = cell.end - 1;
        match time < cut {
            true => Window::new(start.max(cell.start), end.min(cut)),
            false => Window::new(cut, cell.end),
        }
    }

    /// A window that ends when a session does, or a little later: up to 50 ms or, if the gap is
    /// long, a ten-thousandth of it. There are far fewer of these than sessions.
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
