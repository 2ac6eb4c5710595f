//! Takes the subqueries out of the expressions of a SELECT.
//!
//! Each subquery is lowered separately, with parameters in place of its outer columns. It is
//! replaced by a placeholder call with those columns as arguments, so the SELECT is lowered like
//! any other: `x IN (SELECT … o.id)` becomes `$select0(x, o.id)`. `apply.rs` then replaces each
//! call by a join.

use std::collections::BTreeMap;

use streamgauge_common::expr::BinaryOperator;
use streamgauge_logical_plan::expression::{OUTER_VALUE, SUBQUERY_CALL};
use streamgauge_logical_plan::logical::{Relation, Scalar};
use streamgauge_logical_plan::syntax::{
    Binding, Expr, Kind, Query, Refusal, Select, Subquery, TableSource, UnnestClause, Word,
};

use super::Lowering;
use super::condition::conjunction;
use super::group_keys::expand_aliases;
use super::legacy::unsupported_correlation;
use super::limit::whole_number;
use super::query::Target;

/// The subqueries of a statement. The placeholder call `$select0` refers to `all[0]`.
#[derive(Clone, Debug, Default)]
pub(super) struct Subqueries {
    pub all: Vec<LoweredSubquery>,
    /// The parameter name for each [`Binding::Outer`] number.
    names: BTreeMap<usize, String>,
    /// Counters of the parameters and joined inputs so far, used to generate unique names.
    parameters: usize,
    pub partners: usize,
}

#[derive(Clone, Debug)]
pub(super) struct LoweredSubquery {
    pub test: Test,
    /// The lowered rows. `None` for a LATERAL subquery, which is lowered as its join's right input.
    pub rows: Option<Relation>,
    /// The parameter names, which correspond to the last arguments of the placeholder call.
    pub parameters: Vec<String>,
    pub written: Subquery,
    /// The subquery's opening parenthesis.
    pub open: Word,
    /// The placeholder calls already joined, for reuse: call text, joined input's name, and value.
    pub joined: Vec<(String, String, Scalar)>,
}

/// The test that an expression applies to the rows of a subquery.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Test {
    Value,
    Exists,
    /// `operand operator ANY (…)`. IN and ALL are rewritten to this form. The operand's values are
    /// the first arguments of the placeholder call.
    Any {
        operator: BinaryOperator,
        /// True where NULL has the same effect as FALSE.
        is_filter: bool,
    },
}

/// A subquery, and the test that its enclosing expression applies to it.
struct Tested<'e> {
    query: &'e Expr,
    test: Test,
    is_negated: bool,
    operand: Vec<Expr>,
}

impl Lowering<'_> {
    /// Like [`Lowering::block`], for a SELECT that may have subqueries and outer columns.
    pub fn select(
        &mut self,
        select: &mut Select,
        mut target: Target<'_>,
    ) -> Result<Relation, Refusal> {
        if let Some(expr) = select.subquery_beside_where() {
            self.refuse_if_legacy(&expr.word().place(), "a subquery outside of FROM and WHERE")?;
        }
        for (expr, _) in select.expressions_mut() {
            *expr = expr.replaced(|node| {
                let sides = node
                    .sides(&["-"])
                    .filter(|_| self.durations.contains(&node.span()))?;
                Some(node.word().call("time_difference", &sides.map(Expr::clone)))
            });
        }
        self.put_parameters(select)?;
        let has_lateral = select.from.tables().any(|table| table.is_lateral);
        if self.is_legacy() || !(select.has_subquery() || has_lateral) {
            expand_aliases(select)?;
            return self.block(select, target);
        }
        // A subquery in the results needs a join above the aggregation, which then cannot be the
        // root.
        target.takes_results &= !select.results().any(Expr::has_subquery);
        let mut numbers = Vec::new();
        for (expr, is_filter) in select.expressions_mut() {
            *expr = self.with_calls(expr, is_filter, &mut numbers)?;
        }
        for join in select.from.joins.iter_mut().rev() {
            if let Some(subquery) = join.table.subquery().filter(|_| join.table.is_lateral) {
                let number = self.add_subquery(subquery, None, &join.word)?;
                let call = self.call_of(number, Vec::new(), subquery, &join.word)?;
                join.on = conjunction(&Vec::from_iter([call].into_iter().chain(join.on.take())));
            }
        }
        expand_aliases(select)?;
        let relation = self.block(select, target)?;
        self.apply_subqueries(relation)
    }

    /// Replaces the outer references in a SELECT by the parameters of its enclosing subqueries.
    pub(super) fn put_parameters(&self, select: &mut Select) -> Result<(), Refusal> {
        for item in select
            .items_mut()
            .filter(|it| it.expr.is_column() && it.expr.is_correlated())
        {
            if item.alias.is_none() && self.meaning.corrects(&item.expr) {
                item.replace(self.with_parameters(&item.expr)?);
            }
        }
        for (expr, _) in select.expressions_mut() {
            *expr = self.with_parameters(expr)?;
        }
        for table in select.from.tables_mut() {
            if let TableSource::Unnest(UnnestClause { list, .. }) | TableSource::Series(list) =
                &mut table.source
            {
                *list = self.with_parameters(list)?;
            }
        }
        Ok(())
    }

    pub(super) fn with_parameters(&self, expr: &Expr) -> Result<Expr, Refusal> {
        expr.rewritten(&mut |node, _| {
            let Binding::Outer(number) = node.binding() else {
                return Ok(None);
            };
            let name = self
                .subqueries
                .names
                .get(number)
                .ok_or_else(|| unsupported_correlation(node))?;
            let mut parameter = node.word().column(name);
            parameter.bind(node.binding().clone());
            Ok(Some(parameter))
        })
    }

    /// Replaces each subquery in `expr` by a placeholder call. `is_filter` is true if `expr`
    /// filters rows, so that NULL acts as FALSE. `numbers` collects the SELECT's subquery numbers.
    fn with_calls(
        &mut self,
        expr: &Expr,
        is_filter: bool,
        numbers: &mut Vec<usize>,
    ) -> Result<Expr, Refusal> {
        let found = tested(expr, is_filter)?;
        let Some((tested, subquery)) = found
            .as_ref()
            .and_then(|it| Some((it, it.query.subquery()?)))
        else {
            let is_filter = is_filter
                && (matches!(expr.kind(), Kind::Nested) || matches!(expr.operator(), "AND" | "OR"));
            let mut new = expr.clone();
            for operand in new.operands_mut() {
                *operand = self.with_calls(operand, is_filter, numbers)?;
            }
            return Ok(new);
        };
        let operand = tested
            .operand
            .iter()
            .map(|it| self.with_calls(it, false, numbers));
        let (operand, open) = (operand.collect::<Result<_, _>>()?, tested.query.word());
        // Reuse the number of an identical subquery, so that GROUP BY keys match SELECT items.
        let same = numbers.iter().copied().find(|number| {
            let known = &self.subqueries.all[*number];
            known.test == tested.test && known.written.spelling == subquery.spelling
        });
        let number = same.map_or_else(
            || self.add_subquery(subquery, Some(&tested.test), &open),
            Ok,
        )?;
        numbers.push(number);
        let call = self.call_of(number, operand, subquery, &open)?;
        Ok(if tested.is_negated {
            open.nested(open.node(Kind::Not, "NOT ?", &[call]))
        } else {
            call
        })
    }

    /// Registers a subquery, names its parameters and returns its number. `test` is `None` for a
    /// LATERAL subquery, which is lowered later, with the FROM clause.
    fn add_subquery(
        &mut self,
        subquery: &Subquery,
        test: Option<&Test>,
        open: &Word,
    ) -> Result<usize, Refusal> {
        let parameters = Vec::from_iter(subquery.outer.iter().map(|_| self.parameter_name()));
        self.subqueries
            .names
            .extend(subquery.outer.iter().map(|it| it.0).zip(parameters.clone()));
        let mut rows = None;
        if let Some(test) = test {
            let query = without_order(&subquery.query, *test == Test::Exists);
            rows.insert(self.query(&query, Target::default())?)
                .settle()?;
        }
        let test = test.cloned().unwrap_or(Test::Value);
        self.subqueries.all.push(LoweredSubquery {
            test,
            rows,
            parameters,
            written: subquery.clone(),
            open: open.clone(),
            joined: Vec::new(),
        });
        Ok(self.subqueries.all.len() - 1)
    }

    fn call_of(
        &self,
        number: usize,
        mut arguments: Vec<Expr>,
        subquery: &Subquery,
        open: &Word,
    ) -> Result<Expr, Refusal> {
        for (_, value) in &subquery.outer {
            arguments.push(self.with_parameters(value)?);
        }
        Ok(open.call(&format!("{SUBQUERY_CALL}{number}"), &arguments))
    }

    pub(super) fn parameter_name(&mut self) -> String {
        self.subqueries.parameters += 1;
        self.internal
            .free(&format!("{OUTER_VALUE}{}", self.subqueries.parameters))
    }
}

/// Recognises a scalar subquery or an EXISTS, IN, ANY or ALL test. `None` for any other node.
fn tested(node: &Expr, is_filter: bool) -> Result<Option<Tested<'_>>, Refusal> {
    let alone = |query, test| {
        Ok(Some(Tested {
            query,
            test,
            is_negated: false,
            operand: Vec::new(),
        }))
    };
    let is_quantified = |it: &Expr, words: &[&str]| {
        matches!(it.kind(), Kind::Quantified) && it.word().is_any(words)
    };
    let (value, query, operator, is_negated) = match (node.operator(), &node.operands()[..]) {
        _ if node.subquery().is_some() => return alone(node, Test::Value),
        _ if is_quantified(node, &["EXISTS"]) => return alone(node.operand(), Test::Exists),
        _ if is_quantified(node, &["ARRAY"]) => {
            let refusal = node.refuse("ARRAY(SELECT …) is not supported");
            return Err(refusal.suggest("write (SELECT ARRAY_AGG(…) FROM …)"));
        }
        (word @ ("IN" | "NOT IN"), &[value, query]) if query.subquery().is_some() => {
            (value, query, BinaryOperator::Eq, word != "IN")
        }
        // `x > ALL (…)` is `NOT x <= ANY (…)`.
        (sign, &[value, right]) if is_quantified(right, &["ANY", "SOME", "ALL"]) => {
            match (operators(sign), right.word().is("ALL")) {
                (Some((operator, _)), is_all @ false) | (Some((_, operator)), is_all @ true) => {
                    (value, right.operand(), operator, is_all)
                }
                (None, _) => return Ok(None),
            }
        }
        _ => return Ok(None),
    };
    let operand = values_in(value);
    if operand.len() != 1 && operator != BinaryOperator::Eq {
        let refusal = node.refuse("several values are compared with a subquery only by IN");
        return Err(refusal.suggest("write EXISTS, with the comparisons in its WHERE"));
    }
    let test = Test::Any {
        operator,
        is_filter: is_filter && node.operator() == "IN",
    };
    Ok(Some(Tested {
        query,
        test,
        is_negated,
        operand,
    }))
}

/// Splits a row `(a, b)` into its values. Any other operand is a single value.
pub(super) fn values_in(operand: &Expr) -> Vec<Expr> {
    let operand = operand.unnested();
    let row = operand
        .arguments()
        .filter(|it| matches!(operand.kind(), Kind::Row) && !it.is_empty());
    row.unwrap_or_else(|| vec![operand.clone()])
}

/// Parses a comparison sign into its operator and the negation of that operator.
pub fn operators(sign: &str) -> Option<(BinaryOperator, BinaryOperator)> {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    Some(match sign {
        "=" => (Eq, NotEq),
        "<>" | "!=" => (NotEq, Eq),
        "<" => (Lt, GtEq),
        "<=" => (LtEq, Gt),
        ">" => (Gt, LtEq),
        ">=" => (GtEq, Lt),
        _ => return None,
    })
}

/// Copies a subquery without an ORDER BY or LIMIT that cannot affect the enclosing expression.
fn without_order(query: &Query, is_of_exists: bool) -> Query {
    let mut query = query.clone();
    if let Some(tail) = query.tail_mut().filter(|it| it.offset.is_none()) {
        let is_limit = tail.has_word_limit;
        tail.limit.take_if(|it| {
            is_of_exists && is_limit && matches!(whole_number(Some(it), ""), Ok(Some(1..)))
        });
        if tail.limit.is_none() {
            tail.order_by.clear();
        }
    }
    query
}
