//! A Prometheus server, from Debian's package.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::{Broker, free_port};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::{poll, run, spawn};

const TIME_MAX: Duration = Duration::from_secs(30);
const SCRAPE_CONFIG: &str = include_str!("../../examples/prometheus.yml");

/// Killed when dropped.
pub struct Prometheus {
    port: u16,
    child: Child,
}

impl Prometheus {
    /// Starts a server that reads the metrics of a broker each second, with the configuration of
    /// `examples/`, and waits until it answers. `more` are settings, in YAML.
    pub fn start(package: &Path, broker: &Broker, more: &str) -> Prometheus {
        let config = SCRAPE_CONFIG
            .replace("scrape_interval: 15s", "scrape_interval: 1s")
            .replace("127.0.0.1:9644", &broker.http_address().to_string());
        Prometheus::run(package, broker.scratch_dir(), &(config + more), &[])
    }

    /// Starts a server that has these samples, in the OpenMetrics format, and scrapes nothing.
    pub fn with_samples(package: &Path, directory: &Path, text: &str, flag: &str) -> Prometheus {
        let file = directory.join("samples.txt");
        fs::write(&file, text).expect("the samples can be written");
        let mut promtool = Command::new(package.join("usr/bin/promtool"));
        promtool.args(["tsdb", "create-blocks-from", "openmetrics"]);
        promtool.arg(file).arg(directory.join("tsdb"));
        run(promtool, TIME_MAX).expect_success("loading the samples");
        Prometheus::run(package, directory, "", &[flag])
    }

    fn run(package: &Path, directory: &Path, config: &str, flags: &[&str]) -> Prometheus {
        let port = free_port();
        let file = directory.join("prometheus.yml");
        fs::write(&file, config).expect("the configuration can be written");
        let mut prometheus = Command::new(package.join("usr/bin/prometheus"));
        prometheus
            .arg(format!("--config.file={}", file.display()))
            .arg(format!(
                "--storage.tsdb.path={}",
                directory.join("tsdb").display()
            ))
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .args(flags)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let child = spawn(prometheus);
        let server = Prometheus { port, child };
        let ready = poll(TIME_MAX, || server.is_ready().then_some(()));
        ready.expect("Prometheus is ready");
        server
    }

    fn is_ready(&self) -> bool {
        let mut answer = String::new();
        let asked = TcpStream::connect(("127.0.0.1", self.port)).and_then(|mut stream| {
            stream.write_all(b"GET /-/ready HTTP/1.0\r\n\r\n")?;
            stream.read_to_string(&mut answer)
        });
        asked.is_ok() && answer.contains(" 200 ")
    }

    pub fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.port).into()
    }

    pub fn get(&self, path: &str) -> Value {
        get_json(self.address(), path)
    }

    /// The labels and values of an instant query.
    pub fn query(&self, query: &str) -> Vec<(Value, f64)> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let answer = self.get(&format!("/api/v1/query?query={encoded}"));
        let results = answer["data"]["result"].as_array().expect("results");
        let values = results.iter().map(|result| {
            let value = result["value"][1].as_str().expect("a value");
            (result["metric"].clone(), value.parse().expect("a number"))
        });
        values.collect()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
