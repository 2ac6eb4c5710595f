//! The columns of SELECT, and expressions over records and results.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::grouping::{Group, has_aggregate};
use super::term::{Term, are_equal, closing, scalar_of, split, text_of};
use super::window::{WINDOW_COLUMNS, WindowCall, auxiliary};
use crate::query::declaration::{COLUMNS_MAX, is_column_name, path};
use crate::query::expression::{CLOCKS, NamedScalar, Scalar, is_aggregate};

/// A column of SELECT.
#[derive(Clone, Copy)]
pub(super) struct Item<'t> {
    pub(super) terms: &'t [Term],
    pub(super) alias: Option<&'t Term>,
    /// From 0.
    pub(super) position: usize,
}

impl Item<'_> {
    /// The alias, or else the name of the field.
    pub(super) fn name(&self) -> Result<String, Refusal> {
        if let Some(alias) = self.alias {
            let name = alias.name().unwrap_or_default();
            return match is_column_name(name) {
                true => Ok(name.to_string()),
                false => Err(alias.refuse(format!(
                    "'{name}' is no column name (letters, digits and _)"
                ))),
            };
        }
        Ok(self.any_name())
    }

    /// Like [`Item::name`], with any characters. An expression gets the name that it has in Flink.
    pub(super) fn any_name(&self) -> String {
        let alias = self.alias.and_then(Term::name).map(str::to_owned);
        let name = alias.or_else(|| path_name(self.terms));
        name.unwrap_or_else(|| format!("EXPR${}", self.position))
    }

    fn needs_name(&self) -> Refusal {
        let text = text_of(self.terms).text;
        let refusal = self.terms[0].refuse(format!("'{text}' needs a name"));
        refusal.suggest(format!("write {text} AS some_name"))
    }

    /// True if the column has no alias and is no field.
    pub(super) fn has_generated_name(&self) -> bool {
        self.alias.is_none() && field_name(self.terms).is_none()
    }
}

/// True for a path such as `labels['app-tier']`, whose key names its column.
pub(super) fn is_named_by_key(terms: &[Term]) -> bool {
    field_name(terms).is_none() && path_name(terms).is_some()
}

/// True if two columns have the same name.
pub(super) fn has_duplicate<'n>(mut names: impl Iterator<Item = &'n String>) -> bool {
    let mut seen = std::collections::BTreeSet::new();
    names.any(|name| !seen.insert(name))
}

/// True if two different expressions have the same name.
pub(super) fn has_clash(items: &[Item<'_>]) -> bool {
    let mut seen = std::collections::BTreeMap::new();
    let mut all = items.iter();
    all.any(|it| !are_equal(seen.entry(it.any_name()).or_insert(it.terms), it.terms))
}

/// The name that any path gives its column, also one with brackets.
pub(super) fn path_name(terms: &[Term]) -> Option<String> {
    let tokens = || Vec::from_iter(terms.iter().map(|term| term.token.clone()));
    field_name(terms).or_else(|| path::column_name_of(&tokens()))
}

/// The last name of a path such as `customer.country`.
fn field_name(terms: &[Term]) -> Option<String> {
    let name = terms.last()?.name()?;
    (is_path(terms) && is_column_name(name)).then(|| name.to_string())
}

/// True for names with dots between them.
pub(super) fn is_path(terms: &[Term]) -> bool {
    let fits = |(at, term): (usize, &Term)| match at % 2 {
        0 => term.name().is_some(),
        _ => term.token == Token::Period,
    };
    terms.len() % 2 == 1 && terms.iter().enumerate().all(fits)
}

/// True for `*` alone, or after the name of one of these tables.
pub(super) fn is_star(terms: &[Term], tables: &[&str]) -> bool {
    match terms {
        [star] => star.token == Token::Mul,
        [table, dot, star] if dot.token == Token::Period && star.token == Token::Mul => {
            table.name().is_some_and(|name| tables.contains(&name))
        }
        _ => false,
    }
}

/// Reads a list of columns whose expressions stay as they are.
pub(super) fn plain(terms: &[Term]) -> Result<Vec<NamedScalar>, Refusal> {
    let column = |item: &Item<'_>| {
        if item.has_generated_name() {
            return Err(item.needs_name());
        }
        Ok(NamedScalar::new(item.name()?, scalar_of(item.terms)))
    };
    items(terms)?.iter().map(column).collect()
}

pub(super) fn items<'t>(selected: &'t [Term]) -> Result<Vec<Item<'t>>, Refusal> {
    let items = split(selected);
    if items.len() > COLUMNS_MAX {
        return Err(selected[0].refuse(format!("SELECT has more than {COLUMNS_MAX} columns")));
    }
    let item = |(position, terms): (usize, &'t [Term])| match terms {
        [.., star] if star.token == Token::Mul => {
            Err(star.refuse("* cannot stand here; name the columns"))
        }
        _ => item(terms, position, &selected[0]),
    };
    items.into_iter().enumerate().map(item).collect()
}

/// `first` is the place of a mistake if there is no other.
pub(super) fn item<'t>(
    terms: &'t [Term],
    position: usize,
    first: &Term,
) -> Result<Item<'t>, Refusal> {
    let (terms, alias) = match terms {
        [] => return Err(first.refuse("SELECT has an empty column")),
        [terms @ .., word, alias] if word.is("AS") && alias.name().is_some() => {
            (terms, Some(alias))
        }
        [terms @ .., alias] if is_bare_alias(terms, alias) => (terms, Some(alias)),
        terms => (terms, None),
    };
    match terms {
        [] => Err(alias.unwrap_or(first).refuse("names no column")),
        _ => Ok(Item {
            terms,
            alias,
            position,
        }),
    }
}

/// True if the last term of a column names it without AS, as in `SUM(amount) revenue`.
fn is_bare_alias(terms: &[Term], alias: &Term) -> bool {
    const OPERATORS: [&str; 21] = [
        "AND", "OR", "NOT", "IS", "IN", "LIKE", "ILIKE", "BETWEEN", "CASE", "WHEN", "THEN", "ELSE",
        "FROM", "DISTINCT", "ESCAPE", "AS", "ANY", "ALL", "INTERVAL", "TO", "DIV",
    ];
    const ENDS: [&str; 5] = ["END", "NULL", "TRUE", "FALSE", "UNKNOWN"];
    let Some(before) = terms.last() else {
        return false;
    };
    // The last word of `WITH TIME ZONE`, and the one after `AT TIME ZONE`, belong to the value.
    let is_zone = |word: &Term, time: &Term, zone: &Term| {
        word.is_any(&["WITH", "WITHOUT", "AT"]) && time.is("TIME") && zone.is("ZONE")
    };
    if matches!(terms, [.., word, time] if is_zone(word, time, alias))
        || matches!(terms, [.., word, time, zone] if word.is("AT") && is_zone(word, time, zone))
    {
        return false;
    }
    let ends_value = match &before.token {
        // The name of a window follows OVER.
        Token::Word(_) if matches!(terms, [.., call, over] if over.is("OVER") && (call.closes() || call.is("NULLS"))) => {
            false
        }
        Token::Word(_) => !before.is_any(&OPERATORS),
        // A unit follows the value of an interval, unless that names its units.
        Token::SingleQuotedString(text) => {
            text.contains(char::is_alphabetic)
                || !matches!(terms, [.., word, _] if word.is("INTERVAL"))
        }
        Token::Number(..) => true,
        _ => before.closes(),
    };
    ends_value && alias.name().is_some() && !alias.is_any(&ENDS) && !alias.is_any(&OPERATORS)
}

/// Gives the groups the names that they have in SELECT, or else those of their fields.
pub(super) fn name_groups(all: &[Item<'_>], groups: &mut [Group]) -> Result<(), Refusal> {
    let by = Vec::from_iter(groups.iter().map(|group| group.terms.clone()));
    for group in groups {
        let mut items = all.iter();
        let item = items.find(|item| are_equal(item.terms, &group.terms));
        let name = match item {
            Some(item) => item.name()?,
            None => path_name(&group.terms).ok_or_else(|| {
                let text = text_of(&group.terms).text;
                let refusal = group.terms[0].refuse(format!("the group '{text}' needs a name"));
                refusal
                    .suggest(format!("select it too: {text} AS some_name"))
                    .needs_projection()
            })?,
        };
        // The group is in the result even if SELECT leaves it out, so its name is taken. Flink,
        // too, looks for the names in GROUP BY among the fields and not in SELECT.
        let other = all.iter().find(|item| {
            let alias = item.alias.and_then(Term::name);
            alias == Some(&*name) && !are_equal(item.terms, &group.terms)
        });
        if let (Some(other), Some(alias)) = (other, other.and_then(|item| item.alias)) {
            let reason =
                format!("GROUP BY reads '{name}' as a column of the input, not as this alias");
            let text = text_of(other.terms).text;
            let refusal = alias
                .refuse(reason)
                .suggest(format!("write {text} in GROUP BY"));
            // A projection above the aggregation can give the name another meaning.
            let is_read = |at| by.iter().any(|group| stands_at(group, other.terms, at));
            return Err(
                match has_aggregate(other.terms) || (0..other.terms.len()).any(is_read) {
                    true => refusal.needs_projection(),
                    false => refusal,
                },
            );
        }
        group.name = Some(name);
    }
    Ok(())
}

/// The columns of the result besides the groups and the bounds of the window.
pub(super) fn columns(items: &[Item<'_>], names: &Names<'_>) -> Result<Vec<NamedScalar>, Refusal> {
    let mut columns = Vec::new();
    for item in items {
        let expression = names.over_results(item.terms)?;
        // Every result has these two.
        let is_bound = names.window.is_some() && WINDOW_COLUMNS[..2].contains(&&*expression.text);
        let alias = item.alias.and_then(Term::name);
        if is_bound && alias.is_none_or(|alias| alias == expression.text) {
            continue;
        }
        let name = item.name()?;
        let mut groups = names.groups.iter();
        let group = groups.find(|group| are_equal(item.terms, &group.terms));
        if group.is_some_and(|group| group.name.as_deref() == Some(&*name)) {
            continue;
        }
        // The compiler says why the current time is refused.
        let is_clock = matches!(item.terms, [name] if name.is_any(&CLOCKS));
        if group.is_none() && field_name(item.terms).is_some() && !is_clock {
            let field = expression.text.as_str();
            let is_alias = |other: &Item<'_>| other.alias.and_then(Term::name) == Some(field);
            let is_column = WINDOW_COLUMNS.contains(&field) || items.iter().any(is_alias);
            if !is_column || field == name {
                let refusal = item.terms[0].refuse(format!("'{field}' is not in GROUP BY"));
                let suggestion = format!("add it there, or take an aggregate: MAX({field})");
                return Err(refusal.suggest(suggestion));
            }
        }
        columns.push(NamedScalar { name, expression });
    }
    Ok(columns)
}

/// The meaning of names in expressions.
pub(super) struct Names<'t> {
    pub(super) groups: &'t [Group],
    pub(super) window: Option<&'t WindowCall>,
    /// True if a table function added the columns of the window to the records.
    pub(super) has_window_columns: bool,
}

impl Names<'_> {
    /// An expression over records: a condition of WHERE, or the argument of an aggregate.
    pub(super) fn over_records(&self, terms: &[Term]) -> Result<Scalar, Refusal> {
        self.check_over_records(terms).map(|()| scalar_of(terms))
    }

    fn check_over_records(&self, terms: &[Term]) -> Result<(), Refusal> {
        for (at, term) in terms.iter().enumerate() {
            let is_member = at > 0 && terms[at - 1].token == Token::Period;
            let is_window = self.has_window_columns && !is_member && term.is_any(&WINDOW_COLUMNS);
            // As a field of the record it would be NULL, and nobody would notice.
            if is_window {
                let reason = format!("{} cannot be used here", term.text());
                return Err(term
                    .refuse(reason)
                    .suggest("only in SELECT and HAVING, or alone in GROUP BY")
                    .needs_projection());
            }
        }
        Ok(())
    }

    /// An expression over the columns of a result. The groups and the bounds of the window get the
    /// names that they have there; the arguments of aggregates stay as they are.
    pub(super) fn over_results(&self, terms: &[Term]) -> Result<Scalar, Refusal> {
        let (mut written, mut at) = (Vec::new(), 0);
        while let Some(term) = terms.get(at) {
            let is_called = terms
                .get(at + 1)
                .is_some_and(|next| next.token == Token::LParen);
            let close = if is_called {
                closing(terms, at + 1)
            } else {
                None
            };
            if let Some(close) = close
                && let Some(column) = auxiliary(&terms[at..=close], self.window)?
            {
                written.push(term.renamed(column));
                at = close + 1;
                continue;
            }
            if let Some(end) = aggregate_end(terms, at) {
                self.check_over_records(&terms[at..end])?;
                written.extend_from_slice(&terms[at..end]);
                at = end;
                continue;
            }
            let groups = self.groups.iter();
            let group = groups
                .filter(|group| stands_at(&group.terms, terms, at))
                .max_by_key(|group| group.terms.len());
            if let Some(group) = group {
                let name = group.name.as_deref().unwrap_or_default();
                match group.terms.as_slice() {
                    [field] if field.name() == Some(name) => written.push(term.clone()),
                    _ => written.push(term.renamed(name)),
                }
                at += group.terms.len();
                continue;
            }
            written.push(term.clone());
            at += 1;
        }
        Ok(scalar_of(&written))
    }
}

/// If the call of an aggregate begins at this position: the position after it and its FILTER.
pub(super) fn aggregate_end(terms: &[Term], at: usize) -> Option<usize> {
    let is_aggregate = terms.get(at)?.name().is_some_and(is_aggregate);
    is_aggregate.then(|| call_end(terms, at))?
}

/// The same for any call.
pub(super) fn call_end(terms: &[Term], at: usize) -> Option<usize> {
    let after = |name: usize| {
        let is_call =
            terms.get(name)?.name().is_some() && terms.get(name + 1)?.token == Token::LParen;
        is_call
            .then(|| closing(terms, name + 1))?
            .map(|close| close + 1)
    };
    let end = after(at)?;
    let has_filter = terms.get(end).is_some_and(|term| term.is("FILTER"));
    after(end).filter(|_| has_filter).or(Some(end))
}

/// True if `part` stands at this position of `terms` as a value of its own.
pub(super) fn stands_at(part: &[Term], terms: &[Term], at: usize) -> bool {
    let Some(found) = terms.get(at..at + part.len()) else {
        return false;
    };
    if !are_equal(found, part) {
        return false;
    }
    let before = at.checked_sub(1).and_then(|at| terms.get(at));
    let after = terms.get(at + part.len());
    if is_one_value(part) {
        let continues = [Token::Period, Token::LBracket, Token::LParen];
        return before.is_none_or(|term| term.token != Token::Period)
            && after.is_none_or(|term| !continues.contains(&term.token));
    }
    // In `2 * a + b`, there is no `a + b`.
    const AFTER_KEY: [&str; 7] = ["ORDER", "ASC", "DESC", "NULLS", "ROWS", "RANGE", "GROUPS"];
    before.is_none_or(|term| term.token == Token::Comma || term.opens() || term.is("BY"))
        && after.is_none_or(|it| it.token == Token::Comma || it.closes() || it.is_any(&AFTER_KEY))
}

/// True for a field, a path, or a call: no operator around it can take a part of it away.
fn is_one_value(terms: &[Term]) -> bool {
    let mut at = 1;
    if terms.first().is_some_and(|term| term.name().is_none()) {
        return false;
    }
    while let Some(term) = terms.get(at) {
        if term.token == Token::Period {
            at += 2;
        } else if term.opens()
            && let Some(close) = closing(terms, at)
        {
            at = close + 1;
        } else {
            return false;
        }
    }
    true
}
