//! Reads the results of a query, and compares them.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::Value;
use streamgauge_client::{ConsumedRecord, Consumer, ConsumerOptions, StartOffset};
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_physical_plan::plan::Plan;

use super::connect_to;
use super::events::END_MS;
use super::jobs::declarations;
use crate::server::Server;

const TIME_MAX: Duration = Duration::from_secs(180);
const POLL_WAIT_MAX: Duration = Duration::from_millis(500);

/// All records that a topic has, once at least `count_min` were written to it.
pub async fn read(server: &Server, topic: &str, count_min: i64) -> Vec<ConsumedRecord> {
    read_from(server.address(), topic, count_min).await
}

/// The same through any broker of a cluster.
pub async fn read_from(broker: SocketAddr, topic: &str, count_min: i64) -> Vec<ConsumedRecord> {
    let mut consumer = Consumer::new(connect_to(broker).await, ConsumerOptions::default());
    consumer
        .assign_topic(topic, StartOffset::Earliest)
        .await
        .expect("a topic with results");
    let mut count = 0;
    for partition in consumer.assigned() {
        count += consumer.end_offset(&partition).await.expect("an offset");
    }
    let (mut records, deadline) = (Vec::new(), Instant::now() + TIME_MAX);
    // Offsets also count the records that compaction has removed.
    let passed = |consumer: &Consumer| -> i64 {
        let partitions = consumer.assigned().into_iter();
        partitions
            .filter_map(|partition| consumer.position(&partition))
            .sum()
    };
    while passed(&consumer) < count.max(count_min) {
        assert!(Instant::now() < deadline, "{topic} lacks results");
        records.extend(consumer.poll(POLL_WAIT_MAX).await.expect("results"));
    }
    records
}

/// The rows that a query leaves, without those of the closing records. Of upserts, these are the
/// last values of the keys.
pub fn of_events(query: &str, records: &[ConsumedRecord]) -> Vec<Value> {
    let job = declarations(query).pop().expect("a job");
    let mut records = last_of(&job, records);
    records.retain(|record| record.timestamp < END_MS && record.value.is_some());
    records.into_iter().map(value).collect()
}

/// The records that no later upsert of the job has replaced.
pub fn last_of<'r>(job: &Declaration, records: &'r [ConsumedRecord]) -> Vec<&'r ConsumedRecord> {
    if !Plan::compile(job).expect("no mistakes").writes_upserts() {
        return Vec::from_iter(records);
    }
    let last = records.iter().map(|record| (&record.key, record));
    HashMap::<_, _>::from_iter(last).into_values().collect()
}

pub fn value(record: &ConsumedRecord) -> Value {
    serde_json::from_slice(record.value.as_deref().expect("a value")).expect("JSON")
}

/// Checks that both have the same rows equally often, in any order. The columns of `wanted` count,
/// and their numbers up to three fraction digits.
pub fn compare(
    found: impl Iterator<Item = Value>,
    wanted: impl Iterator<Item = Value>,
) -> Result<(), String> {
    let mut wanted = wanted.peekable();
    let first = wanted.peek().and_then(Value::as_object);
    let columns: Vec<String> = first
        .ok_or("no results are expected; take more events")?
        .keys()
        .cloned()
        .collect();
    let mut surplus = HashMap::<Vec<String>, i64>::new();
    for (row, count) in found.map(|row| (row, 1)).chain(wanted.map(|row| (row, -1))) {
        let cells = columns.iter().map(|column| match &row[column] {
            Value::Number(number) => {
                ((number.as_f64().expect("a number") * 1000.0).round() / 1000.0).to_string()
            }
            Value::String(text) => format!("'{text}'"),
            other => other.to_string(),
        });
        *surplus.entry(cells.collect()).or_default() += count;
    }
    surplus.retain(|_, count| *count != 0);
    let example = |sign| surplus.iter().find(|(_, count)| count.signum() == sign);
    match surplus.len() {
        0 => Ok(()),
        rows => Err(format!(
            "{rows} rows of {columns:?} differ\ntoo many: {:?}\nmissing: {:?}",
            example(1),
            example(-1)
        )),
    }
}
