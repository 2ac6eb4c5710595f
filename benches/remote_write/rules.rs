//! The recording rules, each also as a job, and the comparison of their results.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use streamgauge_tests::http::send;

const RESULTS_TIME_MAX: Duration = Duration::from_secs(120);

pub struct Rule {
    pub name: &'static str,
    pub promql: &'static str,
    filter: &'static str,
    labels: &'static [&'static str],
    aggregate: &'static str,
}

/// A range of 75 s has a minute's samples and the one before, as a job's `rate` does. Prometheus'
/// extrapolation then changes nothing, so the results must be equal.
pub const RULES: [Rule; 4] = [
    Rule {
        name: "cpu",
        promql: "sum by (instance, mode) (rate(node_cpu_seconds_total[75s]))",
        filter: "name = 'node_cpu_seconds_total'",
        labels: &["instance", "mode"],
        aggregate: "rate(value, _key)",
    },
    Rule {
        name: "network",
        promql: "sum by (instance) (rate(node_network_receive_bytes_total{device!='lo'}[75s]))",
        filter: "name = 'node_network_receive_bytes_total' and attributes.device <> 'lo'",
        labels: &["instance"],
        aggregate: "rate(value, _key)",
    },
    Rule {
        name: "memory",
        promql: "avg by (instance) (avg_over_time(node_memory_MemAvailable_bytes[1m]))",
        filter: "name = 'node_memory_MemAvailable_bytes'",
        labels: &["instance"],
        aggregate: "avg(value)",
    },
    Rule {
        name: "load",
        promql: "max by (instance) (max_over_time(node_load1[1m]))",
        filter: "name = 'node_load1'",
        labels: &["instance"],
        aggregate: "max(value)",
    },
];

/// A rule file for Prometheus.
pub fn rule_file() -> String {
    let rules = RULES.map(|rule| json!({ "record": rule.metric(), "expr": rule.promql }));
    json!({ "groups": [{ "name": "hosts", "interval": "1m", "rules": rules }] }).to_string()
}

pub fn declarations() -> String {
    let jobs = RULES.map(|rule| {
        let labels = rule.labels.iter();
        let groups =
            labels.map(|label| ((*label).to_owned(), json!(format!("attributes.{label}"))));
        let job = json!({
            "topic": rule.name,
            "from": { "topic": "samples" },
            "time": { "field": "time", "max_out_of_orderness": "10s" },
            "where": rule.filter,
            "group_by": Value::Object(groups.collect()),
            "window": { "tumbling": "1m" },
            "aggregate": { "result": rule.aggregate },
        });
        job.to_string()
    });
    jobs.join("\n---\n")
}

/// Values by the labels of their series and by their time in seconds.
pub type Results = BTreeMap<(Vec<String>, i64), f64>;

impl Rule {
    /// The name of its results on both servers.
    pub fn metric(&self) -> String {
        format!("{}_result", self.name)
    }

    /// Evaluates a query with this rule's labels at these full minutes since the epoch.
    pub fn query(
        &self,
        address: SocketAddr,
        query: &str,
        minutes: &RangeInclusive<i64>,
    ) -> Results {
        let query = String::from_iter(query.bytes().map(|byte| format!("%{byte:02X}")));
        let (start, end) = (minutes.start() * 60, minutes.end() * 60);
        let path = format!("/api/v1/query_range?query={query}&start={start}&end={end}&step=60");
        let (status, answer) = send(address, "GET", &path, &[], b"");
        assert_eq!(status, 200, "{}", answer.body);
        let answer: Value = serde_json::from_str(&answer.body).expect("JSON");
        let mut results = Results::new();
        for series in answer["data"]["result"].as_array().expect("a matrix") {
            let labels = self.labels.iter();
            let labels = Vec::from_iter(labels.map(|name| series["metric"][name].to_string()));
            for sample in series["values"].as_array().expect("samples") {
                let time = sample[0].as_f64().expect("seconds") as i64;
                let value = sample[1].as_str().and_then(|text| text.parse().ok());
                results.insert((labels.clone(), time), value.expect("a number"));
            }
        }
        results
    }

    /// Waits until the job has as many results as Prometheus, and panics unless they are equal.
    pub fn check(&self, broker: SocketAddr, minutes: &RangeInclusive<i64>, expected: &Results) {
        assert!(!expected.is_empty(), "{} gives nothing", self.promql);
        // Without a range, the last result would also stand for a window that has none yet.
        let query = format!("last_over_time({}[30s])", self.metric());
        let (last, began) = (*minutes.end(), Instant::now());
        let count = expected.keys().filter(|key| key.1 == last * 60).count();
        while self.query(broker, &query, &(last..=last)).len() < count {
            assert!(began.elapsed() < RESULTS_TIME_MAX, "{query} lacks results");
            // Each question counts towards the broker's CPU time.
            std::thread::sleep(Duration::from_millis(200));
        }
        let found = self.query(broker, &query, minutes);
        assert!(found.keys().eq(expected.keys()), "{query} has other series");
        for ((key, found), expected) in found.iter().zip(expected.values()) {
            let is_near = (found - expected).abs() <= 1e-6 * expected.abs();
            assert!(is_near, "{query} {key:?}: {found}, not {expected}");
        }
    }
}
