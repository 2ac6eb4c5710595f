//! Compiles OVER.

use std::sync::Arc;

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_formats::decode::naming::{Metadata, Origin};
use streamgauge_logical_plan::expression::Expression;
use streamgauge_logical_plan::logical::{
    self, ColumnRef, Distribution, Firing, Frame, Nth, Operator, RankFunction, Relation, Role,
};

use super::compile::{Compiler, Need, Slots, Stream, Wanted, position_among};
use super::{Kind, Output, SortKey};

/// The OVER operator, which adds a column for each call.
#[derive(Debug)]
pub struct Over {
    pub partition_by: Vec<Output>,
    /// See [`logical::Over::order_by`].
    pub order_by: Option<(Vec<SortKey>, FirstKey)>,
    /// See [`logical::Over::firing`].
    pub firing: Option<Firing>,
    pub calls: Vec<OverCall>,
    pub time_to_live_ms: Option<i64>,
    /// True if the input is sorted by event time. Otherwise a stream is in arrival order.
    pub has_sorted_input: bool,
    /// Set if the operator revises window rows, and can drop them once the floor has passed.
    pub reach: Option<Reach>,
}

/// The earlier rows that a row's results depend on: all within `ms`, and at least `rows` rows.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reach {
    pub ms: i64,
    pub rows: usize,
}

impl Reach {
    /// The combined reach of the calls; `None` if any of them may need every earlier row.
    fn of(calls: &[OverCall]) -> Option<Reach> {
        calls.iter().try_fold(Reach::default(), |reach, call| {
            let (ms, rows) = match call {
                OverCall::Aggregate { frame, .. } => match frame.trailing()? {
                    it if it.is_range => (it.from?, 0),
                    it => (0, it.from?),
                },
                OverCall::Lag {
                    offset,
                    skips_nulls: false,
                    ..
                } => (0, *offset),
                _ => return None,
            };
            Some(Reach {
                ms: reach.ms.max(ms),
                rows: reach.rows.max(usize::try_from(rows).ok()?),
            })
        })
    }
}

/// The required type of the first key of ORDER BY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstKey {
    Any,
    Number,
    /// A timestamp, or a number that can be an epoch time.
    Time,
    /// Milliseconds of any size.
    RecordTime,
    /// The processing time, which orders the rows as they arrive.
    Arrival,
}

#[derive(Debug)]
pub enum OverCall {
    Aggregate {
        function: AggregateFunction,
        argument: Option<Expression>,
        by: Option<Expression>,
        frame: Frame,
        leaves_out_bad_values: bool,
    },
    Lag {
        value: Output,
        offset: i64,
        default: Option<Output>,
        skips_nulls: bool,
    },
    Number(RankFunction),
    Distribution(Distribution),
    Nth(Output, Nth),
    Interpolate(Output),
}

impl Over {
    /// How long a partition's state is kept after its last row; `None` means for ever.
    pub fn kept_ms(&self) -> Option<i64> {
        let ranges = self.calls.iter().map(|call| match call {
            OverCall::Aggregate { frame, .. } => frame.trailing().filter(|it| it.is_range)?.from,
            _ => None,
        });
        let longest = ranges
            .collect::<Option<Vec<_>>>()
            .and_then(|all| all.into_iter().max());
        let is_on_stream = self.order_by.is_none() || self.firing.is_some();
        (longest.or(self.time_to_live_ms)).filter(|_| is_on_stream)
    }

    /// The number of following rows that a row of a stream must wait for, because of `LEAD`.
    #[inline]
    pub fn successors(&self) -> usize {
        let offsets = self.calls.iter().map(|call| match call {
            OverCall::Lag { offset, .. } => usize::try_from(-offset).unwrap_or(0),
            _ => 0,
        });
        offsets.max().unwrap_or(0)
    }
}

impl Compiler<'_> {
    pub fn over(
        &mut self,
        input: &Relation,
        over: &logical::Over,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let mut slots = self.slots_over(input);
        let outputs = wanted.iter().map(|column| {
            match position_among(column, over.calls.iter().map(|(name, _)| name.as_str())) {
                Some(at) => Output::Added(at),
                None if column.1 == Origin::EventTime && over.waits_for_successors() => {
                    Output::Time
                }
                None => slots.column(column.clone()),
            }
        });
        let outputs = outputs.collect();
        let calls = over.calls.iter();
        let calls = Vec::from_iter(calls.map(|(_, call)| self.over_call(&mut slots, call)));
        // No TTL for updating input, which retracts its rows, or for rows that end with a window.
        let expires = (over.firing).is_none_or(|it| it == Firing::Continuous && !input.updates());
        let time_to_live_ms = self.time_to_live_ms().filter(|_| expires);
        let compiled = Over {
            firing: over.firing,
            reach: Reach::of(&calls).filter(|_| over.is_over_windows && time_to_live_ms.is_none()),
            calls,
            partition_by: self.key(&mut slots, &over.partition_by),
            order_by: (over.order_by.as_ref())
                .map(|keys| (self.sort_keys(&mut slots, keys), first_key(input, over))),
            time_to_live_ms,
            has_sorted_input: matches!(input.operator, Operator::Sort(_)),
        };
        let is_sorted = over.order_by.is_some() || compiled.has_sorted_input;
        let is_exact = over.order_by.is_none() && is_sorted;
        let times = if is_exact {
            self.time_slot(input, &mut slots)
        } else {
            [None; 2]
        };
        let need = match over.firing {
            Some(firing) => need.unless_per_window(firing),
            None if is_sorted => Need {
                is_exact,
                ..Need::default()
            },
            None => need,
        };
        let rows = self.relation(input, &slots.wanted(), need);
        let rows = self.add(Kind::Over(Arc::new(compiled)), slots.names(), rows);
        self.set_time_slots(&rows, times);
        self.calc(rows, &slots, over.calls.len(), outputs)
    }

    fn over_call(&mut self, slots: &mut Slots, call: &logical::OverCall) -> OverCall {
        match call {
            logical::OverCall::Aggregate { call, frame } => {
                let compiled = call.compile_aggregate(&mut slots.0);
                let Some(compiled) = self.take(call, "select", compiled) else {
                    return OverCall::Number(RankFunction::RowNumber);
                };
                OverCall::Aggregate {
                    function: compiled.function,
                    argument: compiled.argument,
                    by: compiled.by,
                    frame: *frame,
                    leaves_out_bad_values: !self.compilation.rejects_bad_values,
                }
            }
            logical::OverCall::Lag {
                value,
                offset,
                default,
                skips_nulls,
            } => {
                let (value, default) = self.lagged(slots, value, default.as_ref());
                OverCall::Lag {
                    value,
                    offset: *offset,
                    default,
                    skips_nulls: *skips_nulls,
                }
            }
            logical::OverCall::Number(function) => OverCall::Number(*function),
            logical::OverCall::Distribution(function) => OverCall::Distribution(*function),
            logical::OverCall::Nth(value, nth) => {
                OverCall::Nth(self.output(slots, "OVER", value), *nth)
            }
            logical::OverCall::Interpolate(value) => {
                OverCall::Interpolate(self.output(slots, "interpolate", value))
            }
        }
    }
}

fn first_key(input: &Relation, over: &logical::Over) -> FirstKey {
    let Some(key) = over.order_by.iter().flatten().next() else {
        return FirstKey::Any;
    };
    let frames = || over.calls.iter().filter_map(|(_, call)| call.frame());
    let is_record_time = matches!(
        ColumnRef::of(&key.expression),
        ColumnRef::Of(_, Origin::EventTime | Origin::Own(Metadata::Timestamp))
    );
    match frames().any(Frame::has_interval) {
        true if is_record_time => FirstKey::RecordTime,
        true => FirstKey::Time,
        false if frames().any(Frame::has_number) => FirstKey::Number,
        false if input.role_of(&key.expression) == Some(Role::ProcessingTime) => FirstKey::Arrival,
        false => FirstKey::Any,
    }
}
