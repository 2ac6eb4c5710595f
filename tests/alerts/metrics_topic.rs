//! The topic with the brokers' own metrics, and the example that alerts on a group's lag.

use std::fs;

use serde_json::Value;
use streamgauge_protocol::messages::{BrokerId, UnregisterBrokerRequest};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::http::{get_json, send};
use streamgauge_tests::process::poll;

use super::pager::{Pager, TIME_MAX};
use super::shop::run_on;

const TOPIC: &str = "__streamgauge_metrics";
const OFTEN: &str = "streamgauge.metrics.topic.interval.ms=250";
const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/consumer-lag.yaml");
const GROUP: &str = "bill\"ing}";

/// The first point that satisfies the condition.
fn wait_for_point(bootstrap: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let found = poll(TIME_MAX, || {
        let read = ["consume", TOPIC, "--from-beginning", "--timeout", "100ms"];
        let lines = run_on(bootstrap, &read, "").stdout;
        let mut points = lines.lines().filter_map(|it| serde_json::from_str(it).ok());
        points.find(&condition)
    });
    found.expect("such a point")
}

#[test]
fn the_example_alerts_on_the_lag_of_a_group() {
    if only_streamgauge("the metrics topic") {
        return;
    }
    let pager = Pager::new(60_000);
    let broker = Broker::start_with("metrics-topic-lag", &pager.settings(&[OFTEN]));
    let on = |command: &str, input: &str| {
        let arguments: Vec<&str> = command.split(' ').collect();
        run_on(&broker.bootstrap(), &arguments, input).expect_success(command)
    };
    // The example as it is, but in seconds.
    let mut example = fs::read_to_string(EXAMPLE).expect("the example");
    for (slow, fast) in [
        ("orderness: 10s", "orderness: 1s"),
        ("tumbling: 1m", "tumbling: 1s"),
        ("for: 2m", "for: 2s"),
        ("# notify: [ops]", "notify: [ops]"),
    ] {
        assert!(example.contains(slow), "{slow}");
        example = example.replace(slow, fast);
    }
    on("apply -f -", &example);
    on("topic create orders", "");
    on("produce orders", &"{}\n".repeat(1_500));
    let reset = format!("group reset-offsets {GROUP} --topic orders --to");
    on(&format!("{reset} earliest"), "");
    let summary = pager.expect(&["firing ConsumerLag"]);
    assert_eq!(summary, format!("{GROUP} is 1500 records behind in orders"));
    let chart = "/api/topics/consumer-lag/chart?column=lag&from=-60000";
    let chart = get_json(broker.http_address(), chart).to_string();
    assert!(chart.contains("1500"), "{chart}");
    let query = format!(
        "select max(`value`) as most from `{TOPIC}` where name = 'kafka_consumergroup_lag_sum'"
    );
    let rows = run_on(&broker.bootstrap(), &["sql", &query], "").expect_success("sql");
    assert!(rows.contains("1500"), "{rows}");
    on(&format!("{reset} latest"), "");
    pager.expect(&["resolved ConsumerLag"]);
}

#[test]
fn points_are_like_those_of_otlp_and_no_client_can_write_one() {
    if only_streamgauge("the metrics topic") {
        return;
    }
    let settings = [OFTEN, "streamgauge.ingest.otlp.metrics.topic=points"];
    let broker = Broker::start_with("metrics-topic-shape", &settings);
    let (bootstrap, http) = (broker.bootstrap(), broker.http_address());
    let posted = r#"{"resourceMetrics":[{"resource":{"attributes":[{"key":"service.name",
        "value":{"stringValue":"a"}}]},"scopeMetrics":[{"scope":{"name":"a"},"metrics":[
        {"name":"a","gauge":{"dataPoints":[{"asInt":"1"}]}},
        {"name":"a","sum":{"aggregationTemporality":2,"isMonotonic":true,
            "dataPoints":[{"asInt":"1","startTimeUnixNano":"1"}]}},
        {"name":"a","histogram":{"aggregationTemporality":2,"dataPoints":[{"count":"1","sum":1,
            "bucketCounts":["1","0"],"explicitBounds":[1],"startTimeUnixNano":"1"}]}}]}]}]}"#;
    let json = ["Content-Type: application/json"];
    let (status, answer) = send(http, "POST", "/v1/metrics", &json, posted.as_bytes());
    assert_eq!(status, 200, "{}", answer.body);
    let read = ["consume", "points", "--from-beginning", "-n", "3"];
    let fields = |point: &Value| {
        let mut names = Vec::from_iter(point.as_object().expect("a point").keys().cloned());
        names.sort();
        names
    };
    for line in run_on(&bootstrap, &read, "")
        .expect_success("consume")
        .lines()
    {
        let theirs: Value = serde_json::from_str(line).expect("a point");
        let ours = wait_for_point(&bootstrap, |point| point["type"] == theirs["type"]);
        assert_eq!(fields(&ours), fields(&theirs));
    }

    let job = "from: { topic: points }\ntime: record\nwindow: { tumbling: 1s }\n\
               aggregate: { n: count(*) }\n";
    for (command, input) in [
        (format!("produce {TOPIC}"), "{}\n".to_owned()),
        (format!("topic delete {TOPIC}"), String::new()),
        ("apply -f -".to_owned(), format!("topic: {TOPIC}\n{job}")),
        (
            "apply -f -".to_owned(),
            format!("topic: sums\n{job}dead_letter: {{ topic: {TOPIC} }}\n"),
        ),
    ] {
        let arguments: Vec<&str> = command.split(' ').collect();
        let refused = run_on(&bootstrap, &arguments, &input);
        assert!(!refused.status.success(), "{command} {input}");
    }
    let path = format!("/topics/{TOPIC}");
    assert_eq!(send(http, "POST", &path, &[], b"{}").0, 400);
    let listed = run_on(&bootstrap, &["topic", "list"], "").expect_success("topic list");
    assert_eq!(listed, "points\n");
}

#[test]
fn a_broker_without_the_metrics_topic_does_not_create_it_for_a_client() {
    if only_streamgauge("the metrics topic") {
        return;
    }
    let settings = ["streamgauge.metrics.topic.interval.ms=0"];
    let broker = Broker::start_with("metrics-topic-off", &settings);
    for command in [&["topic", "create", TOPIC][..], &["produce", TOPIC]] {
        let refused = run_on(&broker.bootstrap(), command, "{}\n");
        assert!(!refused.status.success(), "{command:?}");
    }
    let listed = run_on(&broker.bootstrap(), &["topic", "list", "--internal"], "");
    assert_eq!(listed.expect_success("topic list"), "");
}

#[test]
fn all_brokers_write_and_one_is_unregistered_without_a_reassignment() {
    if only_streamgauge("the metrics topic") {
        return;
    }
    let mut cluster = Cluster::start_prepared("metrics-topic-cluster", &[OFTEN], |_, _| ());
    cluster.join(4);
    cluster.wait_until_whole();
    for id in ["1", "2", "3", "4"] {
        wait_for_point(&cluster.bootstrap(), |point| {
            point["resource"]["service.instance.id"] == id
        });
    }
    cluster.reassign(TOPIC, 0, Some(&[4, 1, 2]));
    cluster.wait_until_moved(TIME_MAX);
    cluster.lose(4);
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(4));
    let replicas = poll(TIME_MAX, || {
        let answer = cluster.ask(1, 0, &request)?;
        let replicas = cluster.partitions(TOPIC).pop()?.replica_nodes;
        // The answer to an earlier attempt may have come too late: BROKER_ID_NOT_REGISTERED.
        [0, 102].contains(&answer.error_code).then_some(replicas)
    });
    assert_eq!(replicas, Some([1, 2, 3].map(BrokerId).into()));
}
