//! The kinds of values in sampled records of undeclared topics, and the SQL rewrites that make a
//! job, which has no samples, treat them in the same way.

use std::collections::BTreeMap;

use indexmap::IndexMap;
use streamgauge_common::timestamp::{Epoch, Unit};
use streamgauge_common::value::read_number;
use streamgauge_formats::decode::{PathStep, children};
use streamgauge_logical_plan::expression::unescaped;
use streamgauge_logical_plan::syntax::{Binding, Expr, Kind, Select};

use super::Binder;

/// The top-level fields in sampled records of each topic, in the order in which they appear.
#[derive(Clone, Debug, Default)]
pub struct Samples(BTreeMap<String, IndexMap<String, Values>>);

/// A summary of one field's sampled values.
#[derive(Clone, Copy, Debug, Default)]
struct Values {
    has_nested: bool,
    /// True if the field's numbers cannot all be epoch times of the same unit.
    has_amounts: bool,
    unit: Option<Unit>,
}

impl Samples {
    /// Adds the members of a JSON object.
    pub fn add_record(&mut self, topic: &str, json: &str) {
        for (name, value) in children(json).into_iter().flatten() {
            let values = self.values(topic, &unescaped(name));
            values.has_nested |= value.starts_with(['{', '[']);
            if let Some(number) = read_number(value) {
                let unit = Epoch::of(&number).map(|it| it.unit);
                values.has_amounts |=
                    unit.is_none_or(|unit| *values.unit.get_or_insert(unit) != unit);
            }
        }
    }

    /// Adds a field whose values are not known.
    pub fn add_field(&mut self, topic: &str, name: &str) {
        self.values(topic, name);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn of_names(topics: &BTreeMap<String, Vec<String>>) -> Samples {
        let fields = |names: &[String]| {
            names
                .iter()
                .map(|it| (it.clone(), Values::default()))
                .collect()
        };
        Samples(
            topics
                .iter()
                .map(|(topic, names)| (topic.clone(), fields(names)))
                .collect(),
        )
    }

    pub fn names(&self, topic: &str) -> Option<impl Iterator<Item = &String> + use<'_>> {
        self.0.get(topic).map(IndexMap::keys)
    }

    fn values(&mut self, topic: &str, name: &str) -> &mut Values {
        self.0
            .entry(topic.to_owned())
            .or_default()
            .entry(name.to_owned())
            .or_default()
    }
}

impl Binder<'_> {
    /// Rewrites a field whose samples hold objects or arrays as `ARRAY[field][1]` in a grouped
    /// SELECT. A GROUP BY key must be a scalar unless its expression can return an object or an
    /// array, as this one can. A job reads the rewritten text in the same way.
    pub(super) fn group_by_nested(&mut self, select: &mut Select) {
        let whole = select
            .keys()
            .iter()
            .chain(select.items().map(|it| &it.expr));
        let fields = Vec::from_iter(
            whole
                .filter(|it| self.values_of(it).is_some_and(|it| it.has_nested))
                .cloned(),
        );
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

    /// Adds a `+` sign in `OVER (ORDER BY field)` if the field's samples are not epoch times.
    /// Without a sign, a job treats the field as a time.
    pub(super) fn order_by_amounts(&mut self, select: &Select) {
        // Skip queries with QUALIFY: they are usually a top-N, which can sort any values.
        let nodes = select.items().flat_map(|it| it.expr.nodes());
        let windows = nodes.chain(select.windows.iter().map(|it| &it.1));
        for window in windows
            .filter(|it| matches!(it.kind(), Kind::Window { .. }) && select.qualify.is_none())
        {
            let keys = window.operands().into_iter();
            if let [key] =
                Vec::from_iter(keys.filter(|it| matches!(it.kind(), Kind::SortKey { .. })))[..]
                && let (field, (false, _)) = (key.operand(), key.direction())
                && self.values_of(field).is_some_and(|it| it.has_amounts)
            {
                let signed = field
                    .word()
                    .node(Kind::Other, "+ ?", std::slice::from_ref(field));
                self.findings.edits.respell(&signed.with_span(field.span()));
            }
        }
    }

    /// The summary of a field's sampled values; `None` if the expression is not a sampled field.
    fn values_of(&self, field: &Expr) -> Option<Values> {
        let Binding::Input { column, .. } = field.binding() else {
            return None;
        };
        let [PathStep::Field(name)] = &column.path[..] else {
            return None;
        };
        let input = self
            .scopes
            .last()?
            .inputs
            .iter()
            .find(|it| column.table.as_ref() == Some(&it.alias))?;
        let mut topics = input
            .topics
            .iter()
            .flatten()
            .filter(|_| !input.columns.contains(name));
        topics.find_map(|topic| self.samples?.0.get(topic)?.get(name).copied())
    }
}
