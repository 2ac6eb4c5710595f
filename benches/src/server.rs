//! A broker process that is measured, ours or Apache Kafka's, and what it has cost so far.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use streamgauge_tests::broker::{self, Broker, Program, empty_directory, program, streamgauge};
use streamgauge_tests::fetch::kafka_jars;
use streamgauge_tests::process::status_bytes;

/// Options of the broker's JVM in `kafka-server-start.sh` and `kafka-run-class.sh`.
pub const KAFKA_JVM_OPTIONS: [&str; 6] = [
    "-Xmx1G",
    "-Xms1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
];
/// Keeps a JVM's compiler threads from exiting, so that their CPU time can be subtracted.
pub const KEEP_JIT_THREADS: &str = "-XX:-UseDynamicNumberOfCompilerThreads";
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

/// A running broker. It is killed, and its data removed, when this is dropped.
pub struct Server {
    pub peer: Peer,
    broker: Broker,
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
        Self::start_in_environment(peer, binary, settings, Vec::new(), "benches")
    }

    /// The same with further environment variables. `parent` gets the broker's directory, and is
    /// below the target directory unless it is absolute.
    pub fn start_in_environment(
        peer: Peer,
        binary: Option<&Path>,
        settings: &[String],
        environment: Vec<(&'static str, PathBuf)>,
        parent: &str,
    ) -> Option<Server> {
        let mut settings = settings.to_vec();
        let (kind, program): (_, Program) = match peer {
            Peer::Streamgauge => {
                settings.insert(0, "listeners=PLAINTEXT://127.0.0.1:{port}".to_owned());
                let binary = binary.map(Path::to_owned);
                let command = move || binary.as_deref().map_or_else(streamgauge, program);
                (broker::Peer::Streamgauge, Box::new(command))
            }
            Peer::Kafka => {
                kafka_jars()?;
                (broker::Peer::Kafka, Box::new(kafka_java))
            }
        };
        let program = Box::new(move || {
            let mut command = program();
            command.envs(environment.clone());
            command
        });
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let directory = empty_directory(parent, &format!("{}-{number}", peer.name()));
        let broker = Broker::start_in(directory, kind, program, settings);
        Some(Server { peer, broker })
    }

    /// Starts one of several independent Kafka brokers.
    pub fn start_kafka(name: &str) -> Option<Server> {
        Some(Self::start_kafka_of(kafka_jars()?, name, &[]))
    }

    /// The same with the jars of another version, and with settings.
    pub fn start_kafka_of(jars: PathBuf, name: &str, settings: &[String]) -> Server {
        let program = Box::new(move || kafka_java_of(&jars));
        let (peer, directory) = (Peer::Kafka, empty_directory("benches", name));
        let broker = Broker::start_in(directory, broker::Peer::Kafka, program, settings.to_vec());
        Server { peer, broker }
    }

    pub fn kill(&mut self) {
        self.broker.kill();
    }

    /// Starts a broker that was killed. Its CPU time counts from 0.
    pub fn start_again(&mut self) {
        self.broker.restart();
    }

    pub fn address(&self) -> SocketAddr {
        self.broker.address()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.broker.data_dir()
    }

    pub fn process_id(&self) -> u32 {
        self.broker.pid()
    }

    /// User and system time so far, of all threads but Java's compilers.
    pub fn cpu_seconds(&self) -> f64 {
        cpu_seconds_without_jit(self.process_id())
    }

    /// Where Streamgauge's page is.
    pub fn http_address(&self) -> SocketAddr {
        self.broker.http_address()
    }

    /// Maximum of the resident memory so far, in MiB.
    pub fn resident_mib_max(&self) -> f64 {
        memory_mib(self.process_id(), "VmHWM:")
    }

    /// The resident memory, in MiB.
    pub fn resident_mib(&self) -> f64 {
        memory_mib(self.process_id(), "VmRSS:")
    }

    /// The resident memory without mapped files, in MiB.
    pub fn anonymous_mib(&self) -> f64 {
        memory_mib(self.process_id(), "RssAnon:")
    }
}

/// A figure in the file `status` of a process, in MiB.
pub fn memory_mib(process_id: u32, field: &str) -> f64 {
    status_bytes(process_id, field) as f64 / f64::from(1 << 20)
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

/// User and system time of all threads of a process so far.
pub fn cpu_seconds_of(process_id: u32) -> f64 {
    let stat =
        fs::read_to_string(format!("/proc/{process_id}/stat")).expect("the broker is running");
    cpu_seconds_in(&stat)
}

/// The same without Java's compiler threads, if there are any. A JVM needs [`KEEP_JIT_THREADS`].
pub fn cpu_seconds_without_jit(process_id: u32) -> f64 {
    let threads = fs::read_dir(format!("/proc/{process_id}/task")).expect("the process is running");
    let stats =
        threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok());
    let compilers = stats.filter(|stat| stat.contains(" CompilerThre"));
    cpu_seconds_of(process_id) - compilers.map(|stat| cpu_seconds_in(&stat)).sum::<f64>()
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
        // After a panic `Broker` keeps its directory, and a benchmark's data can fill the disk.
        self.kill();
        let _ = fs::remove_dir_all(self.data_dir());
    }
}

/// `java` with Kafka's class path and the JVM options of a production broker.
pub(crate) fn kafka_java() -> Command {
    kafka_java_of(&kafka_jars().expect("looked for already"))
}

pub(crate) fn kafka_java_of(jars: &Path) -> Command {
    let mut command = Command::new("java");
    command
        .args(KAFKA_JVM_OPTIONS)
        .args([KEEP_JIT_THREADS, "-cp"])
        .arg(jars.join("*"));
    command
}
