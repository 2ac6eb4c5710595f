//! Sub-millisecond precision of event times.
//!
//! Positions and watermarks are whole milliseconds. An operator that sorts or compares times also
//! requests the event time column from its input, and reads the remaining digits from it.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Field;
use streamgauge_formats::decode::naming::Origin;
use streamgauge_logical_plan::logical::{ColumnRef, ColumnSource, Operator, Relation};

use super::compile::{Compiler, Slots, Stream, Wanted};
use super::{Node, Tree};
use crate::events::{field_at, split_source};

impl Compiler<'_> {
    /// The column that holds the event time of a relation's rows. `None` if it is unknown, or if
    /// its type has no sub-millisecond digits.
    pub(super) fn time_column(&self, relation: &Relation) -> Option<Wanted> {
        self.state_format.has_exact_times().then_some(())?;
        let named = self
            .time_fields(relation, 0)
            .into_iter()
            .map(|it| (it.input, it.path));
        // Also try the scans' time fields, which `*` passes on without naming them.
        let scans = relation.all().into_iter().filter(|it| it.inputs.is_empty());
        let unnamed = scans
            .flat_map(|it| self.time_fields(it, 0))
            .flat_map(|it| (0..relation.scope().len()).map(move |input| (input, it.path.clone())));
        let mut columns = named
            .chain(unnamed)
            .map(|(input, path)| (input, Origin::Path(path)));
        columns
            .find(|(input, origin)| self.is_time(relation, &ColumnRef::Of(*input, origin.clone())))
    }

    /// True if each row's event time is still the one that its scan read from `column`.
    fn is_time(&self, relation: &Relation, column: &ColumnRef) -> bool {
        match (&relation.operator, relation.source_of(column), column) {
            (Operator::Scan(scan), _, ColumnRef::Of(_, Origin::Path(path))) => {
                let has_digits = match scan.schema.type_at(path) {
                    DeclaredType::Timestamp { digits, .. } => digits > 3,
                    other => !other.is_time(),
                };
                has_digits
                    && self
                        .time_fields(relation, 0)
                        .iter()
                        .any(|it| it.path == *path)
                    && !scan.has_optional_time
                    && self.time_of(scan).format.is_none()
            }
            (Operator::Aggregate(_) | Operator::Windows(_) | Operator::Timed(_), ..)
            | (_, ColumnSource::Here, _) => false,
            (Operator::Over(over), ..) if over.waits_for_successors() => false,
            (Operator::Join(join), ColumnSource::Input(side, _), _) if !join.has_time_of(side) => {
                false
            }
            (_, ColumnSource::Input(input, below), _) => {
                self.is_time(&relation.inputs[input], &below)
            }
            (_, ColumnSource::Inputs, _) => {
                relation.inputs.iter().all(|it| self.is_time(it, column))
            }
        }
    }

    /// Assigns a slot to the [`Compiler::time_column`] of an operator's only input.
    pub(super) fn time_slot(&self, input: &Relation, slots: &mut Slots) -> [Option<usize>; 2] {
        [self.time_column(input).map(|it| slots.slot(it)), None]
    }

    /// Sets the [`Node::time_columns`] of the operator that was just added.
    pub(super) fn set_time_slots(&mut self, rows: &Stream, slots: [Option<usize>; 2]) {
        for at in &rows.nodes {
            let node = &mut self.tree.nodes[*at];
            node.time_columns = [0, 1].map(|side| {
                node.slots[side]
                    .iter()
                    .position(|it| Some(*it) == slots[side])
            });
        }
    }
}

impl Node {
    #[inline]
    pub fn has_exact_times(&self) -> bool {
        self.time_columns != [None; 2]
    }

    /// The sub-millisecond part of a row's event time, in nanoseconds.
    #[inline]
    pub fn nanos(&self, side: usize, event_time: i64, row: &[u8]) -> u32 {
        match self.time_columns[side].and_then(|column| field_at(row, column)) {
            Some(Field::Value(Value::Int(same))) if same == event_time => 0,
            // Allow a difference of whole seconds, by which a time zone shifts a local time.
            Some(Field::Value(value)) => value
                .exact_time()
                .filter(|it| it.0.abs_diff(event_time) % 1_000 == 0)
                .map_or(0, |it| it.1),
            _ => 0,
        }
    }

    /// True for a row that an outer join keeps although its time is NULL.
    #[inline]
    pub fn lacks_time(&self, side: usize, row: &[u8]) -> bool {
        is_null(row, self.time_columns[side])
    }
}

impl Tree {
    /// Like [`Node::lacks_time`], for an event. Such an event moves no watermark, and is never
    /// late.
    pub fn lacks_time(&self, source: i32, event: &[u8]) -> bool {
        is_null(
            event,
            self.scans
                .get(split_source(source).0)
                .and_then(|it| it.nullable_time),
        )
    }
}

#[inline]
fn is_null(row: &[u8], column: Option<usize>) -> bool {
    matches!(
        column.and_then(|column| field_at(row, column)),
        Some(Field::Value(Value::Null))
    )
}
