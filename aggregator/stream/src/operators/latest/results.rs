//! Like [`Latest`], for the results of windows in a job with a floor. A key names its window, so
//! all its rows have one time. They are kept in [`Blocks`] of that time, under a digest of the key.
//!
//! ```text
//! value   position | columns
//! ```

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_physical_plan::tree::Loaded;

use super::Latest;
use crate::operators::context::Context;
use crate::operators::executor::{Executor, FIRST, FirstResults, State, StateMut};
use crate::operators::rows::changes::Head;
use crate::state::blocks::{Blocks, end_of_block};
use crate::state::sst::key_digest;

#[derive(Debug)]
pub(in crate::operators) struct LatestResults {
    blocks: Blocks,
    /// See [`streamgauge_physical_plan::tree::Tree::windows_below`].
    is_over_panes: bool,
}

impl LatestResults {
    pub fn new(is_over_panes: bool) -> LatestResults {
        LatestResults {
            blocks: Blocks::default(),
            is_over_panes,
        }
    }

    fn upsert(
        &mut self,
        head: Head,
        upsert: &[u8],
        to: &mut Context<'_>,
    ) -> Result<(), CodecError> {
        let (key, columns) = Latest::split(upsert)?;
        let is_first = self.is_over_panes && head.side == FIRST;
        if is_first && to.is_final(head) {
            to.out.push(head, &[columns]);
            return Ok(());
        }
        let (name, end) = (key_digest(key), end_of_block(head.time()));
        let old = match head.is_retraction() {
            _ if is_first => None,
            false => self.blocks.remove(end, &name),
            // Try the next millisecond's block too: a tombstone's time is the window's last
            // millisecond, but its row's may have been `window_end`.
            true => (self.blocks.remove(end, &name)).or_else(|| {
                self.blocks
                    .remove(end_of_block(head.time().saturating_add(1)), &name)
            }),
        };
        if let Some(old) = old {
            let mut reader = Reader::new("result of a window", &old);
            let retraction = Head::retraction(Position::decode(&mut reader)?, head.time());
            to.out
                .push(retraction, &[reader.exact(reader.remaining())?]);
        } else {
            to.note_unknown_row(head);
        }
        if !head.is_retraction() {
            to.out.push(head, &[columns]);
            self.blocks.append((end, || end), &name, |out| {
                head.position.encode(out);
                out.extend_from_slice(columns);
            });
        }
        Ok(())
    }
}

impl Executor for LatestResults {
    fn take(&mut self, head: Head, row: &Loaded<'_>, to: &mut Context<'_>) -> Result<(), String> {
        (self.upsert(head, row.bytes, to)).map_err(|error| error.to_string())
    }

    fn first_results(&self) -> FirstResults {
        match self.is_over_panes {
            true => FirstResults::Marked,
            false => FirstResults::Upserts,
        }
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        context.is_paused = !self.blocks.expire_some(context.clock.late_at);
        context.is_paused
    }

    fn state(&self) -> State<'_> {
        State::Store(&self.blocks.store)
    }

    fn state_mut(&mut self) -> StateMut<'_> {
        StateMut::Store(&mut self.blocks.store)
    }
}
