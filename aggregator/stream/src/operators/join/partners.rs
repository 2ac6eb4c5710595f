//! The rows of both sides of a join that have one key.

use std::collections::VecDeque;
use std::hint::black_box;
use std::ops::RangeInclusive;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_bytes, put_unsigned};
use streamgauge_physical_plan::tree::Join;

use super::entry::Entry;
use super::{Progress, pad};
use crate::operators::context::Context;
use crate::operators::rows::changes::Head;
use crate::state::store::{Cell, Functions, Lifetime, Timers};

/// The number of rows at the end that a search checks before it bisects.
const NEAR_END: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Partners {
    /// The rows of each side, sorted by position.
    sides: [VecDeque<Entry>; 2],
    /// An upper bound on each side's row times. It lets most new rows skip reading the stored rows,
    /// which are rarely in the CPU cache.
    last_times: [i64; 2],
    /// The deadline is that of the first row to pad, or earlier.
    timers: Timers,
    bytes: usize,
}

impl Partners {
    /// Prefetches the other side's last rows into the CPU cache, if they may match this row.
    #[inline]
    pub fn prefetch(&self, join: &Join, head: Head) {
        let other = 1 - head.side;
        if join.partner_times(head.side, head.time()).0 <= self.last_times[other] {
            for entry in self.sides[other].iter().rev().take(NEAR_END) {
                black_box(entry.time);
            }
        }
    }

    #[inline]
    fn insert(&mut self, side: usize, position: Position, row: &[u8], partners: u32) -> &Entry {
        let entries = &mut self.sides[side];
        let mut at = entries.len();
        self.bytes += Entry::bytes_with(row);
        if at > 0 && position.event_time <= self.last_times[side] {
            at = count_before(entries, |other| other.position() <= position);
            entries.insert(at, Entry::new(position, partners));
        } else {
            if entries.capacity() == 0 {
                *entries = VecDeque::with_capacity(1);
            }
            self.last_times[side] = position.event_time;
            entries.push_back(Entry::new(position, partners));
        }
        entries[at].set_row(row);
        &entries[at]
    }

    /// Applies an insert or a retraction. Returns an error if a pair with the row could not be
    /// evaluated; that pair is skipped.
    pub fn change(
        &mut self,
        join: &Join,
        head: Head,
        row: &[u8],
        progress: &mut Progress,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (side, position) = (head.side, head.position);
        if !head.is_retraction() {
            let outcome = self.pair(join, head, row, progress, context);
            if context.is_row_unfinished {
                return outcome;
            }
            let (deadline, expiry) = join.timers(side, position.event_time);
            if progress.pairs == 0 && join.is_outer(side) {
                self.timers.advance_deadline(deadline);
            }
            if let Some(expiry) = expiry {
                self.timers.expiry = Some(self.timers.expiry.map_or(expiry, |it| it.min(expiry)));
            }
            self.insert(side, position, row, progress.pairs as u32);
            return outcome;
        }
        if progress.tried > 0 {
            return self.pair(join, head, row, progress, context);
        }
        let at = count_before(&self.sides[side], |entry| entry.position() <= position);
        let mut same = self.sides[side]
            .range(..at)
            .rev()
            .take_while(|it| it.position() == position);
        let found = same.position(|entry| entry.row() == row);
        // Ignore the retraction if the row is not stored, because it was late or has expired.
        let Some(entry) = found.and_then(|back| self.sides[side].remove(at - 1 - back)) else {
            return Ok(());
        };
        self.bytes -= Entry::bytes_with(entry.row());
        self.measure(join);
        if entry.is_padded() {
            pad(context.node, side, head, row, context.out);
        }
        self.pair(join, head, row, progress, context)
    }

    /// Emits or retracts the pairs of a row, until the step is full.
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
        let others = &self.sides[other_side];
        if others.is_empty() || self.last_times[other_side] < earliest {
            return Ok(());
        }
        let from = count_before(others, |other| other.time < earliest);
        let mut pair = (!join.residual.is_empty()).then(|| context.loaded());
        pair.iter_mut()
            .for_each(|pair| pair.load(&node.slots[side], row));
        let (begun_at, mut outcome) = (progress.tried, Ok(()));
        for other in others
            .range(from + begun_at..)
            .take_while(|it| it.time <= latest)
        {
            if progress.tried > begun_at && context.is_full() {
                context.is_row_unfinished = true;
                break;
            }
            progress.tried += 1;
            context.pairs_tried += 1;
            let (position, other_row) = (other.position(), other.row());
            if position.event_time == earliest || position.event_time == latest {
                let mut rows = [(head.time(), row), (position.event_time, other_row)];
                rows.swap(0, side);
                if !join.has_within(node, rows) {
                    continue;
                }
            }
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
            other.add_partners(if head.is_retraction() { -1 } else { 1 });
            if join.updates && other.partners() > 0 && other.is_padded() {
                other.set_padded(false);
                pad(
                    node,
                    other_side,
                    Head::retraction(position, head.time()),
                    other_row,
                    context.out,
                );
            }
            if other.is_padded() && other.partners() == 1 && !head.is_retraction() {
                context.reporter.dropped(position.event_time, 1);
            }
            if other.partners() == 0 && join.is_outer(other_side) {
                self.timers
                    .advance_deadline(join.timers(other_side, position.event_time).0);
            }
            let of_pair = match join.time_of {
                Some(timed) if timed == side => head.position,
                Some(_) => position,
                None => head.position.max(position),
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

    pub fn pad_due(
        &mut self,
        join: &Join,
        deadlines: RangeInclusive<i64>,
        context: &mut Context<'_>,
    ) {
        self.timers.deadline = None;
        for (side, entries) in self
            .sides
            .iter()
            .enumerate()
            .filter(|it| join.is_outer(it.0))
        {
            let deadline = |entry: &Entry| join.timers(side, entry.time).0;
            let first = entries.partition_point(|entry| deadline(entry) < *deadlines.start());
            for entry in entries
                .range(first..)
                .filter(|it| it.partners() == 0 && !it.is_padded())
            {
                if deadline(entry) > *deadlines.end() {
                    self.timers.advance_deadline(deadline(entry));
                    break;
                }
                entry.set_padded(true);
                pad(
                    context.node,
                    side,
                    Head::insert(entry.position()),
                    entry.row(),
                    context.out,
                );
            }
        }
    }

    /// Drops the rows that no partner needs any more.
    fn expire(&mut self, join: &Join, late_at: i64) {
        for (side, entries) in self.sides.iter_mut().enumerate() {
            let has_expired = |entry: &mut Entry| join.timers(side, entry.time).1 <= Some(late_at);
            while let Some(entry) = entries.pop_front_if(has_expired) {
                self.bytes -= Entry::bytes_with(entry.row());
            }
        }
        self.measure(join);
    }

    fn measure(&mut self, join: &Join) {
        let firsts = self.sides.iter().enumerate();
        let expiries = firsts.filter_map(|(side, it)| join.timers(side, it.front()?.time).1);
        self.timers.expiry = expiries.min();
    }
}

/// Like [`VecDeque::partition_point`], but it reads few entries if the point is near the end.
#[inline]
fn count_before(entries: &VecDeque<Entry>, is_before: impl Fn(&Entry) -> bool) -> usize {
    let near_end = entries.iter().rev().take(NEAR_END).position(&is_before);
    match near_end {
        Some(after) => entries.len() - after,
        None => entries.partition_point(is_before),
    }
}

impl Lifetime<Partners> for Join {
    fn end(&self, partners: &Partners) -> Option<i64> {
        let sides = partners.sides.iter().enumerate();
        let ends = sides.filter_map(|(side, it)| self.timers(side, it.back()?.time).1);
        ends.max()
    }

    fn expire(&self, partners: &mut Partners, time: i64) {
        partners.expire(self, time);
    }
}

impl Cell for Partners {
    type Context = Functions;

    const OVERHEAD_BYTES: usize = 64;

    #[inline]
    fn timers(&self) -> Option<Timers> {
        self.sides
            .iter()
            .any(|side| !side.is_empty())
            .then_some(self.timers)
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    fn fetch(&self) {
        let [left, right] = &self.sides;
        black_box((
            left.len(),
            right.len(),
            self.timers.deadline.is_some(),
            self.bytes,
        ));
    }

    #[inline]
    fn fetch_heap(&self) {
        for side in &self.sides {
            side.iter()
                .take(NEAR_END)
                .for_each(|it| _ = black_box(it.time));
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.timers.encode(out);
        for side in &self.sides {
            put_unsigned(out, side.len() as u64);
            for entry in side {
                entry.position().encode(out);
                put_bytes(out, entry.row());
                put_unsigned(out, entry.partners().into());
                put_bool(out, entry.is_padded());
            }
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Partners, CodecError> {
        let mut partners = Partners {
            timers: Timers::decode(reader)?,
            ..Partners::default()
        };
        for side in [0, 1] {
            for _ in 0..reader.count()? {
                let (position, row) = (Position::decode(reader)?, reader.bytes()?);
                let entry = partners.insert(side, position, row, reader.unsigned32()?);
                entry.set_padded(reader.bool()?);
            }
        }
        Ok(partners)
    }
}
