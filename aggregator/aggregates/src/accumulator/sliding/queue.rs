//! A two-stack queue of rows, whose aggregate takes amortised constant time and only merges.
//!
//! Rows are pushed onto `entered`, which has a running total. When `leaving` is empty, a pop moves
//! them all there, and replaces each with the aggregate of itself and all later rows.

use crate::accumulator::retractable::Operands;
use crate::accumulator::{Accumulator, AggregateFunction};

#[derive(Debug, Default)]
pub struct Queue {
    /// The stack of suffix aggregates, with that of the oldest row on top.
    leaving: Vec<Accumulator>,
    entered: Vec<Accumulator>,
    entered_total: Option<Accumulator>,
}

impl Queue {
    pub fn push(&mut self, function: AggregateFunction, of: Operands<'_>) {
        let mut row = Accumulator::new(function);
        row.add_at(of.value, of.by, of.position);
        match &mut self.entered_total {
            Some(total) => merge(total, &row),
            None => self.entered_total = Some(row.clone()),
        }
        self.entered.push(row);
    }

    pub fn pop(&mut self) {
        if self.leaving.is_empty() {
            self.entered_total = None;
            // Take over the allocation of `entered`, so that the frame does not hold two.
            self.leaving = std::mem::take(&mut self.entered);
            self.leaving.reverse();
            for at in 1..self.leaving.len() {
                let (later, earlier) = self.leaving.split_at_mut(at);
                merge(&mut earlier[0], &later[at - 1]);
            }
        }
        self.leaving.pop();
    }

    pub fn add_to(&self, total: &mut Accumulator) {
        for part in self.leaving.last().into_iter().chain(&self.entered_total) {
            merge(total, part);
        }
    }
}

fn merge(total: &mut Accumulator, later: &Accumulator) {
    let is_merged = total.merge(later.clone());
    debug_assert!(is_merged, "all rows of a frame have the same function");
}
