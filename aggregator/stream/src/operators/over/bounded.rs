//! OVER in a bounded query. The rows are buffered until the end of the input. Each partition is
//! then sorted, and its rows are emitted one at a time, since their results may be large.

use std::ops::Range;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::sliding::{Outcome, Running, SLIDING_ROW_BYTES, Sliding};
use streamgauge_aggregates::accumulator::{AggregateFunction, Position};
use streamgauge_common::decimal::Decimal;
use streamgauge_common::timestamp::Epoch;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::logical::{
    Distribution, Exclusion, Frame, Nth, Offset, RankFunction,
};
use streamgauge_physical_plan::tree::{FirstKey, Loaded, Node, Over, OverCall};

use super::frames::{Current, Parts, Row, Sorted};
use super::{Arguments, Doubts};
use crate::operators::context::Context;
use crate::operators::executor::Executor;
use crate::operators::rows::buffer::Buffer;
use crate::operators::rows::changes::{Changes, Head};
use crate::operators::rows::order::Ordered;
use crate::operators::rows::packed_rows::rows_in;

#[derive(Debug)]
pub(super) struct BoundedExecutor {
    over: Arc<Over>,
    buffer: Buffer,
    /// The partition that is being emitted.
    partition: Option<Partition>,
    /// The memory that one row needs while its partition is evaluated.
    row_bytes: usize,
    doubts: Doubts,
}

/// The sorted rows of a partition, which are evaluated one after another.
#[derive(Debug)]
pub struct Partition {
    sorted: Sorted,
    current: Current,
    /// The state of each window function call.
    calls: Vec<CallState>,
}

#[derive(Debug, Default)]
struct CallState {
    /// For a call that skips NULLs: the indexes of the rows whose value is not NULL.
    with_value: Option<Vec<usize>>,
    aggregate: Option<Aggregate>,
    /// The rows in `aggregate`, and its result.
    parts: Parts,
    outcome: Option<Outcome>,
}

#[derive(Debug)]
enum Aggregate {
    Running(Running),
    Sliding(Sliding),
}

impl BoundedExecutor {
    pub fn new(over: &Arc<Over>) -> BoundedExecutor {
        BoundedExecutor {
            row_bytes: working_bytes(over),
            over: Arc::clone(over),
            buffer: Buffer::default(),
            partition: None,
            doubts: Doubts::default(),
        }
    }

    /// Decodes and sorts a partition's buffered rows. Keys and arguments are evaluated only here,
    /// since a row may have been retracted while it was buffered.
    fn sort(&self, buffered: &[u8], context: &mut Context<'_>) -> Sorted {
        let (node, mut rows) = (
            context.node,
            Vec::<Row>::with_capacity(rows_in(buffered).count()),
        );
        let mut loaded = context.loaded();
        for (position, columns) in rows_in(buffered) {
            loaded.load(&node.slots[0], columns);
            match self.read(&loaded, position, rows.last(), context) {
                Ok(row) => rows.push(row),
                Err(reason) => {
                    let record = context.record(Head::insert(position), &loaded);
                    context.reporter.unreadable(reason, record);
                }
            }
            context.count_bad_values(&loaded);
        }
        let first = self.over.order_by.iter().flat_map(|(keys, _)| keys).next();
        Sorted::new(rows, first.is_some_and(|key| key.is_descending))
    }

    fn read(
        &self,
        row: &Loaded<'_>,
        position: Position,
        previous: Option<&Row>,
        context: &mut Context<'_>,
    ) -> Result<Row, String> {
        let (keys, first_key) = match &self.over.order_by {
            Some((keys, first_key)) => (keys.as_slice(), *first_key),
            None => (&[][..], FirstKey::Any),
        };
        let mut ordered = Ordered::of_keys(keys, false, position, row)?;
        ordered.row = row.bytes.into();
        let mut refuse = |bound: &str, value: &Value<'_>, remedy: &str| {
            let found = value.type_name();
            let reason = format!("RANGE with {bound} cannot be ordered by {found}; {remedy}");
            context.reporter.fail_query(&reason);
            reason
        };
        match (first_key, ordered.first_value()) {
            (FirstKey::Arrival, _) => ordered.arrive_after(previous.iter().map(|it| &it.ordered)),
            (FirstKey::Number, Some(value)) if !value.is_number() => {
                let remedy = "cast it to a number, or write an INTERVAL for a time";
                return Err(refuse("a number", value, remedy));
            }
            (FirstKey::Time | FirstKey::RecordTime, Some(value)) => {
                let time = match value {
                    Value::Int(ms) if first_key == FirstKey::RecordTime => Some(*ms),
                    other => time_of(other),
                };
                let remedy = "order by a timestamp or an epoch time, or write a number";
                ordered.position.event_time =
                    time.ok_or_else(|| refuse("an interval", value, remedy))?;
                ordered.go_by_time();
            }
            _ => {}
        }
        let arguments = self.over.calls.iter();
        let arguments = arguments.map(|call| Arguments::of(call, row, position));
        Ok(Row {
            ordered,
            position,
            arguments: arguments.collect::<Result<_, _>>()?,
        })
    }
}

impl Executor for BoundedExecutor {
    fn take(&mut self, head: Head, row: &Loaded<'_>, _: &mut Context<'_>) -> Result<(), String> {
        self.buffer.add(&self.over.partition_by, head, row)
    }

    fn prefetch(&self, node: &Node, inbox: &Changes) {
        self.buffer.prefetch(&self.over.partition_by, node, inbox);
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        if !context.clock.has_ended() {
            return false;
        }
        if let Some(partition) = &mut self.partition
            && let Some(row) = partition.sorted.rows.get(partition.position())
        {
            context.out.write(Head::insert(row.position), |out| {
                out.extend_from_slice(&partition.sorted.rows[partition.position()].ordered.row);
                partition.evaluate(&self.over, &mut self.doubts, out);
            });
            return true;
        }
        self.partition = None;
        let Some(rows) = self.buffer.pop() else {
            self.doubts.report(context);
            return false;
        };
        self.partition = Some(Partition::new(&self.over, self.sort(&rows, context)));
        true
    }

    fn held_bytes(&self) -> usize {
        self.buffer.bytes(self.row_bytes)
    }
}

impl Partition {
    pub fn new(over: &Over, mut sorted: Sorted) -> Partition {
        // Renumber the positions in sort order, which is the order in which aggregates then see the
        // values. Counters also need the rows' times.
        for (number, row) in (0..).zip(&mut sorted.rows) {
            for (call, arguments) in over.calls.iter().zip(&mut row.arguments) {
                let event_time = match call {
                    OverCall::Aggregate { function, .. } if function.is_counter() => {
                        let time = row.ordered.first_value().and_then(time_of);
                        time.unwrap_or(row.position.event_time)
                    }
                    _ => 0,
                };
                arguments.position = Position {
                    event_time,
                    partition: 0,
                    offset: number,
                };
            }
        }
        let calls = over.calls.iter().enumerate().map(|(at, call)| {
            let skips_nulls = match call {
                OverCall::Lag { skips_nulls, .. } | OverCall::Nth(_, Nth { skips_nulls, .. }) => {
                    *skips_nulls
                }
                other => matches!(other, OverCall::Interpolate(_)),
            };
            let has_value = |row: &usize| !sorted.rows[*row].arguments[at].value.is_null();
            CallState {
                with_value: skips_nulls.then(|| (0..sorted.rows.len()).filter(has_value).collect()),
                ..CallState::default()
            }
        });
        Partition {
            calls: calls.collect(),
            sorted,
            current: Current::default(),
        }
    }

    /// The index of the next row to evaluate.
    pub fn position(&self) -> usize {
        self.current.row
    }

    pub fn into_rows(self) -> Vec<Row> {
        self.sorted.rows
    }

    /// Appends the results of the next row, and returns that row.
    pub fn evaluate(&mut self, over: &Over, doubts: &mut Doubts, out: &mut Vec<u8>) -> &Row {
        let (sorted, current) = (&self.sorted, self.current);
        let row = &sorted.rows[current.row];
        for (at, (call, state)) in over.calls.iter().zip(&mut self.calls).enumerate() {
            let value_of = |row: usize| &sorted.rows[row].arguments[at].value;
            match call {
                OverCall::Aggregate {
                    function, frame, ..
                } => {
                    let parts = sorted.frame(*frame, current);
                    let arguments = |row: usize| &sorted.rows[row].arguments[at];
                    doubts.put(state.slide(*function, *frame, parts, arguments), out);
                }
                OverCall::Lag { offset, .. } => {
                    let found = state.lagged(current.row, *offset, sorted.rows.len());
                    let value = found.map_or(&row.arguments[at].by, value_of);
                    value.encode_typed(out);
                }
                OverCall::Nth(_, nth) => {
                    let found = state.nth(sorted.frame(nth.frame, current), nth.index);
                    found.map_or(&Value::Null, value_of).encode_typed(out);
                }
                OverCall::Interpolate(_) => {
                    let point = |row: usize| {
                        let time = time_of(sorted.rows[row].ordered.first_value()?)?;
                        Some((time, value_of(row)))
                    };
                    let neighbour =
                        |offset| point(state.lagged(current.row, offset, sorted.rows.len())?);
                    let line = || on_line(neighbour(1)?, neighbour(-1)?, point(current.row)?.0);
                    match value_of(current.row) {
                        Value::Null => line().unwrap_or(Value::Null).encode_typed(out),
                        own => own.encode_typed(out),
                    }
                }
                OverCall::Number(function) => {
                    let before = match function {
                        RankFunction::RowNumber => current.row,
                        RankFunction::Rank => sorted.peers(current).start,
                        RankFunction::DenseRank => current.group,
                    };
                    Value::Int(before as i64 + 1).encode(out);
                }
                OverCall::Distribution(function) => {
                    distribution(*function, sorted, current).encode_typed(out);
                }
            }
        }
        self.current = sorted.after(current);
        row
    }
}

impl CallState {
    /// Moves the aggregate to the frame of the next row.
    fn slide<'a>(
        &mut self,
        function: AggregateFunction,
        frame: Frame,
        parts: Parts,
        arguments: impl Fn(usize) -> &'a Arguments,
    ) -> &Outcome {
        let aggregate = self
            .aggregate
            .get_or_insert_with(|| match only_grows(frame) {
                true => Aggregate::Running(Running::new(function)),
                false => Aggregate::Sliding(Sliding::new(function)),
            });
        for (part, (old, new)) in self.parts.iter().zip(&parts).enumerate() {
            // A bound can move backwards: an offset in months is clamped at the end of a month.
            let is_forward = new.start >= old.start && new.end >= old.end;
            let (left, entered) = match is_forward {
                true => (
                    old.start..new.start.min(old.end),
                    old.end.max(new.start)..new.end,
                ),
                false => (old.clone(), new.clone()),
            };
            let changes = left.map(|row| (row, true));
            for (row, is_removal) in changes.chain(entered.map(|row| (row, false))) {
                let operands = arguments(row).operands();
                match aggregate {
                    Aggregate::Running(running) => running.add(operands),
                    Aggregate::Sliding(sliding) => sliding.change(part, operands, is_removal),
                }
                self.outcome = None;
            }
        }
        self.parts = parts;
        self.outcome.get_or_insert_with(|| match aggregate {
            Aggregate::Running(running) => running.outcome(),
            Aggregate::Sliding(sliding) => sliding.outcome(),
        })
    }

    /// The row `offset` rows before `row` (after it, if negative) in a partition of `count` rows.
    /// Rows with NULL are not counted if the call skips them.
    fn lagged(&self, row: usize, offset: i64, count: usize) -> Option<usize> {
        let distance = usize::try_from(offset.unsigned_abs()).ok()?;
        let found = match offset {
            0 => return Some(row),
            1.. => self.counted(0..row).nth_back(distance - 1),
            _ => self.counted(row + 1..count).nth(distance - 1),
        };
        found.map(|it| self.row_of(it))
    }

    fn nth(&self, parts: Parts, index: Option<usize>) -> Option<usize> {
        let [before, own, after] = parts.map(|part| self.counted(part));
        let mut all = before.chain(own).chain(after);
        let found = match index {
            Some(index) => all.nth(index),
            None => all.next_back(),
        };
        found.map(|it| self.row_of(it))
    }

    /// Converts a range of rows to indexes among the rows that the call does not skip.
    /// [`CallState::row_of`] is the inverse.
    fn counted(&self, rows: Range<usize>) -> Range<usize> {
        let Some(with_value) = &self.with_value else {
            return rows;
        };
        let before = |row: usize| with_value.partition_point(|it| *it < row);
        before(rows.start)..before(rows.end)
    }

    fn row_of(&self, number: usize) -> usize {
        self.with_value.as_ref().map_or(number, |rows| rows[number])
    }
}

/// The memory that a row needs while its partition is evaluated.
pub(super) fn working_bytes(over: &Over) -> usize {
    let of_calls = over.calls.iter().map(|call| match call {
        OverCall::Aggregate {
            function, frame, ..
        } if function.grows() || !only_grows(*frame) => size_of::<Arguments>() + SLIDING_ROW_BYTES,
        _ => size_of::<Arguments>(),
    });
    // Sorting needs a second copy of each row, and arrays of indexes.
    2 * size_of::<Row>() + 3 * size_of::<usize>() + of_calls.sum::<usize>()
}

/// True if no row ever leaves the frame.
fn only_grows(frame: Frame) -> bool {
    frame.start.is_none()
        && frame.exclusion == Exclusion::NoOthers
        && !matches!(frame.end, Some(Offset::Months(_)))
}

fn time_of(key: &Value<'_>) -> Option<i64> {
    match key {
        Value::Timestamp(time) => Some(*time),
        other => Epoch::of(other).map(|it| it.milliseconds),
    }
}

fn distribution(function: Distribution, sorted: &Sorted, current: Current) -> Value<'static> {
    let (count, peers) = (sorted.rows.len(), sorted.peers(current));
    match function {
        Distribution::PercentRank => Value::Double(peers.start as f64 / (count - 1).max(1) as f64),
        Distribution::CumeDist => Value::Double(peers.end as f64 / count as f64),
        Distribution::Ntile(buckets) => {
            // The first buckets have one row more than the others.
            let (size, larger) = (count / buckets, count % buckets);
            let bucket = match current.row < larger * (size + 1) {
                true => current.row / (size + 1),
                false => (current.row - larger) / size,
            };
            Value::Int(bucket as i64 + 1)
        }
    }
}

/// Interpolates linearly between two points to get the value at `time_ms`.
fn on_line(
    (from_ms, from): (i64, &Value<'_>),
    (to_ms, to): (i64, &Value<'_>),
    time_ms: i64,
) -> Option<Value<'static>> {
    let (part, whole) = (time_ms.checked_sub(from_ms)?, to_ms.checked_sub(from_ms)?);
    let exact = || {
        let (from, to) = (from.as_decimal()?, to.as_decimal()?);
        let rise = to.checked_sub(from)?.checked_mul(Decimal::from(part))?;
        from.checked_add(rise.checked_div(Decimal::from(whole))?)
    };
    let nearest = || {
        let (from, to) = (from.to_f64()?, to.to_f64()?);
        Some(Value::Double(
            from + (to - from) * part as f64 / whole as f64,
        ))
    };
    exact().map(Value::from_decimal).or_else(nearest)
}
