//! Results of old windows in exports and mirrors.

use std::fs;

use serde_json::{Value, json};
use streamgauge_tests::broker::only_streamgauge;

use crate::kafka::Kafka;
use crate::local::{Local, command};
use crate::wait::until;

const OFTEN: &str = "log.retention.check.interval.ms=100";

/// Lets a job write a result of 2020 to `topic`.
fn backfill(local: &Local, topic: &str) {
    let job = format!(
        "topic: {topic}\npartitions: 1\nfrom: {{ topic: {topic}-in }}\ntime: {{ field: t }}\n\
         window: {{ tumbling: 1m }}\naggregate: {{ n: count(*) }}\n"
    );
    let file = local.broker.scratch_dir().join("job.yaml");
    fs::write(&file, job).unwrap();
    local.run(&format!("topic create {topic}-in -p 1"), "");
    local.run(&format!("apply -f {}", file.display()), "");
    let records = "{\"t\":\"2020-01-01T00:00:00Z\"}\n{\"t\":\"2020-01-01T00:05:00Z\"}\n";
    local.run(&format!("produce {topic}-in"), records);
}

fn is_warned(link: &Value) -> bool {
    let warnings = link["warnings"].to_string();
    warnings.contains("deletes old results at its next retention check")
}

pub fn an_export_warns_until_its_target_keeps_them(kafka: &Kafka) {
    let topic = "backfilled";
    let configs = json!({ "retention.ms": 604_800_000 });
    kafka.source.create_topic(topic, &[&[1]], configs);
    let (mut local, _) = kafka.link(topic, "export: [backfilled]");
    backfill(&local, topic);
    local.await_link(is_warned);
    local.broker.kill_and_restart();
    local.await_link(is_warned);
    let remedy = "topic alter backfilled -c retention.ms=-1";
    command(&kafka.source.bootstrap, remedy, "").expect_success(remedy);
    local.await_link(|link| !is_warned(link));
}

#[test]
fn streamgauge_keeps_exported_and_mirrored_results_by_their_write_time() {
    if only_streamgauge("links") {
        return;
    }
    let source = Local::start("old-results-source", &[], &[OFTEN]);
    let fields = "export: [exported], \
                  mirror: [{ topics: mirrored, configs: { retention.ms: 3600000 } }]";
    let local = Local::linked("old-results", &source.broker.bootstrap(), fields, &[OFTEN]);
    backfill(&local, "exported");
    backfill(&source, "mirrored");
    for (broker, topic) in [(&source, "exported"), (&local, "mirrored")] {
        let count = |topic: &str| broker.records(topic, 0).len();
        until(|| count(topic), |count| *count > 0);
        broker.run("topic create probe -p 1 -c retention.ms=1", "");
        broker.run("produce probe", "a\n");
        until(|| count("probe"), |count| *count == 0);
        let first = broker.consume(topic, 1);
        assert!(first.contains("2020-01-01T00:00:00"), "{first}");
    }
    assert_eq!(local.api("/api/links/main")["warnings"], json!([]));
    source.run("topic alter exported -c retention.ms=1000", "");
    until(|| source.records("exported", 0).len(), |count| *count == 0);
}
