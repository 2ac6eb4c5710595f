//! Runs rules over past results, to see which alerts there would have been.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::convert::Infallible;

use super::evaluator::{AlertRecord, RuleEvaluator};
use super::{RowAlerts, Rule, Rules};
use crate::compiled::plan::Plan;
use crate::types::value::write_json_string;
use crate::windowing::window::Window;

/// A record of the topic on whose results the rules are evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PastResult<'r> {
    /// The record's Kafka timestamp.
    pub timestamp: i64,
    pub key: Option<&'r [u8]>,
    pub value: Option<&'r [u8]>,
}

/// The records that the alert topic would have got, in the order of their windows. `plan` is that
/// of the alert topic. The results must be in the order in which they lie in their partitions, and
/// may be of several. All groups are evaluated up to `until_ms`, or to the end of the last window
/// with a result if that is later.
///
/// Revised results count as if they had been there at once. So an alert that was taken back later
/// does not appear.
///
/// A row of a table counts from its timestamp on, or from that of the row before it if that is
/// later.
pub fn backtest<'r>(
    plan: &Plan,
    results: impl IntoIterator<Item = PastResult<'r>>,
    until_ms: i64,
) -> Vec<AlertRecord> {
    let Ok(emitted) = backtest_within(plan, results, until_ms, |_| Ok::<(), Infallible>(()));
    emitted
}

/// Like [`backtest`]. `reserve` gets the size of the records so far, and its error ends the test.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validation::check::{SourceTopic, compile_over};

    const SOURCE: &str = "topic: minutes\nfrom: { topic: orders }\ntime: record\ngroup_by: [shop]\n\
                          window: { tumbling: 1m }\naggregate: { orders: count(*) }\n";
    const RULES: &str = "topic: alerts\nfrom: { topic: minutes }\n\
                         rules: [{ alert: Stopped, expr: orders = 0, for: 2m }]\n";

    #[test]
    fn past_results_show_which_alerts_there_would_have_been() {
        let find = |_: &str| SourceTopic::of(Some(SOURCE));
        let plan = compile_over("alerts", RULES, find).unwrap();
        let values: Vec<(i64, String)> =
            [(0, "a"), (0, "b"), (1, "b"), (2, "b"), (3, "a"), (3, "b")]
                .map(|(minute, shop)| {
                    let value = format!("{{\"shop\":\"{shop}\",\"orders\":3}}");
                    (minute * 60_000 + 59_999, value)
                })
                .into();
        let states = |until_ms: i64| -> Vec<String> {
            let results = values.iter().map(|(timestamp, value)| PastResult {
                timestamp: *timestamp,
                key: None,
                value: Some(value.as_bytes()),
            });
            let emitted = backtest(&plan, results, until_ms).into_iter();
            let states = emitted.map(|emitted| {
                let record: serde_json::Value = serde_json::from_slice(&emitted.value).unwrap();
                let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
                let (shop, state) = (text(&record["labels"]["shop"]), text(&record["state"]));
                format!("{} {shop} {state}", emitted.window.end() / 60_000)
            });
            states.collect()
        };
        let expected = ["2 a pending", "3 a firing", "4 a resolved"];
        assert_eq!(states(i64::MIN), expected);
        // Silence after the last result counts as well.
        let later = ["5 a pending", "5 b pending", "6 a firing", "6 b firing"];
        assert_eq!(states(6 * 60_000), [&expected[..], &later].concat());
    }

    /// Evaluates sessions, each given by its end in seconds and its orders.
    fn over_sessions(window: &str, rule: &str, sessions: &[(i64, i64)]) -> Vec<String> {
        let source = SOURCE.replace("{ tumbling: 1m }", window);
        let rules = format!(
            "topic: alerts\nfrom: {{ topic: minutes }}\nrules: [{{ alert: Many, {rule} }}]\n"
        );
        let find = |_: &str| SourceTopic::of(Some(&source));
        let plan = compile_over("alerts", &rules, find).unwrap();
        let values = sessions.iter().map(|(end, orders)| {
            let value = format!("{{\"shop\":\"a\",\"orders\":{orders}}}");
            (end * 1_000 - 1, value)
        });
        let values: Vec<(i64, String)> = values.collect();
        let results = values.iter().map(|(timestamp, value)| PastResult {
            timestamp: *timestamp,
            key: None,
            value: Some(value.as_bytes()),
        });
        let emitted = backtest(&plan, results, i64::MIN);
        let states = emitted.iter().map(|emitted| {
            let record: serde_json::Value = serde_json::from_slice(&emitted.value).unwrap();
            let state = record["state"].as_str().unwrap();
            format!("{} {state}", emitted.window.end() / 1_000)
        });
        states.collect()
    }

    #[test]
    fn a_session_is_evaluated_at_once_and_its_alert_stays_up_for_a_pause() {
        let rule = "expr: orders > 5";
        let sessions = [(3_610, 9), (5_500, 1), (20_000, 1)];
        let window = "{ session: 30m }";
        let expected = ["3610 firing", "3620 recovering", "5410 resolved"];
        assert_eq!(over_sessions(window, rule, &sessions), expected);
        let rule = "expr: orders > 5, keep_firing_for: 2h";
        // It is emitted again after an hour.
        let expected = [
            "3610 firing",
            "3620 recovering",
            "7220 recovering",
            "10810 resolved",
        ];
        assert_eq!(over_sessions(window, rule, &sessions), expected);
        let rule = "expr: orders > 5, no_data: keep";
        let expected = ["3610 firing", "5500 resolved"];
        assert_eq!(over_sessions(window, rule, &sessions), expected);
    }

    /// A long session is cut at the full hour, right after another one has ended.
    #[test]
    fn sessions_that_end_right_after_each_other_are_both_evaluated() {
        let sessions = [(3_599, 9), (3_600, 1), (7_200, 1)];
        let emitted = over_sessions("{ session: 1m, max: 1h }", "expr: orders > 5", &sessions);
        assert_eq!(emitted.first().map(String::as_str), Some("3599 firing"));
    }
}
