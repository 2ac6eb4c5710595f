//! OVER on a stream whose rows come in any order, or are retracted.
//!
//! Each partition keeps all its rows with the results that they were emitted with. After a change,
//! it is evaluated again as in a bounded query, and the rows whose results differ are revised. Over
//! windows, an operator with a [`Reach`] evaluates only the rows from the changed time on, and
//! drops those that no row above the floor depends on.
//!
//! ```text
//! partition   latest signed | expiry | deadline | rows: count, each: row |
//!             retractions: count, each: ordered row
//! row         ordered row | for each call: value | second value | is shown bool | results bytes
//! ```

use std::cmp::Ordering;
use std::mem::take;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::retractable::read_value;
use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned,
};
use streamgauge_logical_plan::logical::Firing;
use streamgauge_physical_plan::tree::{Loaded, Node, Output, Over, Reach};

use super::bounded::{Partition, working_bytes};
use super::frames::{Row, Sorted};
use super::{Arguments, Doubts};
use crate::operators::context::Context;
use crate::operators::executor::{Executor, State, StateMut};
use crate::operators::rows::changes::{Changes, Head};
use crate::operators::rows::order::Ordered;
use crate::operators::rows::prefetch;
use crate::state::store::{AnyStore, Cell, Functions, Store, Timers, put_time, read_time};

#[derive(Debug)]
pub(super) struct RevisingExecutor {
    over: Arc<Over>,
    firing: Firing,
    partitions: Store<Rows>,
    revision: Option<Revision>,
    key: Vec<u8>,
    doubts: Doubts,
}

#[derive(Debug, Default)]
struct Rows {
    /// The partition's rows. Emitted rows come first, and are in order.
    rows: Vec<Kept>,
    /// Retracted rows that have yet to be removed from `rows`.
    retracted: Vec<Ordered>,
    /// The latest event time of a change.
    latest: i64,
    timers: Timers,
    bytes: usize,
}

#[derive(Debug)]
struct Kept {
    row: Row,
    shown: Shown,
}

/// The encoded results with which a row was emitted, if it was.
type Shown = Option<Box<[u8]>>;

/// A partition that is taken out of the store to be evaluated again. It is evaluated one row at a
/// time, since the results may be large, and is finished within the same report.
#[derive(Debug)]
struct Revision {
    key: Vec<u8>,
    /// Removed rows. They are retracted first, since a new row may have the same key as one of
    /// them.
    removed: Vec<Kept>,
    /// The rows before `partition`, on which no changed result depends.
    earlier: Vec<Kept>,
    partition: Partition,
    /// The number of leading rows of `partition` that keep their results. They may lack their own
    /// predecessors.
    unchanged: usize,
    /// The previously emitted results of each row of `partition`.
    shown: Vec<Shown>,
    latest: i64,
    expiry: Option<i64>,
    bytes: usize,
}

impl RevisingExecutor {
    pub fn new(over: &Arc<Over>, firing: Firing) -> RevisingExecutor {
        RevisingExecutor {
            over: Arc::clone(over),
            firing,
            partitions: Store::default(),
            revision: None,
            key: Vec::new(),
            doubts: Doubts::default(),
        }
    }

    /// Starts to revise the next partition that is due or has expired. Returns false if none is.
    fn start_revision(&mut self, context: &Context<'_>) -> bool {
        let (over, clock) = (&*self.over, context.clock);
        let due_at = clock.due_at(self.firing);
        if self.partitions.deadline().is_some_and(|it| it <= due_at) {
            self.revision = (self.partitions).fire(|key, it| Revision::new(over, key, take(it)));
            return true;
        }
        // On expiry, retract the rows only if a TTL has ended them. Those of a closed window stay
        // valid.
        let is_continuous = self.firing == Firing::Continuous;
        let expire = |key: &[u8], rows: &mut Rows| {
            if let Some(reach) = over.reach {
                return rows.forget(reach, clock.late_at);
            }
            let mut expired = take(rows);
            if is_continuous {
                let removed = take(&mut expired.rows);
                self.revision = Some(Revision {
                    removed,
                    ..Revision::new(over, key, expired)
                });
            }
        };
        !(is_continuous && clock.has_ended()) && self.partitions.expire_first(clock.late_at, expire)
    }
}

impl Executor for RevisingExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (over, position) = (&*self.over, head.position);
        let is_continuous = self.firing == Firing::Continuous;
        if !is_continuous && context.is_late(head, row) {
            return Ok(());
        }
        if over.reach.is_some() && head.time() <= context.clock.closed_at {
            context.reporter.dropped(head.time(), 1);
            return Ok(());
        }
        Output::encode_key(&over.partition_by, row, position, &mut self.key)?;
        let keys = over.order_by.as_ref().map_or(&[][..], |(keys, _)| keys);
        let mut ordered = Ordered::of_keys(keys, false, position, row)?;
        ordered.row = row.bytes.into();
        let arguments = over.calls.iter().map(|it| Arguments::of(it, row, position));
        let row = Row {
            ordered,
            position,
            arguments: arguments.collect::<Result<_, _>>()?,
        };
        let time = head.retracted_at.unwrap_or(i64::MIN).max(head.time());
        self.partitions.update(&self.key, |rows| {
            rows.latest = match rows.rows.is_empty() {
                true => time,
                false => rows.latest.max(time),
            };
            rows.timers = match is_continuous {
                true => Timers {
                    deadline: Some(i64::MIN),
                    expiry: (over.time_to_live_ms).map(|ms| rows.latest.saturating_add(ms)),
                },
                false => Timers {
                    deadline: Some(head.time()),
                    expiry: Some(head.time()),
                },
            };
            match head.is_retraction() {
                true => rows.retract(row.ordered),
                false => rows.push(Kept { row, shown: None }),
            }
        });
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        if let Some(revision) = &mut self.revision
            && revision.emit_next(&self.over, &mut self.doubts, context.out)
        {
            return true;
        }
        if let Some(revision) = self.revision.take() {
            self.doubts.report(context);
            let (key, revised) = revision.finish(&self.over);
            self.partitions.update(&key, |rows| *rows = revised);
            return true;
        }
        self.start_revision(context)
    }

    fn held_bytes(&self) -> usize {
        self.revision.as_ref().map_or(0, |it| it.bytes)
    }

    fn prefetch(&self, node: &Node, inbox: &Changes) {
        prefetch::cells(&self.partitions, &self.over.partition_by, node, inbox);
    }

    fn firing(&self) -> Firing {
        self.firing
    }

    fn state(&self) -> State<'_> {
        State::Store(&self.partitions)
    }

    fn state_mut(&mut self) -> StateMut<'_> {
        StateMut::Store(&mut self.partitions)
    }
}

impl Revision {
    fn new(over: &Over, key: &[u8], mut old: Rows) -> Revision {
        (old.rows).sort_by(|one, other| order(&one.row.ordered, &other.row.ordered));
        old.retracted.sort_by(order);
        let mut retracted = old.retracted.iter().peekable();
        let removed = Vec::from_iter(old.rows.extract_if(.., |kept| {
            let compare = |it: &Ordered| order(it, &kept.row.ordered);
            while retracted.next_if(|it| compare(it).is_lt()).is_some() {}
            retracted.next_if(|it| compare(it).is_eq()).is_some()
        }));
        let new = old.rows.iter().find(|it| it.shown.is_none());
        let changed_ms = removed.first().into_iter().chain(new).map(Kept::time).min();
        let (needed, changed) = over.reach.map_or((0, 0), |reach| {
            rows_from(&old.rows, reach, changed_ms.unwrap_or(i64::MAX))
        });
        let evaluated = old.rows.split_off(needed);
        let bytes = old.bytes + evaluated.len() * working_bytes(over);
        let (rows, shown) = evaluated.into_iter().map(|it| (it.row, it.shown)).unzip();
        Revision {
            key: key.to_vec(),
            removed,
            earlier: old.rows,
            partition: Partition::new(over, Sorted::new(rows, false)),
            unchanged: changed - needed,
            shown,
            latest: old.latest,
            expiry: old.timers.expiry,
            bytes,
        }
    }

    /// Emits the changes of one row, if it has any. Returns false after the last row.
    fn emit_next(&mut self, over: &Over, doubts: &mut Doubts, out: &mut Changes) -> bool {
        let latest = self.latest;
        let retract = |row: &Row, shown: &Shown, out: &mut Changes| {
            if let Some(results) = shown {
                let head = Head::retraction(row.position, latest);
                out.push(head, &[&row.ordered.row, results]);
            }
        };
        if let Some(Kept { row, shown }) = self.removed.pop() {
            retract(&row, &shown, out);
            return true;
        }
        let (at, mut results, mut with_new) = (self.partition.position(), Vec::new(), *doubts);
        let Some(shown) = self.shown.get_mut(at) else {
            return false;
        };
        let row = self.partition.evaluate(over, &mut with_new, &mut results);
        if at >= self.unchanged && shown.as_deref() != Some(&results[..]) {
            retract(row, shown, out);
            out.push(Head::insert(row.position), &[&row.ordered.row, &results]);
            self.bytes += results.len();
            (*shown, *doubts) = (Some(results.into()), with_new);
        }
        true
    }

    /// Ends the revision, and returns the key and the partition to put back into the store.
    fn finish(self, over: &Over) -> (Vec<u8>, Rows) {
        let mut rows = Rows {
            rows: Vec::with_capacity(self.earlier.len() + self.shown.len()),
            latest: self.latest,
            ..Rows::default()
        };
        self.earlier.into_iter().for_each(|kept| rows.push(kept));
        for (row, shown) in self.partition.into_rows().into_iter().zip(self.shown) {
            rows.push(Kept { row, shown });
        }
        rows.timers.expiry = over.reach.map_or(self.expiry, |it| rows.expiry(it));
        (self.key, rows)
    }
}

/// Returns two indexes: the first row on which the results from `time` on depend, and the first row
/// at or after `time`.
fn rows_from(sorted: &[Kept], reach: Reach, time: i64) -> (usize, usize) {
    let first_from = |time: i64| sorted.partition_point(|it| it.time() < time);
    let (first, in_range) = (first_from(time), first_from(time.saturating_sub(reach.ms)));
    (in_range.min(first.saturating_sub(reach.rows)), first)
}

/// Orders rows as a bounded query does, but breaks ties by the rows' contents instead of by
/// arrival.
fn order(one: &Ordered, other: &Ordered) -> Ordering {
    one.cmp_by_offsets(other).then_with(|| one.cmp(other))
}

impl Kept {
    fn time(&self) -> i64 {
        self.row.position.event_time
    }

    fn bytes(&self) -> usize {
        let arguments = self.row.arguments.iter().map(Arguments::bytes);
        let results = self.shown.as_ref().map_or(0, |it| it.len());
        size_of::<Kept>() + self.row.ordered.bytes() + results + arguments.sum::<usize>()
    }
}

impl Rows {
    fn push(&mut self, kept: Kept) {
        self.bytes += kept.bytes();
        self.rows.push(kept);
    }

    /// Drops the rows that no result above the floor depends on. Their own results stay valid.
    fn forget(&mut self, reach: Reach, floor: i64) {
        let (needed, _) = rows_from(&self.rows, reach, floor.saturating_add(1));
        self.bytes -= self
            .rows
            .drain(..needed)
            .map(|it| it.bytes())
            .sum::<usize>();
        self.timers.expiry = self.expiry(reach);
    }

    /// The floor at which the first row is no longer needed.
    fn expiry(&self, reach: Reach) -> Option<i64> {
        let (first, successor) = (self.rows.first()?, self.rows.get(reach.rows)?);
        Some(first.time().saturating_add(reach.ms).max(successor.time()))
    }

    fn retract(&mut self, row: Ordered) {
        self.bytes += size_of::<Ordered>() + row.bytes();
        self.retracted.push(row);
    }
}

impl Cell for Rows {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        (!self.rows.is_empty()).then_some(self.timers)
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.latest);
        put_time(out, self.timers.expiry);
        put_time(out, self.timers.deadline);
        put_unsigned(out, self.rows.len() as u64);
        for Kept { row, shown } in &self.rows {
            row.ordered.encode(out);
            for arguments in &row.arguments {
                arguments.value.encode_typed(out);
                arguments.by.encode_typed(out);
            }
            put_bool(out, shown.is_some());
            shown.iter().for_each(|results| put_bytes(out, results));
        }
        put_unsigned(out, self.retracted.len() as u64);
        self.retracted.iter().for_each(|row| row.encode(out));
    }

    fn decode(functions: &Functions, reader: &mut Reader<'_>) -> Result<Rows, CodecError> {
        let mut rows = Rows {
            latest: reader.signed()?,
            ..Rows::default()
        };
        rows.timers.expiry = read_time(reader)?;
        rows.timers.deadline = read_time(reader)?;
        for _ in 0..reader.count()? {
            let ordered = Ordered::decode(reader)?;
            let (position, mut arguments) = (ordered.position, Vec::new());
            for _ in functions {
                arguments.push(Arguments {
                    nanos: 0,
                    value: read_value(reader)?,
                    by: read_value(reader)?,
                    position,
                });
            }
            let row = Row {
                ordered,
                position,
                arguments,
            };
            let shown = match reader.bool()? {
                true => Some(reader.bytes()?.into()),
                false => None,
            };
            rows.push(Kept { row, shown });
        }
        for _ in 0..reader.count()? {
            rows.retract(Ordered::decode(reader)?);
        }
        Ok(rows)
    }
}
