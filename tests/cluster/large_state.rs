//! Three brokers hold totals and a deduplication of far more keys than fit their memory for jobs,
//! while they are killed. The results equal a recomputation from the source topic.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::Value;
use streamgauge_protocol::batch::{BatchBuilder, BatchIter, BatchRecords};
use streamgauge_protocol::messages::FetchRequest;
use streamgauge_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::process::{poll, run_with_input, status_bytes};
use streamgauge_tests::random::Random;
use streamgauge_tests::requests::{self, text};

const TIME_MAX: Duration = Duration::from_secs(120);
const PARTITIONS: i32 = 3;
const BATCH_RECORDS: u64 = 5_000;

const JOBS: &str = "\
topic: totals
from: { topic: events }
group_by: [k]
aggregate: { n: count(*), v: sum(v) }
---
topic: firsts
from: { topic: events }
distinct: { by: [k] }
select: [k, v]
";

#[test]
fn many_keys_are_exact_through_kills() {
    hold(60_000, 3, 1 << 20);
}

/// `LARGE_STATE_KEYS` and `LARGE_STATE_KILLS` change its size.
#[test]
#[ignore = "needs an optimised STREAMGAUGE_BIN, and 20 GB of disk"]
fn ten_million_keys_are_exact_through_twenty_kills() {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|it| it.parse().expect("a number"))
    };
    // A debug build takes a hundredth of the keys.
    let is_optimised = std::env::var_os("STREAMGAUGE_BIN").is_some() || !cfg!(debug_assertions);
    let keys = if is_optimised { 10_000_000 } else { 100_000 };
    let keys = number("LARGE_STATE_KEYS").unwrap_or(keys);
    let memory_bytes = (keys * 7).max(1 << 20);
    hold(
        keys,
        number("LARGE_STATE_KILLS").unwrap_or(20),
        memory_bytes,
    );
}

#[test]
fn a_replica_with_damaged_state_is_replaced_and_the_results_are_exact() {
    const KEYS: u64 = 30_000;
    let cluster = start("cluster-damaged-state", 1 << 20);
    produce(&cluster, 0..KEYS, 0);
    wait_for_lag(&cluster, 0);
    let victim = cluster.leader("__aggregation-firsts", 0);
    let file = format!("__aggregation-firsts-0/{:020}.log", 0);
    let file = cluster.data_dir(victim).join(file);
    let bytes = fs::read(&file).expect("the first segment");
    let segment = fs::File::options()
        .write(true)
        .open(&file)
        .expect("it opens");
    let mut position = 0;
    for (_, batch) in BatchIter::new(Bytes::from(bytes)).map_while(Result::ok) {
        // A key of 15 bytes that begins with "run".
        if batch.windows(4).take(80).any(|it| it == b"\x1erun") {
            for at in (200..batch.len()).step_by(1_000) {
                let written = segment.write_all_at(&[batch[at] ^ 1], (position + at) as u64);
                written.expect("a changed byte");
            }
        }
        position += batch.len();
    }
    produce(&cluster, 0..KEYS, 1);
    wait_for_lag(&cluster, 0);
    check(&cluster, KEYS);
    let log = cluster
        .scratch_dir()
        .join(format!("broker-{victim}/broker.log"));
    let log = fs::read_to_string(log).expect("the broker's log");
    assert!(log.contains("is corrupt at position"), "{log}");
    cluster.wait_until_in_sync("__aggregation-firsts", TIME_MAX);
}

fn start(name: &str, memory_bytes: u64) -> Cluster {
    let memory = format!("streamgauge.aggregation.memory.max.bytes={memory_bytes}");
    let disk = "streamgauge.aggregation.disk.max.bytes=20000000000";
    // The records are old, and a slow run lasts until the first retention check.
    let settings = [&*memory, disk, "log.retention.ms=-1"];
    let cluster = Cluster::start_prepared(name, &settings, |_, _| ());
    cluster.create_topic("events", PARTITIONS);
    say(&cluster, &["apply", "-f", "-"], JOBS).expect("apply");
    cluster
}

/// Each round brings new keys, and a quarter as many earlier ones, and ends with a kill.
fn hold(keys: u64, kills: u64, memory_bytes: u64) {
    let mut cluster = start("cluster-large-state", memory_bytes);
    let (began, mut random, mut anonymous_max) = (Instant::now(), Random::new(keys), 0);
    let mut log_bytes_max = 0;
    for round in 0..kills {
        let new = keys * round / kills..keys * (round + 1) / kills;
        // The kill meets the jobs at work, and with little more than one round behind.
        wait_for_lag(&cluster, keys / kills / 2);
        produce(&cluster, new, round);
        for id in NODES {
            let bytes = status_bytes(cluster.process_id(id), "RssAnon:");
            anonymous_max = anonymous_max.max(bytes);
            log_bytes_max = log_bytes_max.max(internal_bytes(&cluster, id));
        }
        let victim = match random.below(3) {
            0 => cluster.leader("__aggregation-totals", 0),
            1 => cluster.leader("__aggregation-firsts", 0),
            _ => NODES[random.below(3) as usize],
        };
        cluster.kill(victim);
        // In every other round, another broker takes over first.
        if round % 2 == 0 {
            wait_for_lag(&cluster, keys / kills / 2);
        }
        cluster.launch(victim);
        cluster.wait_until_whole();
        println!("{:.0?}: killed broker {victim}", began.elapsed());
    }
    wait_for_lag(&cluster, 0);
    check(&cluster, keys);

    let (mut state_bytes, mut disk_bytes, mut tasks) = (0, 0, 0);
    for topic in ["totals", "firsts"] {
        let job = describe(&cluster, topic).expect("the job's status");
        for merge in job["merges"].as_object().expect("merge tasks").values() {
            tasks += 1;
            state_bytes += merge["state_bytes"].as_u64().expect("a size");
            // The task that gathers the results of a deduplication has no runs.
            disk_bytes += merge["storage"]["disk_bytes"].as_u64().unwrap_or(0);
        }
    }
    let log_bytes = NODES.map(|id| internal_bytes(&cluster, id));
    println!(
        "state: {state_bytes} bytes, {disk_bytes} on disk in logs of {log_bytes:?}, and of \
         {log_bytes_max} before; memory for jobs: {memory_bytes}; most anonymous memory of a \
         broker: {anonymous_max}"
    );
    let log_bytes_max = log_bytes.into_iter().fold(log_bytes_max, u64::max);
    assert!(log_bytes_max <= 4 * disk_bytes + tasks * (256 << 20));
    assert!(state_bytes > 10 * memory_bytes && disk_bytes > memory_bytes);
    assert!(anonymous_max < 2 * memory_bytes + (500 << 20));
}

fn say(cluster: &Cluster, arguments: &[&str], input: &str) -> Option<String> {
    let mut command = streamgauge();
    let broker = cluster.address(cluster.ready()[0]).to_string();
    command.args(arguments).args(["-b", &broker]);
    let finished = run_with_input(command, input.as_bytes(), TIME_MAX);
    finished.status.success().then_some(finished.stdout)
}

fn describe(cluster: &Cluster, topic: &str) -> Option<Value> {
    let said = say(cluster, &["job", "describe", topic, "--format", "json"], "")?;
    serde_json::from_str(&said).ok()
}

fn wait_for_lag(cluster: &Cluster, lag_max: u64) {
    for topic in ["totals", "firsts"] {
        let mut job = Value::Null;
        let is_near = poll(TIME_MAX, || {
            job = describe(cluster, topic)?;
            let lag = job["account"]["waiting"].as_u64()?;
            (job["state"] == "running" && lag <= lag_max).then_some(())
        });
        assert!(is_near.is_some(), "{job:#}");
    }
}

/// All records of a key are in one partition, so the first of them is well defined. A batch that is
/// sent again may be in the topic twice, which the recomputation then counts too.
fn produce(cluster: &Cluster, new: Range<u64>, round: u64) {
    let produce_to = |partition: i32| {
        let (mut random, step) = (Random::new(round * 9 + partition as u64), PARTITIONS as u64);
        let mut own = new
            .clone()
            .filter(|key| key % step == partition as u64)
            .peekable();
        while own.peek().is_some() {
            let mut batch = BatchBuilder::new();
            for key in own.by_ref().take(BATCH_RECORDS as usize) {
                let earlier = (key % 4 == 0).then(|| key - step * random.below(key / step + 1));
                for key in [key].into_iter().chain(earlier) {
                    let value = format!(r#"{{"k":"user-{key:09}","v":{}}}"#, random.below(1_000));
                    batch.push(1_760_000_000_000, None, Some(value.as_bytes()), &[]);
                }
            }
            let request = requests::produce("events", partition, batch.build().expect("a batch"));
            let sent = poll(TIME_MAX, || {
                let answer = cluster.ask(cluster.leader("events", partition), 9, &request)?;
                let code = answer
                    .responses
                    .first()?
                    .partition_responses
                    .first()?
                    .error_code;
                (code == 0).then_some(())
            });
            assert!(sent.is_some(), "partition {partition} takes no records");
        }
    };
    thread::scope(|scope| {
        for partition in 0..PARTITIONS {
            let produce_to = &produce_to;
            scope.spawn(move || produce_to(partition));
        }
    });
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Key {
    count: u32,
    sum: u32,
    first: Option<u32>,
}

fn check(cluster: &Cluster, keys: u64) {
    let mut expected = vec![Key::default(); keys as usize];
    read(cluster, "events", &mut Vec::new(), |key, value| {
        let (key, v) = (&mut expected[key], number_after(value, b"\"v\":"));
        (key.count, key.sum) = (key.count + 1, key.sum + v);
        key.first.get_or_insert(v);
    });
    assert!(expected.iter().all(|key| key.count > 0));
    let mut found = vec![Key::default(); keys as usize];
    let (mut of_totals, mut of_firsts) = (Vec::new(), Vec::new());
    let are_equal = poll(TIME_MAX, || {
        read(cluster, "totals", &mut of_totals, |key, value| {
            let count = number_after(value, b"\"n\":");
            assert!(count > found[key].count, "key {key} has a total twice");
            (found[key].count, found[key].sum) = (count, number_after(value, b"\"v\":"));
        });
        read(cluster, "firsts", &mut of_firsts, |key, value| {
            let before = found[key].first.replace(number_after(value, b"\"v\":"));
            assert_eq!(before, None, "key {key} has passed twice");
        });
        (found == expected).then_some(())
    });
    let mut pairs = found.iter().zip(&expected).enumerate();
    let wrong = pairs.find(|(_, (found, expected))| found != expected);
    assert!(are_equal.is_some(), "key, found and expected: {wrong:?}");
}

/// Passes the number of the key and the value of each record from `offsets` on, and moves those.
fn read(
    cluster: &Cluster,
    topic: &str,
    offsets: &mut Vec<i64>,
    mut take: impl FnMut(usize, &[u8]),
) {
    offsets.resize(cluster.partitions(topic).len(), 0);
    for (partition, offset) in (0..).zip(offsets) {
        loop {
            let fetched = poll(TIME_MAX, || fetch(cluster, topic, partition, *offset));
            let (batches, end) = fetched.expect("records");
            // The last batch may be cut off.
            for (header, batch) in BatchIter::new(batches).map_while(Result::ok) {
                let records = BatchRecords::open(&batch, usize::MAX).expect("a batch");
                for record in records.iter() {
                    let value = record.expect("a record").value.expect("a value");
                    take(number_after(value, b"user-") as usize, value);
                }
                *offset = header.next_offset();
            }
            if *offset >= end {
                break;
            }
        }
    }
}

/// Returns the partition's high watermark too.
fn fetch(cluster: &Cluster, topic: &str, partition: i32, offset: i64) -> Option<(Bytes, i64)> {
    let wanted = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(8 << 20);
    let wanted = FetchTopic::default()
        .with_topic(text(topic))
        .with_partitions(vec![wanted]);
    let request = FetchRequest::default()
        .with_max_bytes(8 << 20)
        .with_topics(vec![wanted]);
    let answer = cluster.ask(cluster.leader(topic, partition), 11, &request)?;
    let found = answer.responses.first()?.partitions.first()?;
    let batches = found.records.clone().unwrap_or_default();
    (found.error_code == 0).then_some((batches, found.high_watermark))
}

fn number_after(text: &[u8], name: &[u8]) -> u32 {
    let at = text.windows(name.len()).position(|it| it == name);
    let rest = &text[at.expect("the field") + name.len()..];
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |number, digit| number * 10 + u32::from(digit - b'0'))
}

/// The size of the internal topics on a broker.
fn internal_bytes(cluster: &Cluster, broker: i32) -> u64 {
    let entries = |path| fs::read_dir(path).into_iter().flatten().flatten();
    let replicas = entries(cluster.data_dir(broker)).filter(|it| {
        it.file_name()
            .to_string_lossy()
            .starts_with("__aggregation")
    });
    let files = replicas.flat_map(|replica| entries(replica.path()));
    files.flat_map(|it| it.metadata()).map(|it| it.len()).sum()
}
