//! Takes the references to the outer query out of a subquery of WHERE. Each equality between the
//! two becomes a column of the subquery, on which it is joined.

use sqlparser::tokenizer::Token;

use super::clauses::{Clauses, Grouping};
use super::condition::{conjunction, conjuncts, cut, is_operand};
use super::grouping::has_aggregate;
use super::query::{Definition, Lowering};
use super::term::{Term, paths, split_at};
use super::{Refusal, sets};
use crate::query::logical::Relation;

/// The conjuncts of a subquery's WHERE, by the tables that they read.
#[derive(Default)]
pub(super) struct Correlation<'t> {
    own: Vec<&'t [Term]>,
    /// The inner side and the outer side of each equality.
    pub(super) keys: Vec<(&'t [Term], &'t [Term])>,
    /// The conjuncts that read only the outer tables.
    pub(super) outer: Vec<&'t [Term]>,
}

impl<'t> Correlation<'t> {
    /// `outer` has the names of the outer tables. Also returns the clauses of a single SELECT.
    pub(super) fn read(
        query: &'t [Term],
        outer: &[&str],
    ) -> Result<(Correlation<'t>, Option<Clauses<'t>>), Refusal> {
        let mut found = Correlation::default();
        let is_single = query.first().is_some_and(|term| term.is("SELECT"))
            && split_at(query, |term| term.is_any(&sets::OPERATORS)).len() == 1;
        if !is_single {
            let is_own = |name: &str| {
                paths(query).any(|path| matches!(path, [only] if only.name() == Some(name)))
            };
            let outer = Vec::from_iter(outer.iter().copied().filter(|name| !is_own(name)));
            return references(query, &outer)
                .next()
                .map_or(Ok((found, None)), |term| Err(unsupported(term)));
        }
        let clauses = Clauses::read(query)?;
        let is_own = |name: &str| clauses.from.tables().any(|table| table.alias == name);
        let outer = Vec::from_iter(outer.iter().copied().filter(|name| !is_own(name)));
        let predicate = clauses.predicate.unwrap_or_default();
        let mut all = references(query, &outer);
        if let Some(term) = all.find(|term| {
            !predicate
                .as_ptr_range()
                .contains(&std::ptr::from_ref(*term))
        }) {
            return Err(unsupported(term));
        }
        let is_inner =
            |terms: &[Term]| is_operand(terms) && references(terms, &outer).next().is_none();
        let is_outer = |terms: &[Term]| is_operand(terms) && reads_only(terms, &outer);
        for part in conjuncts(predicate) {
            let Some(reference) = references(part, &outer).next() else {
                found.own.push(part);
                continue;
            };
            match cut(part, &["="]) {
                _ if reads_only(part, &outer) => found.outer.push(part),
                Some((one, _, other)) if is_inner(one) && is_outer(other) => {
                    found.keys.push((one, other))
                }
                Some((one, _, other)) if is_outer(one) && is_inner(other) => {
                    found.keys.push((other, one))
                }
                _ => return Err(unsupported(reference)),
            }
        }
        Ok((found, Some(clauses)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.outer.is_empty()
    }
}

impl Lowering {
    /// Lowers a subquery with these columns, and then the inner sides of its keys. An aggregation
    /// is also grouped by those.
    pub(super) fn decorrelated(
        &mut self,
        clauses: &Clauses<'_>,
        correlation: &Correlation<'_>,
        columns: &[&[Term]],
        known: &[Definition<'_>],
    ) -> Result<Relation, Refusal> {
        let word = clauses.select;
        if let Some([term, ..]) = clauses.subquery_beside_where() {
            return Err(super::subquery::misplaced(term));
        }
        if clauses.limit.or(clauses.offset).is_some()
            || clauses.qualify.is_some()
            || clauses.has_over()
        {
            let refusal = word.refuse("LIMIT, QUALIFY and OVER are not supported in this subquery");
            return Err(refusal.suggest("move them to a view, and select from that"));
        }
        let (comma, keys) = (
            word.sign(Token::Comma),
            Vec::from_iter(correlation.keys.iter().map(|key| key.0)),
        );
        let selected = [columns, &keys].concat().join(&comma);
        let groups = clauses.grouping.iter().map(|grouping| grouping.by);
        let by = Vec::from_iter(groups.filter(|by| !by.is_empty()).chain(keys)).join(&comma);
        let predicate = conjunction(&correlation.own);
        let rewritten = Clauses {
            selected: &selected,
            predicate: Some(&predicate),
            grouping: (clauses.grouping.is_some() || has_aggregate(&selected)).then(|| Grouping {
                word,
                by: &by,
                having: clauses
                    .grouping
                    .as_ref()
                    .and_then(|grouping| grouping.having),
            }),
            is_distinct: false,
            order_by: None,
            ..clauses.clone()
        };
        self.rewritten(&rewritten, known)
    }
}

/// The names of these tables where they qualify a column.
pub(super) fn references<'t>(terms: &'t [Term], tables: &[&str]) -> impl Iterator<Item = &'t Term> {
    paths(terms).filter_map(|path| match path {
        [table, _, ..] if table.name().is_some_and(|name| tables.contains(&name)) => Some(table),
        _ => None,
    })
}

/// True if every column is qualified by one of these tables. Any other is the subquery's own.
fn reads_only(terms: &[Term], tables: &[&str]) -> bool {
    const KEYWORDS: [&str; 19] = [
        "AND",
        "AS",
        "BETWEEN",
        "CASE",
        "DATE",
        "ELSE",
        "END",
        "FALSE",
        "IN",
        "INTERVAL",
        "IS",
        "LIKE",
        "NOT",
        "NULL",
        "OR",
        "THEN",
        "TIMESTAMP",
        "TRUE",
        "WHEN",
    ];
    let paths = Vec::from_iter(paths(terms));
    paths.iter().enumerate().all(|(at, path)| match path {
        [word] if word.name().is_some() => {
            let before = at.checked_sub(1).and_then(|at| paths.get(at));
            let is_type_or_unit =
                matches!(before, Some([it]) if it.is("AS") || it.string().is_some());
            let is_called =
                matches!(paths.get(at + 1), Some([next]) if next.token == Token::LParen);
            !word.is("SELECT") && (is_type_or_unit || is_called || word.is_any(&KEYWORDS))
        }
        [table, _, ..] => table.name().is_some_and(|name| tables.contains(&name)),
        _ => true,
    })
}

fn unsupported(place: &Term) -> Refusal {
    let refusal =
        place.refuse("a subquery can read the outer tables only in equalities of its WHERE");
    refusal.suggest("write it as a join")
}
