//! Tracks the panes for which merge may still emit results, as far as a combiner can determine.
//!
//! A combiner keeps one set per internal partition. It uses them to detect when offset ranges close
//! a window, and when a window of a quiet stream is over by the clock.

use std::collections::BTreeMap;

use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_aggregates::window::{Pane, Window, WindowAssigner};

#[derive(Debug, Default)]
pub(super) struct OpenPanes {
    panes: BTreeMap<Window, OpenPane>,
    /// True if rows were sent since merge was last instructed to emit open windows.
    pub have_changed: bool,
    /// True if merge has emitted windows by the clock since the last `reopen`.
    have_reports: bool,
    /// See [`streamgauge_physical_plan::plan::Plan::forget_after_ms`].
    forget_after_ms: Option<i64>,
}

#[derive(Debug)]
struct OpenPane {
    pane: Pane,
    /// The time up to which merge has emitted this pane's windows by the clock. New rows reset it.
    reported_to: i64,
}

impl OpenPanes {
    pub fn new(forget_after_ms: Option<i64>) -> OpenPanes {
        OpenPanes {
            forget_after_ms,
            ..OpenPanes::default()
        }
    }

    /// Records that rows of this pane were sent, so its windows must be emitted again.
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
                // Keep the last pane, since the empty windows after it must still be emitted.
                self.panes.insert(closed.pane.span, closed);
                return;
            }
        }
    }

    /// The time until which empty windows are emitted for a pane's groups; `None` if they are not.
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
        // Check only the first pane: no window of a later pane closes before its next one.
        let first = self.panes.values().next();
        first.is_some_and(|open| self.is_due(assigner, &open.pane, from, to))
    }

    /// True if some window is over at `time`, but was not yet emitted by `watermark` or the clock.
    pub fn have_due(&self, assigner: &WindowAssigner, watermark: i64, time: i64) -> bool {
        self.panes.values().any(|open| {
            let from = watermark.max(open.reported_to);
            self.is_due(assigner, &open.pane, from, time)
        })
    }

    /// Marks all windows as changed, for instance because a record may have joined an open session.
    pub fn reopen(&mut self) {
        // Skip the loop if possible: this runs for each late record, and there may be thousands of
        // panes.
        if std::mem::take(&mut self.have_reports) {
            for open in self.panes.values_mut() {
                open.reported_to = WATERMARK_MIN;
            }
        }
        self.have_changed = true;
    }

    /// Records that merge was instructed to emit the windows that are over at `time`.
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

    /// The first window not over at `time`: one of the pane's, or else an empty window after them.
    fn next_window(&self, assigner: &WindowAssigner, pane: &Pane, time: i64) -> Option<Window> {
        // Add 1, since a window that ends at `time + 1` is already over at `time`.
        let after = time.saturating_add(1);
        assigner.first_ending_after(pane, after).or_else(|| {
            let empty = assigner.next_ending_after(after)?;
            (empty.start() < self.empty_until(pane)?).then_some(empty)
        })
    }
}
