//! Finds columns whose values are in another order as event times, which are whole milliseconds.

use std::collections::BTreeMap;

use super::sites::sample_values;
use super::{Warning, WarningKind};
use crate::compiled::observed::{Observed, Place};
use crate::compiled::plan::{EventTime, Plan};
use crate::compiled::tree::Kind;
use crate::query::logical::JoinBound;
use crate::types::timestamp::Epoch;
use crate::types::value::Value;

pub(super) fn misordered(plan: &Plan, observed: &Observed) -> Option<Warning> {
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

/// Amounts look like epoch times whose unit goes by their size.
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

/// Rows of one millisecond keep the order of their records, which suffices to sort ordered ones.
fn within_millisecond(values: &[Value<'_>], is_joined: bool) -> Option<Warning> {
    let mut latest = BTreeMap::new();
    let (one, other) = values.iter().find_map(|value| {
        let (milliseconds, nanos) = value.exact_time()?;
        let (nanos_before, before) = latest.insert(milliseconds, (nanos, value))?;
        (nanos < nanos_before || is_joined && nanos != nanos_before).then_some((before, value))
    })?;
    let remedy = "interval joins, ASOF JOIN and OVER compare all digits of plain fields, in a job \
                  that is created or reset at metadata.version 33";
    let advice = format!(
        "{} and {} count as equal: {remedy}",
        one.to_json(),
        other.to_json()
    );
    let summary = "event times were compared in whole milliseconds".to_owned();
    Some(Warning::new(WarningKind::Other, summary, &advice))
}
