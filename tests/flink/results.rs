//! The results of a job, read from a topic, and how they are compared.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::{Map, Value};
use streamgauge_client::{Client, ClientOptions, Consumer, ConsumerOptions, StartOffset};

use crate::column::Equality;
use crate::job::Job;
use crate::stream::CLOSING;

const TIME_MAX: Duration = Duration::from_secs(30);
const POLL_WAIT_MAX: Duration = Duration::from_millis(500);

/// Result records by window and group, without those of windows that hold closing records.
pub type Results = BTreeMap<String, Map<String, Value>>;

/// Reads results until each group of the job has one of a window with its closing record. Early
/// results may come before those of earlier windows. So with these, reading goes on until the
/// results are those of Flink, or time is up.
///
/// # Panics
/// If a result is reported twice by a job without early results.
pub async fn of_the_broker(job: &Job, groups: usize, theirs: &Results, bootstrap: &str) -> Results {
    let mut consumer = consumer(&job.derived(), bootstrap).await;
    let (mut results, mut closed) = (Results::new(), BTreeSet::new());
    let deadline = Instant::now() + TIME_MAX;
    let mut is_complete = false;
    while !is_complete && Instant::now() < deadline {
        for record in consumer.poll(POLL_WAIT_MAX).await.expect("results") {
            let key = parse(&record.key.expect("a key"));
            if is_closing(&key) {
                closed.insert(key_of(job, &key, 2));
                continue;
            }
            let key = key_of(job, &key, 0);
            let before = match record.value {
                Some(value) => results.insert(key, parse(&value)),
                None => results.remove(&key),
            };
            assert!(
                before.is_none() || job.has_early_results,
                "seed {}: reported again: {before:?}",
                job.seed
            );
        }
        is_complete = closed.len() == groups
            && (!job.has_early_results || differences(job, &results, theirs).is_empty());
    }
    assert_eq!(
        closed.len(),
        groups,
        "seed {}: groups with all results",
        job.seed
    );
    results
}

/// Reads the results of a Flink job that has ended.
pub async fn of_flink(job: &Job, bootstrap: &str) -> Results {
    let mut consumer = consumer(&job.flink(), bootstrap).await;
    let mut results = Results::new();
    let end = streamgauge_client::TopicPartition::new(&job.flink(), 0);
    let end = consumer.end_offset(&end).await.expect("an offset");
    let mut next = 0;
    while next < end {
        for record in consumer.poll(POLL_WAIT_MAX).await.expect("results") {
            next = record.offset + 1;
            let result = parse(&record.value.expect("a result"));
            if !is_closing(&result) {
                results.insert(key_of(job, &result, 0), result);
            }
        }
    }
    results
}

/// Waits for the first records of a topic, and returns their values.
pub async fn first_records(topic: &str, count: usize, bootstrap: &str) -> Vec<Value> {
    let mut consumer = consumer(topic, bootstrap).await;
    let (mut values, deadline) = (Vec::new(), Instant::now() + TIME_MAX);
    while values.len() < count {
        assert!(Instant::now() < deadline, "{topic} has only {values:?}");
        for record in consumer.poll(POLL_WAIT_MAX).await.expect("results") {
            values.push(Value::Object(parse(&record.value.expect("a result"))));
        }
    }
    values.truncate(count);
    values
}

/// True if two results are equal but for the spelling of their numbers.
pub fn same_values(ours: &Value, theirs: &Value) -> bool {
    match (ours, theirs) {
        (Value::Array(ours), Value::Array(theirs)) => {
            ours.len() == theirs.len() && ours.iter().zip(theirs).all(|(a, b)| same_values(a, b))
        }
        (Value::Object(ours), Value::Object(_)) => {
            (ours.iter()).all(|(name, value)| same_values(value, &theirs[name]))
        }
        _ => equal(Equality::Exact, ours, theirs),
    }
}

pub async fn consumer(topic: &str, bootstrap: &str) -> Consumer {
    let client = Client::connect(ClientOptions::new(bootstrap)).await;
    let mut consumer = Consumer::new(client.expect("a connection"), ConsumerOptions::default());
    let assigned = consumer.assign_topic(topic, StartOffset::Earliest).await;
    assigned.expect("a topic with results");
    consumer
}

fn parse(value: &[u8]) -> Map<String, Value> {
    serde_json::from_slice(value).expect("results are JSON objects")
}

fn is_closing(result: &Map<String, Value>) -> bool {
    result["window_end"].as_str().expect("a time") > CLOSING
}

/// The values of the job's key columns, without the first ones.
fn key_of(job: &Job, result: &Map<String, Value>, skip: usize) -> String {
    let values = job.key().skip(skip).map(|name| result[name].to_string());
    values.collect::<Vec<_>>().join(" ")
}

/// The keys whose results differ.
pub fn differences<'r>(job: &Job, ours: &'r Results, theirs: &'r Results) -> BTreeSet<&'r String> {
    let keys = ours.keys().chain(theirs.keys());
    keys.filter(|key| match (ours.get(*key), theirs.get(*key)) {
        (Some(ours), Some(theirs)) => !job
            .columns
            .iter()
            .all(|column| equal(column.equality, &ours[&column.name], &theirs[&column.name])),
        _ => true,
    })
    .collect()
}

fn equal(equality: Equality, ours: &Value, theirs: &Value) -> bool {
    // Over equal values, Flink's variance may come out just below 0, and then it has no root.
    let zero = Value::from(0);
    let theirs = if theirs == "NaN" { &zero } else { theirs };
    match (equality, ours.as_f64(), theirs.as_f64()) {
        (Equality::List, ..) => elements(ours) == elements(theirs),
        (Equality::Within(bound), Some(ours), Some(theirs)) => {
            (ours - theirs).abs() <= bound * ours.abs().max(1.0)
        }
        // All exact numbers here have few enough digits to be told apart as doubles.
        (_, Some(ours), Some(theirs)) => ours == theirs,
        _ => ours == theirs,
    }
}

fn elements(list: &Value) -> Vec<String> {
    let elements = list.as_array().into_iter().flatten();
    let present = elements.filter(|element| !element.is_null());
    let mut texts: Vec<String> = present.map(Value::to_string).collect();
    texts.sort();
    texts
}
