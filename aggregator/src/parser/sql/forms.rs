//! Prepares the terms of a statement for two forms that only the current planner knows.
//!
//! `DISTINCT ON (k) … ORDER BY k, t` becomes `QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY t)
//! = 1`. The word ASOF before a join stops being a name; to the legacy planner it is an alias.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::{Clauses, Cursor};
use super::condition::cut;
use super::exclusion;
use super::over::ordered_terms;
use super::select::{self, Item};
use super::sets::OPERATORS;
use super::term::{Term, are_equal, closing, split};

/// The most terms that the keys of all DISTINCT ON may add to a statement.
const ADDED_TERMS_MAX: usize = 20_000;
/// The words that end ORDER BY.
const LIMITS: [&str; 3] = ["LIMIT", "OFFSET", "FETCH"];
/// The phrases with which an ASOF join can begin.
pub(super) const ASOF_JOINS: [&str; 3] = ["ASOF JOIN", "ASOF LEFT", "ASOF INNER"];

/// `is_ad_hoc` says that the outermost ORDER BY sorts the results.
pub(super) fn prepared(mut terms: Vec<Term>, is_ad_hoc: bool) -> Result<Vec<Term>, Refusal> {
    mark_asof_joins(&mut terms);
    terms = exclusion::folded(&terms)?;
    let mut budget = ADDED_TERMS_MAX;
    for at in (0..terms.len()).rev() {
        if Cursor::new(&terms[at..]).is_at("SELECT DISTINCT ON (") {
            let count = |is: fn(&Term) -> bool| terms[..at].iter().filter(|it| is(it)).count();
            let is_sorted = is_ad_hoc && count(Term::opens) == count(Term::closes);
            let (length, new) = distinct_on(&terms, at, is_sorted, &mut budget)?;
            terms.splice(at..at + length, new);
        }
    }
    Ok(terms)
}

/// True for the word ASOF of a join, once the terms are [`prepared`].
pub(super) fn is_asof(term: &Term) -> bool {
    matches!(&term.token, Token::Placeholder(word) if word == "ASOF")
}

fn mark_asof_joins(terms: &mut [Term]) {
    let qualifies = |pair: &[Term]| pair[0].is("ASOF") && pair[1].token == Token::Period;
    if terms.windows(2).any(qualifies) {
        return;
    }
    for at in 1..terms.len() {
        let before = &terms[at - 1];
        let is_name = before.is_any(&["AS", "FROM", "JOIN"])
            || matches!(before.token, Token::Period | Token::Comma);
        if !is_name && Cursor::new(&terms[at..]).is_at_any(&ASOF_JOINS) {
            terms[at] = terms[at].sign(Token::Placeholder("ASOF".to_owned()));
        }
    }
}

/// Returns the length of the SELECT that begins at this position, and the terms that replace it.
fn distinct_on(
    terms: &[Term],
    at: usize,
    is_sorted: bool,
    budget: &mut usize,
) -> Result<(usize, Vec<Term>), Refusal> {
    let (select, word) = (&terms[at], &terms[at + 1]);
    let close = closing(terms, at + 3).ok_or_else(|| word.refuse("a bracket is not closed"))?;
    let rest = until_end_of_query(&terms[close + 1..]);
    let body = before(rest, &[&OPERATORS[..], &LIMITS, &["ORDER"]].concat());
    // The ORDER BY after the last part of a set operation sorts all parts.
    let is_operand = |term: &Term| term.is_any(&OPERATORS) || term.is_any(&["ALL", "DISTINCT"]);
    let (order_by, after) = match &rest[body.len()..] {
        [order, _, after @ ..]
            if order.is("ORDER") && !terms[..at].last().is_some_and(is_operand) =>
        {
            after.split_at(before(after, &LIMITS).len())
        }
        after => (&[][..], after),
    };
    let mut written = [std::slice::from_ref(select), body].concat();
    let clauses = Clauses::read(&written)?;
    if clauses.qualify.is_some() {
        let refusal = word.refuse("DISTINCT ON cannot stand beside QUALIFY");
        return Err(refusal.suggest("write one of them in a subquery"));
    }
    let items = split(clauses.selected).into_iter().enumerate();
    let items = items.map(|(position, terms)| select::item(terms, position, select));
    let items = items.collect::<Result<Vec<_>, _>>()?;
    let mut expression = |key: &[Term]| {
        let terms = selected(key, &items, word)?;
        let too_long = || word.refuse("DISTINCT ON is too long once its columns are written out");
        *budget = budget.checked_sub(terms.len()).ok_or_else(too_long)?;
        Ok::<_, Refusal>(terms.to_vec())
    };
    let keys = split(&terms[at + 4..close])
        .into_iter()
        .map(&mut expression);
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    let mut order = Vec::new();
    for part in split(order_by).into_iter().filter(|part| !part.is_empty()) {
        let length = ordered_terms(part)?.first().map_or(0, |(key, _)| key.len());
        let key = expression(&part[..length])?;
        // A key of the partition orders nothing, and would hide a deduplication by time.
        if !keys.iter().any(|known| are_equal(known, &key)) {
            order.push([&key, &part[length..]].concat());
        }
    }
    let words = |text: &str| Vec::from_iter(text.split(' ').map(|it| word.replaced(it)));
    let (comma, one) = (
        word.sign(Token::Comma),
        Token::Number("1".to_owned(), false),
    );
    let order = if order.is_empty() { &keys } else { &order };
    let window = [
        words("PARTITION BY"),
        keys.join(&comma),
        words("ORDER BY"),
        order.join(&comma),
    ];
    written.extend(words("QUALIFY"));
    written.extend(word.call("ROW_NUMBER", &[]));
    written.extend(word.call("OVER", &[window.concat()]));
    written.extend([word.sign(Token::Eq), word.sign(one)]);
    let kept = match is_sorted || !after.is_empty() {
        true => rest.len() - body.len(),
        false => 0,
    };
    Ok((close + 1 - at + rest.len() - kept, written))
}

/// The expression that a key stands for, if it is a position or an alias.
fn selected<'t>(key: &'t [Term], items: &[Item<'t>], word: &Term) -> Result<&'t [Term], Refusal> {
    let is_star = |item: &Item<'_>| item.terms.last().is_some_and(|it| it.token == Token::Mul);
    match key {
        [] => Err(word.refuse("DISTINCT ON has an empty column")),
        [number] if matches!(number.token, Token::Number(..)) => {
            let position = number.text().parse::<usize>().ok();
            let first = position.and_then(|count| items.get(..count));
            let item = first
                .filter(|it| !it.iter().any(is_star))
                .and_then(<[_]>::last);
            let reason = || format!("SELECT names no column {}", number.text());
            item.map(|it| it.terms)
                .ok_or_else(|| number.refuse(reason()))
        }
        [name] => {
            let is_meant = |it: &&Item<'_>| it.alias.is_some_and(|it| it.name() == name.name());
            Ok(items.iter().find(is_meant).map_or(key, |item| item.terms))
        }
        _ => Ok(key),
    }
}

/// The terms up to the parenthesis or the semicolon that ends the query in which they begin.
fn until_end_of_query(terms: &[Term]) -> &[Term] {
    let mut depth = 0_isize;
    let end = terms.iter().position(|term| {
        depth += isize::from(term.opens()) - isize::from(term.closes());
        depth < 0 || term.token == Token::SemiColon
    });
    &terms[..end.unwrap_or(terms.len())]
}

fn before<'t>(terms: &'t [Term], words: &[&str]) -> &'t [Term] {
    cut(terms, words).map_or(terms, |(before, ..)| before)
}
