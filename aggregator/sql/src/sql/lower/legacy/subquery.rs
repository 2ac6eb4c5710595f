//! Lowers subqueries in WHERE for the legacy planner, to regular joins with at most one match per
//! row.
//!
//! | Condition          | Join  | Right side                    | Then keeps         |
//! |--------------------|-------|-------------------------------|--------------------|
//! | IN, EXISTS         | inner | the distinct values and keys  |                    |
//! | NOT IN, NOT EXISTS | left  | the same                      | the unmatched rows |
//! | a scalar subquery  | left  | its aggregates, for each key  | where it is true   |
//!
//! The keys are those of `correlation.rs`. The joined columns begin with `$`, so `*` omits them.

use streamgauge_common::expr::BinaryOperator;
use streamgauge_logical_plan::declaration::JoinKind;
use streamgauge_logical_plan::logical::{
    Join, JoinBound, NamedScalar, Operator, Project, Relation, Scalar,
};
use streamgauge_logical_plan::syntax::{Expr, Kind, Refusal, Subquery, Word};

use super::correlation::Correlation;
use crate::sql::lower::query::{Target, rename};
use crate::sql::lower::sources::Spelling;
use crate::sql::lower::subquery::{operators, values_in};
use crate::sql::lower::{Lowering, outer_names};

/// The aggregates that are 0 for no rows. The others are NULL.
const COUNTS: [&str; 3] = ["COUNT", "COUNT_IF", "APPROX_COUNT_DISTINCT"];

/// `[NOT] EXISTS (query)`, or `values [NOT] IN (query)`.
struct Membership<'t> {
    word: Word,
    /// The values on the left of IN. Empty for EXISTS.
    values: Vec<Expr>,
    query: &'t Subquery,
    is_negated: bool,
}

/// The outer query, to which subqueries are joined.
struct Outer<'o> {
    relation: Relation,
    spelling: &'o Spelling<'o>,
}

impl Lowering<'_> {
    /// Applies a conjunct of WHERE that has subqueries.
    pub(in crate::sql::lower) fn nested_condition(
        &mut self,
        relation: Relation,
        condition: &Expr,
        spelling: &Spelling<'_>,
    ) -> Result<Relation, Refusal> {
        let outer = Outer { relation, spelling };
        match Membership::read(condition) {
            Some(membership) => self.membership(outer, &membership),
            None => self.scalars(outer, condition),
        }
    }

    fn membership(
        &mut self,
        mut outer: Outer<'_>,
        test: &Membership<'_>,
    ) -> Result<Relation, Refusal> {
        let word = &test.word;
        let (correlation, members) = self.member_rows(&outer, test)?;
        let (right, columns) = outer.hidden(self.distinct(members, word)?, word)?;
        let (values, keys) = columns.split_at(test.values.len().max(1).min(columns.len()));
        let mut on = outer.correlated(&correlation, keys);
        on.extend(
            values
                .iter()
                .zip(&test.values)
                .map(|(column, value)| outer.equality(column, value)),
        );
        if !test.is_negated {
            return Ok(outer.join(right, JoinKind::Inner, &on, word).relation);
        }
        outer = outer.without_partner(right, &on, values, word);
        let value = match test.values.as_slice() {
            [] => return Ok(outer.relation),
            [value] => outer.scalar(value),
            _ => {
                return Err(word
                    .refuse("NOT IN takes a subquery of one column")
                    .suggest("write NOT EXISTS"));
            }
        };
        // NOT IN also drops a row if the subquery has a NULL, or if the row's value is NULL and the
        // subquery is not empty.
        let (_, members) = self.member_rows(&outer, test)?;
        let mut project = self.all_of(&members, &word.place());
        if let Some(member) = project.columns.first_mut() {
            member.expression = member.expression.is_null();
        }
        let nulls = members.then(Operator::Project(project), &word.place());
        let (right, columns) = outer.hidden(self.distinct(nulls, word)?, word)?;
        let (is_null, keys) = columns.split_at(columns.len().min(1));
        let mut on = outer.correlated(&correlation, keys);
        on.extend(is_null.iter().map(|it| {
            it.to_scalar(None)
                .binary(BinaryOperator::Or, &value.is_null())
        }));
        Ok(outer.without_partner(right, &on, is_null, word).relation)
    }

    /// Lowers an IN or EXISTS subquery to its values (a constant for EXISTS), then its keys.
    fn member_rows(
        &mut self,
        outer: &Outer<'_>,
        test: &Membership<'_>,
    ) -> Result<(Correlation, Relation), Refusal> {
        let (word, place) = (&test.word, test.word.place());
        let (correlation, clauses) = Correlation::read(test.query)?;
        // Reject an aggregation without GROUP BY: once grouped by the correlation keys, it would
        // lose its row for a key without input.
        if let Some(clauses) = clauses.as_ref().filter(|_| !correlation.is_empty())
            && (clauses.grouping.as_ref()).map_or(clauses.is_aggregated(), |it| it.by.is_empty())
        {
            let refusal = word.refuse("this subquery of IN or EXISTS needs GROUP BY to aggregate");
            return Err(refusal.suggest("compare its value, as in (SELECT COUNT(*) …) > 1"));
        }
        let constant = test
            .values
            .is_empty()
            .then(|| word.node(Kind::Literal, "TRUE", &[]));
        let mut relation = match clauses.filter(|_| !correlation.is_empty()) {
            Some(clauses) => self.decorrelated(clauses, &correlation, constant.as_slice())?,
            None if test.values.is_empty() => {
                let columns = vec![NamedScalar::new("", Scalar::truth(&place))];
                let project = Operator::Project(Project {
                    columns,
                    rest: Vec::new(),
                    omitted: Vec::new(),
                });
                self.query(&test.query.query, Target::default())?
                    .then(project, &place)
            }
            None => self.query(&test.query.query, Target::default())?,
        };
        let (wanted, keys) = (test.values.len().max(1), correlation.keys.len());
        let count = width(&relation).saturating_sub(keys);
        if count != wanted {
            let reason =
                format!("IN compares {wanted} values, but its subquery names {count} columns");
            return Err(word.refuse(reason));
        }
        let names = Vec::from_iter((0..wanted + keys).map(|at| format!("column{at}")));
        rename(&mut relation, &names, "IN")?;
        outer_names::note(&mut relation, test.query, &outer.relation);
        Ok((correlation, relation))
    }

    /// Filters by a condition with scalar subqueries. It joins each subquery's aggregates and
    /// computes the value after the join, so the value is also correct if the subquery has no rows.
    fn scalars(&mut self, mut outer: Outer<'_>, written: &Expr) -> Result<Relation, Refusal> {
        let is_test = |it: &&Expr| {
            matches!(it.kind(), Kind::Quantified)
                || it
                    .sides(&["IN", "NOT IN"])
                    .is_some_and(|it| it[1].subquery().is_some())
        };
        if let Some(test) = written.nodes().find(is_test) {
            let refusal = test.refuse("this test of a subquery is not supported here");
            return Err(refusal.suggest(
                "IN and EXISTS must be conditions that AND connects to the rest of WHERE",
            ));
        }
        let mut condition = written.clone();
        for (node, subquery) in written.nodes().filter_map(|it| Some((it, it.subquery()?))) {
            let (open, (correlation, select)) = (&node.word(), Correlation::read(subquery)?);
            let select = select
                .filter(|it| it.grouping.is_none() && it.is_aggregated() && it.selected.len() == 1);
            let (select, value) = select
                .and_then(|it| Some((it, it.results().next()?)))
                .ok_or_else(|| no_aggregate(open))?;
            let calls = Vec::from_iter(value.nodes().filter(|it| it.is_aggregate()).cloned());
            let mut aggregates = self.decorrelated(select, &correlation, &calls)?;
            outer_names::note(&mut aggregates, subquery, &outer.relation);
            let (right, columns) = outer.hidden(aggregates, open)?;
            let (results, keys) = columns.split_at(calls.len().min(columns.len()));
            let mut on = outer.correlated(&correlation, keys);
            let is_own = |it: &Expr| it.subquery().is_some() && it.span() == node.span();
            // If the value is compared directly, an inner join can suffice: NULL never matches.
            let is_compared = operators(condition.operator()).is_some()
                && condition.operands().into_iter().any(is_own);
            let joined = self.with_parameters(&over_results(value, results))?;
            condition = condition.replaced(|it| is_own(it).then(|| joined.clone()));
            if is_compared
                && !value.word().is_any(&COUNTS)
                && value.is_aggregate()
                && !condition.has_subquery()
            {
                on.push(outer.scalar(&condition));
                return Ok(outer.join(right, JoinKind::Inner, &on, open).relation);
            }
            outer = outer.join(right, JoinKind::Left, &on, open);
        }
        let condition = outer.scalar(&condition);
        Ok(outer.relation.filtered(Some(condition)))
    }
}

impl<'t> Membership<'t> {
    fn read(condition: &'t Expr) -> Option<Membership<'t>> {
        let (mut test, mut is_negated) = (condition.unnested(), false);
        while matches!(test.kind(), Kind::Not) {
            (test, is_negated) = (test.operand().unnested(), !is_negated);
        }
        let (values, query) = match test.sides(&["IN", "NOT IN"]) {
            Some([left, query]) if !left.has_subquery() => (values_in(left), query),
            _ if test.word().is("EXISTS") => (Vec::new(), test.operand()),
            _ => return None,
        };
        is_negated ^= test.operator() == "NOT IN";
        Some(Membership {
            word: test.word(),
            values,
            query: query.subquery()?,
            is_negated,
        })
    }
}

impl Outer<'_> {
    /// Renames a subquery's columns so that they cannot clash with names in the outer query.
    fn hidden(&self, mut right: Relation, word: &Word) -> Result<(Relation, Vec<Expr>), Refusal> {
        right.name = format!("$subquery{}", self.relation.scope().len());
        let names = Vec::from_iter((0..width(&right)).map(|at| format!("{}_{at}", right.name)));
        rename(&mut right, &names, "the subquery")?;
        Ok((right, names.iter().map(|name| word.column(name)).collect()))
    }

    /// The join conditions for a subquery's correlated conjuncts. `keys` are its key columns.
    fn correlated(&self, correlation: &Correlation, keys: &[Expr]) -> Vec<Scalar> {
        let keys = keys.iter().zip(&correlation.keys);
        let equalities = keys.map(|(column, (_, value))| self.equality(column, value));
        let others = correlation.outer.iter().map(|part| self.scalar(part));
        equalities.chain(others).collect()
    }

    fn equality(&self, column: &Expr, value: &Expr) -> Scalar {
        let column = column.to_scalar(None);
        self.scalar(value).binary(BinaryOperator::Eq, &column)
    }

    /// Lowers an expression over the outer tables.
    fn scalar(&self, expr: &Expr) -> Scalar {
        self.spelling.normal(expr).to_scalar(None)
    }

    fn join(mut self, right: Relation, kind: JoinKind, on: &[Scalar], word: &Word) -> Self {
        let on = Scalar::all(on).unwrap_or_else(|| Scalar::truth(&word.place()));
        let join = Join {
            kind,
            on,
            bound: JoinBound::None,
            time_of: None,
            is_open: [false; 2],
        };
        self.relation = self.relation.then(Operator::Join(join), &word.place());
        self.relation.inputs.push(right);
        self
    }

    /// Builds an anti join. The first of `columns` must never be NULL in a matching right row.
    fn without_partner(
        self,
        right: Relation,
        on: &[Scalar],
        columns: &[Expr],
        word: &Word,
    ) -> Self {
        let mut outer = self.join(right, JoinKind::Left, on, word);
        outer.relation = outer
            .relation
            .filtered(columns.first().map(|it| it.to_scalar(None).is_null()));
        outer
    }
}

/// Rewrites a scalar subquery's value, replacing each aggregate by its column in `results`.
fn over_results(value: &Expr, results: &[Expr]) -> Expr {
    let (word, mut results) = (value.word(), results.iter().cloned());
    let value = value.replaced(|node| {
        let result = node.is_aggregate().then(|| results.next())??;
        Some(if node.calls(&COUNTS) {
            word.call("COALESCE", &[result, word.number(0)])
        } else {
            result
        })
    });
    if value.is_column() {
        value
    } else {
        word.nested(value)
    }
}

/// The number of named columns.
fn width(relation: &Relation) -> usize {
    relation
        .scope()
        .iter()
        .map(|input| input.schema.columns.len())
        .sum()
}

fn no_aggregate(place: &Word) -> Refusal {
    let refusal =
        place.refuse("a scalar subquery must select one aggregate value, without GROUP BY");
    refusal.suggest("use an aggregate such as MAX, or write IN or a join")
}
