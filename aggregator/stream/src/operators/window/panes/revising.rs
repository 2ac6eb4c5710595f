//! Windows that late records revise, down to the floor. Open windows are stored as in a job without
//! lateness, and closed ones in [`ClosedPanes`]. So the only extra cost for on-time records is one
//! copy of each pane.
//!
//! A report first stores the late rows, then revises their windows, and then emits the windows that
//! have ended.

use std::collections::BTreeMap;
use std::iter::successors;

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::accumulator::counter::{self, LastReadings};
use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::partial::RowBytes;
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_aggregates::window::{Pane, Window};
use streamgauge_common::codec::{CodecError, Reader};

use super::closed::ClosedPanes;
use super::{Known, PaneRules, PanesOfGroup};
use crate::operators::operator::{Added, Due, Operator, Reported, Reporter};
use crate::operators::window::group::{GroupReporter, Shared};
use crate::operators::window::windows::Windows;
use crate::operators::window::with_blocks::state_with_blocks;
use crate::state::blocks::{CLOSED, OPEN};
use crate::state::size::{ClosedState, Extent, StateSize};
use crate::state::store::{AnyStore, Backing, Cache, Cached, put_items};

type Open = Windows<PanesOfGroup, ClosedPanes>;

#[derive(Debug)]
pub(in crate::operators::window) struct RevisingWindows {
    open: Open,
    /// The watermarks of the current report and of the last complete one.
    watermark: i64,
    closed_to: i64,
    /// The longest time between two counter readings that still counts. `None` without counters.
    horizon_ms: Option<i64>,
    /// The rows since the last report whose first window is closed.
    late: Vec<LateRow>,
    is_late_sorted: bool,
    /// The next window to revise in each run of windows, with the group's key and name.
    revisions: BTreeMap<(Window, String, Box<[u8]>), Revision>,
    /// A reusable buffer for the accumulators that are reported.
    accumulators: Vec<Accumulator>,
}

#[derive(Debug)]
struct LateRow {
    pane: Pane,
    group: Box<[u8]>,
    /// `None` if the pane is still open for later windows, and the row was already added to it.
    aggregates: Option<Aggregates>,
    floor: i64,
}

/// The bounds of a run of consecutive windows that must be emitted again.
#[derive(Clone, Copy, Debug)]
struct Revision {
    /// Windows that end by this time have changed.
    changed_to: i64,
    /// With `empty: zero`, windows that begin before this time get a result if they have none.
    known_until: i64,
}

/// Wraps a pane's aggregates as a slice of accumulators, for searching counter readings.
struct Piece(Aggregates);

impl AsRef<[Accumulator]> for Piece {
    fn as_ref(&self) -> &[Accumulator] {
        self.0.own()
    }
}

impl RevisingWindows {
    /// Without `counts_results`, each closed window is assumed to have a visible result. That saves
    /// an entry for each group and window, if revisions need neither a number nor a retraction.
    pub fn new(
        mut rules: PaneRules,
        layout: RowLayout,
        keeps_latest_only: bool,
        counts_results: bool,
    ) -> RevisingWindows {
        let has_counters = layout.own.iter().any(|it| it.is_counter());
        let horizon_ms = counter::horizon_ms(&rules.windows).filter(|_| has_counters);
        let look_back_ms =
            horizon_ms.map_or(0, |_| counter::look_back_ms(rules.windows.reach_ms()));
        let closed = ClosedPanes::new(
            rules.windows.clone(),
            layout.clone(),
            look_back_ms,
            keeps_latest_only,
        );
        (rules.has_floor, rules.counts_results) = (true, counts_results);
        RevisingWindows {
            open: Windows::with_archive(rules, layout, closed),
            watermark: WATERMARK_MIN,
            closed_to: WATERMARK_MIN,
            horizon_ms,
            late: Vec::new(),
            is_late_sorted: true,
            revisions: BTreeMap::new(),
            accumulators: Vec::new(),
        }
    }

    fn rules(&self) -> &PaneRules {
        &self.open.shared.assigner
    }

    /// Stores a late row, and schedules the windows that it changes for revision.
    fn store(&mut self, row: LateRow, reporter: &dyn Reporter) {
        let LateRow {
            pane,
            group,
            aggregates,
            floor,
        } = row;
        let known_until = |ms| pane.span.end().saturating_add(ms);
        let mut known_until = self.rules().forget_after_ms.map_or(i64::MIN, known_until);
        let mut changed = vec![pane];
        if let Some(row) = aggregates {
            let closed_to = self.closed_to;
            let affects_open = self.horizon_ms.is_some() || known_until > i64::MIN;
            let note = |open: &mut PanesOfGroup, rules: &PaneRules| {
                open.note_closed_row(rules, &pane, &row, closed_to)
            };
            self.open.archive_group(&group, closed_to);
            if affects_open {
                self.open.change_group(&group, closed_to, note);
            }
            changed.extend(self.successors(&group, &pane, &row));
            let layout = &self.open.shared.layout;
            self.open.archive.update(pane.span.end(), &group, |entry| {
                match &mut entry.aggregates {
                    Some(known) => {
                        known.merge(layout, row);
                        known_until = i64::MIN;
                    }
                    None => entry.aggregates = Some(row),
                }
            });
        }
        for pane in changed {
            let (mut key, changed_to) = (String::new(), pane.last.end());
            // When filling gaps, the pane's readings carry over into the empty windows after it.
            if let Some(ms) = self
                .rules()
                .forget_after_ms
                .filter(|_| self.rules().fills_gaps)
            {
                known_until = pane.span.end().saturating_add(ms);
            }
            reporter.write_group_key(&group, &mut key);
            let first = (self.rules().windows).first_ending_after(&pane, floor.saturating_add(1));
            self.list(
                first,
                key,
                group.clone(),
                Revision {
                    changed_to,
                    known_until,
                },
            );
        }
    }

    fn list(&mut self, window: Option<Window>, key: String, group: Box<[u8]>, run: Revision) {
        let is_in_run = |it: &Window| it.end() <= run.changed_to || it.start() < run.known_until;
        if let Some(window) = window.filter(|it| it.is_closed_at(self.closed_to) && is_in_run(it)) {
            let known = self.revisions.entry((window, key, group)).or_insert(run);
            known.changed_to = known.changed_to.max(run.changed_to);
            known.known_until = known.known_until.max(run.known_until);
        }
    }

    /// The later panes whose counters have their preceding readings in this row.
    fn successors(&mut self, group: &[u8], pane: &Pane, row: &Aggregates) -> Vec<Pane> {
        let Some(horizon_ms) = self.horizon_ms else {
            return Vec::new();
        };
        let to = self
            .closed_to
            .min(pane.span.end().saturating_add(horizon_ms));
        // Only the first row after a gap can affect series that start later, so check whether the
        // preceding pane has records.
        let start = pane.span.start();
        let place = |row: &LateRow| (row.pane.span.end(), &*row.group).cmp(&(start, group));
        let follows_pane = self.late.binary_search_by(place).is_ok()
            || self.open.archive.get(start, group).aggregates.is_some();
        let panes = Panes::of(&mut self.open, group);
        let later = panes.from(start).take_while(|it| it.span.start() <= to);
        let later = later.filter_map(|pane| Some((pane, Piece(panes.get(pane.span)?))));
        counter::successors_of(row.own(), later, !follows_pane)
    }

    /// Emits a closed window again. Returns the number of panes that were read.
    fn revise(
        &mut self,
        window: Window,
        key: &str,
        group: &[u8],
        reporter: &mut dyn Reporter,
    ) -> usize {
        let panes = Panes::of(&mut self.open, group);
        if reporter.keeps_latest_only() && panes.has_later_result(window) {
            reporter.withhold(window);
            return 1;
        }
        let (mut total, count) = panes.total(window);
        let rules = &panes.shared.assigner;
        let mut held = (total.is_none() && rules.fills_gaps).then(|| rules.empty.clone());
        let linked = total
            .as_mut()
            .map(Aggregates::own_mut)
            .or(held.as_deref_mut());
        if let Some((linked, horizon_ms)) = linked.zip(self.horizon_ms) {
            panes.link(window, linked, horizon_ms);
        }
        let Shared {
            assigner, layout, ..
        } = &self.open.shared;
        let mut reporter = GroupReporter {
            reporter,
            layout,
            group,
            group_key: key,
            accumulators: &mut self.accumulators,
            over_at: self.closed_to,
        };
        self.open.archive.update(window.end(), group, |entry| {
            let before = entry.reported.unwrap_or(Reported {
                results: u32::from(!assigner.counts_results),
                is_shown: !assigner.counts_results,
            });
            entry.reported = Some(match &mut total {
                Some(total) => reporter.report(window, total, before),
                None => reporter.report_accumulators(
                    window,
                    held.as_ref().unwrap_or(&assigner.empty),
                    before,
                ),
            });
        });
        count
    }

    /// Stores the late rows and emits the revised windows. Returns false if the reporter fills up.
    fn report_revisions(&mut self, reporter: &mut dyn Reporter) -> bool {
        if !std::mem::replace(&mut self.is_late_sorted, true) {
            // Rows are popped latest first, so a counter's successors are stored before it.
            self.late.reverse();
            self.late.sort_by(|one, other| {
                (one.pane.span, &one.group).cmp(&(other.pane.span, &other.group))
            });
        }
        let mut work = 0;
        loop {
            work += 1;
            if let Some(row) = self.late.pop() {
                self.store(row, reporter);
            } else if let Some(((window, key, group), mut run)) = self.revisions.pop_first() {
                let unchanged = (window.end() > run.changed_to)
                    .then(|| self.open.archive.get(window.end(), &group));
                match unchanged.filter(|entry| entry.reported.is_some()) {
                    // End the run at a later pane with records, whose own zeros reach further.
                    Some(entry) if entry.aggregates.is_some() => run.known_until = i64::MIN,
                    Some(_) if !self.rules().fills_gaps => {}
                    _ => work += self.revise(window, &key, &group, reporter) / 8,
                }
                self.list(
                    self.rules().windows.next_ending_after(window.end()),
                    key,
                    group,
                    run,
                );
            } else {
                self.late = Vec::new();
                return true;
            }
            if reporter.is_full(work) {
                return false;
            }
        }
    }
}

/// The open and the closed panes of one group.
struct Panes<'a> {
    shared: &'a Shared<PaneRules>,
    closed: &'a ClosedPanes,
    open: Option<&'a PanesOfGroup>,
    group: &'a [u8],
}

impl<'a> Panes<'a> {
    fn of(windows: &'a mut Open, group: &'a [u8]) -> Panes<'a> {
        let (open, shared, closed) = windows.look_at(group);
        Panes {
            shared,
            closed,
            open,
            group,
        }
    }

    fn from(&self, time: i64) -> impl Iterator<Item = Pane> {
        let windows = &self.shared.assigner.windows;
        successors(windows.pane_at(time), |it| windows.pane_at(it.span.end()))
    }

    fn get(&self, span: Window) -> Option<Aggregates> {
        let open = self.open.and_then(|open| {
            let at = open
                .panes
                .binary_search_by_key(&span, |row| row.span)
                .ok()?;
            let mut copy = Aggregates::default();
            copy.merge_copy(&self.shared.layout, &open.panes.get(at)?.aggregates);
            Some(copy)
        });
        open.or_else(|| self.closed.get(span.end(), self.group).aggregates)
    }

    fn has_later_result(&self, window: Window) -> bool {
        let mut open = self.open.iter().flat_map(|open| open.reported.values());
        open.any(|it| it.is_shown) || self.closed.has_later_result(window.end(), self.group)
    }

    /// The aggregates of a window, unless it is empty, and the number of its panes.
    fn total(&self, window: Window) -> (Option<Aggregates>, usize) {
        let (mut total, mut count) = (None::<Aggregates>, 0);
        for pane in self
            .from(window.start())
            .take_while(|it| it.span.end() <= window.end())
        {
            count += 1;
            if let Some(row) = self.get(pane.span) {
                total
                    .get_or_insert_default()
                    .merge(&self.shared.layout, row);
            }
        }
        (total, count)
    }

    /// Links the counters in a window's `total` to their last readings before the window.
    fn link(&self, window: Window, total: &mut [Accumulator], horizon_ms: i64) {
        let windows = &self.shared.assigner.windows;
        let before = |span: &Window| Some(windows.pane_at(span.start() - 1)?.span);
        let from = (window.start().saturating_sub(horizon_ms)).max(self.closed.first_end());
        let earlier = successors(before(&window), before).take_while(|it| it.end() >= from);
        let earlier = earlier.filter_map(|span| self.get(span).map(Piece));
        LastReadings::default().link((window, total), earlier, windows, self.shared.read_from);
    }
}

impl PanesOfGroup {
    /// Updates the open windows for a row in a closed pane: keeps the last readings of its counters
    /// and, with `empty: zero`, extends the period in which empty windows are emitted.
    fn note_closed_row(
        &mut self,
        rules: &PaneRules,
        pane: &Pane,
        row: &Aggregates,
        closed_to: i64,
    ) {
        self.reported_to = self.reported_to.max(closed_to.saturating_add(1));
        self.note_successors(rules, pane, row, closed_to);
        self.last_readings.keep(row.own(), &rules.windows);
        if let Some(forget_after_ms) = rules.forget_after_ms {
            let (from, until) = (
                pane.first.end(),
                pane.span.end().saturating_add(forget_after_ms),
            );
            self.note_known(Known { from, until });
            self.next = self.find_next(rules);
        }
    }
}

impl Operator for RevisingWindows {
    fn set_read_from(&mut self, time_ms: i64) {
        self.open.set_read_from(time_ms);
    }

    fn add(&mut self, row: &RowBytes<'_>, floor: i64) -> Result<Added, CodecError> {
        let pane = self.rules().pane_at(row.pane.start());
        let Some(pane) = pane.filter(|it| it.first.is_closed_at(self.closed_to)) else {
            return self.open.add(row, self.closed_to);
        };
        if pane.last.is_closed_at(floor) {
            return Ok(Added::Late(pane.last));
        }
        let aggregates = match pane.last.is_closed_at(self.closed_to) {
            true => Some(Aggregates::decode(
                &self.open.shared.layout,
                row.accumulators,
            )?),
            false => self.open.add(row, self.closed_to).map(|_| None)?,
        };
        self.late.push(LateRow {
            pane,
            group: row.group.into(),
            aggregates,
            floor,
        });
        self.is_late_sorted = false;
        Ok(Added::Counted)
    }

    fn add_all(&mut self, rows: &[RowBytes<'_>], floor: i64) -> Result<u64, CodecError> {
        if !rows.iter().any(|row| row.pane.is_closed_at(self.closed_to)) {
            return self.open.add_all(rows, self.closed_to);
        }
        let is_late = |row| Ok(u64::from(self.add(row, floor)? != Added::Counted));
        rows.iter().map(is_late).sum()
    }

    fn report(&mut self, due: Due, floor: i64, reporter: &mut dyn Reporter) -> bool {
        let is_done =
            self.report_revisions(reporter) && self.open.report(due, self.watermark, reporter);
        if is_done {
            self.closed_to = self.watermark;
            self.open.archive.blocks.expire(floor);
        }
        is_done
    }

    fn holds_back_rows(&self) -> bool {
        !self.late.is_empty() || !self.revisions.is_empty()
    }

    state_with_blocks!();
}
