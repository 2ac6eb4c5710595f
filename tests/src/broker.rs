//! A broker process: ours or, to check the tests themselves, Apache Kafka's.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::fetch::{java, profile_dir, target_dir};
use crate::http;
pub use crate::ports::{free_port, free_ports};
use crate::process::{poll, run, spawn_logged, status_bytes, wait};

const START_TIME_MAX: Duration = Duration::from_secs(60);
/// A broker gives its connections 30 s and its jobs 30 s more, and then closes its logs.
const STOP_TIME_MAX: Duration = Duration::from_secs(90);
const BUILD_TIME_MAX: Duration = Duration::from_secs(1800);

/// Settings for both brokers: four partitions as client test suites assume, and no wait for a
/// group's first members.
const SETTINGS: [&str; 2] = ["num.partitions=4", "group.initial.rebalance.delay.ms=0"];

/// For a test that expects certain alerts and no others, however full this machine's disk is.
pub const NO_DISK_ALERT: &str = "streamgauge.alert.disk.percent=100";

/// Which broker the tests run against.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Peer {
    Streamgauge,
    Kafka,
}

impl Peer {
    /// The broker that `STREAMGAUGE_TEST_PEER` names; ours by default.
    pub fn chosen() -> Peer {
        match std::env::var("STREAMGAUGE_TEST_PEER").as_deref() {
            Ok("kafka") => Peer::Kafka,
            Ok("streamgauge") | Err(_) => Peer::Streamgauge,
            Ok(other) => panic!("STREAMGAUGE_TEST_PEER is {other}; it can be streamgauge or kafka"),
        }
    }
}

/// Returns true, and prints a note, when the tests run against Apache Kafka: the caller tests
/// something that only Streamgauge has.
pub fn only_streamgauge(what: &str) -> bool {
    let skip = Peer::chosen() == Peer::Kafka;
    if skip {
        eprintln!("not run against Apache Kafka: {what}");
    }
    skip
}

/// Returns a broker's command without arguments: a build of `streamgauge`, or `java` with Kafka's
/// class path.
pub type Program = Box<dyn Fn() -> Command + Send + Sync>;

/// A broker process with a port and a directory of its own; killed when dropped.
pub struct Broker {
    peer: Peer,
    program: Program,
    settings: Vec<String>,
    directory: PathBuf,
    port: u16,
    child: Child,
}

impl Broker {
    /// Starts the broker that the environment asks for, and waits until it listens.
    pub fn start(name: &str) -> Broker {
        Broker::start_with(name, &[])
    }

    /// Like [`Broker::start`], with settings (`key=value`, Kafka's names) on top of the common
    /// ones. `{port}` in them stands for the port of [`Broker::address`]; if `listeners` is set,
    /// one of them must use it.
    pub fn start_with(name: &str, settings: &[&str]) -> Broker {
        Broker::start_peer(Peer::chosen(), name, settings)
    }

    /// Like [`Broker::start_with`], but starts the given kind of broker.
    pub fn start_peer(peer: Peer, name: &str, settings: &[&str]) -> Broker {
        Broker::start_prepared(peer, name, settings, |_| ())
    }

    /// Like [`Broker::start_peer`]. `prepare` gets the data directory before the broker starts, and
    /// may create it.
    pub fn start_prepared(
        peer: Peer,
        name: &str,
        settings: &[&str],
        prepare: impl FnOnce(&Path),
    ) -> Broker {
        let directory = empty_directory("e2e", name);
        let settings: Vec<String> = SETTINGS
            .iter()
            .chain(settings)
            .map(|&setting| setting.to_owned())
            .collect();
        prepare(&directory.join("data"));
        let program: Program = match peer {
            Peer::Streamgauge => Box::new(streamgauge),
            Peer::Kafka => Box::new(|| java().expect("STREAMGAUGE_TEST_PEER=kafka needs Java")),
        };
        Broker::start_in(directory, peer, program, settings)
    }

    /// Starts `program` in `directory` without the tests' common settings, and waits until it
    /// listens.
    pub fn start_in(
        directory: PathBuf,
        peer: Peer,
        program: Program,
        settings: Vec<String>,
    ) -> Broker {
        let port = free_port();
        if peer == Peer::Kafka {
            let properties = kafka_properties(&directory, port, &settings);
            format_kafka(program(), &directory, &properties, START_TIME_MAX);
        }
        let child = launch(peer, program(), &directory, port, &settings);
        let mut broker = Broker {
            peer,
            program,
            settings,
            directory,
            port,
            child,
        };
        broker.wait_until_listening();
        broker
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Host and port for a client.
    pub fn bootstrap(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    /// The address of the broker's HTTP port.
    pub fn http_address(&self) -> SocketAddr {
        http::address(&self.directory.join("broker.log"))
    }

    /// The directory that contains the partitions' directories.
    pub fn data_dir(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// A directory for a test's own files. It is removed with the broker.
    pub fn scratch_dir(&self) -> &Path {
        &self.directory
    }

    /// Kills the process as `kill -9` does and starts it again on the same port and directory.
    pub fn kill_and_restart(&mut self) {
        self.kill();
        self.restart();
    }

    /// Kills the process as `kill -9` does.
    pub fn kill(&mut self) {
        self.child.kill().expect("the broker can be killed");
        self.child.wait().expect("the broker can be reaped");
    }

    /// Asks the broker to stop (SIGTERM) and waits until it has.
    pub fn stop(&mut self) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, Signal::TERM).expect("the broker can be signalled");
        let Some(status) = wait(&mut self.child, STOP_TIME_MAX) else {
            panic!(
                "the broker had not stopped {STOP_TIME_MAX:?} after SIGTERM\n{}",
                self.log_tail()
            );
        };
        // A JVM that is stopped by a signal exits with 143.
        let well = status.success() || self.peer == Peer::Kafka && status.code() == Some(143);
        assert!(
            well,
            "the broker ended with {status} after SIGTERM\n{}",
            self.log_tail()
        );
    }

    /// Starts a stopped broker again on the same port and directory.
    pub fn restart(&mut self) {
        self.launch();
        self.wait_until_listening();
    }

    /// Like [`Broker::restart`], but returns false if the broker exits instead.
    pub fn try_restart(&mut self) -> bool {
        let log = self.directory.join("broker.log");
        let starts = || fs::read_to_string(&log).map_or(0, |it| it.matches("listening").count());
        let before = starts();
        self.launch();
        // The socket is bound before the logs are opened.
        let started = poll(START_TIME_MAX, || match self.child.try_wait() {
            Ok(Some(_)) => Some(false),
            _ => (starts() > before).then_some(true),
        });
        started.expect("the broker listens or exits")
    }

    fn launch(&mut self) {
        let command = (self.program)();
        self.child = launch(
            self.peer,
            command,
            &self.directory,
            self.port,
            &self.settings,
        );
    }

    /// Panics with the log if the process has ended.
    pub fn assert_alive(&mut self) {
        if let Some(status) = self.child.try_wait().expect("the broker can be asked for") {
            panic!("the broker ended with {status}\n{}", self.log_tail());
        }
    }

    /// Resident memory at present, in bytes.
    pub fn resident_bytes(&self) -> u64 {
        status_bytes(self.pid(), "VmRSS:")
    }

    /// Maximum of the resident memory so far, in bytes.
    pub fn resident_bytes_max(&self) -> u64 {
        status_bytes(self.pid(), "VmHWM:")
    }

    /// The end of the broker's log, and the path of the whole file.
    pub fn log_tail(&self) -> String {
        let path = self.directory.join("broker.log");
        let log = fs::read(&path).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        let tail = &lines[lines.len().saturating_sub(60)..];
        format!("--- end of {}\n{}\n---", path.display(), tail.join("\n"))
    }

    fn wait_until_listening(&mut self) {
        let address = self.address();
        let listening = poll(START_TIME_MAX, || {
            self.assert_alive();
            TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok()
        });
        assert!(
            listening.is_some(),
            "the broker was not listening after {START_TIME_MAX:?}\n{}",
            self.log_tail()
        );
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("{}", self.log_tail());
        } else {
            let _ = fs::remove_dir_all(&self.directory);
        }
    }
}

/// A broker that the tests of one file share, as long as one of them runs.
pub struct SharedBroker(Arc<Broker>);

/// The broker of this test binary. The first test that asks starts it, and it stops with the last
/// one.
pub fn shared(name: &str) -> SharedBroker {
    static SHARED: Mutex<Weak<Broker>> = Mutex::new(Weak::new());
    // A test that fails while it holds the lock leaves the slot in a good state.
    let mut slot = SHARED
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner());
    let broker = slot.upgrade().unwrap_or_else(|| {
        let broker = Arc::new(Broker::start(name));
        *slot = Arc::downgrade(&broker);
        broker
    });
    SharedBroker(broker)
}

impl Deref for SharedBroker {
    type Target = Broker;

    fn deref(&self) -> &Broker {
        &self.0
    }
}

impl Drop for SharedBroker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.0.log_tail());
        }
    }
}

/// The binary under test. Cargo builds it once, unless `STREAMGAUGE_BIN` names one.
pub fn streamgauge() -> Command {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    let binary = BINARY.get_or_init(|| {
        if let Some(binary) = std::env::var_os("STREAMGAUGE_BIN") {
            return PathBuf::from(binary);
        }
        let profile = profile_dir();
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo
            .args(["build", "-q", "--workspace", "--bins", "--target-dir"])
            .arg(target_dir());
        if let Some(name) = profile.file_name().filter(|name| *name != "debug") {
            cargo.arg("--profile").arg(name);
        } else {
            // Dependencies then have the features of `cargo test --workspace`, so none is rebuilt.
            cargo.arg("--features=streamgauge/test-util");
        }
        // Cargo sets these for the test. Build scripts that watch them would run again.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                cargo.env_remove(&name);
            }
        }
        cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
        run(cargo, BUILD_TIME_MAX).expect_success("building the broker");
        profile.join("streamgauge")
    });
    program(binary)
}

/// A program of Streamgauge, with the settings that its arguments name and no others.
pub fn program(path: &Path) -> Command {
    let mut command = Command::new(path);
    // The program reads its settings from variables with this prefix, but those of the tests are no
    // settings.
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"STREAMGAUGE_") {
            command.env_remove(name);
        }
    }
    command
}

/// Creates the empty directory `target/PARENT/NAME-PID`.
pub fn empty_directory(parent: &str, name: &str) -> PathBuf {
    let name = format!("{name}-{}", std::process::id());
    let directory = target_dir().join(parent).join(name);
    let _ = fs::remove_dir_all(&directory);
    fs::create_dir_all(&directory).expect("a directory for the broker can be made");
    directory
}

fn launch(
    peer: Peer,
    mut command: Command,
    directory: &Path,
    port: u16,
    settings: &[String],
) -> Child {
    match peer {
        Peer::Streamgauge => {
            command
                .arg("serve")
                .arg("--data-dir")
                .arg(directory.join("data"));
            if !sets_listeners(settings) {
                command.arg("--listen").arg(format!("127.0.0.1:{port}"));
            }
            for setting in settings {
                let setting = setting.replace("{port}", &port.to_string());
                command.arg("--set").arg(setting);
            }
        }
        Peer::Kafka => {
            command
                .arg("kafka.Kafka")
                .arg(directory.join("server.properties"));
        }
    }
    spawn_logged(command, &directory.join("broker.log"))
}

/// Whether the settings say where to listen; a flag would win over them.
pub(crate) fn sets_listeners(settings: &[String]) -> bool {
    settings
        .iter()
        .any(|setting| setting.starts_with("listeners="))
}

/// The properties of one node of Kafka that is broker and controller.
pub fn kafka_properties(directory: &Path, port: u16, settings: &[String]) -> String {
    let controller = free_port();
    let listeners = settings
        .iter()
        .find_map(|setting| setting.strip_prefix("listeners="));
    let listeners = listeners
        .unwrap_or("PLAINTEXT://127.0.0.1:{port}")
        .replace("{port}", &port.to_string());
    // Of two lines with the same name, the later one counts.
    format!(
        "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@127.0.0.1:{controller}\n\
         controller.listener.names=CONTROLLER\nlistener.security.protocol.map=PLAINTEXT:PLAINTEXT,\
         CONTROLLER:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT\nlog.dirs={}\n\
         offsets.topic.replication.factor=1\noffsets.topic.num.partitions=4\n\
         transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
         advertised.listeners={listeners}\n{}\n\
         listeners={listeners},CONTROLLER://127.0.0.1:{controller}\n",
        directory.join("data").display(),
        settings.join("\n")
    )
}

/// Writes Kafka's properties and formats its directory.
pub fn format_kafka(mut java: Command, directory: &Path, properties: &str, time_max: Duration) {
    let path = directory.join("server.properties");
    fs::write(&path, properties).expect("the properties can be written");
    java.args(["kafka.tools.StorageTool", "format"])
        .args(["-t", "AAAAAAAAAAAAAAAAAAAAAQ", "-c"])
        .arg(path);
    run(java, time_max).expect_success("formatting Kafka's directory");
}
