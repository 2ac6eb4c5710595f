//! What jobs write is kept for `retention.ms` after it was written, whatever its timestamp.

use std::fs;
use std::time::Duration;

use streamgauge_protocol::batch::BatchIter;
use streamgauge_protocol::compression::Compression;
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::process::poll;

use crate::example_commands::{commands, run};

const TIME_MAX: Duration = Duration::from_secs(90);
const OFTEN: &str = "log.retention.check.interval.ms=100";
const SAMPLE: &str = "examples/data/nginx-access.log";
const DAYS_35: &str = "3024000000";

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
        ("nginx-alerts", "retention.clock=record"),
        ("nginx-requests", "retention.ms=1000"),
    ] {
        let described = run(&broker, &format!("topic describe {topic}"));
        assert!(described.contains(DAYS_35), "{described}");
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
    apply(&broker, &windows("n: count(*), bytes: sum(bytes)"));
    let described = run(&broker, "topic describe counts");
    assert!(!described.contains(DAYS_35), "{described}");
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
