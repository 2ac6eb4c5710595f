//! The two servers, each with its defaults, and a connection that writes to one.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use streamgauge_benches::server::{Peer, Server, files_below};
use streamgauge_tests::broker::{empty_directory, free_port, streamgauge};
use streamgauge_tests::http::send;
use streamgauge_tests::process::{poll, run_with_input, spawn_logged};

use crate::fleet::snappy;
use crate::rules::{declarations, rule_file};

const TIME_MAX: Duration = Duration::from_secs(120);

/// A broker with the jobs. It has created the topic `samples` itself, with its defaults for that.
pub fn start_broker(settings: &[&str]) -> Server {
    let listener = format!("http.listeners=127.0.0.1:{}", free_port());
    let own = [&listener, "streamgauge.ingest.prometheus.topic=samples"];
    let all = Vec::from_iter(own.iter().chain(settings).map(ToString::to_string));
    let server = Server::start_with(Peer::Streamgauge, &all);
    let server = server.expect("STREAMGAUGE_BIN names a broker");
    Sender::to(server.http_address()).write(&snappy(&[]));
    let mut apply = streamgauge();
    apply.args(["apply", "-f", "-", "-b", &server.address().to_string()]);
    run_with_input(apply, declarations().as_bytes(), TIME_MAX).expect_success("apply");
    server
}

/// The files of the partitions whose names begin so.
pub fn topic_bytes(broker: &Server, prefix: &str) -> f64 {
    let entries = fs::read_dir(broker.data_dir()).expect("the broker has a directory");
    let chosen = entries.flatten().filter(|entry| {
        entry.file_name().to_string_lossy().starts_with(prefix)
            && entry.path().join("partition.metadata").exists()
    });
    chosen.map(|entry| bytes_below(&entry.path())).sum()
}

/// The holes of a sparse file do not count.
fn bytes_below(directory: &Path) -> f64 {
    let files = files_below(directory).into_iter();
    let files = files.filter_map(|file| file.metadata().ok());
    let bytes = files.map(|file| file.len().min(512 * file.blocks()));
    bytes.sum::<u64>() as f64
}

/// It is killed, and its data removed, when this is dropped.
pub struct Prometheus {
    child: Child,
    directory: PathBuf,
    pub address: SocketAddr,
}

impl Prometheus {
    pub fn start(program: &Path, has_rules: bool) -> Prometheus {
        let directory = empty_directory("benches", "prometheus");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let config = match has_rules {
            true => "rule_files: [rules.yml]",
            false => "rule_files: []",
        };
        for (name, text) in [("prometheus.yml", config), ("rules.yml", &rule_file())] {
            fs::write(directory.join(name), text).expect("a file can be written");
        }
        let mut command = Command::new(program);
        command.current_dir(&directory).args([
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=tsdb",
            "--web.enable-remote-write-receiver",
            "--web.enable-admin-api",
            &format!("--web.listen-address={address}"),
        ]);
        let child = spawn_logged(command, &directory.join("prometheus.log"));
        let is_ready = || send(address, "GET", "/-/ready", &[], b"").0 == 200;
        let ready = poll(TIME_MAX, || {
            TcpStream::connect(address).ok().filter(|_| is_ready())
        });
        ready.expect("Prometheus starts");
        Prometheus {
            child,
            directory,
            address,
        }
    }

    pub fn process_id(&self) -> u32 {
        self.child.id()
    }

    pub fn wal_bytes(&self) -> f64 {
        bytes_below(&self.directory.join("tsdb/wal"))
    }

    /// Has the samples written as a block, as it happens every two hours, and gives its size.
    pub fn block_bytes(&self) -> f64 {
        let path = "/api/v1/admin/tsdb/snapshot";
        let (status, answer) = send(self.address, "POST", path, &[], b"");
        assert_eq!(status, 200, "{}", answer.body);
        bytes_below(&self.directory.join("tsdb/snapshots"))
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Sends one request at a time.
pub struct Sender(BufReader<TcpStream>);

impl Sender {
    pub fn to(address: SocketAddr) -> Sender {
        let stream = TcpStream::connect(address).expect("the port is open");
        stream.set_nodelay(true).expect("the socket takes options");
        Sender(BufReader::new(stream))
    }

    /// Panics unless all samples are accepted.
    pub fn write(&mut self, body: &[u8]) {
        let head = format!(
            "POST /api/v1/write HTTP/1.1\r\nHost: localhost\r\nContent-Encoding: snappy\r\n\
             Content-Type: application/x-protobuf\r\nX-Prometheus-Remote-Write-Version: 0.1.0\r\n\
             Content-Length: {}\r\n\r\n",
            body.len()
        );
        let request = [head.as_bytes(), body].concat();
        let sent = self.0.get_mut().write_all(&request);
        sent.expect("a request is taken");
        let lines = (&mut self.0).lines().map(|line| line.expect("a response"));
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
        assert!(head.starts_with("HTTP/1.1 204"), "{head}");
    }
}
