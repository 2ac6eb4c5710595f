//! Infers which subtractions are time differences, from their comparison with an INTERVAL or their
//! use in `EXTRACT(EPOCH FROM …)`, even through aggregates, aliases and subqueries.
//!
//! A time difference is in milliseconds, whatever the unit of its operands.

use std::ops::Range;

use streamgauge_logical_plan::syntax::{Binding, Expr, Kind};

use super::Binder;
use super::aliases::Aliases;

/// The functions whose value is a duration if their first argument is one.
const KEEPING: [&str; 19] = [
    "abs",
    "approx_percentile",
    "approx_quantile",
    "avg",
    "coalesce",
    "first_value",
    "lag",
    "last_value",
    "lead",
    "max",
    "max_by",
    "mean",
    "median",
    "min",
    "min_by",
    "percentile",
    "quantile_cont",
    "quantile_disc",
    "sum",
];

impl Binder<'_> {
    /// The span of the subtraction that a bound expression's value comes from, if any.
    pub(super) fn difference_in(&self, expr: &Expr, aliases: &Aliases) -> Option<Range<usize>> {
        let expr = expr.unnested();
        match (expr.binding(), expr.kind()) {
            (Binding::Alias(position) | Binding::Result(position), _) => {
                aliases.differences.get(position).cloned()
            }
            (Binding::Input { column, .. }, _) => {
                let input = self
                    .scopes
                    .last()?
                    .inputs
                    .iter()
                    .find(|it| Some(&it.alias) == column.table.as_ref())?;
                input
                    .differences
                    .get(expr.names().pop().filter(|_| column.path.len() == 1)?)
                    .cloned()
            }
            (_, Kind::Call | Kind::Over { .. }) if expr.word().is_any(&KEEPING) => {
                self.difference_in(expr.operands().first()?, aliases)
            }
            _ => {
                let [_, earlier] = expr.sides(&["-"])?.map(Expr::unnested);
                let is_amount = earlier.number().is_some()
                    || earlier.word().is("INTERVAL")
                    || earlier.operator() == "*";
                (!is_amount).then(|| expr.span())
            }
        }
    }

    /// Rewrites a bound comparison or extraction to treat a time difference as milliseconds. A
    /// subtraction directly in a comparison or in EXTRACT is left to the compiler.
    pub(super) fn with_durations(&mut self, expr: &Expr, aliases: &Aliases) -> Option<Expr> {
        let is_extraction = expr.calls(&["EXTRACT", "EPOCH"]) && expr.has_keyword(&["EPOCH"])
            || expr.calls(&["DATE_PART"])
                && expr
                    .operand()
                    .string()
                    .is_some_and(|it| it.eq_ignore_ascii_case("epoch"));
        let is_range = expr.operator().ends_with("BETWEEN");
        let is_interval = |it: &Expr| it.unnested().interval_ms().is_ok();
        let is_compared =
            is_range || matches!(expr.operator(), "<" | "<=" | "=" | "<>" | "!=" | ">=" | ">");
        let operands = (is_extraction || is_compared).then(|| expr.operands())?;
        let (value, span) = operands
            .iter()
            .find_map(|it| Some((*it, self.difference_in(it, aliases)?)))?;
        let is_direct = value.unnested().operator() == "-" && !is_range && !expr.calls(&["EPOCH"]);
        (!is_direct
            && (is_extraction || operands.into_iter().any(is_interval))
            && self.meaning.corrects(expr))
        .then_some(())?;
        self.durations.push(span);
        let (word, mut compared) = (expr.word(), expr.clone());
        if is_extraction {
            return Some(
                word.nested(word.infix("/", &[word.nested(value.clone()), word.number("1000.0")])),
            );
        }
        for operand in compared.operands_mut() {
            if let Ok(length_ms) = operand.unnested().interval_ms() {
                *operand = operand.word().number(length_ms);
            }
        }
        Some(compared)
    }
}
