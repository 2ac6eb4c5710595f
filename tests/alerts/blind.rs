//! A rule whose records are unreadable alerts its own receivers, once, until the records are good.

use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::process::poll;

use super::hook::Hook;
use super::shop::{AT_ONCE, TOPIC, run_on, write_on, write_receivers};

const TIME_MAX: Duration = Duration::from_secs(60);
const STATE_TOPIC: &str = "__alert_state";
/// The leader of this topic's first partition runs the job that goes blind.
const JOB_TOPIC: &str = "__aggregation-minutes";

/// The rules are two jobs away from the records.
const CHAIN: &str = "\
topic: minutes
from: { topic: access }
time: record
window: { tumbling: 1m }
aggregate: { errors: count(*) filter (where status >= 500) }
---
topic: hours
from: { topic: minutes }
time: record
window: { tumbling: 1h }
aggregate: { errors: sum(errors) }
---
topic: access-alerts
from: { topic: hours }
rules: [{ alert: ManyErrors, expr: errors > 100, labels: { shop: amber } }]
notify: [ops]
---
topic: unwatched-alerts
from: { topic: hours }
rules: [{ alert: Unwatched, expr: errors > 100, labels: { shop: dune } }]
notify: [ops]
blind_alert: false
";

/// Waits until a command's output has a text.
fn until(bootstrap: &str, arguments: &[&str], part: &str) -> String {
    let mut said = String::new();
    let found = poll(TIME_MAX, || {
        said = run_on(bootstrap, arguments, "").stdout;
        said.contains(part).then_some(())
    });
    assert!(found.is_some(), "{arguments:?}: not {part} in:\n{said}");
    said
}

#[test]
fn a_blind_rule_alerts_once_through_changes_of_leader_and_resolves_with_good_records() {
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
    let mut cluster = Cluster::start_prepared("alerts-blind", &[&setting], |_, _| ());
    let bootstrap = cluster.bootstrap();
    let produce = |records: &str| {
        run_on(&bootstrap, &["produce", "access"], records).expect_success("produce");
    };
    cluster.create_topic(TOPIC, 1);
    cluster.create_topic("access", 1);
    run_on(&bootstrap, &["apply", "-f", "-"], CHAIN).expect_success("apply");

    produce(&"GET / 500\n".repeat(5));
    let message = hook.next();
    let alert = &message["alerts"][0];
    assert_eq!(message["status"], "firing");
    assert_eq!(alert["labels"]["alertname"], "RuleBlind");
    assert_eq!(alert["labels"]["rule"], "ManyErrors");
    let summary = alert["annotations"]["summary"].as_str().expect("a summary");
    let cause = "in job minutes, all of the last 5 records are unreadable";
    assert!(summary.contains(cause), "{summary}");
    until(&bootstrap, &["alert", "list"], "  ops  ");

    for topic in [JOB_TOPIC, STATE_TOPIC] {
        let leader = cluster.leader(topic, 0);
        cluster.kill(leader);
        assert_ne!(cluster.leader(topic, 0), leader);
        cluster.launch(leader);
        cluster.wait_until_whole();
        cluster.wait_until_in_sync(STATE_TOPIC, TIME_MAX);
        until(&bootstrap, &["job", "list"], "failing: ");
    }
    write_on(&bootstrap, "elm", "firing", &["ops"]);
    assert_eq!(hook.next_in_short(), "firing elm", "nothing else was told");

    produce(&"{\"status\":200}\n".repeat(5));
    let message = hook.next();
    assert_eq!(message["status"], "resolved");
    assert_eq!(message["alerts"][0]["fingerprint"], alert["fingerprint"]);

    let states = |topic: &str| -> Vec<Value> {
        let read = ["consume", topic, "--from-beginning", "--timeout", "1s"];
        let lines = run_on(&bootstrap, &read, "").stdout;
        let records = lines
            .lines()
            .map(|line| serde_json::from_str(line).expect("JSON"));
        records
            .map(|record: Value| record["state"].clone())
            .collect()
    };
    assert_eq!(states("access-alerts"), ["firing", "resolved"]);
    assert_eq!(states("unwatched-alerts"), [""; 0]);
}
