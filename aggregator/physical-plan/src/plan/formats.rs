//! The parts of a plan that depend on the formats of its source and its results.

use std::sync::Arc;

use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_formats::encode::{AvroResults, ColumnType};
use streamgauge_formats::format::ResultFormat;
use streamgauge_logical_plan::declaration::{Declaration, Text};
use streamgauge_logical_plan::expression::{CastTarget, Expression, Node};

use super::{GroupColumn, Plan, ResultSource};

/// The value for [`super::Plan::avro`], given the columns of the results in their order.
pub(super) fn avro_results(
    declaration: &Declaration,
    columns: Vec<(String, ColumnType)>,
) -> Result<Option<Arc<AvroResults>>, Vec<Diagnostic>> {
    if declaration.format == ResultFormat::Json {
        return Ok(None);
    }
    if columns.is_empty() {
        let reason = "avro needs 'select'; without it, values are passed on as they are";
        return Err(invalid_field(declaration, "format", reason));
    }
    let target = declaration
        .target
        .as_ref()
        .map_or(&[][..], |it| &it.columns);
    let avro = AvroResults::for_target(columns, target)
        .map_err(|reason| invalid_field(declaration, "format", &reason))?;
    Ok(Some(Arc::new(avro)))
}

impl Plan {
    /// The columns of an aggregation's result.
    pub(super) fn aggregated_columns(&self) -> Vec<(String, ColumnType)> {
        let mut columns = vec![
            ("window_start".to_owned(), ColumnType::Bound),
            ("window_end".to_owned(), ColumnType::Bound),
            ("revision".to_owned(), ColumnType::Revision),
        ];
        columns.retain(|(name, _)| !self.is_table && !self.omitted_bounds.contains(&name.as_str()));
        for GroupColumn { name, expression } in &self.group_by {
            columns.push((name.clone(), column_type_of(expression)));
        }
        for column in &self.results.columns {
            let kind = match &column.source {
                ResultSource::Aggregate(at) => {
                    ColumnType::of_aggregate(self.aggregates[*at].function)
                }
                ResultSource::Expression(expression) => column_type_of(expression),
            };
            columns.push((column.name.clone(), kind));
        }
        columns
    }
}

pub(super) fn invalid_field(
    declaration: &Declaration,
    field: &str,
    reason: &str,
) -> Vec<Diagnostic> {
    vec![declaration.diagnostic(&Text::at_top(), field, reason)]
}

pub fn column_type_of(expression: &Expression) -> ColumnType {
    match expression.node {
        Node::Cast(_, CastTarget::BigInt | CastTarget::SmallInt | CastTarget::TinyInt, _) => {
            ColumnType::Long
        }
        Node::Cast(_, CastTarget::Double, _) => ColumnType::Double,
        Node::Cast(_, CastTarget::Decimal(Some(scale)), _) => ColumnType::Decimal { scale },
        Node::Cast(_, CastTarget::Decimal(None), _) | Node::Arithmetic(..) => ColumnType::Number,
        Node::Cast(_, CastTarget::String | CastTarget::Varchar(_) | CastTarget::Char(_), _) => {
            ColumnType::String
        }
        Node::Cast(_, CastTarget::Truth, _)
        | Node::Compare(..)
        | Node::And(_)
        | Node::Or(_)
        | Node::Not(_) => ColumnType::Boolean,
        _ => ColumnType::Any,
    }
}
