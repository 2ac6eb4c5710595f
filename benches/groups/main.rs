//! Measures groups of the consumer protocol (KIP-848) in Streamgauge and in Apache Kafka: the time
//! that a rebalance takes, and the broker's CPU for members that only send heartbeats.

mod member;

use std::time::{Duration, Instant};

use member::Group;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use streamgauge_benches::server::{Peer, Server};
use streamgauge_benches::table::Table;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientOptions};

const PARTITIONS: usize = 1_000;
const MEMBERS: usize = 100;
const IDLE_GROUPS: usize = 100;
const IDLE_TIME: Duration = Duration::from_secs(10);
/// Kafka's default.
const INTERVAL_MS: u64 = 5_000;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let repeats: usize =
        std::env::var("BENCH_REPEATS").map_or(3, |text| text.parse().expect("a number"));
    // Each member has a connection.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).expect("the limit can be raised");
    let mut table = Table::default();
    for peer in [Peer::Streamgauge, Peer::Kafka] {
        for interval_ms in [100, INTERVAL_MS] {
            let settings = [
                format!("group.consumer.heartbeat.interval.ms={interval_ms}"),
                format!("group.consumer.min.heartbeat.interval.ms={interval_ms}"),
                "offsets.topic.num.partitions=50".to_owned(),
            ];
            let Some(server) = Server::start_with(peer, &settings) else {
                continue;
            };
            create_topic(&server, "large", PARTITIONS).await;
            rebalance(&server, interval_ms, repeats, &mut table).await;
            if interval_ms == INTERVAL_MS {
                idle(&server, repeats, &mut table).await;
            }
        }
    }
    print!("{}", table.markdown());
}

async fn create_topic(server: &Server, name: &str, partitions: usize) {
    let admin = Client::connect(ClientOptions::new(&server.address().to_string())).await;
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(partitions as i32),
        replication_factor: None,
        configs: Vec::new(),
    };
    let mut admin = admin.expect("a client connects");
    admin
        .create_topic(&topic, false)
        .await
        .expect("a topic is made");
}

async fn rebalance(server: &Server, interval_ms: u64, repeats: usize, table: &mut Table) {
    let interval = Duration::from_millis(interval_ms);
    let mut group = Group::new(server.address(), "rebalancing", "large", PARTITIONS);
    for number in 0..MEMBERS {
        group.join(interval * number as u32 / MEMBERS as u32);
    }
    group.settled().await;
    for round in 0..=repeats {
        for is_join in [false, true] {
            // Kafka computes at most one assignment a second. A change after a quiet time does not
            // wait for that.
            tokio::time::sleep(Duration::from_millis(1_100)).await;
            let started = Instant::now();
            match is_join {
                true => group.join(Duration::ZERO),
                false => group.leave(),
            }
            group.settled().await;
            let change = if is_join { "join" } else { "leave" };
            let row = format!("{change}, heartbeats every {interval_ms} ms: ms until settled");
            if round > 0 {
                table.add(
                    &row,
                    server.peer.column(),
                    started.elapsed().as_secs_f64() * 1e3,
                );
            }
        }
    }
}

async fn idle(server: &Server, repeats: usize, table: &mut Table) {
    create_topic(server, "small", MEMBERS).await;
    let mut groups = Vec::new();
    let spacing = Duration::from_millis(INTERVAL_MS) / (IDLE_GROUPS * MEMBERS) as u32;
    for number in 0..IDLE_GROUPS {
        let mut group = Group::new(
            server.address(),
            &format!("idle-{number}"),
            "small",
            MEMBERS,
        );
        for member in 0..MEMBERS {
            // Members start over four intervals, so that their connections fit the backlog.
            group.join(spacing * 4 * (member * IDLE_GROUPS + number) as u32);
        }
        groups.push(group);
    }
    for group in &groups {
        group.settled().await;
    }
    // The first two rounds warm up.
    for round in 0..repeats + 2 {
        let before = server.cpu_seconds();
        tokio::time::sleep(IDLE_TIME).await;
        let percent = (server.cpu_seconds() - before) / IDLE_TIME.as_secs_f64() * 100.0;
        if round >= 2 {
            table.add(
                "10,000 idle members: % of a core",
                server.peer.column(),
                percent,
            );
        }
    }
}
