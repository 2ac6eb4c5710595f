//! Runs three brokers of Streamgauge and three of Apache Kafka in turn under the same load, with
//! replication factor 3.
//!
//! See `benches/README.md`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use streamgauge_benches::cluster::{Cluster, NODES};
use streamgauge_benches::load::{Connection, batch, latencies, produce_request};
use streamgauge_benches::server::{Column, Peer, settle};
use streamgauge_benches::table::Table;
use streamgauge_benches::variables::{number, selects};

const IN_FLIGHT: usize = 5;
const BATCH_BYTES: usize = 64 * 1024;
const PAYLOAD_BYTES: usize = 192 << 20;
const LATENCY_COUNT: usize = 2_000;
/// Java's optimizing compiler takes a method after at most this many calls.
const LATENCY_WARM_UP: usize = 15_000;
const MOVED_BYTES: usize = 1 << 30;
/// Number of topics with a thousand partitions each.
const MANY_TOPICS: usize = 3;
const IDLE_TIME: Duration = Duration::from_secs(10);
const TIME_ZERO_MS: i64 = 1_767_225_600_000;

fn main() {
    let repeats = number("BENCH_REPEATS", 3);
    let wanted = |name: &str| selects("BENCH_PART", name);
    let mut table = Table::default();
    let peers = [Peer::Streamgauge, Peer::Kafka];
    let mut clusters: Vec<Cluster> = peers
        .into_iter()
        .filter(|peer| selects("BENCH_ONLY", peer.name()))
        .filter_map(Cluster::start)
        .collect();
    // The JVM compiles code that is used often, in several steps, so it needs some rounds to warm
    // up.
    let warm_ups = number("BENCH_WARM_UPS", 4);
    for round in 0..warm_ups + repeats {
        let mut warm_up = Table::default();
        let into = match round < warm_ups {
            true => &mut warm_up,
            false => &mut table,
        };
        for cluster in &mut clusters {
            eprintln!("round {round}: {}", cluster.peer.name());
            let columns = cluster.peer.columns().iter();
            for column in columns.filter(|it| selects("BENCH_ONLY", it.name())) {
                if wanted("log") {
                    produce(cluster, *column, round, into);
                }
                if wanted("latency") {
                    latency(cluster, *column, round, into);
                }
            }
        }
    }
    // Failovers follow the other rounds, because a restarted JVM is cold.
    if wanted("failover") {
        for round in 0..repeats {
            for cluster in &mut clusters {
                failover(cluster, round, &mut table);
            }
        }
    }
    for cluster in &mut clusters {
        eprintln!("last: {}", cluster.peer.name());
        if wanted("move") {
            let time = move_replica(cluster);
            table.add(
                "1 GiB to another broker: s",
                cluster.peer.column(),
                time.as_secs_f64(),
            );
        }
        if wanted("many") {
            many(cluster, &mut table);
        }
    }
    println!("{}", table.markdown());
    table.record();
}

fn records() -> (usize, bytes::Bytes) {
    let count = BATCH_BYTES / 1024;
    let bytes = batch(count, TIME_ZERO_MS, |index| {
        (0..1024).map(|at| (at * 31 + index * 7) as u8).collect()
    });
    (count, bytes)
}

/// The partitions' leaders, after each of them has accepted a write. Metadata may name a leader
/// before it accepts writes.
fn leaders_at_work(cluster: &Cluster, topic: &str, partitions: i32) -> Vec<(i32, i32)> {
    let bytes = batch(1, TIME_ZERO_MS, |_| vec![7; 100]);
    for partition in 0..partitions {
        let request = produce_request(topic, partition, &bytes);
        cluster.time_until(|cluster| {
            let leaders = cluster.leaders(topic);
            let leader = leaders.iter().find(|(index, _)| *index == partition);
            leader.is_some_and(|(_, leader)| {
                *leader > 0 && is_taken(cluster, *leader as usize, topic, &request)
            })
        });
    }
    cluster.leaders(topic)
}

/// Measures writes to a topic with three partitions, one led by each broker.
fn produce(cluster: &Cluster, column: Column, round: usize, table: &mut Table) {
    let topic = &format!("bench-{}-{round}", column.name());
    let partitions = NODES as i32;
    cluster.create(topic, partitions, 3, column);
    let (count, bytes) = records();
    let requests = PAYLOAD_BYTES / (count * 1024) / NODES;
    let gigabytes = (requests * NODES * count) as f64 * 1024.0 / 1e9;
    let leaders = leaders_at_work(cluster, topic, partitions);
    settle();
    let (begun, cpu) = (Instant::now(), cluster.cpu_seconds());
    thread::scope(|scope| {
        for (partition, leader) in leaders {
            let frame: Arc<[u8]> = produce_request(topic, partition, &bytes).into();
            let mut connection = Connection::open(cluster.address(leader as usize));
            scope.spawn(move || {
                connection.produce(topic, (0..requests).map(|_| &frame[..]), IN_FLIGHT);
            });
        }
    });
    let (wall, cpu) = (begun.elapsed().as_secs_f64(), cluster.cpu_seconds() - cpu);
    table.add(
        "produce 1 KiB, 3 p, acks=all: MB/s",
        column,
        gigabytes * 1e3 / wall,
    );
    table.add(
        "produce 1 KiB, 3 p, acks=all: CPU s/GB of all brokers",
        column,
        cpu / gigabytes,
    );
}

fn latency(cluster: &Cluster, column: Column, round: usize, table: &mut Table) {
    // All rounds use one topic, so its leader is the JVM that has warmed up.
    let topic = &format!("bench-latency-{}", column.name());
    if round == 0 {
        cluster.create(topic, 1, 3, column);
    }
    let bytes = batch(1, TIME_ZERO_MS, |_| vec![7; 100]);
    let request = produce_request(topic, 0, &bytes);
    let (_, leader) = leaders_at_work(cluster, topic, 1)[0];
    settle();
    let warm_up = match (round, column) {
        (0, Column::Kafka) => LATENCY_WARM_UP,
        _ => 100,
    };
    let leader = cluster.address(leader as usize);
    let times = latencies(leader, topic, &request, warm_up, LATENCY_COUNT);
    let at = |share: f64| times[(share * times.len() as f64) as usize].as_secs_f64() * 1e3;
    for (name, share) in [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)] {
        let row = format!("one 100 B record in flight, acks=all: {name} ms");
        table.add(&row, column, at(share));
    }
}

/// Measures the time from `kill -9` of a leader until another broker accepts a write.
fn failover(cluster: &mut Cluster, round: usize, table: &mut Table) {
    let topic = &format!("bench-failover-{round}");
    cluster.create(topic, 1, 3, cluster.peer.column());
    let bytes = batch(1, TIME_ZERO_MS, |_| vec![7; 100]);
    let request = produce_request(topic, 0, &bytes);
    let (_, leader) = leaders_at_work(cluster, topic, 1)[0];
    let mut connection = Connection::open(cluster.address(leader as usize));
    connection.produce(topic, [&request[..]], 1);
    cluster.kill(leader as usize);
    let time = cluster.time_until(|cluster| {
        let leader = cluster
            .leaders(topic)
            .first()
            .map_or(-1, |(_, leader)| *leader);
        leader > 0 && is_taken(cluster, leader as usize, topic, &request)
    });
    table.add(
        "kill -9 of a leader, until a write is taken: s",
        cluster.peer.column(),
        time.as_secs_f64(),
    );
    cluster.launch(leader as usize);
    cluster.wait_until_whole();
    // Partitions may have other leaders now. It only matters that the replica is back.
    thread::sleep(Duration::from_secs(2));
}

fn is_taken(cluster: &Cluster, id: usize, topic: &str, request: &[u8]) -> bool {
    let Ok(mut stream) = TcpStream::connect(cluster.address(id)) else {
        return false;
    };
    let _ = stream.set_read_timeout(Some(Duration::from_secs(2)));
    let mut length = [0; 4];
    let asked = stream
        .write_all(request)
        .and_then(|()| stream.read_exact(&mut length));
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    if asked.is_err() || stream.read_exact(&mut answer).is_err() {
        return false;
    }
    // Before the error: correlation, topics, name, partitions, index.
    let at = 4 + 4 + 2 + topic.len() + 4 + 4;
    answer.get(at..at + 2) == Some(&[0, 0])
}

fn move_replica(cluster: &Cluster) -> Duration {
    let topic = "bench-move";
    cluster.create(topic, 1, 1, cluster.peer.column());
    let (count, bytes) = records();
    let frame = produce_request(topic, 0, &bytes);
    let (_, leader) = leaders_at_work(cluster, topic, 1)[0];
    // `min.insync.replicas` is 2, but never counts as more than the number of replicas, which is
    // one here.
    let mut connection = Connection::open(cluster.address(leader as usize));
    let requests = MOVED_BYTES / (count * 1024);
    connection.produce(topic, (0..requests).map(|_| &frame[..]), IN_FLIGHT);
    let to = leader % NODES as i32 + 1;
    cluster.reassign(topic, 0, &[to])
}

fn many(cluster: &mut Cluster, table: &mut Table) {
    let column = cluster.peer.column();
    let begun = Instant::now();
    let topics: Vec<String> = (0..MANY_TOPICS).map(|n| format!("many-{n}")).collect();
    for topic in &topics {
        cluster.create(topic, 1_000, 3, column);
    }
    table.add(
        "3,000 partitions: created after s",
        column,
        begun.elapsed().as_secs_f64(),
    );
    thread::sleep(IDLE_TIME);
    let cpu = cluster.cpu_seconds();
    thread::sleep(IDLE_TIME);
    let share = (cluster.cpu_seconds() - cpu) / IDLE_TIME.as_secs_f64() * 100.0;
    table.add(
        "3,000 idle partitions: % of a core, all brokers",
        column,
        share,
    );
    for id in 1..=NODES {
        cluster.kill(id);
    }
    let begun = Instant::now();
    for id in 1..=NODES {
        cluster.launch(id);
    }
    cluster.time_until(|cluster| topics.iter().all(|topic| cluster.led(topic) == 1_000));
    table.add(
        "3,000 partitions, all killed: led again after s",
        column,
        begun.elapsed().as_secs_f64(),
    );
}
