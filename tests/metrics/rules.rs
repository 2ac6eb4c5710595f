//! Alert rules as Prometheus' HTTP API tells of them: a broker and a Prometheus with the same rules
//! give the same answers.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, only_streamgauge};
use streamgauge_tests::fetch::debian;
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;

use crate::on;
use crate::server::Prometheus;

const TIME_MAX: Duration = Duration::from_secs(60);

/// Rules of which one fires, one is pending and one does not hold.
const RULES: &str = "\
- alert: Known
  expr: COLUMN >= 0
  keep_firing_for: 5m
  labels: { severity: page }
  annotations: { summary: '{{ $value }} orders' }
- { alert: Waits, expr: COLUMN >= 0, for: 1h }
- { alert: Never, expr: COLUMN > 1000000 }
";
const RESULTS: &str = "\
topic: orders-per-second
from: { topic: orders }
time: processing
window: { tumbling: 1s }
aggregate: { orders: count(*) }
";

/// An answer without what must differ: times, and where the rules and values come from.
fn comparable(mut answer: Value) -> Value {
    match &mut answer {
        Value::Object(fields) => {
            for (name, value) in fields.iter_mut() {
                *value = match (name.as_str(), value.take()) {
                    ("activeAt" | "lastEvaluation", Value::String(time)) => {
                        let is_time = time.parse::<jiff::Timestamp>().is_ok();
                        json!(if is_time { "a time" } else { "no time" })
                    }
                    ("evaluationTime", Value::Number(_)) => json!("a number"),
                    ("query" | "file", Value::String(_)) => json!("a text"),
                    (_, value) => comparable(value),
                };
            }
        }
        Value::Array(entries) => {
            for entry in entries.iter_mut() {
                *entry = comparable(entry.take());
            }
            // Later versions of Prometheus leave out groups without rules, as we do.
            entries.retain(|entry| entry["rules"] != json!([]));
            entries.sort_by_key(|entry| entry["labels"]["alertname"].to_string());
        }
        // 5 and 5.0 are the same in JSON.
        Value::Number(number) => answer = json!(number.as_f64()),
        _ => {}
    }
    answer
}

#[test]
fn rules_and_alerts_are_told_as_prometheus_does() {
    let Some(package) = debian("prometheus").filter(|_| !only_streamgauge("alert rules")) else {
        return;
    };
    let broker = Broker::start_with("rules", &[NO_DISK_ALERT]);
    on(&broker, "topic create orders --partitions 1", "");
    let rules = RULES.replace("COLUMN", "orders");
    let alerts =
        format!("topic: shop-alerts\nfrom: {{ topic: orders-per-second }}\nrules:\n{rules}");
    on(&broker, "apply -f -", &format!("{RESULTS}---\n{alerts}"));
    on(&broker, "produce orders", "{}\n");

    // The alerts have the value of the newest window, which has no orders.
    let rules = RULES.replace("COLUMN", "vector(0)").replace('\n', "\n  ");
    let file = broker.scratch_dir().join("rules.yml");
    let group = format!("groups:\n- name: shop-alerts\n  interval: 1s\n  rules:\n  {rules}\n");
    fs::write(&file, group).expect("the rules can be written");
    let rule_files = format!("\nrule_files: [{}]\n", file.display());
    let prometheus = Prometheus::start(&package, &broker, &rule_files);

    for path in [
        "/api/v1/rules",
        "/api/v1/rules?type=record",
        "/api/v1/alerts",
    ] {
        let (mut theirs, mut ours) = (Value::Null, Value::Null);
        let same = poll(TIME_MAX, || {
            theirs = comparable(prometheus.get(path));
            ours = comparable(get_json(broker.http_address(), path));
            let is_evaluated = path.contains("record") || theirs.to_string().contains("pending");
            (is_evaluated && theirs == ours).then_some(())
        });
        assert!(
            same.is_some(),
            "{path}: {theirs:#}\nand not {ours:#}\n{}",
            broker.log_tail()
        );
    }
    for path in [
        "/api/v1/query?query=ALERTS",
        "/api/v1/query?query=present_over_time(ALERTS%7Balertstate=%22firing%22%7D%5B5m%5D)",
        "/api/v1/label/alertname/values?match[]=ALERTS",
        "/api/v1/labels?match[]=ALERTS",
    ] {
        let series = |mut answer: Value| {
            let mut data = answer["data"].take();
            if let Some(Value::Array(series)) = data.get_mut("result") {
                series.iter_mut().for_each(|it| it["value"][0] = json!(0));
                series.sort_by_key(|it| it["metric"]["alertname"].to_string());
            }
            data
        };
        let (mut theirs, mut ours) = (Value::Null, Value::Null);
        let same = poll(TIME_MAX, || {
            theirs = series(prometheus.get(path));
            ours = series(get_json(broker.http_address(), path));
            let has_alerts = ["alertname", "Known"].map(|it| ours.to_string().contains(it));
            (has_alerts.contains(&true) && theirs == ours).then_some(())
        });
        assert!(same.is_some(), "{path}: {theirs:#}\nand not {ours:#}");
    }
    // What clients draw is a query that the broker can answer.
    let known = get_json(broker.http_address(), "/api/v1/rules?rule_name[]=Never");
    let query = &known["data"]["groups"][0]["rules"][0]["query"];
    assert_eq!(query, "orders_per_second_orders > 1000000");
}
