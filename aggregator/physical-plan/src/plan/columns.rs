//! Applies a plan to a block of decoded records: the columnar counterpart of `Plan::read`.

use std::ops::Range;

use streamgauge_formats::decode::columns::{Columns, Wanted};
use streamgauge_formats::format::Format;
use streamgauge_formats::source::Source;

use super::Plan;
use crate::events::{Events, split_source};

impl Plan {
    /// The columns that the job reads; `None` if it needs whole records, or has several inputs.
    #[inline]
    pub fn wanted(&self) -> Option<Wanted> {
        self.wanted_of(0).filter(|_| self.inputs().len() == 1)
    }

    /// The columns that the job reads of one of [`Plan::inputs`]; `None` if it needs whole records.
    pub fn wanted_of(&self, input: usize) -> Option<Wanted> {
        // Jobs share decoded columns, but the legacy planner reads Connect's times differently, so
        // it needs whole records.
        let is_connect = |it: &(&Source, _)| it.0.format == Format::ConnectJson;
        let has_own_times =
            self.has_legacy_planner() && self.inputs().get(input).is_some_and(is_connect);
        if self.latest.is_some() || has_own_times {
            return None;
        }
        let tree = self.tree.as_ref()?;
        match self.folding(input) {
            Some(folding) => folding.wanted(),
            None => tree.scans.get(input)?.wanted(tree.inputs.get(input)?),
        }
    }

    /// Converts `records` to events, for a source partition with [wanted](Plan::wanted_of) columns.
    #[inline]
    pub fn read_events<'c>(
        &'c self,
        source: i32,
        columns: &'c Columns,
        places: &[usize],
        records: Range<usize>,
    ) -> Events<'c> {
        let (number, partition) = split_source(source);
        let tree = self.tree.as_ref().expect("only trees want columns");
        let topic = &tree.inputs[number].source.topic;
        tree.read_block(number, columns.block(topic, partition, places, records))
    }
}
