//! Unqualified names in the WHERE of a subquery, which may mean a column of the outer query.
//!
//! SQL looks for a name in the subquery's tables first. Declared tables decide that. A topic
//! without a schema may have any field, so a condition that looks like a correlation is refused:
//! read as fields of the subquery's records, the outer columns would be NULL in every row.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::Clauses;
use super::condition::conjuncts;
use super::correlation::Correlation;
use super::query::{Definition, Lowering};
use super::sources::Spelling;
use super::subquery::leading_query;
use super::term::{Term, scalar_of};
use crate::formats::decode::naming::InputName;
use crate::query::logical::Relation;

/// Writes the name of its table before each column of `outer` in the subqueries of a condition.
pub(super) fn qualify(
    condition: &[Term],
    outer: &Relation,
    known: &[Definition<'_>],
) -> Result<Vec<Term>, Refusal> {
    let (mut written, mut rest) = (Vec::<Term>::new(), condition);
    while let [first, after @ ..] = rest {
        let Some((query, after)) = leading_query(rest) else {
            written.push(first.clone());
            rest = after;
            continue;
        };
        let is_exists = written.last().is_some_and(|word| word.is("EXISTS"));
        let owners = owners(query, is_exists, outer, known)?;
        for term in &rest[..rest.len() - after.len()] {
            match owners.iter().find(|(name, _)| std::ptr::eq(*name, term)) {
                Some((_, table)) => {
                    let rest = [term.sign(Token::Period), term.clone()].map(Term::attached);
                    written.extend([term.named(table)].into_iter().chain(rest));
                }
                None => written.push(term.clone()),
            }
        }
        rest = after;
    }
    Ok(written)
}

/// The names in a subquery that only an outer table has, each with that table.
fn owners<'t>(
    query: &'t [Term],
    is_exists: bool,
    outer: &Relation,
    known: &[Definition<'_>],
) -> Result<Vec<(&'t Term, String)>, Refusal> {
    let scope = outer.scope();
    let tables = Vec::from_iter(scope.iter().map(|input| input.name.as_str()));
    // Errors are reported when the subquery is lowered.
    let Ok((correlation, Some(clauses))) = Correlation::read(query, &tables) else {
        return Ok(Vec::new());
    };
    let Ok(inner) = tables_of(&clauses, known) else {
        return Ok(Vec::new());
    };
    let own = inner.scope();
    let is_own = |name: &str| {
        // Every record has `_key` and the like.
        name.starts_with('_')
            || own.iter().any(|input| declares(input, name))
            || clauses.from.tables().any(|it| it.names().contains(&name))
    };
    let is_free = |term: &&Term| term.name().is_some_and(|it| !is_own(it));
    let is_outer = |term: &&Term| is_free(term) && tables.iter().any(|it| term.name() == Some(*it));
    let declaring = |term: &Term| {
        let mut named = scope.iter().filter(|input| !input.name.is_empty());
        named.find(|input| term.name().is_some_and(|name| declares(input, name)))
    };
    let predicate = clauses.predicate.unwrap_or_default();
    let columns = Vec::from_iter(conjuncts(predicate).into_iter().flat_map(columns));
    let Some(open) = own.iter().find(|input| is_open(input)) else {
        let names = columns
            .into_iter()
            .filter(|it| is_free(it) && !is_outer(it));
        let owned = names.filter_map(|name| Some((name, declaring(name)?.name.clone())));
        return Ok(owned.collect());
    };
    // The subquery's records have any field of the outer ones if both are of the same topics.
    let is_shared = |topic: &str| inner.sources().any(|source| source.topic == topic);
    if outer.sources().all(|source| is_shared(&source.topic)) {
        return Ok(Vec::new());
    }
    // Only an equality can be a correlation, but an EXISTS without any is seldom meant.
    let lacks_correlation = is_exists && correlation.is_empty();
    let is_column = |term: &&Term| columns.iter().any(|it| std::ptr::eq(*it, *term));
    for part in predicate.split(|term| term.is_any(&["AND", "OR", "WHEN", "THEN"])) {
        let names = Vec::from_iter(part.iter().filter(is_column));
        let sides = part.split(|term| term.token == Token::Eq);
        let is_equality = sides
            .filter(|it| it.iter().any(|it| is_column(&it)))
            .count()
            > 1;
        let relates = is_equality || lacks_correlation && names.len() > 1;
        if !relates || names.iter().any(is_outer) {
            continue;
        }
        for name in names.into_iter().rev().filter(is_free) {
            if let Some(owner) = declaring(name).or(scope.iter().find(|it| is_open(it))) {
                return Err(ambiguous(name, open, owner));
            }
        }
    }
    Ok(Vec::new())
}

/// The FROM of a subquery.
fn tables_of(clauses: &Clauses<'_>, known: &[Definition<'_>]) -> Result<Relation, Refusal> {
    let unfiltered = Clauses {
        predicate: None,
        ..clauses.clone()
    };
    let mut spelling = Spelling::of(&clauses.from, false);
    // The legacy planner does not come here, so nested subqueries are not lowered ever more often.
    Lowering::new(true).from(&unfiltered, &mut spelling, false, known)
}

fn declares(input: &InputName, name: &str) -> bool {
    input.schema.columns.iter().any(|column| column == name)
}

fn is_open(input: &InputName) -> bool {
    !input.schema.is_closed && !input.schema.needs_name
}

/// The terms with which the columns of an expression begin.
fn columns(terms: &[Term]) -> Vec<&Term> {
    let columns = scalar_of(terms).columns();
    let places = Vec::from_iter(columns.iter().map(|column| (column.line, column.column)));
    let is_header = |term: &Term| term.is("header");
    Vec::from_iter((terms.iter()).filter(|term| places.contains(&term.at()) && !is_header(term)))
}

fn ambiguous(name: &Term, inner: &InputName, outer: &InputName) -> Refusal {
    let (text, inner, outer) = (name.text(), &inner.name, &outer.name);
    let reason = format!("'{text}' may be a column of the subquery or of the outer query");
    let remedy = match inner.is_empty() || outer.is_empty() {
        true => "name the tables with AS, and begin each column with its table".to_owned(),
        false => {
            format!("begin each column with its table, as in {inner}.{text} or {outer}.{text}")
        }
    };
    name.refuse(reason).suggest(remedy)
}
