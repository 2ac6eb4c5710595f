//! Incremental sums of a group's panes, for consecutive overlapping windows.
//!
//! A window of an hour that is reported every second has 3,600 panes. To add them up each time
//! would cost more than everything else. So the sums are kept in two parts, around a `middle`:
//!
//! ```text
//!                        middle
//! panes    . . [a b c d e f | g h i]
//! older        sums of a..f, b..f, c..f …    one is dropped when its first pane leaves the window
//! newer                      sum of g..i     grows with the window's end
//! ```
//!
//! A window's total is the first of the older sums plus the newer one. Once the window begins after
//! the middle, the older sums are rebuilt. So a pane is added about three times, however many
//! windows it is in. (This is the two-stacks algorithm. It needs no subtraction, which `min` and
//! `max` do not support.)

use std::collections::VecDeque;

use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::window::Window;
use streamgauge_common::testing;

use super::PaneRow;

/// The maximum number of panes like `pane` that are summed directly, without `Totals`. It is higher
/// for plain numbers, which add up fastest.
#[inline]
pub(super) fn direct_max(pane: &PaneRow) -> usize {
    match pane.aggregates.heap_bytes() {
        0 if testing::is_enabled() => 5,
        0 => 12,
        _ => 4,
    }
}

#[derive(Debug)]
pub(super) struct Totals {
    /// Sums from a pane's start to the middle, with the longest one last.
    older: Vec<(i64, Aggregates)>,
    older_heap_bytes: usize,
    newer: Aggregates,
    middle: i64,
    /// The end of the window that was summed last.
    end: i64,
}

impl Totals {
    /// Builds the `older` sums from the panes of `window`, with `middle` at its end.
    pub fn new(layout: &RowLayout, panes: &VecDeque<PaneRow>, window: Window) -> Totals {
        let range = panes_within(panes, window);
        // Keep fewer sums if they grow with their panes, as sets of values do, to save memory.
        let spacing = match layout.grows() {
            true => range.len().isqrt().max(1),
            false => 1,
        };
        let mut older = Vec::with_capacity(range.len() / spacing + 1);
        let mut sum = Aggregates::default();
        let (mut older_heap_bytes, mut skipped, mut skipped_bytes) = (0, 0, 0);
        for row in panes.range(range).rev() {
            sum.merge_copy(layout, &row.aggregates);
            (skipped, skipped_bytes) = (skipped + 1, skipped_bytes + row.bytes());
            // A sum is kept only if it is at most twice as large as the panes since the last one.
            // Otherwise a single large value would be copied once per pane.
            if skipped >= spacing && sum.heap_bytes() <= 2 * skipped_bytes {
                let kept = sum.clone();
                older_heap_bytes += kept.heap_bytes();
                older.push((row.span.start(), kept));
                (skipped, skipped_bytes) = (0, 0);
            }
        }
        Totals {
            older,
            older_heap_bytes,
            newer: Aggregates::default(),
            middle: window.end(),
            end: window.end(),
        }
    }

    /// The approximate size in memory. Runs in constant time.
    pub fn bytes(&self) -> usize {
        let older = self.older.len() * size_of::<(i64, Aggregates)>() + self.older_heap_bytes;
        size_of::<Totals>() + self.newer.heap_bytes() + older
    }

    /// True if the sums can be advanced to this window without being rebuilt.
    pub fn can_reach(&self, window: Window) -> bool {
        window.start() < self.middle && window.end() >= self.end
    }

    /// True if the sums include this pane, so that changing it invalidates them.
    pub fn have(&self, pane: Window) -> bool {
        pane.end() <= self.end
    }

    /// Adds a window's panes to `into`. The window must not begin before the previous one.
    pub fn total(
        &mut self,
        layout: &RowLayout,
        panes: &VecDeque<PaneRow>,
        window: Window,
        into: &mut Aggregates,
    ) {
        let added = Window::new(self.end, window.end());
        for row in added
            .iter()
            .flat_map(|added| panes.range(panes_within(panes, *added)))
        {
            self.newer.merge_copy(layout, &row.aggregates);
        }
        self.end = window.end();
        while let Some((_, sum)) = self.older.pop_if(|(start, _)| *start < window.start()) {
            self.older_heap_bytes -= sum.heap_bytes();
        }
        let kept_from = match self.older.last() {
            Some((start, sum)) => {
                into.merge_copy(layout, sum);
                *start
            }
            None => self.middle,
        };
        let between = Window::new(window.start(), kept_from);
        for row in between
            .iter()
            .flat_map(|between| panes.range(panes_within(panes, *between)))
        {
            into.merge_copy(layout, &row.aggregates);
        }
        into.merge_copy(layout, &self.newer);
    }
}

/// The positions of the panes that lie within a window.
pub(super) fn panes_within(panes: &VecDeque<PaneRow>, window: Window) -> std::ops::Range<usize> {
    let start = count_leading(panes, |row| row.span.start() < window.start());
    let end = count_leading(panes, |row| row.span.end() <= window.end());
    start..end.max(start)
}

/// Like `partition_point`, but by exponential search. In a backlog, a group has many panes after
/// its next window, and a binary search would cause cache misses on them.
#[inline]
pub(super) fn count_leading(panes: &VecDeque<PaneRow>, holds: impl Fn(&PaneRow) -> bool) -> usize {
    let holds_for = |count: usize| panes.get(count - 1).is_some_and(&holds);
    let (mut count, mut step) = (0, 1);
    while holds_for(count + step) {
        (count, step) = (count + step, 2 * step);
    }
    while step > 1 {
        step /= 2;
        count += if holds_for(count + step) { step } else { 0 };
    }
    count
}
