//! Buffers rows and emits them in event time order, once the watermark has reached them. On an idle
//! stream, the clock releases them instead.

use std::sync::Arc;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader, put_unsigned};
use streamgauge_logical_plan::logical::Firing;
use streamgauge_physical_plan::tree::{Loaded, SortKey};

use super::context::Context;
use super::executor::{Executor, state_in};
use super::rows::changes::Head;
use super::rows::order::{Ordered, by_exact_time};
use crate::state::queue::{Moment, Queue};
use crate::state::store::{AnyStore, Cell, Functions, Timers, put_time, read_time};

#[derive(Debug)]
pub(super) struct SortExecutor {
    keys: Arc<Vec<SortKey>>,
    moments: Queue<Waiting>,
    /// True if a report of open windows releases all rows. See
    /// [`Plan::looks_up_at_once`](streamgauge_physical_plan::plan::Plan::looks_up_at_once).
    releases_early: bool,
    /// Set if the rows keep their join side: a buffer for prefixing a row with its side number.
    sided: Option<Vec<u8>>,
}

/// The buffered rows of one millisecond. A retraction is paired with its retraction time.
#[derive(Debug, Default)]
struct Waiting {
    rows: Vec<(Ordered, Option<i64>)>,
    bytes: usize,
}

impl SortExecutor {
    pub fn new(keys: &Arc<Vec<SortKey>>, releases_early: bool) -> SortExecutor {
        SortExecutor {
            releases_early,
            keys: Arc::clone(keys),
            moments: Queue::default(),
            sided: None,
        }
    }

    /// The executor of [`streamgauge_physical_plan::tree::Kind::Interleave`], whose rows are never
    /// retracted.
    pub fn of_two_sides() -> SortExecutor {
        SortExecutor {
            sided: Some(Vec::new()),
            ..SortExecutor::new(&Arc::default(), false)
        }
    }
}

impl Executor for SortExecutor {
    fn enqueue(&mut self, head: Head, row: &[u8]) -> bool {
        let is_plain = self.keys.is_empty() && !head.is_retraction();
        if let Some(sided) = &mut self.sided {
            sided.clear();
            sided.push(head.side as u8);
            sided.extend_from_slice(row);
        }
        if is_plain {
            (self.moments).push_plain(head.position, self.sided.as_deref().unwrap_or(row));
        }
        is_plain
    }

    fn take(&mut self, head: Head, row: &Loaded<'_>, _: &mut Context<'_>) -> Result<(), String> {
        if self.enqueue(head, row.bytes) {
            return Ok(());
        }
        let mut ordered = Ordered::of_keys(&self.keys, false, head.position, row)?;
        ordered.row = row.bytes.into();
        self.moments
            .update(head.time(), |it| it.add(ordered, head.retracted_at));
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        let due_at = match self.releases_early {
            true => context.clock.due_at(Firing::PerWindow),
            false => context.clock.over_at,
        };
        if self.moments.deadline().is_none_or(|time| time > due_at) {
            return false;
        }
        let (node, has_sides) = (context.node, self.sided.is_some());
        let mut emit = |head, row: &[u8]| match row.split_first().filter(|_| has_sides) {
            Some((side, row)) => {
                context.out.turn_to(usize::from(*side != 0));
                context.out.push(head, &[row]);
            }
            None => context.out.push(head, &[row]),
        };
        let plain = |position, row: &[u8]| emit(Head::insert(position), row);
        let Some(Waiting { mut rows, .. }) = by_exact_time(node, |it| self.moments.pop(it), plain)
        else {
            return true;
        };
        // The sort is stable, so the rows of one record, and the revisions of one row, keep their
        // order.
        let nanos = |it: &Ordered| node.nanos(0, it.position.event_time, &it.row);
        rows.sort_by(|(one, _), (other, _)| {
            (nanos(one), &one.keys, one.position).cmp(&(nanos(other), &other.keys, other.position))
        });
        for (row, retracted_at) in rows {
            let head = Head {
                retracted_at,
                ..Head::insert(row.position)
            };
            emit(head, &row.row);
        }
        true
    }

    fn reads_values(&self) -> bool {
        !self.keys.is_empty()
    }

    state_in!(Store, moments);
}

impl Waiting {
    fn add(&mut self, row: Ordered, retracted_at: Option<i64>) {
        self.bytes += row.bytes();
        if self.rows.is_empty() {
            self.rows.reserve_exact(1);
        }
        self.rows.push((row, retracted_at));
    }
}

impl Moment for Waiting {
    const ROW_BYTES: usize = Ordered::OVERHEAD_BYTES;

    fn add_plain(&mut self, position: Position, row: &[u8]) {
        self.add(Ordered::without_keys(position, row), None);
    }
}

impl Cell for Waiting {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        let (first, _) = self.rows.first()?;
        Some(Timers {
            deadline: Some(first.position.event_time),
            expiry: None,
        })
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.rows.len() as u64);
        for (row, retracted_at) in &self.rows {
            row.encode(out);
            put_time(out, *retracted_at);
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Waiting, CodecError> {
        let mut moment = Waiting::default();
        for _ in 0..reader.count()? {
            moment.add(Ordered::decode(reader)?, read_time(reader)?);
        }
        Ok(moment)
    }
}
