//! Measures many busy partitions, and what producers notice of slow work on other partitions.
//!
//! See `benches/README.md`.

mod bystander;
mod quiet;

use std::fs::File;
use std::iter::repeat_n;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::{Advice, fadvise};
use streamgauge_benches::cluster::Cluster;
use streamgauge_benches::load::{Connection, batch, latencies, produce_request, produce_to_all};
use streamgauge_benches::server::{Column, Peer, Server, files_below, memory_mib, settle};
use streamgauge_benches::table::Table;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientOptions};
use streamgauge_tests::process::poll;

const TOPIC: &str = "load";
const MANY: i32 = 1_000;
const IN_FLIGHT: usize = 5;
const TIME_MAX: Duration = Duration::from_secs(120);
const TIME_ZERO_MS: i64 = 1_767_225_600_000;
const DAY_MS: i64 = 86_400_000;

type Figures = Vec<(String, f64)>;

/// A part starts brokers of its own. It returns `None` if it has no figures for that column.
type Part = fn(Peer, Column) -> Option<Figures>;

const PARTS: [(&str, &str, Part); 6] = [
    ("many", "one record to each partition", many),
    ("quiet", "a consumer of quiet partitions", quiet::measure),
    ("memory", "small batches in 1,000 partitions", memory),
    ("delete", "a topic of 100 GB is deleted", delete),
    ("roll", "1,000 partitions roll", roll),
    ("return", "a broker returns", broker_returns),
];

fn main() {
    let is_wanted = |variable, name: &str| {
        let wanted = std::env::var(variable).ok();
        wanted.is_none_or(|wanted| wanted.split(',').any(|one| one == name))
    };
    let mut table = Table::default();
    for round in 0..number("BENCH_REPEATS", 3) {
        for (name, title, part) in PARTS {
            for peer in [Peer::Streamgauge, Peer::Kafka] {
                for &column in peer.columns() {
                    if !is_wanted("BENCH_PART", name) || !is_wanted("BENCH_ONLY", column.name()) {
                        continue;
                    }
                    eprintln!("round {round}: {name}, {}", column.name());
                    for (row, figure) in part(peer, column).unwrap_or_default() {
                        table.add(&format!("{title}: {row}"), column, figure);
                    }
                }
            }
        }
    }
    println!("{}", table.markdown());
    table.record();
}

fn many(peer: Peer, column: Column) -> Option<Figures> {
    let server = Server::start(peer)?;
    create(&server, TOPIC, MANY, column.topic_configs());
    let mut figures = Vec::new();
    for (partitions, count) in [(MANY, 30), (100, 100), (1, 3_000)] {
        let request = produce_to_all(TOPIC, partitions, &small_batch(0));
        let run = || latencies(server.address(), TOPIC, &request, 0, count);
        run();
        settle();
        let before = server.cpu_seconds();
        let p50 = milliseconds(&run(), 0.5);
        let cpu = (server.cpu_seconds() - before) * 1e3 / count as f64;
        figures.push((format!("{partitions} p, p50 ms"), p50));
        figures.push((format!("{partitions} p, broker CPU ms"), cpu));
    }
    Some(figures)
}

fn memory(peer: Peer, column: Column) -> Option<Figures> {
    if column == Column::KafkaSynced {
        return None;
    }
    let server = Server::start(peer)?;
    let mut configs = column.topic_configs();
    // With a sync for each of these batches, the load would take hours.
    configs.push(("flush.ms".to_owned(), "60000".to_owned()));
    create(&server, TOPIC, MANY, configs);
    let request = produce_to_all(TOPIC, MANY, &small_batch(0));
    let mut connection = Connection::open(server.address());
    let figures = [1, 2].map(|halves| {
        let requests = repeat_n(&request[..], load_bytes() / 2 / request.len());
        connection.produce(TOPIC, requests, IN_FLIGHT);
        let row = format!(
            "MiB of memory after {} MiB",
            (halves * load_bytes() / 2) >> 20
        );
        (row, memory_mib(server.process_id(), "RssAnon:"))
    });
    Some(figures.into())
}

fn delete(peer: Peer, column: Column) -> Option<Figures> {
    let server = Server::start_with(peer, &["log.segment.delete.delay.ms=100".to_owned()])?;
    create(&server, TOPIC, 4, peer.column().topic_configs());
    for partition in 0..4 {
        fill(server.address(), partition, load_bytes() / 4);
        // Sparse files stand for the other segments. Their blocks give the file system some work.
        for number in 0..25 {
            let path = server
                .data_dir()
                .join(format!("{TOPIC}-{partition}/filler-{number}"));
            let file = File::create(path).expect("a file can be made");
            for block in 1..=8 {
                file.write_all_at(&[1], block * 125_000_000)
                    .expect("the disk has room");
            }
        }
    }
    Some(watch(&server, column, || {
        let deleted = administer(&server, async |client| client.delete_topic(TOPIC).await);
        deleted.expect("the topic is deleted");
    }))
}

fn roll(peer: Peer, column: Column) -> Option<Figures> {
    let server = Server::start(peer)?;
    create(&server, TOPIC, MANY, column.topic_configs());
    // The partitions get their records one after the other. A thousand writes at once would hold
    // others up even without a roll.
    let write = |time_ms| {
        let mut connection = Connection::open(server.address());
        let request = |partition| produce_request(TOPIC, partition, &small_batch(time_ms));
        let requests: Vec<_> = (0..MANY).map(request).collect();
        connection.produce(TOPIC, requests.iter().map(Vec::as_slice), IN_FLIGHT);
    };
    write(-8 * DAY_MS);
    Some(watch(&server, column, || {
        write(0);
        for partition in 0..MANY {
            let directory = server.data_dir().join(format!("{TOPIC}-{partition}"));
            let begins_at = |offset| directory.join(format!("{offset:020}.log")).exists();
            poll(TIME_MAX, || (1..=2).any(begins_at).then_some(())).expect("the partition rolls");
        }
    }))
}

fn broker_returns(peer: Peer, column: Column) -> Option<Figures> {
    const PARTITIONS: i32 = 32;
    const AWAY: usize = 3;
    let mut cluster = Cluster::start(peer)?;
    cluster.create(TOPIC, PARTITIONS, 3, peer.column());
    cluster.create(bystander::TOPIC, bystander::PARTITIONS, 3, column);
    wait_for_in_sync(&cluster, |brokers| brokers.len() == 3);
    cluster.kill(AWAY);
    wait_for_in_sync(&cluster, |brokers| brokers == [1, 2]);
    for (partition, leader) in cluster.leaders(TOPIC) {
        fill(
            cluster.address(leader as usize),
            partition,
            load_bytes() / PARTITIONS as usize,
        );
    }
    // After an hour, the backlog is no longer in memory.
    settle();
    for path in [1, 2]
        .map(|id| files_below(&cluster.directory_of(id)))
        .concat()
    {
        if let Ok(file) = File::open(path) {
            fadvise(file, 0, None, Advice::DontNeed).expect("the system takes advice");
        }
    }
    // Only the preferred leaders are sure to stay.
    let partitions = cluster.partitions(bystander::TOPIC).into_iter();
    let leaders: Vec<_> = partitions
        .filter(|known| known.replica_nodes.first() == Some(&known.leader_id))
        .map(|known| {
            (
                known.partition_index,
                cluster.address(known.leader_id.0 as usize),
            )
        })
        .collect();
    Some(bystander::watch(&leaders, || {
        cluster.launch(AWAY);
        wait_for_in_sync(&cluster, |brokers| brokers.len() == 3);
    }))
}

fn wait_for_in_sync(cluster: &Cluster, are_right: impl Fn(&[i32]) -> bool) {
    for topic in [TOPIC, bystander::TOPIC] {
        let look = || {
            let is_right = cluster.partitions(topic).iter().all(|known| {
                let mut brokers: Vec<i32> = known.isr_nodes.iter().map(|id| id.0).collect();
                brokers.sort_unstable();
                are_right(&brokers) && brokers.contains(&known.leader_id.0)
            });
            is_right.then_some(())
        };
        poll(TIME_MAX, look).expect("the running brokers get in sync");
    }
}

fn watch(server: &Server, column: Column, event: impl FnOnce() + Send) -> Figures {
    create(
        server,
        bystander::TOPIC,
        bystander::PARTITIONS,
        column.topic_configs(),
    );
    let leaders = (0..bystander::PARTITIONS).map(|partition| (partition, server.address()));
    bystander::watch(&leaders.collect::<Vec<_>>(), event)
}

fn create(server: &Server, name: &str, partitions: i32, configs: Vec<(String, String)>) {
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(partitions),
        replication_factor: None,
        configs,
    };
    let created = administer(server, async |client| {
        client.create_topic(&topic, false).await
    });
    created.expect("a topic is made");
    let mut connection = Connection::open(server.address());
    for partition in 0..partitions {
        poll(TIME_MAX, || {
            connection.serves(name, partition).then_some(())
        })
        .expect("it is served");
    }
}

fn administer<T>(server: &Server, act: impl AsyncFnOnce(&mut Client) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("a runtime").block_on(async {
        let client = Client::connect(ClientOptions::new(&server.address().to_string())).await;
        act(&mut client.expect("a client connects")).await
    })
}

fn fill(leader: SocketAddr, partition: i32, bytes: usize) {
    let request = produce_request(
        TOPIC,
        partition,
        &batch(64, TIME_ZERO_MS, |_| vec![7; 1024]),
    );
    let mut connection = Connection::open(leader);
    poll(TIME_MAX, || {
        connection.serves(TOPIC, partition).then_some(())
    })
    .expect("it is served");
    connection.produce(
        TOPIC,
        repeat_n(&request[..], bytes / request.len()),
        IN_FLIGHT,
    );
}

fn small_batch(time_ms: i64) -> Bytes {
    batch(1, TIME_ZERO_MS + time_ms, |_| vec![7; 100])
}

/// A quantile of sorted times.
fn milliseconds(times: &[Duration], share: f64) -> f64 {
    times[(share * (times.len() - 1) as f64) as usize].as_secs_f64() * 1e3
}

fn load_bytes() -> usize {
    number("BENCH_MIB", 1024) << 20
}

fn number(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect(variable))
}
