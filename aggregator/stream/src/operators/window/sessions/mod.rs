//! Session windows, which end when their group has had no record for a gap.
//!
//! A group's records are kept in *parts*. Parts that touch form one session, and normally a session
//! is one part. If sessions have a maximum length, no part crosses a time at which a long session
//! would be cut. Once a session exceeds the maximum, each of its parts is a separate window. This
//! depends only on the records' times, not on their arrival order.
//!
//! With a floor, `closed.rs` keeps the closed sessions, and `revising.rs` reopens them for late
//! rows. Without one, `ends.rs` finds the rows that a closed session has missed.

mod closed;
mod ends;
mod revising;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::accumulator::counter::{LastReadings, successors};
use streamgauge_aggregates::window::{SessionWindows, Window, WindowAssigner};
use streamgauge_common::codec::CodecError;

use super::chunked::Chunked;
use super::encoding::{StateReader, StateWriter};
use super::group::{Archive, GroupReporter, GroupWindows, Shared};
use crate::operators::operator::Reported;
pub(crate) use ends::SessionEnds;
pub(crate) use revising::RevisingSessions;

#[derive(Debug)]
pub(crate) struct SessionsOfGroup {
    /// The parts of the group's sessions, in time order.
    parts: Chunked<Part>,
    /// What has been emitted for each window that may still receive records or grow.
    reported: BTreeMap<Window, Reported>,
    next: Option<Window>,
    last_readings: LastReadings,
    /// The size of `parts` in memory.
    bytes: usize,
}

#[derive(Debug)]
struct Part {
    bounds: Bounds,
    /// `None` once the part's window is closed. The bounds remain to show that a session continues.
    aggregates: Option<Aggregates>,
    /// True if the part has received records since it was last reported.
    has_changed: bool,
}

#[derive(Debug, Clone, Copy)]
struct Bounds {
    /// From the first record to the end of the session gap after the last one.
    span: Window,
    /// True if parts that were already dropped showed that the session exceeds the maximum length.
    is_long: bool,
}

/// A window that its group is about to drop.
pub(crate) struct ClosedSession<'s> {
    window: Window,
    /// True if the window is one part of a long session.
    is_long: bool,
    group: &'s SessionsOfGroup,
    parts: Range<usize>,
}

impl Part {
    fn accumulators(&self) -> Option<&[Accumulator]> {
        self.aggregates.as_ref().map(Aggregates::own)
    }

    fn bytes(&self) -> usize {
        let aggregates = self.aggregates.as_ref();
        size_of::<Part>() + aggregates.map_or(0, Aggregates::heap_bytes)
    }
}

/// True if the session of these parts is longer than the maximum.
fn is_long(sessions: &SessionWindows, parts: &[Bounds]) -> bool {
    let ends = parts.first().zip(parts.last());
    let length = ends.map_or(0, |(first, last)| {
        last.span.end().abs_diff(first.span.start())
    });
    parts.iter().any(|part| part.is_long)
        || (sessions.max_ms()).is_some_and(|max| length > max.unsigned_abs())
}

/// Splits a session into windows, each with its range of parts: one window, or one for each part if
/// the session is long.
fn windows(sessions: &SessionWindows, parts: &[Bounds]) -> Vec<(Window, Range<usize>)> {
    let (Some(first), Some(last)) = (parts.first(), parts.last()) else {
        return Vec::new();
    };
    if !is_long(sessions, parts) {
        let window = Window::new(first.span.start(), last.span.end());
        return window
            .into_iter()
            .map(|window| (window, 0..parts.len()))
            .collect();
    }
    let cut = parts.iter().enumerate().filter_map(|(at, part)| {
        let end = part.span.end().min(sessions.cell(part.span.start()).end());
        Some((Window::new(part.span.start(), end)?, at..at + 1))
    });
    cut.collect()
}

impl SessionsOfGroup {
    /// Extends `range`, which covers `span`, over all parts that touch it directly or indirectly.
    fn around(&self, range: Range<usize>, span: Window) -> Range<usize> {
        let mut start = range.start;
        let mut from = span.start();
        while let Some(before) = start.checked_sub(1).and_then(|at| self.parts.get(at))
            && before.bounds.span.end() >= from
        {
            from = before.bounds.span.start();
            start -= 1;
        }
        let mut end = range.end;
        let mut to = span.end();
        while let Some(after) = self.parts.get(end)
            && after.bounds.span.start() <= to
        {
            to = after.bounds.span.end();
            end += 1;
        }
        start..end
    }

    /// The range of parts in the session that contains the part at index `at`.
    fn session_of(&self, at: usize) -> Range<usize> {
        match self.parts.get(at) {
            Some(part) => self.around(at..at + 1, part.bounds.span),
            None => at..at,
        }
    }

    fn bounds(&self, parts: Range<usize>) -> Vec<Bounds> {
        self.parts.range(parts).map(|part| part.bounds).collect()
    }

    /// The windows of a session, each with its parts.
    fn windows(
        &self,
        sessions: &SessionWindows,
        session: Range<usize>,
    ) -> impl Iterator<Item = (Window, Range<usize>)> + use<> {
        let first = session.start;
        let windows = windows(sessions, &self.bounds(session)).into_iter();
        windows.map(move |(window, parts)| (window, first + parts.start..first + parts.end))
    }

    /// The range of parts that a new part with `span` merges with, and the merged part's bounds.
    fn place(&self, sessions: &SessionWindows, span: Window) -> (Range<usize>, Bounds) {
        let cell = sessions.cell(span.start());
        let start = self.parts.partition_point(|part| {
            let part = part.bounds.span;
            part.end() < span.start() || part.start() < cell.start()
        });
        let touching = self
            .parts
            .range(start..self.parts.len())
            .take_while(|part| {
                let part = part.bounds.span;
                part.start() <= span.end() && part.start() < cell.end()
            });
        let mut bounds = Bounds {
            span,
            is_long: false,
        };
        let mut end = start;
        for part in touching {
            bounds.span = bounds.span.hull(part.bounds.span);
            bounds.is_long |= part.bounds.is_long;
            end += 1;
        }
        (start..end, bounds)
    }

    /// The first unreported or changed window, searching from the session of the part at `at`.
    fn find_next(&self, sessions: &SessionWindows, mut at: usize) -> Option<Window> {
        while at < self.parts.len() {
            let session = self.session_of(at);
            at = session.end;
            let mut windows = self.windows(sessions, session);
            let next = windows.find(|(window, parts)| {
                let mut parts = self.parts.range(parts.clone());
                let is_reported = self.reported.contains_key(window);
                parts.any(|part| part.aggregates.is_some() && (part.has_changed || !is_reported))
            });
            if let Some((window, _)) = next {
                return Some(window);
            }
        }
        None
    }

    /// The reported windows that overlap with this one.
    fn overlapping(&self, window: Window) -> Vec<Window> {
        let reported = self.reported.keys().copied().rev();
        let mut found: Vec<Window> = reported
            .take_while(|other| other.end() > window.start())
            .filter(|other| other.start() < window.end())
            .collect();
        found.reverse();
        found
    }

    /// Drops a part of a window that is over.
    fn forget_part(&mut self, sessions: &SessionWindows, at: usize, window: Window, late_at: i64) {
        let Some(part) = self.parts.get_mut(at) else {
            return;
        };
        let before = part.bytes();
        let span = part.bounds.span;
        let was_cut = part.bounds.is_long || window.end() < span.end();
        if was_cut && sessions.max_ms().is_some() && !span.is_closed_at(late_at) {
            // Keep the bounds, since the session may continue after the time at which it was cut.
            part.bounds.is_long = true;
            part.aggregates = None;
            part.has_changed = false;
            self.bytes = (self.bytes + part.bytes()).saturating_sub(before);
            return;
        }
        self.bytes = self.bytes.saturating_sub(before);
        self.parts.remove(at);
        if let Some(next) = self.parts.get_mut(at).filter(|_| was_cut) {
            next.bounds.is_long |= next.bounds.span.start() <= span.end();
        }
    }

    /// Reports the sum of a window's parts.
    fn report_total(
        &mut self,
        rules: &Shared<SessionWindows>,
        window: Window,
        range: Range<usize>,
        before: Reported,
        reporter: &mut GroupReporter<'_>,
    ) -> Reported {
        // Move a single part's aggregates out instead of copying them. They are put back below.
        let only = (range.len() == 1).then_some(range.start);
        let sum = match only {
            Some(at) => (self.parts.get_mut(at)).and_then(|part| part.aggregates.take()),
            None => {
                let parts = self.parts.range(range.clone());
                let mut all = parts.filter_map(|part| part.aggregates.as_ref());
                all.next().cloned().map(|mut sum| {
                    all.for_each(|more| sum.merge_copy(&rules.layout, more));
                    sum
                })
            }
        };
        let Some(mut sum) = sum else {
            return before;
        };
        let earlier = (0..range.start).rev();
        let earlier = earlier.filter_map(|at| self.parts.get(at)?.accumulators());
        let windows = WindowAssigner::Session(rules.assigner);
        self.last_readings
            .link((window, sum.own_mut()), earlier, &windows, None);
        let reported = reporter.report(window, &mut sum, before);
        if let Some(part) = only.and_then(|at| self.parts.get_mut(at)) {
            part.aggregates = Some(sum);
        }
        reported
    }

    /// Marks the reported parts, from index `first` on, whose counter increases this row changes.
    fn note_successors(&mut self, first: usize, row: &Aggregates) {
        let Some((last, _)) = self.reported.last_key_value() else {
            return;
        };
        let later = (first..).map_while(|at| Some((at, self.parts.get(at)?)));
        let later = later.take_while(|(_, part)| part.bounds.span.start() < last.end());
        let later = later.filter_map(|(at, part)| Some((at, part.accumulators()?)));
        for at in successors(row.own(), later) {
            if let Some(part) = self.parts.get_mut(at) {
                part.has_changed = true;
            }
        }
    }
}

impl GroupWindows for SessionsOfGroup {
    type Assigner = SessionWindows;

    const SPILLS: bool = true;

    fn new() -> SessionsOfGroup {
        SessionsOfGroup {
            parts: Chunked::new(),
            reported: BTreeMap::new(),
            next: None,
            last_readings: LastReadings::default(),
            bytes: 0,
        }
    }

    fn clear(&mut self) {
        self.parts.clear();
        self.reported.clear();
        self.next = None;
        self.last_readings = LastReadings::default();
        self.bytes = 0;
    }

    fn late_window(
        &self,
        sessions: &SessionWindows,
        pane: Window,
        late_at: i64,
    ) -> Result<Option<Window>, CodecError> {
        let end = pane.end().min(sessions.cell(pane.start()).end());
        let alone = Window::new(pane.start(), end).unwrap_or(pane);
        if !alone.is_closed_at(late_at) {
            return Ok(None);
        }
        // The row may still belong to a session that is open.
        let (range, bounds) = self.place(sessions, pane);
        let session = self.around(range.clone(), bounds.span);
        let at = range.start - session.start;
        let mut parts = self.bounds(session.start..range.start);
        parts.push(bounds);
        parts.extend(self.bounds(range.end..session.end));
        let mut windows = windows(sessions, &parts).into_iter();
        let window = windows.find(|(_, range)| range.contains(&at));
        let window = window.map_or(alone, |(window, _)| window);
        Ok(window.is_closed_at(late_at).then_some(window))
    }

    fn add(
        &mut self,
        rules: &Shared<SessionWindows>,
        pane: Window,
        row: Aggregates,
        _late_at: i64,
    ) {
        let sessions = &rules.assigner;
        let (range, bounds) = self.place(sessions, pane);
        let at = range.start;
        if !row.own().is_empty() {
            self.note_successors(at, &row);
        }
        // Merge the row into the existing parts, not the reverse, since it is usually smaller.
        let mut sum: Option<Aggregates> = None;
        for part in range.filter_map(|_| self.parts.remove(at)) {
            self.bytes = self.bytes.saturating_sub(part.bytes());
            match (&mut sum, part.aggregates) {
                (Some(sum), Some(aggregates)) => sum.merge(&rules.layout, aggregates),
                (None, aggregates) => sum = aggregates,
                (Some(_), None) => {}
            }
        }
        let aggregates = match sum {
            Some(mut sum) => {
                sum.merge(&rules.layout, row);
                sum
            }
            None => row,
        };
        let added = Part {
            bounds,
            aggregates: Some(aggregates),
            has_changed: true,
        };
        self.bytes += added.bytes();
        self.parts.insert(at, added);
        // This session has changed, so it is due next unless an earlier session already is.
        let session = self.session_of(at);
        let first = self.parts.get(session.start);
        let start = first.map_or(pane.start(), |part| part.bounds.span.start());
        if self.next.is_none_or(|next| next.end() >= start) {
            self.next = self.find_next(sessions, session.start);
        }
    }

    fn panes(&self) -> impl Iterator<Item = (Window, &Aggregates)> {
        let parts = self.parts.range(0..self.parts.len());
        parts.filter_map(|part| Some((part.bounds.span, part.aggregates.as_ref()?)))
    }

    fn next(&self) -> Option<Window> {
        self.next
    }

    fn has_records_in_next(&self) -> bool {
        true
    }

    fn latest_open(_sessions: &SessionWindows, _over_at: i64) -> Option<Window> {
        None
    }

    fn report(
        &mut self,
        rules: &Shared<SessionWindows>,
        _late_at: i64,
        reporter: &mut GroupReporter<'_>,
    ) {
        let sessions = &rules.assigner;
        let Some(next) = self.next else {
            return;
        };
        let before = |part: &Part| part.bounds.span.start() < next.start();
        let at = self.parts.partition_point(before);
        let session = self.session_of(at);
        let mut windows = self.windows(sessions, session);
        if let Some((_, range)) = windows.find(|(window, _)| *window == next) {
            for part in self.parts.range_mut(range.clone()) {
                part.has_changed = false;
            }
            let mut before = Reported::default();
            // If the session has grown, replace its earlier results, which had other bounds.
            for window in self.overlapping(next) {
                let reported = self.reported.remove(&window).unwrap_or_default();
                before.results = before.results.max(reported.results);
                if window == next || reporter.keeps_latest_only() {
                    before.is_shown |= reported.is_shown;
                } else if reported.is_shown {
                    reporter.retract(window);
                }
            }
            let reported = match reporter.withholds(next, &self.reported) {
                true => before,
                false => self.report_total(rules, next, range, before, reporter),
            };
            self.reported.insert(next, reported);
            reporter.reporter.note_session(next);
        }
        self.next = self.find_next(sessions, at);
    }

    fn forget(
        &mut self,
        sessions: &SessionWindows,
        late_at: i64,
        name: &[u8],
        archive: &mut impl Archive,
    ) {
        let next = self.next;
        let is_over = |window: &Window| {
            window.is_closed_at(late_at) && next.is_none_or(|next| *window < next)
        };
        loop {
            let session = self.session_of(0);
            let (length, count) = (session.len(), self.parts.len());
            let bounds = self.bounds(session);
            let mut over = windows(sessions, &bounds);
            over.retain(|(window, _)| is_over(window));
            for (window, parts) in over.iter().cloned() {
                let closed = ClosedSession {
                    window,
                    is_long: is_long(sessions, &bounds),
                    group: self,
                    parts,
                };
                archive.append_session(name, &closed);
            }
            for at in over.iter().flat_map(|(_, parts)| parts.clone()) {
                let part = self.parts.get(at).and_then(Part::accumulators);
                let windows = WindowAssigner::Session(*sessions);
                self.last_readings.keep(part.unwrap_or_default(), &windows);
            }
            for (window, parts) in over.into_iter().rev() {
                self.reported.remove(&window);
                for at in parts.rev() {
                    self.forget_part(sessions, at, window, late_at);
                }
            }
            // Stop unless the whole session was dropped, since the next session ends later.
            if length == 0 || self.parts.len() + length > count {
                return;
            }
        }
    }

    fn last_close(&self, sessions: &SessionWindows) -> Option<i64> {
        let part = self.parts.back().map(|part| part.bounds.span);
        let reported = self.reported.last_key_value().map(|(window, _)| *window);
        let close = part.max(reported).map(|span| span.max_timestamp());
        close.or_else(|| (self.last_readings).expiry(&WindowAssigner::Session(*sessions)))
    }

    fn open_panes(&self, sessions: &SessionWindows, panes: &mut BTreeSet<Window>) {
        let mut at = 0;
        while at < self.parts.len() {
            let session = self.session_of(at);
            at = session.end;
            let windows = self.windows(sessions, session);
            let watched = windows.filter_map(|(window, _)| sessions.watched(window));
            panes.extend(watched.map(|pane| pane.span));
        }
    }

    fn bytes(&self) -> usize {
        let reported = self.reported.len() * size_of::<(Window, Reported)>();
        self.bytes + reported + self.last_readings.bytes()
    }

    /// ```text
    /// parts: count, each:
    ///   start signed, length unsigned, accumulators bytes, flags u8 (1 long, 2 changed)
    /// | reported windows: count, each:
    ///     start signed, length unsigned, results unsigned, is shown u8
    /// | the last readings of counters, if there are any
    /// ```
    fn save(&self, writer: &mut StateWriter<'_>) {
        writer.count(self.parts.len());
        for part in self.parts.range(0..self.parts.len()) {
            writer.window(part.bounds.span);
            writer.aggregates_if_any(part.aggregates.as_ref());
            writer.flags(u8::from(part.bounds.is_long) | u8::from(part.has_changed) << 1);
        }
        writer.count(self.reported.len());
        for (window, reported) in &self.reported {
            writer.reported(*window, *reported);
        }
        self.last_readings.encode(writer.out());
    }

    fn restore(
        &mut self,
        sessions: &SessionWindows,
        reader: &mut StateReader<'_, '_>,
    ) -> Result<(), CodecError> {
        for _ in 0..reader.count()? {
            let span = reader.window()?;
            let aggregates = reader.aggregates_if_any()?;
            let flags = reader.flags()?;
            let part = Part {
                bounds: Bounds {
                    span,
                    is_long: flags & 1 != 0,
                },
                aggregates,
                has_changed: flags & 2 != 0,
            };
            self.bytes += part.bytes();
            self.parts.insert(self.parts.len(), part);
        }
        for _ in 0..reader.count()? {
            let (window, reported) = reader.reported()?;
            self.reported.insert(window, reported);
        }
        self.last_readings = reader.last_readings()?;
        self.next = reader.next(|| self.find_next(sessions, 0));
        Ok(())
    }
}
