//! Replaces the node `Latest` between windows and a top-N. Of a window's first results, it passes
//! on only those that can rank. The others, the *losers*, get no key, no cell and no entry in the
//! rank.
//!
//! Each loser is beaten by enough rows that were passed on, so the rank emits the same changes in
//! the same order as with all rows. The losers of a final window are dropped. Those of any other
//! are set aside in blocks, and passed on before a revision that may make room for them. Revisions
//! always pass, and replace a loser with their key.
//!
//! The blocks are rows of `Latest`, and expire with their window. No JSON key begins with 0.
//!
//! ```text
//! key       0 u8 | the window's time i64 BE | number u32 BE
//! block 0   the number of the last block u32 LE
//! others    the window's columns | for each loser: its other columns, as bytes
//! ```

mod contest;
mod probe;

use std::collections::VecDeque;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{Reader, put_bytes};
use streamgauge_common::testing::Knob;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{Aggregate, Kind, Loaded, Local, Losers, Tree};

use super::context::Context;
use super::executor::{Executor, FIRST, FirstResults, INBOX_BYTES, STEP_ROWS, State, StateMut};
use super::latest::Latest;
use super::reorder::ReorderQueue;
use super::rows::changes::{Changes, Head};
use super::rows::reports::RowKeys;
use probe::{Fate, Probe};

/// The size of the three timestamps with which the row of a window begins.
const WINDOW_BYTES: usize = 9 * WINDOW_COLUMNS.len();
/// The size at which a block is closed, after the row that reaches it.
const BLOCK_BYTES: Knob<usize> = Knob {
    production: 16 << 10,
    test: 60,
};
/// The fewest rows that a window must have to be pruned.
const EXAMINED_MIN: Knob<usize> = Knob {
    production: 16,
    test: 2,
};
/// The size limit for a loser. A larger row always passes, since a projection may make it too
/// large, and it must then become a dead letter.
const LOSER_BYTES_MAX: usize = 16 << 10;
/// The size limit on each list of values computed for pruning. Rows beyond it pass unpruned.
const COMPUTED_BYTES_MAX: usize = 4 * INBOX_BYTES;

#[derive(Debug)]
pub(super) struct PruningExecutor {
    latest: Latest,
    aggregate: Arc<Aggregate>,
    /// Computes only the rank's keys, from rows that lack their JSON key.
    of_keys: Probe,
    /// Computes the rank's whole rows.
    of_rows: Probe,
    may_set_aside: bool,
    /// For each of the inbox's first rows: true if it passes. Empty between two reports.
    verdicts: VecDeque<bool>,
    keys: RowKeys,
    /// Reusable buffers for the key of a group, and for a row with its key.
    group_key: String,
    row: Vec<u8>,
}

impl PruningExecutor {
    /// `None` unless only filters and projections lie between this node and a top-N.
    pub fn new(tree: &Arc<Tree>, at: usize, job: &Plan, partition: i32) -> Option<Self> {
        let aggregate = tree.windows_below(at)?;
        let (mut calcs, mut top) = (Vec::new(), tree.nodes[at].parent?.node);
        while let Kind::Calc(_) = tree.nodes[top].kind {
            calcs.push(top);
            top = tree.nodes[top].parent?.node;
        }
        // Prune only if the rows are ranked in this task. Exchanged rows are numbered, so a replay
        // of an earlier release's log must send them all.
        let is_ranked_here = job.stages.as_ref().is_none_or(|stages| {
            calcs.iter().all(|calc| stages.runs(*calc, partition))
                && (stages.runs(top, partition) || stages.local(top) == Local::Rank)
        });
        let is_reordered = ReorderQueue::new(tree, job, top, partition).is_some();
        if tree.losers == Losers::Ranked || !is_ranked_here || is_reordered {
            return None;
        }
        let aggregation = &aggregate.aggregation;
        let key_column =
            WINDOW_COLUMNS.len() + aggregation.group_by.len() + aggregation.results.columns.len();
        Some(PruningExecutor {
            of_keys: Probe::of_keys(tree, &calcs, top).filter(|it| !it.reads(key_column))?,
            of_rows: Probe::of_rows(tree, &calcs, top)?,
            latest: Latest::new(true, true),
            aggregate: Arc::clone(aggregate),
            may_set_aside: tree.losers == Losers::SetAside,
            verdicts: VecDeque::new(),
            keys: RowKeys::default(),
            group_key: String::new(),
            row: Vec::new(),
        })
    }

    /// Fills `verdicts` for the first results of the window at the front of the inbox.
    fn examine(&mut self, (head, first): (Head, &[u8]), inbox: &Changes, context: &Context<'_>) {
        let of_window = inbox.iter().take_while(|it| it.0 == head);
        let rows = Vec::from_iter(of_window.map(|(_, row)| row));
        let is_final = context.is_final(head);
        let is_examined = rows.len() >= EXAMINED_MIN.get() && (is_final || self.may_set_aside);
        let fates = is_examined.then(|| self.fates(&rows, head.position));
        let Some(fates) = fates.flatten() else {
            return self.verdicts.resize(rows.len(), true);
        };
        self.verdicts.extend(fates.iter().map(|it| it.passes()));
        if !is_final {
            let losers = rows.iter().zip(fates).filter(|(_, fate)| !fate.passes());
            let losers = losers.map(|(row, _)| &row[WINDOW_BYTES..]);
            self.set_aside(head.position, &first[..WINDOW_BYTES], losers);
        }
    }

    /// Returns each row's fate, or `None` if all rows must pass. The sort keys decide most rows.
    /// The others are computed in full, since their columns break ties and an unreadable row beats
    /// none.
    fn fates(&mut self, rows: &[&[u8]], position: Position) -> Option<Vec<Fate>> {
        let mut fates = contest::hold(&self.of_keys, rows, position);
        let mut finalists = Changes::default();
        for (row, _) in (rows.iter().zip(&fates)).filter(|it| *it.1 == Fate::Contends) {
            self.complete(row);
            finalists.push(Head::insert(position), &[&self.row]);
            if finalists.bytes() > COMPUTED_BYTES_MAX {
                return None;
            }
        }
        let finalists = Vec::from_iter(finalists.iter().map(|(_, row)| row));
        let finals = contest::hold(&self.of_rows, &finalists, position);
        // Pass all rows if the filter keeps none, because it must see them all for its warning.
        let is_ranked = |it: &Fate| matches!(it, Fate::Contends | Fate::Unopposed);
        if finals.contains(&Fate::Faulty) || !fates.iter().any(is_ranked) {
            return None;
        }
        let undecided = fates.iter_mut().filter(|it| **it == Fate::Contends);
        undecided.zip(finals).for_each(|(fate, last)| *fate = last);
        let large = (rows.iter().zip(&mut fates)).filter(|it| it.0.len() > LOSER_BYTES_MAX);
        large.for_each(|(_, fate)| *fate = Fate::Unopposed);
        Some(fates)
    }

    /// Puts a first result into `self.row`, followed by its key.
    fn complete(&mut self, row: &[u8]) {
        let (mut times, group) = row.split_at(WINDOW_BYTES);
        let window = match [(); 2].map(|()| Value::decode(&mut times)) {
            [Ok(Value::Timestamp(start)), Ok(Value::Timestamp(end))] => Window::new(start, end),
            _ => None,
        };
        self.group_key.clear();
        (self.aggregate.aggregation).write_group_key(group, &mut self.group_key);
        row.clone_into(&mut self.row);
        Value::Object(self.keys.of(&self.group_key, window).into()).encode(&mut self.row);
    }

    fn set_aside<'r>(
        &mut self,
        at: Position,
        times: &[u8],
        losers: impl Iterator<Item = &'r [u8]>,
    ) {
        let (mut count, mut losers) = (self.blocks(at), losers.peekable());
        let mut block = times.to_vec();
        while let Some(row) = losers.next() {
            put_bytes(&mut block, row);
            if block.len() >= BLOCK_BYTES.get() || losers.peek().is_none() {
                count += 1;
                (self.latest).replace(&block_key(at, count), at, Some(&block));
                block.truncate(WINDOW_BYTES);
            }
        }
        self.set_blocks(at, count);
    }

    /// The number of a window's blocks of losers.
    fn blocks(&self, at: Position) -> u32 {
        let count = self.latest.get(&block_key(at, 0));
        (count.and_then(<[u8]>::first_chunk)).map_or(0, |it| u32::from_le_bytes(*it))
    }

    fn set_blocks(&mut self, at: Position, count: u32) {
        let row = count.to_le_bytes();
        (self.latest).replace(&block_key(at, 0), at, (count > 0).then_some(&row));
    }

    /// True if a revision may make room for a loser, or deletes one.
    fn needs_losers(&self, head: Head, key: &[u8], new: &[u8]) -> bool {
        let may_fall = |old| contest::may_fall(&self.of_rows, [old, new], head.position);
        self.blocks(head.position) > 0
            && (head.is_retraction() || self.latest.get(key).is_some_and(may_fall))
    }

    /// Emits the losers in a window's last block, and removes that block.
    fn release_block(&mut self, at: Position, context: &mut Context<'_>) {
        let count = self.blocks(at);
        self.set_blocks(at, count.saturating_sub(1));
        // The block is missing only after a failed disk read, which has poisoned the merger.
        let block = self.latest.replace(&block_key(at, count), at, None);
        let Some((times, losers)) = block.split_at_checked(WINDOW_BYTES) else {
            return;
        };
        let mut losers = Reader::new("losers of a window", losers);
        while !losers.is_empty() {
            let loser = losers.bytes().expect("the block's checksum was right");
            self.complete(&[times, loser].concat());
            let key = self.keys.last().as_bytes();
            if self.latest.get(key).is_none() {
                (self.latest).upsert(Head::insert(at), key, &self.row, context);
            }
        }
    }
}

fn block_key(window: Position, number: u32) -> [u8; 13] {
    let mut key = [0; 13];
    key[1..9].copy_from_slice(&window.event_time.to_be_bytes());
    key[9..].copy_from_slice(&number.to_be_bytes());
    key
}

impl Executor for PruningExecutor {
    fn take_run(&mut self, inbox: &mut Changes, context: &mut Context<'_>) -> bool {
        let (mut taken, mut passed) = (0, 0);
        for (head, row) in inbox.iter() {
            if head.side == FIRST {
                match (self.verdicts.is_empty(), taken) {
                    (false, _) => {}
                    (true, 0) => self.examine((head, row), inbox, context),
                    (true, _) => break,
                }
                if self.verdicts.pop_front() == Some(false) {
                    taken += 1;
                    continue;
                }
                self.complete(row);
                (self.latest).upsert(head, self.keys.last().as_bytes(), &self.row, context);
            } else {
                let (key, row) = Latest::split(row).expect("the windows have written the key");
                if self.needs_losers(head, key, row) {
                    // Leave the revision in the inbox until all blocks have been released.
                    self.release_block(head.position, context);
                    break;
                }
                self.latest.upsert(head, key, row, context);
            }
            (taken, passed) = (taken + 1, passed + 1);
            if passed == STEP_ROWS || context.is_full() {
                break;
            }
        }
        inbox.discard(taken);
        true
    }

    fn take(&mut self, _: Head, _: &Loaded<'_>, _: &mut Context<'_>) -> Result<(), String> {
        unreachable!("the node takes all rows in runs")
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        self.latest.fire(context)
    }

    fn first_results(&self) -> FirstResults {
        FirstResults::Keyless
    }

    fn state(&self) -> State<'_> {
        self.latest.state()
    }

    fn state_mut(&mut self) -> StateMut<'_> {
        self.latest.state_mut()
    }
}
