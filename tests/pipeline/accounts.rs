//! Every source record is accounted for, and a job that has missed some says so until that is
//! accepted or recomputed. `apply` warns of state without a bound.

use serde_json::{Value, json};
use streamgauge_protocol::messages::DeleteRecordsRequest;
use streamgauge_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http;
use streamgauge_tests::requests::text;
use streamgauge_tests::wire::Wire;

use crate::table_readers::Store;

const COUNT: &str = "topic: count\npartitions: 3\nfrom: { topic: in }\nwhere: n > 0\n\
                     aggregate: { n: count(*) }\n";

impl Store {
    fn status(&self, job: &str) -> Value {
        self.get(&format!("/api/jobs/{job}")).1
    }

    fn pause(&self, job: &str) {
        self.succeed(&format!("job pause {job}"), "");
        self.wait_for("paused", || self.status(job)["state"].clone());
    }

    fn delete_before(&self, offset: i64) {
        let partition = DeleteRecordsPartition::default().with_offset(offset);
        let topic = DeleteRecordsTopic::default()
            .with_name(text("in"))
            .with_partitions(vec![partition]);
        let request = DeleteRecordsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(60_000);
        let answer = Wire::connect(self.0.address()).ask(1, &request).unwrap();
        assert_eq!(answer.topics[0].partitions[0].low_watermark, offset);
    }

    fn expect_missed(&self, job: &str, records: u64) {
        self.wait_for(records, || self.status(job)["missed_records"].clone());
    }
}

#[test]
fn deleted_records_are_missed_until_the_gap_is_accepted() {
    if only_streamgauge("jobs") {
        return;
    }
    let mut store = Store(Broker::start("missed-records"));
    let records = |count| "{\"n\":1}\n".repeat(count);
    store.succeed("topic create in --partitions 1", "");
    store.succeed("produce in", &(records(15) + "{\"n\":0}\n{\n"));
    store.delete_before(5);
    store.succeed("apply -f -", COUNT);
    store.expect_rows("count", "10");
    store.pause("count");
    store.succeed("produce in", &records(100));
    store.delete_before(117);
    store.succeed("job resume count", "");
    store.succeed("produce in", &records(1));
    store.expect_rows("count", "11");

    let account = "source offsets: 118\n  before the job's start: 5\n  processed: 11\n  \
                   filtered: 1\n  unreadable: 1\n  missed: 100\n";
    let warning = "in in-0 before offset 117, 100 deleted by retention";
    for _ in 0..2 {
        store.wait_for([true; 2], || {
            let described = store.succeed("job describe count", "");
            [account, warning].map(|part| described.contains(part))
        });
        store.0.kill_and_restart();
    }
    store.pause("count");
    store.0.kill_and_restart();
    store.expect_missed("count", 100);
    let listed = store.succeed("job list", "");
    assert!(listed.contains("missed 100 source records"), "{listed}");
    store.wait_for(true, || {
        let metrics = http::get(store.0.http_address(), "/metrics", &[]).body;
        metrics.contains("streamgauge_job_missed_records{topic=\"count\"} 100\n")
    });

    let accepted = store.succeed("job accept-gap count", "");
    assert_eq!(accepted, "count: accepted a gap of 100 records\n");
    store.succeed("job resume count", "");
    store.0.kill_and_restart();
    store.wait_for(100, || store.status("count")["account"]["missed"].clone());
    let status = store.status("count");
    assert_eq!(status["missed_records"], 0);
    assert!(
        !status["warnings"].to_string().contains("missed"),
        "{status}"
    );
    assert!(
        store
            .refusal("job accept-gap in", "")
            .contains("job 'in' does not exist")
    );
}

#[test]
fn expired_tombstones_are_missed_until_the_job_is_reset() {
    if only_streamgauge("jobs") {
        return;
    }
    let settings = ["log.cleaner.backoff.ms=50"];
    let store = Store(Broker::start_with("missed-tombstones", &settings));
    store.succeed(
        "topic create in --partitions 1 -c cleanup.policy=compact -c delete.retention.ms=1 \
         -c segment.ms=1 -c min.cleanable.dirty.ratio=0",
        "",
    );
    let send = |keys: std::ops::Range<u32>, value: Option<&str>| {
        let lines =
            keys.map(|key| format!("{}\n", json!({ "key": key.to_string(), "value": value })));
        store.succeed("produce in --format json", &lines.collect::<String>());
    };
    send(0..10, Some("{}"));
    let job = "topic: rows\nfrom: { topic: in, changelog: upsert }\naggregate: { n: count(*) }\n";
    store.succeed("apply -f -", job);
    store.expect_rows("rows", "10");
    store.pause("rows");
    send(0..8, None);
    // Only new records roll a segment, and cause another compaction.
    store.wait_for(false, || {
        send(9..10, Some("{}"));
        // Keys 8 and 9 come first once the values are gone, and then any tombstone.
        let consume = "consume in --from-beginning --format json -n 3 --timeout 5s";
        let read = store.run(consume, "").stdout;
        read.contains("\"value\":null") || !read.contains("\"key\":\"8\"")
    });
    store.succeed("job resume rows", "");
    store.wait_for(true, || {
        let described = store.succeed("job describe rows", "");
        described.contains("deleted rows may still count") && described.contains("job reset rows")
    });
    store.succeed("job reset rows --from earliest", "");
    store.expect_rows("rows", "2");
    store.expect_missed("rows", 0);
}

#[test]
fn apply_and_its_dry_run_name_the_field_that_bounds_the_state() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = Store(Broker::start("unbounded-state"));
    store.succeed("topic create in --partitions 1", "");
    let job =
        |within| format!("topic: u\nfrom: {{ topic: in }}\ndistinct: {{ by: [id]{within} }}\n");
    for command in ["apply -f - --dry-run", "apply -f -"] {
        let said = store.run(command, &job("")).stderr;
        assert!(said.contains("set distinct.within"), "{command}: {said}");
    }
    let bounded = job(", within: 1h").replace("topic: u", "topic: v");
    let bounded = bounded + "allowed_lateness: auto\n";
    assert_eq!(store.run("apply -f -", &bounded).stderr, "");
}
