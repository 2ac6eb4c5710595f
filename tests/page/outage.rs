//! An outage never looks like emptiness or health, in the metrics, the API and the browser
//! (`outage.mjs`).

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, streamgauge};
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::http::{get, get_json, send};
use streamgauge_tests::process::{poll, run_with_input, spawn_logged};

use super::dashboards::on;
use super::{ANY_PORT, TIME_MAX, browser};

const OFFLINE: &str = "\nkafka_controller_kafkacontroller_offlinepartitionscount 1\n";

#[test]
fn a_lost_broker_and_a_lost_majority_are_shown_as_such() {
    let Some(visit) = browser() else { return };
    let mut cluster = Cluster::start("page-outage");
    for (line, input) in [
        (
            "topic create single --partitions 1 --replication-factor 1",
            "",
        ),
        (
            "topic create triple --partitions 3 --replication-factor 3",
            "",
        ),
        ("produce single", "a\n"),
        ("produce triple", "a\nb\n"),
        (
            "group reset-offsets billing --topic triple --to earliest",
            "",
        ),
    ] {
        let mut command = streamgauge();
        command
            .args(line.split(' '))
            .args(["-b", &cluster.bootstrap()]);
        run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(line);
    }
    cluster.wait_until_in_sync("triple", TIME_MAX);
    let dead = cluster.leader("single", 0);
    let others = Vec::from_iter(cluster.ids().into_iter().filter(|id| *id != dead));
    let addresses = Vec::from_iter(others.iter().map(|id| cluster.http_address(*id)));
    let address = addresses[0];
    let awaits = |path: &str, is_wanted: &dyn Fn(&Value) -> bool| {
        let found = poll(Duration::from_secs(60), || {
            is_wanted(&get_json(address, path)).then_some(())
        });
        assert!(found.is_some(), "{path}: {}", get_json(address, path));
    };

    cluster.kill(dead);
    let is_counted = |address: &_| get(*address, "/metrics", &[]).body.contains(OFFLINE);
    let counted = poll(Duration::from_secs(60), || {
        addresses.iter().any(is_counted).then_some(())
    });
    assert!(
        counted.is_some(),
        "the controller counts no offline partition"
    );
    awaits("/api/topics/single", &|it| {
        it["silent"] == json!([dead]) && it["bytes"].is_null()
    });
    awaits("/api/topics/single/tail", &|it| {
        it["silent"] == json!([dead])
    });
    // Other brokers have taken over, so nothing is missing from these.
    awaits("/api/topics/triple", &|it| {
        it["silent"] == json!([]) && it["offsets"] == 2
    });
    awaits("/api/groups", &|it| {
        it["silent"] == json!([]) && it["total"] == 1
    });
    visit("outage/broker", address);

    // The last broker still has its partitions with a single replica.
    let post = |path: &str, content_type: &str, body: Value| {
        let (header, body) = (format!("Content-Type: {content_type}"), body.to_string());
        let (status, answer) = send(address, "POST", path, &[&header], body.as_bytes());
        assert_eq!(status, 200, "{}", answer.body);
    };
    let spread = json!({ "name": "spread", "partitions": 2, "replication_factor": 1 });
    post("/api/topics", "application/json", spread);
    let records = [0, 1].map(|partition| json!({ "value": 1, "partition": partition }));
    let envelope = "application/vnd.kafka.json.v2+json";
    post("/topics/spread", envelope, json!({ "records": records }));

    cluster.kill(others[1]);
    awaits("/api/quorum", &|it| it["has_majority"] == false);
    awaits("/api/topics/spread/tail", &|it| {
        it["records"][0]["value"] == "1" && it["silent"] == json!([others[1]])
    });
    awaits("/api/topics/triple", &|it| it["offline"] == 3);
    visit("outage/majority", address);
}

#[test]
fn a_stuck_group_and_a_lost_connection_are_shown_as_such() {
    let Some(visit) = browser() else { return };
    let broker = Broker::start_with("page-stuck", &["num.partitions=1", ANY_PORT, NO_DISK_ALERT]);
    // One batch, with a record for each of the last 1,000 minutes.
    let now = jiff::Timestamp::now();
    let times = (1..=1_000)
        .rev()
        .map(|ago| now - jiff::SignedDuration::from_mins(ago));
    let rows = String::from_iter(times.map(|time| format!("{time:.0}\n")));
    let file = broker.scratch_dir().join("minutes.csv");
    std::fs::write(&file, format!("at\n{rows}")).expect("the file is written");
    let import = format!("import minutes {}", file.display());
    for line in [
        &import,
        "group reset-offsets billing --topic minutes --to 980",
    ] {
        on(&broker, line, "").expect_success(line);
    }
    let group = get_json(broker.http_address(), "/api/groups/billing");
    let minutes = group["behind_ms"].as_i64().map(|it| it / 60_000);
    assert!(matches!(minutes, Some(20..=25)), "{group}");

    // A member that is stopped never commits.
    let mut consumer = streamgauge();
    consumer.args([
        "consume",
        "minutes",
        "--group",
        "billing",
        "-b",
        &broker.bootstrap(),
    ]);
    let mut consumer = spawn_logged(consumer, &broker.scratch_dir().join("consumer.log"));
    let is_done = || get_json(broker.http_address(), "/api/groups/billing")["lag"] == 0;
    assert!(poll(TIME_MAX, || is_done().then_some(())).is_some());
    kill_process(Pid::from_child(&consumer), Signal::STOP).expect("the consumer is stopped");
    let old = json!({ "value": "{}", "timestamp": now.as_millisecond() - 600_000 });
    on(
        &broker,
        "produce minutes --format json",
        &format!("{old}\n").repeat(60),
    )
    .expect_success("produce");
    let reset = on(
        &broker,
        "group reset-offsets billing --to latest --dry-run",
        "",
    );
    assert!(reset.stderr.contains("has members"), "{}", reset.stderr);
    visit("outage/stuck", broker.http_address());
    consumer
        .kill()
        .and_then(|()| consumer.wait())
        .expect("the consumer ends");
}
