//! Random joins and patterns. Flink runs each as SQL or with its CEP library. The broker runs it as
//! YAML, and also with the very same SQL.

mod joins;
mod patterns;

use std::ops::Range;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{
    Client, ClientOptions, Producer, ProducerOptions, ProducerRecord, TopicPartition,
};
use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::process::{poll, run};
use streamgauge_tests::random::Random;

use crate::Sql;
use crate::flink::Flink;
use crate::results::consumer;
use crate::sql::connector;
use crate::window::interval;

const BASE_MS: i64 = 1_700_000_000_000;
/// The time of the records that end everything before. Their ids are negative.
const CLOSING_MS: i64 = BASE_MS + 86_400_000;
const BOUND_MS: i64 = 3_000;
const TIME_MAX: Duration = Duration::from_secs(120);

/// A job in its forms. It reads the topics `l_SEED` and `r_SEED`, and writes whole numbers in the
/// columns `c0`, `c1` and so on.
struct Case {
    /// The fields of the declaration beside `topic` and `time`.
    yaml: String,
    columns: usize,
    oracle: Oracle,
    right: Right,
}

enum Oracle {
    Sql(String),
    /// The arguments of a line for `Queries.java`.
    Cep {
        pattern: String,
        /// The library reports every length of a last repetition. The broker's is the longest.
        keeps_longest: bool,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Right {
    Unused,
    Stream,
    Table,
}

#[derive(Clone, Copy, Debug)]
struct Event {
    id: i64,
    time: i64,
    key: Option<u64>,
    value: u64,
}

type Row = Vec<Option<i64>>;

/// Runs the cases of some seeds. Prints the differences, and returns the seeds that have any.
pub async fn compare(seeds: Range<u64>, bootstrap: &str, flink: &mut Flink, sql: Sql) -> Vec<u64> {
    let (mut runs, mut statements, mut declarations) = (Vec::new(), Vec::new(), Vec::new());
    for seed in seeds {
        let random = &mut Random::new(seed);
        let case = match seed % 6 {
            0 => joins::interval(seed, random),
            1 => joins::window(seed, random),
            2 => joins::temporal(seed, random),
            3 => patterns::recognized(seed, random),
            _ if sql == Sql::Exported => continue,
            _ => patterns::relaxed(seed, random),
        };
        let events = case.write(seed, random, bootstrap, sql).await;
        statements.extend(match sql {
            Sql::Written => case.statements(seed, &events, bootstrap),
            Sql::Exported => crate::export(
                &declaration(&format!("flink_{seed}"), &case.yaml),
                &["--type=id=BIGINT", "--type=v=BIGINT"],
                bootstrap,
            ),
        });
        let mut forms = vec![(format!("yaml_{seed}"), case.yaml.clone())];
        if let Oracle::Sql(select) = &case.oracle {
            forms.push((format!("sql_{seed}"), format!("sql: |\n  {select}")));
        }
        declarations.extend(
            forms
                .iter()
                .map(|(topic, fields)| declaration(topic, fields)),
        );
        runs.push((seed, case, forms, events));
    }
    flink.start_job(&statements);
    crate::apply(&declarations, bootstrap);
    flink.wait();
    let mut failed = Vec::new();
    for (seed, case, forms, events) in runs {
        let mut theirs = case.rows(&format!("flink_{seed}"), None, bootstrap).await;
        if let Oracle::Cep {
            keeps_longest: true,
            ..
        } = case.oracle
        {
            theirs = theirs
                .chunk_by(|one, other| one[0] == other[0])
                .filter_map(|same| same.last().cloned())
                .collect();
        }
        println!("seed {seed}: {} records", theirs.len());
        for (topic, fields) in forms {
            let ours = case
                .rows(
                    &topic,
                    Some(results_in_the_end(&topic, bootstrap)),
                    bootstrap,
                )
                .await;
            if ours != theirs {
                let only = |own: &[Row], other: &[Row]| {
                    json!(
                        own.iter()
                            .filter(|row| !other.contains(row))
                            .take(4)
                            .collect::<Vec<_>>()
                    )
                };
                println!(
                    "seed {seed}: {} records here\n{fields}\nonly here: {}\nonly in Flink: {}\nid:time:key:value {}",
                    ours.len(),
                    only(&ours, &theirs),
                    only(&theirs, &ours),
                    in_a_line(&events)
                );
                failed.push(seed);
            }
        }
    }
    failed
}

fn declaration(topic: &str, fields: &str) -> String {
    let time = format!("field: t, unit: ms, max_out_of_orderness: {BOUND_MS}ms, idle_timeout: 1h");
    format!("topic: {topic}\ntime: {{ {time} }}\nallowed_lateness: 0s\n{fields}\n")
}

/// Waits until a job has come to the closing records, and returns the number of its results.
fn results_in_the_end(topic: &str, bootstrap: &str) -> i64 {
    let results = poll(TIME_MAX, || {
        let mut describe = streamgauge();
        describe.args([
            "job", "describe", topic, "--format", "json", "-b", bootstrap,
        ]);
        let job: Value =
            serde_json::from_str(&run(describe, TIME_MAX).expect_success(topic)).ok()?;
        let merges = job["merges"].as_object().filter(|all| !all.is_empty())?;
        let results = merges.values().map(|merge| {
            let is_through = merge["reported_to_ms"].as_i64()? > CLOSING_MS - 3_600_000;
            merge["results"].as_i64().filter(|_| is_through)
        });
        results.sum::<Option<i64>>()
    });
    results.unwrap_or_else(|| panic!("{topic} does not come to its end"))
}

impl Case {
    /// Creates the topics and writes their events. Returns those of the left one.
    async fn write(&self, seed: u64, random: &mut Random, bootstrap: &str, sql: Sql) -> Vec<Event> {
        let mut client = Client::connect(ClientOptions::new(bootstrap))
            .await
            .expect("a connection");
        // With several partitions, lateness and the order of equal times would depend on timing.
        let partitions = if self.right == Right::Unused {
            1
        } else {
            1 + random.below(2)
        };
        for (name, partitions) in [
            ("l", partitions),
            ("r", partitions),
            ("changes", partitions),
            ("flink", 1),
        ] {
            let topic = NewTopic {
                name: format!("{name}_{seed}"),
                partitions: Some(partitions as i32),
                ..NewTopic::default()
            };
            client.create_topic(&topic, false).await.expect("a topic");
        }
        let mut producer = Producer::new(client, ProducerOptions::default());
        let has_late = self.right == Right::Unused && matches!(self.oracle, Oracle::Sql(_));
        let left = events(
            random,
            if self.right == Right::Unused {
                600
            } else {
                200
            },
            1,
            has_late,
        );
        let right = events(
            random,
            if self.right == Right::Unused { 0 } else { 50 },
            4,
            false,
        );
        for (side, events) in [("l", &left), ("r", &right)] {
            let is_table = side == "r" && self.right == Right::Table;
            let closing = (0..partitions).map(|at| Event {
                id: -1_000_000,
                time: CLOSING_MS,
                key: Some(100 + at),
                value: 1,
            });
            for event in events.iter().copied().chain(closing) {
                let key = event.key.map(|key| key.to_string());
                let value = json!({ "id": event.id, "t": event.time, "k": key, "v": event.value })
                    .to_string();
                let is_by_key = is_table || event.id < 0;
                let partition = if is_by_key {
                    event.key.unwrap_or(0)
                } else {
                    random.number()
                } % partitions;
                let record = ProducerRecord {
                    topic: &format!("{side}_{seed}"),
                    partition: Some(partition as i32),
                    timestamp: event.time,
                    key: is_table.then(|| key.as_deref().unwrap_or("none").as_bytes()),
                    // An export's notes say that Flink dates deletions otherwise.
                    value: (!is_table || event.value > 0 || sql == Sql::Exported)
                        .then_some(value.as_bytes()),
                    ..ProducerRecord::default()
                };
                producer.send(&record).await.expect("a record is taken");
                if is_table && key.is_some() {
                    let change = match record.value {
                        Some(_) => format!(r#"{{"op":"c","after":{value}}}"#),
                        None => format!(r#"{{"op":"d","before":{value}}}"#),
                    };
                    let record = ProducerRecord {
                        topic: &format!("changes_{seed}"),
                        value: Some(change.as_bytes()),
                        ..record
                    };
                    producer.send(&record).await.expect("a record is taken");
                }
            }
        }
        producer.flush().await.expect("all records are written");
        left
    }

    fn statements(&self, seed: u64, events: &[Event], bootstrap: &str) -> Vec<String> {
        let select = match &self.oracle {
            Oracle::Sql(select) => select,
            Oracle::Cep { pattern, .. } => {
                return vec![format!(
                    "CEP {bootstrap} flink_{seed} {} {pattern}",
                    in_a_line(events)
                )];
            }
        };
        let table = |side: &str, key: &str| {
            format!(
                "CREATE TABLE {side}_{seed} (k STRING, id BIGINT, v BIGINT, \
                 t TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL, \
                 WATERMARK FOR t AS t - {}{key}) WITH ({}, 'scan.bounded.mode' = 'latest-offset', \
                 'scan.watermark.emit.strategy' = 'on-event', \
                 'scan.startup.mode' = 'earliest-offset')",
                interval(BOUND_MS + 1),
                connector(&format!("{side}_{seed}"), bootstrap)
            )
        };
        // With `upsert-kafka`, Flink gives a deletion the time of the version that it deletes.
        let right = match self.right {
            Right::Table => table("r", ", PRIMARY KEY (k) NOT ENFORCED")
                .replace("'json'", "'debezium-json'")
                .replace("'r_", "'changes_"),
            _ => table("r", ""),
        };
        let columns: Vec<String> = (0..self.columns)
            .map(|at| format!("c{at} BIGINT"))
            .collect();
        let sink = connector(&format!("flink_{seed}"), bootstrap);
        vec![
            table("l", ""),
            right,
            format!(
                "CREATE TABLE flink_{seed} ({}) WITH ({sink})",
                columns.join(", ")
            ),
            format!("INSERT INTO flink_{seed} {select}"),
        ]
    }

    /// The sorted rows of a topic, up to `end` or its present end, without those of closing
    /// records.
    async fn rows(&self, topic: &str, end: Option<i64>, bootstrap: &str) -> Vec<Row> {
        let mut consumer = consumer(topic, bootstrap).await;
        let present = consumer
            .end_offset(&TopicPartition::new(topic, 0))
            .await
            .expect("an offset");
        let mut rows: Vec<Row> = Vec::new();
        let reading = async {
            while (rows.len() as i64) < end.unwrap_or(present) {
                for record in consumer
                    .poll(Duration::from_millis(500))
                    .await
                    .expect("results")
                {
                    let value: Value =
                        serde_json::from_slice(&record.value.expect("a value")).expect("JSON");
                    rows.push(
                        (0..self.columns)
                            .map(|at| value[format!("c{at}")].as_i64())
                            .collect(),
                    );
                }
            }
        };
        tokio::time::timeout(TIME_MAX, reading)
            .await
            .expect("all results");
        rows.retain(|row| row.iter().flatten().all(|number| *number >= 0));
        rows.sort();
        rows
    }
}

/// Events at whole seconds, so that many lie exactly at the bounds of intervals.
fn events(random: &mut Random, count: i64, seconds_each: i64, has_late: bool) -> Vec<Event> {
    let event = |id| {
        let back_max = if has_late && random.one_in(10) {
            9
        } else {
            BOUND_MS as u64 / 1_000
        };
        Event {
            id,
            time: BASE_MS + (id * seconds_each - random.below(back_max + 1) as i64) * 1_000,
            key: (!random.one_in(15)).then(|| random.below(3)),
            value: random.below(10),
        }
    };
    (1..=count).map(event).collect()
}

fn in_a_line(events: &[Event]) -> String {
    let text = |event: &Event| {
        format!(
            "{}:{}:{}:{}",
            event.id,
            event.time - BASE_MS,
            event.key.unwrap_or(9),
            event.value
        )
    };
    events.iter().map(text).collect::<Vec<_>>().join(",")
}

/// Expressions as the columns `c0`, `c1` …: as a YAML mapping, and for a SELECT.
fn columns(expressions: &[impl std::fmt::Display]) -> (String, String) {
    let both = expressions
        .iter()
        .enumerate()
        .map(|(at, text)| (format!("c{at}: '{text}'"), format!("{text} AS c{at}")));
    let (yaml, sql): (Vec<_>, Vec<_>) = both.unzip();
    (format!("{{ {} }}", yaml.join(", ")), sql.join(", "))
}

fn seconds(count: u64) -> String {
    format!("INTERVAL '{count}' SECOND")
}
