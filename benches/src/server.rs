//! A broker process that is measured, ours or Apache Kafka's, and what it has cost so far.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use streamgauge_tests::broker::{free_port, kafka_properties, program, streamgauge};
use streamgauge_tests::fetch::{kafka_jars, target_dir};
use streamgauge_tests::http;
use streamgauge_tests::process::{poll, run, spawn};

const START_TIME_MAX: Duration = Duration::from_secs(60);
/// Options of the broker's JVM in `kafka-server-start.sh` and `kafka-run-class.sh`.
pub(crate) const KAFKA_JVM_OPTIONS: [&str; 6] = [
    "-Xmx1G",
    "-Xms1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
];
/// The unit of times in `/proc/PID/stat`: `USER_HZ` is 100 on every architecture that Linux runs on
/// today.
const TICKS_PER_SECOND: f64 = 100.0;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Peer {
    Streamgauge,
    Kafka,
}

impl Peer {
    pub fn name(self) -> &'static str {
        match self {
            Peer::Streamgauge => "streamgauge",
            Peer::Kafka => "kafka",
        }
    }

    /// The column of a broker with its defaults.
    pub fn column(self) -> Column {
        match self {
            Peer::Streamgauge => Column::Streamgauge,
            Peer::Kafka => Column::Kafka,
        }
    }

    /// Under which promises this broker is measured.
    pub fn columns(self) -> &'static [Column] {
        match self {
            Peer::Streamgauge => &[Column::Streamgauge],
            Peer::Kafka => &[Column::Kafka, Column::KafkaSynced],
        }
    }
}

/// A column of the results: a broker, and what its answer to a producer promises.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Column {
    /// The record is on disk.
    Streamgauge,
    /// The record is in memory: Kafka's default.
    Kafka,
    /// The record is on disk: `flush.messages=1`.
    KafkaSynced,
}

impl Column {
    pub const ALL: [Column; 3] = [Column::Streamgauge, Column::Kafka, Column::KafkaSynced];

    /// For topics, logs and the JSON of the results.
    pub fn name(self) -> &'static str {
        match self {
            Column::Streamgauge => "streamgauge",
            Column::Kafka => "kafka",
            Column::KafkaSynced => "kafka-synced",
        }
    }

    /// For the head of the table.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Column::Streamgauge => "Streamgauge",
            Column::Kafka => "Apache Kafka",
            Column::KafkaSynced => "Apache Kafka, flush.messages=1",
        }
    }

    /// Settings of the topics that are written to. The records' timestamps are fixed, so retention
    /// by time would delete them during the run.
    pub fn topic_configs(self) -> Vec<(String, String)> {
        let mut configs = vec![("retention.ms".to_owned(), "-1".to_owned())];
        if self == Column::KafkaSynced {
            configs.push(("flush.messages".to_owned(), "1".to_owned()));
        }
        configs
    }
}

/// Writes what the last load has left in memory to disk, so that the next one does not wait for it.
pub fn settle() {
    rustix::fs::sync();
}

/// A running broker. It is killed, and its directory removed, when this is dropped.
pub struct Server {
    pub peer: Peer,
    directory: PathBuf,
    port: u16,
    /// The program and its arguments.
    words: Vec<OsString>,
    child: Child,
}

impl Server {
    /// Starts a broker with its default settings, and waits until it listens. If Kafka's runtime is
    /// missing on this machine, returns `None` and says so loudly.
    ///
    /// # Panics
    /// If the broker does not start.
    pub fn start(peer: Peer) -> Option<Server> {
        Self::start_with(peer, &[])
    }

    /// The same with settings. `{port}` in `listeners` is the port of [`Server::address`].
    pub fn start_with(peer: Peer, settings: &[String]) -> Option<Server> {
        Self::start_binary(peer, None, settings)
    }

    /// The same with another build of Streamgauge, if one is named.
    pub fn start_binary(peer: Peer, binary: Option<&Path>, settings: &[String]) -> Option<Server> {
        let directory =
            target_dir()
                .join("benches")
                .join(format!("{}-{}", peer.name(), std::process::id()));
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory).expect("a directory for the broker can be made");
        let port = free_port();
        let command = match peer {
            Peer::Streamgauge => {
                let mut command = binary.map_or_else(streamgauge, program);
                command.arg("serve").arg("--data-dir");
                command.arg(directory.join("data"));
                command
                    .arg("--set")
                    .arg(format!("listeners=PLAINTEXT://127.0.0.1:{port}"));
                for setting in settings {
                    command
                        .arg("--set")
                        .arg(setting.replace("{port}", &port.to_string()));
                }
                command
            }
            Peer::Kafka => kafka(&directory, port, settings)?,
        };
        let words = [command.get_program()]
            .into_iter()
            .chain(command.get_args());
        let server = Server {
            peer,
            port,
            words: words.map(OsString::from).collect(),
            child: launch(command, &directory),
            directory,
        };
        server.wait_until_listening();
        Some(server)
    }

    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Starts a broker that was killed. Its CPU time counts from 0.
    pub fn start_again(&mut self) {
        let mut command = program(self.words[0].as_ref());
        command.args(&self.words[1..]);
        self.child = launch(command, &self.directory);
        self.wait_until_listening();
    }

    fn wait_until_listening(&self) {
        let listening = poll(START_TIME_MAX, || {
            TcpStream::connect_timeout(&self.address(), Duration::from_secs(1)).ok()
        });
        assert!(listening.is_some(), "{} does not listen", self.peer.name());
    }

    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.directory.join("data")
    }

    pub fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// User and system time of all threads so far.
    pub fn cpu_seconds(&self) -> f64 {
        cpu_seconds_of(self.child.id())
    }

    /// Where Streamgauge's page is.
    pub fn http_address(&self) -> SocketAddr {
        http::address(&self.directory.join("broker.log"))
    }

    /// Maximum of the resident memory so far, in MiB.
    pub fn resident_mib_max(&self) -> f64 {
        memory_mib(self.child.id(), "VmHWM:")
    }

    /// The resident memory, in MiB.
    pub fn resident_mib(&self) -> f64 {
        memory_mib(self.child.id(), "VmRSS:")
    }

    /// The resident memory without mapped files, in MiB.
    pub fn anonymous_mib(&self) -> f64 {
        memory_mib(self.child.id(), "RssAnon:")
    }
}

/// A figure in the file `status` of a process, in MiB.
pub fn memory_mib(process_id: u32, field: &str) -> f64 {
    let status =
        fs::read_to_string(format!("/proc/{process_id}/status")).expect("the broker is running");
    let line = status
        .lines()
        .find(|line| line.starts_with(field))
        .expect("the system tells the memory of a process");
    let kibibytes: f64 = line
        .split_whitespace()
        .nth(1)
        .and_then(|text| text.parse().ok())
        .expect("a number of kB");
    kibibytes / 1024.0
}

/// All files below a directory. Those that are removed meanwhile may be missing.
pub fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries.flat_map(|entry| match entry.path() {
        path if path.is_dir() => files_below(&path),
        path => vec![path],
    });
    files.collect()
}

fn launch(mut command: Command, directory: &Path) -> Child {
    let log = File::create(directory.join("broker.log")).expect("a log can be made");
    command
        .stdin(Stdio::null())
        .stderr(log.try_clone().expect("a file handle can be doubled"))
        .stdout(log);
    spawn(command)
}

/// User and system time of all threads of a process so far.
pub fn cpu_seconds_of(process_id: u32) -> f64 {
    let stat =
        fs::read_to_string(format!("/proc/{process_id}/stat")).expect("the broker is running");
    cpu_seconds_in(&stat)
}

/// User and system time in the file `stat` of a process or a thread.
pub fn cpu_seconds_in(stat: &str) -> f64 {
    // The process name is field 2 and may contain anything, even a `)`, so split at the last one.
    // The user and system times are fields 14 and 15.
    let (_, fields) = stat.rsplit_once(')').expect("a name in parentheses");
    let ticks: f64 = fields
        .split_whitespace()
        .skip(11)
        .take(2)
        .map(|field| field.parse::<f64>().expect("a number of ticks"))
        .sum();
    ticks / TICKS_PER_SECOND
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// A single Kafka node, broker and controller in one, with a formatted directory.
fn kafka(directory: &Path, port: u16, settings: &[String]) -> Option<Command> {
    let jars = kafka_jars()?.join("*");

    let properties = directory.join("server.properties");
    let text = kafka_properties(directory, port, settings);
    fs::write(&properties, text).expect("the properties can be written");
    let java = || {
        let mut command = Command::new("java");
        command.args(KAFKA_JVM_OPTIONS).arg("-cp").arg(&jars);
        command
    };
    let mut format = java();
    format
        .args(["kafka.tools.StorageTool", "format"])
        .args(["-t", "AAAAAAAAAAAAAAAAAAAAAQ", "-c"])
        .arg(&properties);
    run(format, START_TIME_MAX).expect_success("formatting Kafka's directory");
    let mut command = java();
    command.arg("kafka.Kafka").arg(properties);
    Some(command)
}
