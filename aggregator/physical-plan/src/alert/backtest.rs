//! Runs rules over past results, to find the alerts that they would have raised.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::convert::Infallible;

use streamgauge_aggregates::window::Window;
use streamgauge_common::value::write_json_string;

use super::evaluator::{AlertRecord, RuleEvaluator};
use super::{RowAlerts, Rule, Rules};
use crate::plan::Plan;

/// A past record of the source topic, on which the rules are evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PastResult<'r> {
    /// The record's Kafka timestamp.
    pub timestamp: i64,
    pub key: Option<&'r [u8]>,
    pub value: Option<&'r [u8]>,
}

/// Returns the records that the alert topic would have received, in window order. `plan` is the
/// alert topic's plan. `results` may span several partitions, and must be in offset order within
/// each. All groups are evaluated up to `until_ms`, or to the end of the last window with a result
/// if that is later.
///
/// Only the last revision of a result is evaluated, so an alert that a revision would have
/// withdrawn does not appear.
///
/// A table row takes effect at its timestamp, or at the previous row's timestamp if that is later.
pub fn backtest<'r>(
    plan: &Plan,
    results: impl IntoIterator<Item = PastResult<'r>>,
    until_ms: i64,
) -> Vec<AlertRecord> {
    let Ok(emitted) = backtest_within(plan, results, until_ms, |_| Ok::<(), Infallible>(()));
    emitted
}

/// Like [`backtest`]. Calls `reserve` with the bytes emitted so far, and stops if it fails.
pub fn backtest_within<'r, E>(
    plan: &Plan,
    results: impl IntoIterator<Item = PastResult<'r>>,
    until_ms: i64,
    mut reserve: impl FnMut(usize) -> Result<(), E>,
) -> Result<Vec<AlertRecord>, E> {
    let Some(rules) = &plan.rules else {
        return Ok(Vec::new());
    };
    let (mut counted, mut bytes) = (0, 0);
    let mut check = |emitted: &[AlertRecord]| {
        let new = emitted
            .iter()
            .skip(std::mem::replace(&mut counted, emitted.len()));
        bytes += new.map(|it| it.key.len() + it.value.len()).sum::<usize>();
        reserve(bytes)
    };
    let mut groups: BTreeMap<Vec<u8>, BTreeMap<Window, Option<Cow<'_, str>>>> = BTreeMap::new();
    let (mut end_ms, mut emitted) = (until_ms, Vec::new());
    for result in results {
        if rules.has_events()
            && let Some(Ok(json)) = result.value.map(|value| plan.decoder.to_json(value))
        {
            let group = plan.group_of_result(result.key, result.value);
            let group = group.filter(|_| !rules.are_over_unkeyed_events());
            rules.detect(
                &group.unwrap_or_default(),
                (result.timestamp, &json),
                &mut emitted,
            );
            check(&emitted)?;
        }
        if rules.iter().all(Rule::is_of_events) {
            continue;
        }
        let tombstone = result.key.filter(|_| result.value.is_none());
        let (group, timestamp) = match tombstone.and_then(|key| plan.deleted_row(key)) {
            Some((group, timestamp)) => (Some(group), timestamp),
            None => (plan.group_of_result(result.key, result.value), None),
        };
        let pane = rules.windows.pane_at(timestamp.unwrap_or(result.timestamp));
        let (Some(pane), Some(group)) = (pane, group) else {
            continue;
        };
        end_ms = end_ms.max(pane.span.end());
        let json = result
            .value
            .and_then(|value| plan.decoder.to_json(value).ok());
        let of_group = groups.entry(group).or_default();
        let window = match of_group.keys().next_back() {
            Some(last) if rules.are_over_table() => pane.span.max(*last),
            _ => pane.span,
        };
        match json {
            Some(json) if rules.columns.has_simultaneous_rows => {
                let rows = of_group.entry(window).or_default().get_or_insert_default();
                let rows = rows.to_mut();
                let is_first = rows.pop().is_none();
                rows.push(if is_first { '[' } else { ',' });
                write_json_string(&json, rows);
                rows.push(']');
            }
            json => drop(of_group.insert(window, json)),
        }
    }
    for (group, mut results) in groups {
        if rules.are_over_table() {
            evaluate_row(rules, &group, results, end_ms, &mut emitted, &mut check)?;
            continue;
        }
        let mut evaluator = RuleEvaluator::default();
        loop {
            let silent = evaluator.next_silent(rules);
            let silent = silent.filter(|window| window.end() <= end_ms);
            let result = results.first_key_value().map(|(window, _)| *window);
            let Some(window) = silent.into_iter().chain(result).min() else {
                break;
            };
            let result = results.remove(&window).flatten();
            let next = results.first_key_value();
            let silent_to_ms = next.map_or(end_ms, |(next, _)| next.start());
            evaluator.evaluate(
                rules,
                &group,
                window,
                result.as_deref(),
                silent_to_ms,
                &mut emitted,
            );
            check(&emitted)?;
        }
    }
    emitted.sort_by(|left, right| (left.window, &left.key).cmp(&(right.window, &right.key)));
    Ok(emitted)
}

/// Evaluates the rules on the changes of one row, and on the timers between them.
fn evaluate_row<E>(
    rules: &Rules,
    group: &[u8],
    mut changes: BTreeMap<Window, Option<Cow<'_, str>>>,
    end_ms: i64,
    emitted: &mut Vec<AlertRecord>,
    check: &mut impl FnMut(&[AlertRecord]) -> Result<(), E>,
) -> Result<(), E> {
    let mut alerts = RowAlerts::default();
    loop {
        let timer = alerts.timer().filter(|tick| tick.end() <= end_ms);
        let change = changes.keys().next().copied();
        let Some(tick) = timer.into_iter().chain(change).min() else {
            return Ok(());
        };
        if let Some(row) = changes.remove(&tick) {
            alerts.set_row(row.as_deref());
        }
        let same_to_ms = changes.keys().next().map_or(end_ms, Window::start);
        alerts.evaluate(rules, group, tick, same_to_ms, emitted);
        check(emitted)?;
    }
}
