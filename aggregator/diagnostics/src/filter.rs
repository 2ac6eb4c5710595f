//! Finds a condition that filters out every row.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_common::diagnostic::shortened;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::expression::{Expression, Node};
use streamgauge_physical_plan::observed::{Observed, Place};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_stream::combine::CombinerCounters;

use crate::fields::is_missing;
use crate::sites::{Site, sample_values, sites};
use crate::{Warning, WarningKind, count_text};

/// A warning shows at most this many fields of the condition, and this many values of each.
const EXAMPLES_MAX: usize = 3;
/// A warning quotes at most this much of a condition, which may be a long block list.
const CONDITION_BYTES_MAX: usize = 400;

/// A warning for each condition that has filtered out rows and kept none.
pub(crate) fn all_left_out(plan: &Plan, counters: &CombinerCounters) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for site in sites(plan) {
        let count = count_if_none_kept(plan, counters, site.place).filter(|count| *count > 0);
        let clause_over_results = match (site.place, &plan.tree) {
            (Place::Node(at), Some(tree)) => {
                let nodes = tree.down_to_aggregation(Some(at));
                (!nodes.is_empty()).then(|| tree.clause_above(&nodes, &plan.wording))
            }
            _ => None,
        };
        let warning = count.and_then(|count| match clause_over_results {
            Some(clause) => {
                let conditions = site.having.iter().chain(&site.conditions).copied();
                on_results(count, clause, &Vec::from_iter(conditions))
            }
            None => on_where(plan, &counters.observed, &site, count),
        });
        // A view that is used twice has its condition twice.
        let warning = warning.filter(|warning| !warnings.contains(warning));
        warnings.extend(warning);
    }
    warnings
}

/// The warning for a condition that filtered out all `count` results. `clause` is `having`, or the
/// `where` of an outer query.
pub(crate) fn on_results(count: u64, clause: &str, conditions: &[&Expression]) -> Option<Warning> {
    let results = count_text(count, "result");
    let summary = format!("{results} filtered by {clause}, and none kept");
    let (kind, advice) = (WarningKind::AllLeftOutByHaving, never_true(conditions)?);
    Some(Warning::new(kind, summary, &advice))
}

fn on_where(plan: &Plan, observed: &Observed, site: &Site<'_>, count: u64) -> Option<Warning> {
    let mut advice = never_true(&site.conditions)?;
    let examples = examples(plan, observed, site);
    if site
        .conditions
        .iter()
        .any(|it| it.text().to_uppercase().ends_with("= NULL"))
    {
        advice.push_str(": test for NULL with IS NULL or IS NOT NULL");
    } else if !examples.is_empty() {
        advice.push_str(&format!(": in recent records, {}", examples.join(", and ")));
    }
    // Omit the hint if the condition reads a missing field, which has its own warning and hint.
    for condition in &site.conditions {
        condition.node.visit(&mut |node| {
            if matches!(node, Node::Field { name, .. } if is_missing(plan, observed, name)) {
                advice.clear();
            }
        });
    }
    let records = match site.place {
        Place::Input(_) | Place::Changelog(_) => count_text(count, "record"),
        Place::Node(_) => count_text(count, "row"),
    };
    let summary = format!("{records} filtered by where, and none kept");
    Some(Warning::new(
        WarningKind::AllLeftOutByWhere,
        summary,
        &advice,
    ))
}

fn never_true(conjuncts: &[&Expression]) -> Option<String> {
    let text = Vec::from_iter(conjuncts.iter().map(|part| part.text())).join(" AND ");
    // Do not warn about conditions that the planner generates, for NOT EXISTS and the like.
    let own = ["$subquery", "$value", "$outer", "$limit", "$last"];
    if text.is_empty() || own.iter().any(|name| text.contains(name)) {
        return None;
    }
    // The planner's names for the results of calls, such as "$1", mean nothing to the user.
    Some(match text.contains("\"$") {
        true => "the condition on a window function or an aggregate was never true".to_owned(),
        false if text.len() > CONDITION_BYTES_MAX => {
            format!("`{}` was never true", shortened(&text))
        }
        false => format!("`{text}` was never true"),
    })
}

/// The number of rows that the condition at `place` filtered out; `None` if it kept any.
fn count_if_none_kept(plan: &Plan, counters: &CombinerCounters, place: Place) -> Option<u64> {
    let decoded = &counters.observed.decoded;
    if place != Place::Input(0) || plan.inputs().len() > 1 {
        let passage = counters.observed.passages.get(&place)?;
        // An input's offset counts include header lines, so cap the count at the decoded rows.
        let count = match place {
            Place::Input(input) => passage.left_out.min(*decoded.get(input)?),
            Place::Changelog(_) | Place::Node(_) => passage.left_out,
        };
        return (passage.kept == 0).then_some(count);
    }
    // Unlike the offset counts, combine's counters count each `unnest` element and need no flush.
    let left_out = counters.filtered.saturating_sub(counters.observed.skipped);
    // Count only errors in `where`: any other unreadable record may have met the condition.
    let bad = counters.bad.iter().filter(|it| it.0.starts_with("where"));
    let bad: u64 = bad.map(|(_, records)| records.count).sum();
    // A filtered record that has no time counts as skipped.
    let kept_none = counters.rows_out == 0 && counters.filtered + bad >= decoded.iter().sum();
    kept_none.then_some(left_out)
}

/// Describes the sample values of the conditions' fields, as in `status is 'PAID' or 'OPEN'`.
fn examples(plan: &Plan, observed: &Observed, site: &Site<'_>) -> Vec<String> {
    let mut fields = BTreeMap::new();
    for condition in &site.conditions {
        condition.node.visit(&mut |node| {
            if let Node::Field { name, .. } = node {
                fields.insert(name, node);
            }
        });
    }
    let examples = fields.into_iter().filter_map(|(name, node)| {
        let values = sample_values(plan, observed, site.place, node);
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
