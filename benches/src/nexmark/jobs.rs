//! Runs the declarations of `nexmark/queries` in a broker.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::Value;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::process::run;

use super::connect;
use super::events::END_MS;
use crate::server::Server;

const TIME_MAX: Duration = Duration::from_secs(180);
/// The questions cost the broker CPU too, so they are rare.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A file in the benchmark's directory.
pub fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("nexmark")
        .join(name)
}

/// The jobs of a query. The last one makes the topic that has the query's name.
pub fn declarations(query: &str) -> Vec<Declaration> {
    let text = std::fs::read_to_string(file(&format!("queries/{query}.yaml")));
    parse_declarations(&text.expect("a known query"), query).expect("no mistakes")
}

pub fn start(server: &Server, query: &str) {
    let path = file(&format!("queries/{query}.yaml"));
    command(server.address(), &["apply", "-f", &path.to_string_lossy()]);
}

/// Panics if the broker would refuse any of the queries.
pub fn dry_run_all(server: &Server) {
    let path = file("queries");
    let arguments = ["apply", "--dry-run", "-f", &path.to_string_lossy()];
    command(server.address(), &arguments);
}

/// Waits until a query has reported everything about the events. Returns the number of its records.
///
/// # Panics
/// If a record is late or unreadable.
pub async fn finish(server: &Server, query: &str) -> i64 {
    let mut results = 0;
    for Declaration { topic, .. } in declarations(query) {
        let status = finished_status(server, &topic).await;
        let sum = |name| each(&status["merges"], name).flatten().sum::<i64>();
        let unreadable = status["unreadable"]
            .as_object()
            .map(|reasons| reasons.len());
        assert_eq!((sum("late"), unreadable), (0, Some(0)), "{status:#}");
        results = sum("results");
    }
    results
}

pub async fn delete(server: &Server, query: &str) {
    let mut client = connect(server).await;
    for Declaration { topic, .. } in declarations(query).iter().rev() {
        client.delete_topic(topic).await.expect("a deletion");
    }
}

async fn finished_status(server: &Server, topic: &str) -> Value {
    let deadline = Instant::now() + TIME_MAX;
    loop {
        let status = status(server.address(), topic);
        if each(&status["merges"], "watermark_ms").min().flatten() >= Some(END_MS) {
            return status;
        }
        assert!(Instant::now() < deadline, "not finished: {status:#}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub fn status(broker: SocketAddr, topic: &str) -> Value {
    let status = command(broker, &["job", "describe", topic, "--format", "json"]);
    serde_json::from_str(&status).expect("JSON")
}

/// A figure of each partition.
pub fn each(partitions: &Value, name: &str) -> impl Iterator<Item = Option<i64>> {
    let partitions = partitions.as_object().into_iter().flatten();
    partitions.map(move |(_, partition)| partition[name].as_i64())
}

fn command(broker: SocketAddr, arguments: &[&str]) -> String {
    let mut command = streamgauge();
    command
        .args(arguments)
        .arg("--bootstrap-server")
        .arg(broker.to_string());
    run(command, TIME_MAX).expect_success(&arguments.join(" "))
}
