//! The plan over a block of decoded records: the counterpart of `Job::read`.

use std::ops::Range;

use super::Plan;
use super::arguments::ArgumentColumns;
use crate::compiled::flow::{Events, split_source};
use crate::formats::decode::columns::{Block, Columns, Wanted};
use crate::query::event_time::EventTime;
use crate::query::expression::{Column, Expression};

/// All that combine needs of the records of a block.
pub(crate) struct Readings<'c> {
    pub block: Block<'c>,
    /// If the times follow a clock, they are still to be raised to the earliest one possible.
    pub times: Vec<i64>,
    pub groups: Vec<Column<'c>>,
    pub arguments: ArgumentColumns<'c>,
}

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
        match (self.event_inputs(), &self.tree) {
            (Some(inputs), Some(tree)) => tree.scans.get(input)?.wanted(inputs.get(input)?),
            (Some(inputs), None) => inputs.get(input)?.wanted(None),
            (None, _) => self.wanted_for_partials().filter(|_| input == 0),
        }
    }

    fn wanted_for_partials(&self) -> Option<Wanted> {
        let projection = self.decoder.projection();
        if self.rows.unnests() || self.rows.key.is_some() || projection.reads_headers() {
            return None;
        }
        let time = match &self.event_time {
            EventTime::Field { expression, .. } => Some(expression),
            _ => None,
        };
        let groups = self.group_by.iter().map(|column| &column.expression);
        let arguments = self
            .aggregates
            .iter()
            .flat_map(|call| call.argument.iter().chain(&call.by));
        let mut expressions = groups.chain(arguments).chain(&self.predicate).chain(time);
        Some(Wanted::new(
            projection,
            expressions.any(Expression::reads_key),
        ))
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

    pub(crate) fn read_block<'c>(&self, mut block: Block<'c>) -> Readings<'c> {
        self.decoder.convert_block(&mut block);
        let times = self.event_time.read_block(&mut block);
        if let Some(predicate) = &self.predicate {
            predicate.filter(&mut block);
        }
        let groups = self.group_by.iter().map(|column| {
            let cells = column.expression.values(&mut block);
            block.require(&cells, |cell, _| cell.is_value());
            cells
        });
        Readings {
            times,
            groups: groups.collect(),
            arguments: self.arguments.read_block(&mut block),
            block,
        }
    }
}

impl Readings<'_> {
    /// Replaces `group` by the canonical bytes of a record's group.
    #[inline]
    pub fn encode_group(&self, at: usize, group: &mut Vec<u8>) {
        group.clear();
        for cells in &self.groups {
            self.block.heaps.encode(&cells[at], group);
        }
    }
}
