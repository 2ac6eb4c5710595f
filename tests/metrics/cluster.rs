//! The metrics of three brokers: each tells only of what it leads, so that sums are right.

use std::ops::Range;
use std::time::Duration;

use streamgauge_tests::broker::{only_streamgauge, streamgauge};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::http::{get, get_json};
use streamgauge_tests::process::{poll, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(60);

#[test]
fn sums_over_the_brokers_are_right() {
    if only_streamgauge("metrics") {
        return;
    }
    let cluster = Cluster::start("metrics");
    let on = |arguments: &str, input: &str| {
        let mut command = streamgauge();
        command
            .args(arguments.split(' '))
            .args(["--bootstrap-server", &cluster.bootstrap()]);
        run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(arguments)
    };
    // With a key each, the records go to all partitions.
    let produce = |keys: Range<i32>| {
        let lines: String = keys.map(|key| format!("{key}:{{}}\n")).collect();
        on("produce orders --key-separator :", &lines);
    };
    on("topic create orders --partitions 6", "");
    produce(0..70);
    let group = "consume orders --group billing --from-beginning -n 70";
    on(group, "");
    produce(70..100);

    // All brokers together have these series, and their sums are these. `None`: any number.
    let expected = [
        ("kafka_brokers", 1, Some(3.0)),
        ("kafka_topic_partitions{topic=\"orders\"", 1, Some(6.0)),
        (
            "kafka_topic_partition_current_offset{topic=\"orders\"",
            6,
            Some(100.0),
        ),
        (
            "kafka_topic_partition_replicas{topic=\"orders\"",
            6,
            Some(18.0),
        ),
        (
            "kafka_topic_partition_in_sync_replica{topic=\"orders\"",
            6,
            Some(18.0),
        ),
        (
            "kafka_consumergroup_members{consumergroup=\"billing\"",
            1,
            Some(0.0),
        ),
        (
            "kafka_consumergroup_lag{consumergroup=\"billing\"",
            6,
            Some(30.0),
        ),
        (
            "kafka_consumergroup_lag_sum{consumergroup=\"billing\"",
            1,
            Some(30.0),
        ),
        (
            "kafka_consumergroup_lag_seconds{consumergroup=\"billing\"",
            6,
            None,
        ),
        (
            "kafka_controller_kafkacontroller_activecontrollercount",
            3,
            Some(1.0),
        ),
        (
            "kafka_controller_kafkacontroller_offlinepartitionscount",
            3,
            Some(0.0),
        ),
        ("kafka_log_log_size{topic=\"orders\"", 18, None),
    ];
    let mut wrong = Vec::new();
    let right = poll(TIME_MAX, || {
        let texts = NODES.map(|id| get(cluster.http_address(id), "/metrics", &[]).body);
        wrong.clear();
        for (series, count, sum) in expected {
            let lines = texts.iter().flat_map(|text| text.lines());
            let values: Vec<f64> = lines
                .filter(|line| {
                    let rest = line.strip_prefix(series);
                    rest.is_some_and(|rest| rest.starts_with([' ', ',', '}']))
                })
                .filter_map(|line| line.rsplit_once(' ')?.1.parse().ok())
                .collect();
            if values.len() != count || sum.is_some_and(|sum| sum != values.iter().sum::<f64>()) {
                wrong.push((series, values));
            }
        }
        wrong.is_empty().then_some(())
    });
    assert!(right.is_some(), "{wrong:#?}");

    let brokers = get_json(cluster.http_address(2), "/api/brokers");
    let brokers = brokers.as_array().expect("a list");
    let ids: Vec<i64> = brokers
        .iter()
        .filter_map(|broker| broker["id"].as_i64())
        .collect();
    assert_eq!(ids, [1, 2, 3]);
    let leads: i64 = brokers
        .iter()
        .filter_map(|broker| broker["leads"].as_i64())
        .sum();
    assert!(leads >= 6, "{brokers:?}");
    assert!(
        brokers.iter().all(|broker| broker["answers"] == true),
        "{brokers:?}"
    );
    let listed = on("broker list", "");
    assert_eq!(listed.lines().count(), 4, "{listed}");
    assert_eq!(listed.matches("controller").count(), 1, "{listed}");
    let summary = poll(TIME_MAX, || {
        let summary = get_json(cluster.http_address(3), "/api/summary");
        let line = summary["records_line"].as_array()?.len();
        (line > 0).then_some(summary)
    });
    assert!(summary.is_some(), "there is no sample");
}
