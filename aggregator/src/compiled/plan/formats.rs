//! The parts of a plan that depend on the formats of its source and its results.

use std::sync::Arc;

use super::{Aggregate, GroupColumn, ResultColumns, ResultSource};
use crate::formats::decode::Decoder;
use crate::formats::encode::{AvroResults, ColumnType};
use crate::formats::format::ResultFormat;
use crate::query::declaration::{Declaration, Text};
use crate::query::expression::{CastTarget, Expression, Node};
use crate::types::diagnostic::Diagnostic;

/// The value for [`super::Plan::avro`], given the columns of the results in their order.
pub(super) fn avro_results(
    declaration: &Declaration,
    columns: Vec<(String, ColumnType)>,
) -> Result<Option<Arc<AvroResults>>, Vec<Diagnostic>> {
    if declaration.format == ResultFormat::Json {
        return Ok(None);
    }
    if columns.is_empty() {
        let reason = "avro needs 'select'; without it, values are passed on as they are".to_owned();
        return Err(mistake(declaration, "format", reason));
    }
    let avro =
        AvroResults::new(columns).map_err(|reason| mistake(declaration, "format", reason))?;
    Ok(Some(Arc::new(avro)))
}

/// The columns of an aggregation's result.
pub(super) fn window_columns(
    has_window: bool,
    group_by: &[GroupColumn],
    aggregates: &[Aggregate],
    results: &ResultColumns,
) -> Vec<(String, ColumnType)> {
    let mut columns = vec![
        ("window_start".to_owned(), ColumnType::Bound),
        ("window_end".to_owned(), ColumnType::Bound),
        ("revision".to_owned(), ColumnType::Revision),
    ];
    columns.retain(|_| has_window);
    for GroupColumn { name, expression } in group_by {
        columns.push((name.clone(), ColumnType::of_expression(expression)));
    }
    for column in &results.columns {
        let kind = match &column.source {
            ResultSource::Aggregate(at) => ColumnType::of_aggregate(aggregates[*at].function),
            ResultSource::Expression(expression) => ColumnType::of_expression(expression),
        };
        columns.push((column.name.clone(), kind));
    }
    columns
}

/// Fails if an expression reads a field that no record of the format can have.
pub(super) fn check_fields(
    declaration: &Declaration,
    decoder: &Decoder,
) -> Result<(), Vec<Diagnostic>> {
    decoder
        .check_fields()
        .map_err(|reason| mistake(declaration, "from.format", reason))
}

fn mistake(declaration: &Declaration, field: &str, reason: String) -> Vec<Diagnostic> {
    let place = Text {
        line: 1,
        column: 1,
        ..Text::default()
    };
    vec![declaration.diagnostic(&place, field, reason)]
}

impl ColumnType {
    pub fn of_expression(expression: &Expression) -> ColumnType {
        match expression.node {
            Node::Cast(_, CastTarget::BigInt | CastTarget::SmallInt | CastTarget::TinyInt, _) => {
                ColumnType::Long
            }
            Node::Cast(_, CastTarget::Double, _) => ColumnType::Double,
            Node::Cast(_, CastTarget::Decimal(Some(scale)), _) => ColumnType::Decimal { scale },
            Node::Cast(_, CastTarget::Decimal(None), _) | Node::Arithmetic(..) => {
                ColumnType::Number
            }
            Node::Cast(_, CastTarget::String | CastTarget::Varchar(_) | CastTarget::Char(_), _) => {
                ColumnType::String
            }
            Node::Cast(_, CastTarget::Boolean | CastTarget::Truth, _)
            | Node::Compare(..)
            | Node::And(_)
            | Node::Or(_)
            | Node::Not(_) => ColumnType::Boolean,
            _ => ColumnType::Any,
        }
    }
}
