//! A job on a mirror reports the records that the link could not copy.

use streamgauge_protocol::messages::DeleteRecordsRequest;
use streamgauge_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::requests::text;
use streamgauge_tests::wire::Wire;

use crate::local::Local;
use crate::wait::until;

#[test]
fn a_job_misses_what_the_source_deleted_before_it_was_mirrored() {
    if only_streamgauge("links") {
        return;
    }
    let source = Local::start("missed-source", &[], &[]);
    source.run("topic create in --partitions 1", "");
    source.run("produce in", &"{}\n".repeat(3));
    let mut local = Local::linked("missed", &source.broker.bootstrap(), "mirror: [in]", &[]);
    local.await_mirror("in", "running", 3);
    let job = "topic: count\nfrom: { topic: in }\naggregate: { n: count(*) }\n";
    local.run("apply -f -", job);
    let await_processed = |local: &Local, records: u64| {
        let is_there = |job: &serde_json::Value| job["account"]["processed"] == records;
        until(|| local.api("/api/jobs/count"), is_there)
    };
    await_processed(&local, 3);

    local.broker.kill();
    source.run("produce in", &"{}\n".repeat(41));
    let partition = DeleteRecordsPartition::default().with_offset(43);
    let topic = DeleteRecordsTopic::default()
        .with_name(text("in"))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(60_000);
    Wire::connect(source.broker.address())
        .ask(1, &request)
        .unwrap();
    local.broker.restart();

    let job = await_processed(&local, 4);
    assert_eq!(job["missed_records"], 40, "{job}");
    let warning = job["warnings"][0]["text"].as_str().unwrap();
    assert!(warning.contains("40 deleted on the link's"), "{warning}");
}
