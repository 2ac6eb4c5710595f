//! Names and describes the columns of an ad hoc query.

use std::collections::BTreeSet;

use streamgauge_logical_plan::declaration::is_column_name;
use streamgauge_logical_plan::syntax::{
    Body, Edits, Expr, Item, Kind, Query, Refusal, Select, SqlText,
};

use crate::sql::lower::window_column;

/// The maximum number of an expression's words that are used in its generated column name.
const NAME_WORDS_MAX: usize = 3;

/// The SELECT that names the columns of a query. `None` for VALUES and for a query in parentheses.
pub(super) fn first_select(query: &mut Query) -> Result<Option<&mut Select>, Refusal> {
    match query.operands_mut().into_iter().next() {
        Some(Body::Select(select)) => Ok(Some(select)),
        Some(Body::Invalid(refusal)) => Err(refusal.clone()),
        _ => Ok(None),
    }
}

/// Generates an alias for each column without a unique name, and returns those columns.
pub(super) fn name_columns(query: &mut Query, text: &SqlText) -> Result<Vec<Item>, Refusal> {
    // A generated name must not shadow a field or alias, but may occur in ORDER BY.
    let used = text.names(&query.tail_mut().map_or(0..0, |it| it.span.clone()));
    let (mut taken, mut named) = (BTreeSet::new(), Vec::new());
    for item in first_select(query)?.into_iter().flat_map(Select::items_mut) {
        if item.alias.is_none() && (item.has_generated_name() || taken.contains(&item.name())) {
            let name = name_of(&item.expr, text);
            let mut names =
                std::iter::once(name.clone()).chain((2..).map(|number| format!("{name}_{number}")));
            let free = names.find(|it| !taken.contains(it) && !used.contains(it));
            item.alias = free.map(|it| item.expr.word().named(&it));
            named.push(item.clone());
        }
        taken.insert(item.name());
    }
    Ok(named)
}

/// Derives a column name such as `sum_amount` from an expression.
fn name_of(expr: &Expr, text: &SqlText) -> String {
    let words = text
        .words_of(expr)
        .filter(|word| is_column_name(word))
        .take(NAME_WORDS_MAX);
    let words = Some(Vec::from_iter(words).join("_").to_lowercase()).filter(|it| !it.is_empty());
    let of_path = expr.path_name().filter(|name| is_column_name(name));
    of_path
        .or(window_column(expr).map(str::to_owned))
        .or(words)
        .unwrap_or("column".to_owned())
}

/// Replaces positions in GROUP BY with the selected expressions, because gap filling and table
/// functions look for those there.
pub(super) fn write_out_positions(select: &mut Select, edits: &mut Edits) {
    let items = Vec::from_iter(
        select
            .items()
            .take(select.star().map_or(usize::MAX, |it| it.0))
            .cloned(),
    );
    for key in select.grouping.iter_mut().flat_map(|it| &mut it.by) {
        let is_meant = |it: &&Item| {
            key.number()
                .is_some_and(|number| number.parse() == Ok(it.position + 1))
        };
        if let Some(item) = items
            .iter()
            .find(is_meant)
            .filter(|it| it.expr.number().is_none())
        {
            edits.replace(key.span(), &[&item.expr]);
            *key = item.expr.spaced();
        }
    }
}

pub(super) fn divides(node: &Expr) -> bool {
    const AGGREGATES: [&str; 9] = [
        "AVG",
        "MEAN",
        "RATE",
        "STDDEV",
        "STDDEV_POP",
        "STDDEV_SAMP",
        "VARIANCE",
        "VAR_POP",
        "VAR_SAMP",
    ];
    match node.kind() {
        Kind::Call | Kind::Over { .. } => node.word().is_any(&AGGREGATES),
        Kind::Subquery(subquery) => {
            matches!(&subquery.query.body, Body::Select(it)
                if it.results().flat_map(Expr::nodes).any(divides))
        }
        _ => node.operator() == "/",
    }
}
