//! Alerts: a rule over results, from its declaration to the records of its states.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::{Finished, poll, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(60);

const RESULTS: &str = "\
topic: orders-per-second
from: { topic: orders }
time: { field: at, unit: ms, max_out_of_orderness: 200ms, idle_timeout: 1s }
group_by: [shop]
window: { tumbling: 1s }
aggregate: { orders: count(*), revenue: sum(amount) }
";
const ALERTS: &str = "\
topic: shop-alerts
from: { topic: orders-per-second }
rules:
- alert: OrdersStopped
  expr: orders = 0
  for: 2s
  labels: { severity: page }
  annotations: { summary: 'No orders from {{ $labels.shop }}' }
notify: [ops]
";

fn on(broker: &Broker, arguments: &[&str], input: &str) -> Finished {
    let mut command = streamgauge();
    command.args(arguments);
    command.args(["--bootstrap-server", &broker.bootstrap()]);
    run_with_input(command, input.as_bytes(), TIME_MAX)
}

/// All changes of alerts so far. Each must follow the one before.
fn alerts(broker: &Broker) -> Vec<Value> {
    let arguments = [
        "consume",
        "shop-alerts",
        "--from-beginning",
        "--timeout",
        "300ms",
    ];
    let said = on(broker, &arguments, "").expect_success("consume");
    let lines = said.lines().filter(|line| !line.is_empty());
    let alerts: Vec<Value> = lines
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect();
    let mut before = "inactive";
    for alert in &alerts {
        assert_eq!(alert["before"], before, "{alerts:#?}");
        before = match alert["state"].as_str() {
            Some("resolved") => "inactive",
            Some(state) => state,
            None => panic!("{alert}"),
        };
    }
    alerts
}

fn order(broker: &Broker) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let order = format!(
        "{{\"shop\":\"amber\",\"amount\":5,\"at\":{}}}\n",
        now.as_millis()
    );
    on(broker, &["produce", "orders"], &order).expect_success("produce");
}

#[test]
fn an_alert_fires_when_orders_stop_and_outlives_the_broker() {
    if only_streamgauge("derived topics") {
        return;
    }
    let mut broker = Broker::start("alerts");
    let directory = broker.scratch_dir().join("declared");
    fs::create_dir_all(&directory).expect("a directory");
    fs::write(directory.join("alerts.yaml"), ALERTS).expect("a file");
    let file = directory.display().to_string();

    let valid = on(
        &broker,
        &["topic", "create", "orders", "--partitions", "2"],
        "",
    );
    valid.expect_success("topic create");
    let wrong = ALERTS.replace("orders = 0", "order = 0");
    let refused = on(
        &broker,
        &["apply", "-f", "-"],
        &format!("{RESULTS}---\n{wrong}"),
    );
    assert!(!refused.status.success());
    assert!(refused.stderr.contains("'order'") && refused.stderr.contains("revenue"));
    // The alerts are applied first, and wait for their results.
    on(&broker, &["apply", "-f", &file], "").expect_success("apply alerts");
    let listed = poll(TIME_MAX, || {
        let listed = on(&broker, &["job", "list"], "");
        let text = listed.stdout + &listed.stderr;
        text.contains("'orders-per-second' does not exist")
            .then_some(())
    });
    assert!(listed.is_some());
    on(&broker, &["apply", "-f", "-"], RESULTS).expect_success("apply results");

    let wait_for = |broker: &Broker, state: &str| -> Value {
        let found = poll(TIME_MAX, || {
            let last = alerts(broker).pop()?;
            (last["state"] == state).then_some(last)
        });
        found.unwrap_or_else(|| {
            let job = on(broker, &["job", "describe", "shop-alerts"], "");
            panic!("not {state}: {:#?}\n{}", alerts(broker), job.stdout)
        })
    };
    order(&broker);
    let alert = wait_for(&broker, "firing");
    assert_eq!(alert["annotations"]["summary"], "No orders from amber");
    assert_eq!(alert["values"]["orders"], 0);
    assert_eq!(alert["labels"]["severity"], "page");
    let said = alerts(&broker).len();
    broker.kill_and_restart();
    let runs = poll(TIME_MAX, || {
        let job = on(&broker, &["job", "describe", "shop-alerts"], "");
        job.stdout.contains("state: running").then_some(())
    });
    assert!(runs.is_some());
    assert_eq!(alerts(&broker).len(), said, "nothing has changed");

    let resolved = poll(TIME_MAX, || {
        order(&broker);
        let alerts = alerts(&broker);
        let mut new = alerts.iter().skip(said);
        new.find(|alert| alert["state"] == "resolved").cloned()
    });
    let resolved = resolved.expect("the alert resolves");
    assert_eq!(resolved["since"], alert["since"]);
    assert!(resolved["value"].as_i64() > Some(0), "{resolved}");

    // The past is evaluated as it was when it was the present.
    let test = |rules: &str| {
        let arguments = [
            "alert", "test", "-f", "-", "--last", "1h", "--format", "json",
        ];
        on(&broker, &arguments, rules)
    };
    let tested = test(&ALERTS.replace("shop-alerts", "not-applied"));
    let tested = tested.expect_success("alert test");
    let tested: Value = serde_json::from_str(&tested).expect("JSON");
    let first = &tested["rules"][0]["alerts"][0];
    for (time, said) in [
        ("pending_at", &alert["since"]),
        ("fired_at", &alert["fired_at"]),
        ("ended_at", &resolved["window_end"]),
    ] {
        let said: jiff::Timestamp = said.as_str().expect("a time").parse().expect("a time");
        assert_eq!(first[time], said.as_millisecond(), "{time}: {tested:#}");
    }
    let wrong = test(&ALERTS.replace("orders = 0", "order = 0"));
    assert!(!wrong.status.success());
    assert!(wrong.stderr.contains("'order'"), "{}", wrong.stderr);
    assert!(wrong.stderr.contains("revenue"), "{}", wrong.stderr);
}
