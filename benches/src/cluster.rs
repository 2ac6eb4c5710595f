//! Three broker processes that form a cluster, ours or Apache Kafka's.
//!
//! The tests' `Cluster` cannot be measured: it relays all traffic between brokers through proxies,
//! and allows only one cluster at a time.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};

use streamgauge_protocol::codec::Request;
use streamgauge_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use streamgauge_protocol::messages::metadata_response::MetadataResponsePartition;
use streamgauge_protocol::messages::{CreateTopicsRequest, ListPartitionReassignmentsRequest};
use streamgauge_tests::broker::{empty_directory, format_kafka, free_port, streamgauge};
use streamgauge_tests::cluster::ask;
use streamgauge_tests::fetch::kafka_jars;
use streamgauge_tests::process::{poll, spawn_logged};
use streamgauge_tests::requests::{self, text};

use crate::server::{Column, Peer, cpu_seconds_without_jit, kafka_java_of};

pub const NODES: usize = 3;
const TIME_MAX: Duration = Duration::from_secs(120);
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

struct Node {
    port: u16,
    peer_port: u16,
    child: Option<Child>,
}

/// Three brokers. They are killed, and their directories removed, when this is dropped.
pub struct Cluster {
    pub peer: Peer,
    /// Kafka's jars, if it is Kafka that runs.
    jars: Option<PathBuf>,
    settings: Vec<String>,
    directory: PathBuf,
    nodes: Vec<Node>,
}

impl Cluster {
    /// Starts three brokers and waits until they have formed a cluster. If Kafka's runtime is
    /// missing on this machine, returns `None` and says so loudly.
    ///
    /// # Panics
    /// If a broker does not do what it should; the same holds for all functions here.
    pub fn start(peer: Peer) -> Option<Self> {
        let jars = match peer {
            Peer::Streamgauge => None,
            Peer::Kafka => Some(kafka_jars()?),
        };
        Some(Self::start_with(jars, &[]))
    }

    /// Starts the Kafka that is in `jars`, or else Streamgauge, with more settings.
    pub fn start_with(jars: Option<PathBuf>, settings: &[String]) -> Self {
        let peer = match jars {
            Some(_) => Peer::Kafka,
            None => Peer::Streamgauge,
        };
        let directory = empty_directory("benches", &format!("cluster-{}", peer.name()));
        let nodes = (0..NODES).map(|_| Node {
            port: free_port(),
            peer_port: free_port(),
            child: None,
        });
        let mut cluster = Self {
            peer,
            jars,
            settings: settings.to_vec(),
            directory,
            nodes: nodes.collect(),
        };
        for id in 1..=NODES {
            fs::create_dir_all(cluster.directory_of(id)).expect("a directory can be made");
            if let Some(jars) = &cluster.jars {
                cluster.format(jars, id);
            }
            cluster.launch(id);
        }
        cluster.wait_until_whole();
        cluster
    }

    pub fn directory_of(&self, id: usize) -> PathBuf {
        self.directory.join(id.to_string())
    }

    pub fn address(&self, id: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.nodes[id - 1].port).into()
    }

    /// The brokers' addresses for each other, in the form of `controller.quorum.voters`.
    fn voters(&self) -> String {
        let voters = (1..).zip(&self.nodes);
        let voters: Vec<String> = voters
            .map(|(id, node)| format!("{id}@127.0.0.1:{}", node.peer_port))
            .collect();
        voters.join(",")
    }

    pub fn launch(&mut self, id: usize) {
        let directory = self.directory_of(id);
        let command = match &self.jars {
            None => {
                let mut command = streamgauge();
                command.arg("serve").arg("--data-dir");
                command.arg(directory.join("data"));
                command.args(["--listen", &self.address(id).to_string()]);
                command.args(["--node-id", &id.to_string()]);
                command.args(["--peers", &self.voters()]);
                command.args(["--set", "min.insync.replicas=2"]);
                for setting in &self.settings {
                    command.arg("--set").arg(setting);
                }
                command
            }
            Some(jars) => {
                let mut command = kafka_java_of(jars);
                command.arg("kafka.Kafka");
                command.arg(directory.join("server.properties"));
                command
            }
        };
        self.nodes[id - 1].child = Some(spawn_logged(command, &directory.join("broker.log")));
    }

    fn format(&self, jars: &Path, id: usize) {
        let directory = self.directory_of(id);
        let node = &self.nodes[id - 1];
        let properties = format!(
            "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters={}\n\
             listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{}\n\
             advertised.listeners=PLAINTEXT://127.0.0.1:{port}\ncontroller.listener.names=CONTROLLER\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\nlog.dirs={}\n\
             min.insync.replicas=2\n{}\n",
            self.voters(),
            node.peer_port,
            directory.join("data").display(),
            self.settings.join("\n"),
            port = node.port,
        );
        format_kafka(kafka_java_of(jars), &directory, &properties, TIME_MAX);
    }

    pub fn kill(&mut self, id: usize) {
        if let Some(mut child) = self.nodes[id - 1].child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// User and system time of all running brokers, without Java's compiler threads.
    pub fn cpu_seconds(&self) -> f64 {
        self.cpu_seconds_of_each().iter().sum()
    }

    pub fn cpu_seconds_of_each(&self) -> Vec<f64> {
        self.process_ids()
            .into_iter()
            .map(cpu_seconds_without_jit)
            .collect()
    }

    /// Those of the running brokers.
    pub fn process_ids(&self) -> Vec<u32> {
        let running = self.nodes.iter().filter_map(|node| node.child.as_ref());
        running.map(Child::id).collect()
    }

    /// Waits until every broker names all brokers in its metadata.
    pub fn wait_until_whole(&self) {
        let whole = poll(TIME_MAX, || {
            (1..=NODES)
                .all(|id| {
                    self.ask(id, 9, &requests::metadata(None))
                        .is_some_and(|told| told.brokers.len() == NODES)
                })
                .then_some(())
        });
        assert!(whole.is_some(), "{} forms no cluster", self.peer.name());
    }

    /// Creates a topic with the settings of that column.
    pub fn create(&self, topic: &str, partitions: i32, replicas: i16, column: Column) {
        let configs = column.topic_configs().into_iter().map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(text(&name))
                .with_value(Some(text(&value)))
        });
        let request = CreateTopicsRequest::default()
            .with_topics(vec![
                CreatableTopic::default()
                    .with_name(text(topic))
                    .with_num_partitions(partitions)
                    .with_replication_factor(replicas)
                    .with_configs(configs.collect()),
            ])
            .with_timeout_ms(60_000);
        let made = poll(TIME_MAX, || {
            let _ = (1..=NODES).find_map(|id| self.ask(id, 5, &request));
            (self.led(topic) == partitions as usize).then_some(())
        });
        assert!(made.is_some(), "{topic} is not led everywhere");
    }

    /// Number of the topic's partitions that have a leader, according to the first broker that
    /// answers.
    pub fn led(&self, topic: &str) -> usize {
        self.leaders(topic)
            .iter()
            .filter(|(_, leader)| *leader > 0)
            .count()
    }

    /// The partitions of a topic, each with its leader.
    pub fn leaders(&self, topic: &str) -> Vec<(i32, i32)> {
        let partitions = self.partitions(topic).into_iter();
        partitions
            .map(|known| (known.partition_index, known.leader_id.0))
            .collect()
    }

    pub fn partitions(&self, topic: &str) -> Vec<MetadataResponsePartition> {
        let request = requests::metadata(Some(topic));
        let told = (1..=NODES).find_map(|id| self.ask(id, 9, &request));
        let topics = told.map_or_else(Vec::new, |told| told.topics);
        let partitions = topics.into_iter().flat_map(|topic| topic.partitions);
        partitions.collect()
    }

    /// Moves a partition, and returns how long that took.
    pub fn reassign(&self, topic: &str, partition: i32, replicas: &[i32]) -> Duration {
        let begun = Instant::now();
        let request = requests::reassign(topic, partition, Some(replicas));
        let list = ListPartitionReassignmentsRequest::default().with_topics(None);
        let answer = self.ask(1, 0, &request).expect("an answer");
        assert_eq!(answer.error_code, 0);
        let done = poll(TIME_MAX, || {
            let listed = self.ask(1, 0, &list)?;
            (listed.error_code == 0 && listed.topics.is_empty()).then_some(())
        });
        assert!(done.is_some(), "{topic}-{partition} moves for ever");
        begun.elapsed()
    }

    /// Sends a request to a broker on a new connection.
    pub fn ask<R: Request>(&self, id: usize, version: i16, request: &R) -> Option<R::Response> {
        ask(self.address(id), "bench", TIME_MAX, version, request)
    }

    /// Waits until the condition holds, and returns how long that took.
    pub fn time_until(&self, so: impl Fn(&Self) -> bool) -> Duration {
        let begun = Instant::now();
        while !so(self) {
            assert!(begun.elapsed() < TIME_MAX, "it does not come to that");
            std::thread::sleep(LOOK_INTERVAL);
        }
        begun.elapsed()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for id in 1..=NODES {
            self.kill(id);
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}
