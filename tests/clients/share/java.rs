//! Java's `KafkaShareConsumer`, alone and in Spring Kafka. Except for tiered storage, the expected
//! observations are those on Apache Kafka 4.4.

use std::process::Command;
use std::time::Duration;

use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::fetch::{clients_dir, java, java_4_4, spring_kafka};
use streamgauge_tests::process::run;

use super::{Brokers, FAST_HEARTBEATS, Size};

const TIME_MAX: Duration = Duration::from_secs(600);
const EXPECTED: &str = include_str!("scenarios.expected");

/// Uses the client of the other Java tests, so that the core downloads no second Kafka.
#[test]
fn records_are_accepted_released_and_rejected() {
    let Some(java) = java() else { return };
    let brokers = Brokers::start("core", Size::One, &FAST_HEARTBEATS);
    check(java, &brokers, &expected_of(&["explicit"]));
}

#[test]
fn all_scenarios_on_one_broker() {
    all_scenarios(Size::One);
}

#[test]
fn all_scenarios_on_three_brokers() {
    all_scenarios(Size::Three);
}

fn all_scenarios(size: Size) {
    let Some(java) = java_4_4() else { return };
    let more = [
        "group.share.min.record.lock.duration.ms=1000",
        "log.cleaner.backoff.ms=200",
    ];
    let brokers = Brokers::start("scenarios", size, &[FAST_HEARTBEATS, more].concat());
    let expected = match std::env::var("SHARE_SCENARIOS") {
        Ok(names) => expected_of(&Vec::from_iter(names.split(','))),
        Err(_) => EXPECTED.lines().collect(),
    };
    check(java, &brokers, &expected);
}

#[test]
fn tiered_records_are_delivered() {
    if only_streamgauge("a folder as the remote store") {
        return;
    }
    let Some(java) = java_4_4() else { return };
    let store = tempfile::tempdir().unwrap();
    let url = format!("streamgauge.remote.url=file://{}", store.path().display());
    let tiering = [
        url.as_str(),
        "remote.log.storage.system.enable=true",
        "remote.log.manager.task.interval.ms=100",
        "log.retention.check.interval.ms=100",
    ];
    let settings = [&FAST_HEARTBEATS[..], &tiering].concat();
    let expected = [
        "tiered: log start: 0",
        "tiered: from the store: 0-2999#1 150#2",
        "tiered: the rest, with a new last record: 3000#1",
        "tiered: lag: 0",
    ];
    let brokers = Brokers::start("tiered", Size::One, &settings);
    check(java, &brokers, &expected);
}

#[test]
fn spring_kafkas_share_listeners_work() {
    let Some(mut java) = spring_kafka() else {
        return;
    };
    let brokers = Brokers::start("spring", Size::One, &FAST_HEARTBEATS);
    java.arg(clients_dir().join("share/spring/Listeners.java"));
    java.arg(&brokers.bootstrap);
    assert_eq!(
        run(java, Duration::from_secs(120)).expect_success("Listeners.java"),
        "container: bad#1\ncontainer: busy#1\ncontainer: first#1\ncontainer: last#1\n\
         manual: bad#1\nmanual: busy#1\nmanual: busy#2\nmanual: busy#3\nmanual: first#1\n\
         manual: last#1\n"
    );
}

fn expected_of(scenarios: &[&str]) -> Vec<&'static str> {
    for name in scenarios {
        let is_known = EXPECTED.lines().any(|line| scenario_of(line) == *name);
        assert!(is_known, "scenarios.expected has no scenario {name}");
    }
    let lines = EXPECTED.lines();
    Vec::from_iter(lines.filter(|line| scenarios.contains(&scenario_of(line))))
}

fn scenario_of(line: &str) -> &str {
    line.split_once(':').map_or(line, |(name, _)| name)
}

/// Runs the scenarios that the expected lines name.
fn check(mut java: Command, brokers: &Brokers, expected: &[&str]) {
    let mut scenarios = Vec::from_iter(expected.iter().copied().map(scenario_of));
    scenarios.dedup();
    java.arg(clients_dir().join("share/Scenarios.java"));
    java.arg(&brokers.bootstrap).args(scenarios);
    let finished = run(java, TIME_MAX);
    eprintln!("{}", finished.stderr);
    let output = finished.expect_success("Scenarios.java");
    let observed = Vec::from_iter(output.lines());
    assert!(
        observed == expected,
        "--- only expected\n{}\n--- only observed\n{}\n--- all observations\n{output}",
        difference(expected, &observed),
        difference(&observed, expected)
    );
}

fn difference(lines: &[&str], others: &[&str]) -> String {
    let only = lines.iter().filter(|line| !others.contains(line));
    Vec::from_iter(only.copied()).join("\n")
}
