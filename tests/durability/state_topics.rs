//! Topics that hold the state of something, and take as much space as that state: the coordinators'
//! logs, and derived topics that are tables.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use streamgauge_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use streamgauge_protocol::messages::{
    FindCoordinatorRequest, GroupId, InitProducerIdRequest, OffsetCommitRequest,
    OffsetFetchRequest, ProducerId, TopicName, TransactionalId,
};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::fetch::kcat;
use streamgauge_tests::process::{poll, run, run_with_input};
use streamgauge_tests::requests::text;
use streamgauge_tests::wire::Wire;

const TIME_MAX: Duration = Duration::from_secs(60);

const SEGMENT_BYTES: u64 = 1 << 20;
const CLIENTS: usize = 10;
const COMMITS: i64 = 100;
const PARTITIONS: i32 = 100;
const TOPIC: &str = "read";

fn name(client: usize) -> String {
    format!("client-{client}")
}

/// Finds the coordinator once, which makes the topic with its log.
fn wait_for_coordinators(wire: &mut Wire) {
    for key_type in [0, 1] {
        let found = poll(TIME_MAX, || {
            let request = FindCoordinatorRequest::default()
                .with_key(text(&name(0)))
                .with_key_type(key_type);
            (wire.ask(2, &request)?.error_code == 0).then_some(())
        });
        assert!(found.is_some(), "no coordinator of type {key_type}");
    }
}

/// Commits an offset for each partition, all in one request.
fn commit(wire: &mut Wire, client: usize, offset: i64) {
    let partitions = (0..PARTITIONS).map(|index| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_offset(offset)
    });
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(text(TOPIC)))
        .with_partitions(partitions.collect());
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(&name(client))))
        .with_topics(vec![topic]);
    let committed = poll(TIME_MAX, || {
        let answer = wire.ask(6, &request)?;
        let mut partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
        partitions
            .all(|partition| partition.error_code == 0)
            .then_some(())
    });
    assert!(committed.is_some(), "client {client} cannot commit");
}

fn committed(wire: &mut Wire, client: usize) -> Option<Vec<i64>> {
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text(&name(client))))
        .with_topics(None);
    let answer = wire.ask(5, &request)?;
    let partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
    let offsets = partitions.map(|partition| partition.committed_offset);
    (answer.error_code == 0).then(|| offsets.collect())
}

/// Begins anew with a transactional id. Each time, the producer's epoch rises.
fn init_producer(wire: &mut Wire, client: usize) -> (i64, i16) {
    // A long id fills segments soon.
    let id = name(client).repeat(600);
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(text(&id))))
        .with_transaction_timeout_ms(60_000)
        .with_producer_id(ProducerId(-1))
        .with_producer_epoch(-1);
    let begun = poll(TIME_MAX, || {
        let answer = wire.ask(4, &request)?;
        (answer.error_code == 0).then_some((answer.producer_id.0, answer.producer_epoch))
    });
    begun.expect("a producer id")
}

/// The bytes of the segments of a topic's first partition.
fn log_bytes(broker: &Broker, topic: &str) -> u64 {
    let directory = broker.data_dir().join(format!("{topic}-0"));
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let logs = files.filter(|file| file.file_name().to_string_lossy().ends_with(".log"));
    logs.filter_map(|log| log.metadata().ok())
        .map(|metadata| metadata.len())
        .sum()
}

#[test]
fn the_logs_of_coordinators_shrink_to_their_state_and_load_again() {
    let segment_bytes = [
        format!("offsets.topic.segment.bytes={SEGMENT_BYTES}"),
        format!("transaction.state.log.segment.bytes={SEGMENT_BYTES}"),
    ];
    let mut settings = vec![
        "offsets.topic.num.partitions=1",
        "offsets.topic.replication.factor=1",
        "transaction.state.log.num.partitions=1",
        "transaction.state.log.replication.factor=1",
        "transaction.state.log.min.isr=1",
        "log.cleaner.backoff.ms=100",
        "log.cleaner.min.cleanable.ratio=0.01",
    ];
    settings.extend(segment_bytes.iter().map(String::as_str));
    let mut broker = Broker::start_with("state-topics", &settings);
    let mut command = streamgauge();
    command.args(["topic", "create", TOPIC, "--partitions"]);
    command.args([&PARTITIONS.to_string(), "--bootstrap-server"]);
    command.arg(broker.bootstrap());
    run(command, TIME_MAX).expect_success("creating the topic");
    wait_for_coordinators(&mut Wire::connect(broker.address()));

    let begun = Instant::now();
    let address = broker.address();
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            scope.spawn(move || {
                let mut wire = Wire::connect(address);
                for offset in 1..=COMMITS {
                    commit(&mut wire, client, offset);
                    init_producer(&mut wire, client);
                }
            });
        }
    });
    println!("wrote for {:?}", begun.elapsed());

    // The segment that is written to, and the state of some 50 KB. Each log has got about 5 MB.
    let bytes_max = SEGMENT_BYTES + 200_000;
    for topic in ["__consumer_offsets", "__transaction_state"] {
        let shrunk = poll(TIME_MAX, || {
            (log_bytes(&broker, topic) < bytes_max).then_some(())
        });
        let bytes = log_bytes(&broker, topic);
        println!("{topic} has {bytes} bytes");
        assert!(shrunk.is_some(), "{topic} has {bytes} bytes");
    }

    broker.kill_and_restart();
    let begun = Instant::now();
    let mut wire = Wire::connect(broker.address());
    for client in 0..CLIENTS {
        let offsets = poll(TIME_MAX, || committed(&mut wire, client));
        let expected = vec![COMMITS; PARTITIONS as usize];
        assert_eq!(offsets, Some(expected), "client {client}");
        let (_, epoch) = init_producer(&mut wire, client);
        assert_eq!(i64::from(epoch), COMMITS, "client {client}");
    }
    println!("loaded within {:?}", begun.elapsed());
}

const SHOPS: usize = 3;
const ROUNDS: usize = 6;
const MINUTE_MS: u64 = 60_000;

/// Each result is written to a new segment if its window is later than those before, so that
/// compaction has something to do.
fn declaration(topic: &str, key: &str) -> String {
    format!(
        "\
topic: {topic}
partitions: 1
from: {{ topic: orders }}
time: {{ field: at, unit: ms, idle_timeout: 1h }}
allowed_lateness: 1h
group_by: [shop]
window: {{ tumbling: 1m }}
aggregate: {{ orders: count(*) }}
emit: on_change
key: {key}
configs:
  cleanup.policy: compact
  segment.ms: \"1\"
  min.cleanable.dirty.ratio: \"0.01\"
"
    )
}

/// A result as it was read: offset, key and value.
type Found = (i64, String, Value);

fn results(kcat: &str, broker: &Broker, topic: &str) -> Vec<Found> {
    let mut command = Command::new(kcat);
    command.args(["-b", &broker.bootstrap(), "-C", "-t", topic, "-p", "0"]);
    command.args(["-o", "beginning", "-e", "-q", "-f", "%o\\t%k\\t%s\\n"]);
    let lines = run(command, TIME_MAX).expect_success("kcat reads");
    let result = |line: &str| {
        let mut parts = line.splitn(3, '\t');
        let offset = parts.next()?.parse().ok()?;
        let (key, value) = (parts.next()?, parts.next()?);
        Some((offset, key.to_owned(), serde_json::from_str(value).ok()?))
    };
    let results = lines.lines().map(result);
    results.collect::<Option<_>>().expect("results in JSON")
}

#[test]
fn a_compacted_derived_topic_is_a_table_of_the_latest_results() {
    if only_streamgauge("aggregations") {
        return;
    }
    let Some(kcat) = kcat() else { return };
    let mut broker = Broker::start_with("state-tables", &["log.cleaner.backoff.ms=100"]);
    let on = |broker: &Broker, arguments: &[&str], input: &str| {
        let mut command = streamgauge();
        command.args(arguments);
        command.args(["--bootstrap-server", &broker.bootstrap()]);
        run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(arguments[0]);
    };
    on(
        &broker,
        &["topic", "create", "orders", "--partitions", "1"],
        "",
    );
    for (topic, key) in [("windows", "window"), ("shops", "group")] {
        on(&broker, &["apply", "-f", "-"], &declaration(topic, key));
    }
    // In each round, every shop has an order in the first minute, and one in a new minute.

    for round in 1..=ROUNDS as u64 {
        let mut orders = String::new();
        for (shop, minute) in (0..SHOPS).flat_map(|shop| [(shop, 0), (shop, round)]) {
            let at = 1_763_805_600_000 + minute * MINUTE_MS;
            orders += &format!("{{\"at\":{at},\"shop\":\"shop-{shop}\"}}\n");
        }
        on(&broker, &["produce", "orders"], &orders);
        for topic in ["windows", "shops"] {
            let minute = format!("2025-11-22T10:{round:02}:00.000Z");
            let counted = poll(TIME_MAX, || {
                let mut found = results(kcat, &broker, topic);
                found.retain(|(.., value)| value["window_start"] == minute);
                (found.len() == SHOPS).then_some(())
            });
            assert!(counted.is_some(), "{topic} lacks results of {minute}");
        }
        if round == ROUNDS as u64 / 2 {
            broker.kill_and_restart();
        }
    }

    let mut latest = BTreeMap::new();
    for (topic, keys) in [("windows", SHOPS * (ROUNDS + 1)), ("shops", SHOPS)] {
        let mut found = Vec::new();
        // The results in the last segment are not compacted yet.
        let is_compacted = poll(TIME_MAX, || {
            found = results(kcat, &broker, topic);
            (found.len() <= keys + 2 * SHOPS).then_some(())
        });
        assert!(is_compacted.is_some(), "{topic}: {found:#?}");
        let written = found.last().map_or(0, |(offset, ..)| offset + 1);
        println!("{topic}: {} of {written} results are left", found.len());
        let table = found.into_iter().map(|(_, key, value)| (key, value));
        let table: BTreeMap<String, Value> = table.collect();
        assert_eq!(table.len(), keys, "{table:#?}");
        for result in table.values() {
            let shop = result["shop"].to_string();
            let window = result["window_start"].to_string();
            let orders = result["orders"].as_u64();
            if topic == "shops" {
                assert_eq!(latest.get(&shop), Some(&(window, orders)), "{result}");
                continue;
            }
            let newest = latest.entry(shop).or_default();
            *newest = (window, orders).max(std::mem::take(newest));
        }
        if topic == "windows" {
            let mut orders: Vec<_> = table.values().map(|result| &result["orders"]).collect();
            orders.retain(|orders| **orders != 1);
            assert_eq!(orders, vec![&Value::from(ROUNDS); SHOPS]);
        }
    }
}
