//! Unqualified names in a subquery, which may mean a column of the outer query.
//!
//! SQL looks for a name in the subquery's tables first. Declared tables decide that. A topic
//! without a schema may have any field, so the name is taken as its own, and only its records can
//! show otherwise: see [`OuterNames`].

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::Clauses;
use super::condition::conjuncts;
use super::correlation::Correlation;
use super::query::{Definition, Lowering};
use super::sources::Spelling;
use super::subquery::leading_query;
use super::term::{Term, paths, scalar_of};
use crate::formats::decode::naming::InputName;
use crate::query::logical::{OuterNames, Relation};

/// Notes in the scans of a lowered subquery which of its names the outer query may have.
pub(super) fn note(inner: &mut Relation, query: &[Term], outer: &Relation) {
    // The subquery's records have any field of the outer ones if both are of the same topics.
    let is_shared = |topic: &str| inner.sources().any(|source| source.topic == topic);
    let has_other_topics = !outer.sources().all(|source| is_shared(&source.topic));
    let scope = outer.scope();
    let open = scope.iter().find(|it| has_other_topics && is_open(it));
    let names = Vec::from_iter(paths(query).filter_map(|path| {
        let name = path.first()?.name()?;
        let owner = scope.iter().find(|it| declares(it, name)).or(open)?;
        Some((name.to_owned(), owner.name.clone()))
    }));
    inner.visit_scans(&mut |scan, _| {
        let noted = scan.outer_names.get_or_insert_with(|| OuterNames {
            subquery: query.first().map(Term::at).unwrap_or_default(),
            tables: Default::default(),
        });
        for (name, table) in names
            .iter()
            .filter(|it| !scan.schema.columns.contains(&it.0))
        {
            noted.tables.entry(name.clone()).or_insert(table.clone());
        }
    });
}

/// Writes the name of its table before each column of `outer` in the subqueries of a condition.
pub(super) fn qualify(condition: &[Term], outer: &Relation, known: &[Definition<'_>]) -> Vec<Term> {
    let (mut written, mut rest) = (Vec::<Term>::new(), condition);
    while let [first, after @ ..] = rest {
        let Some((query, after)) = leading_query(rest) else {
            written.push(first.clone());
            rest = after;
            continue;
        };
        let owners = owners(query, outer, known).unwrap_or_default();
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
    written
}

/// The names in a subquery's WHERE that only an outer table has, each with that table. `None` if
/// the subquery may have any name, or has an error, which is reported when it is lowered.
fn owners<'t>(
    query: &'t [Term],
    outer: &Relation,
    known: &[Definition<'_>],
) -> Option<Vec<(&'t Term, String)>> {
    let scope = outer.scope();
    let tables = Vec::from_iter(scope.iter().map(|input| input.name.as_str()));
    let clauses = Correlation::read(query, &tables).ok()?.1?;
    let own = tables_of(&clauses, known).ok()?.scope();
    let is_taken = |name: &str| {
        // Every record has `_key` and the like.
        name.starts_with('_')
            || tables.contains(&name)
            || own.iter().any(|it| is_open(it) || declares(it, name))
            || clauses.from.tables().any(|it| it.names().contains(&name))
    };
    let columns = conjuncts(clauses.predicate?).into_iter().flat_map(columns);
    let owned = columns.filter_map(|term| {
        let name = term.name().filter(|name| !is_taken(name))?;
        let mut named = scope.iter().filter(|input| !input.name.is_empty());
        Some((term, named.find(|it| declares(it, name))?.name.clone()))
    });
    Some(owned.collect())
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
