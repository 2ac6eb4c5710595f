//! Dashboards with the variables and chart options of level 32, and the values of their charts.

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::get_json;

use crate::scenario::Scenario;
use crate::{JOBS, ORDERS, SETTINGS, kept_level, levels_from, produce, say, values};

const FIRST_LEVEL: i16 = 32;

const DASHBOARD: &str = "\
dashboard: sales
title: Sales
# Comments are stored too.
variables: [shop]
charts:
- { topic: orders-per-minute, type: figure, column: revenue, unit: EUR, compare: 1m }
- { topic: orders-per-minute, type: table, columns: [orders, revenue], unit: { revenue: EUR } }
- { topic: orders-per-minute, type: bars, by: [shop], reduce: last, largest: 3 }
- { topic: orders-per-minute, column: orders, by: [], title: All shops, size: wide }
";
/// The fields of a chart that are compared. A later version may add others.
const OPTIONS: [&str; 10] = [
    "topic", "type", "columns", "by", "unit", "compare", "reduce", "largest", "title", "size",
];
/// The window that is open at the upgrade.
const RANGE: &str = "from=2026-01-01T00:01:00Z&to=2026-01-01T00:02:00Z";

fn scenario(level: i16) -> Scenario {
    Scenario {
        name: format!("{level}-dashboards"),
        settings: &SETTINGS,
        outputs,
        first: |broker| {
            say(broker, "topic create orders", "");
            say(broker, "apply -f -", &format!("{JOBS}---\n{DASHBOARD}"));
            produce(broker, &ORDERS);
            values(broker, "orders-per-minute", 1);
        },
        second: |broker| {
            say(broker, "dashboard delete shop", "");
            say(broker, "apply -f -", &DASHBOARD.replace("Sales", "Revenue"));
        },
        rest: |broker| {
            let stored = say(broker, "dashboard show sales", "");
            say(broker, "apply -f -", &stored.replace("sales", "copy"));
            produce(broker, &[("2026-01-01T01:00:00Z", 1)]);
        },
    }
}

fn outputs(broker: &Broker) -> String {
    let get = |path: &str| get_json(broker.http_address(), &format!("/api/{path}"));
    let lines = |list: &Value, fields: &[&str]| {
        String::from_iter(list.as_array().expect("a list").iter().map(|item| {
            let values = Vec::from_iter(fields.iter().map(|field| &item[field]));
            format!("{}\n", json!(values))
        }))
    };
    let variables = get(&format!("dashboards/sales/variables?{RANGE}"));
    let figure = "type=figure&column=revenue&compare=1m&shop=amber";
    let figure = get(&format!("topics/orders-per-minute/panel?{figure}&{RANGE}"));
    [
        say(broker, "dashboard show sales", ""),
        lines(&get("dashboards")["items"], &["name", "title"]),
        lines(&get("dashboards/sales")["charts"], &OPTIONS),
        format!("{}\n", variables["shop"]["values"]),
        lines(&figure["summary"]["groups"], &["values", "previous"]),
    ]
    .concat()
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    scenario(kept_level()).keep();
}

#[test]
fn dashboards_have_their_options_and_values() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        scenario(level).upgrade(|_| ());
    }
}
