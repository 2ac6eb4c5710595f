//! Top-N: keeps the top rows of each partition, and emits how they differ from the rows emitted
//! before. Rows beyond the limit are kept only if a retraction can make room for them.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::sync::Arc;

use smallvec::SmallVec;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_signed, put_unsigned};
use streamgauge_common::value::Value;
use streamgauge_logical_plan::logical::{Firing, RankFunction};
use streamgauge_physical_plan::tree::{Loaded, Node, Output, Rank};

use super::context::Context;
use super::executor::{Executor, is_rewrite_due, state_in};
use super::rows::changes::{Changes, Head};
use super::rows::order::Ordered;
use super::rows::prefetch;
use crate::state::store::{AnyStore, Cell, Functions, Store, Timers};

/// A special deadline that makes a partition rewrite its results, which may be older than a new
/// retention time.
pub(super) const REWRITTEN: i64 = i64::MIN + 1;

#[derive(Debug)]
pub(super) struct RankExecutor {
    rank: Arc<Rank>,
    /// See [`streamgauge_physical_plan::tree::Tree::rewrite_ms`].
    rewrite_ms: Option<i64>,
    partitions: Store<Partition>,
    key: Vec<u8>,
}

#[derive(Debug, Default)]
struct Partition {
    /// The top rows, sorted, all before those in `rest`. Until `settle`, there may be too many or
    /// few.
    top: SmallVec<Arc<Ordered>, 1>,
    /// The rows beyond the limit, each with its number of copies.
    rest: BTreeMap<Arc<Ordered>, u64>,
    /// The rows that were emitted, each with its rank.
    shown: SmallVec<(Arc<Ordered>, u64), 1>,
    /// The latest event time of a change.
    latest: i64,
    timers: Timers,
    bytes: usize,
}

impl RankExecutor {
    pub fn new(rank: &Arc<Rank>, rewrite_ms: Option<i64>) -> RankExecutor {
        RankExecutor {
            rank: Arc::clone(rank),
            rewrite_ms,
            partitions: Store::default(),
            key: Vec::new(),
        }
    }
}

impl Executor for RankExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let rank = &*self.rank;
        let is_continuous = rank.firing == Firing::Continuous;
        if !is_continuous && context.is_late(head, row) {
            return Ok(());
        }
        Output::encode_key(&rank.partition_by, row, head.position, &mut self.key)?;
        let mut ordered = Ordered::of_keys(&rank.order_by, rank.prefers_later, head.position, row)?;
        // The TTL does not apply to retractable rows, which stay until their input retracts them.
        let time_to_live_ms = rank
            .time_to_live_ms
            .filter(|_| is_continuous && !rank.takes_retractions);
        let time = head.retracted_at.unwrap_or(i64::MIN).max(head.time());
        self.partitions.update(&self.key, |partition| {
            if partition.timers().is_none() {
                partition.latest = time;
            }
            if rank.is_by_arrival {
                let ends = partition
                    .top
                    .first()
                    .into_iter()
                    .chain(partition.top.last());
                ordered.arrive_after(ends.map(|row| &**row));
            }
            let is_excluded = !head.is_retraction() && partition.excludes(rank, &ordered);
            if !is_excluded {
                ordered.row = row.bytes.into();
                match head.is_retraction() {
                    true => partition.remove(&ordered),
                    false => partition.insert(rank, ordered),
                }
            }
            if is_rewrite_due(self.rewrite_ms.and(time_to_live_ms), partition.latest, time) {
                partition.rewrite(time, context.out);
            }
            partition.latest = partition.latest.max(time);
            partition.timers = match is_continuous {
                true => Timers {
                    deadline: partition
                        .timers
                        .deadline
                        .or((!is_excluded).then_some(i64::MIN)),
                    expiry: time_to_live_ms.map(|ttl| partition.latest.saturating_add(ttl)),
                },
                false => Timers {
                    deadline: Some(head.time()),
                    expiry: Some(head.time()),
                },
            };
            if rank.emits_each_change {
                partition.emit(rank, context.out);
            }
        });
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        let (rank, due_at) = (&*self.rank, context.clock.due_at(self.rank.firing));
        if self
            .partitions
            .deadline()
            .is_some_and(|deadline| deadline <= due_at)
        {
            self.partitions.fire(|_, partition| {
                let is_rewritten = partition.timers.deadline == Some(REWRITTEN);
                partition.emit(rank, context.out);
                if is_rewritten && rank.firing == Firing::Continuous {
                    partition.rewrite(partition.latest, context.out);
                }
            });
            return true;
        }
        // Expire one partition per call, so that retractions do not pile up in the inbox.
        let expires = rank.firing != Firing::Continuous || !context.clock.has_ended();
        let expire = |_: &[u8], it: &mut Partition| it.expire(rank, context.out);
        expires && self.partitions.expire_first(context.clock.late_at, expire)
    }

    fn prefetch(&self, node: &Node, inbox: &Changes) {
        let partitions = prefetch::cells(&self.partitions, &self.rank.partition_by, node, inbox);
        // Follow one level of pointers per loop, so that its cache misses can overlap.
        for partition in &partitions {
            black_box((partition.top.len(), partition.latest, partition.bytes));
            black_box(partition.timers);
        }
        let lasts = partitions
            .iter()
            .filter_map(|it| it.top.last().map(Arc::as_ref));
        Vec::from_iter(lasts)
            .into_iter()
            .for_each(Ordered::prefetch);
    }

    fn firing(&self) -> Firing {
        self.rank.firing
    }

    state_in!(Store, partitions);
}

impl Partition {
    /// Retracts and reinserts the emitted rows, so that the sink writes them again if they are from
    /// an earlier rewrite period than `time`.
    fn rewrite(&self, time: i64, out: &mut Changes) {
        for (row, place) in &self.shown {
            put(Head::retraction(row.position, time), row, *place, out);
            put(Head::insert(row.position), row, *place, out);
        }
    }

    /// True if a row with these keys can never be within the limit, so that it changes nothing.
    fn excludes(&self, rank: &Rank, row: &Ordered) -> bool {
        let last = rank.limit.checked_sub(1).and_then(|at| self.top.get(at));
        !rank.takes_retractions
            && rank.function != RankFunction::DenseRank
            && last.is_some_and(|last| last.precedes(row))
    }

    fn insert(&mut self, rank: &Rank, row: Ordered) {
        self.bytes += row.bytes();
        if self
            .rest
            .first_key_value()
            .is_some_and(|(first, _)| row >= **first)
        {
            *self.rest.entry(Arc::new(row)).or_default() += 1;
            return;
        }
        let at = self.top.partition_point(|other| **other <= row);
        // Reuse the allocation of the last row, if it drops out for good and was never emitted.
        let is_full = self.top.len() >= rank.limit && at < self.top.len();
        if is_full
            && !rank.takes_retractions
            && rank.function == RankFunction::RowNumber
            && let Some(last) = self.top.last_mut().and_then(Arc::get_mut)
        {
            self.bytes -= last.bytes();
            *last = row;
            return self.top[at..].rotate_right(1);
        }
        self.top.insert(at, Arc::new(row));
        // Trim only at powers of two, because ties can keep any number of rows in `top`.
        if self.top.len() > 2 * rank.limit && self.top.len().is_power_of_two() {
            self.settle(rank);
        }
    }

    fn remove(&mut self, row: &Ordered) {
        match (
            self.top.binary_search_by(|other| (**other).cmp(row)),
            self.rest.get_mut(row),
        ) {
            (_, Some(count @ 2..)) => *count -= 1,
            (_, Some(_)) => _ = self.rest.remove(row),
            (Ok(at), None) => _ = self.top.remove(at),
            (Err(_), None) => return,
        }
        self.bytes -= row.bytes();
    }

    /// Leaves exactly the rows within the limit in `top`, and returns their ranks.
    fn settle(&mut self, rank: &Rank) -> SmallVec<u64, 2> {
        let mut ranks = SmallVec::<u64, 2>::with_capacity(self.top.len());
        loop {
            let at = ranks.len();
            if at == self.top.len() {
                let Some(mut first) = self.rest.first_entry() else {
                    break;
                };
                self.top.push(Arc::clone(first.key()));
                *first.get_mut() -= 1;
                if *first.get() == 0 {
                    first.remove();
                }
            }
            let is_tie = || self.top[at - 1].keys == self.top[at].keys;
            let place = match (rank.function, ranks.last()) {
                (RankFunction::Rank | RankFunction::DenseRank, Some(last)) if is_tie() => *last,
                (RankFunction::DenseRank, Some(last)) => last + 1,
                _ => at as u64 + 1,
            };
            if place > rank.limit as u64 {
                break;
            }
            ranks.push(place);
        }
        for row in self.top.drain(ranks.len()..) {
            match rank.takes_retractions {
                true => *self.rest.entry(row).or_default() += 1,
                false => self.bytes -= row.bytes(),
            }
        }
        ranks
    }

    /// Emits the changes to the top rows. Retractions come first, so that the last change for each
    /// rank is its insert.
    fn emit(&mut self, rank: &Rank, out: &mut Changes) {
        self.timers.deadline = None;
        let ranks = self.settle(rank).into_iter();
        let ranks = ranks.map(|place| if rank.shows_rank { place } else { 0 });
        let now: SmallVec<_, 1> = self.top.iter().cloned().zip(ranks).collect();
        for (row, place) in missing(&self.shown, &now) {
            put(
                Head::retraction(row.position, self.latest),
                row,
                *place,
                out,
            );
        }
        for (row, place) in missing(&now, &self.shown) {
            put(Head::insert(row.position), row, *place, out);
        }
        self.shown = now;
    }

    /// Clears the partition, and retracts its rows. The rows of a closed window, and the one that
    /// deduplication has let through, stay valid and are not retracted.
    fn expire(&mut self, rank: &Rank, out: &mut Changes) {
        if rank.firing == Firing::Continuous && rank.limit > 1 {
            for (row, place) in &self.shown {
                put(
                    Head::retraction(row.position, self.latest),
                    row,
                    *place,
                    out,
                );
            }
        }
        *self = Partition::default();
    }
}

/// The items of one sorted list that another lacks.
fn missing<'l, T: Ord>(these: &'l [T], among: &'l [T]) -> impl Iterator<Item = &'l T> {
    let mut others = among.iter().peekable();
    these.iter().filter(move |item| {
        while others.next_if(|other| other < item).is_some() {}
        others.next_if(|other| other == item).is_none()
    })
}

fn put(head: Head, row: &Ordered, place: u64, out: &mut Changes) {
    out.write(head, |out| {
        out.extend_from_slice(&row.row);
        Value::Int(place as i64).encode(out);
    });
}

impl Cell for Partition {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        (!self.top.is_empty() || self.timers.deadline.is_some()).then_some(self.timers)
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.latest);
        self.timers.encode(out);
        put_unsigned(out, self.top.len() as u64);
        self.top.iter().for_each(|row| row.encode(out));
        put_unsigned(out, self.rest.len() as u64);
        for (row, count) in &self.rest {
            row.encode(out);
            put_unsigned(out, *count);
        }
        put_unsigned(out, self.shown.len() as u64);
        for (at, (row, place)) in self.shown.iter().enumerate() {
            let is_in_top = self.top.get(at) == Some(row);
            put_bool(out, is_in_top);
            if !is_in_top {
                row.encode(out);
            }
            put_unsigned(out, *place);
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Partition, CodecError> {
        let mut partition = Partition {
            latest: reader.signed()?,
            timers: Timers::decode(reader)?,
            ..Partition::default()
        };
        for _ in 0..reader.count()? {
            let row = Ordered::decode(reader)?;
            partition.bytes += row.bytes();
            partition.top.push(Arc::new(row));
        }
        for _ in 0..reader.count()? {
            let (row, count) = (Ordered::decode(reader)?, reader.unsigned()?);
            partition.bytes += row.bytes() * count as usize;
            partition.rest.insert(Arc::new(row), count);
        }
        for at in 0..reader.count()? {
            let row = match (reader.bool()?, partition.top.get(at)) {
                (true, Some(row)) => Arc::clone(row),
                _ => Arc::new(Ordered::decode(reader)?),
            };
            partition.shown.push((row, reader.unsigned()?));
        }
        Ok(partition)
    }
}
