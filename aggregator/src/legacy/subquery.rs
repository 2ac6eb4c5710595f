//! The legacy planner's subqueries of WHERE: regular joins, in which a row has at most one partner.
//!
//! | Condition          | Join  | Right side                    | Then keeps         |
//! |--------------------|-------|-------------------------------|--------------------|
//! | IN, EXISTS         | inner | the distinct values and keys  |                    |
//! | NOT IN, NOT EXISTS | left  | the same                      | the unmatched rows |
//! | a scalar subquery  | left  | its aggregates, for each key  | where it is true   |
//!
//! The keys are those of `correlation.rs`. The joined columns begin with `$`, so `*` omits them.

use sqlparser::ast::BinaryOperator;
use sqlparser::tokenizer::Token;

use super::Refusal;
use super::condition::{conjunction, conjuncts, cut, is_operand, without_parentheses};
use super::correlation::Correlation;
use super::grouping::has_aggregate;
use super::outer_names;
use super::query::{Definition, Lowering, Target, distinct, rename};
use super::select::{self, aggregate_end};
use super::sources::Spelling;
use super::subquery::has_select;
use super::term::{Term, closing, scalar_of, split};
use crate::query::declaration::JoinKind;
use crate::query::logical::{Join, JoinBound, NamedScalar, Operator, Project, Relation, Scalar};

/// The aggregates that are 0 for no rows. The others are NULL.
const COUNTS: [&str; 3] = ["COUNT", "COUNT_IF", "APPROX_COUNT_DISTINCT"];

/// `[NOT] EXISTS (query)`, or `values [NOT] IN (query)`.
struct Membership<'t> {
    word: &'t Term,
    /// Empty for EXISTS.
    values: Vec<&'t [Term]>,
    query: &'t [Term],
    is_negated: bool,
}

/// The outer query, to which subqueries are joined.
struct Outer<'o> {
    relation: Relation,
    spelling: &'o Spelling<'o>,
    tables: &'o [&'o str],
    known: &'o [Definition<'o>],
}

/// Divides WHERE into a condition without subqueries, and the conjuncts that have one.
pub(super) fn separate(predicate: &[Term]) -> (Vec<Term>, Vec<&[Term]>) {
    if !has_select(predicate) {
        return (predicate.to_vec(), Vec::new());
    }
    let (nested, plain): (Vec<_>, Vec<_>) = conjuncts(predicate)
        .into_iter()
        .partition(|part| has_select(part));
    (conjunction(&plain), nested)
}

impl Lowering {
    /// Applies a conjunct of WHERE that has subqueries.
    pub(super) fn nested_condition(
        &mut self,
        relation: Relation,
        condition: &[Term],
        spelling: &Spelling<'_>,
        known: &[Definition<'_>],
    ) -> Result<Relation, Refusal> {
        let scope = relation.scope();
        let tables = Vec::from_iter(scope.iter().map(|input| input.name.as_str()));
        let outer = Outer {
            relation,
            spelling,
            tables: &tables,
            known,
        };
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
        let word = test.word;
        let (correlation, members) = self.member_rows(&outer, test)?;
        let (right, columns) = outer.hidden(distinct(members, word)?, word)?;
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
        // NOT IN is not true either if the subquery has a NULL, or has any row for a NULL.
        let (_, members) = self.member_rows(&outer, test)?;
        let mut project = members.star(None, &word.place()).unwrap_or_default();
        if let Some(member) = project.columns.first_mut() {
            member.expression = member.expression.is_null();
        }
        let nulls = members.then(Operator::Project(project), &word.place());
        let (right, columns) = outer.hidden(distinct(nulls, word)?, word)?;
        let (is_null, keys) = columns.split_at(columns.len().min(1));
        let mut on = outer.correlated(&correlation, keys);
        on.push(scalar_of(is_null).binary(BinaryOperator::Or, &value.is_null()));
        Ok(outer.without_partner(right, &on, is_null, word).relation)
    }

    /// The rows of the subquery: its values, or a constant for EXISTS, and then its keys.
    fn member_rows<'t>(
        &mut self,
        outer: &Outer<'_>,
        test: &Membership<'t>,
    ) -> Result<(Correlation<'t>, Relation), Refusal> {
        let (word, place) = (test.word, test.word.place());
        let (correlation, clauses) = Correlation::read(test.query, outer.tables)?;
        // Grouped by the keys, such an aggregation would lack its row for a key without input.
        if let Some(clauses) = clauses.as_ref().filter(|_| !correlation.is_empty())
            && (clauses.grouping.as_ref())
                .map_or(has_aggregate(clauses.selected), |it| it.by.is_empty())
        {
            let refusal = word.refuse("this subquery of IN or EXISTS needs GROUP BY to aggregate");
            return Err(refusal.suggest("compare its value, as in (SELECT COUNT(*) …) > 1"));
        }
        let constant = [word.replaced("TRUE")];
        let mut relation = match clauses.filter(|_| !correlation.is_empty()) {
            Some(clauses) => {
                let columns = if test.values.is_empty() {
                    &constant
                } else {
                    clauses.selected
                };
                self.decorrelated(&clauses, &correlation, &[columns], outer.known)?
            }
            None if test.values.is_empty() => {
                let columns = vec![NamedScalar::new("", Scalar::truth(&place))];
                let project = Operator::Project(Project {
                    columns,
                    rest: Vec::new(),
                    omitted: Vec::new(),
                });
                self.query(test.query, outer.known, Target::default())?
                    .then(project, &place)
            }
            None => self.query(test.query, outer.known, Target::default())?,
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

    /// Joins the aggregates of each scalar subquery, and computes its value from them. So the value
    /// is also right where the subquery has no rows.
    fn scalars(&mut self, mut outer: Outer<'_>, condition: &[Term]) -> Result<Relation, Refusal> {
        let (mut written, mut rest) = (Vec::<Term>::new(), condition);
        while let [term, after @ ..] = rest {
            let Some((query, after)) = leading_query(rest) else {
                if term.is("SELECT") && written.last().is_none_or(|it| it.token != Token::Period) {
                    return Err(no_aggregate(term));
                }
                written.push(term.clone());
                rest = after;
                continue;
            };
            if let Some(word) = written
                .last()
                .filter(|it| it.is_any(&["IN", "EXISTS", "ANY", "SOME", "ALL"]))
            {
                let name = word.text().to_ascii_uppercase();
                let refusal = word.refuse(format!("{name} with a subquery is not supported here"));
                return Err(refusal.suggest(
                    "IN and EXISTS must be conditions that AND connects to the rest of WHERE",
                ));
            }
            let (correlation, clauses) = Correlation::read(query, outer.tables)?;
            let clauses = clauses.filter(|it| {
                it.grouping.is_none() && has_aggregate(it.selected) && split(it.selected).len() == 1
            });
            let clauses = clauses.ok_or_else(|| no_aggregate(term))?;
            let value = select::item(clauses.selected, 0, term)?.terms;
            let pieces = pieces(value);
            let calls = Vec::from_iter(pieces.iter().copied().filter(|piece| piece.len() > 1));
            let mut aggregates = self.decorrelated(&clauses, &correlation, &calls, outer.known)?;
            outer_names::note(&mut aggregates, query, &outer.relation);
            let (right, columns) = outer.hidden(aggregates, term)?;
            let (results, keys) = columns.split_at(calls.len().min(columns.len()));
            let mut on = outer.correlated(&correlation, keys);
            let is_compared = is_comparison(&written, after);
            written.extend(parenthesised(&over_results(&pieces, results), term));
            if is_null_without_rows(&pieces) && is_compared {
                on.push(outer.scalar(&[&written, after].concat()));
                return Ok(outer.join(right, JoinKind::Inner, &on, term).relation);
            }
            outer = outer.join(right, JoinKind::Left, &on, term);
            rest = after;
        }
        let condition = outer.scalar(&written);
        Ok(outer.relation.filtered(Some(condition)))
    }
}

impl<'t> Membership<'t> {
    fn read(condition: &'t [Term]) -> Option<Membership<'t>> {
        let (mut condition, mut is_negated) = (without_parentheses(condition), false);
        while let [not, rest @ ..] = condition
            && not.is("NOT")
        {
            (condition, is_negated) = (without_parentheses(rest), !is_negated);
        }
        let (mut left, word, right) = cut(condition, &["IN", "EXISTS"])?;
        let (query, []) = leading_query(right)? else {
            return None;
        };
        if let [rest @ .., not] = left
            && not.is("NOT")
        {
            (left, is_negated) = (rest, !is_negated);
        }
        let values = match left {
            [] if word.is("EXISTS") => Vec::new(),
            _ if word.is("IN") && is_operand(left) && !has_select(left) => {
                split(without_parentheses(left))
            }
            _ => return None,
        };
        Some(Membership {
            word,
            values,
            query,
            is_negated,
        })
    }
}

impl Outer<'_> {
    /// Gives the columns of a subquery names that no expression of the outer query has.
    fn hidden(&self, mut right: Relation, word: &Term) -> Result<(Relation, Vec<Term>), Refusal> {
        right.name = format!("$subquery{}", self.relation.scope().len());
        let names = Vec::from_iter((0..width(&right)).map(|at| format!("{}_{at}", right.name)));
        rename(&mut right, &names, "the subquery")?;
        Ok((right, names.iter().map(|name| word.named(name)).collect()))
    }

    /// The conditions that the subquery had on the outer tables. `keys` are its key columns.
    fn correlated(&self, correlation: &Correlation<'_>, keys: &[Term]) -> Vec<Scalar> {
        let keys = keys.iter().zip(&correlation.keys);
        let equalities = keys.map(|(column, (_, value))| self.equality(column, value));
        let others = correlation.outer.iter().map(|part| self.scalar(part));
        equalities.chain(others).collect()
    }

    fn equality(&self, column: &Term, value: &[Term]) -> Scalar {
        let column = scalar_of(std::slice::from_ref(column));
        self.scalar(value).binary(BinaryOperator::Eq, &column)
    }

    /// An expression over the outer tables.
    fn scalar(&self, terms: &[Term]) -> Scalar {
        scalar_of(&self.spelling.normal(terms))
    }

    fn join(mut self, right: Relation, kind: JoinKind, on: &[Scalar], word: &Term) -> Self {
        let on = Scalar::all(on).unwrap_or_else(|| Scalar::truth(&word.place()));
        let join = Join {
            kind,
            on,
            bound: JoinBound::None,
            time_of: None,
        };
        self.relation = self.relation.then(Operator::Join(join), &word.place());
        self.relation.inputs.push(right);
        self
    }

    /// An anti join. The first of `columns` is never NULL in a partner.
    fn without_partner(
        self,
        right: Relation,
        on: &[Scalar],
        columns: &[Term],
        word: &Term,
    ) -> Self {
        let partner = scalar_of(columns.get(..1).unwrap_or_default());
        let mut outer = self.join(right, JoinKind::Left, on, word);
        outer.relation = outer.relation.filtered(Some(partner.is_null()));
        outer
    }
}

/// If the terms begin with a query in parentheses: that query, and the terms after it.
fn leading_query(terms: &[Term]) -> Option<(&[Term], &[Term])> {
    let [open, first, ..] = terms else {
        return None;
    };
    if open.token != Token::LParen || !first.is_any(&["SELECT", "WITH"]) {
        return None;
    }
    let close = closing(terms, 0)?;
    Some((terms.get(1..close)?, terms.get(close + 1..)?))
}

/// True if a value between these terms is one side of a comparison, which NULL cannot satisfy.
fn is_comparison(before: &[Term], after: &[Term]) -> bool {
    let (([other @ .., sign], []) | ([], [sign, other @ ..])) = (before, after) else {
        return false;
    };
    ["=", "<>", "!=", "<", "<=", ">", ">="].contains(&sign.text())
        && is_operand(other)
        && !has_select(other)
}

/// Divides an expression into the calls of aggregates, and single other terms.
fn pieces(mut terms: &[Term]) -> Vec<&[Term]> {
    let mut pieces = Vec::new();
    while let Some((piece, rest)) = terms.split_at_checked(aggregate_end(terms, 0).unwrap_or(1)) {
        pieces.push(piece);
        terms = rest;
    }
    pieces
}

fn is_null_without_rows(pieces: &[&[Term]]) -> bool {
    matches!(pieces, [[name, ..]] if !name.is_any(&COUNTS))
}

/// The expression of these pieces, with a column in place of each aggregate.
fn over_results(pieces: &[&[Term]], results: &[Term]) -> Vec<Term> {
    let mut results = results.iter();
    let terms = pieces.iter().filter_map(|piece| match piece {
        [name, _, ..] if name.is_any(&COUNTS) => {
            let zero = name.sign(Token::Number("0".to_owned(), false));
            let count = results.next()?.clone();
            Some(name.call("COALESCE", &[vec![count], vec![zero]]))
        }
        [_, _, ..] => Some(vec![results.next()?.clone()]),
        other => Some(other.to_vec()),
    });
    terms.flatten().collect()
}

fn parenthesised(terms: &[Term], place: &Term) -> Vec<Term> {
    match terms {
        [_] => terms.iter().map(Term::spaced).collect(),
        _ => [
            &[place.sign(Token::LParen)],
            terms,
            &[place.sign(Token::RParen)],
        ]
        .concat(),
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

fn no_aggregate(place: &Term) -> Refusal {
    let refusal =
        place.refuse("a scalar subquery must select one aggregate value, without GROUP BY");
    refusal.suggest("use an aggregate such as MAX, or write IN or a join")
}
