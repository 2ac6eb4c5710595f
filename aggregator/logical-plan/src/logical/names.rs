//! Binds the names in a complete plan, from SQL or YAML, to column ids.
//!
//! The rewrites, the compiler and the export then use these ids. An id refers to an input by its
//! index in the operator's scope, so an expression that is moved to another operator must be bound
//! again.

use streamgauge_formats::decode::naming::{FlowColumn, Metadata, Origin};

use super::{ColumnRef, Operator, Relation, Scalar, ScanTime};
use crate::declaration::Text;

impl Relation {
    pub fn bind_names(&mut self) {
        self.inputs.iter_mut().for_each(Relation::bind_names);
        let mut scope = match &self.inputs[..] {
            [only] => only.naming(),
            _ => self.naming(),
        };
        let over_rows: Vec<&mut Scalar> = match &mut self.operator {
            Operator::Aggregate(it) => {
                let results = it.columns.iter_mut().map(|it| &mut it.expression);
                for value in results.chain(&mut it.having) {
                    *value = value.with_bound_aggregates(&scope);
                }
                it.group_by
                    .iter_mut()
                    .map(|it| &mut it.expression)
                    .collect()
            }
            Operator::Match(it) => {
                for key in &mut it.by {
                    key.expression = key.expression.bound(&scope);
                }
                scope.steps = it
                    .pattern
                    .sequence
                    .iter()
                    .map(|it| it.name.clone())
                    .collect();
                it.columns
                    .iter_mut()
                    .map(|it| &mut it.expression)
                    .chain(&mut it.conditions)
                    .collect()
            }
            Operator::FirstSeen(it) => it.by.iter_mut().map(|it| &mut it.expression).collect(),
            Operator::Sort(keys) => keys.iter_mut().map(|it| &mut it.expression).collect(),
            Operator::Fill(it) => it
                .groups
                .iter_mut()
                .map(|it| &mut it.expression)
                .chain([&mut it.bucket_of])
                .collect(),
            other => other.expressions_mut(),
        };
        for value in over_rows {
            *value = value.bound(&scope);
        }
    }

    /// Resolves an expression over this relation to a column, even if its names are not yet bound.
    pub fn column(&self, expression: &Scalar) -> ColumnRef {
        let bound = || expression.bound(&self.naming()).as_column();
        ColumnRef::new(expression.as_column().or_else(bound), expression)
    }

    /// Builds a bound reference to a column of this relation. `None` if other columns shadow all
    /// its names.
    pub fn name_of(&self, input: usize, origin: &Origin, place: &Text) -> Option<Scalar> {
        let scope = self.naming();
        let mut tables = [None, Some(scope.inputs.get(input)?.name.as_str())];
        if scope.inputs.len() > 1 {
            tables.reverse();
        }
        let mut names = tables
            .into_iter()
            .filter_map(|it| Some(expression_of(origin, it, place)?.bound(&scope)));
        names.find(|name| name.as_column() == Some(FlowColumn::Of(input, origin.clone())))
    }

    /// Collects the expressions in this subtree, of the kinds that a flat query can contain.
    pub fn expressions(&self) -> Vec<Scalar> {
        let mut all = Vec::from_iter(self.inputs.iter().flat_map(Relation::expressions));
        let mut operator = self.operator.clone();
        all.extend(operator.expressions_mut().into_iter().map(|it| it.clone()));
        match operator {
            Operator::Scan(scan) => {
                if let Some(ScanTime::Event(time)) = scan.time {
                    all.extend(time.field);
                }
            }
            Operator::Aggregate(it) => all.extend(it.having),
            Operator::Match(it) => all.extend(
                it.columns
                    .into_iter()
                    .chain(it.by)
                    .map(|it| it.expression)
                    .chain(it.conditions),
            ),
            _ => {}
        }
        all
    }
}

impl ColumnRef {
    /// Resolves a bound expression of a complete plan to a column, which may be a computed column.
    pub fn of(bound: &Scalar) -> ColumnRef {
        ColumnRef::new(bound.as_column(), bound)
    }

    fn new(column: Option<FlowColumn>, expression: &Scalar) -> ColumnRef {
        match column {
            Some(FlowColumn::Of(input, origin)) => ColumnRef::Of(input, origin),
            _ => ColumnRef::Expression(expression.clone()),
        }
    }
}

/// Builds the expression that reads `origin`, optionally qualified by `table`. `None` if it has no
/// column name.
pub(super) fn expression_of(origin: &Origin, table: Option<&str>, place: &Text) -> Option<Scalar> {
    let word = match origin {
        Origin::Path(path) => return Scalar::path(place, table, path),
        Origin::Own(Metadata::Timestamp) => "_timestamp",
        Origin::Own(Metadata::Key) => "_key",
        Origin::Own(Metadata::Partition) => "_partition",
        Origin::Own(Metadata::Offset) => "_offset",
        Origin::Own(Metadata::Topic) => "_topic",
        Origin::EventTime => "_time",
        Origin::Own(Metadata::Header(_)) | Origin::RawKey | Origin::RowKey => return None,
    };
    Some(Scalar::word(place, table, word))
}
