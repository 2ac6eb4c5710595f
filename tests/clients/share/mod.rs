//! Share groups (KIP-932) with the clients, tools and test suites that others wrote.

mod java;
mod suites;
mod tools;

use std::any::Any;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use streamgauge_tests::broker::{Broker, Peer, empty_directory, format_kafka, free_port};
use streamgauge_tests::cluster::{Cluster, ask};
use streamgauge_tests::fetch::java_4_4;
use streamgauge_tests::process::{poll, spawn_logged};
use streamgauge_tests::requests;

const START_TIME_MAX: Duration = Duration::from_secs(120);
/// The default port would go to the broker of another test.
const OWN_HTTP_PORT: &str = "http.listeners=127.0.0.1:0";
/// A member learns its assignment at a heartbeat, which by default takes 5 s.
const FAST_HEARTBEATS: [&str; 2] = [
    "group.share.heartbeat.interval.ms=500",
    "group.share.min.heartbeat.interval.ms=500",
];

#[derive(Clone, Copy)]
enum Size {
    One = 1,
    Three = 3,
}

/// Brokers of the kind that `STREAMGAUGE_TEST_PEER` names. They are killed when this is dropped.
struct Brokers {
    bootstrap: String,
    /// Kafka has no schema registry.
    registry: Option<SocketAddr>,
    _processes: Box<dyn Any>,
}

impl Brokers {
    fn start(name: &str, size: Size, settings: &[&str]) -> Brokers {
        let name = format!("share-{name}-{}", size as usize);
        if Peer::chosen() == Peer::Kafka {
            let kafka = Kafka::start(&name, size as usize, settings);
            let addresses = Vec::from_iter(kafka.addresses.iter().map(SocketAddr::to_string));
            return Brokers {
                bootstrap: addresses.join(","),
                registry: None,
                _processes: Box::new(kafka),
            };
        }
        let settings = [&[OWN_HTTP_PORT][..], settings].concat();
        match size {
            Size::One => {
                let broker = Broker::start_with(&name, &settings);
                Brokers {
                    bootstrap: broker.bootstrap(),
                    registry: Some(broker.http_address()),
                    _processes: Box::new(broker),
                }
            }
            Size::Three => {
                let cluster = Cluster::start_prepared(&name, &settings, |_, _| ());
                Brokers {
                    bootstrap: cluster.bootstrap(),
                    registry: Some(cluster.http_address(1)),
                    _processes: Box::new(cluster),
                }
            }
        }
    }
}

/// A cluster of Apache Kafka 4.4. Each node is a broker and a controller.
struct Kafka {
    directory: PathBuf,
    addresses: Vec<SocketAddr>,
    children: Vec<Child>,
}

impl Kafka {
    fn start(name: &str, count: usize, settings: &[&str]) -> Kafka {
        let address = |_| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let controllers = Vec::from_iter((0..count).map(address));
        let mut kafka = Kafka {
            directory: empty_directory("e2e", name),
            addresses: (0..count).map(address).collect(),
            children: Vec::new(),
        };
        let voters = (1..).zip(&controllers).map(|(id, at)| format!("{id}@{at}"));
        let (voters, settings) = (Vec::from_iter(voters).join(","), settings.join("\n"));
        for (id, (address, controller)) in (1..).zip(kafka.addresses.iter().zip(&controllers)) {
            let directory = kafka.directory.join(format!("broker-{id}"));
            fs::create_dir(&directory).unwrap();
            let properties = format!(
                "process.roles=broker,controller\nnode.id={id}\nlog.dirs={}/data\n\
                 controller.quorum.voters={voters}\ncontroller.listener.names=CONTROLLER\n\
                 listeners=PLAINTEXT://{address},CONTROLLER://{controller}\n\
                 default.replication.factor={count}\ngroup.initial.rebalance.delay.ms=0\n\
                 offsets.topic.replication.factor={count}\noffsets.topic.num.partitions=4\n\
                 transaction.state.log.replication.factor={count}\n\
                 transaction.state.log.min.isr=1\ntransaction.state.log.num.partitions=4\n\
                 share.coordinator.state.topic.replication.factor={count}\n\
                 share.coordinator.state.topic.min.isr=1\n\
                 share.coordinator.state.topic.num.partitions=4\n{settings}\n",
                directory.display()
            );
            format_kafka(kafka_java(), &directory, &properties, START_TIME_MAX);
            let mut java = kafka_java();
            java.arg("kafka.Kafka");
            java.arg(directory.join("server.properties"));
            let child = spawn_logged(java, &directory.join("broker.log"));
            kafka.children.push(child);
        }
        let knows_all = |address: &SocketAddr| {
            let request = requests::metadata(None);
            let answer = ask(*address, "test", START_TIME_MAX, 9, &request);
            answer.is_some_and(|answer| answer.brokers.len() == count)
        };
        let whole = poll(START_TIME_MAX, || {
            kafka.addresses.iter().all(knows_all).then_some(())
        });
        assert!(whole.is_some(), "Kafka forms no cluster");
        kafka
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            eprintln!("Kafka's logs are in {}", self.directory.display());
        } else {
            let _ = fs::remove_dir_all(&self.directory);
        }
    }
}

fn kafka_java() -> Command {
    java_4_4().expect("Apache Kafka needs Java")
}
