//! Converts the metrics that a client has pushed to valid Prometheus names and labels.
//!
//! `org.apache.kafka.producer.record.send.total` becomes `kafka_client_producer_record_send_total`.
//! All names begin with `kafka_client_`, so that no client can overwrite the broker's metrics. A
//! single invalid line would make Prometheus reject the whole scrape of this broker.

use std::collections::BTreeMap;

use super::otlp::Pushed;

const PREFIX: &str = "kafka_client_";
/// The prefix of Kafka's own metrics. Other vendors use their own name.
const KAFKA: &str = "org.apache.kafka.";
/// The suffix that Prometheus expects on counters.
pub const TOTAL: &str = "_total";
/// The broker's own metric about clients, which shares the prefix of client metrics.
pub const INFO: &str = "kafka_client_info";

/// The approximate memory overhead of a value, excluding its strings.
const VALUE_BYTES: usize = 96;

pub type Labels = Vec<(String, String)>;

/// The latest metrics of one client.
#[derive(Debug, Default)]
pub struct Report {
    /// The client's resource attributes, such as its consumer group.
    pub resource: BTreeMap<String, String>,
    /// The metrics, keyed by their names in `/metrics`.
    pub metrics: BTreeMap<String, Reported>,
    /// The approximate memory size of the report.
    pub bytes: usize,
    /// The number of values that were dropped because of the memory limit.
    pub left_out: u64,
}

#[derive(Debug)]
pub struct Reported {
    /// The name that the client gave.
    pub original: String,
    pub is_counter: bool,
    /// The values, keyed by label set, so that no series appears twice.
    pub values: BTreeMap<Labels, f64>,
}

impl Report {
    /// Builds a report of the metrics that match a prefix in `wanted`, up to `bytes_max`.
    pub fn new(pushed: Pushed, wanted: &[String], bytes_max: usize) -> Report {
        let mut report = Report::default();
        for (name, value) in pushed.resource {
            report.bytes += name.len() + value.len() + VALUE_BYTES;
            if report.bytes <= bytes_max {
                report.resource.insert(plain(&name), value);
            }
        }
        for metric in pushed.metrics {
            let is_wanted = |prefix: &String| prefix == "*" || metric.name.starts_with(&**prefix);
            if !wanted.iter().any(is_wanted) {
                continue;
            }
            let name = exposed(&metric.name, metric.is_counter);
            if name.strip_suffix(TOTAL).unwrap_or(&name) == INFO {
                continue;
            }
            let mut bytes = report.bytes + name.len() + metric.name.len() + VALUE_BYTES;
            let reported = report.metrics.entry(name).or_insert_with(|| Reported {
                original: metric.name.clone(),
                is_counter: metric.is_counter,
                values: BTreeMap::new(),
            });
            // Skip a metric whose exposed name is already taken, as `a.b` would be by `a-b`.
            if reported.original != metric.name || reported.is_counter != metric.is_counter {
                continue;
            }
            for point in metric.points {
                let texts = point.labels.iter();
                let texts: usize = texts.map(|(name, value)| name.len() + value.len()).sum();
                bytes += texts + VALUE_BYTES * (point.labels.len() + 1);
                if bytes > bytes_max {
                    report.left_out += 1;
                    continue;
                }
                report.bytes = bytes;
                let labels = point.labels.into_iter();
                let labels: BTreeMap<String, String> = labels
                    .map(|(name, value)| (plain(&name), value))
                    .filter(|(name, _)| is_label(name))
                    .collect();
                let labels = labels.into_iter().collect();
                reported.values.insert(labels, point.value);
            }
        }
        report
            .metrics
            .retain(|_, reported| !reported.values.is_empty());
        report
    }
}

/// The labels that the broker gives to each value.
pub const OWN_LABELS: [&str; 2] = ["client_instance_id", "client_id"];

/// Whether a client may use the label. Prometheus reserves names that begin with `__`.
fn is_label(name: &str) -> bool {
    !name.is_empty() && !name.starts_with("__") && !OWN_LABELS.contains(&name)
}

/// Converts a client's metric name to its name in `/metrics`.
fn exposed(name: &str, is_counter: bool) -> String {
    let mut name = format!(
        "{PREFIX}{}",
        plain(name.strip_prefix(KAFKA).unwrap_or(name))
    );
    if is_counter && !name.ends_with(TOTAL) {
        name.push_str(TOTAL);
    }
    name
}

/// Converts a name to lower case and to the characters that Prometheus allows.
fn plain(name: &str) -> String {
    let letters = name.chars().map(|letter| match letter {
        letter if letter.is_ascii_alphanumeric() => letter.to_ascii_lowercase(),
        _ => '_',
    });
    let digit = name.starts_with(|first: char| first.is_ascii_digit());
    digit.then_some('_').into_iter().chain(letters).collect()
}

#[cfg(test)]
mod tests {
    use super::super::otlp::{self, Metric, Point};
    use super::*;

    fn report(names: &[&str], wanted: &str, bytes_max: usize) -> Report {
        let pushed = otlp::read(&otlp::tests::pushed(names)).unwrap();
        Report::new(pushed, &[wanted.to_owned()], bytes_max)
    }

    #[test]
    fn names_are_those_of_prometheus_and_cannot_be_the_brokers() {
        let names = [
            "org.apache.kafka.producer.record.send.total",
            "org.apache.kafka.producer.record.send.rate",
            "process_open_fds",
        ];
        let report = report(&names, "*", 10_000);
        let names: Vec<&String> = report.metrics.keys().collect();
        assert_eq!(
            names,
            [
                "kafka_client_process_open_fds",
                "kafka_client_producer_record_send_rate",
                "kafka_client_producer_record_send_total",
            ]
        );
        assert!(report.metrics["kafka_client_producer_record_send_total"].is_counter);
        assert_eq!(report.resource["group_id"], "billing");
    }

    #[test]
    fn only_what_was_asked_for_is_taken_and_nothing_twice() {
        let wanted = report(&["a.b", "a-b", "b"], "a", 10_000);
        assert_eq!(wanted.metrics.len(), 1);
        assert_eq!(wanted.metrics["kafka_client_a_b"].values.len(), 1);
        assert!(report(&["a"], "b", 10_000).metrics.is_empty());
    }

    fn metric(name: &str, is_counter: bool, labels: &[&str], value: f64) -> Metric {
        let labels = labels.iter();
        let labels = labels.map(|label| ((*label).to_owned(), "1".to_owned()));
        Metric {
            name: name.to_owned(),
            is_counter,
            points: vec![Point {
                labels: labels.collect(),
                value,
            }],
        }
    }

    #[test]
    fn labels_that_would_spoil_the_text_are_left_out() {
        let labels = ["", "__name__", "..le", "client.id", "node"];
        let pushed = Pushed {
            metrics: vec![metric("a", false, &labels, 7.0)],
            ..Pushed::default()
        };
        let report = Report::new(pushed, &["*".to_owned()], 10_000);
        let values: Vec<&Labels> = report.metrics["kafka_client_a"].values.keys().collect();
        assert_eq!(values, [&[("node".to_owned(), "1".to_owned())]]);
    }

    #[test]
    fn metrics_of_similar_names_stay_apart_and_none_is_the_brokers() {
        let metrics = [
            ("x", false),
            ("x.total", true),
            ("x.total", false),
            ("info", false),
            ("info.total", true),
        ];
        let metrics = (1..)
            .zip(metrics)
            .map(|(value, (name, is_counter))| metric(name, is_counter, &[], f64::from(value)));
        let pushed = Pushed {
            metrics: metrics.collect(),
            ..Pushed::default()
        };
        let report = Report::new(pushed, &["*".to_owned()], 10_000);
        let metrics = report.metrics.iter().map(|(name, reported)| {
            let values: Vec<f64> = reported.values.values().copied().collect();
            (name.as_str(), reported.is_counter, values)
        });
        assert_eq!(
            metrics.collect::<Vec<_>>(),
            [
                ("kafka_client_x", false, vec![1.0]),
                ("kafka_client_x_total", true, vec![2.0]),
            ]
        );
    }

    #[test]
    fn what_does_not_fit_is_counted() {
        let names = ["a", "b", "c", "d"];
        let whole = report(&names, "*", 10_000);
        let part = report(&names, "*", whole.bytes - 1);
        assert_eq!((whole.left_out, part.left_out), (0, 1));
        assert_eq!(part.metrics.len(), 3);
        assert!(part.bytes < whole.bytes);
    }
}
