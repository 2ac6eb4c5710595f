//! What jobs write is kept for `retention.ms` after it was written, whatever its timestamp.

use std::fs;
use std::time::Duration;

use streamgauge_protocol::batch::{BatchBuilder, BatchIter};
use streamgauge_protocol::compression::Compression;
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::cluster::ask;
use streamgauge_tests::process::{self, poll};
use streamgauge_tests::requests;

use crate::example_commands::{commands, run};

const TIME_MAX: Duration = Duration::from_secs(90);
const OFTEN: &str = "log.retention.check.interval.ms=100";
const SAMPLE: &str = "examples/data/nginx-access.log";
const UNLIMITED: &str = "retention.ms: -1";

fn count(broker: &Broker, topic: &str) -> usize {
    let consume = format!("consume {topic} --from-beginning --timeout 500ms");
    run(broker, &consume).lines().count()
}

#[track_caller]
fn await_count(broker: &Broker, topic: &str, is_right: impl Fn(usize) -> bool) {
    let found = poll(TIME_MAX, || is_right(count(broker, topic)).then_some(()));
    assert!(found.is_some(), "{topic} has {}", count(broker, topic));
}

/// Waits until retention has deleted new records of the ordinary topic `probe`.
fn await_retention_check(broker: &Broker) {
    run(broker, &format!("produce probe < {SAMPLE}"));
    await_count(broker, "probe", |count| count == 0);
}

fn start(name: &str) -> Broker {
    let broker = Broker::start_with(name, &[OFTEN]);
    run(&broker, "topic create probe -p 1 -c retention.ms=1");
    broker
}

fn apply(broker: &Broker, declaration: &str) -> String {
    let file = broker.scratch_dir().join("job.yaml");
    fs::write(&file, declaration).expect("a file can be written");
    run(broker, &format!("apply -f {}", file.display()))
}

#[test]
fn results_and_alerts_of_old_records_expire_by_their_write_time() {
    if only_streamgauge("derived topics") {
        return;
    }
    let mut broker = start("retention-nginx");
    let steps = commands("recipes/nginx");
    for step in steps.iter().filter(|step| !step.starts_with("consume")) {
        run(&broker, step);
    }
    await_count(&broker, "nginx-requests", |count| count == 4);
    await_count(&broker, "nginx-alerts", |count| count == 2);
    for is_restarted in [false, true] {
        if is_restarted {
            broker.kill_and_restart();
        }
        await_retention_check(&broker);
        let counts = ["nginx-requests", "nginx-alerts"].map(|topic| count(&broker, topic));
        assert_eq!(counts, [4, 2]);
    }
    let again = run(&broker, "apply -f examples/recipes/nginx.yaml");
    assert_eq!(again.matches("unchanged").count(), 2, "{again}");
    for (topic, config) in [
        (
            "nginx-alerts",
            "retention.clock=record -c retention.ms=604800000",
        ),
        ("nginx-requests", "retention.ms=1000"),
    ] {
        let described = run(&broker, &format!("topic describe {topic}"));
        assert!(described.contains(UNLIMITED), "{described}");
        run(&broker, &format!("topic alter {topic} -c {config}"));
        await_count(&broker, topic, |count| count == 0);
    }
}

#[test]
fn dead_letters_of_old_records_stay_and_a_changed_job_keeps_its_retention() {
    if only_streamgauge("derived topics") {
        return;
    }
    let mut broker = start("retention-side");
    run(&broker, "topic create lines -p 1");
    run(&broker, "topic create letters -p 1");
    // Results have the old times of their windows, and are no lines of an access log.
    let windows = |aggregate: &str| {
        format!(
            "topic: counts\nfrom: {{ topic: lines, format: access_log }}\ntime: {{ field: time }}\n\
             window: {{ tumbling: 1m }}\naggregate: {{ {aggregate} }}\n"
        )
    };
    apply(&broker, &windows("n: count(*)"));
    let reader = "topic: paths\nfrom: { topic: counts, format: access_log }\nselect: [path]\n\
                  dead_letter: { topic: letters }\n";
    apply(&broker, reader);
    run(&broker, &format!("produce lines < {SAMPLE}"));
    await_count(&broker, "letters", |count| count == 2);
    await_retention_check(&broker);
    assert_eq!(count(&broker, "letters"), 2);
    broker.kill_and_restart();
    await_retention_check(&broker);
    assert_eq!(count(&broker, "letters"), 2);

    run(&broker, "topic alter counts --delete-config retention.ms");
    run(&broker, "job delete paths");
    apply(&broker, &windows("n: count(*), bytes: sum(bytes)"));
    let described = run(&broker, "topic describe counts");
    assert!(!described.contains(UNLIMITED), "{described}");
}

/// Produces a record whose timestamp is past the default retention.
fn produce_old(broker: &Broker, topic: &str) {
    let batch = BatchBuilder::new().record(1_000_000_000_000, Some(b"k"), Some(br#"{"k":"k"}"#));
    let request = requests::produce(topic, 0, batch.build().expect("a batch"));
    let answer = ask(broker.address(), "old", TIME_MAX, 9, &request).expect("an answer");
    assert_eq!(answer.responses[0].partition_responses[0].error_code, 0);
}

#[test]
fn default_retention_keeps_tables_and_what_a_paused_job_has_not_read() {
    if only_streamgauge("derived topics") {
        return;
    }
    let mut broker = start("retention-implied");
    for topic in ["events", "names", "stated -c retention.ms=604800000"] {
        run(&broker, &format!("topic create -p 1 {topic}"));
    }
    let jobs = "topic: named\nfrom: { topic: events, as: e }\ntime: processing\n\
                join: [{ table: names, as: n, on: e.k = n.key }]\nselect: { k: n.k }\n---\n\
                { topic: copy, from: { topic: stated }, select: [k] }";
    apply(&broker, jobs);
    for job in ["named", "copy"] {
        run(&broker, &format!("job pause {job}"));
    }
    for topic in ["names", "events", "stated"] {
        produce_old(&broker, topic);
    }
    await_count(&broker, "stated", |count| count == 0);
    broker.kill_and_restart();
    await_retention_check(&broker);
    run(&broker, "job resume named");
    await_count(&broker, "named", |count| count == 1);
    await_count(&broker, "events", |count| count == 0);

    let configs = || run(&broker, "topic describe named --all-configs");
    assert!(!configs().contains(UNLIMITED));
    run(&broker, "topic alter events -c retention.ms=-1");
    assert!(configs().contains(UNLIMITED));
    run(&broker, "topic delete named");
    await_retention_check(&broker);
    assert_eq!(count(&broker, "names"), 1);
}

#[test]
fn imported_history_is_not_deleted_on_arrival() {
    if only_streamgauge("retention.clock") {
        return;
    }
    let broker = start("retention-import");
    let file = broker.scratch_dir().join("old.csv");
    fs::write(&file, "time,n\n2020-01-01T00:00:00Z,1\n").expect("a file can be written");
    let import = |topic: &str| {
        let mut import = streamgauge();
        import.args(["import", topic]).arg(&file);
        import.args(["-b", &broker.bootstrap()]);
        process::run(import, TIME_MAX)
    };
    run(&broker, "topic create used -p 3");
    run(&broker, "produce used < examples/data/orders.jsonl");
    let before = count(&broker, "used");
    let said = import("used").stderr;
    assert!(said.contains("counts retention from the write"), "{said}");
    await_retention_check(&broker);
    assert_eq!(count(&broker, "used"), before + 1);

    let refused = import("probe");
    assert!(!refused.status.success());
    assert!(refused.stderr.contains("nothing is written"));
}

#[test]
fn results_are_stored_with_the_current_codec_of_their_topic() {
    if only_streamgauge("derived topics") {
        return;
    }
    let broker = Broker::start("compressed-results");
    run(&broker, "topic create orders -p 1");
    let produce = "produce orders < examples/data/orders.jsonl";
    for (name, codec) in [
        ("zstd", Compression::Zstd),
        ("gzip", Compression::Gzip),
        ("producer", Compression::None),
    ] {
        apply(
            &broker,
            &format!(
                "topic: shops\nsql: SELECT shop FROM orders\nconfigs: {{ compression.type: {name} }}"
            ),
        );
        run(&broker, produce);
        let orders = count(&broker, "orders");
        await_count(&broker, "shops", |count| count == orders);
        let log = fs::read(broker.data_dir().join("shops-0/00000000000000000000.log")).unwrap();
        let headers = BatchIter::new(log.into())
            .map_while(Result::ok)
            .map(|(header, _)| header);
        let last = headers.filter(|it| it.has_producer_id()).last().unwrap();
        assert_eq!(last.compression().unwrap(), codec);
    }
}
