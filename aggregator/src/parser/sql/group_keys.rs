//! Relates the keys of GROUP BY to the columns of SELECT: ALL, positions, aliases, `*`, and one
//! column that is written with and without its table.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::adhoc::window_column;
use super::clauses::has_over;
use super::grouping::has_aggregate;
use super::grouping_sets::{GroupingSets, grouping_end};
use super::query::Lowering;
use super::select::{Item, is_path};
use super::term::{Term, are_equal, paths, scalar_of};
use crate::query::declaration::COLUMNS_MAX;
use crate::query::logical::{ColumnRef, Relation};

impl Lowering {
    /// Reads GROUP BY. `None` with the legacy planner, which takes only expressions there.
    pub(super) fn grouping_sets(
        &self,
        by: &[Term],
        items: &[Item<'_>],
        input: &Relation,
        word: &Term,
    ) -> Result<Option<GroupingSets>, Refusal> {
        if self.has_legacy_planner {
            return Ok(None);
        }
        let mut read = items.iter().flat_map(|item| item.terms);
        let is_all = matches!(by, [all] if all.is("ALL") && read.all(|it| it.name() != all.name()));
        let sets = if is_all {
            let keys = items.iter().map(|item| item.terms).filter(|terms| {
                let is_constant = || {
                    input
                        .columns_of(&scalar_of(terms))
                        .is_ok_and(|it| it.is_empty())
                };
                !has_aggregate(terms) && !has_over(terms) && !is_constant()
            });
            let by = Vec::from_iter(keys).join(&word.sign(Token::Comma));
            GroupingSets::read(&by, &|key| Ok(key.to_vec()), self.is_bounded, word)
        } else {
            let resolve = |key: &[Term]| self.group_key(key, items, input);
            GroupingSets::read(by, &resolve, self.is_bounded, word)
        };
        sets.map(Some)
    }

    /// The expression that a key stands for.
    fn group_key(
        &self,
        key: &[Term],
        items: &[Item<'_>],
        input: &Relation,
    ) -> Result<Vec<Term>, Refusal> {
        let item = match key {
            [number] if matches!(number.token, Token::Number(..)) => {
                let position = number.text().parse::<usize>().ok();
                let item = items.iter().find(|it| Some(it.position + 1) == position);
                let reason = || format!("SELECT has no column {}", number.text());
                Some(item.ok_or_else(|| number.refuse(reason()))?)
            }
            [name] => {
                let is_meant = |it: &&Item<'_>| it.alias.is_some_and(|it| it.name() == name.name());
                let item = items.iter().find(is_meant);
                item.filter(|it| !has_aggregate(it.terms) && self.is_alias(name, items, input))
            }
            _ => None,
        };
        Ok(item.map_or_else(|| key.to_vec(), |item| as_key(item.terms)))
    }

    /// A column of the input hides an alias. A topic without a schema may have any column, so a
    /// job takes the name for one, as Flink does. A query that ends does so if SELECT reads it.
    fn is_alias(&self, name: &Term, items: &[Item<'_>], input: &Relation) -> bool {
        let scope = input.scope();
        let mut columns = scope.iter().flat_map(|input| &input.schema.columns);
        let mut read = items.iter().flat_map(|item| item.terms);
        !columns.any(|column| name.name() == Some(column))
            && (scope.iter().all(|input| input.schema.is_closed)
                || self.is_bounded && read.all(|term| term.name() != name.name()))
    }

    /// True if there is no aggregate, not even a misspelled one. That takes a projection.
    pub(super) fn selects_only_groups(
        &self,
        items: &[Item<'_>],
        having: &[Term],
        input: &Relation,
    ) -> bool {
        let is_plain = |item: &Item<'_>| {
            let has_bound = item.terms.iter().any(|term| window_column(term).is_some());
            !has_aggregate(item.terms)
                && (has_bound || input.inputs_of(&scalar_of(item.terms)).is_ok())
        };
        !self.has_legacy_planner && !has_aggregate(having) && items.iter().all(is_plain)
    }

    /// In a join, spells each key of GROUP BY in these expressions as GROUP BY does. Returns true
    /// if that has changed one.
    pub(super) fn spell_as_keys<'e>(
        &self,
        expressions: impl Iterator<Item = &'e mut Vec<Term>>,
        by: &[Term],
        input: &Relation,
    ) -> bool {
        if self.has_legacy_planner || self.is_flat || input.scope().len() < 2 {
            return false;
        }
        let column = |path: &[Term]| match input.resolve(&scalar_of(path)) {
            ColumnRef::Of(input, origin) => Some((input, origin)),
            _ => None,
        };
        let keys = Vec::from_iter(paths(by).filter(|path| is_path(path)));
        let mut has_changed = false;
        for terms in expressions {
            let (mut written, all) = (Vec::new(), Vec::from_iter(paths(terms)));
            for (at, &path) in all.iter().enumerate() {
                let is_called = matches!(all.get(at + 1), Some([it]) if it.token == Token::LParen);
                let last = path.last().and_then(Term::name);
                let is_same = |key: &&&[Term]| {
                    key.last().and_then(Term::name) == last
                        && key.len() != path.len()
                        && column(path).is_some_and(|own| column(key) == Some(own))
                };
                let is_free = !is_called && !keys.iter().any(|key| are_equal(key, path));
                let key = is_free.then(|| keys.iter().find(is_same)).flatten();
                has_changed |= key.is_some();
                match key.and_then(|key| key.split_first()) {
                    Some((first, rest)) => written.extend([&[first.spaced()], rest].concat()),
                    None => written.extend_from_slice(path),
                }
            }
            *terms = written;
        }
        has_changed
    }

    /// Beside GROUP BY, writes out each `*` over tables whose columns are known.
    pub(super) fn with_columns_of_stars(
        &self,
        columns: Vec<Vec<Term>>,
        input: &Relation,
    ) -> Vec<Vec<Term>> {
        let scope = input.scope();
        let written = |terms: &[Term]| {
            let (table, star) = match terms {
                [star] => (None, star),
                [table, _, star] => (table.name().filter(|_| scope.len() > 1), star),
                _ => return None,
            };
            let is_meant = |name: &str| table.is_none_or(|table| table == name);
            let tables = Vec::from_iter(scope.iter().filter(|it| is_meant(&it.name)));
            let is_known = !tables.is_empty() && tables.iter().all(|it| it.schema.is_closed);
            let is_whole = star.token == Token::Mul && star.excluded().is_empty();
            (is_whole && is_known && !self.has_legacy_planner).then_some(())?;
            let mut all = Vec::new();
            for table in tables {
                let prefix = [star.named(&table.name), star.sign(Token::Period).attached()];
                for name in table
                    .schema
                    .columns
                    .iter()
                    .filter(|it| !it.starts_with('$'))
                {
                    all.push(match scope.len() {
                        1 => vec![star.named(name)],
                        _ => [&prefix[..], &[star.named(name).attached()]].concat(),
                    });
                }
            }
            Some(all)
        };
        let all = columns.into_iter();
        let all = all.flat_map(|terms| written(&terms).unwrap_or(vec![terms]));
        // One column too many is enough for the error.
        all.take(COLUMNS_MAX + 1).collect()
    }
}

/// A column of SELECT as a key of GROUP BY, where a number alone would be a position.
pub(super) fn as_key(terms: &[Term]) -> Vec<Term> {
    match terms {
        [number] if matches!(number.token, Token::Number(..)) => vec![
            number.sign(Token::LParen),
            number.clone(),
            number.sign(Token::RParen),
        ],
        _ => terms.to_vec(),
    }
}

/// True if an expression calls GROUPING.
pub(super) fn has_grouping(terms: &[Term]) -> bool {
    (0..terms.len()).any(|at| grouping_end(terms, at).is_some())
}
