//! Joins of two streams: by an interval, by windows, or without a bound on time.
//!
//! Each side keeps its rows by key. An insert is paired with the rows of the other side, and a
//! retraction retracts the same pairs. An outer join pads a row that has no partner with NULLs:
//! once no partner is expected any more, or after each batch if there is no bound.
//!
//! With a floor, a key has a cell for each *slice* of time, so that its old rows stay on disk. The
//! number of the slice follows the key. A left row lies in the slice of its time, and a right row
//! in each slice that can have its partners. A right join swaps these roles, and a full join has no
//! slices.

mod entry;
mod partners;

use std::sync::Arc;

use streamgauge_common::testing::Knob;
use streamgauge_logical_plan::logical::{Firing, JoinBound};
use streamgauge_physical_plan::events::KeyColumns;
use streamgauge_physical_plan::tree::{Join, Lateness, Loaded, Node};

use super::context::Context;
use super::executor::{Executor, state_in};
use super::rows::changes::{Changes, Head};
use super::rows::prefetch;
use crate::state::store::{AnyStore, Store};
use partners::Partners;

/// The fewest keys for which to prefetch. The rows of fewer keys stay in the CPU cache anyway.
const PREFETCHED_MIN: Knob<usize> = Knob {
    production: 512,
    test: 2,
};
/// The length of a slice in join intervals. Long slices mean that few right rows are stored twice.
const SLICE_INTERVALS: Knob<i64> = Knob {
    production: 16,
    test: 1,
};
const SLICE_MS_MIN: Knob<i64> = Knob {
    production: 10_000,
    test: 1,
};

#[derive(Debug)]
pub(super) struct JoinExecutor {
    join: Arc<Join>,
    partners: Store<Partners>,
    /// Set if the keys of both sides can be read without evaluating them.
    plain_keys: Option<[KeyColumns; 2]>,
    /// Reusable buffers for keys.
    key: Vec<u8>,
    keys: Vec<u8>,
    progress: Progress,
    slice_ms: Option<i64>,
    /// The number of slices already processed for the current, unfinished row.
    slices_done: i64,
    /// A reusable buffer for keys with their slice numbers.
    sliced_keys: Vec<u8>,
}

/// How far the pairs of a row have been emitted.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The number of rows of the other side that have been tried.
    pub tried: usize,
    pub pairs: u64,
}

impl JoinExecutor {
    pub fn new(node: &Node, join: &Arc<Join>, has_floor: bool) -> JoinExecutor {
        let [left, right] = [0, 1].map(|side| KeyColumns::of(&join.keys[side], &node.slots[side]));
        let slice_ms = match join.bound {
            JoinBound::Window => Some(1),
            // A full join has no slices: each row must be in one cell, so that it is padded only
            // once.
            _ if join.is_outer(0) && join.is_outer(1) => None,
            bound => (bound.length_ms()).map(|ms| {
                SLICE_MS_MIN
                    .get()
                    .max(ms.saturating_mul(SLICE_INTERVALS.get()))
            }),
        };
        JoinExecutor {
            slice_ms: slice_ms.filter(|_| has_floor),
            slices_done: 0,
            sliced_keys: Vec::new(),
            plain_keys: (left.zip(right).map(Into::into)).filter(|_| !join.keys[0].0.is_empty()),
            keys: Vec::new(),
            join: Arc::clone(join),
            partners: Store::with_lifetime(Arc::clone(join)),
            key: Vec::new(),
            progress: Progress::default(),
        }
    }

    /// Emits the unmatched rows that are due before this row's time. Returns false if the step is
    /// full.
    #[inline]
    fn pad_before(&mut self, head: Head, context: &mut Context<'_>) -> bool {
        let before = head.time().saturating_sub(1).min(context.clock.over_at);
        while self.join.is_interleaved && self.pad_first(before, context) {
            if context.is_full() {
                context.is_row_unfinished = true;
                return false;
            }
        }
        true
    }

    /// Applies an insert or a retraction that is not late.
    #[inline]
    fn change(
        &mut self,
        key: &[u8],
        head: Head,
        row: &[u8],
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        if self.join.is_outer(head.side) && context.node.lacks_time(head.side, row) {
            pad(context.node, head.side, head, row, context.out);
            return Ok(());
        }
        let Some((first, last)) = self.slices_of(head) else {
            return self.change_cell(key, head, row, context);
        };
        let (mut sliced, mut outcome) = (std::mem::take(&mut self.sliced_keys), Ok(()));
        for slice in first + std::mem::take(&mut self.slices_done)..=last {
            sliced.clear();
            put_sliced(&mut sliced, key, slice);
            outcome = self.change_cell(&sliced, head, row, context).and(outcome);
            if context.is_row_unfinished {
                self.slices_done = slice - first;
                break;
            }
        }
        self.sliced_keys = sliced;
        outcome
    }

    /// The first and the last slice of a row; `None` without a floor.
    #[inline]
    fn slices_of(&self, head: Head) -> Option<(i64, i64)> {
        let slice_ms = self.slice_ms?;
        let (from, to) = match head.side {
            side if side == usize::from(self.join.is_outer(1)) => (head.time(), head.time()),
            side => self.join.partner_times(side, head.time()),
        };
        Some((from.div_euclid(slice_ms), to.div_euclid(slice_ms)))
    }

    /// Prefetches the cells of the inbox's first rows into the CPU cache. `keys` are those rows'
    /// keys.
    fn prefetch_cells(&mut self, keys: &[&[u8]], inbox: &Changes) {
        let (mut bytes, mut ranges) = (std::mem::take(&mut self.sliced_keys), Vec::new());
        bytes.clear();
        for (key, (head, _)) in keys.iter().zip(inbox.iter()) {
            let Some((_, last)) = self.slices_of(head) else {
                break;
            };
            let start = bytes.len();
            put_sliced(&mut bytes, key, last);
            ranges.push(start..bytes.len());
        }
        let sliced = Vec::from_iter(ranges.into_iter().map(|range| &bytes[range]));
        let keys = if sliced.is_empty() { keys } else { &sliced };
        if let Some((first, _)) = inbox.iter().next() {
            for partners in self.partners.prefetch(keys) {
                partners.prefetch(&self.join, first);
            }
        }
        self.sliced_keys = bytes;
    }

    #[inline]
    fn change_cell(
        &mut self,
        key: &[u8],
        head: Head,
        row: &[u8],
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        self.partners.update(key, |partners| {
            let outcome = partners.change(&self.join, head, row, &mut self.progress, context);
            if !context.is_row_unfinished {
                self.progress = Progress::default();
            }
            outcome
        })
    }

    /// Pads the unmatched rows with the earliest deadline. Returns false if that is after `time`.
    ///
    /// They must be emitted in deadline order, because a job that reads the results takes its
    /// watermark from them. The legacy planner pads all due rows of one key at once.
    fn pad_first(&mut self, time: i64, context: &mut Context<'_>) -> bool {
        let Some(first) = self.partners.deadline().filter(|first| *first <= time) else {
            return false;
        };
        let last = if context.has_legacy_planner {
            time
        } else {
            first
        };
        let join = &*self.join;
        (self.partners).fire(|_, partners| partners.pad_due(join, first..=last, context));
        true
    }
}

#[inline]
fn put_sliced(out: &mut Vec<u8>, key: &[u8], slice: i64) {
    out.extend_from_slice(key);
    out.extend_from_slice(&slice.to_be_bytes());
}

/// Emits a row with NULL in all columns of the other side.
pub(super) fn pad(node: &Node, side: usize, head: Head, row: &[u8], out: &mut Changes) {
    out.write(head, |out| {
        out.extend_from_slice(if side == 0 { row } else { &[] });
        out.resize(out.len() + node.slots[1 - side].len(), 0);
        out.extend_from_slice(if side == 0 { &[] } else { row });
    });
}

impl Executor for JoinExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        if !self.pad_before(head, context) {
            return Ok(());
        }
        let (join, side) = (&*self.join, head.side);
        let grace = join.kept_ms.filter(|_| {
            join.bound != JoinBound::None
                && !head.is_retraction()
                && !context.node.lacks_time(side, row.bytes)
        });
        if let Some(span) = grace.and_then(|grace_ms| {
            Lateness::After(grace_ms).closed_span(head.time(), context.clock.closed_at)
        }) {
            context.late(head, row, span);
            return Ok(());
        }
        self.key.clear();
        if !join.keys[side].encode(&row.row, &mut self.key)? {
            if join.is_outer(side) {
                pad(context.node, side, head, row.bytes, context.out);
            }
            return Ok(());
        }
        let key = std::mem::take(&mut self.key);
        let outcome = self.change(&key, head, row.bytes, context);
        self.key = key;
        outcome
    }

    /// Processes rows with plain keys without decoding their values, and prefetches their cells.
    fn take_run(&mut self, inbox: &mut Changes, context: &mut Context<'_>) -> bool {
        let Some(plain_keys) = &self.plain_keys else {
            return false;
        };
        let mut bytes = std::mem::take(&mut self.keys);
        let keys = prefetch::plain_keys(plain_keys, inbox, &mut bytes);
        if self.partners.size().groups >= PREFETCHED_MIN.get() {
            self.prefetch_cells(&keys, inbox);
        }
        prefetch::feed_keyed(inbox, &keys, context, |key, head, row, context| {
            if key.is_empty() || head.time() <= context.clock.closed_at {
                return prefetch::take_encoded(self, head, row, context);
            }
            match self.pad_before(head, context) {
                true => self.change(key, head, row, context),
                false => Ok(()),
            }
        });
        self.keys = bytes;
        true
    }

    fn prefetch(&self, node: &Node, inbox: &Changes) {
        prefetch::read_ahead(&self.partners, node, inbox, |head, row, key| {
            let has_key = self.join.keys[head.side].encode(&row.row, key).ok()?;
            if let Some((_, last)) = self.slices_of(head) {
                put_sliced(key, &[], last);
            }
            has_key.then_some(())
        });
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        if self.pad_first(context.clock.over_at, context) {
            return true;
        }
        context.is_paused = !self.partners.drop_expired(context.clock.late_at);
        context.is_paused
    }

    fn firing(&self) -> Firing {
        match self.join.bound {
            JoinBound::None => Firing::Continuous,
            _ => Firing::PerWindow,
        }
    }

    state_in!(Store, partners);
}
