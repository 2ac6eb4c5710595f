//! The columns of `JOIN … USING`. Each becomes an equality, and one column in place of two.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::from::JoinClause;
use super::select;
use super::term::{Term, paths, scalar_of};
use crate::formats::decode::naming::InputName;
use crate::query::declaration::{COLUMNS_MAX, JoinKind};
use crate::query::logical::{NamedScalar, Project};

/// The merged columns of a FROM clause, in the order of `*`.
#[derive(Default)]
pub(super) struct Merged(Vec<MergedColumn>);

struct MergedColumn {
    name: String,
    /// The qualified columns that it replaces.
    replaced: Vec<Vec<Term>>,
    /// The columns that COALESCE takes its value from.
    values: Vec<Vec<Term>>,
}

impl Merged {
    /// Adds the columns of a join of `right` after the inputs `left`, and returns its equalities.
    pub(super) fn add(
        &mut self,
        join: &JoinClause<'_>,
        left: &[InputName],
        right: &[InputName],
    ) -> Result<Vec<Vec<Term>>, Refusal> {
        let (word, mut equalities) = (join.word, Vec::new());
        let using = match join.is_natural {
            true => common_columns(left, right, word)?,
            false => join.using.clone(),
        };
        if self.0.len() + using.len() > COLUMNS_MAX {
            return Err(word.refuse(format!("USING has more than {COLUMNS_MAX} columns")));
        }
        for (position, name) in using.iter().enumerate() {
            let qualified = |table: &str| {
                vec![
                    word.named(table),
                    word.sign(Token::Period).attached(),
                    word.named(name).attached(),
                ]
            };
            let mut column = match self.0.iter().position(|column| column.name == *name) {
                Some(at) if at < position => {
                    return Err(word.refuse(format!("USING names '{name}' twice")));
                }
                Some(at) => self.0.remove(at),
                None => {
                    let own = vec![qualified(owner(left, name, word)?)];
                    MergedColumn {
                        name: name.clone(),
                        replaced: own.clone(),
                        values: own,
                    }
                }
            };
            let right = qualified(&join.table.alias);
            equalities.push(
                [
                    column.terms(word),
                    vec![word.sign(Token::Eq)],
                    right.clone(),
                ]
                .concat(),
            );
            column.replaced.push(right.clone());
            match join.kind {
                JoinKind::Right => column.values = vec![right],
                JoinKind::Full => column.values.push(right),
                _ => {}
            }
            self.0.insert(position, column);
        }
        Ok(equalities)
    }

    /// Replaces the unqualified names of merged columns by their values.
    pub(super) fn resolved(&self, terms: Vec<Term>) -> Vec<Term> {
        let (mut written, mut paths) = (Vec::<Term>::new(), paths(&terms).peekable());
        while let Some(path) = paths.next() {
            let is_called = matches!(paths.peek(), Some([next]) if next.token == Token::LParen);
            let is_value = !is_called && !written.last().is_some_and(|term| term.is("AS"));
            match (path, self.find(path)) {
                ([name], Some(column)) if is_value => written.extend(column.terms(name)),
                _ => written.extend_from_slice(path),
            }
        }
        written
    }

    /// Writes AS where [`Merged::resolved`] would otherwise change the name of a column of SELECT.
    pub(super) fn with_alias(&self, terms: &[Term], select: &Term) -> Vec<Term> {
        let Ok(item) = select::item(terms, 0, select) else {
            return terms.to_vec();
        };
        let name = item.alias.map_or(item.terms, std::slice::from_ref);
        match self.find(name) {
            Some(column) if item.alias.is_some() || column.values.len() > 1 => [
                item.terms,
                &[select.replaced("AS"), select.named(&column.name)],
            ]
            .concat(),
            _ => terms.to_vec(),
        }
    }

    /// Puts the merged columns first in `*`, in place of those that they replace.
    pub(super) fn star(&self, mut all: Project, place: &Term) -> Project {
        let replaced = self.0.iter().flat_map(|column| &column.replaced);
        let replaced = Vec::from_iter(replaced.map(|terms| scalar_of(terms)));
        all.columns
            .retain(|column| replaced.iter().all(|it| it.text != column.expression.text));
        let merged = self.0.iter();
        let merged = merged.map(|it| NamedScalar::new(&it.name, scalar_of(&it.terms(place))));
        all.columns.splice(0..0, merged);
        all
    }

    fn find(&self, terms: &[Term]) -> Option<&MergedColumn> {
        let [name] = terms else { return None };
        self.0
            .iter()
            .find(|column| name.name() == Some(&column.name))
    }
}

impl MergedColumn {
    fn terms(&self, place: &Term) -> Vec<Term> {
        match self.values.as_slice() {
            [only] => only.clone(),
            values => place.call("COALESCE", values),
        }
    }
}

/// The columns of a NATURAL JOIN.
fn common_columns(
    left: &[InputName],
    right: &[InputName],
    word: &Term,
) -> Result<Vec<String>, Refusal> {
    if left
        .iter()
        .chain(right)
        .any(|input| !input.schema.is_closed)
    {
        let refusal = word.refuse("NATURAL JOIN needs tables whose columns are known");
        return Err(refusal.suggest("name the columns with USING"));
    }
    let mut common = Vec::new();
    for name in left.iter().flat_map(|input| &input.schema.columns) {
        let is_shared = right.iter().any(|it| it.schema.columns.contains(name));
        if is_shared && !name.starts_with('$') && !common.contains(name) {
            common.push(name.clone());
        }
    }
    Ok(common)
}

/// The input that declares a column, or else the only one without a schema.
fn owner<'i>(left: &'i [InputName], name: &str, word: &Term) -> Result<&'i str, Refusal> {
    let declares = |input: &&InputName| input.schema.columns.iter().any(|own| own == name);
    let mut owners = Vec::from_iter(left.iter().filter(declares));
    if owners.is_empty() {
        owners.extend(left.iter().filter(|input| !input.schema.is_closed));
    }
    match owners.as_slice() {
        [only] => Ok(&only.name),
        [] => Err(word.refuse(format!("no table before this join has the column '{name}'"))),
        _ => Err(word
            .refuse(format!(
                "several tables before this join can have the column '{name}'"
            ))
            .suggest("write the equalities after ON")),
    }
}
