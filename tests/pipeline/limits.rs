//! No job, request or name harms a broker or a terminal.

use std::fs;
use std::time::Duration;

use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::compression::Compression;
use streamgauge_protocol::messages::{
    FindCoordinatorRequest, InitProducerIdRequest, OffsetCommitRequest, TransactionalId,
    offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::{Finished, poll, run_with_input};
use streamgauge_tests::requests::{self, text};
use streamgauge_tests::wire::Wire;

const TIME_MAX: Duration = Duration::from_secs(60);
const RESIDENT_BYTES_MAX: u64 = 500 << 20;

/// Two joins that pair all records with each other. The second one stores the pairs.
const JOINS: &str = "\
from: { topic: in, as: a }
time: { field: t, unit: ms }
join:
  - { topic: in, as: b, on: a.k = b.k, within: 1m }
  - { topic: in, as: c, on: a.k = c.t, within: 1m }
select: [a.t]
";

/// A join that makes a group of each pair, in a window that stays open and so in memory.
const WINDOW_OF_PAIRS: &str = "\
from: { topic: in, as: a }
time: { field: t, unit: ms, idle_timeout: 1h }
join: [{ topic: in, as: b, on: a.k = b.k, within: 1m }]
group_by: [x: a.t, y: b.t]
window: { tumbling: 1h }
aggregate: { n: count(*) }
parallelism: 1
";

fn start(name: &str, settings: &[&str]) -> Option<Broker> {
    let is_ours = !only_streamgauge("derived topics");
    let broker = is_ours.then(|| Broker::start_with(name, settings))?;
    on(&broker, "topic create in --partitions 1", "").expect_success("create");
    Some(broker)
}

fn run(arguments: &[&str], input: &str) -> Finished {
    let mut command = streamgauge();
    command.args(arguments);
    run_with_input(command, input.as_bytes(), TIME_MAX)
}

fn on(broker: &Broker, line: &str, input: &str) -> Finished {
    let bootstrap = broker.bootstrap();
    let arguments: Vec<&str> = line.split(' ').chain(["-b", &bootstrap]).collect();
    run(&arguments, input)
}

fn apply(broker: &Broker, topic: &str, fields: &str) -> Finished {
    on(broker, "apply -f -", &format!("topic: {topic}\n{fields}\n"))
}

#[track_caller]
fn assert_refused(finished: Finished, reason: &str) {
    let Finished { status, stderr, .. } = finished;
    assert!(!status.success() && stderr.contains(reason), "{stderr}");
}

/// Sends records of one key, and a later one that moves the watermark past them.
fn produce(broker: &Broker, count: i64) {
    let times = (0..count).chain([20_000]);
    let lines = times.map(|at| format!("{{\"t\":{},\"k\":1}}\n", 1_760_000_000_000 + at));
    on(broker, "produce in", &lines.collect::<String>()).expect_success("produce");
}

/// Waits until the job's description has this text, and returns the description.
#[track_caller]
fn wait_for(broker: &Broker, job: &str, wanted: &str) -> String {
    let describe = || on(broker, &format!("job describe {job}"), "").stdout;
    poll(TIME_MAX, || {
        Some(describe()).filter(|it| it.contains(wanted))
    })
    .unwrap_or_else(|| panic!("no {wanted:?} in {}", describe()))
}

#[test]
fn the_largest_job_waits_at_the_brokers_budget_and_the_others_go_on() {
    let setting = "streamgauge.aggregation.memory.max.bytes";
    let Some(mut broker) = start("budget", &[&format!("{setting}=10000000")]) else {
        return;
    };
    apply(&broker, "pairs", WINDOW_OF_PAIRS).expect_success("apply");
    produce(&broker, 2_000);
    for _ in 0..2 {
        let described = wait_for(&broker, "pairs", "limit reached");
        assert!(described.contains(setting), "{described}");
        assert!(broker.resident_bytes_max() < RESIDENT_BYTES_MAX);
        broker.kill_and_restart();
    }
    let counts = "from: { topic: in, start: earliest }\ntime: { field: t, unit: ms }\n\
                  window: { tumbling: 10s }\naggregate: { n: count(*) }";
    wait_for(&broker, "pairs", "limit reached");
    apply(&broker, "counts", counts).expect_success("apply");
    let result = on(
        &broker,
        "consume counts --from-beginning --max-messages 1",
        "",
    );
    assert!(result.expect_success("consume").contains("\"n\":2000"));
    on(&broker, "job delete pairs", "").expect_success("delete");
    broker.stop();
}

#[test]
fn a_job_that_is_at_work_whenever_its_broker_dies_is_paused() {
    let Some(mut broker) = start("crash-loop", &[]) else {
        return;
    };
    // Billions of pairs, of which none is kept.
    let endless = JOINS.replace("c.t", "c.k") + "where: a.t + b.t + c.t = 0";
    apply(&broker, "endless", &endless).expect_success("apply");
    apply(&broker, "copy", "from: { topic: in }\nselect: [t]").expect_success("apply");
    produce(&broker, 3_000);
    let activity = broker.data_dir().join("job-activity.json");
    let is_at_work = || {
        let jobs: serde_json::Value = serde_json::from_slice(&fs::read(&activity).ok()?).ok()?;
        let tasks = jobs["endless"]["working"].as_object()?;
        let is_alone = jobs["copy"]["working"]
            .as_object()
            .is_none_or(|it| it.is_empty());
        (tasks.keys().any(|task| task.starts_with("merge ")) && is_alone).then_some(())
    };
    for _ in 0..10 {
        let is_paused = || {
            on(&broker, "job describe endless", "")
                .stdout
                .contains("paused")
        };
        if poll(TIME_MAX, || {
            is_paused().then_some(true).or(is_at_work().map(|()| false))
        })
        .unwrap()
        {
            break;
        }
        broker.kill_and_restart();
    }
    wait_for(&broker, "endless", "died 3 times in a row");
    wait_for(&broker, "copy", "running");
    let is_stored = || {
        let described = on(&broker, "topic describe endless", "").stdout;
        described.contains("aggregation.paused").then_some(())
    };
    poll(TIME_MAX, is_stored).expect("the pause is in the metadata");
    broker.kill_and_restart();
    wait_for(&broker, "endless", "died 3 times in a row");
    on(&broker, "job resume endless", "").expect_success("resume");
    wait_for(&broker, "endless", "running");
    on(&broker, "job pause endless", "").expect_success("pause");
    assert!(!wait_for(&broker, "endless", "paused").contains("died"));
}

#[test]
fn a_setting_starts_a_broker_with_all_jobs_paused() {
    let Some(broker) = start("all-paused", &["streamgauge.aggregation.paused=true"]) else {
        return;
    };
    apply(&broker, "copy", "from: { topic: in }\nselect: [t]").expect_success("apply");
    let described = wait_for(&broker, "copy", "streamgauge.aggregation.paused");
    assert!(described.contains("state: paused"), "{described}");
    on(&broker, "job delete copy", "").expect_success("delete");
}

#[test]
fn a_result_that_is_too_large_for_its_topic_is_a_dead_letter() {
    let Some(broker) = start("large-results", &[]) else {
        return;
    };
    let copy = "from: { topic: in }\nwhere: k = 1\ndead_letter: { topic: dead }";
    apply(&broker, "copy", copy).expect_success("apply");
    let roomy = "from: { topic: in }\nwhere: k = 1\nconfigs: { max.message.bytes: 3000000 }";
    apply(&broker, "roomy", roomy).expect_success("apply");
    let mut wire = Wire::connect(broker.address());
    for bytes in [2_000_000, 30_000_000, 1] {
        let value = format!(r#"{{"k":1,"s":"{}"}}"#, "x".repeat(bytes));
        let batch = BatchBuilder::new().compression(Compression::Zstd);
        let batch = batch
            .record(1, None, Some(value.as_bytes()))
            .build()
            .unwrap();
        let answer = wire.ask(9, &requests::produce("in", 0, batch)).unwrap();
        assert_eq!(answer.responses[0].partition_responses[0].error_code, 0);
    }
    let lengths = |topic: &str, count: usize| -> Vec<usize> {
        let line = format!("consume {topic} --from-beginning --max-messages {count}");
        let records = on(&broker, &line, "").expect_success("consume");
        records.lines().map(str::len).collect()
    };
    assert_eq!(lengths("copy", 1), [15]);
    assert_eq!(lengths("roomy", 2), [2_000_014, 15]);
    assert_eq!(lengths("dead", 2), [65_536; 2]);
    wait_for(&broker, "copy", "max.message.bytes");
}

#[test]
fn several_jobs_read_highly_compressed_batches_in_little_memory() {
    let Some(broker) = start("large-batches", &[]) else {
        return;
    };
    let jobs = ["a", "b", "c", "d"];
    for job in jobs {
        apply(&broker, job, "from: { topic: in }\nselect: [k]").expect_success("apply");
    }
    let value = format!(r#"{{"k":1,"s":"{}"}}"#, "x".repeat(110_000_000));
    let batch = BatchBuilder::new().compression(Compression::Zstd);
    let batch = batch.record(1, None, Some(value.as_bytes()));
    let request = requests::produce("in", 0, batch.build().unwrap());
    let mut wire = Wire::connect_for(broker.address(), TIME_MAX);
    for _ in 0..2 {
        let answer = wire.ask(9, &request).unwrap();
        assert_eq!(answer.responses[0].partition_responses[0].error_code, 0);
    }
    for job in jobs {
        let line = format!("consume {job} --from-beginning --max-messages 2");
        let results = on(&broker, &line, "").expect_success("consume");
        assert_eq!(results, "{\"k\":1}\n".repeat(2));
    }
    let peak_bytes = broker.resident_bytes_max();
    assert!(peak_bytes < RESIDENT_BYTES_MAX, "{peak_bytes}");
}

#[test]
fn jobs_that_feed_each_other_are_refused_by_name() {
    let Some(broker) = start("cycles", &[]) else {
        return;
    };
    let reads = |source: &str| format!("from: {{ topic: {source} }}\nwhere: k = 1\n");
    let both = format!("topic: a\n{}---\ntopic: b\n{}", reads("b"), reads("a"));
    assert_refused(run(&["validate", "-f", "-"], &both), "b -> a -> b");

    apply(&broker, "a", &reads("c")).expect_success("a");
    apply(&broker, "b", &reads("a")).expect_success("b");
    assert_refused(apply(&broker, "c", &reads("b")), "c -> a -> b -> c");
    apply(&broker, "c", &reads("in")).expect_success("c");
    assert_refused(apply(&broker, "c", &reads("b")), "c -> a -> b -> c");

    apply(&broker, "p", &(reads("x") + "dead_letter: { topic: y }")).expect_success("p");
    let back = reads("y") + "dead_letter: { topic: x }";
    assert_refused(
        apply(&broker, "q", &back),
        "x (dead letters of q) -> y (dead letters of p)",
    );
}

#[test]
fn validate_and_apply_name_the_same_size_limit() {
    let Some(broker) = start("declaration-size", &[]) else {
        return;
    };
    let of_length = |bytes: usize| {
        let head = "topic: t\nfrom: { topic: in }\nselect: [k]\ndescription: ";
        format!("{head}{}", "x".repeat(bytes - head.len()))
    };
    assert_refused(run(&["validate", "-f", "-"], &of_length(32_768)), "32767");
    assert_refused(on(&broker, "apply -f -", &of_length(32_768)), "32767");
    on(&broker, "apply -f -", &of_length(32_767)).expect_success("apply");
}

#[test]
fn all_patterns_of_a_silence_share_a_limit() {
    let Some(broker) = start("patterns", &[]) else {
        return;
    };
    let line = format!(
        "alert silence add x=y {}--for 1h",
        "a=~a{25000} ".repeat(20)
    );
    assert_refused(on(&broker, &line, ""), "8 MiB together");
    let long = format!("alert silence add a=~{} --for 1h", r"\pL".repeat(11_000));
    assert_refused(on(&broker, &long, ""), "32768 bytes");
    let many = format!("alert silence add {}--for 1h", "a=b ".repeat(101));
    assert_refused(on(&broker, &many, ""), "100 matchers");
}

#[test]
fn names_from_clients_stay_text_in_tables_and_logs() {
    let check = "transaction.abort.timed.out.transaction.cleanup.interval.ms=100";
    let Some(broker) = start("names", &[check]) else {
        return;
    };
    let name = "a\n\u{1b}[2Jb";
    let mut wire = Wire::connect(broker.address());
    let find = |kind| {
        FindCoordinatorRequest::default()
            .with_key(text(name))
            .with_key_type(kind)
    };
    let topic = OffsetCommitRequestTopic::default()
        .with_name(text("in"))
        .with_partitions(vec![OffsetCommitRequestPartition::default()]);
    let commit = OffsetCommitRequest::default()
        .with_group_id(text(name))
        .with_topics(vec![topic]);
    poll(TIME_MAX, || {
        wire.ask(2, &find(0))?;
        wire.ask(7, &commit)
            .filter(|answer| answer.topics[0].partitions[0].error_code == 0)
    })
    .expect("a commit");
    let bootstrap = broker.bootstrap();
    for arguments in [&["group", "list"][..], &["group", "describe", name]] {
        let shown = run(&[arguments, &["-b", &bootstrap]].concat(), "").expect_success("group");
        assert!(shown.contains(r"a\n\u{1b}[2Jb"), "{shown:?}");
    }
    let job = "topic: t\nfrom: { topic: in }\nwhere: \"s = '\\e[2J'\"";
    let explained = run(&["job", "explain", "-f", "-"], job).expect_success("explain");
    assert!(explained.contains(r"\u{1b}[2J"), "{explained:?}");

    let id: TransactionalId = text(name);
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone()))
        .with_transaction_timeout_ms(500);
    let producer = poll(TIME_MAX, || {
        wire.ask(2, &find(1))?;
        wire.ask(4, &init).filter(|answer| answer.error_code == 0)
    })
    .expect("a producer id");
    let batch = BatchBuilder::new().producer(producer.producer_id.0, producer.producer_epoch, 0);
    let batch = batch.transactional().record(1, None, None).build().unwrap();
    wire.ask(
        12,
        &requests::produce("in", 0, batch).with_transactional_id(Some(id)),
    );
    let log = || Some(broker.log_tail()).filter(|log| log.contains("a transaction has timed out"));
    let log = poll(TIME_MAX, log).expect("a timeout");
    assert!(log.contains(r"transactional_id=a\n\u{1b}[2Jb"), "{log:?}");
}
