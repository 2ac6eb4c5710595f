//! Decorrelates a subquery in WHERE. The inner side of each equality with the outer query becomes a
//! column of the subquery, which is then joined on that column.

use streamgauge_logical_plan::logical::Relation;
use streamgauge_logical_plan::syntax::{
    Binding, Body, Expr, Grouping, Query, Refusal, Select, Subquery, misplaced_subquery,
};

use crate::sql::lower::Lowering;
use crate::sql::lower::block::expanded;
use crate::sql::lower::condition::{conjunction, conjuncts};
use crate::sql::lower::query::Target;

/// The conjuncts of a subquery's WHERE, grouped by whether they read inner or outer tables.
#[derive(Default)]
pub(super) struct Correlation {
    own: Vec<Expr>,
    /// The inner side and the outer side of each equality.
    pub keys: Vec<(Expr, Expr)>,
    /// The conjuncts that read only the outer tables.
    pub outer: Vec<Expr>,
}

impl Correlation {
    /// Classifies the conjuncts of the subquery's WHERE. Also returns its body if that is a SELECT.
    pub fn read(subquery: &Subquery) -> Result<(Correlation, Option<&Select>), Refusal> {
        let mut found = Correlation::default();
        let Body::Select(select) = &subquery.query.body else {
            return Ok((found, None));
        };
        let is_outer = |it: &Expr| !it.has_subquery() && it.columns().all(Expr::is_correlated);
        for part in conjuncts(select.predicate.as_ref()) {
            match (
                part.columns().find(|it| it.is_correlated()),
                part.sides(&["="]),
            ) {
                (None, _) => found.own.push(part.clone()),
                _ if is_outer(&part) => found.outer.push(in_outer_query(&part, subquery)),
                (_, Some([inner, outer] | [outer, inner]))
                    if !inner.is_correlated() && is_outer(outer) =>
                {
                    found
                        .keys
                        .push((inner.clone(), in_outer_query(outer, subquery)));
                }
                (Some(reference), _) => return Err(unsupported_correlation(reference)),
            };
        }
        Ok((found, Some(select)))
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.outer.is_empty()
    }
}

impl Lowering<'_> {
    /// Lowers a subquery without its correlated conjuncts. It selects `columns` (its own if that is
    /// empty), then the inner side of each key. An aggregation is also grouped by these keys.
    pub(super) fn decorrelated(
        &mut self,
        select: &Select,
        correlation: &Correlation,
        columns: &[Expr],
    ) -> Result<Relation, Refusal> {
        let (word, mut select) = (&select.word, select.clone());
        if let Some(expr) = select.subquery_beside_where() {
            return Err(misplaced_subquery(&expr.text()));
        }
        if select.tail.count().is_some() || select.qualify.is_some() || select.has_over() {
            let refusal = word.refuse("LIMIT, QUALIFY and OVER are not supported in this subquery");
            return Err(refusal.suggest("move them to a view, and select from that"));
        }
        let items = Vec::from_iter(select.items().cloned());
        let having = select
            .having()
            .map(|it| expanded(it, &items, true))
            .transpose()?;
        let keys = Vec::from_iter(correlation.keys.iter().map(|key| key.0.clone()));
        select.selected.retain(|_| columns.is_empty());
        columns
            .iter()
            .chain(&keys)
            .for_each(|it| select.add_item(it.clone(), None));
        let by = [select.keys(), &keys].concat();
        select.grouping = select.is_aggregated().then(|| Grouping {
            word: word.clone(),
            by,
            having,
        });
        (select.predicate, select.is_distinct) = (conjunction(&correlation.own), false);
        select.tail.order_by.clear();
        let query = Query {
            word: word.clone(),
            body: Body::Select(Box::new(select)),
            has_types: false,
        };
        self.query(&query, Target::default())
    }
}

/// Rebinds the outer references in a subquery's expression for use in the enclosing query.
pub(super) fn in_outer_query(expr: &Expr, subquery: &Subquery) -> Expr {
    expr.replaced(|node| {
        let (_, value) = subquery
            .outer
            .iter()
            .find(|it| *node.binding() == Binding::Outer(it.0))?;
        let mut column = node.clone();
        column.bind(value.binding().clone());
        Some(column)
    })
}

pub(in crate::sql::lower) fn unsupported_correlation(place: &Expr) -> Refusal {
    let refusal =
        place.refuse("a subquery can read the outer tables only in equalities of its WHERE");
    refusal.suggest("write it as a join")
}
