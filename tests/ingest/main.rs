//! Records that arrive without a Kafka client: over HTTP and gRPC, and from files.

mod cluster;
mod collector;
mod drills;
mod files;
#[allow(dead_code, reason = "the suite `alerts` uses the rest")]
#[path = "../alerts/hook.rs"]
mod hook;
mod http;
mod otlp;
mod otlp_topics;
mod prometheus;

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::http::send;
use streamgauge_tests::process::run;

const TIME_MAX: Duration = Duration::from_secs(90);

fn command(bootstrap: &str, arguments: &str) -> Command {
    let mut command = streamgauge();
    command.args(arguments.split(' ')).args(["-b", bootstrap]);
    command
}

fn cli(bootstrap: &str, arguments: &str) -> String {
    run(command(bootstrap, arguments), TIME_MAX).expect_success(arguments)
}

/// The first `count` records of a topic, with their partitions, offsets and keys.
fn records(bootstrap: &str, topic: &str, count: usize) -> Vec<Value> {
    let options = format!("--from-beginning --format json --timeout 30s -n {count}");
    let lines = cli(bootstrap, &format!("consume {topic} {options}"));
    let lines = lines.lines().map(serde_json::from_str);
    lines.collect::<Result<_, _>>().unwrap()
}

fn values(bootstrap: &str, topic: &str, count: usize) -> Vec<String> {
    let records = records(bootstrap, topic, count).into_iter();
    let values = records.map(|record| record["value"].as_str().unwrap().to_owned());
    values.collect()
}

fn post(address: SocketAddr, path: &str, headers: &[&str], body: impl AsRef<[u8]>) -> (u16, Value) {
    let (status, answer) = send(address, "POST", path, headers, body.as_ref());
    let body = serde_json::from_str(&answer.body).unwrap_or(Value::String(answer.body));
    (status, body)
}

fn terminate(pid: u32) {
    let pid = rustix::process::Pid::from_raw(pid.cast_signed()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
}
