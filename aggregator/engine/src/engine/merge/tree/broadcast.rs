//! Takes what combine has joined: passes its joined events through the nodes whose work it has
//! done, and counts their rows as these nodes would have.

use super::changes::Changes;
use super::{STEP_ROWS, TreeOperator};
use crate::compiled::observed::Passage;
use crate::compiled::tree::{JOINED_EVENT, Stages, Tree};
use crate::engine::merge::operator::{Added, Reporter};
use crate::types::codec::{CodecError, Reader};
use crate::windowing::partial::Event;

/// A node's handling of the rows of joined events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bypass {
    /// The node gets no joined rows, or queues them like any other rows.
    None,
    Pass,
    /// The node passes joined rows on without their first byte.
    End,
}

impl Bypass {
    /// One for each node. This covers the ways of partials too: after a change in place has removed
    /// a TTL, joined events may still wait for the watermark.
    pub fn of_nodes(tree: &Tree, stages: Option<&Stages>) -> Vec<Bypass> {
        let mut all = vec![Bypass::None; tree.nodes.len()];
        for way in &tree.broadcasts {
            if let Some((last, others)) = way.joined_steps(stages).split_last() {
                others.iter().for_each(|at| all[*at] = Bypass::Pass);
                all[*last] = Bypass::End;
            }
        }
        all
    }

    /// True if the node must not evaluate this row.
    #[inline]
    pub fn takes(self, row: &[u8]) -> bool {
        self != Bypass::None && row.first() == Some(&JOINED_EVENT)
    }

    /// Passes on the joined rows at the front of an inbox. Returns false if there are none.
    pub fn pass_on(self, inbox: &mut Changes, out: &mut Changes) -> bool {
        let mut count = 0;
        for (head, row) in inbox.iter().take(STEP_ROWS) {
            if !self.takes(row) {
                break;
            }
            out.push(head, &[&row[usize::from(self == Bypass::End)..]]);
            count += 1;
        }
        if count > 0 {
            inbox.discard(count);
        }
        count > 0
    }
}

impl TreeOperator {
    /// Tells the lookups how far combine may have done their work. Call this after each report.
    pub(super) fn note_joined_rows(&mut self) {
        if std::mem::take(&mut self.has_joined_rows) || !self.is_first_task {
            for at in self.tree.broadcasts.iter().flat_map(|way| &way.steps) {
                self.stages[*at].note_unseen_rows(self.watermark);
            }
        }
    }

    /// Takes an event of [`crate::compiled::tree::BROADCAST_COUNTS`].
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
