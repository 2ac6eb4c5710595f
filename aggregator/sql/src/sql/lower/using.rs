//! The columns of `JOIN … USING`. Each yields an equality, and merges two columns into one.

use streamgauge_formats::decode::naming::InputName;
use streamgauge_logical_plan::declaration::{COLUMNS_MAX, JoinKind};
use streamgauge_logical_plan::logical::{NamedScalar, Project};
use streamgauge_logical_plan::syntax::{Binding, Expr, JoinClause, Refusal, Word};

use super::Lowering;

/// The columns merged by USING in a FROM clause, in the order in which `*` lists them.
#[derive(Default)]
pub struct Merged(Vec<MergedColumn>);

struct MergedColumn {
    name: String,
    /// The qualified input columns that this merged column replaces.
    replaced: Vec<Expr>,
    /// The columns that supply the value. If there are several, COALESCE combines them.
    values: Vec<Expr>,
}

impl Merged {
    /// Merges the USING or NATURAL columns of a join, and returns the equalities for its condition.
    pub fn add(
        &mut self,
        join: &JoinClause,
        left: &[InputName],
        right: &[InputName],
        lowering: &Lowering<'_>,
    ) -> Result<Vec<Expr>, Refusal> {
        let (word, mut equalities) = (&join.word, Vec::new());
        let using = match join.is_natural {
            true => common_columns(left, right, lowering, word)?,
            false => join.using.clone(),
        };
        if self.0.len() + using.len() > COLUMNS_MAX {
            return Err(word.refuse(format!("USING has more than {COLUMNS_MAX} columns")));
        }
        for (position, name) in using.iter().enumerate() {
            let qualified = |table: &str| word.column_of(table, name);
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
            equalities.push(word.infix("=", &[column.value(word), right.clone()]));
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

    /// If `column` is the unqualified name of a merged column, returns the expression for its
    /// value.
    pub(super) fn resolved(&self, column: &Expr) -> Option<Expr> {
        Some(column.with_root(self.find(column)?.value(&column.word())))
    }

    /// The alias that preserves a SELECT column's name if [`Merged::resolved`] makes it a COALESCE.
    pub(super) fn alias_of(&self, expr: &Expr) -> Option<Word> {
        self.find(expr)
            .filter(|it| expr.is_path() && it.values.len() > 1)
            .map(|_| expr.word())
    }

    /// Puts the merged columns first in `*`, in place of those that they replace.
    pub(super) fn star(&self, mut all: Project, place: &Word) -> Project {
        let replaced = self.0.iter().flat_map(|column| &column.replaced);
        let replaced = Vec::from_iter(replaced.map(Expr::text));
        all.columns
            .retain(|column| replaced.iter().all(|it| it.text != column.expression.text));
        let merged = self.0.iter();
        let merged = merged.map(|it| NamedScalar::new(&it.name, it.value(place).to_scalar(None)));
        all.columns.splice(0..0, merged);
        all
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|it| it.name == name)
    }

    fn find(&self, column: &Expr) -> Option<&MergedColumn> {
        let is_input = matches!(column.binding(), Binding::Input { .. });
        self.0
            .iter()
            .find(|it| is_input && column.names() == [&it.name])
    }
}

impl MergedColumn {
    fn value(&self, place: &Word) -> Expr {
        match self.values.as_slice() {
            [only] => only.clone(),
            values => place.call("COALESCE", values),
        }
    }
}

/// The column names that both sides of a NATURAL JOIN share.
fn common_columns(
    left: &[InputName],
    right: &[InputName],
    lowering: &Lowering<'_>,
    word: &Word,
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
        if is_shared && !lowering.internal.contains(name) && !common.contains(name) {
            common.push(name.clone());
        }
    }
    Ok(common)
}

/// The name of the only input that declares column `name`, or else of the only schemaless one.
fn owner<'i>(left: &'i [InputName], name: &str, word: &Word) -> Result<&'i str, Refusal> {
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
