//! Records that come at an awkward moment: in a burst after a quiet time, in partitions that were
//! just added, and right after a job was declared.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientOptions, Producer, ProducerOptions, ProducerRecord};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::fetch;
use streamgauge_tests::process::{poll, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(120);

/// 2026-03-02T10:00:00Z.
const BASE_MS: i64 = 1_772_445_600_000;

fn start(name: &str) -> Option<Broker> {
    (!only_streamgauge("derived topics")).then(|| Broker::start(name))
}

/// Runs a command that must succeed, and returns its output.
fn run(bootstrap: &str, line: &str, input: &str) -> String {
    let mut command = streamgauge();
    command.args(line.split(' ')).args(["-b", bootstrap]);
    run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(line)
}

/// Waits for the first records of a topic, and returns this field of each.
fn first(bootstrap: &str, topic: &str, count: usize, field: &str) -> Vec<i64> {
    let line = format!("consume {topic} --from-beginning --max-messages {count}");
    let number = |line: &str| serde_json::from_str::<Value>(line).ok()?[field].as_i64();
    let printed = run(bootstrap, &line, "");
    Vec::from_iter(printed.lines().map(|line| number(line).expect(line)))
}

fn describe(bootstrap: &str, topic: &str) -> Value {
    let printed = run(
        bootstrap,
        &format!("job describe {topic} --format json"),
        "",
    );
    serde_json::from_str(&printed).expect("JSON")
}

fn send(bootstrap: &str, topic: &str, partition: i32, time_ms: i64, x: i64) {
    let line = format!("produce {topic} --partition {partition}");
    let record = format!("{{\"t\":{},\"x\":{x}}}\n", BASE_MS + time_ms);
    run(bootstrap, &line, &record);
}

fn filter(topic: &str, source: &str, start: &str) -> String {
    format!(
        "topic: {topic}\nfrom: {{ topic: {source}, start: {start} }}\ntime: record\nselect: [x]\n"
    )
}

/// Thirty jobs over `sales`, for which a broker's supervisor has many topics to create.
fn folder(start: &str) -> String {
    let jobs = (0..30).map(|job| {
        let filter = filter(&format!("copy-{job}"), "sales", start);
        format!("{filter}dead_letter: {{ topic: bad-{job} }}\n")
    });
    Vec::from_iter(jobs).join("---\n")
}

const BURST_RECORDS: i64 = 30_000;
const BURST_MS: i64 = 600_000;

const BURST_JOBS: &str = "\
topic: counts
from: { topic: events }
time: { field: t, unit: ms, max_out_of_orderness: 5s, idle_timeout: 3s }
window: { tumbling: 10s }
aggregate: { n: count(*) }
---
topic: pairs
from: { topic: events }
time: { field: t, unit: ms, max_out_of_orderness: 5s, idle_timeout: 3s }
join: [{ topic: events, as: b, on: x = b.x, within: 1s }]
window: { tumbling: 10s }
aggregate: { n: count(*) }
---
topic: copies
from: { topic: events }
time: { field: t, unit: ms, max_out_of_orderness: 5s, idle_timeout: 3s }
select: [t, x]
---
topic: counts-of-copies
from: { topic: copies }
time: { idle_timeout: 3s }
window: { tumbling: 10s }
aggregate: { n: count(*) }
";

const COUNTING_JOBS: [&str; 3] = ["counts", "pairs", "counts-of-copies"];

/// Waits until a job has read so many records, and all its partitions are idle.
fn await_silence(bootstrap: &str, topic: &str, records: i64) {
    let mut job = Value::Null;
    let found = poll(TIME_MAX, || {
        job = describe(bootstrap, topic);
        let sources = job["sources"].as_object()?;
        let read: i64 = sources
            .values()
            .filter_map(|source| source["next_offset"].as_i64())
            .sum();
        let is_idle = !sources.is_empty() && sources.values().all(|source| source["idle"] == true);
        (read >= records && is_idle).then_some(())
    });
    assert!(found.is_some(), "{topic} does not become quiet: {job}");
}

#[test]
fn a_burst_of_librdkafka_after_a_quiet_time_has_no_late_record() {
    let (Some(kcat), Some(mut broker)) = (fetch::kcat(), start("burst")) else {
        return;
    };
    let bootstrap = broker.bootstrap();
    run(&bootstrap, "topic create events --partitions 6", "");
    run(&bootstrap, "apply -f -", BURST_JOBS);
    let bursts = 3;
    for burst in 0..bursts {
        if burst == bursts - 1 {
            broker.kill_and_restart();
        }
        await_silence(&bootstrap, "counts", burst * BURST_RECORDS);
        await_silence(&bootstrap, "pairs", 2 * burst * BURST_RECORDS);
        let lines = (burst * BURST_RECORDS..(burst + 1) * BURST_RECORDS).map(|x| {
            let time_ms = BASE_MS + x * BURST_MS / BURST_RECORDS;
            format!("{x}|{{\"t\":{time_ms},\"x\":{x}}}\n")
        });
        let mut producer = Command::new(kcat);
        producer.args(["-P", "-b", &bootstrap, "-t", "events", "-K", "|"]);
        let lines: String = lines.collect();
        run_with_input(producer, lines.as_bytes(), TIME_MAX).expect_success("kcat");
    }
    // The clock may report the last window of a burst, but only once it has all its records.
    let windows = (bursts * BURST_MS / 10_000) as usize;
    for topic in COUNTING_JOBS {
        let counts = first(&bootstrap, topic, windows, "n");
        assert_eq!(counts, vec![500; windows], "{topic}");
    }
}

const MINUTES: &str = "\
topic: minutes
from: { topic: sales }
time: { field: t, unit: ms, idle_timeout: 1h }
window: { tumbling: 1m }
aggregate: { total: sum(x) }
";

/// Has the client's producer send each `(partition, time, x)`, one after the other.
async fn send_each(producer: &mut Producer, records: &[(i32, i64, i64)]) {
    for (partition, time_ms, x) in records {
        let value = format!("{{\"t\":{},\"x\":{x}}}", BASE_MS + time_ms);
        let record = ProducerRecord {
            topic: "sales",
            partition: Some(*partition),
            value: Some(value.as_bytes()),
            timestamp: BASE_MS,
            ..ProducerRecord::default()
        };
        producer.send(&record).await.expect("a record is taken");
        producer.flush().await.expect("a record is written");
    }
}

async fn connect(bootstrap: &str) -> Client {
    let client = Client::connect(ClientOptions::new(bootstrap)).await;
    client.expect("a connection")
}

fn grow_while_other_jobs_start(bootstrap: &str) {
    run(bootstrap, "topic create sales --partitions 2", "");
    run(bootstrap, "apply -f -", MINUTES);
    for partition in 0..2 {
        send(bootstrap, "sales", partition, -60_000, 0);
        send(bootstrap, "sales", partition, 30_000, 1 << partition);
    }
    assert_eq!(first(bootstrap, "minutes", 1, "total"), [0], "the job runs");
    run(bootstrap, "apply -f -", &folder("earliest"));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let mut client = connect(bootstrap).await;
        client
            .create_partitions("sales", 4)
            .await
            .expect("partitions");
        let mut producer = Producer::new(client, ProducerOptions::default());
        send_each(&mut producer, &[(2, 31_000, 4), (3, 32_000, 8)]).await;
        send_each(
            &mut producer,
            &[0, 1, 2, 3].map(|partition| (partition, 90_000, 0)),
        )
        .await;
    });
    assert_eq!(first(bootstrap, "minutes", 2, "total"), [0, 15]);
}

#[test]
fn new_partitions_lose_no_record_while_other_jobs_start() {
    if let Some(broker) = start("growth") {
        grow_while_other_jobs_start(&broker.bootstrap());
    }
}

#[test]
fn in_a_cluster_new_partitions_and_new_jobs_lose_no_record() {
    if only_streamgauge("derived topics") {
        return;
    }
    let cluster = Cluster::start("timing");
    let bootstrap = cluster.bootstrap();
    grow_while_other_jobs_start(&bootstrap);
    run(&bootstrap, "apply -f -", &filter("new", "sales", "latest"));
    (0..4).for_each(|partition| send(&bootstrap, "sales", partition, 90_000, 7));
    assert_eq!(first(&bootstrap, "new", 4, "x"), [7; 4]);
}

#[test]
fn each_job_of_a_folder_that_starts_at_latest_begins_with_the_record_after_apply() {
    let Some(broker) = start("latest-folder") else {
        return;
    };
    let bootstrap = &broker.bootstrap();
    run(bootstrap, "topic create sales --partitions 1", "");
    send(bootstrap, "sales", 0, 0, 1);
    run(bootstrap, "apply -f -", &folder("latest"));
    send(bootstrap, "sales", 0, 0, 2);
    for job in 0..30 {
        assert_eq!(first(bootstrap, &format!("copy-{job}"), 1, "x"), [2]);
    }
}

/// The job is paused from the start, so that everything else happens before it begins.
#[test]
fn latest_means_the_moment_of_the_declaration_however_late_the_job_begins() {
    let Some(mut broker) = start("latest-paused") else {
        return;
    };
    let bootstrap = &broker.bootstrap();
    run(bootstrap, "topic create sales --partitions 1", "");
    send(bootstrap, "sales", 0, 0, 1);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for (topic, source) in [("of-grown", "sales"), ("of-later", "later")] {
        let configs = [
            ("aggregation", filter(topic, source, "latest")),
            ("aggregation.paused", "true".to_owned()),
        ];
        let topic = NewTopic {
            name: topic.to_owned(),
            configs: configs.map(|(name, value)| (name.to_owned(), value)).into(),
            ..NewTopic::default()
        };
        let creating = async { connect(bootstrap).await.create_topic(&topic, false).await };
        runtime.block_on(creating).expect("a topic");
    }
    run(bootstrap, "topic alter sales --partitions 2", "");
    run(bootstrap, "topic create later --partitions 2", "");
    for (topic, partition) in [("sales", 0), ("sales", 1), ("later", 0), ("later", 1)] {
        send(bootstrap, topic, partition, 0, 2);
    }
    broker.kill_and_restart();
    for topic in ["of-grown", "of-later"] {
        run(bootstrap, &format!("job resume {topic}"), "");
        assert_eq!(first(bootstrap, topic, 2, "x"), [2, 2], "{topic}");
    }
}

#[test]
fn a_reset_to_latest_begins_with_the_record_after_the_command() {
    let Some(broker) = start("latest-reset") else {
        return;
    };
    let bootstrap = &broker.bootstrap();
    run(bootstrap, "topic create sales --partitions 1", "");
    run(bootstrap, "apply -f -", MINUTES);
    send(bootstrap, "sales", 0, -60_000, 0);
    send(bootstrap, "sales", 0, 30_000, 1);
    assert_eq!(first(bootstrap, "minutes", 1, "total"), [0], "the job runs");
    run(bootstrap, "job pause minutes", "");
    run(bootstrap, "job reset minutes --from latest", "");
    send(bootstrap, "sales", 0, 31_000, 2);
    run(bootstrap, "job resume minutes", "");
    poll(TIME_MAX, || {
        let job = describe(bootstrap, "minutes");
        (job["version"] == 2 && job["other_versions"].as_array()?.is_empty()).then_some(())
    })
    .expect("the new version takes over");
    send(bootstrap, "sales", 0, 90_000, 0);
    assert_eq!(first(bootstrap, "minutes", 2, "total"), [0, 2]);

    // The same for a new job, whose declaration alone would read everything.
    run(
        bootstrap,
        "apply -f - --from latest",
        &filter("new", "sales", "earliest"),
    );
    send(bootstrap, "sales", 0, 90_000, 4);
    assert_eq!(first(bootstrap, "new", 1, "x"), [4]);
}
