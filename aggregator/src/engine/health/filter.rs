//! Finds a `where` that leaves out every record.

use std::collections::{BTreeMap, BTreeSet};

use super::texts::sample_values;
use super::{Warning, WarningKind, count_text};
use crate::compiled::observed::Observed;
use crate::compiled::plan::Plan;
use crate::engine::combine::CombinerCounters;
use crate::query::expression::{Expression, Node};
use crate::types::diagnostic::shortened;
use crate::types::value::Value;

/// The most fields of the condition, and the most values of each, that a warning shows.
const EXAMPLES_MAX: usize = 3;

/// The parts of `where`.
pub(super) fn conditions(plan: &Plan) -> Vec<&Expression> {
    let of_flow = plan.flow.iter().flat_map(|flow| {
        let early = flow.inputs.iter().flat_map(|input| &input.filter.0);
        early.chain(&flow.filter.0)
    });
    plan.predicate.iter().chain(of_flow).collect()
}

pub(super) fn all_left_out(plan: &Plan, counters: &CombinerCounters) -> Option<Warning> {
    let conditions = conditions(plan);
    let filtered = counters.left_out_by_where();
    if conditions.is_empty() || filtered == 0 || has_kept_some(plan, counters) {
        return None;
    }
    let texts: Vec<&str> = conditions.iter().map(|part| part.text()).collect();
    let mut advice = format!("`{}` was never true", texts.join(" AND "));
    let examples = examples(plan, &counters.observed, &conditions);
    if !examples.is_empty() {
        advice.push_str(&format!(": in recent records, {}", examples.join(", and ")));
    }
    let records = count_text(filtered, "record");
    let summary = format!("{records} left out by where, and none kept");
    Some(Warning::new(
        WarningKind::AllLeftOutByWhere,
        summary,
        &advice,
    ))
}

fn has_kept_some(plan: &Plan, counters: &CombinerCounters) -> bool {
    let decoded = &counters.observed.decoded;
    if let Some(flow) = plan.flow.as_ref().filter(|flow| flow.inputs.len() > 1) {
        let inputs = flow.inputs.iter().zip(decoded);
        let filtering = inputs.filter(|(input, _)| !input.filter.is_empty());
        return counters.left_out_by_where() < filtering.map(|(_, rows)| rows).sum();
    }
    let bad: u64 = counters.bad.values().map(|records| records.count).sum();
    // `bad` also has records that were never decoded, so the difference alone may miss some rows.
    counters.rows_out > 0 || counters.left_out_by_where() + bad < decoded.iter().sum()
}

/// Such as `status is 'PAID' or 'OPEN'`, for the fields of the conditions.
fn examples(plan: &Plan, observed: &Observed, conditions: &[&Expression]) -> Vec<String> {
    let mut fields = BTreeMap::new();
    for condition in conditions {
        condition.node.visit(&mut |node| {
            if let Node::Field { name, .. } = node {
                fields.insert(name, node);
            }
        });
    }
    let examples = fields.into_iter().filter_map(|(name, node)| {
        let values = sample_values(plan, observed, node);
        let values: BTreeSet<String> = values.iter().map(literal).collect();
        let mut shown: Vec<&str> = values.iter().map(String::as_str).collect();
        if shown.len() > EXAMPLES_MAX {
            shown.truncate(EXAMPLES_MAX);
            shown.push("…");
        }
        (!shown.is_empty()).then(|| format!("{name} is {}", shown.join(" or ")))
    });
    examples.take(EXAMPLES_MAX).collect()
}

fn literal(value: &Value<'_>) -> String {
    match value {
        Value::String(text) => format!("'{}'", shortened(text)),
        other => shortened(&other.to_json()),
    }
}
