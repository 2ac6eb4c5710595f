//! The order of an operator's rows in Flink, for the aggregates that depend on it.

use streamgauge_aggregates::accumulator::counter::horizon_ms;
use streamgauge_logical_plan::logical::{Firing, Operator};

use super::{Node, Want, changes, json_object};
use crate::expression::{Translator, Type};
use crate::position::{POSITION_CHARS, TIME_CHARS, sortable_ms, time_prefix};

const NOTE_OF_TIES: &str = "LIMIT, OVER: Flink does not know in which order the job has these \
                            rows, and orders those with equal sort keys by their record keys.";

impl Translator<'_> {
    /// A tie-breaker string that is unique to each row of an operator's input. If the rows have
    /// positions, it orders them as the job does.
    pub(super) fn order_of_ties(&mut self, at: usize) -> Result<String, String> {
        let position = self.position_of_input(at)?;
        let key = format!(
            "HEX({})",
            json_object(&self.row_key(self.nodes[at].inputs[0])?)
        );
        let are_equal =
            matches!(&self.nodes[at].relation.operator, Operator::Over(it) if it.numbers_copies());
        if position.is_none() && !are_equal {
            self.notes.insert(NOTE_OF_TIES);
        }
        Ok(position.map_or(key.clone(), |position| format!("{position} || {key}")))
    }

    /// The column of an operator's input that has the [position](crate::position).
    pub fn position_of_input(&mut self, at: usize) -> Result<Option<String>, String> {
        match self.nodes[at].inputs.first() {
            Some(input) => self.position_column(*input),
            None => Ok(None),
        }
    }

    fn position_column(&mut self, at: usize) -> Result<Option<String>, String> {
        let Node { relation, scan, .. } = self.nodes[at];
        let parts = match &relation.operator {
            Operator::Scan(_) => vec![self.position_of_record(scan)?],
            Operator::Union => {
                let inputs = self.nodes[at].inputs.clone().into_iter();
                let parts = inputs.map(|input| self.position_column(input));
                parts.collect::<Result<_, _>>()?
            }
            Operator::Windows(_) => {
                let (time, below) = (self.own_time_prefix(at)?, self.position_of_input(at)?);
                vec![below.map(|it| format!("{time} || SUBSTRING({it}, {})", TIME_CHARS + 1))]
            }
            Operator::Aggregate(aggregate) if aggregate.firing != Firing::Continuous => {
                let time = self.own_time_prefix(at)?;
                vec![Some(format!("RPAD({time}, {POSITION_CHARS}, '0')"))]
            }
            Operator::Join(join) if !join.bound.is_temporal() => return Ok(None),
            Operator::Aggregate(_) | Operator::Match(_) => return Ok(None),
            _ => vec![self.position_of_input(at)?],
        };
        let parts: Option<Vec<String>> = parts.into_iter().collect();
        Ok(parts.map(|parts| self.select(at, parts, "position")))
    }

    fn own_time_prefix(&mut self, at: usize) -> Result<String, String> {
        let (time, _) = self.compute(at, &Want::Time, Type::Unknown)?;
        Ok(time_prefix(&sortable_ms(&time)))
    }

    /// The longest time between two readings of a counter that counts as a step; `None` without
    /// windows. Counters need an OVER before the aggregation, and the error names the case that
    /// rules it out.
    pub fn counters_horizon_ms(&self, at: usize) -> Result<Option<i64>, &'static str> {
        let relation = self.nodes[at].relation;
        match &relation.operator {
            _ if relation.inputs.iter().any(changes) => {
                Err("for revised rows, which Flink's OVER does not take")
            }
            _ if self.job.join_window().is_some() => Err("after a window join"),
            Operator::Aggregate(it) if it.window.is_some() => {
                let windows = it.window.as_ref().and_then(|window| window.assigner());
                let horizon_ms = windows.as_ref().and_then(horizon_ms);
                horizon_ms.map(Some).ok_or("for windows with gaps")
            }
            Operator::Aggregate(it) if it.firing == Firing::Continuous => Ok(None),
            _ => Err("for rows that have their windows already"),
        }
    }
}
