//! OVER: adds to each row the results of window functions over the rows of its partition.
//!
//! For a stream whose rows arrive in order, `stream.rs` has the functions of earlier rows, and
//! `lead.rs` has LEAD. `revising.rs` accepts rows in any order. `bounded.rs` has all functions and
//! frames, for bounded queries.

mod bounded;
mod frames;
mod lead;
mod revising;
mod stream;

use std::sync::Arc;

use streamgauge_aggregates::accumulator::retractable::Operands;
use streamgauge_aggregates::accumulator::sliding::Outcome;
use streamgauge_aggregates::accumulator::{AggregateFunction, Position};
use streamgauge_common::value::Value;
use streamgauge_logical_plan::expression::Expression;
use streamgauge_physical_plan::events::failed_in;
use streamgauge_physical_plan::tree::{Loaded, Output, Over, OverCall};

use super::context::Context;
use super::executor::Executor;
use super::replay::ReplayExecutor;

pub(super) fn executor(over: &Arc<Over>, is_revised: bool) -> Box<dyn Executor> {
    if let Some(firing) = over.firing {
        return Box::new(revising::RevisingExecutor::new(over, firing));
    }
    match (&over.order_by, over.successors()) {
        (Some(_), _) => Box::new(bounded::BoundedExecutor::new(over)),
        (None, 0) if is_revised => ReplayExecutor::boxed(stream::Frames(Arc::clone(over))),
        (None, _) if is_revised => ReplayExecutor::boxed(lead::Successors(Arc::clone(over))),
        (None, 0) => Box::new(stream::StreamExecutor::new(over)),
        (None, _) => Box::new(lead::LeadExecutor::new(over)),
    }
}

/// The arguments of a call in one row.
#[derive(Debug)]
struct Arguments {
    value: Value<'static>,
    /// The second argument. For LAG and LEAD, it is the default value.
    by: Value<'static>,
    position: Position,
    /// See [`streamgauge_physical_plan::tree::Node::nanos`]. Only frames on a stream use it.
    nanos: u32,
}

/// Counts of questionable results that have not yet been reported as job warnings.
#[derive(Clone, Copy, Debug, Default)]
struct Doubts {
    /// The number of results that are NULL because their frames have too many values.
    overflows: u64,
    /// The number of results whose counter seems to be several series.
    mixed_series: u64,
}

impl Arguments {
    fn of(call: &OverCall, row: &Loaded<'_>, position: Position) -> Result<Arguments, String> {
        let evaluate = |expression: &Option<Expression>, otherwise: Value<'static>| {
            let value = expression.as_ref().map(|it| it.evaluate(&row.row));
            let value = value.transpose().map_err(failed_in("OVER"))?;
            Ok::<_, String>(value.map_or(otherwise, Value::into_owned))
        };
        let read = |output: &Output| output.value(row, position).map(Value::into_owned);
        let (value, by) = match call {
            OverCall::Aggregate {
                function: AggregateFunction::Count,
                argument: Some(it),
                ..
            } => match it.is_present(&row.row).map_err(failed_in("OVER"))? {
                true => (Value::Int(1), Value::Null),
                false => (Value::Null, Value::Null),
            },
            OverCall::Aggregate {
                function,
                argument,
                by,
                leaves_out_bad_values,
                ..
            } => {
                let value = evaluate(argument, Value::Int(1)).and_then(|value| {
                    match function.needs_numbers() {
                        true => check_number(&value, row).map(|()| value),
                        false => Ok(value),
                    }
                });
                let value = match value {
                    Err(reason) if *leaves_out_bad_values && !reason.contains("THROW_IF") => {
                        row.row.leave_out(&reason);
                        Value::Null
                    }
                    other => other?,
                };
                (value, evaluate(by, Value::Null)?)
            }
            OverCall::Lag { value, default, .. } => {
                let default = default.as_ref().map(read).transpose()?;
                (read(value)?, default.unwrap_or(Value::Null))
            }
            OverCall::Nth(value, _) => (read(value)?, Value::Null),
            OverCall::Interpolate(value) => {
                let value = read(value)?;
                check_number(&value, row)?;
                (value.to_number().unwrap_or(Value::Null), Value::Null)
            }
            OverCall::Number(_) | OverCall::Distribution(_) => (Value::Null, Value::Null),
        };
        Ok(Arguments {
            value,
            by,
            position,
            nanos: 0,
        })
    }

    fn operands(&self) -> Operands<'_> {
        Operands {
            value: &self.value,
            by: &self.by,
            // Encode the nanoseconds as a partition number above any real one, because accumulators
            // order the rows of a millisecond by partition.
            position: match self.nanos {
                0 => self.position,
                nanos => Position {
                    partition: i32::MAX - 1_000_000 + nanos as i32,
                    ..self.position
                },
            },
        }
    }

    /// The memory used, including the spare capacity of the containing collection.
    fn bytes(&self) -> usize {
        2 * size_of::<Arguments>() + self.value.payload_bytes() + self.by.payload_bytes()
    }
}

fn check_number(value: &Value<'_>, row: &Loaded<'_>) -> Result<(), String> {
    if value.is_null() || value.to_number().is_some() {
        return Ok(());
    }
    let reason = format!("OVER: needs a number, got {}", value.name_as_no_number());
    row.row.tolerate(&reason).then_some(()).ok_or(reason)
}

impl Doubts {
    /// Appends the result of an aggregate.
    fn put(&mut self, outcome: &Outcome, out: &mut Vec<u8>) {
        self.overflows += u64::from(outcome.has_overflowed);
        self.mixed_series += u64::from(outcome.mixes_series);
        outcome.value.encode_typed(out);
    }

    fn report(&mut self, context: &mut Context<'_>) {
        let doubts = std::mem::take(self);
        (0..doubts.mixed_series).for_each(|_| context.reporter.mixed_series());
        if let count @ 1.. = doubts.overflows {
            (context.reporter).failed(count, "OVER: the frame has too many values");
        }
    }
}
