//! Matches GROUP BY keys with SELECT columns: ALL, positions, and references to the same column
//! with and without a table qualifier.

use streamgauge_logical_plan::logical::Relation;
use streamgauge_logical_plan::syntax::{Binding, Expr, Item, Refusal, Select, Word};

use super::Lowering;
use super::block::{expand_all, expanded};
use super::grouping_sets::{GroupingSets, WRITTEN_NODES_MAX, too_long};

impl Lowering<'_> {
    /// Expands GROUP BY into grouping sets. Returns `None` with the legacy planner, which accepts
    /// only plain expressions there.
    pub(super) fn grouping_sets(
        &self,
        select: &Select,
        input: &Relation,
        word: &Word,
    ) -> Result<Option<GroupingSets>, Refusal> {
        if self.is_legacy() {
            return Ok(None);
        }
        if select.means_all(select.keys()) {
            let is_constant = |it: &Expr| {
                input
                    .columns_of(&self.scalar(it))
                    .is_ok_and(|it| it.is_empty())
            };
            let keys = select.items().map(|it| it.expr.clone());
            let keys = Vec::from_iter(
                keys.filter(|it| !it.has_aggregate() && !it.has_over() && !is_constant(it)),
            );
            return GroupingSets::read(&keys, &|key| Ok(key.clone()), self, word).map(Some);
        }
        let resolve = |key: &Expr| match key.number() {
            Some(number) => {
                let item = select
                    .items()
                    .find(|it| number.parse() == Ok(it.position + 1));
                item.map(as_key)
                    .ok_or_else(|| key.refuse(format!("SELECT has no column {number}")))
            }
            None if key.unnested().number().is_some() => Ok(key.clone()),
            None if select.items().any(|it| it.expr.is_spelled_as(key)) => Ok(key.clone()),
            None => Ok(self.without_parentheses(key).clone()),
        };
        GroupingSets::read(select.keys(), &resolve, self, word).map(Some)
    }

    /// For a join: qualifies each key column in `expr` exactly as GROUP BY does. Aggregates are
    /// named after the resulting text.
    pub(super) fn spelled_as_keys(&self, expr: &Expr, keys: &[Expr]) -> Expr {
        let columns = || keys.iter().flat_map(Expr::columns);
        expr.replaced(|node| {
            let is_free = node.is_column() && !columns().any(|key| key.is_spelled_as(node));
            let is_same =
                |key: &&Expr| key.is_qualified() != node.is_qualified() && key.is_equivalent(node);
            is_free.then(|| columns().find(is_same).map(Expr::spaced))?
        })
    }
}

/// Converts a SELECT item to a GROUP BY key. A number gets parentheses, so it is not a position.
pub(super) fn as_key(item: &Item) -> Expr {
    match item.expr.number() {
        Some(_) => item.expr.word().nested(item.expr.clone()),
        None => item.expr.clone(),
    }
}

/// Replaces aliases by their expressions in SELECT, GROUP BY, WHERE and HAVING.
pub(super) fn expand_aliases(select: &mut Select) -> Result<(), Refusal> {
    let written = Vec::from_iter(select.items().cloned());
    let mut values = Vec::from_iter(written.iter().map(|it| it.expr.clone()));
    expand_all(&mut values, &written, false)?;
    for (item, value) in select.items_mut().zip(values) {
        item.replace(value);
    }
    let items = Vec::from_iter(select.items().cloned());
    for key in select.grouping.iter_mut().flat_map(|it| &mut it.by) {
        *key = key.rewritten(&mut |node, is_alone| match node.binding() {
            Binding::Alias(position) if is_alone && node.is_path() => {
                Ok(items.iter().find(|it| it.position == *position).map(as_key))
            }
            Binding::Alias(_) => expanded(node, &items, false).map(Some),
            _ => Ok(None),
        })?;
        if key.nodes().nth(WRITTEN_NODES_MAX).is_some() {
            return Err(too_long(&key.word()));
        }
    }
    let having = select.grouping.iter_mut().flat_map(|it| &mut it.having);
    for condition in select.predicate.iter_mut().chain(having) {
        *condition = expanded(condition, &items, false)?;
    }
    Ok(())
}
