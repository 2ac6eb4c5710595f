//! Joins of two streams: by an interval, by windows, or without a bound on time.
//!
//! Each side keeps its rows by key. An insert is paired with the rows of the other side, and a
//! retraction takes the same pairs back. An outer join pads a row that has no partner with NULLs:
//! once no partner is due any more, or after each batch if there is no bound.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::changes::{Changes, Head};
use super::{Context, Functions, Stage, state_in};
use crate::compiled::tree::{Join, Lateness, Loaded, Node};
use crate::engine::merge::store::{AnyStore, Cell, Store, Timers};
use crate::query::logical::{Firing, JoinBound};
use crate::types::codec::{CodecError, Reader, put_bool, put_bytes, put_unsigned};
use crate::windowing::accumulator::Position;

#[derive(Debug)]
pub(super) struct JoinStage {
    join: Arc<Join>,
    partners: Store<Partners>,
    key: Vec<u8>,
    progress: Progress,
}

/// How far the pairs of a row have been emitted.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The rows of the other side that have been tried.
    pub tried: usize,
    pub pairs: u64,
}

/// The rows of one key.
#[derive(Debug, Default)]
struct Partners {
    /// In the order of their positions.
    sides: [VecDeque<Entry>; 2],
    /// The deadline is that of the first row to pad, or earlier.
    timers: Timers,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    position: Position,
    row: Box<[u8]>,
    partners: u64,
    is_padded: bool,
}

impl JoinStage {
    pub fn new(join: &Arc<Join>) -> JoinStage {
        JoinStage {
            join: Arc::clone(join),
            partners: Store::default(),
            key: Vec::new(),
            progress: Progress::default(),
        }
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
        let before = head.time().saturating_sub(1).min(context.clock.over_at);
        while self.join.is_interleaved && self.pad_first(before, context) {
            if context.is_full() {
                context.is_row_unfinished = true;
                return Ok(());
            }
        }
        let (join, side) = (&*self.join, head.side);
        let grace = join
            .kept_ms
            .filter(|_| join.bound != JoinBound::None && !head.is_retraction());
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
        self.partners.update(&self.key, |partners| {
            let outcome = partners.change(join, head, row.bytes, &mut self.progress, context);
            if !context.is_row_unfinished {
                self.progress = Progress::default();
            }
            partners.measure(join);
            outcome
        })
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        if self.pad_first(context.clock.over_at, context) {
            return true;
        }
        let (join, clock) = (&*self.join, context.clock);
        context.is_paused = !self.partners.expire_some(clock.late_at, |_, partners| {
            for (side, entries) in partners.sides.iter_mut().enumerate() {
                let has_expired = |entry: &mut Entry| {
                    join.timers(side, entry.position.event_time).1 <= Some(clock.late_at)
                };
                while let Some(entry) = entries.pop_front_if(has_expired) {
                    partners.bytes -= entry.bytes();
                }
            }
            partners.measure(join);
        });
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

impl Partners {
    /// An error says why a pair with the row could not be evaluated. That pair is left out.
    fn change(
        &mut self,
        join: &Join,
        head: Head,
        row: &[u8],
        progress: &mut Progress,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (side, position) = (head.side, head.position);
        let at = self.sides[side].partition_point(|entry| entry.position <= position);
        if !head.is_retraction() {
            let outcome = self.pair(join, head, row, progress, context);
            if context.is_row_unfinished {
                return outcome;
            }
            let entry = Entry {
                position,
                row: row.into(),
                partners: progress.pairs,
                is_padded: false,
            };
            self.bytes += entry.bytes();
            note_if_alone(&mut self.timers, join, side, &entry);
            if self.sides[side].is_empty() {
                self.sides[side].reserve_exact(1);
            }
            self.sides[side].insert(at, entry);
            return outcome;
        }
        if progress.tried > 0 {
            return self.pair(join, head, row, progress, context);
        }
        let mut same = self.sides[side]
            .range(..at)
            .rev()
            .take_while(|it| it.position == position);
        let found = same.position(|entry| *entry.row == *row);
        // The row is gone if it was late, or has expired.
        let Some(entry) = found.and_then(|back| self.sides[side].remove(at - 1 - back)) else {
            return Ok(());
        };
        self.bytes -= entry.bytes();
        if entry.is_padded {
            pad(context.node, side, head, row, context.out);
        }
        self.pair(join, head, row, progress, context)
    }

    /// Emits the pairs of a row, or takes them back, until the step is full.
    fn pair(
        &mut self,
        join: &Join,
        head: Head,
        row: &[u8],
        progress: &mut Progress,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (node, side, other_side) = (context.node, head.side, 1 - head.side);
        let (earliest, latest) = join.partner_times(side, head.time());
        let others = &mut self.sides[other_side];
        let from = others.partition_point(|other| other.position.event_time < earliest);
        let mut pair = (!join.residual.is_empty()).then(|| context.loaded());
        pair.iter_mut()
            .for_each(|pair| pair.load(&node.slots[side], row));
        let (begun_at, mut outcome) = (progress.tried, Ok(()));
        for other in others
            .range_mut(from + begun_at..)
            .take_while(|it| it.position.event_time <= latest)
        {
            if progress.tried > begun_at && context.is_full() {
                context.is_row_unfinished = true;
                break;
            }
            progress.tried += 1;
            context.pairs_tried += 1;
            let Entry {
                position,
                row: other_row,
                partners,
                is_padded,
            } = other;
            if let Some(pair) = &mut pair {
                pair.load(&node.slots[other_side], other_row);
                let holds = join.residual.hold(&pair.row, "on");
                context.count(holds == Ok(true));
                context.count_bad_values(pair);
                if !holds.unwrap_or_else(|reason| {
                    outcome = Err(reason);
                    false
                }) {
                    continue;
                }
            }
            progress.pairs += 1;
            *partners = partners.saturating_add_signed(if head.is_retraction() { -1 } else { 1 });
            if join.updates && *partners > 0 && std::mem::take(is_padded) {
                pad(
                    node,
                    other_side,
                    Head::retraction(*position, head.time()),
                    other_row,
                    context.out,
                );
            }
            if *partners == 0 && join.is_outer(other_side) {
                self.timers
                    .advance_deadline(join.timers(other_side, position.event_time).0);
            }
            let of_pair = match join.time_of {
                Some(timed) if timed == side => head.position,
                Some(_) => *position,
                None => head.position.max(*position),
            };
            let parts: [&[u8]; 2] = if side == 0 {
                [row, other_row]
            } else {
                [other_row, row]
            };
            context.out.push(head.at(of_pair), &parts);
        }
        outcome
    }

    fn pad_due(&mut self, join: &Join, deadlines: RangeInclusive<i64>, context: &mut Context<'_>) {
        self.timers.deadline = None;
        for (side, entries) in self
            .sides
            .iter_mut()
            .enumerate()
            .filter(|it| join.is_outer(it.0))
        {
            let deadline = |entry: &Entry| join.timers(side, entry.position.event_time).0;
            let first = entries.partition_point(|entry| deadline(entry) < *deadlines.start());
            for entry in entries
                .range_mut(first..)
                .filter(|it| it.partners == 0 && !it.is_padded)
            {
                if deadline(entry) > *deadlines.end() {
                    note_if_alone(&mut self.timers, join, side, entry);
                    break;
                }
                entry.is_padded = true;
                pad(
                    context.node,
                    side,
                    Head::insert(entry.position),
                    &entry.row,
                    context.out,
                );
            }
        }
    }

    fn measure(&mut self, join: &Join) {
        let firsts = self.sides.iter().enumerate();
        let expiries =
            firsts.filter_map(|(side, it)| join.timers(side, it.front()?.position.event_time).1);
        self.timers.expiry = expiries.min();
    }
}

fn note_if_alone(timers: &mut Timers, join: &Join, side: usize, entry: &Entry) {
    if entry.partners == 0 && join.is_outer(side) {
        timers.advance_deadline(join.timers(side, entry.position.event_time).0);
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        size_of::<Entry>() + self.row.len() + 32
    }
}

impl Cell for Partners {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        self.sides
            .iter()
            .any(|side| !side.is_empty())
            .then_some(self.timers)
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.timers.encode(out);
        for side in &self.sides {
            put_unsigned(out, side.len() as u64);
            for entry in side {
                entry.position.encode(out);
                put_bytes(out, &entry.row);
                put_unsigned(out, entry.partners);
                put_bool(out, entry.is_padded);
            }
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Partners, CodecError> {
        let mut partners = Partners {
            timers: Timers::decode(reader)?,
            ..Partners::default()
        };
        for side in &mut partners.sides {
            for _ in 0..reader.count()? {
                let entry = Entry {
                    position: Position::decode(reader)?,
                    row: reader.bytes()?.into(),
                    partners: reader.unsigned()?,
                    is_padded: reader.bool()?,
                };
                partners.bytes += entry.bytes();
                side.push_back(entry);
            }
        }
        Ok(partners)
    }
}
