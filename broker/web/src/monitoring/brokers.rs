//! The machines: which one is out of line with the others?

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

/// Length of the lines: five minutes.
const LINE_LENGTH_MAX: usize = 60;
/// Share of the requests that were answered within the time that is shown.
const ANSWERED: f64 = 0.99;

/// A broker as it reports on itself. The lines have a value for each five seconds, the last one for
/// now. A reader that does not use `answers_ms` sets `Latencies` to `IgnoredAny`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report<Latencies = BTreeMap<String, f64>> {
    pub id: i32,
    pub host: String,
    /// False if the broker does not answer. All that follows is then empty.
    pub answers: bool,
    pub controller: bool,
    /// Partitions that it leads, and replicas that it has.
    pub leads: usize,
    pub replicas: usize,
    /// Partitions that it leads of which not all replicas are in sync.
    pub behind: usize,
    /// Milliseconds since it started.
    pub up: i64,
    pub version: String,
    /// The share of the machine's processors that it uses.
    pub cpu: Vec<f64>,
    pub sync_ms: Vec<f64>,
    pub disk: Space,
    /// Bytes without the files that it reads.
    pub memory: u64,
    /// Requests a second.
    pub requests: f64,
    /// Milliseconds within which 99 of 100 requests of the last minute were answered, by API.
    pub answers_ms: Latencies,
}

/// The disk with the data directory, in bytes.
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

/// The address for clients.
fn host(broker: &Broker, id: i32) -> String {
    let known = broker.node.registered(id);
    known.map_or_else(String::new, |known| {
        format!("{}:{}", known.host, known.port)
    })
}

/// Three digits behind the point.
fn rounded(value: f64) -> f64 {
    (value * 1_000.0).round() / 1_000.0
}
