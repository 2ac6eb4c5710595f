//! kafka-go, and other clients with old versions of Fetch, read mirrors of transactional topics.

use std::process::Command;

use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::fetch::kcat;
use streamgauge_tests::kafka_go::KafkaGo;
use streamgauge_tests::process::run;

use crate::local::Local;
use crate::wait::{TIME_MAX, until};
use crate::writer::{Writer, delete_records};

/// Whether each transaction commits. It has two records, and a marker.
const TOPICS: [(&str, &[bool]); 3] = [
    ("commits", &[true, true, true, true]),
    ("mixed", &[true, false, true]),
    ("aborts", &[false, false, true, false]),
];

#[test]
fn kafka_go_reads_each_committed_record_once_and_reaches_the_end() {
    let Some(go) = KafkaGo::build().filter(|_| !only_streamgauge("links")) else {
        return;
    };
    let source = Local::start("go-source", &[], &[]);
    for (topic, _) in TOPICS {
        source.run(&format!("topic create {topic} --partitions 1"), "");
    }
    let local = Local::linked("go", &source.broker.bootstrap(), "mirror: ['.*']", &[]);
    let bootstrap = local.broker.bootstrap();
    let mut writer = Writer::start(source.broker.address());
    for (topic, outcomes) in TOPICS {
        for (end, commits) in (3..).step_by(3).zip(outcomes) {
            writer.transaction(topic, &["a", "b"], *commits);
            // Each transaction gets its own padding.
            local.await_mirror(topic, "running", end);
        }
    }
    let check = |topic: &str, outcomes: &[bool], start: &str, bytes_max| {
        let (first, end) = (start.parse().unwrap_or(0), 3 * outcomes.len());
        let records = (first..end).filter(|offset| offset % 3 < 2 && outcomes[offset / 3]);
        let records = records.map(|offset| format!("{offset} {}", ["a", "b"][offset % 3]));
        let expected = Vec::from_iter(records.chain([format!("{} marker", end - 1)]));
        let read = go.read(&bootstrap, topic, start, bytes_max);
        assert_eq!(
            read, expected,
            "{topic} from {start} with {bytes_max} bytes"
        );
    };
    for (topic, outcomes) in TOPICS {
        check(topic, outcomes, &format!("before-{topic}"), 1 << 20);
        for start in 0..3 * outcomes.len() {
            check(
                topic,
                outcomes,
                &start.to_string(),
                [1, 100, 1 << 20][start / 2 % 3],
            );
        }
        local.run(&format!("link promote {topic} --force"), "");
        check(topic, outcomes, &format!("after-{topic}"), 1);
    }
    until(
        || local.try_run("produce aborts", "own\n").status,
        |status| status.success(),
    );
    assert_eq!(
        go.read(&bootstrap, "aborts", "before-aborts", 1),
        ["12 own"]
    );
    assert_eq!(go.read(&bootstrap, "aborts", "7", 1), ["7 b", "12 own"]);
}

#[test]
fn old_versions_of_fetch_get_past_padding_at_the_end() {
    let Some(kcat) = kcat().filter(|_| !only_streamgauge("links")) else {
        return;
    };
    let source = Local::start("old-source", &[], &[]);
    for topic in ["aborted", "deleted"] {
        source.run(&format!("topic create {topic} --partitions 1"), "");
        source.run(&format!("produce {topic}"), "a\nb\n");
    }
    let mut local = Local::linked("old", &source.broker.bootstrap(), "mirror: ['.*']", &[]);
    local.await_mirror("deleted", "running", 2);
    local.broker.kill();
    Writer::start(source.broker.address()).transaction("aborted", &["c", "d"], false);
    source.run("produce deleted", "c\nd\ne\n");
    delete_records(source.broker.address(), "deleted", 5);
    local.broker.restart();
    for topic in ["aborted", "deleted"] {
        local.await_mirror(topic, "running", 5);
        let mut command = Command::new(kcat);
        command.args(["-C", "-e", "-b", &local.broker.bootstrap(), "-t", topic]);
        for property in [
            "check.crcs=true",
            "api.version.request=false",
            "broker.version.fallback=0.11.0",
        ] {
            command.args(["-X", property]);
        }
        let finished = run(command, TIME_MAX);
        assert!(
            finished.stderr.contains("at offset 5"),
            "{}",
            finished.stderr
        );
        assert_eq!(finished.expect_success("kcat"), "a\nb\n");
    }
}
