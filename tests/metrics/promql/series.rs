//! The same series for both sides: as records that jobs aggregate, and as samples.

use std::collections::BTreeMap;

use serde_json::json;
use streamgauge_tests::broker::Broker;
use streamgauge_tests::process::poll;
use streamgauge_tests::random::Random;

use super::ask;
use crate::{TIME_MAX, on};

/// Half an hour before the end of 29 February 2024, in seconds.
pub const START: u64 = 1_709_249_400;
pub const MINUTES: u64 = 60;

/// Each has a job with the column `v`, so its metric is `NAME_v`.
const TOPICS: [(&str, &[&str]); 4] = [
    ("gauge", &["shop", "country"]),
    ("counter", &["shop", "country"]),
    ("owner", &["shop", "team"]),
    ("bucket", &["shop", "le"]),
];
const GROUPS: [[&str; 2]; 6] = [
    ["amber", "DE"],
    ["amber", "NL"],
    ["birch", "DE"],
    ["cedar", "DE"],
    ["cedar", "FR"],
    ["elm", ""],
];

/// The position of a series' topic, and its label values.
type Key = (usize, [&'static str; 2]);

/// The times and values of each series.
pub struct Samples(BTreeMap<Key, Vec<(u64, f64)>>);

impl Samples {
    /// Values are multiples of 1/8, so that their sums are exact in any order. No two series of
    /// `gauge` or `counter` have the same value.
    pub fn new(random: &mut Random) -> Samples {
        let mut samples = Samples(BTreeMap::new());
        for (number, group) in GROUPS.into_iter().enumerate() {
            let eighths = number as f64 / 8.0;
            let (first, last) = (random.below(30).saturating_sub(15), 45 + random.below(30));
            let (mut total, reset) = (2_000, first + 5 + random.below(50));
            for minute in first..=last.min(MINUTES) {
                if !random.one_in(6) {
                    samples.add(0, group, minute, random.below(12) as f64 - 3.0 + eighths);
                }
                // Prometheus 2 and 3 extrapolate a counter differently near zero.
                total = random.below(20) + if minute == reset { 500 } else { total };
                if !random.one_in(8) {
                    samples.add(1, group, minute, total as f64 + eighths);
                }
            }
        }
        for shop in ["amber", "birch", "cedar"] {
            let handover = random.below(MINUTES);
            let mut counts = [1_000, 2_000, 3_000, 4_000];
            for minute in 0..=MINUTES {
                let team = if minute < handover { "red" } else { "blue" };
                samples.add(2, [shop, team], minute, 1.0);
                let mut added = 0;
                for (bound, count) in ["0.1", "0.5", "2", "+Inf"].into_iter().zip(&mut counts) {
                    added += 1 + random.below(20);
                    *count += added;
                    samples.add(3, [shop, bound], minute, *count as f64);
                }
            }
        }
        samples
    }

    fn add(&mut self, topic: usize, group: [&'static str; 2], minute: u64, value: f64) {
        let samples = self.0.entry((topic, group)).or_default();
        samples.push((START + minute * 60, value));
    }

    /// In the OpenMetrics format.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for ((topic, group), samples) in &self.0 {
            let (name, labels) = TOPICS[*topic];
            let labels = labels.iter().zip(group).filter(|(_, it)| !it.is_empty());
            let labels = labels.map(|(label, value)| format!("{label}=\"{value}\""));
            let labels = Vec::from_iter(labels).join(",");
            for (time, value) in samples {
                text += &format!("{name}_v{{{labels}}} {value} {time}\n");
            }
        }
        text + "# EOF\n"
    }

    /// Produces a record for each sample, and waits until PromQL has all results.
    pub fn aggregate_in(&self, broker: &Broker) {
        for (topic, (name, labels)) in TOPICS.into_iter().enumerate() {
            let series = self.0.iter().filter(|((other, _), _)| *other == topic);
            let samples = series.flat_map(|((_, group), samples)| {
                (samples.iter()).map(move |(time, value)| (*time, *group, *value))
            });
            let mut samples = Vec::from_iter(samples);
            samples.sort_by_key(|(time, ..)| *time);
            let count = samples.len() as f64;
            // This one closes the last window, and no query reaches it.
            samples.push((START + 86_400, ["", ""], 0.0));
            let records = samples.into_iter().map(|(time, group, value)| {
                let at = time * 1_000 - 1;
                let record =
                    json!({ "at": at, labels[0]: group[0], labels[1]: group[1], "x": value });
                format!("{record}\n")
            });
            let declaration = format!(
                "topic: {name}\nfrom: {{ topic: raw-{name} }}\ntime: {{ field: at, unit: ms }}\n\
                 group_by: [{}]\nwindow: {{ tumbling: 1m }}\naggregate: {{ v: max(x) }}\n",
                labels.join(", ")
            );
            on(
                broker,
                &format!("topic create raw-{name} --partitions 1"),
                "",
            );
            on(broker, "apply -f -", &declaration);
            on(
                broker,
                &format!("produce raw-{name}"),
                &String::from_iter(records),
            );
            let route = format!("query?time={}", START + MINUTES * 60);
            let query = format!("scalar(sum(count_over_time({name}_v[2h])))");
            let has_all = poll(TIME_MAX, || {
                // The query fails until the new topic can be read.
                let answer = ask(broker.http_address(), &route, &query).ok()?;
                (answer.series[0].1[0].1 == count).then_some(())
            });
            assert!(has_all.is_some(), "{name}: {}", broker.log_tail());
        }
    }
}
