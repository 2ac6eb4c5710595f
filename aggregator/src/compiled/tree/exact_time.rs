//! The digits of an event time below the millisecond.
//!
//! Positions and watermarks have whole milliseconds. An operator that orders or compares times also
//! asks its input for the column with the event time, and reads the further digits from there.

use super::compile::{Compiler, Slots, Stream, Wanted};
use super::{Node, Tree};
use crate::compiled::flow::{field_at, split_source};
use crate::formats::decode::Field;
use crate::formats::decode::naming::Origin;
use crate::query::logical::{Relation, TimeUse};
use crate::types::declared::DeclaredType;
use crate::types::value::Value;

impl Compiler<'_> {
    /// The column that has the times of a relation's rows, unless its type has no further digits.
    pub(super) fn time_column(&self, relation: &Relation) -> Option<Wanted> {
        self.semantics.has_exact_times().then_some(())?;
        let mut fields = self.time_fields(relation, 0);
        if fields.len() > 1 {
            fields.retain(|it| {
                let name =
                    relation.name_of(it.input, &Origin::Path(it.path.clone()), &relation.place);
                name.is_some_and(|name| {
                    matches!(relation.clone().go_by(&name, TimeUse::Exact), Ok(0))
                })
            });
        }
        let field = fields.into_iter().next()?;
        let declared = relation
            .typed_scope(false)
            .get(field.input)?
            .schema
            .type_at(&field.path);
        let has_digits = match declared {
            DeclaredType::Timestamp { digits, .. } => digits > 3,
            DeclaredType::Instant { .. } | DeclaredType::Date => false,
            _ => true,
        };
        has_digits.then_some((field.input, Origin::Path(field.path)))
    }

    /// Gives the [`Compiler::time_column`] of an only input a slot.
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
    pub fn has_exact_times(&self) -> bool {
        self.time_columns != [None; 2]
    }

    /// The nanoseconds by which a row of this side is later than its event time.
    #[inline]
    pub fn nanos(&self, side: usize, event_time: i64, row: &[u8]) -> u32 {
        match self.time_columns[side].and_then(|column| field_at(row, column)) {
            Some(Field::Value(Value::Int(same))) if same == event_time => 0,
            Some(Field::Value(value)) => value
                .exact_time()
                .filter(|it| it.0 == event_time)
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
    /// Like [`Node::lacks_time`] for an event. It has its record's timestamp, which moves no
    /// watermark and is never late.
    pub(crate) fn lacks_time(&self, source: i32, event: &[u8]) -> bool {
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
