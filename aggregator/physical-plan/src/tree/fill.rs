//! Compiles gap filling.

use std::sync::Arc;

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::PathStep;
use streamgauge_formats::decode::naming::Origin;
use streamgauge_logical_plan::logical::{self, FillBound, Operator, Relation};

use super::compile::{Compiler, Need, Stream, Wanted};
use super::{Kind, Output};

/// See [`logical::Fill`].
#[derive(Debug)]
pub struct Fill {
    pub groups: Vec<Output>,
    pub bucket_slot: usize,
    pub bucket_of: Output,
    pub bounds: Vec<FillBound<Output>>,
    /// For each slot: the value with which to fill a gap. `None` for a group column.
    pub blanks: Vec<Option<Value<'static>>>,
}

impl Compiler<'_> {
    pub fn fill(&mut self, input: &Relation, fill: &logical::Fill, wanted: &[Wanted]) -> Stream {
        let mut slots = self.slots_over(input);
        let bucket_slot = slots.slot((0, Origin::named(&fill.bucket)));
        let outputs = wanted.iter().map(|column| match column.1 {
            Origin::RowKey => {
                let mut members = self.members(&mut slots, &fill.groups);
                members.push((fill.bucket.clone(), Output::Column(bucket_slot)));
                Output::object(members)
            }
            _ => slots.column(column.clone()),
        });
        let outputs = outputs.collect();
        let bounds = fill.bounds.iter().map(|bound| FillBound {
            side: bound.side,
            time: self.output(&mut slots, "time_bucket_gapfill", &bound.time),
            is_written: bound.is_written,
        });
        let compiled = Fill {
            bounds: bounds.collect(),
            groups: self.key(&mut slots, &fill.groups),
            bucket_slot,
            bucket_of: self.output(&mut slots, "time_bucket_gapfill", &fill.bucket_of),
            blanks: (slots.wanted().iter())
                .map(|(_, origin)| self.blank(input, origin))
                .collect(),
        };
        let rows = self.relation(input, &slots.wanted(), Need::default());
        let rows = self.add(Kind::Fill(Arc::new(compiled)), slots.names(), rows);
        self.calc(rows, &slots, 0, outputs)
    }

    /// The value of `column` in a gap: an aggregate's result over no rows, `None` for a group
    /// column, and otherwise NULL.
    fn blank(&self, input: &Relation, column: &Origin) -> Option<Value<'static>> {
        let (Operator::Aggregate(aggregate), Origin::Path(path)) = (&input.operator, column) else {
            return Some(Value::Null);
        };
        let is_named =
            |name: &String| matches!(path.first(), Some(PathStep::Field(it)) if it == name);
        if aggregate.group_by.iter().any(|it| is_named(&it.name)) {
            return None;
        }
        let own = aggregate.columns.iter().find(|it| is_named(&it.name));
        let mut records = self.slots_over(&input.inputs[0]).0;
        let call = own.and_then(|it| it.expression.compile_aggregate(&mut records).ok());
        Some(call.map_or(Value::Null, |it| {
            Accumulator::new(it.function).result().into_owned()
        }))
    }
}
