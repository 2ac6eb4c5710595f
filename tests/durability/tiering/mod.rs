//! Tiered topics read the same from both tiers, through restarts and a store that fails.

mod beside_kafka;
mod cluster;
mod readers;
mod restore;
mod restore_guards;
mod s3;
mod save_points;
mod transactions;

use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_protocol::batch::{BatchBuilder, BatchIter};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use streamgauge_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use streamgauge_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsTopic,
};
use streamgauge_protocol::messages::list_offsets_response::ListOffsetsPartitionResponse;
use streamgauge_protocol::messages::{
    DeleteRecordsRequest, FetchRequest, IncrementalAlterConfigsRequest, ListOffsetsRequest,
    ListOffsetsResponse,
};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::http::{get, get_json, send};
use streamgauge_tests::minio::objects_below;
use streamgauge_tests::process::{Finished, poll, run_with_input};
use streamgauge_tests::requests::{self, text};
use streamgauge_tests::wire::Wire;
use tempfile::TempDir;

const TIME_MAX: Duration = Duration::from_secs(120);
const SETTINGS: [&str; 7] = [
    "num.partitions=1",
    "http.listeners=127.0.0.1:0",
    "log.retention.check.interval.ms=100",
    "log.segment.delete.delay.ms=100",
    "remote.log.manager.task.interval.ms=100",
    "remote.log.storage.system.enable=true",
    "streamgauge.alert.delay.ms=1000",
];
/// Every record leaves the disk as soon as it can.
const TIERED: &str = "-c remote.storage.enable=true -c local.retention.ms=1 -c retention.ms=-1";
/// The timestamp of offset 0. Each further record is a second later.
const FIRST_MS: i64 = 1_700_000_040_000;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const UPLOAD_LAG: &str = "streamgauge_remote_upload_lag_bytes{";
const SUM: &str = "topic: total\npartitions: 1\nfrom: { topic: events }\ngroup_by: [kind]\n\
                   aggregate: { n: sum(n) }\n";

/// A folder as the store.
struct Store(TempDir);

impl Store {
    fn new() -> Store {
        let store = Store(tempfile::tempdir().unwrap());
        fs::create_dir(store.path()).unwrap();
        store
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("store")
    }

    fn setting(&self) -> String {
        format!("streamgauge.remote.url=file://{}", self.path().display())
    }

    fn broker(&self, name: &str, more: &[&str]) -> (Broker, Client) {
        let url = self.setting();
        let broker = Broker::start_with(name, &[&SETTINGS[..], &[&url], more].concat());
        let client = Client(broker.address());
        (broker, client)
    }

    fn unmount(&self) {
        fs::rename(self.path(), self.0.path().join("away")).unwrap();
    }

    fn mount(&self) {
        fs::rename(self.0.path().join("away"), self.path()).unwrap();
    }

    fn objects(&self) -> usize {
        objects_below(&self.path()).len()
    }
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let held = poll(TIME_MAX, || holds().then_some(()));
    assert!(held.is_some(), "not in time: {what}");
}

/// Waits until an HTTP route has this text.
fn await_page(broker: &Broker, path: &str, wanted: &str) {
    until(&format!("{wanted} in {path}"), || {
        let (_, answer) = send(broker.http_address(), "GET", path, &[], b"");
        answer.body.contains(wanted)
    });
}

/// The value of the first series with this prefix.
fn metric(broker: &Broker, prefix: &str) -> Option<f64> {
    let metrics = get(broker.http_address(), "/metrics", &[]).body;
    let line = metrics.lines().find(|line| line.starts_with(prefix))?;
    line.rsplit(' ').next()?.parse().ok()
}

/// The name must stand alone, since the summary of another alert may mention it.
fn await_alert(broker: &Broker, name: &str) {
    await_page(broker, "/api/alerts", &format!("\"{name}\""));
}

/// Adds records of about 1 KB whose field `n` is their offset. Offset 0 would have `first_ms`.
fn records(mut batch: BatchBuilder, offsets: Range<i64>, first_ms: i64) -> Bytes {
    let pad = "x".repeat(1_000);
    for n in offsets {
        let value = format!(r#"{{"kind":"all","n":{n},"pad":"{pad}"}}"#);
        batch = batch.record(first_ms + n * 1_000, None, Some(value.as_bytes()));
    }
    batch.build().unwrap()
}

fn fetch_request(topics: &[&str], offset: i64, wait_ms: i32) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_fetch_offset(offset)
        .with_partition_max_bytes(1 << 20);
    let topics = topics.iter().map(|name| {
        let topic = FetchTopic::default().with_topic(text(name));
        topic.with_partitions(vec![partition.clone()])
    });
    FetchRequest::default()
        .with_topics(topics.collect())
        .with_min_bytes(1)
        .with_max_wait_ms(wait_ms)
}

/// Asks one broker about partition 0 of its topics.
#[derive(Clone, Copy)]
struct Client(SocketAddr);

impl Client {
    fn try_run(self, arguments: &[&str], input: &str) -> Finished {
        let mut command = streamgauge();
        command.args(arguments).args(["-b", &self.0.to_string()]);
        run_with_input(command, input.as_bytes(), TIME_MAX)
    }

    fn run(self, line: &str, input: &str) -> String {
        let arguments = Vec::from_iter(line.split(' '));
        self.try_run(&arguments, input).expect_success(line)
    }

    fn refusal(self, line: &str) -> String {
        let finished = self.try_run(&Vec::from_iter(line.split(' ')), "");
        assert!(!finished.status.success(), "{line}");
        finished.stderr
    }

    fn wire(self) -> Wire {
        Wire::connect_for(self.0, TIME_MAX)
    }

    fn write(self, topic: &str, offsets: Range<i64>) {
        self.write_at(topic, offsets, FIRST_MS);
    }

    /// Writes [`records`] in batches of 100.
    fn write_at(self, topic: &str, offsets: Range<i64>, first_ms: i64) {
        self.await_offset(topic, LATEST, offsets.start);
        let mut wire = self.wire();
        for first in offsets.clone().step_by(100) {
            let some = first..offsets.end.min(first + 100);
            let request = requests::produce(topic, 0, records(BatchBuilder::new(), some, first_ms));
            let answer = wire.ask(9, &request).unwrap();
            let written = &answer.responses[0].partition_responses[0];
            assert_eq!((written.error_code, written.base_offset), (0, first));
        }
    }

    fn list_offset(self, topic: &str, timestamp: i64) -> Option<ListOffsetsPartitionResponse> {
        let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
        let topic = ListOffsetsTopic::default().with_name(text(topic));
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_timeout_ms(5_000)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let mut answer: ListOffsetsResponse = self.wire().ask(11, &request)?;
        answer.topics.remove(0).partitions.pop()
    }

    fn offset(self, topic: &str, timestamp: i64) -> Option<i64> {
        let found = self.list_offset(topic, timestamp)?;
        (found.error_code == 0).then_some(found.offset)
    }

    fn await_offset(self, topic: &str, timestamp: i64, offset: i64) {
        let what = format!("offset {offset} for {timestamp} in {topic}");
        until(&what, || self.offset(topic, timestamp) == Some(offset));
    }

    /// For each topic, the error code and the offset after the records. Waits for up to an hour.
    fn fetch(self, topics: &[&str], offset: i64) -> Vec<(i16, Option<i64>)> {
        self.fetch_within(3_600_000, topics, offset)
    }

    fn fetch_within(self, wait_ms: i32, topics: &[&str], offset: i64) -> Vec<(i16, Option<i64>)> {
        let request = fetch_request(topics, offset, wait_ms);
        let answer = self.wire().ask(11, &request).expect("an answer in time");
        let partitions = answer.responses.into_iter().flat_map(|it| it.partitions);
        let ends = partitions.map(|it| {
            let last = BatchIter::new(it.records.unwrap_or_default()).last();
            (it.error_code, last.map(|it| it.unwrap().0.next_offset()))
        });
        ends.collect()
    }

    /// Until then, a fetch must find no records and no other error.
    fn await_storage_error(self, topic: &str, offset: i64) {
        let failed = (ErrorCode::KafkaStorageError.code(), None);
        until("the fetch fails", || {
            let answer = self.fetch_within(100, &[topic], offset)[0];
            assert!([(0, None), failed].contains(&answer), "{answer:?}");
            answer == failed
        });
    }

    /// The error code, and the start of the log.
    fn try_delete_records(self, topic: &str, offset: i64) -> (i16, i64) {
        let partition = DeleteRecordsPartition::default().with_offset(offset);
        let topic = DeleteRecordsTopic::default().with_name(text(topic));
        let request = DeleteRecordsRequest::default()
            .with_timeout_ms(60_000)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let answer = self.wire().ask(1, &request).unwrap();
        let deleted = &answer.topics[0].partitions[0];
        (deleted.error_code, deleted.low_watermark)
    }

    fn delete_records(self, topic: &str, offset: i64) {
        assert_eq!(self.try_delete_records(topic, offset), (0, offset));
    }

    /// The row of a query for the number of records and the sum of `n`, or its error.
    fn count_and_sum(self, topic: &str) -> Result<String, String> {
        let query = format!("SELECT count(*) AS c, sum(n) AS s FROM {topic}");
        let said = self.try_run(&["sql", "-o", "csv", &query], "");
        let row = said.stdout.lines().last().filter(|_| said.status.success());
        row.map(str::to_owned).ok_or(said.stderr)
    }

    /// A query must find exactly these records.
    fn expect_records(self, topic: &str, offsets: Range<i64>) {
        let row = format!("{},{}", offsets.end - offsets.start, offsets.sum::<i64>());
        assert_eq!(self.count_and_sum(topic), Ok(row));
    }

    fn await_sum(self, offsets: Range<i64>) {
        self.await_total(offsets.sum());
    }

    fn await_total(self, sum: i64) {
        let sum = sum.to_string();
        until(&format!("the job's sum {sum}"), || {
            let rows = self.try_run(&["topic", "rows", "total"], "").stdout;
            rows.split_whitespace().any(|word| word == sum)
        });
    }
}

#[test]
fn all_readers_get_both_tiers_and_a_failing_store_is_never_out_of_range() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    let (mut broker, client) = store.broker("tiering", &[]);
    client.run(&format!("topic create events {TIERED}"), "");
    client.run("topic create plain -c retention.ms=-1", "");
    client.write("plain", 0..1);
    client.write("events", 0..3_000);
    client.await_offset("events", EARLIEST_LOCAL, 3_000);

    store.unmount();
    broker.kill_and_restart();
    client.await_offset("events", EARLIEST, 0);
    client.await_offset("plain", EARLIEST, 0);
    client.write("events", 3_000..3_100);
    let failed = (ErrorCode::KafkaStorageError.code(), None);
    client.await_storage_error("events", 0);
    assert_eq!(
        client.fetch(&["events", "plain"], 0),
        [failed, (0, Some(1))]
    );
    assert_eq!(client.offset("events", FIRST_MS), None);
    let said = client.refusal("consume events --from-beginning --timeout 4s");
    for part in ["events-0 cannot be read at offset 0", "RemoteStoreFailing"] {
        assert!(said.contains(part), "{said}");
    }
    client.run("apply -f -", SUM);
    await_page(&broker, "/api/jobs/total", "waits for older records");
    await_alert(&broker, "RemoteStoreFailing");
    await_alert(&broker, "JobStopped");
    assert_eq!(client.offset("events", EARLIEST_LOCAL), Some(3_000));
    let metrics = get(broker.http_address(), "/metrics", &[]).body;
    assert!(metrics.contains("streamgauge_remote_failing 1"));

    store.mount();
    client.await_sum(0..3_100);
    let job = get_json(broker.http_address(), "/api/jobs/total");
    assert_eq!(job["restarts"], 0, "{job}");
    client.expect_records("events", 0..3_100);
    client.await_offset("events", FIRST_MS + 1_234_000, 1_234);
    client.await_offset("events", EARLIEST_LOCAL, 3_100);
    client.await_offset("events", -3, 3_099);
    assert_eq!(client.offset("events", LATEST_TIERED), Some(3_099));

    client.delete_records("events", 3_050);
    broker.kill_and_restart();
    client.await_offset("events", EARLIEST, 3_050);
    let out_of_range = (ErrorCode::OffsetOutOfRange.code(), None);
    assert_eq!(client.fetch(&["events"], 3_049), [out_of_range]);
    client.expect_records("events", 3_050..3_100);
    until("expired objects go", || store.objects() == 1);
    client.run("topic delete events", "");
    until("the topic's objects go", || store.objects() == 0);
}

#[test]
fn tiering_begins_and_ends_on_a_topic_that_has_records() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    let (_broker, client) = store.broker("tiering-switch", &[]);
    let refusal = client.refusal(&format!(
        "topic create c {TIERED} -c cleanup.policy=compact"
    ));
    assert!(refusal.contains("compacted"), "{refusal}");
    client.run(
        "topic create events -c retention.ms=-1 -c flush.ms=60000",
        "",
    );
    client.write("events", 0..500);
    client.run(&format!("topic alter events {TIERED}"), "");
    client.await_offset("events", EARLIEST_LOCAL, 500);
    client.expect_records("events", 0..500);

    let off = "topic alter events -c remote.storage.enable=false";
    assert!(client.refusal(off).contains("remote.log.delete.on.disable"));
    client.run(&format!("{off} -c remote.log.delete.on.disable=true"), "");
    client.write("events", 500..600);
    until("the objects go", || store.objects() == 0);
    client.expect_records("events", 500..600);

    client.run(&format!("topic alter events {TIERED}"), "");
    client.await_offset("events", EARLIEST_LOCAL, 600);
    client.expect_records("events", 500..600);
    client.run("topic alter events -c retention.ms=1000", "");
    client.await_offset("events", EARLIEST, 600);
    until("expired objects go", || store.objects() == 0);
}

#[test]
fn the_results_of_a_job_can_be_tiered_unless_they_are_compacted() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = Store::new();
    let (mut broker, client) = store.broker("tiering-results", &[]);
    let configs = "configs: { remote.storage.enable: 'true', local.retention.ms: '1' }\n";
    client.run("topic create events -c retention.ms=-1", "");
    let refused = client.try_run(&["apply", "-f", "-"], &format!("{SUM}{configs}"));
    let said = refused.stdout + &refused.stderr;
    assert!(said.contains("A compacted topic cannot"), "{said}");
    let job = "topic: minutes\npartitions: 1\nfrom: { topic: events }\ntime: record\n\
               window: { tumbling: 1m }\naggregate: { n: sum(n) }\n";
    client.run("apply -f -", &format!("{job}{configs}"));
    client.write("events", 0..630);
    client.await_offset("minutes", EARLIEST_LOCAL, 10);
    broker.kill_and_restart();
    client.await_offset("events", EARLIEST, 0);
    client.write("events", 630..1_230);
    client.await_offset("minutes", EARLIEST_LOCAL, 20);
    let query = "SELECT count(*) AS c, sum(n) AS s FROM minutes";
    let said = client.try_run(&["sql", "-o", "csv", query], "");
    let row = format!("20,{}", (0..1_200).sum::<i64>());
    assert_eq!(said.expect_success(query).lines().last(), Some(&*row));
}

#[test]
fn a_tiered_mirror_is_an_archive_of_its_source() {
    if only_streamgauge("links") {
        return;
    }
    let (store, source_store) = (Store::new(), Store::new());
    let (source, there) = source_store.broker("tiering-source", &[]);
    for topic in ["events", "plain"] {
        there.run(&format!("topic create {topic} {TIERED}"), "");
        there.write(topic, 0..300);
        there.await_offset(topic, EARLIEST_LOCAL, 300);
    }
    let links = store.0.path().join("links.yaml");
    let servers = source.bootstrap();
    let text = format!(
        "links:\n  there:\n    bootstrap.servers: {servers}\n    mirror: [events, plain]\n"
    );
    fs::write(&links, text).unwrap();
    let links = format!("streamgauge.links.file={}", links.display());
    let (mut broker, here) = store.broker("tiering-mirror", &[&links]);
    here.await_offset("events", LATEST, 300);
    here.run(&format!("topic alter events {TIERED}"), "");
    here.await_offset("events", EARLIEST_LOCAL, 300);
    // The link compares the mirror's last batches with the source's, and needs the store for that.
    store.unmount();
    broker.kill_and_restart();
    there.write("events", 300..400);
    there.write("plain", 300..400);
    await_page(
        &broker,
        "/api/links/there",
        "waits to compare its last records",
    );
    here.await_offset("plain", LATEST, 400);
    assert_eq!(here.offset("events", LATEST), Some(300));
    store.mount();
    here.await_offset("events", EARLIEST_LOCAL, 400);
    there.run("topic delete events", "");
    here.expect_records("events", 0..400);
    assert_eq!(here.offset("plain", LATEST_TIERED), Some(-1));
}

#[test]
fn an_emptied_store_fails_until_it_is_back_or_given_up() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    let (mut broker, client) = store.broker("tiering-emptied", &[]);
    client.run(&format!("topic create events {TIERED}"), "");
    client.write("events", 0..100);
    client.await_offset("events", EARLIEST_LOCAL, 100);
    let cluster = fs::read_dir(store.path()).unwrap().next().unwrap();
    let epochs = cluster.unwrap().path().join("epochs");
    let marker = fs::read_dir(&epochs).unwrap().next().unwrap();
    let marker = marker.unwrap().path().with_extension("claimed");

    // A request that is under way could create folders in the mount point.
    broker.kill();
    store.unmount();
    fs::create_dir(store.path()).unwrap();
    broker.restart();
    client.write("events", 100..200);
    await_alert(&broker, "RemoteStoreFailing");
    await_page(&broker, "/api/alerts", "marker, so nothing is uploaded");
    assert_eq!(client.offset("events", EARLIEST_LOCAL), Some(100));
    assert_eq!(fs::read_dir(store.path()).unwrap().count(), 0);

    fs::remove_dir(store.path()).unwrap();
    store.mount();
    client.await_offset("events", EARLIEST_LOCAL, 200);
    client.expect_records("events", 0..200);

    broker.kill();
    store.unmount();
    fs::create_dir_all(&epochs).unwrap();
    fs::write(marker, "").unwrap();
    broker.restart();
    client.write("events", 200..300);
    client.delete_records("events", 200);
    client.await_offset("events", EARLIEST_LOCAL, 300);
    client.expect_records("events", 200..300);
}

#[test]
fn the_upload_lag_counts_the_active_segment_once_it_is_due() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    store.unmount();
    let soon = "streamgauge.remote.upload.interval.ms=100";
    let (broker, client) = store.broker("tiering-lag", &[soon]);
    client.run(
        "topic create events -c remote.storage.enable=true -c retention.ms=-1",
        "",
    );
    client.write("events", 0..100);
    let lag = || metric(&broker, UPLOAD_LAG);
    until("the records are due", || lag() > Some(100_000.0));
    store.mount();
    until("nothing is due", || lag() == Some(0.0));
}

#[test]
fn a_throttle_holds_back_uploads_until_it_is_raised() {
    if only_streamgauge("the folder store") {
        return;
    }
    const BROKER: i8 = 4;
    const RATE: &str = "remote.log.manager.copy.max.bytes.per.second";
    let store = Store::new();
    let (broker, client) = store.broker("tiering-throttle", &[&format!("{RATE}=1")]);
    client.run(&format!("topic create events {TIERED}"), "");
    client.write("events", 0..100);
    client.await_offset("events", LATEST_TIERED, 99);
    client.write("events", 100..200);
    until("an upload waits", || {
        metric(&broker, "streamgauge_remote_upload_throttle_seconds_total") > Some(1.0)
    });
    assert_eq!(client.offset("events", LATEST_TIERED), Some(99));
    assert!(metric(&broker, UPLOAD_LAG) > Some(100_000.0));

    let raised = AlterableConfig::default()
        .with_name(text(RATE))
        .with_value(Some(text("1000000")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(BROKER)
        .with_configs(vec![raised]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let answer = client.wire().ask(1, &request).unwrap();
    assert_eq!(answer.responses[0].error_code, 0);
    client.await_offset("events", LATEST_TIERED, 199);
}
