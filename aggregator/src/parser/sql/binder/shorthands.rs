//! Writes out `ORDER BY ALL`, `DISTINCT ON`, and GROUP BY a sampled object.
//!
//! `DISTINCT ON (k) … ORDER BY k, t` becomes `QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY t)
//! = 1`.

use super::Binder;
use super::scope::Presence;
use crate::formats::decode::PathStep;
use crate::parser::sql::refusal::Refusal;
use crate::parser::sql::syntax::{Binding, Expr, Kind, Select, Word};
use crate::query::declaration::COLUMNS_MAX;

/// The most nodes that the keys of DISTINCT ON may add to a SELECT.
const ADDED_NODES_MAX: usize = 10_000;

impl Binder<'_> {
    /// `is_shown` says that ORDER BY sorts the results of an ad hoc query.
    pub(super) fn expand_shorthands(
        &self,
        select: &mut Select,
        is_shown: bool,
    ) -> Result<(), Refusal> {
        if let [key] = &select.tail.order_by[..]
            && select.means_all(std::slice::from_ref(key.operand()))
            && self.find(key.operand()).presence > Presence::Sampled
            && self.meaning.corrects(key)
        {
            if select.star().is_some() {
                return Err(key
                    .refuse("ORDER BY ALL cannot stand beside *")
                    .suggest("name the columns"));
            }
            let positions =
                (1..=select.selected.len()).map(|it| key.with_operand(key.word().number(it)));
            select.tail.order_by = positions.collect();
        }
        if let Some((word, keys)) = &select.distinct_on {
            // A job stores the outer values of a subquery in text order, with these last.
            let is_stored = self.samples.is_none() && self.scopes.len() > 1;
            select.qualify = Some(first_of_each(keys, select, word)?.replaced(|it| {
                (is_stored && it.is_column() && self.is_outer(it))
                    .then(|| it.clone().with_span(usize::MAX..usize::MAX))
            }));
            if !is_shown && select.tail.count().is_none() {
                select.tail.order_by.clear();
            }
        }
        Ok(())
    }

    /// A key of GROUP BY is a single value, unless its expression can give an object or an array.
    /// So a field that holds those is written `ARRAY[field][1]`, which a job reads in the same way.
    pub(super) fn group_by_nested(&mut self, select: &mut Select) {
        let whole = select
            .keys()
            .iter()
            .chain(select.items().map(|it| &it.expr));
        let fields = Vec::from_iter(whole.filter(|it| self.holds_nested(it)).cloned());
        if fields.is_empty() || select.keys().is_empty() {
            return;
        }
        let (edits, is_field) = (&mut self.findings.edits, |expr: &Expr| {
            expr.is_column() && fields.iter().any(|it| it.is_equivalent(expr))
        });
        for item in select
            .items_mut()
            .filter(|it| it.alias.is_none() && is_field(&it.expr))
        {
            edits.add_alias(&item.expr, &item.name());
            item.alias = Some(item.expr.word().named(&item.name()));
        }
        let mut rewrite = |expr: &mut Expr| {
            *expr = expr.replaced(|it| {
                if it.is_aggregate() {
                    return Some(it.clone());
                }
                let operands = is_field(it).then(|| [it.clone(), it.word().number(1)])?;
                let whole = it
                    .word()
                    .node(Kind::Access, "ARRAY [ ? ] [ ? ]", &operands)
                    .with_span(it.span());
                edits.respell(&whole);
                Some(whole)
            })
        };
        select.items_mut().for_each(|it| rewrite(&mut it.expr));
        let grouping = select
            .grouping
            .iter_mut()
            .flat_map(|it| it.by.iter_mut().chain(&mut it.having));
        grouping
            .chain(&mut select.qualify)
            .chain(&mut select.tail.order_by)
            .for_each(rewrite);
    }

    /// True for a field in which the samples have an object or an array.
    fn holds_nested(&self, field: &Expr) -> bool {
        let (Binding::Input { column, .. }, Some(samples)) = (field.binding(), self.samples) else {
            return false;
        };
        let inputs = self.scopes.last().into_iter().flat_map(|it| &it.inputs);
        let mut topics = inputs
            .filter(|it| column.table.as_ref() == Some(&it.alias))
            .flat_map(|it| it.topics.iter().flatten());
        let [PathStep::Field(name)] = &column.path[..] else {
            return false;
        };
        topics.any(|topic| samples.nested.contains(&(topic.clone(), name.clone())))
    }
}

fn first_of_each(keys: &[Expr], select: &Select, word: &Word) -> Result<Expr, Refusal> {
    if select.qualify.is_some() {
        let refusal = word.refuse("DISTINCT ON cannot stand beside QUALIFY");
        return Err(refusal.suggest("write one of them in a subquery"));
    }
    let mut budget = ADDED_NODES_MAX;
    let mut expression = |key: &Expr| {
        let expr = selected_by(key, select)?;
        let too_long = || word.refuse("DISTINCT ON is too long once its columns are written out");
        budget = budget
            .checked_sub(expr.nodes().count())
            .filter(|_| keys.len() <= COLUMNS_MAX)
            .ok_or_else(too_long)?;
        Ok::<_, Refusal>(expr.clone())
    };
    let keys = keys
        .iter()
        .map(&mut expression)
        .collect::<Result<Vec<_>, _>>()?;
    let mut order = Vec::new();
    for key in &select.tail.order_by {
        let value = expression(key.operand())?;
        // A key of the partition orders nothing, and would hide a deduplication by time.
        if !keys.iter().any(|known| known.is_spelled_as(&value)) {
            order.push(key.with_operand(value));
        }
    }
    if order.is_empty() {
        order.extend(keys.iter().map(Expr::ascending));
    }
    let number = word.over(&word.call("ROW_NUMBER", &[]), &keys, &order);
    Ok(word.infix("=", &[number, word.number(1)]))
}

/// The expression that a key stands for, if it is a position or an alias.
fn selected_by<'s>(key: &'s Expr, select: &'s Select) -> Result<&'s Expr, Refusal> {
    let Some(number) = key.number() else {
        let item = select
            .items()
            .find(|it| it.alias.is_some() && it.alias() == key.name());
        return Ok(item.map_or(key, |it| &it.expr));
    };
    let mut before_star = select
        .items()
        .take(select.star().map_or(usize::MAX, |it| it.0));
    let item = before_star.find(|it| number.parse() == Ok(it.position + 1));
    item.map(|it| &it.expr)
        .ok_or_else(|| key.refuse(format!("SELECT names no column {number}")))
}
