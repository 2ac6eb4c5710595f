//! The calls that are rather tables: `UNNEST(list)` in SELECT, and `CURRENT_WATERMARK(time)` in
//! SELECT or WHERE. Each becomes a further table in FROM, and the call a column of that table.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::Clauses;
use super::from::{JoinClause, Table, Unnest};
use super::grouping::has_aggregate;
use super::query::{Definition, Lowering, Target};
use super::select::call_end;
use super::term::{Term, are_equal, arguments, closing, split};
use crate::query::declaration::JoinKind;
use crate::query::logical::Relation;

impl Lowering {
    /// Lowers a SELECT that has such a call. `None` for any other.
    pub(super) fn with_row_function(
        &mut self,
        clauses: &Clauses<'_>,
        known: &[Definition<'_>],
        target: Target<'_>,
    ) -> Result<Option<Relation>, Refusal> {
        let predicate = clauses.predicate.unwrap_or_default();
        let watermark = [clauses.selected, predicate].map(|it| first_call(it, "CURRENT_WATERMARK"));
        let watermark = watermark.into_iter().flatten().next();
        let found = watermark.or_else(|| first_call(clauses.selected, "UNNEST"));
        let Some(call @ [word, _, list @ .., _]) = found.filter(|_| !self.has_legacy_planner)
        else {
            return Ok(None);
        };
        let name = word.text().to_ascii_lowercase();
        let column = format!("${name}");
        let is_aggregated = clauses.grouping.is_some() || has_aggregate(clauses.selected);
        let is_after_rows = is_aggregated || clauses.has_over() || clauses.qualify.is_some();
        if list.is_empty() || split(list).len() > 1 {
            return Err(word.refuse(format!("{} takes one argument", word.text())));
        } else if clauses.from.tables().any(|table| table.alias == column) {
            let refusal = word.refuse(format!("the calls of {} differ", word.text()));
            return Err(refusal.suggest("write one of them in a subquery"));
        } else if watermark.is_none() && is_after_rows {
            let refusal = word.refuse("UNNEST cannot stand beside aggregates or OVER");
            return Err(refusal.suggest("write CROSS JOIN UNNEST(…) in FROM, or use a subquery"));
        } else if self.is_flat {
            return Err(Refusal::default());
        }
        let items = split(clauses.selected).into_iter().map(|item| {
            let alias = are_equal(item, call).then(|| [word.replaced("AS"), word.named(&name)]);
            let mut terms = replaced(item, call, &column);
            terms.extend(alias.into_iter().flatten());
            terms
        });
        let selected = Vec::from_iter(items).join(&word.sign(Token::Comma));
        let predicate = match watermark {
            Some(_) => replaced(predicate, call, &column),
            None => predicate.to_vec(),
        };
        let mut rewritten = Clauses {
            selected: &selected,
            predicate: clauses.predicate.map(|_| &predicate[..]),
            ..clauses.clone()
        };
        rewritten.from.joins.push(JoinClause {
            word,
            kind: JoinKind::Inner,
            table: Table {
                alias: column.clone(),
                unnest: Some(Unnest {
                    list,
                    has_ordinality: false,
                    is_watermark: watermark.is_some(),
                }),
                ..Table::default()
            },
            on: &[],
            using: Vec::new(),
            is_natural: false,
            match_condition: None,
        });
        self.block(&rewritten, known, target).map(Some)
    }
}

/// The first call of a function that is in no subquery.
fn first_call<'t>(terms: &'t [Term], function: &str) -> Option<&'t [Term]> {
    let mut at = 0;
    while let Some(term) = terms.get(at) {
        let is_query = |next: &Term| term.opens() && next.is_any(&["SELECT", "WITH"]);
        if terms.get(at + 1).is_some_and(is_query) {
            at = closing(terms, at)?;
        } else if let Some(end) = term.is(function).then(|| call_end(terms, at)).flatten() {
            return terms.get(at..end).filter(|call| arguments(call).is_some());
        }
        at += 1;
    }
    None
}

/// The terms with a column in the place of each such call.
fn replaced(mut terms: &[Term], call: &[Term], column: &str) -> Vec<Term> {
    let mut written = Vec::new();
    while let [first, rest @ ..] = terms {
        let is_call = |(own, _): &(&[Term], &[Term])| are_equal(own, call);
        let after = terms.split_at_checked(call.len()).filter(is_call);
        written.push(after.map_or_else(|| first.clone(), |_| first.named(column)));
        terms = after.map_or(rest, |(_, after)| after);
    }
    written
}
