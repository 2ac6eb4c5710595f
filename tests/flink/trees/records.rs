//! The topics of a seed: two streams, the changes of one table in two formats, and a stream
//! through the nights in which the clocks of Europe change.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Producer, ProducerOptions, ProducerRecord};
use streamgauge_tests::random::Random;

/// The most by which a record of `l` is out of order. None is late.
pub const DISORDER_S: i64 = 3;
const BASE_MS: i64 = 1_700_000_000_000;
/// The time of the record that ends each stream. Its id is negative.
const CLOSING_MS: i64 = BASE_MS + 86_400_000;

struct Record {
    topic: &'static str,
    time_ms: i64,
    key: Option<String>,
    value: Option<Value>,
}

/// Each topic has one partition: with more, the order of equal times would depend on timing.
pub async fn create_topics(names: &[String], bootstrap: &str) {
    let mut client = crate::connect(bootstrap).await;
    for name in names {
        let topic = NewTopic {
            name: name.clone(),
            partitions: Some(1),
            ..NewTopic::default()
        };
        client.create_topic(&topic, false).await.expect("a topic");
    }
}

pub async fn write(seed: u64, random: &mut Random, bootstrap: &str) {
    let sources = ["l", "r", "upserts", "events", "nights"].map(|name| format!("{name}_{seed}"));
    create_topics(&sources, bootstrap).await;
    let mut records = stream("l", 200, random, |id, random| {
        id - random.below(DISORDER_S as u64 + 1) as i64
    });
    records.extend(stream("r", 50, random, |id, _| id * 4));
    records.extend(changes(random));
    records.extend(nights(&mut Random::new(seed)));
    let client = crate::connect(bootstrap).await;
    let mut producer = Producer::new(client, ProducerOptions::default());
    for Record {
        topic,
        time_ms,
        key,
        value,
    } in records
    {
        let value = value.map(|value| value.to_string());
        let record = ProducerRecord {
            topic: &format!("{topic}_{seed}"),
            timestamp: time_ms,
            key: key.as_deref().map(str::as_bytes),
            value: value.as_deref().map(str::as_bytes),
            ..ProducerRecord::default()
        };
        producer.send(&record).await.expect("a record is taken");
        // Many batches make for many revisions.
        if topic != "nights" && random.one_in(25) {
            producer.flush().await.expect("a batch is written");
        }
    }
    producer.flush().await.expect("all records are written");
}

fn stream(
    topic: &'static str,
    count: i64,
    random: &mut Random,
    second_of: fn(i64, &mut Random) -> i64,
) -> Vec<Record> {
    let record = |time_ms, value| Record {
        topic,
        time_ms,
        key: None,
        value: Some(value),
    };
    let mut records = Vec::from_iter((1..=count).map(|id| {
        let numbers = Vec::from_iter((0..random.below(4)).map(|_| random.below(5)));
        let items = Vec::from_iter(
            numbers
                .iter()
                .map(|n| json!({ "size": random.below(3), "n": n })),
        );
        let value = json!({
            "id": id,
            "k": (!random.one_in(15)).then(|| random.below(4).to_string()),
            "v": (!random.one_in(20)).then(|| random.below(10)),
            "numbers": (!random.one_in(10)).then_some(numbers),
            "items": items,
        });
        record(BASE_MS + second_of(id, random) * 1_000, value)
    }));
    records.push(record(CLOSING_MS, json!({ "id": -1 })));
    records
}

fn changes(random: &mut Random) -> Vec<Record> {
    let (mut rows, mut records) = (BTreeMap::new(), Vec::new());
    for id in 1..=120 {
        let key = random.below(12).to_string();
        let after =
            (!random.one_in(4)).then(|| json!({ "id": id, "k": key, "v": random.below(10) }));
        let before = rows.insert(key.clone(), after.clone()).flatten();
        let operation = match (&before, &after) {
            (None, None) => None,
            (None, Some(_)) => Some("c"),
            (Some(_), Some(_)) => Some("u"),
            (Some(_), None) => Some("d"),
        };
        let record = |topic, value| Record {
            topic,
            time_ms: BASE_MS + id * 1_000,
            key: Some(key.clone()),
            value,
        };
        let event = operation.map(|op| json!({ "op": op, "before": before, "after": after }));
        records.extend(event.map(|event| record("events", Some(event))));
        records.push(record("upserts", after));
    }
    records
}

/// `t` and `note` are times with and without an offset, and some are skipped or repeated in Berlin.
fn nights(random: &mut Random) -> Vec<Record> {
    const DAYS: [&str; 4] = ["2023-10-28", "2023-10-29", "2024-03-30", "2024-03-31"];
    const SENT_MS: i64 = 1_720_000_000_000;
    let record = |value| Record {
        topic: "nights",
        time_ms: SENT_MS,
        key: None,
        value: Some(value),
    };
    let mut records = Vec::from_iter((0..DAYS.len() * 48).map(|at| {
        let [t, note] = [(); 2].map(|()| {
            let (day, hour) = (DAYS[at / 48], at % 48 / 2);
            let (minute, ms) = (random.below(60), random.below(1_000));
            match at % 2 {
                0 => format!("{day} {hour:02}:{minute:02}:07.{ms:03}"),
                _ => format!("{day}T{hour:02}:{minute:02}:07.{ms:03}Z"),
            }
        });
        record(json!({ "id": at + 1, "t": t, "note": note }))
    }));
    records.push(record(json!({ "id": -1, "t": "2024-06-01T00:00:00.000Z" })));
    records
}
