//! Finds the keys that WHERE selects in a query over upserts, so that a broker can look them up.

use std::collections::BTreeMap;

use streamgauge_common::timestamp::Epoch;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::PathStep;
use streamgauge_logical_plan::expression::ranges::{Leaf, Monotone, Slots};
use streamgauge_logical_plan::expression::{CastTarget, Comparison, Node, TimeForm};
use streamgauge_physical_plan::plan::Plan;

use super::demand::loaded;

/// The column values that WHERE selects. The query returns the same rows if it reads only the last
/// record of each key that has these values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFilter {
    pub topic: String,
    /// The allowed values of each column, as [`Value::to_text`]. The columns need not be key
    /// columns.
    pub values: BTreeMap<String, Vec<String>>,
    /// True if the query needs the last record of every window of a selected key.
    pub has_windows: bool,
}

impl KeyFilter {
    /// `None` unless the plan reads one topic as upserts, and compares a column with constants.
    pub fn of(plan: &Plan) -> Option<KeyFilter> {
        let tree = plan.tree.as_ref()?;
        let ([input], [scan]) = (&tree.inputs[..], &tree.scans[..]) else {
            return None;
        };
        // Checking a subquery's outer names needs all records, since any of them may have the
        // field.
        let checks_names = scan.outer_names.iter().any(|it| !it.tables.is_empty());
        let takes_upserts = scan.is_changelog() || plan.latest.is_some();
        if !takes_upserts || scan.decodes_keys() || input.rows.unnests() || checks_names {
            return None;
        }
        let mut values = BTreeMap::new();
        if let Some(filter) = &scan.filter {
            collect(
                &filter.node,
                &|slot| input.monotone_field(slot),
                &mut values,
            );
        }
        if !scan.is_changelog() {
            let columns = loaded(tree, scan.parent.node, &input.monotone_columns());
            for condition in &input.filter.0 {
                let slots = |slot: usize| columns.get(slot)?.clone();
                collect(&condition.node, &slots, &mut values);
            }
        }
        let has_results = tree.logical.as_ref()?.root.scans().any(|it| it.has_results);
        (!values.is_empty()).then(|| KeyFilter {
            topic: input.source.topic.clone(),
            values,
            has_windows: plan.latest.is_some() || has_results,
        })
    }
}

/// Adds each column's allowed values to `values`. Only the first condition on a column counts.
fn collect(node: &Node, slots: Slots<'_>, values: &mut BTreeMap<String, Vec<String>>) {
    if let Node::And(parts) = node {
        parts.iter().for_each(|it| collect(it, slots, values));
    } else if let Some((column, allowed)) = allowed(node, slots) {
        values.entry(column).or_insert(allowed);
    }
}

/// If the condition limits one column to constants, returns that column and those constants.
fn allowed(node: &Node, slots: Slots<'_>) -> Option<(String, Vec<String>)> {
    match node {
        Node::Compare(Comparison::Equal | Comparison::NotDistinctFrom, left, right) => {
            let pair = |one, other| Some((column(one, slots)?, vec![constant(other, one)?]));
            pair(left, right).or_else(|| pair(right, left))
        }
        Node::InList {
            needle,
            list,
            negated: false,
            ..
        } => Some((
            column(needle, slots)?,
            list.iter()
                .map(|it| constant(it, needle))
                .collect::<Option<_>>()?,
        )),
        Node::IsNull(inner, false) => Some((column(inner, slots)?, vec![Value::Null.to_json()])),
        Node::Or(parts) => {
            let mut parts = parts.iter().map(|it| allowed(it, slots));
            let (name, mut values) = parts.next()??;
            for part in parts {
                values.extend(part.filter(|it| it.0 == name)?.1);
            }
            Some((name, values))
        }
        _ => None,
    }
}

fn column(node: &Node, slots: Slots<'_>) -> Option<String> {
    let field = match node {
        // A column that is compared with a time is wrapped in this cast, so look inside it.
        Node::Nested(inner) | Node::Cast(inner, CastTarget::Time(TimeForm::Epoch), _) => {
            return column(inner, slots);
        }
        Node::Field { slot, .. } => slots(*slot).filter(Monotone::is_plain)?,
        _ => return None,
    };
    match &field.leaf {
        Leaf::Field(path) => match &path[..] {
            [PathStep::Field(name)] => Some(name.clone()),
            _ => None,
        },
        _ => None,
    }
}

/// The text of a constant. `None` if it can equal a range of values, as a double can.
fn constant(node: &Node, column: &Node) -> Option<String> {
    let value = node.constant()?;
    let is_exact = match &value {
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::String(_) => true,
        Value::Decimal(_) => Epoch::of(&value).is_none(),
        Value::Timestamp(_) => matches!(column, Node::Cast(..)),
        _ => false,
    };
    is_exact.then(|| value.to_text().into_owned())
}
