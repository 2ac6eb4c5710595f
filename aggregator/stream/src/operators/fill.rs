//! Gap filling in a bounded query. At the end of its input, each group gets a row for every bucket
//! in which it has none.

use std::collections::BTreeSet;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::testing::Knob;
use streamgauge_common::timestamp::Epoch;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::logical::FillSide;
use streamgauge_physical_plan::tree::{Fill, Loaded};

use super::context::Context;
use super::executor::Executor;
use super::rows::buffer::Buffer;
use super::rows::changes::Head;
use super::rows::packed_rows::rows_in;

/// The limit on the total number of buckets across all groups.
const ROWS_MAX: Knob<usize> = Knob {
    production: 1_000_000,
    test: 1_000,
};

#[derive(Debug)]
pub(super) struct FillExecutor {
    fill: Arc<Fill>,
    buffer: Buffer,
    /// The start of each bucket. `None` before the end of the input.
    buckets: Option<Vec<i64>>,
    /// The groups that have yet to be emitted, and their memory.
    groups: Vec<Vec<u8>>,
    group_bytes: usize,
    /// The current group's missing buckets, and its encoded columns before and after the bucket
    /// column.
    gaps: Vec<i64>,
    around: [Vec<u8>; 2],
}

impl FillExecutor {
    pub fn new(fill: &Arc<Fill>) -> FillExecutor {
        FillExecutor {
            fill: Arc::clone(fill),
            buffer: Buffer::default(),
            buckets: None,
            groups: Vec::new(),
            group_bytes: 0,
            gaps: Vec::new(),
            around: Default::default(),
        }
    }

    /// Lists the buckets between the bounds. A missing bound defaults to the rows' first or last
    /// bucket.
    fn list_buckets(&self, context: &Context<'_>) -> Result<Vec<i64>, String> {
        let (mut from, mut to) = (None::<i64>, None::<i64>);
        let empty = context.loaded();
        for bound in &self.fill.bounds {
            let value = bound.time.value(&empty, Position::default())?;
            match (time_of(&value), bound.side) {
                (Some(time), FillSide::From) => from = from.max(Some(time)),
                (Some(time), side) => {
                    let last = time.saturating_sub((side == FillSide::Before).into());
                    to = Some(to.map_or(last, |known| known.min(last)));
                }
                (None, _) if bound.is_written && !value.is_null() => {
                    return Err(format!("{} is no time to fill gaps up to", value.to_json()));
                }
                (None, _) => {}
            }
        }
        let rows = self.groups.iter().flat_map(|it| rows_in(it));
        let own = BTreeSet::from_iter(rows.filter_map(|row| self.bucket_in(row.1, context)));
        let (from, to) = (from.or(own.first().copied()), to.or(own.last().copied()));
        let Some((from, to)) = from.zip(to).filter(|(from, to)| from <= to) else {
            return Ok(Vec::new());
        };
        let (mut buckets, mut next, mut step) = (Vec::new(), self.bucket_of(from, context), 1);
        while let Some(bucket) = next.filter(|it| *it <= to && !self.groups.is_empty()) {
            buckets.push(bucket);
            if buckets.len().saturating_mul(self.groups.len()) > ROWS_MAX.get() {
                return Err(format!(
                    "gap filling would make more than {} rows; choose wider buckets, a shorter \
                     period or fewer groups",
                    ROWS_MAX.get()
                ));
            }
            next = self.bucket_after(bucket, step, context);
            step = next.map_or(1, |next| next.saturating_sub(bucket));
        }
        Ok(buckets)
    }

    /// Finds the next bucket by probing the query's bucket function, since months and days in a
    /// time zone vary in length. `step` is an estimate of the width.
    fn bucket_after(&self, bucket: i64, mut step: i64, context: &Context<'_>) -> Option<i64> {
        let mut next = bucket;
        while next <= bucket {
            next = self.bucket_of(bucket.checked_add(step)?, context)?;
            step = step.checked_mul(2)?;
        }
        while let Some(earlier) = self.bucket_of(next - 1, context)
            && (bucket + 1..next).contains(&earlier)
        {
            next = earlier;
        }
        Some(next)
    }

    fn bucket_of(&self, time: i64, context: &Context<'_>) -> Option<i64> {
        let mut column = Vec::new();
        Value::Timestamp(time).encode(&mut column);
        let mut row = context.loaded();
        row.load(&[self.fill.bucket_slot], &column);
        let bucket = self.fill.bucket_of.value(&row, Position::default());
        bucket.ok().as_ref().and_then(time_of)
    }

    fn bucket_in(&self, columns: &[u8], context: &Context<'_>) -> Option<i64> {
        let mut row = context.loaded();
        row.load(&context.node.slots[0], columns);
        time_of(&row.value(self.fill.bucket_slot))
    }

    /// Emits the rows of a group, and prepares those of its gaps.
    fn begin_group(&mut self, rows: &[u8], context: &mut Context<'_>) {
        let own = rows_in(rows).filter_map(|row| self.bucket_in(row.1, context));
        let own = BTreeSet::from_iter(own);
        let buckets = self.buckets.iter().flatten().rev();
        self.gaps = buckets.filter(|it| !own.contains(*it)).copied().collect();
        let mut first = context.loaded();
        if let Some((_, columns)) = rows_in(rows).next() {
            first.split(&context.node.slots[0], columns);
        }
        self.around = Default::default();
        for (slot, blank) in self.fill.blanks.iter().enumerate() {
            let out = &mut self.around[usize::from(slot > self.fill.bucket_slot)];
            match blank {
                _ if slot == self.fill.bucket_slot => {}
                Some(value) => value.encode_typed(out),
                None => out.extend_from_slice(first.encoded(slot)),
            }
        }
        for (position, columns) in rows_in(rows) {
            context.out.push(Head::insert(position), &[columns]);
        }
    }
}

impl Executor for FillExecutor {
    fn take(&mut self, head: Head, row: &Loaded<'_>, _: &mut Context<'_>) -> Result<(), String> {
        self.buffer.add(&self.fill.groups, head, row)
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        if !context.clock.has_ended() {
            return false;
        }
        if self.buckets.is_none() {
            self.group_bytes = self.buffer.bytes(0);
            self.groups.extend(std::iter::from_fn(|| self.buffer.pop()));
            self.groups.retain(|rows| !rows.is_empty());
            if self.groups.is_empty() && self.fill.groups.is_empty() {
                self.groups.push(Vec::new());
            }
            self.buckets = Some(self.list_buckets(context).unwrap_or_else(|reason| {
                context.reporter.fail_query(&reason);
                Vec::new()
            }));
        }
        if let Some(event_time) = self.gaps.pop() {
            let position = Position {
                event_time,
                ..Position::default()
            };
            context.out.write(Head::insert(position), |out| {
                out.extend_from_slice(&self.around[0]);
                Value::Timestamp(event_time).encode(out);
                out.extend_from_slice(&self.around[1]);
            });
            return true;
        }
        let Some(rows) = self.groups.pop() else {
            self.group_bytes = 0;
            return false;
        };
        self.begin_group(&rows, context);
        true
    }

    fn held_bytes(&self) -> usize {
        let buckets = self.buckets.as_ref().map_or(0, Vec::len) + self.gaps.len();
        self.buffer.bytes(0) + self.group_bytes + buckets * size_of::<i64>()
    }
}

fn time_of(value: &Value<'_>) -> Option<i64> {
    let spelled = value.instant().map(|(time, _)| time);
    spelled.or_else(|| Some(Epoch::of(value)?.milliseconds))
}
