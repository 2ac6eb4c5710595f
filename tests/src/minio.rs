//! A MinIO server on the loopback interface, as the S3 store of tiered topics.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::fetch::{missing, on_path};
use crate::ports::free_port;
use crate::process::{poll, run, spawn_logged};

const KEY: &str = "example-key";
const SECRET: &str = "example-secret";
const BUCKET: &str = "archive";
const TIME_MAX: Duration = Duration::from_secs(120);

/// It is killed, and its directory removed, when this is dropped.
pub struct Minio {
    child: Child,
    directory: PathBuf,
    port: u16,
}

impl Minio {
    /// Starts a server in a directory of its own, and waits until it listens. It uses TLS if that
    /// has `certs/public.crt` and `certs/private.key`.
    pub fn start(directory: PathBuf) -> Option<Minio> {
        if !on_path("minio") {
            return missing("MinIO", "the tests of tiered storage in S3");
        }
        let (data, port) = (directory.join("data"), free_port());
        fs::create_dir_all(data.join(BUCKET)).expect("a bucket can be made");
        let mut server = Command::new("minio");
        server.args(["server", "--address", &format!("127.0.0.1:{port}")]);
        server.arg("--certs-dir").arg(directory.join("certs"));
        server.arg(data).envs([
            ("MINIO_ROOT_USER", KEY),
            ("MINIO_ROOT_PASSWORD", SECRET),
            ("MINIO_UPDATE", "off"),
            ("MINIO_BROWSER", "off"),
        ]);
        let minio = Minio {
            child: spawn_logged(server, &directory.join("minio.log")),
            directory,
            port,
        };
        let connect = || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok();
        poll(TIME_MAX, connect).expect("MinIO listens");
        Some(minio)
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// A broker's settings for a prefix of the bucket.
    pub fn settings(&self, prefix: &str) -> Vec<String> {
        Minio::settings_for(&format!("http://127.0.0.1:{}", self.port), prefix)
    }

    /// The same through a proxy, or with TLS.
    pub fn settings_for(endpoint: &str, prefix: &str) -> Vec<String> {
        vec![
            format!("streamgauge.remote.url=s3://{BUCKET}/{prefix}"),
            format!("streamgauge.remote.endpoint={endpoint}"),
            format!("streamgauge.remote.access.key.id={KEY}"),
            format!("streamgauge.remote.secret.access.key={SECRET}"),
        ]
    }

    /// Stops the process. Its connections stay open, and get no answers.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
    }

    pub fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    /// The folders in which the server keeps the objects with records below a prefix, sorted.
    pub fn objects(&self, prefix: &str) -> Vec<PathBuf> {
        let mut objects = objects_below(&self.bucket().join(prefix));
        objects.retain(|object| object.join("xl.meta").exists());
        objects
    }

    /// Downloads objects with curl, so many at a time. Returns their bytes.
    pub fn download(&self, objects: &[PathBuf], at_once: usize) -> u64 {
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--fail", "--fail-early", "--noproxy", "*"]);
        curl.args(["--no-progress-meter", "--write-out", "%{size_download}\\n"]);
        curl.args(["--parallel", "--parallel-max", &at_once.to_string()]);
        curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3"]);
        curl.args(["--user", &format!("{KEY}:{SECRET}")]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        for object in objects {
            let name = object.strip_prefix(self.bucket()).expect("an object");
            let url = format!("http://127.0.0.1:{}/{BUCKET}/{}", self.port, name.display());
            curl.args(["--output", "/dev/null", &url]);
        }
        let sizes = run(curl, TIME_MAX).expect_success("downloading from MinIO");
        let sizes = sizes.lines().map(|it| it.parse::<u64>().expect("a size"));
        sizes.sum()
    }

    /// The folder in which the server keeps the objects.
    pub fn bucket(&self) -> PathBuf {
        self.directory.join("data").join(BUCKET)
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("MinIO can be signalled");
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
        drop(fs::remove_dir_all(&self.directory));
    }
}

/// The objects with records in a folder store or in MinIO's directory, sorted.
pub fn objects_below(path: &Path) -> Vec<PathBuf> {
    if path.extension().is_some_and(|it| it == "log") {
        return vec![path.to_owned()];
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let mut objects = Vec::from_iter(entries.flat_map(|entry| objects_below(&entry.path())));
    objects.sort();
    objects
}
