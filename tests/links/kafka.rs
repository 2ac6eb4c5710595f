//! The source: two brokers of Apache Kafka, and a controller of its own.
//!
//! Each broker has a plain listener, one with TLS, SCRAM and ACLs, one with OAUTHBEARER, and one
//! behind a proxy that can be cut.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Mutex;
use std::thread;

use serde_json::json;
use streamgauge_tests::broker::{
    empty_directory, format_kafka, free_port, only_streamgauge, streamgauge,
};
use streamgauge_tests::fetch::{java, kafka_jars};
use streamgauge_tests::link::Link;
use streamgauge_tests::process::{run, spawn_logged};

use crate::driver::{Client, Driver};
use crate::local::Local;
use crate::wait::{TIME_MAX, retry, until, until_equal};

const CONTROLLER_ID: i32 = 3;

const PROPERTIES: &str = "\
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAIN
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAIN:PLAINTEXT,PROXY:PLAINTEXT,SECURE:SASL_SSL,\
OAUTH:SASL_PLAINTEXT
sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.secure.scram-sha-512.sasl.jaas.config=\
org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.oauth.sasl.enabled.mechanisms=OAUTHBEARER
listener.name.oauth.oauthbearer.sasl.jaas.config=\
org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
unsecuredLoginStringClaim_sub=broker;
listener.name.oauth.oauthbearer.sasl.server.callback.handler.class=Extensions
listener.name.oauth.oauthbearer.connections.max.reauth.ms=3600000
ssl.keystore.type=PEM
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
auto.create.topics.enable=false
auto.leader.rebalance.enable=false
default.replication.factor=2
offsets.topic.replication.factor=2
offsets.topic.num.partitions=2
transaction.state.log.replication.factor=2
transaction.state.log.num.partitions=2
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=2
share.coordinator.state.topic.num.partitions=1
share.coordinator.state.topic.min.isr=1
group.initial.rebalance.delay.ms=0
broker.heartbeat.interval.ms=500
replica.fetch.backoff.ms=100
num.network.threads=1
log.cleaner.backoff.ms=250
log.cleaner.dedupe.buffer.size=4000000
log.retention.ms=-1
";

pub struct Kafka {
    /// Connects to the plain listeners.
    pub source: Client,
    pub driver: Driver,
    pub brokers: [KafkaBroker; 2],
    controller: Server,
    directory: PathBuf,
}

impl Kafka {
    /// Returns `None` if the tests must be skipped.
    pub fn start() -> Option<Kafka> {
        if only_streamgauge("links") || java().is_none() {
            return None;
        }
        let directory = empty_directory("e2e", "links-kafka");
        let mut certs = streamgauge();
        certs.args(["certs", "--broker", "1", "--broker", "2", "--dir"]);
        certs.arg(&directory);
        run(certs, TIME_MAX).expect_success("certs");
        let driver = Driver::start(&directory.join("driver.log"));
        let mut javac = Command::new("javac");
        javac
            .args(["-proc:none", "-cp"])
            .arg(kafka_jars()?.join("*"));
        javac.arg("-d").arg(directory.join("classes"));
        javac.arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/links/Extensions.java"
        ));
        run(javac, TIME_MAX).expect_success("javac");
        let port = free_port();
        let (controller, brokers) = thread::scope(|scope| {
            let directory = &directory;
            let brokers =
                [1, 2].map(|id| scope.spawn(move || KafkaBroker::start(directory, id, port)));
            let role = format!("process.roles=controller\nlisteners=CONTROLLER://127.0.0.1:{port}");
            let controller = Server::start(directory, CONTROLLER_ID, port, &role);
            let brokers = brokers.map(|thread| thread.join().expect("Kafka starts"));
            (controller, brokers)
        });
        let kafka = Kafka {
            source: driver.client(&format!("{},{}", brokers[0].plain, brokers[1].plain)),
            driver,
            brokers,
            controller,
            directory,
        };
        kafka.await_brokers(2);
        Some(kafka)
    }

    /// Kills a broker, runs `meanwhile` once the controller has fenced it, and starts it again.
    /// A broker that returns earlier can act as a transaction coordinator beside its successor, and
    /// commit a transaction in one partition that the successor aborts in another.
    pub fn restart(&self, broker: &KafkaBroker, meanwhile: impl FnOnce()) {
        broker.server.kill();
        self.await_brokers(1);
        meanwhile();
        broker.server.launch();
        self.await_brokers(2);
    }

    /// Fenced brokers do not count.
    fn await_brokers(&self, expected: i32) {
        let count = || retry(|| self.source.try_call("count_brokers", json!({})));
        until(count, |count| count == expected);
    }

    pub fn ca_file(&self) -> PathBuf {
        self.directory.join("ca.pem")
    }

    /// Starts a Streamgauge whose link `main` has these fields, and returns a client for it too.
    pub fn link(&self, name: &str, fields: &str) -> (Local, Client) {
        let local = Local::linked(name, &self.source.bootstrap, fields, &[]);
        let client = self.driver.client(&local.broker.bootstrap());
        (local, client)
    }

    /// Waits until the source has `count` committed records, and the mirror has the same ones.
    #[track_caller]
    pub fn await_copy(&self, mirror: &Client, topic: &str, count: usize) {
        let expected = retry(|| match self.source.read(topic) {
            records if records.len() == count => Ok(records),
            records => Err(format!("the source has {} records", records.len())),
        });
        until_equal(|| (mirror.read(topic), expected.clone()));
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        self.brokers.iter().for_each(|broker| broker.server.kill());
        self.controller.kill();
        if thread::panicking() {
            eprintln!("Kafka's logs are in {}", self.directory.display());
        } else {
            let _ = fs::remove_dir_all(&self.directory);
        }
    }
}

pub struct KafkaBroker {
    pub plain: String,
    pub secure: String,
    pub oauth: String,
    pub proxy: Link,
    server: Server,
}

impl KafkaBroker {
    fn start(parent: &Path, id: i32, controller: u16) -> KafkaBroker {
        let [plain, secure, oauth] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
        let (proxy, proxied) = (free_port(), free_port());
        let direct = format!("PLAIN://{plain},SECURE://{secure},OAUTH://{oauth}");
        let role = format!(
            "process.roles=broker\nlisteners={direct},PROXY://127.0.0.1:{proxied}\n\
             advertised.listeners={direct},PROXY://127.0.0.1:{proxy}\n\
             ssl.keystore.location={}/broker-{id}.pem",
            parent.display()
        );
        KafkaBroker {
            plain,
            secure,
            oauth,
            proxy: Link::open(proxy, proxied),
            server: Server::start(parent, id, controller, &role),
        }
    }

    /// The first log file of a topic's first partition.
    pub fn segment(&self, topic: &str) -> PathBuf {
        let directory = &self.server.directory;
        directory.join(format!("data/{topic}-0/{:020}.log", 0))
    }
}

/// The process of a broker or of the controller.
struct Server {
    directory: PathBuf,
    child: Mutex<Option<Child>>,
}

impl Server {
    fn start(parent: &Path, id: i32, controller: u16, role: &str) -> Server {
        let directory = parent.join(format!("node-{id}"));
        fs::create_dir(&directory).unwrap();
        let properties = format!(
            "{PROPERTIES}{role}\nnode.id={id}\nlog.dirs={}/data\n\
             controller.quorum.voters={CONTROLLER_ID}@127.0.0.1:{controller}\n",
            directory.display()
        );
        let java = java().expect("Java is installed");
        format_kafka(java, &directory, &properties, TIME_MAX);
        let child = Mutex::default();
        let server = Server { directory, child };
        server.launch();
        server
    }

    /// Starts the process without waiting for it.
    fn launch(&self) {
        let mut command = java().expect("Java is installed");
        let jars = kafka_jars().expect("Kafka is installed").join("*");
        let class_path = std::env::join_paths([jars, self.directory.with_file_name("classes")]);
        command
            .arg("-cp")
            .arg(class_path.expect("the paths have no colon"));
        command.arg("kafka.Kafka");
        command.arg(self.directory.join("server.properties"));
        let child = spawn_logged(command, &self.directory.join("server.log"));
        *self.child.lock().unwrap() = Some(child);
    }

    /// Kills the process as `kill -9` does.
    fn kill(&self) {
        if let Some(mut child) = self.child.lock().unwrap().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
