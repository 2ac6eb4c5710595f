//! Sessions that late records revise, down to the floor. Open sessions are stored as in a job
//! without lateness, and closed ones in [`ClosedSessions`]. A late row reopens the sessions that it
//! touches. The next report revises them and closes them again.

use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::incomplete::Loss;
use streamgauge_aggregates::partial::RowBytes;
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_aggregates::window::{SessionWindows, Window, WindowAssigner};
use streamgauge_common::codec::{CodecError, Reader};

use super::SessionsOfGroup;
use super::closed::ClosedSessions;
use crate::operators::operator::{Added, Due, Operator, Reporter};
use crate::operators::window::windows::Windows;
use crate::operators::window::with_blocks::state_with_blocks;
use crate::state::blocks::{CLOSED, OPEN};
use crate::state::size::{ClosedState, Extent, StateSize};
use crate::state::store::{AnyStore, Backing, Cache, Cached, put_items};

#[derive(Debug)]
pub(crate) struct RevisingSessions {
    open: Windows<SessionsOfGroup, ClosedSessions>,
    /// The watermarks of the current report and of the last complete one.
    watermark: i64,
    closed_to: i64,
    /// The timestamps of the final sessions that were reopened since the last report. An operator
    /// or a job downstream may have forgotten their results, and cannot retract them.
    reopened_final: Vec<i64>,
}

impl RevisingSessions {
    pub fn new(sessions: SessionWindows, layout: RowLayout, keeps_latest_only: bool) -> Self {
        let gap_ms = WindowAssigner::Session(sessions).reach_ms();
        let closed = ClosedSessions::new(gap_ms, layout.clone(), keeps_latest_only);
        RevisingSessions {
            open: Windows::with_archive(sessions, layout, closed),
            watermark: WATERMARK_MIN,
            closed_to: WATERMARK_MIN,
            reopened_final: Vec::new(),
        }
    }

    fn is_behind(&self, row: &RowBytes<'_>) -> bool {
        row.pane.start() <= self.closed_to.saturating_add(1)
    }
}

impl Operator for RevisingSessions {
    fn add(&mut self, row: &RowBytes<'_>, floor: i64) -> Result<Added, CodecError> {
        if !self.is_behind(row) {
            return self.open.add(row, self.closed_to);
        }
        let cell = self.open.shared.assigner.cell(row.pane.start());
        let alone = Window::new(row.pane.start(), row.pane.end().min(cell.end()));
        if let Some(alone) = alone.filter(|it| it.is_closed_at(floor)) {
            return Ok(Added::Late(alone));
        }
        self.open.archive_group(row.group, self.closed_to);
        let closed = &mut self.open.archive;
        let mut sessions = closed.take(row.group, row.pane);
        let timestamps = sessions.iter().map(|it| it.window.max_timestamp());
        (self.reopened_final).extend(timestamps.filter(|it| *it <= floor));
        // With `key: group`, also reopen the latest session, so that revisions of earlier ones do
        // not replace its result.
        let latest = closed.blocks.latest_result(row.group);
        if let Some(latest) = latest.and_then(|time| Window::new(time, time + 1)) {
            sessions.extend(closed.take(row.group, latest));
        }
        if !sessions.is_empty() {
            self.open.change_group(row.group, i64::MIN, |group, _| {
                sessions.into_iter().for_each(|it| it.put_into(group));
            });
        }
        self.open.add(row, i64::MIN)
    }

    fn add_all(&mut self, rows: &[RowBytes<'_>], floor: i64) -> Result<u64, CodecError> {
        if !rows.iter().any(|row| self.is_behind(row)) {
            return self.open.add_all(rows, self.closed_to);
        }
        let is_late = |row| Ok(u64::from(self.add(row, floor)? != Added::Counted));
        rows.iter().map(is_late).sum()
    }

    fn report(&mut self, due: Due, floor: i64, reporter: &mut dyn Reporter) -> bool {
        for time in self.reopened_final.drain(..) {
            reporter.mark(Loss::Indirect, time..time + 1, 0);
        }
        let is_done = self.open.report(due, self.watermark, reporter);
        if is_done {
            self.closed_to = self.watermark;
            self.open.archive.blocks.expire(floor);
        }
        is_done
    }

    state_with_blocks!();
}
