//! A compacted topic is a table: whoever reads it from the beginning, at any moment, ends with the
//! newest value of each key. The same history in Apache Kafka leaves the same.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use streamgauge_tests::broker::{Broker, Peer, streamgauge};
use streamgauge_tests::fetch::{java, kcat};
use streamgauge_tests::process::{poll, run, run_with_input};
use streamgauge_tests::random::Random;

const TIME_MAX: Duration = Duration::from_secs(60);
const ROUNDS: u64 = 6;
const RECORDS_A_ROUND: usize = 3_000;
const KEYS: u64 = 200;
const VALUE_BYTES: usize = 1_000;
const SEGMENT_BYTES: usize = 1_048_576;

const TOPIC: &str = "latest";

type Table = BTreeMap<String, String>;

#[test]
fn a_reader_from_the_beginning_finds_the_same_table_as_in_kafka() {
    let Some(kcat) = kcat() else { return };
    let mut peers = vec![Peer::Streamgauge];
    peers.extend(java().map(|_| Peer::Kafka));
    for peer in peers {
        let settings = ["log.cleaner.backoff.ms=100"];
        let mut broker = Broker::start_peer(peer, "compaction", &settings);
        create_topic(&broker, &["cleanup.policy=compact"]);
        let (mut random, mut table) = (Random::new(7), Table::new());
        for round in 0..ROUNDS {
            write(kcat, &broker, &mut random, &mut table);
            let (found, count) = read(kcat, &broker);
            assert_eq!(found, table, "{peer:?}, round {round}, {count} records");
            if round % 2 == 1 && peer == Peer::Streamgauge {
                broker.kill_and_restart();
                assert_eq!(
                    read(kcat, &broker).0,
                    table,
                    "after a kill in round {round}"
                );
            }
        }
        let mut count = 0;
        let compacted = poll(TIME_MAX, || {
            let found = read(kcat, &broker);
            assert_eq!(found.0, table, "{peer:?}");
            count = found.1;
            // Compaction leaves each key once, and the segment that is written to.
            (count <= KEYS as usize + active_records(&broker)).then_some(())
        });
        println!("{peer:?} keeps {count} records");
        assert!(compacted.is_some(), "{peer:?} keeps {count} records");
    }
}

#[test]
fn with_both_policies_a_key_expires_while_others_are_compacted() {
    let Some(kcat) = kcat() else { return };
    let settings = [
        "log.cleaner.backoff.ms=50",
        "log.retention.check.interval.ms=100",
    ];
    let broker = Broker::start_peer(Peer::Streamgauge, "compact-delete", &settings);
    create_topic(
        &broker,
        &[
            "cleanup.policy=compact,delete",
            "segment.ms=100",
            "retention.ms=5000",
        ],
    );
    produce(kcat, &broker, "once:1\n");
    let expired = poll(TIME_MAX, || {
        produce(kcat, &broker, &"often:2\n".repeat(10));
        let (table, count) = read(kcat, &broker);
        (table.keys().eq(["often"]) && count <= 21).then_some(())
    });
    assert!(expired.is_some(), "{:?}", read(kcat, &broker));
}

/// The number of records in the last segment, after all rounds.
fn active_records(broker: &Broker) -> usize {
    let files = std::fs::read_dir(broker.data_dir().join(format!("{TOPIC}-0"))).expect("a log");
    let bases = files.filter_map(|file| {
        file.ok()?
            .file_name()
            .to_str()?
            .strip_suffix(".log")?
            .parse::<usize>()
            .ok()
    });
    let records = ROUNDS as usize * RECORDS_A_ROUND - bases.max().expect("a segment");
    assert!(records < RECORDS_A_ROUND, "segments do not roll");
    records
}

fn create_topic(broker: &Broker, configs: &[&str]) {
    let mut command = streamgauge();
    command.args(["topic", "create", TOPIC, "--partitions", "1"]);
    let segment_bytes = format!("segment.bytes={SEGMENT_BYTES}");
    for config in configs.iter().chain(&[
        "min.cleanable.dirty.ratio=0.01",
        "delete.retention.ms=100",
        &segment_bytes,
    ]) {
        command.args(["-c", config]);
    }
    command.args(["--bootstrap-server", &broker.bootstrap()]);
    run(command, TIME_MAX).expect_success("creating the topic");
}

/// Writes random values and deletions of random keys.
fn write(kcat: &str, broker: &Broker, random: &mut Random, table: &mut Table) {
    let mut lines = String::new();
    for _ in 0..RECORDS_A_ROUND {
        let key = format!("key-{}", random.below(KEYS));
        if random.one_in(10) {
            lines += &format!("{key}:\n");
            table.remove(&key);
        } else {
            let value = format!("{:x}-{}", random.number(), "v".repeat(VALUE_BYTES));
            lines += &format!("{key}:{value}\n");
            table.insert(key, value);
        }
    }
    produce(kcat, broker, &lines);
}

fn produce(kcat: &str, broker: &Broker, lines: &str) {
    let mut command = Command::new(kcat);
    command.args(["-b", &broker.bootstrap(), "-P", "-t", TOPIC, "-p", "0"]);
    command.args(["-K", ":", "-Z", "-X", "enable.idempotence=true"]);
    run_with_input(command, lines.as_bytes(), TIME_MAX).expect_success("kcat writes");
}

/// The table, and how many records it was made from.
fn read(kcat: &str, broker: &Broker) -> (Table, usize) {
    let mut command = Command::new(kcat);
    command.args(["-b", &broker.bootstrap(), "-C", "-t", TOPIC, "-p", "0"]);
    command.args(["-o", "beginning", "-e", "-q", "-f", "%k %S %s\\n"]);
    let lines = run(command, TIME_MAX).expect_success("kcat reads");
    let (mut table, mut count) = (Table::new(), 0);
    for line in lines.lines() {
        count += 1;
        match line.split(' ').collect::<Vec<_>>()[..] {
            [key, "-1", ..] => drop(table.remove(key)),
            [key, _, value] => drop(table.insert(key.to_owned(), value.to_owned())),
            _ => panic!("{line}"),
        }
    }
    (table, count)
}
