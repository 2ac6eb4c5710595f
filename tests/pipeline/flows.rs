//! The examples with joins and patterns. Each runs the commands in its first lines.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::process::poll;

use crate::example_commands;

const TIME_MAX: Duration = Duration::from_secs(90);

fn expected() -> [(&'static str, Vec<Value>); 7] {
    let time = |time: &str| format!("2026-01-01T{time}:00.000Z");
    let campaign = |campaign: &str, country: Option<&str>, purchases: i64, revenue: i64| {
        json!({
            "window_start": time("12:00"), "window_end": time("13:00"), "campaign": campaign,
            "country": country, "purchases": purchases, "revenue": revenue,
        })
    };
    let basket = json!({ "user": "u2", "article": "scarf", "since": "2026-01-01T12:05:00Z" });
    let tested = json!({ "card": "c-1", "tested": 1, "stolen": 1400, "times": 2 });
    let fast = json!({ "card": "c-3", "amount": 100, "since": time("12:10") });
    let far = json!({ "card": "c-4", "left": "NL", "reached": "US", "minutes": 30 });
    let scan =
        json!({ "address": "203.0.113.9", "user": "backup", "probes": 6, "since": time("12:00") });
    let stuck = json!({ "sensor": "hall-3", "celsius": 21.4, "since": time("12:02") });
    let campaigns = vec![
        campaign("newsletter", None, 1, 15),
        campaign("winter", Some("NL"), 2, 100),
    ];
    [
        ("purchases-by-campaign", campaigns),
        ("abandoned-baskets", vec![basket]),
        ("card-tested", vec![tested]),
        ("card-velocity", vec![fast]),
        ("impossible-travel", vec![far]),
        ("port-scan", vec![scan]),
        ("stuck-sensor", vec![stuck]),
    ]
}

#[test]
fn each_join_and_pattern_among_the_examples_finds_what_its_data_holds() {
    if only_streamgauge("derived topics") {
        return;
    }
    let broker = Broker::start("flow-examples");
    let run = |line: &str| example_commands::run(&broker, line);
    // Some examples share their topics.
    let mut done = BTreeSet::new();
    for (name, _) in expected() {
        for line in example_commands::commands(name) {
            if !line.starts_with("consume") && done.insert(line.clone()) {
                run(&line);
            }
        }
    }
    for (name, expected) in expected() {
        let found = poll(TIME_MAX, || {
            let said = run(&format!("consume {name} --from-beginning --timeout 500ms"));
            let mut found: Vec<Value> = said
                .lines()
                .map(|line| serde_json::from_str(line).expect("JSON"))
                .collect();
            // The campaigns are in different partitions, and those have no order.
            found.sort_by_key(Value::to_string);
            (found.len() >= expected.len()).then_some(found)
        });
        assert_eq!(found, Some(expected), "{name}");
    }
    let described = run("job describe purchases-by-campaign");
    assert!(
        described.contains("purchases, customers") && described.contains("customers-0"),
        "{described}"
    );
}
