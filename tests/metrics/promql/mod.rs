//! Random PromQL gives the same answers over job results as in a Prometheus with the same series.
//!
//! `PROMQL_QUERIES` sets the number of queries, and `PROMQL_SEED` chooses other series and queries.

mod generator;
mod series;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::Value;
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::fetch::debian;
use streamgauge_tests::http::send;
use streamgauge_tests::random::Random;

use crate::server::Prometheus;
use generator::{Generator, for_prometheus, for_streamgauge};
use series::{MINUTES, START, Samples};

/// A result of a minute holds for less than 75 s. Prometheus 2 includes the end of this time.
const LOOKBACK: &str = "--query.lookback-delta=74999ms";
const TOLERANCE: f64 = 1e-7;

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}

#[test]
fn random_queries_have_the_answers_of_prometheus() {
    let Some(package) = debian("prometheus").filter(|_| !only_streamgauge("PromQL")) else {
        return;
    };
    let (seed, count) = (
        variable("PROMQL_SEED", 1),
        variable("PROMQL_QUERIES", test_scale::count(200, 500)),
    );
    let mut random = Random::new(seed);
    let samples = Samples::new(&mut random);
    let broker = Broker::start("promql");
    samples.aggregate_in(&broker);
    let directory = broker.scratch_dir();
    let prometheus = Prometheus::with_samples(&package, directory, &samples.text(), LOOKBACK);

    let mut generator = Generator::new(Random::new(random.number()));
    let (mut differences, mut with_values) = (Vec::new(), 0);
    for _ in 0..count {
        let query = generator.query();
        let step = *random.one_of(&[15, 60, 60, 97, 300]);
        let start = START + random.below(MINUTES * 60 / step) * step;
        let route = match query.is_instant || random.one_in(2) {
            true => format!("query?time={start}"),
            false => {
                let end = start + step * random.below(12) + random.below(step);
                format!("query_range?start={start}&end={end}&step={step}")
            }
        };
        let text = for_streamgauge(&query.text);
        let ours = ask(broker.http_address(), &route, &text);
        let theirs = ask(prometheus.address(), &route, &for_prometheus(&query.text));
        with_values += u64::from(theirs.as_ref().is_ok_and(|it| !it.series.is_empty()));
        let are_equal = match (&ours, &theirs) {
            (Ok(ours), Ok(theirs)) => ours.equals(theirs, query.is_ordered),
            (Err((ours, _)), Err((theirs, _))) => ours == theirs && ours == "execution",
            _ => false,
        };
        if !are_equal {
            differences.push(format!(
                "{text}\n{route}\nours {ours:?}\ntheirs {theirs:?}\n"
            ));
        }
    }
    differences.sort_by_key(String::len);
    assert!(
        differences.is_empty(),
        "seed {seed}: {} of {count} answers differ; the shortest:\n{}",
        differences.len(),
        differences[..differences.len().min(8)].join("\n")
    );
    assert!(
        with_values * 3 > count * 2,
        "only {with_values} answers have values"
    );
}

#[derive(Debug)]
struct Answer {
    result_type: String,
    /// The labels in JSON, and the times and values.
    series: Vec<(String, Vec<(f64, f64)>)>,
}

/// The error has Prometheus' name for its type, and the reason.
fn ask(server: SocketAddr, route: &str, query: &str) -> Result<Answer, (String, String)> {
    let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let path = format!("/api/v1/{route}&query={encoded}");
    let (_, answer) = send(server, "GET", &path, &[], b"");
    let answer: Value = serde_json::from_str(&answer.body).expect("JSON");
    let text = |value: &Value| value.as_str().expect("a string").to_owned();
    if answer["status"] != "success" {
        return Err((text(&answer["errorType"]), text(&answer["error"])));
    }
    let sample = |pair: &Value| {
        let time = pair[0].as_f64().expect("a time");
        (time, text(&pair[1]).parse().expect("a number"))
    };
    let (result_type, result) = (
        text(&answer["data"]["resultType"]),
        &answer["data"]["result"],
    );
    let series = result.as_array().expect("a list").iter().map(|series| {
        let labels = series["metric"].as_object().expect("labels");
        let samples = match series["values"].as_array() {
            Some(samples) => samples.iter().map(sample).collect(),
            None => vec![sample(&series["value"])],
        };
        (format!("{:?}", BTreeMap::from_iter(labels)), samples)
    });
    let series = match result_type.as_str() {
        "scalar" => vec![(String::new(), vec![sample(result)])],
        _ => series.collect(),
    };
    Ok(Answer {
        result_type,
        series,
    })
}

impl Answer {
    fn equals(&self, other: &Answer, is_ordered: bool) -> bool {
        let [ours, theirs] = [self, other].map(|answer| {
            let mut series = Vec::from_iter(&answer.series);
            if !is_ordered {
                series.sort_by_key(|(labels, _)| labels);
            }
            let samples = series.into_iter().flat_map(|(labels, samples)| {
                (samples.iter()).map(move |(time, value)| ((labels, *time), *value))
            });
            Vec::from_iter(samples)
        });
        let mut pairs = ours.iter().zip(&theirs);
        (&self.result_type, ours.len()) == (&other.result_type, theirs.len())
            && pairs.all(|(ours, theirs)| ours.0 == theirs.0 && is_close(ours.1, theirs.1))
    }
}

fn is_close(ours: f64, theirs: f64) -> bool {
    match theirs.is_finite() {
        true => (ours - theirs).abs() <= TOLERANCE * theirs.abs().max(1.0),
        false => ours == theirs || (ours.is_nan() && theirs.is_nan()),
    }
}
