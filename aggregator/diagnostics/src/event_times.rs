//! Finds columns that are ordered differently when read as event times, which are whole
//! milliseconds, and computations that lose sub-millisecond digits.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_common::timestamp::Epoch;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::expression::Node;
use streamgauge_logical_plan::logical::JoinBound;
use streamgauge_physical_plan::observed::{Observed, Place};
use streamgauge_physical_plan::plan::{EventTime, Plan};
use streamgauge_physical_plan::tree::Kind;

use crate::sites::{sample_values, sites};
use crate::{Warning, WarningKind};

pub(crate) fn misordered(plan: &Plan, observed: &Observed) -> Option<Warning> {
    let tree = plan.tree.as_ref()?;
    let is_joined = tree.nodes.iter().any(|node| {
        !node.has_exact_times()
            && matches!(&node.kind, Kind::Join(it)
        if matches!(it.bound, JoinBound::Interval { .. } | JoinBound::AsOfEventTime))
    });
    let mut compared = Vec::new();
    for (at, (scan, input)) in tree.scans.iter().zip(&tree.inputs).enumerate() {
        let is_sorted = scan.order_error.is_some();
        let (EventTime::Field { expression, .. }, true) =
            (&input.event_time, is_joined || is_sorted)
        else {
            continue;
        };
        let values = sample_values(plan, observed, Place::Input(at), &expression.node);
        if is_sorted && let Some(warning) = mixed_units(expression.text(), &values) {
            return Some(warning);
        }
        compared.extend(values);
    }
    let is_exact = !is_joined && tree.nodes.iter().any(|it| it.has_exact_times());
    within_millisecond(&compared, is_joined).filter(|_| !is_exact)
}

/// The warning for an expression that truncates sampled times to whole milliseconds. Computed times
/// are truncated, while comparisons and `a - b` use all digits.
pub(crate) fn truncated(plan: &Plan, observed: &Observed) -> Option<Warning> {
    sites(plan).iter().find_map(|site| {
        site.expressions.iter().find_map(|(_, expression)| {
            let sampled = |node: &Node| sample_values(plan, observed, site.place, node);
            let mut times = Vec::new();
            expression
                .node
                .visit(&mut |node| times.extend(truncated_operands(node, &sampled)));
            let mut values = times.into_iter().flat_map(sampled);
            let value = values.find(|it| it.exact_time().is_some_and(|(_, nanos)| nanos > 0))?;
            let summary = format!(
                "`{}` computed with times in whole milliseconds",
                expression.text()
            );
            let advice = format!(
                "{} has more digits; `a - b` alone gives milliseconds with all of them",
                value.to_json()
            );
            Some(Warning::new(WarningKind::Other, summary, &advice))
        })
    })
}

/// The operands that `node` truncates to milliseconds: those of `extract(EPOCH FROM a - b)`, and
/// those of a shifted or cast time that is compared with a time in the same millisecond.
fn truncated_operands<'n>(
    node: &'n Node,
    sampled: &dyn Fn(&Node) -> Vec<Value<'static>>,
) -> Vec<&'n Node> {
    let comparisons = match node {
        Node::Compare(_, left, right) => vec![[left, right]],
        Node::Between {
            value, low, high, ..
        } => vec![[value, low], [value, high]],
        Node::Arithmetic(_, duration, unit) => match (&**duration, &**unit) {
            (Node::Call(call), Node::Literal(unit))
                if call.function.name() == "date_diff" && unit.to_json() == "1000" =>
            {
                return call.arguments.iter().map(Node::as_written).collect();
            }
            _ => Vec::new(),
        },
        _ => Vec::new(),
    };
    let milliseconds = |side: &Node| {
        BTreeSet::from_iter(
            sampled(side)
                .iter()
                .filter_map(|it| Some(it.exact_time()?.0)),
        )
    };
    let mut operands = Vec::new();
    for sides @ [left, right] in comparisons {
        for side in sides {
            if let Node::Call(call) = side.as_written()
                && call.function.truncates_times()
                && !milliseconds(left).is_disjoint(&milliseconds(right))
            {
                operands.extend(call.arguments.iter().map(Node::as_written));
            }
        }
    }
    operands
}

/// The warning for a sort column of numbers, such as amounts, that were read as epoch times in
/// different units. The unit is inferred from each number's magnitude.
fn mixed_units(column: &str, values: &[Value<'_>]) -> Option<Warning> {
    let mut epochs = values
        .iter()
        .filter_map(|it| Some((it, Epoch::of(it)?.unit)));
    let (one, unit) = epochs.next()?;
    let (other, _) = epochs.find(|it| it.1 != unit)?;
    let advice = format!(
        "{} and {} were not ordered as numbers: if they are no times, declare the column as \
         DECIMAL or DOUBLE",
        one.to_json(),
        other.to_json()
    );
    let summary = format!("`ORDER BY {column}` read numbers as times in several units");
    Some(Warning::new(WarningKind::Other, summary, &advice))
}

/// The warning for different times in one millisecond, which compare as equal. Such rows keep their
/// record order, so without a join only out-of-order values cause it.
fn within_millisecond(values: &[Value<'_>], is_joined: bool) -> Option<Warning> {
    let mut latest = BTreeMap::new();
    let (one, other) = values.iter().find_map(|value| {
        let (milliseconds, nanos) = value.exact_time()?;
        let (nanos_before, before) = latest.insert(milliseconds, (nanos, value))?;
        (nanos < nanos_before || is_joined && nanos != nanos_before).then_some((before, value))
    })?;
    let remedy = "interval joins, ASOF JOIN and OVER compare all digits of plain fields, in a job \
                  that is created or reset now";
    let advice = format!(
        "{} and {} count as equal: {remedy}",
        one.to_json(),
        other.to_json()
    );
    let summary = "event times were compared in whole milliseconds".to_owned();
    Some(Warning::new(WarningKind::Other, summary, &advice))
}
