//! Lets rows that combine has already joined bypass the nodes whose work combine has done.

use streamgauge_physical_plan::tree::{JOINED_EVENT, Stages, Tree};

use super::executor::STEP_ROWS;
use super::rows::changes::Changes;

/// A node's handling of the rows of joined events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bypass {
    /// The node gets no joined rows, or queues them like any other rows.
    None,
    Pass,
    /// The node passes joined rows on without their first byte.
    End,
}

impl Bypass {
    /// Returns the `Bypass` of each node. This includes paths that carry partials: after a change
    /// in place has removed a TTL, joined events may still be waiting for the watermark.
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
