//! `* EXCEPT (a, b)`, also spelled `* EXCLUDE (a, b)` and `* EXCLUDE a`.
//!
//! The clause becomes a part of its star, so that no other reader takes it for a set operation.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::select::is_path;
use super::term::{Term, closing, scalar_of, split, text_of};
use crate::query::logical::{NamedScalar, Project, Relation};

/// Makes one term of each star and its clause.
pub(super) fn folded(mut terms: &[Term]) -> Result<Vec<Term>, Refusal> {
    let mut written: Vec<Term> = Vec::with_capacity(terms.len());
    while let [first, rest @ ..] = terms {
        let begins_column = |before: &Term| {
            before.is_any(&["SELECT", "DISTINCT", "ALL"])
                || matches!(before.token, Token::Comma | Token::Period)
        };
        let is_star = first.token == Token::Mul && written.last().is_some_and(begins_column);
        let Some((length, names)) = is_star.then(|| clause(rest)).flatten() else {
            written.push(first.clone());
            terms = rest;
            continue;
        };
        let columns = split(names);
        if !columns.iter().all(|it| is_path(it) && it.len() <= 3) {
            return Err(first.refuse("* EXCEPT takes the names of columns"));
        }
        written.push(first.excluding(&rest[..length], &columns));
        terms = &rest[length..];
    }
    Ok(written)
}

/// The length of the clause with which the terms begin, and its list of names.
fn clause(terms: &[Term]) -> Option<(usize, &[Term])> {
    match terms {
        [word, open, ..] if word.is_any(&["EXCEPT", "EXCLUDE"]) && open.token == Token::LParen => {
            let close = closing(terms, 1)?;
            Some((close + 1, &terms[2..close]))
        }
        [word, _, rest @ ..] if word.is("EXCLUDE") => {
            let is_qualified = rest.first()?.token == Token::Period;
            let length = if is_qualified { 4 } else { 2 };
            Some((length, terms.get(1..length)?))
        }
        _ => None,
    }
}

/// Takes the columns that a star leaves out of its projection `all` over `input`.
pub(super) fn exclude(all: &mut Project, star: &Term, input: &Relation) -> Result<(), Refusal> {
    let known = all.columns.clone();
    for column in star.excluded() {
        let name = column.last().and_then(Term::name).unwrap_or_default();
        let is_meant = |it: &NamedScalar| {
            it.name == name
                && (column.len() == 1
                    || input.columns_of(&it.expression) == input.columns_of(&scalar_of(column)))
        };
        if !known.iter().any(is_meant) && (all.rest.is_empty() || column.len() > 1) {
            let place = text_of(column);
            let refusal = Refusal::at(&place, format!("* has no column '{}'", place.text));
            return Err(match all.rest.is_empty() {
                true => refusal,
                false => refusal.suggest("name a field of a topic without its table or path"),
            });
        }
        all.columns.retain(|it| !is_meant(it));
        if !all.rest.is_empty() && column.len() == 1 {
            all.omitted.push(name.to_owned());
        }
    }
    match all.columns.is_empty() && all.rest.is_empty() && !known.is_empty() {
        true => Err(star.refuse("* EXCEPT leaves no column")),
        false => Ok(()),
    }
}
