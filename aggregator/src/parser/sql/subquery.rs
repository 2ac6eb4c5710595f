//! Takes the subqueries out of the expressions of a SELECT.
//!
//! Each is lowered by itself, with parameters in place of its outer columns. A call of those
//! columns takes its place, so the SELECT is lowered like any other: `x IN (SELECT … o.id)` becomes
//! `$select0(x, o.id)`. `apply.rs` then replaces each call by a join.

use std::ptr;

use sqlparser::ast::BinaryOperator;
use sqlparser::tokenizer::Token;

use super::clauses::Clauses;
use super::condition::{conjunction, conjuncts, cut, disjuncts, is_operand, without_parentheses};
use super::from::Table;
use super::query::{Definition, Lowering, Target};
use super::term::{Term, are_equal, closing, paths, split};
use super::{Refusal, names, sets};
use crate::query::expression::{OUTER_VALUE, SUBQUERY_CALL};
use crate::query::logical::{Relation, Scalar};

/// The subqueries of a statement. A call has the position of its subquery.
#[derive(Clone, Debug, Default)]
pub(super) struct Subqueries {
    pub(super) all: Vec<Subquery>,
    /// The parameters and the joined inputs so far. Each has its number in its name.
    parameters: usize,
    pub(super) partners: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Subquery {
    pub(super) test: Test,
    /// `None` for a LATERAL subquery, which is the right input of its join.
    pub(super) rows: Option<Relation>,
    /// The names of the call's last arguments.
    pub(super) parameters: Vec<String>,
    /// The query as it is written, and the parenthesis before it.
    pub(super) query: Vec<Term>,
    pub(super) open: Term,
    /// The calls that have been joined: the text of each, the joined input, and the value.
    pub(super) joined: Vec<(String, String, Scalar)>,
}

/// The test that an expression applies to the rows of a subquery.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Test {
    Value,
    Exists,
    /// `operand operator ANY (…)`. IN and ALL are written with it. The values of the operand are
    /// the first arguments of the call.
    Any {
        operator: BinaryOperator,
        /// True where NULL has the same effect as FALSE.
        is_filter: bool,
    },
}

/// The SELECT whose subqueries are being taken out.
struct Outer<'o> {
    tables: Vec<&'o Table<'o>>,
    known: &'o [Definition<'o>],
    /// The numbers of its subqueries so far.
    numbers: Vec<usize>,
}

impl Lowering {
    /// Like [`Lowering::block`], for a SELECT that may have subqueries.
    pub(super) fn select(
        &mut self,
        clauses: &Clauses<'_>,
        known: &[Definition<'_>],
        target: Target<'_>,
    ) -> Result<Relation, Refusal> {
        if let Some([term, ..]) = clauses.subquery_beside_where() {
            self.require_level_32(&term.place(), "a subquery outside of FROM and WHERE")?;
        }
        let has_lateral = clauses.from.tables().any(|table| table.is_lateral);
        if self.has_legacy_planner || !(clauses.has_subquery() || has_lateral) {
            return self.block(clauses, known, target);
        }
        let mut outer = Outer {
            tables: clauses.from.tables().collect(),
            known,
            numbers: Vec::new(),
        };
        let mut written = Vec::new();
        for (terms, is_filter) in clauses.clone().expressions_mut() {
            written.push(self.with_calls(terms, is_filter, &mut outer)?);
        }
        let mut laterals = Vec::new();
        for (at, join) in clauses.from.joins.iter().enumerate().rev() {
            outer.tables.truncate(at + 1);
            if let Some(query) = join.table.subquery.filter(|_| join.table.is_lateral) {
                // The conditions of the joins are the first expressions.
                laterals.push((
                    at,
                    self.lateral_call(query, join.word, &mut written[at], &outer),
                ));
            }
        }
        let mut rewritten = clauses.clone();
        for ((terms, _), new) in rewritten.expressions_mut().into_iter().zip(&written) {
            *terms = new;
        }
        for (at, query) in &laterals {
            rewritten.from.joins[*at].table.subquery = Some(query);
        }
        // The aggregation at the root of a job cannot have a join above it.
        let grouping = clauses.grouping.as_ref();
        let after_groups = [Some(clauses.selected), grouping.and_then(|it| it.having)];
        let target = Target {
            takes_results: target.takes_results
                && !after_groups.into_iter().flatten().any(has_select),
            ..target
        };
        let relation = self.block(&rewritten, known, target)?;
        self.apply_subqueries(relation)
    }

    /// Returns the query with parameters, and adds its call to the condition of its join.
    fn lateral_call(
        &mut self,
        query: &[Term],
        word: &Term,
        on: &mut Vec<Term>,
        outer: &Outer<'_>,
    ) -> Vec<Term> {
        let (arguments, found) = names::outer_values(query, &outer.tables, outer.known);
        let (parameters, written) = self.with_parameters(query, arguments.len(), &found);
        let name = format!("{SUBQUERY_CALL}{}", self.subqueries.all.len());
        *on = conjunction(&[&word.call(&name, &arguments), on]);
        self.subqueries.all.push(Subquery {
            test: Test::Value,
            rows: None,
            parameters,
            query: query.to_vec(),
            open: word.clone(),
            joined: Vec::new(),
        });
        written
    }

    /// `is_filter` says that the terms are a condition that keeps rows.
    fn with_calls(
        &mut self,
        terms: &[Term],
        is_filter: bool,
        outer: &mut Outer<'_>,
    ) -> Result<Vec<Term>, Refusal> {
        let filters = if is_filter {
            filters(terms)
        } else {
            Vec::new()
        };
        let (mut written, mut rest) = (Vec::<Term>::new(), terms);
        while let [open, after @ ..] = rest {
            let Some((query, after)) = leading_query(written.last(), rest) else {
                written.push(open.clone());
                rest = after;
                continue;
            };
            let is_filter = filters.iter().any(|it| ptr::eq(*it, open));
            let (test, is_negated, mut arguments) = take_test(&mut written, is_filter)?;
            let (values, found) = names::outer_values(query, &outer.tables, outer.known);
            // GROUP BY finds its expressions in SELECT by their spelling.
            let same = outer.numbers.iter().copied().find(|number| {
                let known = &self.subqueries.all[*number];
                known.test == test && are_equal(&known.query, query)
            });
            let number = match same {
                Some(number) => number,
                None => {
                    let (parameters, terms) = self.with_parameters(query, values.len(), &found);
                    let terms = without_order(&terms, test == Test::Exists);
                    let mut rows = self.query(terms, outer.known, Target::default())?;
                    rows.settle()?;
                    self.subqueries.all.push(Subquery {
                        test,
                        rows: Some(rows),
                        parameters,
                        query: query.to_vec(),
                        open: open.clone(),
                        joined: Vec::new(),
                    });
                    outer.numbers.push(self.subqueries.all.len() - 1);
                    self.subqueries.all.len() - 1
                }
            };
            arguments.extend(values);
            written.extend(is_negated.then(|| open.sign(Token::LParen)));
            written.extend(is_negated.then(|| open.replaced("NOT")));
            written.extend(open.call(&format!("{SUBQUERY_CALL}{number}"), &arguments));
            written.extend(is_negated.then(|| open.sign(Token::RParen)));
            rest = after;
        }
        Ok(written)
    }

    /// Names so many parameters, and puts them in the place of the outer values in a query.
    fn with_parameters(
        &mut self,
        query: &[Term],
        count: usize,
        found: &[names::OuterValue],
    ) -> (Vec<String>, Vec<Term>) {
        let parameters = Vec::from_iter((0..count).map(|_| self.parameter_name()));
        let (mut written, mut at) = (Vec::new(), 0);
        for value in found {
            written.extend_from_slice(&query[at..value.terms.start]);
            written.push(query[value.terms.start].named(&parameters[value.number]));
            at = value.terms.end;
        }
        written.extend_from_slice(&query[at..]);
        (parameters, written)
    }

    pub(super) fn parameter_name(&mut self) -> String {
        self.subqueries.parameters += 1;
        format!("{OUTER_VALUE}{}", self.subqueries.parameters)
    }
}

/// Takes the words before a subquery that say what is asked of it. Also returns whether the answer
/// is negated, and the values of the operand.
fn take_test(
    written: &mut Vec<Term>,
    is_filter: bool,
) -> Result<(Test, bool, Vec<Vec<Term>>), Refusal> {
    let (words, operator, is_negated) = match written.as_slice() {
        [.., word] if word.is("EXISTS") => {
            written.pop();
            return Ok((Test::Exists, false, Vec::new()));
        }
        [.., word] if word.is("ARRAY") => {
            let refusal = word.refuse("ARRAY(SELECT …) is not supported");
            return Err(refusal.suggest("write (SELECT ARRAY_AGG(…) FROM …)"));
        }
        [.., not, word] if not.is("NOT") && word.is("IN") => (2, BinaryOperator::Eq, true),
        [.., word] if word.is("IN") => (1, BinaryOperator::Eq, false),
        [.., sign, word] if word.is_any(&["ANY", "SOME", "ALL"]) => {
            // `x > ALL (…)` is `NOT x <= ANY (…)`.
            match (operators(sign), word.is("ALL")) {
                (Some((operator, _)), false) => (2, operator, false),
                (Some((_, opposite)), true) => (2, opposite, true),
                (None, _) => return Ok((Test::Value, false, Vec::new())),
            }
        }
        _ => return Ok((Test::Value, false, Vec::new())),
    };
    let end = written.len() - words;
    let (start, word) = (operand_start(&written[..end]), &written[end]);
    if matches!(&written[..start], [.., name, _] if name.is("POSITION")) && words == 1 {
        return Ok((Test::Value, false, Vec::new()));
    }
    let values = split(without_parentheses(&written[start..end]));
    if values.iter().any(|value| value.is_empty()) {
        return Err(word.refuse(format!("expected a value before {}", word.text())));
    }
    if values.len() > 1 && operator != BinaryOperator::Eq {
        let refusal = word.refuse("several values are compared with a subquery only by IN");
        return Err(refusal.suggest("write EXISTS, with the comparisons in its WHERE"));
    }
    let values = Vec::from_iter(values.into_iter().map(<[Term]>::to_vec));
    written.truncate(start);
    let test = Test::Any {
        operator,
        is_filter,
    };
    Ok((test, is_negated, values))
}

/// The comparison of a sign, and its opposite.
fn operators(sign: &Term) -> Option<(BinaryOperator, BinaryOperator)> {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    Some(match sign.token {
        Token::Eq => (Eq, NotEq),
        Token::Neq => (NotEq, Eq),
        Token::Lt => (Lt, GtEq),
        Token::LtEq => (LtEq, Gt),
        Token::Gt => (Gt, LtEq),
        Token::GtEq => (GtEq, Lt),
        _ => return None,
    })
}

/// Where the left side of a comparison begins that ends with these terms.
fn operand_start(terms: &[Term]) -> usize {
    const LOOSER: [&str; 12] = [
        "AND", "OR", "NOT", "CASE", "WHEN", "THEN", "ELSE", "DISTINCT", "ALL", "BY", "WHERE",
        "FROM",
    ];
    let mut depth = 0_usize;
    for (at, term) in terms.iter().enumerate().rev() {
        let before = terms[..at].last();
        if before.is_some_and(|it| it.token == Token::Period || it.is("IS")) {
            continue;
        }
        if term.closes() || term.is("END") {
            depth += 1;
        } else if depth > 0 {
            depth -= usize::from(term.opens() || term.is("CASE"));
        } else if term.opens() || term.token == Token::Comma || term.is_any(&LOOSER) {
            return at + 1;
        }
    }
    0
}

/// The parentheses after each IN that has only AND and OR above it.
fn filters(condition: &[Term]) -> Vec<&Term> {
    let mut found = Vec::new();
    for part in conjuncts(condition) {
        let branches = disjuncts(part);
        if branches.len() > 1 {
            found.extend(branches.into_iter().flat_map(filters));
        } else if let Some((left, _, list)) = cut(without_parentheses(part), &["IN"])
            && is_operand(left)
            && closing(list, 0).is_some_and(|close| close + 1 == list.len())
        {
            found.extend(list.first());
        }
    }
    found
}

/// A query without the clauses that cannot change what an expression asks of it.
fn without_order(mut query: &[Term], is_of_exists: bool) -> &[Term] {
    if let Some((body, _, [number])) = cut(query, &["LIMIT"]).filter(|_| is_of_exists)
        && number.text().parse::<usize>().is_ok_and(|rows| rows > 0)
    {
        query = body;
    }
    let chooses_rows = cut(query, &["LIMIT", "OFFSET", "FETCH"]).is_some();
    match cut(query, &["ORDER"]) {
        Some((body, ..)) if !chooses_rows => body,
        _ => query,
    }
}

/// True if the terms have a subquery, or the call in its place.
pub(super) fn has_select(terms: &[Term]) -> bool {
    let is_call = |word: &Term| !word.is_quoted() && word.text().starts_with(SUBQUERY_CALL);
    paths(terms).any(|path| matches!(path, [word] if word.is("SELECT") || is_call(word)))
        || (0..terms.len()).any(|at| terms[at].opens() && is_values(&terms[at + 1..]))
}

/// True if the terms read a column of an outer query.
pub(super) fn has_parameter(terms: &[Term]) -> bool {
    let mut names = terms.iter().filter_map(Term::name);
    names.any(|name| name.starts_with(OUTER_VALUE))
}

pub(super) fn misplaced(place: &Term) -> Refusal {
    let refusal = place.refuse("a subquery cannot stand here");
    refusal.suggest("write it in parentheses in an expression, or join it in FROM")
}

/// If the terms begin with a query in parentheses: that query, and the terms after it.
pub(super) fn leading_query<'t>(
    before: Option<&Term>,
    terms: &'t [Term],
) -> Option<(&'t [Term], &'t [Term])> {
    terms.first().filter(|open| open.token == Token::LParen)?;
    let close = closing(terms, 0)?;
    let (query, after) = (terms.get(1..close)?, terms.get(close + 1..)?);
    // Elsewhere, parentheses around those of a query may belong to a call.
    let is_tested = before.is_some_and(|it| it.is_any(&["IN", "EXISTS", "ANY", "SOME", "ALL"]));
    let inner = match is_tested {
        true => without_parentheses(query),
        false => query,
    };
    let is_query = inner.first()?.is_any(&["SELECT", "WITH"])
        || is_values(inner)
        || inner.first()?.opens() && cut(inner, &sets::OPERATORS).is_some();
    is_query.then_some((inner, after))
}

fn is_values(terms: &[Term]) -> bool {
    matches!(terms, [word, open, ..] if word.is("VALUES") && open.token == Token::LParen)
}
