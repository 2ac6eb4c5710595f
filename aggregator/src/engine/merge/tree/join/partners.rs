//! The rows of both sides of a join that have one key.

use std::collections::VecDeque;
use std::hint::black_box;
use std::ops::RangeInclusive;

use smallvec::SmallVec;

use super::{Progress, pad};
use crate::compiled::failures::Inaccuracy;
use crate::compiled::tree::Join;
use crate::engine::merge::store::{Cell, Lifetime, Timers};
use crate::engine::merge::tree::changes::Head;
use crate::engine::merge::tree::{Context, Functions};
use crate::types::codec::{CodecError, Reader, put_bool, put_bytes, put_unsigned};
use crate::windowing::accumulator::Position;

/// Searches try so many of the last rows before they bisect.
const NEAR_END: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Partners {
    /// In the order of their positions.
    sides: [VecDeque<Entry>; 2],
    /// No row of the side is later. Most new rows thus need not read the others, which are rarely
    /// in the processor's cache.
    last_times: [i64; 2],
    /// The deadline is that of the first row to pad, or earlier.
    timers: Timers,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    position: Position,
    row: SmallVec<[u8; 39]>,
    partners: u32,
    is_padded: bool,
}

impl Partners {
    /// Reads into the processor's cache where a row like this one finds its partners.
    #[inline]
    pub fn prefetch(&self, join: &Join, head: Head) {
        let other = 1 - head.side;
        if join.partner_times(head.side, head.time()).0 <= self.last_times[other] {
            for entry in self.sides[other].iter().rev().take(NEAR_END) {
                black_box((entry.position.event_time, entry.partners));
            }
        }
    }

    fn insert(&mut self, side: usize, entry: Entry) {
        let (entries, position) = (&mut self.sides[side], entry.position);
        self.bytes += entry.bytes();
        if entries.is_empty() {
            entries.reserve_exact(1);
        } else if position.event_time <= self.last_times[side] {
            let at = count_before(entries, |other| other.position <= position);
            return entries.insert(at, entry);
        }
        self.last_times[side] = position.event_time;
        entries.push_back(entry);
    }

    /// An error says why a pair with the row could not be evaluated. That pair is left out.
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
            let entry = Entry {
                position,
                row: SmallVec::from_slice(row),
                partners: progress.pairs as u32,
                is_padded: false,
            };
            note_if_alone(&mut self.timers, join, side, &entry);
            let expiry = join.timers(side, position.event_time).1;
            self.timers.expiry = self.timers.expiry.into_iter().chain(expiry).min();
            self.insert(side, entry);
            return outcome;
        }
        if progress.tried > 0 {
            return self.pair(join, head, row, progress, context);
        }
        let at = count_before(&self.sides[side], |entry| entry.position <= position);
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
        self.measure(join);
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
        if others.is_empty() || self.last_times[other_side] < earliest {
            return Ok(());
        }
        let from = count_before(others, |other| other.position.event_time < earliest);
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
            if position.event_time == earliest || position.event_time == latest {
                let mut rows = [(head.time(), row), (position.event_time, &**other_row)];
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
            if *is_padded && *partners == 1 && !head.is_retraction() {
                context.reporter.inaccurate(Inaccuracy::OutOfOrder);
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

    pub fn pad_due(
        &mut self,
        join: &Join,
        deadlines: RangeInclusive<i64>,
        context: &mut Context<'_>,
    ) {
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

    /// Drops the rows that no partner needs any more.
    fn expire(&mut self, join: &Join, late_at: i64) {
        for (side, entries) in self.sides.iter_mut().enumerate() {
            let has_expired =
                |entry: &mut Entry| join.timers(side, entry.position.event_time).1 <= Some(late_at);
            while let Some(entry) = entries.pop_front_if(has_expired) {
                self.bytes -= entry.bytes();
            }
        }
        self.measure(join);
    }

    fn measure(&mut self, join: &Join) {
        let firsts = self.sides.iter().enumerate();
        let expiries =
            firsts.filter_map(|(side, it)| join.timers(side, it.front()?.position.event_time).1);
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

fn note_if_alone(timers: &mut Timers, join: &Join, side: usize, entry: &Entry) {
    if entry.partners == 0 && join.is_outer(side) {
        timers.advance_deadline(join.timers(side, entry.position.event_time).0);
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        size_of::<Entry>() + self.row.len() + 8
    }
}

impl Lifetime<Partners> for Join {
    fn end(&self, partners: &Partners) -> Option<i64> {
        let sides = partners.sides.iter().enumerate();
        let ends =
            sides.filter_map(|(side, it)| self.timers(side, it.back()?.position.event_time).1);
        ends.max()
    }

    fn expire(&self, partners: &mut Partners, time: i64) {
        partners.expire(self, time);
    }
}

impl Cell for Partners {
    type Context = Functions;

    const OVERHEAD_BYTES: usize = 64;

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
                put_unsigned(out, entry.partners.into());
                put_bool(out, entry.is_padded);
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
                let entry = Entry {
                    position: Position::decode(reader)?,
                    row: SmallVec::from_slice(reader.bytes()?),
                    partners: reader.unsigned32()?,
                    is_padded: reader.bool()?,
                };
                partners.insert(side, entry);
            }
        }
        Ok(partners)
    }
}
