//! Continues the truncation of a table of changes, a portion at a time.

use streamgauge_aggregates::partial::SourceRecord;

use super::TreeOperator;
use crate::operators::change_table::truncation::{Destination, destination};
use crate::operators::executor::{INBOX_BYTES, STEP_ROWS};
use crate::operators::operator::{Operator, Reporter};

impl TreeOperator {
    /// Runs the next portion of a truncation. Returns false if none is in progress, or if its
    /// destination inbox is full.
    pub(super) fn go_on_truncating(&mut self, reporter: &mut dyn Reporter) -> bool {
        let has_room = |scan| match destination(&self.tree, scan) {
            Destination::Inbox(at) => {
                let inbox = &self.inboxes[at];
                inbox.bytes() < INBOX_BYTES || inbox.iter().nth(STEP_ROWS).is_none()
            }
            Destination::LookupTable(_) => true,
        };
        let ready = self
            .tables
            .iter_mut()
            .enumerate()
            .find_map(|(scan, table)| {
                let table = table
                    .as_mut()
                    .filter(|it| it.is_truncating() && has_room(scan))?;
                Some((scan, table.deferred.pop_front()?))
            });
        let Some((scan, rest)) = ready else {
            return false;
        };
        let mut outcome = self.add_changes(&rest.event(), rest.late_at, reporter);
        let done = self.tables[scan].as_mut().filter(|it| !it.is_truncating());
        for later in done
            .map(|it| std::mem::take(&mut it.deferred))
            .unwrap_or_default()
        {
            let added = self.add_event(&later.event(), later.late_at, reporter);
            outcome = outcome.and(added.map(drop));
        }
        if let Err(error) = outcome {
            let record = SourceRecord::at(rest.position, Vec::new());
            reporter.unreadable(format!("a change after this truncation: {error}"), record);
        }
        true
    }
}
