//! The broker that evaluates rules dies, or the one that tells people, and another one goes on.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::process::poll;

use super::hook::Hook;
use super::shop::{AT_ONCE, TOPIC, run_on, write_on, write_receivers};

/// The leader of its only partition tells people for the whole cluster.
const STATE_TOPIC: &str = "__alert_state";

const TIME_MAX: Duration = Duration::from_secs(60);

const EVALUATED: &str = "\
topic: orders-per-second
from: { topic: orders }
time: { field: at, unit: ms, max_out_of_orderness: 200ms, idle_timeout: 1s }
group_by: [shop]
window: { tumbling: 1s }
aggregate: { orders: count(*) }
---
topic: order-alerts
from: { topic: orders-per-second }
rules: [{ alert: OrdersStopped, expr: orders = 0, for: 8s }]
";
/// The leader of this topic's first partition evaluates the rules.
const EVALUATOR_TOPIC: &str = "__aggregation-order-alerts";

/// Waits until the replicated state says that people know of a shop's alert. A notifier that dies
/// before may have its message repeated.
fn wait_until_noted(bootstrap: &str, shop: &str) {
    let noted = poll(TIME_MAX, || {
        let listed = run_on(bootstrap, &["alert", "list", "--format", "json"], "");
        let listed: Value = serde_json::from_str(&listed.stdout).ok()?;
        let mut alerts = listed["now"].as_array()?.iter();
        let alert = alerts.find(|alert| alert["all_labels"]["shop"] == shop)?;
        alert["told"]["ops"].as_i64()
    });
    assert!(noted.is_some(), "nobody was told of {shop}");
}

#[test]
fn another_broker_tells_the_end_of_an_alert_and_does_not_repeat_what_was_told() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let ops = format!(
        "  ops: {{ webhook: 'http://{}', {AT_ONCE} }}\n",
        hook.address
    );
    write_receivers(&directory, &ops);
    let file = directory.path().join("receivers.yaml");
    let setting = format!("alert.receivers.file={}", file.display());
    let mut cluster = Cluster::start_prepared("alerts-failover", &[&setting], |_, _| ());
    cluster.create_topic(TOPIC, 2);

    let mut ready = cluster.address(cluster.ready()[0]).to_string();
    write_on(&ready, "amber", "firing", &["ops"]);
    assert_eq!(hook.next_in_short(), "firing amber");
    wait_until_noted(&ready, "amber");

    for shop in ["elm", "dune"] {
        let notifier = cluster.leader(STATE_TOPIC, 0);
        cluster.kill(notifier);
        let next = cluster.leader(STATE_TOPIC, 0);
        assert_ne!(next, notifier);
        ready = cluster.address(next).to_string();
        write_on(&ready, shop, "firing", &["ops"]);
        let message = hook.next_in_short();
        assert_eq!(message, format!("firing {shop}"), "amber was told before");
        wait_until_noted(&ready, shop);
        cluster.launch(notifier);
        cluster.wait_until_whole();
        cluster.wait_until_in_sync(STATE_TOPIC, TIME_MAX);
    }
    write_on(&ready, "amber", "resolved", &["ops"]);
    assert_eq!(hook.next_in_short(), "resolved amber");
}

#[test]
fn a_rule_that_was_pending_on_a_broker_that_died_fires_once_and_in_time() {
    if only_streamgauge("alerts") {
        return;
    }
    let mut cluster = Cluster::start("alerts-judge");
    let bootstrap = cluster.bootstrap();
    cluster.create_topic("orders", 1);
    run_on(&bootstrap, &["apply", "-f", "-"], EVALUATED).expect_success("apply");
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let at = now.expect("a time after 1970").as_millis();
    let order = format!("{{\"shop\":\"amber\",\"at\":{at}}}\n");
    run_on(&bootstrap, &["produce", "orders"], &order).expect_success("produce");

    let read = ["consume", "order-alerts", "--from-beginning"];
    let read = [&read[..], &["--timeout", "300ms"]].concat();
    let wait_for = |states: &[&str]| -> Vec<Value> {
        let mut said = Vec::new();
        let found = poll(TIME_MAX, || {
            let lines = run_on(&bootstrap, &read, "").stdout;
            let records = lines
                .lines()
                .filter_map(|line| serde_json::from_str(line).ok());
            said = records.collect::<Vec<Value>>();
            (said.len() >= states.len()).then_some(())
        });
        let all: Vec<&str> = said
            .iter()
            .filter_map(|one| one["state"].as_str())
            .collect();
        assert!(
            found.is_some() && all == states,
            "not {states:?}: {said:#?}"
        );
        said
    };
    wait_for(&["pending"]);
    cluster.kill(cluster.leader(EVALUATOR_TOPIC, 0));
    let said = wait_for(&["pending", "firing"]);
    assert_eq!(said[0]["since"], said[1]["since"]);
    let time = |name: &str| -> jiff::Timestamp {
        let text = said[1][name].as_str().expect("a time");
        text.parse().expect("a time")
    };
    let pending = time("fired_at").duration_since(time("since"));
    assert_eq!(pending.as_secs(), 8, "{:#}", said[1]);
}
