//! The resource usage and latency of each broker, for comparing it with the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_process::meters::history::Sample;

use super::partial::gather;
use super::{Answer, ApiRequest, Problem, Scope, json};
use crate::metrics::Topics;
use crate::metrics::process::{Disk, Process};

/// The number of samples in each time series, which covers five minutes.
const LINE_LENGTH_MAX: usize = 60;
/// The quantile of request latency that is reported.
const ANSWERED: f64 = 0.99;

/// A broker's report on itself. The time series have one value every five seconds, with the current
/// one last. A consumer that does not use `answers_ms` sets `Latencies` to `IgnoredAny`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report<Latencies = BTreeMap<String, f64>> {
    pub id: i32,
    pub host: String,
    /// False if the broker does not respond. The fields below are then empty.
    pub answers: bool,
    pub controller: bool,
    /// The number of partitions that the broker leads.
    pub leads: usize,
    pub replicas: usize,
    /// The number of under-replicated partitions that the broker leads.
    pub behind: usize,
    /// The broker's uptime in milliseconds.
    pub up: i64,
    pub version: String,
    /// The broker's CPU usage over time, as a fraction of all the machine's processors.
    pub cpu: Vec<f64>,
    pub sync_ms: Vec<f64>,
    pub disk: Space,
    /// The broker's resident memory in bytes, excluding file-backed pages.
    pub memory: u64,
    /// Requests per second.
    pub requests: f64,
    /// The 99th percentile of request latency over the last minute, in milliseconds, by API.
    pub answers_ms: Latencies,
}

/// The usage of the disk that holds the data directory, in bytes.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Space {
    pub used: u64,
    pub size: u64,
}

/// `GET /api/brokers`
pub(super) async fn brokers(broker: &Arc<Broker>, request: &ApiRequest) -> Result<Answer, Problem> {
    let here = Arc::clone(broker);
    let reporting = tokio::task::spawn_blocking(move || report(&here)).await;
    let own = reporting.map_err(|error| Problem::unavailable(error.to_string()))?;
    if request.scope == Scope::Broker {
        return json(&own);
    }
    let (mut reports, silent) = gather::<Report>(broker, request).await;
    reports.push(own);
    reports.extend(silent.into_iter().map(|id| Report {
        id,
        host: host(broker, id),
        ..Report::default()
    }));
    reports.sort_by_key(|report| report.id);
    json(&reports)
}

fn report(broker: &Broker) -> Report {
    let node = &broker.node;
    let (leads, replicas, behind) = Topics::read(node).counts();
    let disk = Disk::of(node.data_directory()).unwrap_or_default();
    let history = broker.meters.history();
    let surplus = history.samples().len().saturating_sub(LINE_LENGTH_MAX);
    let line = |read: fn(&Sample) -> f64| {
        let samples = history.samples().skip(surplus);
        samples.map(read).map(rounded).collect()
    };
    let times = history.recent_times().into_iter();
    let answers_ms = times.filter_map(|(api, times)| {
        let seconds = times.busy.quantile(ANSWERED)?;
        Some((api.to_owned(), rounded(seconds * 1_000.0)))
    });
    Report {
        id: node.id(),
        host: host(broker, node.id()),
        answers: true,
        controller: node.controller.is_active(),
        leads,
        replicas,
        behind,
        up: clock::now_ms() - broker.meters.started_at_ms,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cpu: line(|sample| sample.cpu),
        sync_ms: line(|sample| sample.sync_ms),
        disk: Space {
            used: disk.size_bytes.saturating_sub(disk.free_bytes),
            size: disk.size_bytes,
        },
        memory: Process::read().private_bytes,
        requests: rounded(history.newest().map_or(0.0, |sample| sample.requests)),
        answers_ms: answers_ms.collect(),
    }
}

/// Returns a broker's advertised `host:port`, or an empty string if it is not registered.
fn host(broker: &Broker, id: i32) -> String {
    let known = broker.node.registered(id);
    known.map_or_else(String::new, |known| {
        format!("{}:{}", known.host, known.port)
    })
}

/// Rounds to three decimal places.
fn rounded(value: f64) -> f64 {
    (value * 1_000.0).round() / 1_000.0
}
