//! Detects rows that belong to a session which is already closed and dropped. As in Flink, they
//! form a separate session, so both sessions are marked as inaccurate.

use streamgauge_aggregates::partial::RowBytes;

use super::ClosedSession;
use crate::operators::operator::Reporter;
use crate::operators::recent_times::{Latest, RecentTimes, mark};
use crate::operators::window::group::Archive;

#[derive(Debug, Default)]
pub(crate) struct SessionEnds {
    /// The end of each group's last closed session.
    ends: RecentTimes,
    /// The times of the rows since the last report that may belong to a closed session, each with
    /// true if that is certain.
    missed: Vec<(i64, bool)>,
    watermark: i64,
}

impl Archive for SessionEnds {
    const KEEPS: bool = true;

    fn append_session(&mut self, group: &[u8], session: &ClosedSession<'_>) {
        self.ends.note(group, session.window.end());
    }

    #[inline]
    fn note_row(&mut self, row: &RowBytes<'_>, late_at: i64) {
        let time = row.pane.start();
        if time > late_at.saturating_add(1) {
            return;
        }
        let Latest { known, possible } = self.ends.latest(row.group);
        if time <= known.max(possible) {
            self.missed.push((time, time <= known));
        }
    }

    fn report_missed(&mut self, reporter: &mut dyn Reporter) {
        for (time, is_known) in self.missed.drain(..) {
            // Also mark `time - 1`, which is the timestamp of a session that ends at `time`.
            mark(time - 1..time + 1, is_known, reporter);
        }
    }

    fn set_watermark(&mut self, watermark: i64) {
        self.watermark = watermark;
    }

    fn finish_restore(&mut self) {
        self.ends.note_all(self.watermark.saturating_add(1));
    }
}
