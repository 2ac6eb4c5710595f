//! One broker or three, with their topics and jobs.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use streamgauge_benches::cluster::Cluster;
use streamgauge_benches::load::Connection;
use streamgauge_benches::server::{Peer, Server};
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{
    Client, ClientOptions, Consumer, ConsumerOptions, StartOffset, TopicPartition,
};
use streamgauge_protocol::messages::DescribeLogDirsRequest;
use streamgauge_tests::broker::{empty_directory, streamgauge};
use streamgauge_tests::cluster::ask;
use streamgauge_tests::process::{poll, run_with_input};

use crate::TIME_MAX;
use crate::trickle::now_ms;

pub enum Brokers {
    One(Box<Server>),
    Three(Cluster),
}

impl Brokers {
    pub fn start(count: usize, binary: Option<&Path>) -> Brokers {
        if count > 1 {
            return Brokers::Three(Cluster::start_with(None, &[]));
        }
        Brokers::One(
            Server::start_binary(Peer::Streamgauge, binary, &[])
                .expect("a broker")
                .into(),
        )
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        match self {
            Brokers::One(server) => vec![server.address()],
            Brokers::Three(cluster) => (1..=3).map(|id| cluster.address(id)).collect(),
        }
    }

    pub fn process_ids(&self) -> Vec<u32> {
        match self {
            Brokers::One(server) => vec![server.process_id()],
            Brokers::Three(cluster) => cluster.process_ids(),
        }
    }

    pub fn create(&self, topic: &str, partitions: i32) -> Vec<SocketAddr> {
        create(&self.addresses(), topic, partitions)
    }

    pub fn apply(&self, jobs: &[String]) {
        apply(self.addresses()[0], jobs);
        self.wait_for_jobs(jobs.len());
    }

    pub fn wait_for_jobs(&self, count: usize) {
        wait_for_jobs(self.addresses()[0], count);
    }

    /// The size of the internal logs, with all their replicas.
    pub fn internal_bytes(&self) -> f64 {
        self.addresses()
            .into_iter()
            .map(|it| log_bytes(it, "__agg"))
            .sum()
    }

    /// For each new result in this time, how long after the end of its window a consumer has it.
    pub fn delays_ms(&self, topics: impl Iterator<Item = String>, duration: Duration) -> Vec<f64> {
        with_client(self.addresses()[0], async |client| {
            let mut consumer = Consumer::new(client, ConsumerOptions::default());
            for topic in topics {
                let partition = TopicPartition::new(&topic, 0);
                let end = consumer.end_offset(&partition).await.expect("an offset");
                consumer
                    .assign(partition, StartOffset::At(end))
                    .await
                    .expect("a partition");
            }
            let (began, mut delays_ms) = (Instant::now(), Vec::new());
            while began.elapsed() < duration {
                let results = consumer
                    .poll(Duration::from_millis(500))
                    .await
                    .expect("results");
                let now_ms = now_ms();
                delays_ms.extend(results.iter().map(|it| now_ms - (it.timestamp + 1) as f64));
            }
            delays_ms
        })
    }
}

/// Creates a topic with a replica on each broker. Returns the leader of each partition.
pub fn create(brokers: &[SocketAddr], topic: &str, partitions: i32) -> Vec<SocketAddr> {
    let new = NewTopic {
        name: topic.to_owned(),
        partitions: Some(partitions),
        replication_factor: Some(brokers.len() as i16),
        configs: Vec::new(),
    };
    with_client(brokers[0], async |mut it| {
        it.create_topic(&new, false).await
    })
    .expect("a topic");
    let mut connections = Vec::from_iter(brokers.iter().map(|it| Connection::open(*it)));
    let leaders = (0..partitions).map(|partition| {
        let find = || {
            connections
                .iter_mut()
                .position(|it| it.end_offset(topic, partition).is_some())
        };
        brokers[poll(TIME_MAX, find).expect("a leader")]
    });
    leaders.collect()
}

/// Applies the declarations with one command. They are in several files, since the size of a file
/// is limited.
pub fn apply(broker: SocketAddr, declarations: &[String]) {
    let folder = empty_directory("benches", "declarations");
    for (at, some) in declarations.chunks(200).enumerate() {
        std::fs::write(folder.join(format!("{at:04}.yaml")), some.join("---\n")).expect("a file");
    }
    if !declarations.is_empty() {
        run(broker, &["apply", "-f", &folder.to_string_lossy()], "");
    }
}

/// Waits until so many jobs run. A list costs the broker CPU for each job, so the waits grow.
pub fn wait_for_jobs(broker: SocketAddr, count: usize) {
    let began = Instant::now();
    let are_running = || {
        std::thread::sleep(Duration::from_millis(500).max(began.elapsed() / 2));
        let listed = run(broker, &["job", "list"], "");
        (listed.lines().filter(|it| it.contains("running")).count() == count).then_some(())
    };
    poll(TIME_MAX, are_running).expect("all jobs run");
}

/// Runs a command of the program.
pub fn run(broker: SocketAddr, arguments: &[&str], input: &str) -> String {
    let mut command = streamgauge();
    command.args(arguments).args(["-b", &broker.to_string()]);
    run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(arguments[0])
}

/// The size of the logs of the topics whose names begin so.
pub fn log_bytes(broker: SocketAddr, prefix: &str) -> f64 {
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let answer = ask(broker, "bench", TIME_MAX, 2, &request).expect("the sizes of the logs");
    let topics = answer.results.iter().flat_map(|it| &it.topics);
    let partitions = topics
        .filter(|it| it.name.starts_with(prefix))
        .flat_map(|it| &it.partitions);
    partitions.map(|it| it.partition_size as f64).sum()
}

fn with_client<T>(broker: SocketAddr, work: impl AsyncFnOnce(Client) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("a runtime").block_on(async {
        let client = Client::connect(ClientOptions::new(&broker.to_string())).await;
        work(client.expect("a connection")).await
    })
}
