//! Joins of two streams: by an interval, by windows, or without a bound on time.
//!
//! Each side keeps its rows by key. An insert is paired with the rows of the other side, and a
//! retraction takes the same pairs back. An outer join pads a row that has no partner with NULLs:
//! once no partner is due any more, or after each batch if there is no bound.

mod entry;
mod partners;

use std::sync::Arc;

use super::changes::{Changes, Head};
use super::{Context, Stage, prefetch, state_in};
use crate::compiled::flow::KeyColumns;
use crate::compiled::tree::{Join, Lateness, Loaded, Node};
use crate::engine::merge::store::{AnyStore, Store};
use crate::query::logical::{Firing, JoinBound};
use partners::Partners;

/// The rows of fewer keys stay in the processor's cache anyway.
const PREFETCHED_MIN: usize = if cfg!(test) { 2 } else { 512 };

#[derive(Debug)]
pub(super) struct JoinStage {
    join: Arc<Join>,
    partners: Store<Partners>,
    /// Set if the keys of both sides can be read without evaluating them.
    plain_keys: Option<[KeyColumns; 2]>,
    /// Memory for keys.
    key: Vec<u8>,
    keys: Vec<u8>,
    progress: Progress,
}

/// How far the pairs of a row have been emitted.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The rows of the other side that have been tried.
    pub tried: usize,
    pub pairs: u64,
}

impl JoinStage {
    pub fn new(node: &Node, join: &Arc<Join>) -> JoinStage {
        let [left, right] = [0, 1].map(|side| KeyColumns::of(&join.keys[side], &node.slots[side]));
        JoinStage {
            plain_keys: (left.zip(right).map(Into::into)).filter(|_| !join.keys[0].0.is_empty()),
            keys: Vec::new(),
            join: Arc::clone(join),
            partners: Store::with_lifetime(Arc::clone(join)),
            key: Vec::new(),
            progress: Progress::default(),
        }
    }

    /// Pads the rows whose results precede those of this one. Returns false if the step is full.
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

    /// Takes a row that is not late.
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
        self.partners.update(key, |partners| {
            let outcome = partners.change(&self.join, head, row, &mut self.progress, context);
            if !context.is_row_unfinished {
                self.progress = Progress::default();
            }
            outcome
        })
    }

    /// Pads the rows with the first deadline. Returns false if that is after `time`.
    ///
    /// A job that reads the results takes its watermark from them, so they must come in the order
    /// of their deadlines. The legacy planner pads all that are due of one key.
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

impl Join {
    fn is_outer(&self, side: usize) -> bool {
        [self.kind.keeps_left(), self.kind.keeps_right()][side]
    }

    /// The earliest and the latest time of a row's partners.
    fn partner_times(&self, side: usize, time: i64) -> (i64, i64) {
        match (self.bound, side) {
            (
                JoinBound::Interval {
                    before_ms,
                    after_ms,
                },
                0,
            ) => (time - before_ms, time + after_ms),
            (
                JoinBound::Interval {
                    before_ms,
                    after_ms,
                },
                _,
            ) => (time - after_ms, time + before_ms),
            (JoinBound::Window, _) => (time, time),
            _ => (i64::MIN, i64::MAX),
        }
    }

    /// False if the exact times of a left and a right row lie just outside the interval.
    #[cold]
    fn has_within(&self, node: &Node, [left, right]: [(i64, &[u8]); 2]) -> bool {
        let Some([lower, upper]) = self.is_open else {
            return true;
        };
        let (earliest, latest) = self.partner_times(0, left.0);
        let (nanos, right) = (
            node.nanos(0, left.0, left.1),
            (right.0, node.nanos(1, right.0, right.1)),
        );
        (earliest, nanos + u32::from(lower)) <= right && right < (latest, nanos + u32::from(!upper))
    }

    /// When a row without a partner is padded, and when a row is dropped.
    fn timers(&self, side: usize, time: i64) -> (i64, Option<i64>) {
        let (deadline, needed_to) = match self.bound {
            JoinBound::None => (i64::MIN, time),
            _ => (
                self.partner_times(side, time).1,
                self.partner_times(side, time).1,
            ),
        };
        (
            deadline,
            self.kept_ms
                .map(|kept_ms| needed_to.saturating_add(kept_ms)),
        )
    }
}

/// Emits a row with NULL in all columns of the other side.
pub(super) fn pad(node: &Node, side: usize, head: Head, row: &[u8], out: &mut Changes) {
    out.write(head, |out| {
        out.extend_from_slice(if side == 0 { row } else { &[] });
        out.resize(out.len() + node.slots[1 - side].len(), 0);
        out.extend_from_slice(if side == 0 { &[] } else { row });
    });
}

impl Stage for JoinStage {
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

    /// Decodes no values of rows that have a plain key, and overlaps the cache misses of all.
    fn take_run(&mut self, inbox: &mut Changes, context: &mut Context<'_>) -> bool {
        let Some(plain_keys) = &self.plain_keys else {
            return false;
        };
        let mut bytes = std::mem::take(&mut self.keys);
        let keys = prefetch::plain_keys(plain_keys, inbox, &mut bytes);
        if self.partners.size().groups >= PREFETCHED_MIN
            && let Some((first, _)) = inbox.iter().next()
        {
            for partners in self.partners.prefetch(&keys) {
                partners.prefetch(&self.join, first);
            }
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
