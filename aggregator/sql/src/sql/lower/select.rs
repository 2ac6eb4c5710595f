//! Builds an aggregation that writes a job's results directly. Its columns are the window bounds,
//! all group keys, and then the other columns of SELECT.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_logical_plan::expression::quoted;
use streamgauge_logical_plan::logical::{Aggregate, NamedScalar, Relation, Scalar, WINDOW_COLUMNS};
use streamgauge_logical_plan::syntax::{Binding, Expr, Item, Refusal, Select};

use super::grouping::Grouped;
use super::grouping_sets::is_grouping;
use super::query::Target;
use super::window::window_column;

impl Grouped<'_> {
    /// Builds the aggregation that writes the job's results, or returns `None` if it needs a
    /// projection above it. If only a column name requires that, prepends the window bounds to
    /// `select`.
    pub fn results(
        &self,
        select: &mut Select,
        input: &Relation,
        target: Target<'_>,
    ) -> Result<Option<Aggregate>, Refusal> {
        let lowering = self.lowering;
        // Results include the window bounds however names are spelled, except in older jobs.
        let keeps_bounds = |expr: &Expr| self.window.is_some() && lowering.meaning.corrects(expr);
        let mut items = Vec::from_iter(select.items().cloned());
        for (item, name) in items.iter_mut().zip(target.names) {
            item.alias = Some(item.expr.word().named(name));
        }
        if !target.takes_results
            || select.has_steps_after_grouping()
            || self.is_per_window(input)
            || self.sets.as_ref().is_some_and(|it| {
                it.has_several() || select.results().flat_map(Expr::nodes).any(is_grouping)
            })
            || !target.names.is_empty() && target.names.len() != items.len()
            || self.respelled.as_ref().is_some_and(|it| !keeps_bounds(it))
            || items
                .iter()
                .any(|it| !it.has_plain_name() && !keeps_bounds(&it.expr))
        {
            return Ok(None);
        }
        // `revision` is a built-in result column. Only an aggregate of a flat query may replace it.
        let is_reserved = |it: &&Item| {
            it.name() == "revision"
                && (!lowering.is_flat
                    || self.group_of(&it.expr).is_some() && keeps_bounds(&it.expr))
        };
        if let Some(item) = items.iter().find(is_reserved) {
            if target.names.is_empty() && keeps_bounds(&item.expr) {
                add_bounds(select);
            }
            return Ok(None);
        }
        match self.clone().into_results(&items, select) {
            Err(refusal) if refusal.needs_projection || !target.names.is_empty() => Ok(None),
            Ok(_) if self.selects_only_groups(select, input) => Ok(None),
            // Leave duplicate names to the projection, which renames the columns or reports an
            // error.
            Ok(_)
                if has_clash(&items)
                    && target.names.is_empty()
                    && !lowering.is_legacy()
                    && !lowering.is_flat =>
            {
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// True if the SELECT has no aggregate, not even a call that could be a misspelled one.
    fn selects_only_groups(&self, select: &Select, input: &Relation) -> bool {
        let is_plain = |item: &Item| {
            let has_bound = item.expr.nodes().any(|it| window_column(it).is_some());
            has_bound || input.inputs_of(&self.lowering.scalar(&item.expr)).is_ok()
        };
        !self.lowering.is_legacy()
            && !select.results().any(Expr::has_aggregate)
            && select.items().all(is_plain)
    }

    fn into_results(mut self, items: &[Item], select: &Select) -> Result<Aggregate, Refusal> {
        for at in 0..self.groups.len() {
            self.groups[at].name = self.result_name(&self.groups[at].key, items)?;
        }
        let columns = self.columns(items)?;
        let groups = self.groups.iter().map(|group| &group.name);
        let mut all = groups
            .clone()
            .chain(columns.iter().map(|column| &column.name));
        let hides_bound =
            self.window.is_some() && all.any(|name| WINDOW_COLUMNS[..2].contains(&&**name));
        if columns.is_empty() || has_duplicate(groups) || hides_bound {
            return Err(Refusal::default().needs_projection());
        }
        let having = select
            .having()
            .map(|it| self.over_results(it, items))
            .transpose()?;
        Ok(Aggregate {
            having,
            ..self.aggregate(columns)?
        })
    }

    /// The result name of a group key: its name in SELECT, or else its field name.
    fn result_name(&self, key: &Expr, items: &[Item]) -> Result<String, Refusal> {
        let is_key = |item: &&Item| self.lowering.is_same(&item.expr, key);
        let may_name =
            |item: &&Item| item.alias.is_some() || item.expr.path_name() == key.path_name();
        let name = items
            .iter()
            .filter(may_name)
            .find(is_key)
            .map(Item::name)
            .or_else(|| key.path_name());
        let name = name.ok_or_else(|| Refusal::default().needs_projection())?;
        // The key is in the result even if SELECT omits it, so no other column may take its name.
        let Some(Item {
            expr,
            alias: Some(alias),
            ..
        }) = items
            .iter()
            .find(|it| it.alias() == Some(&name) && !is_key(it))
        else {
            return Ok(name);
        };
        let refusal = alias.refuse(format!(
            "GROUP BY reads '{name}' as a column of the input, not as this alias"
        ));
        let refusal = refusal.suggest(format!("write {} in GROUP BY", expr.text().text));
        // If the aliased expression is valid, a projection above can resolve the name clash.
        let is_valid = expr
            .nodes()
            .any(|it| it.is_aggregate() || self.group_of(it).is_some());
        Err(if is_valid {
            refusal.needs_projection()
        } else {
            refusal
        })
    }

    /// The columns of the result besides the groups and the bounds of the window.
    fn columns(&self, items: &[Item]) -> Result<Vec<NamedScalar>, Refusal> {
        let mut columns = Vec::new();
        for item in items {
            let expression = self.over_results(&item.expr, items)?;
            let (name, group, field) = (
                item.name(),
                self.group_of(&item.expr),
                expression.text.as_str(),
            );
            // Skip the group keys, `window_start` and `window_end`, which every result already has.
            let is_bound = self.window.is_some() && WINDOW_COLUMNS[..2].contains(&field);
            if is_bound && item.alias().is_none_or(|it| it == field)
                || group.is_some_and(|it| it.name == name)
            {
                continue;
            }
            let is_column = WINDOW_COLUMNS.contains(&field)
                || items.iter().any(|it| {
                    it.alias()
                        .is_some_and(|it| quoted(it) == field || it == field)
                });
            if group.is_none()
                && item.expr.is_path()
                && item.expr.field_name().is_some()
                && (!is_column || field == name)
            {
                let refusal = item.expr.refuse(format!("'{field}' is not in GROUP BY"));
                return Err(
                    refusal.suggest(format!("add it there, or take an aggregate: MAX({field})"))
                );
            }
            columns.push(NamedScalar { name, expression });
        }
        Ok(columns)
    }

    /// Lowers an expression over the result columns. Group keys and window bounds are replaced by
    /// their result names; the arguments of aggregates are unchanged.
    fn over_results(&self, expr: &Expr, items: &[Item]) -> Result<Scalar, Refusal> {
        let rewritten = expr.rewritten(&mut |node, is_alone| {
            let name = match (
                self.lowering.auxiliary(node, self.window.as_ref())?,
                node.binding(),
            ) {
                (Some(column), _) => Some(column.to_owned()),
                _ if node.is_aggregate() => {
                    return self.check_over_records(node).map(|()| Some(node.clone()));
                }
                (_, Binding::Result(position)) if node.is_path() => items
                    .iter()
                    .find(|it| it.position == *position)
                    .map(Item::name),
                _ => self
                    .group_at(node, is_alone)
                    .map(|group| group.name.clone()),
            };
            Ok(name.map(|name| {
                if node.name() == Some(&name) {
                    node.clone()
                } else {
                    node.renamed(&name)
                }
            }))
        });
        Ok(self.lowering.scalar(&rewritten?))
    }
}

fn add_bounds(select: &mut Select) {
    for name in WINDOW_COLUMNS[..2].iter().rev() {
        if select.items().all(|it| it.name() != *name) {
            select.add_item(select.word.column(name), None);
            select.selected.rotate_right(1);
        }
    }
}

/// True if two columns have the same name.
pub(super) fn has_duplicate<T: Ord>(mut names: impl Iterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    names.any(|name| !seen.insert(name))
}

/// True if two different expressions have the same name.
fn has_clash(items: &[Item]) -> bool {
    let mut seen = BTreeMap::new();
    items.iter().any(|it| {
        !seen
            .entry(it.name())
            .or_insert(&it.expr)
            .is_spelled_as(&it.expr)
    })
}
