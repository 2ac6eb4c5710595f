//! ROLLUP, CUBE and GROUPING SETS, and the function GROUPING.
//!
//! Each input row is repeated for each set, with NULL for the keys that the set lacks. One
//! aggregation then groups by all keys and by the number of the set. A GROUP BY without these
//! forms has one set, and its rows stay as they are.

use std::collections::BTreeSet;

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::condition::without_parentheses;
use super::select::call_end;
use super::term::{Term, are_equal, arguments, closing, scalar_of, split};
use crate::query::declaration::COLUMNS_MAX;
use crate::query::logical::{
    Aggregate, Firing, ListedRow, NamedScalar, Operator, Relation, Scalar, Unnest,
};

/// The most grouping sets of one GROUP BY, as in Flink.
const SETS_MAX: usize = 64;
/// The most arguments of GROUPING, whose result has a bit for each.
const BITS_MAX: usize = 63;
/// The most words and signs that positions, aliases and calls of GROUPING are written out to.
const WRITTEN_TERMS_MAX: usize = 40_000;
/// The column with the number of a row's set, from 1.
const SET: &str = "$set";

/// Positions in [`GroupingSets::keys`].
type Set = BTreeSet<usize>;

/// Gives the expression that a key of GROUP BY stands for.
pub(super) type Resolve<'r> = &'r dyn Fn(&[Term]) -> Result<Vec<Term>, Refusal>;

/// See the top of this file.
#[derive(Clone, Debug)]
pub(super) struct GroupingSets {
    /// The keys of all sets, each once.
    pub(super) keys: Vec<Vec<Term>>,
    sets: Vec<Set>,
    /// True if a set without keys has its row even if there is no input. In a job, that row comes
    /// with the first record, since each partition would otherwise have one.
    opens_totals: bool,
    /// See [`WRITTEN_TERMS_MAX`].
    written: usize,
}

impl GroupingSets {
    /// `word` is the place of mistakes.
    pub(super) fn read(
        by: &[Term],
        resolve: Resolve<'_>,
        is_bounded: bool,
        word: &Term,
    ) -> Result<GroupingSets, Refusal> {
        let mut reader = Reader {
            keys: Vec::new(),
            written: 0,
            resolve,
            word,
        };
        let sets = match by {
            [] => vec![Set::new()],
            [list @ .., with, kind] if with.is("WITH") && kind.is_any(&["ROLLUP", "CUBE"]) => {
                reader.subsets(kind, list)?
            }
            _ => reader.product(by)?,
        };
        Ok(GroupingSets {
            keys: reader.keys,
            sets,
            opens_totals: is_bounded,
            written: reader.written,
        })
    }

    pub(super) fn has_several(&self) -> bool {
        self.sets.len() > 1
    }

    /// The keys that all sets have.
    pub(super) fn common_keys(&self) -> impl Iterator<Item = &[Term]> {
        let keys = self.keys.iter().enumerate();
        keys.filter_map(|(at, key)| self.is_common(at).then_some(&key[..]))
    }

    fn is_common(&self, key: usize) -> bool {
        self.sets.iter().all(|set| set.contains(&key))
    }

    /// If a call of GROUPING begins at this position: its value, and the position after it.
    pub(super) fn grouping(
        &mut self,
        terms: &[Term],
        at: usize,
    ) -> Result<Option<(Vec<Term>, usize)>, Refusal> {
        let Some(end) = grouping_end(terms, at) else {
            return Ok(None);
        };
        let (word, keys) = (&terms[at], arguments(&terms[at..end]).unwrap_or_default());
        let keys = split(keys).into_iter().map(without_parentheses).map(|key| {
            let mut known = self.keys.iter().map(|it| without_parentheses(it));
            let refusal = || word.refuse("GROUPING takes only keys of GROUP BY");
            known.position(|it| are_equal(it, key)).ok_or_else(refusal)
        });
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        if keys.len() > BITS_MAX {
            return Err(word.refuse(format!("GROUPING takes at most {BITS_MAX} keys")));
        }
        let number = |number: u64| word.sign(Token::Number(number.to_string(), false));
        let branches = (1..).zip(&self.sets).filter_map(|(id, set)| {
            let bits = keys.iter().map(|key| u64::from(!set.contains(key)));
            let value = bits.fold(0, |value, bit| (value << 1) | bit);
            let [when, then] = ["WHEN", "THEN"].map(|it| word.replaced(it));
            (value > 0).then(|| [when, number(id), then, number(value)])
        });
        let mut value = Vec::from_iter(branches.flatten());
        if value.is_empty() {
            value.extend([
                word.sign(Token::LParen),
                number(0),
                word.sign(Token::RParen),
            ]);
        } else {
            value.splice(0..0, [word.replaced("CASE"), word.named(SET)]);
            value.extend([word.replaced("ELSE"), number(0), word.replaced("END")]);
        }
        count_terms(&mut self.written, &value, word)?;
        Ok(Some((value, end)))
    }

    /// Applies an aggregation to each set. `groups` has the terms of each of its groups.
    pub(super) fn aggregated(
        &self,
        input: Relation,
        mut aggregate: Aggregate,
        groups: &[&[Term]],
        word: &Term,
    ) -> Result<Relation, Refusal> {
        let place = word.place();
        if !self.has_several() {
            return Ok(input.then(Operator::Aggregate(aggregate), &place));
        }
        let null = scalar_of(&[word.replaced("NULL")]);
        let (mut rows, mut columns) = (vec![ListedRow::default(); self.sets.len()], Vec::new());
        for (at, key) in (0..).zip(&self.keys).filter(|it| !self.is_common(it.0)) {
            let mut all = groups.iter().zip(&mut aggregate.group_by);
            let Some((_, group)) = all.find(|(terms, _)| are_equal(terms, key)) else {
                let refusal = word.refuse("the window must be in every grouping set");
                return Err(refusal.suggest("write it before ROLLUP, CUBE or GROUPING SETS"));
            };
            for (row, set) in rows.iter_mut().zip(&self.sets) {
                let value = set.contains(&at).then_some(&group.expression);
                row.values.push(value.unwrap_or(&null).clone());
            }
            let column = format!("$key_{}", group.name);
            group.expression = Scalar::column(&place, &[&column]);
            columns.push(column);
        }
        let set = NamedScalar::new(SET, Scalar::column(&place, &[SET]));
        aggregate.group_by.push(set);
        if self.opens_totals && aggregate.firing == Firing::Continuous {
            let totals = (1..).zip(&self.sets).filter(|(_, set)| set.is_empty());
            aggregate.totals = totals.map(|(id, _)| id).collect();
        }
        let mut repeated = input.then(
            Operator::Unnest(Unnest::of_rows(rows, columns, SET)),
            &place,
        );
        repeated.name = "$sets".to_owned();
        Ok(repeated.then(Operator::Aggregate(aggregate), &place))
    }
}

/// If a call of GROUPING begins at this position: the position after it.
pub(super) fn grouping_end(terms: &[Term], at: usize) -> Option<usize> {
    let is_meant = terms.get(at)?.is_any(&["GROUPING", "GROUPING_ID"]);
    is_meant.then(|| call_end(terms, at))?
}

/// Expands a GROUP BY into its sets. The reader of the clause has bounded its nesting.
struct Reader<'r> {
    keys: Vec<Vec<Term>>,
    written: usize,
    resolve: Resolve<'r>,
    word: &'r Term,
}

impl Reader<'_> {
    /// Each set of one element combines with each set of the others.
    fn product(&mut self, by: &[Term]) -> Result<Vec<Set>, Refusal> {
        let (mut all, elements) = (vec![Set::new()], split(by));
        self.check_columns(elements.len())?;
        for element in elements {
            // One expression in parentheses stays as it is written, since `(1)` is no position.
            let own = match listed(element).as_deref() {
                Some([_]) => vec![Set::from([self.key(element)?])],
                _ => self.element(element)?,
            };
            self.check(all.len() * own.len())?;
            all = Vec::from_iter(
                all.iter()
                    .flat_map(|set| own.iter().map(move |it| set | it)),
            );
        }
        Ok(all)
    }

    fn element(&mut self, terms: &[Term]) -> Result<Vec<Set>, Refusal> {
        match (terms, arguments(terms), terms.get(1..).and_then(arguments)) {
            ([kind, ..], Some(list), _) if kind.is_any(&["ROLLUP", "CUBE"]) => {
                self.subsets(kind, list)
            }
            ([first, second, ..], _, Some(list)) if first.is("GROUPING") && second.is("SETS") => {
                let mut all = Vec::new();
                for element in split(list) {
                    all.extend(self.element(element)?);
                    self.check(all.len())?;
                }
                Ok(all)
            }
            _ => Ok(vec![self.set(terms)?]),
        }
    }

    /// The sets of ROLLUP or CUBE, from the largest down.
    fn subsets(&mut self, kind: &Term, list: &[Term]) -> Result<Vec<Set>, Refusal> {
        let elements = split(list).into_iter().map(|element| self.set(element));
        let elements = elements.collect::<Result<Vec<_>, _>>()?;
        let (mut all, is_cube) = (vec![Set::new()], kind.is("CUBE"));
        for own in elements.iter().rev() {
            let larger = Vec::from_iter(all.iter().map(|set| set | own));
            all = [larger, if is_cube { all } else { vec![Set::new()] }].concat();
            self.check(all.len())?;
        }
        Ok(all)
    }

    /// A key, or a list of them in parentheses.
    fn set(&mut self, terms: &[Term]) -> Result<Set, Refusal> {
        let keys = listed(terms).unwrap_or_else(|| vec![terms]);
        keys.into_iter().map(|key| self.key(key)).collect()
    }

    fn key(&mut self, terms: &[Term]) -> Result<usize, Refusal> {
        if terms.is_empty() {
            return Err(self.word.refuse("GROUP BY has an empty column"));
        }
        let key = (self.resolve)(terms)?;
        count_terms(&mut self.written, &key, self.word)?;
        if let Some(known) = self.keys.iter().position(|it| are_equal(it, &key)) {
            return Ok(known);
        }
        self.keys.push(key);
        self.check_columns(self.keys.len())?;
        Ok(self.keys.len() - 1)
    }

    fn check_columns(&self, count: usize) -> Result<(), Refusal> {
        let reason = || format!("GROUP BY has more than {COLUMNS_MAX} columns");
        match count <= COLUMNS_MAX {
            true => Ok(()),
            false => Err(self.word.refuse(reason())),
        }
    }

    fn check(&self, sets: usize) -> Result<(), Refusal> {
        if sets <= SETS_MAX {
            return Ok(());
        }
        let refusal = (self.word).refuse(format!("there are more than {SETS_MAX} grouping sets"));
        Err(refusal.suggest("list those that you need with GROUPING SETS"))
    }
}

fn count_terms(written: &mut usize, terms: &[Term], place: &Term) -> Result<(), Refusal> {
    *written += terms.len();
    match *written <= WRITTEN_TERMS_MAX {
        true => Ok(()),
        false => Err(place.refuse("the keys and GROUPING are too long once they are written out")),
    }
}

/// The parts of a list in parentheses.
fn listed(terms: &[Term]) -> Option<Vec<&[Term]>> {
    let [open, inner @ .., _] = terms else {
        return None;
    };
    let is_list = open.token == Token::LParen && closing(terms, 0) == Some(terms.len() - 1);
    is_list.then(|| match inner {
        [] => Vec::new(),
        _ => split(inner),
    })
}
