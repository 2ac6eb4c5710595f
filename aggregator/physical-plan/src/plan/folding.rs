//! Reads the records that combine pre-aggregates, individually or as a decoded block.

use std::borrow::Cow;

use streamgauge_common::bounds::check_row;
use streamgauge_formats::decode::columns::{Block, Wanted};
use streamgauge_formats::decode::reading::Reading;
use streamgauge_formats::decode::rows::{Rows, Unread};
use streamgauge_formats::decode::{Decoder, RecordInput, Row};
use streamgauge_logical_plan::event_time::EventTime;
use streamgauge_logical_plan::expression::{Column, EvaluationError, Expression};
use streamgauge_protocol::batch::RecordRef;

use super::arguments::ArgumentColumns;
use super::{Aggregate, Arguments, GroupColumn, Plan};

/// The parts of a plan that turn the records of one input into partials.
pub struct Folding<'p> {
    pub topic: &'p str,
    pub rows: &'p Rows,
    pub decoder: &'p Decoder,
    pub event_time: &'p EventTime,
    pub filter: Option<&'p Expression>,
    ends_at_null: bool,
    uses_time: bool,
    pub group_by: &'p [GroupColumn],
    aggregates: &'p [Aggregate],
    pub arguments: &'p Arguments,
}

/// The event times, groups and aggregate arguments that combine needs from a block of records.
pub struct Readings<'c> {
    pub block: Block<'c>,
    /// The event times. The caller must still raise clock-based ones to the earliest allowed time.
    pub times: Vec<i64>,
    pub groups: Vec<Column<'c>>,
    pub arguments: ArgumentColumns<'c>,
}

impl Plan {
    /// The pre-aggregation of input `number`; `None` if its records are sent as events.
    #[inline]
    pub fn folding(&self, number: usize) -> Option<Folding<'_>> {
        let Some(inputs) = self.event_inputs() else {
            return Some(Folding {
                topic: &self.source.topic,
                rows: &self.rows,
                decoder: &self.decoder,
                event_time: &self.event_time,
                filter: self.predicate.as_ref(),
                ends_at_null: false,
                uses_time: self.uses_time,
                group_by: &self.group_by,
                aggregates: &self.aggregates,
                arguments: &self.arguments,
            });
        };
        let (input, scan) = (inputs.get(number)?, self.tree.as_ref()?.scans.get(number)?);
        let aggregation = &scan.partials.as_ref()?.aggregation;
        Some(Folding {
            topic: &input.source.topic,
            rows: &input.rows,
            decoder: &input.decoder,
            event_time: &input.event_time,
            filter: scan.filter.as_ref(),
            ends_at_null: scan.ends_at_null,
            uses_time: self.uses_time,
            group_by: &aggregation.group_by,
            aggregates: &aggregation.aggregates,
            arguments: &aggregation.arguments,
        })
    }
}

impl Folding<'_> {
    /// Decodes a record into `row`, reading `value` instead of the record's own value.
    #[inline]
    pub fn decode<'a>(
        &self,
        partition: i32,
        record: &RecordRef<'a>,
        value: Option<&'a [u8]>,
        row: &mut Row<'a>,
    ) -> Result<(), Unread> {
        self.rows.begin(self.topic, record, self.decoder, row)?;
        let input = RecordInput {
            value,
            ..RecordInput::of(partition, record)
        };
        self.decoder.decode(input, row)?;
        row.record.value = record.value;
        Ok(())
    }

    /// Filters a decoded record, and appends its encoded group key to `group`.
    #[inline]
    pub fn read(
        &self,
        row: &Row<'_>,
        earliest_ms: i64,
        group: &mut Vec<u8>,
    ) -> Result<Reading, Unread> {
        let event_time = self.event_time.read_if(self.uses_time, row, earliest_ms);
        let bad = |part: &str, error: EvaluationError| Cow::Owned(format!("{part}: {error}"));
        let passes = self
            .filter
            .map_or(Ok(true), |it| it.passes(row, self.ends_at_null));
        if matches!(passes, Ok(false)) {
            return Ok(Reading::left_out(event_time.ok()));
        }
        let event_time = event_time?;
        passes.map_err(|error| bad("where", error))?;
        for column in self.group_by {
            column
                .expression
                .look(row, |value| value.encode(group))
                .map_err(|error| bad("group_by", error))?;
            check_row(group.len())?;
        }
        Ok(Reading::Row { event_time })
    }

    /// The columns to decode; `None` if whole records are needed.
    #[inline]
    pub fn wanted(&self) -> Option<Wanted> {
        let projection = self.decoder.projection();
        if self.rows.unnests() || self.rows.key.is_some() || projection.reads_headers() {
            return None;
        }
        let time = match self.event_time {
            EventTime::Field { expression, .. } => Some(expression),
            _ => None,
        };
        let groups = self.group_by.iter().map(|column| &column.expression);
        let arguments = self
            .aggregates
            .iter()
            .flat_map(|call| call.argument.iter().chain(&call.by));
        let mut expressions = groups.chain(arguments).chain(self.filter).chain(time);
        Some(Wanted::new(
            projection,
            expressions.any(Expression::reads_key),
        ))
    }

    #[inline]
    pub fn read_block<'c>(&self, mut block: Block<'c>) -> Readings<'c> {
        self.decoder.convert_block(&mut block);
        let times = self.event_time.read_block(&mut block);
        if let Some(filter) = self.filter {
            filter.filter(&mut block);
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
    /// Overwrites `group` with the canonical encoding of the group of the record at `at`.
    #[inline]
    pub fn encode_group(&self, at: usize, group: &mut Vec<u8>) {
        group.clear();
        for cells in &self.groups {
            self.block.heaps.encode(&cells[at], group);
        }
    }
}
