//! Windows whose size is a number of milliseconds.

use super::{Pane, Window};

/// The greatest `offset + n * step` at or below `time`.
fn floor(time: i64, step: i64, offset: i64) -> Option<i64> {
    time.checked_sub(time.checked_sub(offset)?.rem_euclid(step))
}

/// Hopping windows of a fixed size; see [`super::WindowAssigner::hopping`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HoppingWindows {
    size_ms: i64,
    every_ms: i64,
    offset_ms: i64,
}

impl HoppingWindows {
    #[inline]
    pub fn new(size_ms: i64, every_ms: i64, offset_ms: i64) -> Option<HoppingWindows> {
        let valid = size_ms > 0 && every_ms > 0 && offset_ms.checked_abs()? < every_ms;
        valid.then_some(HoppingWindows {
            size_ms,
            every_ms,
            offset_ms,
        })
    }

    pub(super) fn size_ms(&self) -> i64 {
        self.size_ms
    }

    fn starting_at(&self, start: i64) -> Option<Window> {
        Window::new(start, start.checked_add(self.size_ms)?)
    }

    /// The last window that begins at or before `time`.
    fn last_started_by(&self, time: i64) -> Option<Window> {
        self.starting_at(floor(time, self.every_ms, self.offset_ms)?)
    }

    #[inline]
    pub fn last_ending_by(&self, time: i64) -> Option<Window> {
        self.last_started_by(time.checked_sub(self.size_ms)?)
    }

    #[inline]
    pub fn first_ending_after(&self, time: i64) -> Option<Window> {
        let before = self.last_ending_by(time)?;
        self.starting_at(before.start().checked_add(self.every_ms)?)
    }

    /// The interval from the last window end at or before `time` to the next window end.
    pub(super) fn step_at(&self, time: i64) -> Option<Window> {
        let start = self.last_ending_by(time)?.end();
        Window::new(start, start.checked_add(self.every_ms)?)
    }

    #[inline]
    pub fn pane_at(&self, timestamp: i64) -> Option<Pane> {
        let last = self.last_started_by(timestamp)?;
        let before = self.last_ending_by(timestamp)?;
        let first = self.starting_at(before.start().checked_add(self.every_ms)?)?;
        if first > last {
            return None;
        }
        // The pane lies between the nearest window bounds (starts or ends) around the timestamp.
        let start = last.start().max(before.end());
        let end = first.end().min(last.start().checked_add(self.every_ms)?);
        Some(Pane {
            span: Window::new(start, end)?,
            first,
            last,
        })
    }
}

/// Cumulative windows of a fixed maximum size; see [`super::WindowAssigner::cumulative`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CumulativeWindows {
    size_ms: i64,
    every_ms: i64,
    offset_ms: i64,
}

impl CumulativeWindows {
    #[inline]
    pub fn new(size_ms: i64, every_ms: i64, offset_ms: i64) -> Option<CumulativeWindows> {
        let valid = every_ms > 0 && every_ms <= size_ms && offset_ms.checked_abs()? < size_ms;
        valid.then_some(CumulativeWindows {
            size_ms,
            every_ms,
            offset_ms,
        })
    }

    pub(super) fn size_ms(&self) -> i64 {
        self.size_ms
    }

    pub fn pane_at(&self, timestamp: i64) -> Option<Pane> {
        let start = floor(timestamp, self.size_ms, self.offset_ms)?;
        let last = Window::new(start, start.checked_add(self.size_ms)?)?;
        let step = floor(timestamp, self.every_ms, start)?;
        let end = step.checked_add(self.every_ms)?.min(last.end());
        Some(Pane {
            span: Window::new(step, end)?,
            first: Window::new(start, end)?,
            last,
        })
    }

    /// The pane's first window that ends after `time`, which must lie between the ends of the
    /// pane's first and last window.
    #[inline]
    pub fn first_ending_after(&self, pane: &Pane, time: i64) -> Option<Window> {
        let step = floor(time, self.every_ms, pane.last.start())?;
        let end = step.checked_add(self.every_ms)?.min(pane.last.end());
        Window::new(pane.last.start(), end)
    }

    /// The pane's last window that ends at or before `time`, which must lie between the ends of the
    /// pane's first and last window.
    #[inline]
    pub fn last_ending_by(&self, pane: &Pane, time: i64) -> Option<Window> {
        let end = floor(time, self.every_ms, pane.last.start())?;
        Window::new(pane.last.start(), end)
    }
}
