//! Windows over rows that can be retracted. No accumulator can subtract, so a group keeps its rows
//! until their windows close, and a changed window is computed again. That serves all aggregates.
//!
//! With a floor, a group has a cell for each *slice* of time, so that closed windows are not
//! written again. A slice has the windows that end in it. Its number follows the group in the key.

use streamgauge_aggregates::accumulator::empty_row;
use streamgauge_aggregates::window::{Pane, Window, WindowAssigner};
use streamgauge_physical_plan::plan::Plan;

use super::packed::{PackedRows, change_total};
use super::rows::{GroupRows, Output, RowId, Rules};
use super::sessions;
use super::spans::Spans;
use crate::operators::executor::UNSLICED_BYTES_MAX;
use crate::operators::operator::{Due, Reporter};
use crate::state::store::{AnyStore, Store};

#[derive(Debug)]
pub(super) struct RetractingWindows {
    pub rules: Rules,
    pub groups: Store<GroupRows>,
    /// The groups still to report in the current round, with their keys; the next one is last.
    pending: Vec<(String, Box<[u8]>)>,
    round: Option<Round>,
    /// Set if the groups have only the totals of their panes.
    pub packed: Option<PackedRows>,
    /// The length of a slice, if groups have any.
    slice_ms: Option<i64>,
    /// True while the expiry after a report is paused. Nothing is reported meanwhile.
    pub is_expiring: bool,
}

/// The windows that one round of reports covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Round {
    /// The windows that have ended at this time.
    Over(i64),
    /// The open windows that have changed, up to the one with this last instant.
    Open(i64),
}

impl RetractingWindows {
    pub fn new(rules: Rules) -> RetractingWindows {
        RetractingWindows {
            rules,
            groups: Store::default(),
            pending: Vec::new(),
            round: None,
            packed: None,
            slice_ms: None,
            is_expiring: false,
        }
    }

    /// Enables time slices if the job has a floor and no window depends on others of its group.
    pub fn with_slices(mut self, job: &Plan) -> RetractingWindows {
        let is_sliced = job.has_floor() && !job.has_linked_windows();
        self.slice_ms = is_sliced.then(|| self.rules.windows.reach_ms().max(1));
        self.packed = job.packs_upserts().then(PackedRows::default);
        self
    }

    /// See [`crate::state::size::ClosedState::bytes_max`].
    pub fn closed_bytes_max(&self) -> Option<usize> {
        self.slice_ms.is_none().then_some(UNSLICED_BYTES_MAX)
    }

    /// Applies `change` to each of the group's cells that has a window containing `time`. `change`
    /// also gets the range of the last instants of the cell's open windows.
    fn update(
        &mut self,
        group: &[u8],
        time: i64,
        late_at: i64,
        change: impl Fn(&Rules, &mut GroupRows, (i64, i64)),
    ) {
        let open_from = late_at.saturating_add(1);
        let sliced = self
            .slice_ms
            .and_then(|ms| Some((ms, self.rules.windows.pane_at(time)?)));
        let Some((slice_ms, pane)) = sliced else {
            return self.groups.update(group, |rows| {
                change(&self.rules, rows, (open_from, i64::MAX))
            });
        };
        let [first, last] =
            [pane.first, pane.last].map(|it| it.max_timestamp().div_euclid(slice_ms));
        for slice in first..=last {
            let key = [group, &slice.abs_diff(i64::MIN).to_be_bytes()].concat();
            let open = (open_from.max(slice * slice_ms), (slice + 1) * slice_ms - 1);
            self.groups
                .update(&key, |rows| change(&self.rules, rows, open));
        }
    }

    /// The watermark from which a row at `time` may no longer be needed. The error holds the row's
    /// last window if that is closed, or `None` if the time is in no window.
    pub fn expiry(&self, group: &[u8], time: i64, late_at: i64) -> Result<i64, Option<Window>> {
        let pane = self.rules.windows.pane_at(time).ok_or(None)?;
        let joins_session = || {
            let rows = self.groups.get(group);
            matches!(self.rules.windows, WindowAssigner::Session(_))
                && rows.is_some_and(|rows| sessions::touches(rows, pane.span))
        };
        match pane.last.is_closed_at(late_at) && !joins_session() {
            true => Err(Some(pane.last)),
            false => Ok(pane.last.max_timestamp()),
        }
    }

    /// The earliest watermark that may drop the row; `None` if it is no longer kept.
    pub fn kept_until(&self, group: &[u8], id: RowId) -> Option<i64> {
        let rows = self.groups.get(group).filter(|rows| rows.contains(id))?;
        rows.timers.expiry
    }

    pub fn insert(&mut self, group: &[u8], id: RowId, accumulators: &[u8], late_at: i64) {
        if self.packed.is_some() {
            return self.change_packed(group, id, Some(accumulators), late_at);
        }
        self.update(
            group,
            id.position.event_time,
            late_at,
            |rules, rows, open| {
                rows.insert(id, accumulators);
                for time in rows.successors(rules, id) {
                    rules.note_change(rows, time, false, open);
                }
                rules.note_change(rows, id.position.event_time, true, open);
            },
        );
    }

    pub fn retract(&mut self, group: &[u8], id: RowId, late_at: i64) {
        if self.packed.is_some() {
            return self.change_packed(group, id, None, late_at);
        }
        self.update(
            group,
            id.position.event_time,
            late_at,
            |rules, rows, open| {
                for time in rows.successors(rules, id) {
                    rules.note_change(rows, time, false, open);
                }
                if rows.remove(id) {
                    rules.note_change(rows, id.position.event_time, false, open);
                }
            },
        );
    }

    fn change_packed(&mut self, group: &[u8], id: RowId, row: Option<&[u8]>, late_at: i64) {
        let time = id.position.event_time;
        let pane = (self.rules.windows.pane_at(time)).filter(|it| !it.last.is_closed_at(late_at));
        let Some((packed, pane)) = self.packed.as_mut().zip(pane) else {
            return;
        };
        packed.add(pane, group, id, row);
        self.update(group, time, late_at, |rules, rows, open| {
            change_total(rules, rows, pane.span, row);
            rules.note_change(rows, time, row.is_some(), open);
        });
    }

    /// See [`crate::operators::operator::Operator::report`]. Call [`Self::forget`] afterwards.
    pub fn report(&mut self, due: Due, reporter: &mut dyn Reporter) -> bool {
        let mut reports = 0;
        while !self.is_expiring {
            while let Some(round) = self.round
                && let Some((group_key, group)) = self.pending.pop()
            {
                let mut output = Output {
                    reporter: &mut *reporter,
                    group: group_of(&group, self.slice_ms),
                    group_key: &group_key,
                };
                self.groups.update(&group, |rows| {
                    (self.packed.iter()).for_each(|it| it.refresh(&self.rules, output.group, rows));
                    self.rules.report(rows, round, &mut output);
                });
                reports += 1;
                if reporter.is_full(reports) {
                    return false;
                }
            }
            if !self.begin_round(due, reporter) {
                break;
            }
        }
        true
    }

    /// Drops the rows of closed windows. See [`Store::expire_some`].
    pub fn forget(&mut self, late_at: i64) -> bool {
        let forget = |_: &[u8], rows: &mut GroupRows| self.rules.forget(rows, late_at);
        self.is_expiring = !self.groups.expire_some(late_at, forget)
            || (self.packed.as_mut()).is_some_and(|it| !it.blocks.expire_some(late_at));
        !self.is_expiring
    }

    /// Lists the groups that report next, in the order of their keys. Returns false at the end.
    fn begin_round(&mut self, due: Due, reporter: &dyn Reporter) -> bool {
        let over = self.groups.deadline().filter(|time| *time <= due.over_at);
        self.round = match (over, self.round) {
            (Some(time), _) => Some(Round::Over(time)),
            (None, Some(Round::Open(_))) => None,
            (None, _) => due.and_open.then(|| {
                // If results are keyed by group alone, stop at the current window, or a future one
                // would overwrite it.
                let current = self
                    .rules
                    .windows
                    .next_ending_after(due.over_at.saturating_add(1));
                let current = current.filter(|_| reporter.keeps_latest_only());
                Round::Open(current.map_or(i64::MAX, |window| window.max_timestamp()))
            }),
        };
        let Some(round @ (Round::Over(time) | Round::Open(time))) = self.round else {
            return false;
        };
        let groups = self.groups.due_keys(time);
        let groups =
            groups.filter(|(_, rows)| round == Round::Over(time) || !rows.changed.is_empty());
        self.pending.extend(groups.map(|(group, _)| {
            let mut key = String::new();
            reporter.write_group_key(group_of(group, self.slice_ms), &mut key);
            (key, group.into())
        }));
        self.pending.sort_unstable_by(|one, other| other.cmp(one));
        true
    }
}

fn group_of(key: &[u8], slice_ms: Option<i64>) -> &[u8] {
    let sliced = slice_ms.and(key.split_last_chunk::<8>());
    sliced.map_or(key, |(group, _)| group)
}

impl Rules {
    fn note_change(&self, rows: &mut GroupRows, time: i64, is_insert: bool, open: (i64, i64)) {
        let Some(pane) = self.windows.pane_at(time) else {
            return;
        };
        if let WindowAssigner::Session(windows) = &self.windows {
            return sessions::note_change(windows, rows, pane, is_insert);
        }
        let first = pane.first.max_timestamp().max(open.0);
        rows.changed
            .add(first, pane.last.max_timestamp().min(open.1));
        if let Some(last) = self.last_expected(pane).filter(|_| is_insert) {
            rows.expected.add(first, last);
        }
        self.set_timers(rows, i64::MIN);
    }

    /// With `empty: zero`: the last instant of the last window that needs a result because of a row
    /// in this pane.
    fn last_expected(&self, pane: Pane) -> Option<i64> {
        let last_start = pane
            .span
            .max_timestamp()
            .saturating_add(self.forget_after_ms?);
        let last = self.windows.pane_at(last_start);
        Some(last.map_or(last_start, |pane| pane.last.max_timestamp()))
    }

    fn report(&self, rows: &mut GroupRows, round: Round, output: &mut Output<'_>) {
        let (Round::Over(to) | Round::Open(to)) = round;
        if let WindowAssigner::Session(windows) = &self.windows {
            return sessions::report(self, windows, rows, to, output);
        }
        let is_over = round == Round::Over(to);
        loop {
            let changed = self.first_window(&mut rows.changed);
            let expected = self.first_window(&mut rows.expected).filter(|_| is_over);
            let next = changed.into_iter().chain(expected).min();
            let Some(window) = next.filter(|window| window.is_closed_at(to)) else {
                break;
            };
            let before = rows.reported.get(&window).copied();
            if changed == next || before.is_none() {
                let is_zero = self.forget_after_ms.is_some() && (is_over || before.is_some());
                let aggregates = rows.aggregates(self, window);
                let aggregates = aggregates.or_else(|| {
                    is_zero.then(|| rows.linked(self, window, empty_row(&self.functions)))
                });
                let reported = rows.report(
                    window,
                    aggregates.as_deref(),
                    before.unwrap_or_default(),
                    output,
                );
                if aggregates.is_some() || before.is_some() {
                    rows.reported.insert(window, reported);
                }
            }
            rows.changed.remove_to(window.max_timestamp());
            if is_over {
                rows.expected.remove_to(window.max_timestamp());
            }
        }
        self.set_timers(rows, i64::MIN);
    }

    /// The first window whose last instant is in the set. Drops the spans before it.
    fn first_window(&self, spans: &mut Spans) -> Option<Window> {
        loop {
            let (first, last) = spans.first()?;
            let window = self.windows.next_ending_after(first);
            match window.filter(|window| window.is_closed_at(last)) {
                Some(window) => return Some(window),
                None => spans.remove_to(last),
            }
        }
    }

    fn forget(&self, rows: &mut GroupRows, late_at: i64) {
        if let WindowAssigner::Session(windows) = &self.windows {
            return sessions::forget(self, windows, rows, late_at);
        }
        rows.reported
            .retain(|window, _| !window.is_closed_at(late_at));
        let is_closed = |time| self.last_instant(time).is_none_or(|last| last <= late_at);
        rows.remove_first(self, is_closed);
        self.set_timers(rows, late_at);
    }

    /// The last instant of the last window that holds a time.
    fn last_instant(&self, time: i64) -> Option<i64> {
        Some(self.windows.pane_at(time)?.last.max_timestamp())
    }

    /// Recomputes the group's deadline and expiry. For `late_at`, see
    /// [`GroupRows::keep_last_readings`].
    fn set_timers(&self, rows: &mut GroupRows, late_at: i64) {
        let due = [&mut rows.changed, &mut rows.expected].map(|spans| self.first_window(spans));
        rows.timers.deadline = due.iter().flatten().map(Window::max_timestamp).min();
        let first = rows.times_from(i64::MIN).next();
        let of_row = first.map(|time| self.last_instant(time).unwrap_or(time));
        let of_result = rows.reported.keys().next().map(Window::max_timestamp);
        rows.timers.expiry = of_row.into_iter().chain(of_result).min();
        rows.keep_last_readings(self, late_at);
    }
}
