//! Counts the rows that combine has joined as if they had passed the nodes here.

use super::TreeOperator;
use crate::compiled::observed::Passage;
use crate::engine::merge::operator::{Added, Reporter};
use crate::types::codec::{CodecError, Reader};
use crate::windowing::partial::Event;

impl TreeOperator {
    /// Takes an event of [`crate::compiled::tree::BROADCAST_COUNTS`].
    pub(super) fn add_broadcast_counts(
        &mut self,
        event: &Event<'_>,
        reporter: &mut dyn Reporter,
    ) -> Result<Added, CodecError> {
        let time = event.position.event_time;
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
