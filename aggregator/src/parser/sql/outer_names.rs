//! Unqualified names in the WHERE of a subquery, which may mean a column of the outer query.
//!
//! SQL looks for a name in the subquery's tables first. Declared tables decide that. A topic
//! without a schema may have any field, so a condition that looks like a correlation is refused:
//! read as fields of the subquery's records, the outer columns would be NULL in every row.

use sqlparser::ast::Expr;
use sqlparser::tokenizer::Token;

use super::clauses::Clauses;
use super::condition::{conjuncts, cut};
use super::correlation::Correlation;
use super::query::{Definition, Named};
use super::subquery::{has_select, leading_query};
use super::term::{Term, scalar_of};
use super::{Refusal, catalog, text_of_topic};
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
    let Some(inner) = Inner::of(&clauses, known) else {
        return Ok(Vec::new());
    };
    let reads_other_topics = outer.sources().any(|it| !inner.topics.contains(&it.topic));
    let is_unclear = !inner.topics.is_empty() && reads_other_topics && correlation.is_empty();
    let mut found = Vec::new();
    for part in conjuncts(clauses.predicate.unwrap_or_default()) {
        let names = inner.unknown_names(part, &tables);
        let declaring = |name: &Term| {
            let name = name.name().map(str::to_owned)?;
            let has = |input: &&InputName| input.schema.columns.contains(&name);
            scope.iter().find(has).filter(|it| !it.name.is_empty())
        };
        if inner.topics.is_empty() {
            let owned = |name: &'t Term| Some((name, declaring(name)?.name.clone()));
            found.extend(names.into_iter().filter_map(owned));
            continue;
        }
        let is_open = |input: &&InputName| !input.schema.is_closed;
        let candidate = |name: &&'t Term| {
            let owner = declaring(name).or(scope.iter().find(is_open));
            owner.map(|owner| (*name, owner))
        };
        let relates_columns = |(left, _, right): (&[Term], &Term, &[Term])| {
            [left, right].iter().all(|side| !columns(side).is_empty())
        };
        let signs: &[&str] = match is_exists {
            true => &["=", "<>", "!=", "<", "<=", ">", ">=", "BETWEEN", "IN"],
            false => &["="],
        };
        if is_unclear
            && cut(part, signs).is_some_and(relates_columns)
            && let Some((name, owner)) = names.iter().rev().find_map(candidate)
        {
            let (text, own) = (name.text(), &clauses.from.table.alias);
            let reason = format!("'{text}' may be a column of the subquery or of the outer query");
            return Err(name.refuse(reason).suggest(format!(
                "begin each column of this condition with its table, as in {own}.{text} or {}.{text}",
                owner.name
            )));
        }
    }
    Ok(found)
}

/// The tables of a subquery.
#[derive(Default)]
struct Inner {
    /// The declared columns, and the aliases of the tables.
    names: Vec<String>,
    /// The topics without declared columns.
    topics: Vec<String>,
}

impl Inner {
    /// `None` if FROM has anything but tables and topics.
    fn of(clauses: &Clauses<'_>, known: &[Definition<'_>]) -> Option<Inner> {
        let mut inner = Inner::default();
        for table in clauses.from.tables() {
            let is_named = table.subquery.is_none() && table.unnest.is_none();
            let is_plain = table.function.is_none() && table.columns.is_empty();
            if !is_named || !is_plain || clauses.from.recognize.is_some() {
                return None;
            }
            let name = text_of_topic(&table.topic).text;
            inner.names.extend(table.names().map(str::to_owned));
            match catalog::find(known, &name) {
                None => inner.topics.push(name),
                Some((_, (_, Named::Table(table)))) if table.columns.is_empty() => {
                    inner.topics.extend(table.topics());
                }
                Some((_, (_, Named::Table(table)))) => {
                    let columns = table.columns.iter().map(|column| column.name.clone());
                    inner.names.extend(columns);
                }
                Some(_) => return None,
            }
        }
        Some(inner)
    }

    /// The first names of the columns in a condition that no table is known to have.
    fn unknown_names<'t>(&self, condition: &'t [Term], outer: &[&str]) -> Vec<&'t Term> {
        let is_unknown = |name: &str| {
            // Every record has `_key` and the like.
            !name.starts_with('_')
                && !outer.contains(&name)
                && self.names.iter().all(|known| known != name)
        };
        let mut names = columns(condition);
        names.retain(|term| term.name().is_some_and(is_unknown));
        names
    }
}

/// The terms with which the columns of an expression begin.
fn columns(terms: &[Term]) -> Vec<&Term> {
    if has_select(terms) {
        return Vec::new();
    }
    let mut columns = scalar_of(terms).columns();
    columns.retain(|column| !matches!(column.tree(), Ok(Expr::Function(_))));
    let places = Vec::from_iter(columns.iter().map(|column| (column.line, column.column)));
    Vec::from_iter(terms.iter().filter(|term| places.contains(&term.at())))
}
