//! A reporter that discards everything, for replayed rows whose errors were reported before.

use streamgauge_aggregates::partial::SourceRecord;
use streamgauge_aggregates::window::Window;
use streamgauge_physical_plan::events::Written;

use crate::operators::operator::{Report, Reported, Reporter};

pub(super) struct Muted;

impl Reporter for Muted {
    fn write_group_key(&self, _: &[u8], _: &mut String) {}

    fn is_full(&self, _: usize) -> bool {
        false
    }

    fn keeps_latest_only(&self) -> bool {
        false
    }

    fn report(&mut self, report: Report<'_>) -> Reported {
        report.before
    }

    fn retract(&mut self, _: &str, _: Window) {}

    fn write_record(&mut self, _: Vec<u8>, _: Window, _: Vec<u8>) {}

    fn write_single(&mut self, _: Written) {}

    fn unreadable(&mut self, _: String, _: SourceRecord) {}
}
