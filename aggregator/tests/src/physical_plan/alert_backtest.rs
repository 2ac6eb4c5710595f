//! Tests `alert/backtest` with whole jobs.

use streamgauge_catalog::check::{SourceTopic, compile_over};
use streamgauge_physical_plan::alert::backtest::{PastResult, backtest};

const SOURCE: &str = "topic: minutes\nfrom: { topic: orders }\ntime: record\ngroup_by: [shop]\n\
                      window: { tumbling: 1m }\naggregate: { orders: count(*) }\n";
const RULES: &str = "topic: alerts\nfrom: { topic: minutes }\n\
                     rules: [{ alert: Stopped, expr: orders = 0, for: 2m }]\n";

#[test]
fn past_results_show_which_alerts_there_would_have_been() {
    let find = |_: &str| SourceTopic::of(Some(SOURCE));
    let plan = compile_over("alerts", RULES, find).unwrap();
    let values: Vec<(i64, String)> = [(0, "a"), (0, "b"), (1, "b"), (2, "b"), (3, "a"), (3, "b")]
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
    let rules =
        format!("topic: alerts\nfrom: {{ topic: minutes }}\nrules: [{{ alert: Many, {rule} }}]\n");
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
    // An unchanged state is emitted again each hour.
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
