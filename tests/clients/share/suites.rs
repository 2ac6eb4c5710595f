//! The share consumer tests of franz-go and of confluent-kafka for Python, unchanged.
//!
//! Both skip tests if a broker lacks something, and then succeed. So each outcome is checked here.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use streamgauge_tests::broker::{Broker, Peer};
use streamgauge_tests::fetch::{
    clients_dir, franz_go_tests, java_4_4, python_with, report_skipped,
};
use streamgauge_tests::process::run;

use super::{Brokers, OWN_HTTP_PORT, Size};

const TIME_MAX: Duration = Duration::from_secs(1800);
const FRANZ_GO_TESTS: [&str; 4] = [
    "TestShareGroup",
    "TestShareGroupAckOnClose",
    "TestShareGroupETL",
    "TestShareGroupOffsetsAdmin",
];
/// In the version that `requirements.txt` names.
const PYTHON_TESTS: usize = 158;
/// The outcomes that Apache Kafka 4.4 has too: outcome, test and reason.
const PYTHON_EXCEPTIONS: [(&str, &str, &str); 2] = [
    (
        "FAILED",
        "test_partition_max_record_locks_caps_in_flight",
        "its producer may write a batch above the lock limit, and a batch is acquired whole",
    ),
    (
        "SKIPPED",
        "test_throttle_cb_reentrant_call_raises_state",
        "the suite always skips it, because it crashes the client",
    ),
];

#[test]
fn franz_go_on_one_broker() {
    franz_go(Size::One);
}

#[test]
fn franz_go_on_three_brokers() {
    franz_go(Size::Three);
}

#[test]
fn confluent_kafka_on_one_broker() {
    confluent_kafka(Size::One);
}

#[test]
fn confluent_kafka_on_three_brokers() {
    confluent_kafka(Size::Three);
}

fn franz_go(size: Size) {
    let Some(program) = franz_go_tests() else {
        return;
    };
    let brokers = Brokers::start("franz-go", size, &[]);
    let records = std::env::var("KGO_TEST_RECORDS");
    let mut tests = Command::new(program);
    tests
        .args(["-test.run=^TestShareGroup", "-test.v", "-test.parallel=4"])
        .arg("-test.timeout=15m")
        .env("KGO_SEEDS", &brokers.bootstrap)
        .env("KGO_TEST_RF", (size as usize).to_string())
        .env("KGO_TEST_RECORDS", records.as_deref().unwrap_or("20000"))
        .env("KGO_LOG_LEVEL", "none");
    let output = run(tests, TIME_MAX).expect_success("franz-go's tests");
    let passed = output
        .lines()
        .filter_map(|line| line.strip_prefix("--- PASS: ")?.split(' ').next());
    let passed = BTreeSet::from_iter(passed);
    assert_eq!(passed, BTreeSet::from(FRANZ_GO_TESTS), "{output}");
    println!("{} tests of franz-go have passed", passed.len());
}

fn confluent_kafka(size: Size) {
    let Some(checkout) = std::env::var_os("CONFLUENT_KAFKA_PYTHON") else {
        report_skipped("CONFLUENT_KAFKA_PYTHON names no checkout with that client's share tests");
        return;
    };
    let requirements = clients_dir().join("share/requirements.txt");
    let python = python_with("python-share", &requirements, "confluent-kafka's tests");
    let (Some(python), Some(java)) = (python, java_4_4()) else {
        return;
    };
    let kafka_home = tempfile::tempdir().unwrap();
    write_kafka_configs(kafka_home.path(), &java);
    // The suite's own brokers have these locks.
    let locks = [
        "group.share.record.lock.duration.ms=1000",
        "group.share.min.record.lock.duration.ms=1000",
    ];
    let brokers = Brokers::start("confluent-kafka", size, &locks);
    let beside_kafka;
    let registry = match brokers.registry {
        Some(address) => address,
        None => {
            let name = format!("share-registry-{}", size as usize);
            beside_kafka = Broker::start_peer(Peer::Streamgauge, &name, &[OWN_HTTP_PORT]);
            beside_kafka.http_address()
        }
    };
    let mut pytest = Command::new(python);
    pytest
        .args(["-B", "-m", "pytest", "tests/integration/share_consumer"])
        // The folder's own conftest.py only deletes topics, including those of other workers.
        .args(["--noconftest", "-p", "tests.integration.conftest"])
        .args(["-p", "no:cacheprovider", "-n", "8", "--timeout", "300"])
        .args(["-v", "--color=no", "--tb=short", "--show-capture=no"])
        .env("BROKERS", &brokers.bootstrap)
        .env("SR_URL", format!("http://{registry}"))
        .env("KAFKA_HOME", kafka_home.path())
        .current_dir(checkout);
    let finished = run(pytest, TIME_MAX);
    check_outcomes(&format!("{}\n{}", finished.stdout, finished.stderr));
}

/// Reads lines such as `[gw0] [ 25%] PASSED file.py::test_name`.
fn check_outcomes(output: &str) {
    let outcomes = output.lines().filter_map(|line| {
        let (_, rest) = line.strip_prefix("[gw")?.split_once("%] ")?;
        rest.trim_end().split_once(' ')
    });
    let (mut tests, mut passed, mut unexpected) = (BTreeSet::new(), 0, Vec::new());
    for (outcome, test) in outcomes {
        tests.insert(test);
        let mut exceptions = PYTHON_EXCEPTIONS.into_iter();
        match exceptions.find(|(known, name, _)| *known == outcome && test.ends_with(name)) {
            Some((_, name, reason)) => println!("{outcome} {name}: {reason}"),
            None if outcome == "PASSED" => passed += 1,
            None => unexpected.push(format!("{outcome} {test}")),
        }
    }
    assert!(unexpected.is_empty(), "{output}\n{}", unexpected.join("\n"));
    assert_eq!(tests.len(), PYTHON_TESTS, "{output}");
    println!("{passed} of {PYTHON_TESTS} tests of confluent-kafka have passed");
}

/// The tests of throttling set their quotas with `bin/kafka-configs.sh`.
fn write_kafka_configs(kafka_home: &Path, java: &Command) {
    let options = java.get_args().map(|option| {
        let option = option.to_string_lossy().replace('\'', r"'\''");
        format!("'{option}'")
    });
    let options = Vec::from_iter(options).join(" ");
    let text =
        format!("#!/bin/sh\nexec java {options} org.apache.kafka.tools.ConfigCommand \"$@\"\n");
    let script = kafka_home.join("bin/kafka-configs.sh");
    fs::create_dir(kafka_home.join("bin")).unwrap();
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, Permissions::from_mode(0o755)).unwrap();
}
