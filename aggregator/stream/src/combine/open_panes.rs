//! The panes of which merge may still have something to report, as far as a combiner knows.
//!
//! A combiner keeps them for each internal partition. They tell it when offset ranges close a
//! window, and when a window of a quiet stream is over by the clock.

use std::collections::BTreeMap;

use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_aggregates::window::{Pane, Window, WindowAssigner};

#[derive(Debug, Default)]
pub(super) struct OpenPanes {
    panes: BTreeMap<Window, OpenPane>,
    /// True if rows were sent since merge was last told to report open windows.
    pub have_changed: bool,
    /// True if merge has reported windows by the clock since all panes were last reopened.
    have_reports: bool,
    /// See [`streamgauge_physical_plan::plan::Plan::forget_after_ms`].
    forget_after_ms: Option<i64>,
}

#[derive(Debug)]
struct OpenPane {
    pane: Pane,
    /// The time up to which merge has reported the pane's windows by the clock since it got the
    /// pane's last rows.
    reported_to: i64,
}

impl OpenPanes {
    pub fn new(forget_after_ms: Option<i64>) -> OpenPanes {
        OpenPanes {
            forget_after_ms,
            ..OpenPanes::default()
        }
    }

    /// Rows of this pane were sent.
    pub fn add(&mut self, pane: Pane) {
        let open = OpenPane {
            pane,
            reported_to: WATERMARK_MIN,
        };
        self.panes.insert(pane.span, open);
        self.have_changed = true;
    }

    pub fn starts(&self) -> Vec<i64> {
        self.panes.keys().map(Window::start).collect()
    }

    /// Drops the panes whose last window has closed.
    pub fn close(&mut self, watermark: i64) {
        while let Some(first) = self.panes.first_entry()
            && first.get().pane.last.is_closed_at(watermark)
        {
            let closed = first.remove();
            let empty_until = self.empty_until(&closed.pane);
            if self.panes.is_empty() && empty_until.is_some_and(|end| end > watermark) {
                // Windows without records are still reported.
                self.panes.insert(closed.pane.span, closed);
                return;
            }
        }
    }

    /// The time at which even the groups of the last pane are forgotten.
    fn empty_until(&self, pane: &Pane) -> Option<i64> {
        Some(pane.span.end().saturating_add(self.forget_after_ms?))
    }

    /// The end of the first window that is not over at `watermark`; `None` if there is none.
    pub fn next_end(&self, assigner: &WindowAssigner, watermark: i64) -> Option<i64> {
        let first = self.panes.values().next()?;
        let next = self.next_window(assigner, &first.pane, watermark)?;
        Some(next.end())
    }

    /// True if a window closes when the watermark goes from `from` to `to`.
    pub fn close_between(&self, assigner: &WindowAssigner, from: i64, to: i64) -> bool {
        // Later panes have no window that closes before the next one of the first pane.
        let first = self.panes.values().next();
        first.is_some_and(|open| self.is_due(assigner, &open.pane, from, to))
    }

    /// True if a window is over at `time` that merge has reported neither at `watermark` nor by the
    /// clock.
    pub fn have_due(&self, assigner: &WindowAssigner, watermark: i64, time: i64) -> bool {
        self.panes.values().any(|open| {
            let from = watermark.max(open.reported_to);
            self.is_due(assigner, &open.pane, from, time)
        })
    }

    /// Any window may have changed, for instance by a record that joins an open session.
    pub fn reopen(&mut self) {
        // Each late record comes here, and there may be thousands of panes.
        if std::mem::take(&mut self.have_reports) {
            for open in self.panes.values_mut() {
                open.reported_to = WATERMARK_MIN;
            }
        }
        self.have_changed = true;
    }

    /// Merge has been told to report the windows that are over at `time`.
    pub fn report(&mut self, time: i64) {
        self.have_reports = true;
        for open in self.panes.values_mut() {
            open.reported_to = open.reported_to.max(time);
        }
    }

    /// True if a window of the pane is over at `to`, but not at `from`.
    fn is_due(&self, assigner: &WindowAssigner, pane: &Pane, from: i64, to: i64) -> bool {
        let next = self.next_window(assigner, pane, from);
        next.is_some_and(|window| window.is_closed_at(to))
    }

    /// The first window of the pane, or without records after it, that is not over at `time`.
    fn next_window(&self, assigner: &WindowAssigner, pane: &Pane, time: i64) -> Option<Window> {
        // A window that ends right after an instant is over at that instant.
        let after = time.saturating_add(1);
        assigner.first_ending_after(pane, after).or_else(|| {
            let empty = assigner.next_ending_after(after)?;
            (empty.start() < self.empty_until(pane)?).then_some(empty)
        })
    }
}
