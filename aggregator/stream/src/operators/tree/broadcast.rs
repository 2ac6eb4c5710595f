//! Handles broadcast joins that combine has already done: passes the joined events through the
//! nodes that it replaced, and counts their rows as those nodes would have.

use streamgauge_aggregates::partial::Event;
use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_physical_plan::observed::Passage;

use super::TreeOperator;
use crate::operators::operator::{Added, Reporter};

impl TreeOperator {
    /// Notifies the lookup nodes that combine may have joined rows up to the watermark without
    /// them. Call this after each report.
    pub(super) fn note_joined_rows(&mut self) {
        if std::mem::take(&mut self.has_joined_rows) || !self.is_first_task {
            for at in self.tree.broadcasts.iter().flat_map(|way| &way.steps) {
                self.executors[*at].note_unseen_rows(self.watermark);
            }
        }
    }

    /// Adds the counts in a [`streamgauge_physical_plan::tree::BROADCAST_COUNTS`] event to the
    /// lookup and node statistics.
    pub(super) fn add_broadcast_counts(
        &mut self,
        event: &Event<'_>,
        reporter: &mut dyn Reporter,
    ) -> Result<Added, CodecError> {
        let time = event.position.event_time;
        self.has_joined_rows = true;
        self.first_time = Some(self.first_time.map_or(time, |first| first.min(time)));
        let mut reader = Reader::new("counts of a broadcast join", event.payload);
        let (lookups, misses) = (reader.unsigned()?, reader.unsigned()?);
        if let Some(observed) = reporter.observed() {
            observed.lookups += lookups;
            observed.lookup_misses += misses;
        }
        while !reader.is_empty() {
            let node = reader.unsigned32()? as usize;
            let (kept, left_out) = (reader.unsigned()?, reader.unsigned()?);
            if let Some(Some(passage)) = self.passages.get_mut(node) {
                passage.add(Passage { kept, left_out });
            }
        }
        Ok(Added::Counted)
    }
}
