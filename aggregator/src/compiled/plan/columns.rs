//! The plan over a block of decoded records: the counterpart of `Job::read`.

use std::ops::Range;

use super::Plan;
use crate::compiled::flow::{Events, split_source};
use crate::formats::decode::columns::{Columns, Wanted};

impl Plan {
    /// The columns that the job reads; `None` if it needs whole records, or has several inputs.
    pub fn wanted(&self) -> Option<Wanted> {
        self.wanted_of(0).filter(|_| self.inputs().len() == 1)
    }

    /// The columns that the job reads of one of [`Plan::inputs`]; `None` if it needs whole records.
    pub fn wanted_of(&self, input: usize) -> Option<Wanted> {
        if self.rules.is_some() || self.latest.is_some() {
            return None;
        }
        let inputs = self.event_inputs().unwrap_or_default();
        match (self.folding(input), &self.tree) {
            (Some(folding), _) => folding.wanted().filter(|_| input < inputs.len().max(1)),
            (None, Some(tree)) => tree.scans.get(input)?.wanted(inputs.get(input)?),
            (None, None) => inputs.get(input)?.wanted(None),
        }
    }

    /// Reads some records of a flow's or a tree's source partition.
    pub(crate) fn read_events<'c>(
        &'c self,
        source: i32,
        columns: &'c Columns,
        places: &[usize],
        records: Range<usize>,
    ) -> Events<'c> {
        let (number, partition) = split_source(source);
        let input = &self.event_inputs().unwrap_or_default()[number];
        let block = columns.block(&input.source.topic, partition, places, records);
        match (&self.flow, &self.tree) {
            (Some(flow), _) => flow.read_block(input, block),
            (None, Some(tree)) => tree.read_block(number, block),
            (None, None) => unreachable!("only flows and trees have events"),
        }
    }
}
