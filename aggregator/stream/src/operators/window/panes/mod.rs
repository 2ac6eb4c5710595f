//! Windows made of panes: tumbling, hopping, cumulative.

mod closed;
mod revising;
mod totals;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::accumulator::counter::{LastReadings, successors};
use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::accumulator::summary::Summary;
use streamgauge_aggregates::accumulator::{Accumulator, AggregateFunction, empty_row};
use streamgauge_aggregates::window::{Pane, Window, WindowAssigner};
use streamgauge_common::codec::CodecError;

use super::encoding::{StateReader, StateWriter};
use super::group::{Archive, GroupReporter, GroupWindows, Shared};
use crate::operators::operator::Reported;
use crate::state::groups::PACKED_BYTES_MAX;
pub(super) use revising::RevisingWindows;
use totals::{Totals, count_leading, direct_max, panes_within};

const RECENT_PANES: usize = 32;

/// A job's window definition, and its settings for emitting empty windows.
#[derive(Debug)]
pub(crate) struct PaneRules {
    windows: WindowAssigner,
    /// Caches recent panes by a hash of their start. All groups of a window look up the same few.
    recent: Box<[Cell<Option<Pane>>; RECENT_PANES]>,
    /// See [`streamgauge_physical_plan::plan::Plan::forget_after_ms`].
    forget_after_ms: Option<i64>,
    /// The aggregates of a window without records.
    empty: Vec<Accumulator>,
    /// True if empty windows are emitted with the values of earlier readings.
    fills_gaps: bool,
    /// True if closed panes go to an archive.
    has_floor: bool,
    /// True if the result counts of closed windows are archived too.
    counts_results: bool,
}

impl PaneRules {
    pub fn new(
        windows: WindowAssigner,
        forget_after_ms: Option<i64>,
        functions: &[AggregateFunction],
    ) -> PaneRules {
        PaneRules {
            windows,
            recent: Box::default(),
            forget_after_ms,
            empty: empty_row(functions),
            fills_gaps: forget_after_ms.is_some() && functions.iter().any(|it| it.holds_readings()),
            has_floor: false,
            counts_results: false,
        }
    }

    /// See [`WindowAssigner::pane_at`].
    #[inline]
    fn pane_at(&self, timestamp: i64) -> Option<Pane> {
        let hash = (timestamp as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let recent = &self.recent[(hash >> (u64::BITS - RECENT_PANES.ilog2())) as usize];
        if let Some(pane) = recent.get()
            && pane.span.contains(timestamp)
        {
            return Some(pane);
        }
        let pane = self.windows.pane_at(timestamp);
        recent.set(pane);
        pane
    }
}

/// One group: its panes, and how far its windows have been reported.
#[derive(Debug)]
pub(crate) struct PanesOfGroup {
    /// The group's panes, in time order.
    panes: VecDeque<PaneRow>,
    next: Option<Window>,
    /// Windows that end by this time have been reported, or can no longer be.
    reported_to: i64,
    /// The periods in which the group's empty windows are emitted. Empty unless the job emits empty
    /// windows.
    known: Vec<Known>,
    /// What has been emitted for each window that may still receive records.
    reported: BTreeMap<Window, Reported>,
    /// The windows that have received records since they were emitted.
    changed: BTreeSet<Window>,
    totals: Option<Box<Totals>>,
    last_readings: LastReadings,
    /// The size of `panes` in memory.
    bytes: usize,
}

/// A stretch of time in which windows without records are reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Known {
    /// Covers windows that end after this time, the end of the first window with records.
    from: i64,
    /// Covers windows that begin before this time.
    until: i64,
}

/// The aggregates of a group in a pane.
#[derive(Debug)]
struct PaneRow {
    span: Window,
    aggregates: Aggregates,
}

impl PaneRow {
    /// True if all windows of the pane are closed and reported. `next` is the group's next window.
    fn is_needless(&self, rules: &PaneRules, next: Option<Window>, late_at: i64) -> bool {
        // Keep panes that closed windows may still need in this report. No due window begins before
        // `next`.
        next.is_none_or(|next| self.span.end() <= next.start())
            && (rules.pane_at(self.span.start())).is_none_or(|pane| pane.last.is_closed_at(late_at))
    }

    fn bytes(&self) -> usize {
        size_of::<PaneRow>() + self.aggregates.heap_bytes()
    }
}

impl PanesOfGroup {
    /// Adds a row to its pane.
    fn add_row(&mut self, layout: &RowLayout, span: Window, aggregates: Aggregates) {
        if self.totals.as_ref().is_some_and(|totals| totals.have(span)) {
            self.totals = None;
        }
        // Search from the back, since the row usually belongs to the last pane.
        let later = self.panes.iter().rev();
        let later = later.take_while(|row| row.span.start() > span.start());
        let at = self.panes.len() - later.count();
        if let Some(row) = at.checked_sub(1).and_then(|at| self.panes.get_mut(at))
            && row.span == span
        {
            let before = row.bytes();
            row.aggregates.merge(layout, aggregates);
            self.bytes = (self.bytes + row.bytes()).saturating_sub(before);
            return;
        }
        let row = PaneRow { span, aggregates };
        self.bytes += row.bytes();
        self.panes.insert(at, row);
    }

    /// Notes that the open windows of a pane have changed.
    fn note_change(&mut self, rules: &PaneRules, pane: &Pane, late_at: i64) {
        // A window that ends right after an instant is closed at that instant.
        let closed_to = late_at.saturating_add(1);
        let mut window = rules.windows.first_ending_after(pane, closed_to);
        let mut first_changed = None;
        while let Some(changed) = window
            && changed.end() <= self.reported_to
        {
            self.changed.insert(changed);
            first_changed.get_or_insert(changed);
            window = rules.windows.first_ending_after(pane, changed.end());
        }
        self.reported_to = self.reported_to.max(closed_to);
        let due = first_changed.or(window);
        self.next = match (rules.forget_after_ms, due) {
            (Some(forget_after_ms), Some(due)) => {
                self.note_known(Known {
                    from: due.end(),
                    until: pane.span.end().saturating_add(forget_after_ms),
                });
                self.find_next(rules)
            }
            _ => self.next.into_iter().chain(due).min(),
        };
    }

    /// Marks the already emitted later windows whose counter increases this row changes.
    fn note_successors(&mut self, rules: &PaneRules, pane: &Pane, row: &Aggregates, late_at: i64) {
        let first = self.panes.partition_point(|row| row.span < pane.span);
        let later = self.panes.range(first..);
        let later = later.take_while(|row| row.span.end() <= self.reported_to);
        let later = later.map(|row| (row.span.start(), row.aggregates.own()));
        for start in successors(row.own(), later) {
            if let Some(pane) = rules.pane_at(start) {
                self.note_change(rules, &pane, late_at);
            }
        }
        if rules.fills_gaps {
            let later = self
                .reported
                .keys()
                .filter(|it| it.start() >= pane.span.end() && !it.is_closed_at(late_at));
            self.changed
                .extend(later.filter(|it| panes_within(&self.panes, **it).is_empty()));
            self.next = self.find_next(rules);
        }
    }

    fn note_known(&mut self, mut known: Known) {
        self.known.retain(|other| {
            let is_apart = other.until < known.from || known.until < other.from;
            if !is_apart {
                known.from = known.from.min(other.from);
                known.until = known.until.max(other.until);
            }
            is_apart
        });
        self.known.push(known);
    }

    /// Finds the first window with something to report.
    fn find_next(&self, rules: &PaneRules) -> Option<Window> {
        let is_done = |row: &PaneRow| {
            let pane = rules.pane_at(row.span.start());
            pane.is_none_or(|pane| pane.last.end() <= self.reported_to)
        };
        let first = self.panes.get(count_leading(&self.panes, is_done));
        let unreported = first.and_then(|row| {
            let pane = rules.pane_at(row.span.start())?;
            rules.windows.first_ending_after(&pane, self.reported_to)
        });
        let changed = self.changed.first().copied();
        let empty = self.known.iter().filter_map(|known| {
            let from = self.reported_to.max(known.from);
            let window = rules.windows.next_ending_after(from)?;
            (window.start() < known.until).then_some(window)
        });
        changed.into_iter().chain(unreported).chain(empty).min()
    }

    /// Reports the sum of a window's panes.
    fn report_total(
        &mut self,
        rules: &Shared<PaneRules>,
        window: Window,
        before: Reported,
        reporter: &mut GroupReporter<'_>,
    ) -> Reported {
        let layout = &rules.layout;
        let range = panes_within(&self.panes, window);
        let (first, count, mut sum) = (range.start, range.len(), Aggregates::default());
        let link = |group: &PanesOfGroup, total: &mut [Accumulator]| {
            let earlier = group.panes.range(..first).rev();
            let earlier = earlier.map(|row| row.aggregates.own());
            let windows = &rules.assigner.windows;
            (group.last_readings).link((window, total), earlier, windows, rules.read_from);
        };
        match count {
            0 if rules.assigner.fills_gaps => {
                let mut held = rules.assigner.empty.clone();
                link(self, &mut held);
                return reporter.report_accumulators(window, &held, before);
            }
            0 => return reporter.report_accumulators(window, &rules.assigner.empty, before),
            1 if layout.own.is_empty() => {
                return reporter.report(window, &mut self.panes[first].aggregates, before);
            }
            // Move the aggregates out instead of copying them. They are put back below.
            1 => std::mem::swap(&mut sum, &mut self.panes[first].aggregates),
            _ if count <= direct_max(&self.panes[first]) => {
                for row in self.panes.range(range) {
                    sum.merge_copy(layout, &row.aggregates);
                }
            }
            _ => {
                let panes = &self.panes;
                let mut totals = self.totals.take().filter(|totals| totals.can_reach(window));
                totals
                    .get_or_insert_with(|| Box::new(Totals::new(layout, panes, window)))
                    .total(layout, panes, window, &mut sum);
                self.totals = totals;
            }
        }
        link(self, sum.own_mut());
        let reported = reporter.report(window, &mut sum, before);
        if count == 1 {
            self.panes[first].aggregates = sum;
        }
        reported
    }

    /// Copies the state that [`GroupWindows::forget`] is about to drop.
    fn archive(&self, rules: &PaneRules, late_at: i64, name: &[u8], to: &mut impl Archive) {
        if !rules.has_floor {
            return;
        }
        let is_done = |(window, _): &(&Window, _)| is_final(**window, self.next, late_at);
        let mut reported = self.reported.iter().take_while(is_done).peekable();
        for row in self
            .panes
            .iter()
            .take_while(|row| row.is_needless(rules, self.next, late_at))
        {
            let same = reported.next_if(|(window, _)| window.end() == row.span.end());
            to.append(
                row.span.end(),
                name,
                Some(&row.aggregates),
                same.map(|it| *it.1),
            );
        }
        for (window, reported) in reported {
            to.append(window.end(), name, None, Some(*reported));
        }
    }
}

impl GroupWindows for PanesOfGroup {
    type Assigner = PaneRules;

    const SPILLS: bool = true;

    fn new() -> PanesOfGroup {
        PanesOfGroup {
            panes: VecDeque::new(),
            next: None,
            reported_to: i64::MIN,
            known: Vec::new(),
            reported: BTreeMap::new(),
            changed: BTreeSet::new(),
            totals: None,
            last_readings: LastReadings::default(),
            bytes: 0,
        }
    }

    fn clear(&mut self) {
        self.panes.clear();
        self.next = None;
        self.reported_to = i64::MIN;
        self.known.clear();
        // Clearing a B-tree takes time even if it is empty.
        if !self.reported.is_empty() || !self.changed.is_empty() {
            self.reported.clear();
            self.changed.clear();
        }
        self.totals = None;
        self.last_readings = LastReadings::default();
        self.bytes = 0;
    }

    fn late_window(
        &self,
        rules: &PaneRules,
        pane: Window,
        late_at: i64,
    ) -> Result<Option<Window>, CodecError> {
        // The pane may be in no window if an upgrade has changed the rules of a time zone.
        let last = rules.pane_at(pane.start()).map(|pane| pane.last);
        let last = last.unwrap_or(pane);
        Ok(last.is_closed_at(late_at).then_some(last))
    }

    fn add(&mut self, rules: &Shared<PaneRules>, pane: Window, row: Aggregates, late_at: i64) {
        if let Ok(pane) = pane_of(&rules.assigner, pane) {
            if pane.span.end() < self.reported_to && !row.own().is_empty() {
                self.note_successors(&rules.assigner, &pane, &row, late_at);
            }
            self.add_row(&rules.layout, pane.span, row);
            self.note_change(&rules.assigner, &pane, late_at);
        }
    }

    fn abridged_time(rules: &Shared<PaneRules>, span: Window, late_at: i64) -> Option<i64> {
        let is_open_window =
            Self::is_whole_window(&rules.assigner, span) && !span.is_closed_at(late_at);
        let bytes = size_of::<PaneRow>() + rules.layout.summaries * size_of::<Summary>();
        let is_packed = rules.layout.own.is_empty() && bytes <= PACKED_BYTES_MAX;
        (is_open_window && is_packed && rules.assigner.forget_after_ms.is_none())
            .then(|| late_at.saturating_add(1))
    }

    fn panes(&self) -> impl Iterator<Item = (Window, &Aggregates)> {
        self.panes.iter().map(|row| (row.span, &row.aggregates))
    }

    fn is_whole_window(rules: &PaneRules, span: Window) -> bool {
        let pane = rules.pane_at(span.start());
        pane.is_some_and(|pane| [pane.span, pane.first, pane.last] == [span; 3])
    }

    fn next(&self) -> Option<Window> {
        self.next
    }

    fn has_records_in_next(&self) -> bool {
        self.next
            .is_some_and(|next| !panes_within(&self.panes, next).is_empty())
    }

    fn latest_open(rules: &PaneRules, over_at: i64) -> Option<Window> {
        rules.windows.next_ending_after(over_at.saturating_add(1))
    }

    fn report(
        &mut self,
        rules: &Shared<PaneRules>,
        late_at: i64,
        reporter: &mut GroupReporter<'_>,
    ) {
        let Some(window) = self.next else {
            return;
        };
        let mut reported = self.reported.get(&window).copied().unwrap_or_default();
        if !reporter.withholds(window, &self.reported) {
            reported = self.report_total(rules, window, reported, reporter);
        }
        self.changed.remove(&window);
        if !window.is_closed_at(late_at) || rules.assigner.counts_results {
            self.reported.insert(window, reported);
        }
        self.reported_to = self.reported_to.max(window.end());
        self.next = self.find_next(&rules.assigner);
    }

    fn forget(&mut self, rules: &PaneRules, late_at: i64, name: &[u8], archive: &mut impl Archive) {
        self.archive(rules, late_at, name, archive);
        let next = self.next;
        while let Some(row) = self
            .panes
            .pop_front_if(|row| row.is_needless(rules, next, late_at))
        {
            self.bytes = self.bytes.saturating_sub(row.bytes());
            (self.last_readings).keep(row.aggregates.own(), &rules.windows);
        }
        let reported_to = self.reported_to;
        self.known.retain(|known| {
            let left = rules.windows.next_ending_after(reported_to.max(known.from));
            left.is_some_and(|window| window.start() < known.until)
        });
        while let Some(entry) = self.reported.first_entry()
            && is_final(*entry.key(), next, late_at)
        {
            entry.remove();
        }
    }

    fn last_close(&self, rules: &PaneRules) -> Option<i64> {
        let row = self.panes.back();
        let pane = row.and_then(|row| rules.pane_at(row.span.start()));
        let reported = self.reported.last_key_value().map(|(window, _)| *window);
        let last = pane.map(|pane| pane.last).max(reported);
        let close = last.map(|window| window.max_timestamp());
        close.or_else(|| self.last_readings.expiry(&rules.windows))
    }

    fn open_panes(&self, rules: &PaneRules, panes: &mut BTreeSet<Window>) {
        if let Some(next) = self.next {
            let spans = self.panes.iter().rev().map(|row| row.span);
            panes.extend(spans.take_while(|span| span.start() >= next.start()));
        }
        // Add the last pane from `known`, since it is dropped before the empty windows are emitted.
        let until = self.known.iter().map(|known| known.until).max();
        if let (Some(until), Some(forget_after_ms)) = (until, rules.forget_after_ms) {
            let last = rules.pane_at(until - forget_after_ms - 1);
            panes.extend(last.map(|pane| pane.span));
        }
    }

    fn bytes(&self) -> usize {
        // The size of one window's entry, assuming that the B-tree is two thirds full.
        const WINDOW_BYTES: usize = size_of::<(Window, Reported)>() * 3 / 2;
        let windows = self.reported.len() + self.changed.len();
        let totals = self.totals.as_ref().map_or(0, |totals| totals.bytes());
        self.bytes + windows * WINDOW_BYTES + totals + self.last_readings.bytes()
    }

    /// ```text
    /// reported to signed
    /// | known: count, each: from signed, until signed
    /// | panes: count, each: start signed, length unsigned, accumulators bytes
    /// | reported windows: count, each:
    ///     start signed, length unsigned, results unsigned, is shown u8
    /// | changed windows: count, each: start signed, length unsigned
    /// | the last readings of counters, if there are any
    /// ```
    fn save(&self, writer: &mut StateWriter<'_>) {
        // Abridge the usual case for tumbling windows: one pane, which is also the next window.
        let only = self.panes.front().filter(|row| {
            self.panes.len() == 1
                && self.next == Some(row.span)
                && self.known.is_empty()
                && self.reported.is_empty()
                && self.changed.is_empty()
        });
        writer.time(self.reported_to);
        if writer.abridges(only.is_some())
            && let Some(row) = only
        {
            return writer.aggregates(&row.aggregates);
        }
        writer.count(self.known.len());
        for known in &self.known {
            writer.time(known.from);
            writer.time(known.until);
        }
        writer.count(self.panes.len());
        for row in &self.panes {
            writer.window(row.span);
            writer.aggregates(&row.aggregates);
        }
        writer.count(self.reported.len());
        for (window, reported) in &self.reported {
            writer.reported(*window, *reported);
        }
        writer.count(self.changed.len());
        for window in &self.changed {
            writer.window(*window);
        }
        self.last_readings.encode(writer.out());
    }

    fn restore(
        &mut self,
        rules: &PaneRules,
        reader: &mut StateReader<'_, '_>,
    ) -> Result<(), CodecError> {
        self.reported_to = reader.time()?;
        if let Some(span) = reader.abridged()? {
            let row = PaneRow {
                span,
                aggregates: reader.aggregates()?,
            };
            (self.next, self.bytes) = (Some(span), row.bytes());
            self.panes.push_back(row);
            return Ok(());
        }
        for _ in 0..reader.count()? {
            self.known.push(Known {
                from: reader.time()?,
                until: reader.time()?,
            });
        }
        for _ in 0..reader.count()? {
            let span = reader.window()?;
            let aggregates = reader.aggregates()?;
            // Rows in a gap between windows have no pane, and no result.
            if let Ok(pane) = pane_of(rules, span) {
                self.add_row(reader.layout(), pane.span, aggregates);
            }
        }
        for _ in 0..reader.count()? {
            let (window, reported) = reader.reported()?;
            self.reported.insert(window, reported);
        }
        for _ in 0..reader.count()? {
            self.changed.insert(reader.window()?);
        }
        self.last_readings = reader.last_readings()?;
        self.next = reader.next(|| self.find_next(rules));
        Ok(())
    }
}

/// True if a window is closed, and before the next one that its group reports.
fn is_final(window: Window, next: Option<Window>, late_at: i64) -> bool {
    window.is_closed_at(late_at) && next.is_none_or(|next| window < next)
}

/// The current pane of a row's `span`. Its end may differ from when the row was written, because an
/// upgrade can change the rules of a time zone.
fn pane_of(rules: &PaneRules, span: Window) -> Result<Pane, CodecError> {
    let pane = rules.pane_at(span.start());
    pane.ok_or_else(|| CodecError::Invalid {
        what: "partial row",
        detail: format!("{span:?} is in no window of the job"),
    })
}
