//! Random scripts with nested queries and revisions. The broker and Flink run the same script, and
//! Flink also runs its export. All three must end with the same rows. Of the queries in
//! `rewritten.rs`, Flink runs only the export.

mod queries;
mod records;
mod rewritten;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use streamgauge::client::{ConsumedRecord, Consumer, TopicPartition};
use streamgauge_tests::random::Random;

use crate::flink::Flink;
use crate::results::consumer;
use crate::sql::connector;
use queries::Query;

const TIME_MAX: Duration = Duration::from_secs(10);
const POLL_WAIT_MAX: Duration = Duration::from_millis(50);
const TABLES: [&str; 5] = ["l", "r", "both", "upserts", "events"];

type Row = Vec<String>;

/// Runs the queries of some seeds. Prints the differences, and returns the seeds that have any.
pub async fn compare(seeds: Range<u64>, bootstrap: &str, flink: &mut Flink) -> Vec<u64> {
    let (mut runs, mut statements, mut declarations) = (Vec::new(), Vec::new(), Vec::new());
    for seed in seeds {
        let random = &mut Random::new(seed);
        let query = queries::random(seed, random);
        records::write(seed, random, bootstrap).await;
        let tables = tables(&query, seed, bootstrap);
        let select = named(&query.sql, seed);
        let script = script_of(&query, seed, bootstrap);
        let mut forms = vec![(format!("sql_{seed}"), script.clone())];
        forms.extend(query.yaml.iter().map(|yaml| {
            let time = format!(
                "time: {{ max_out_of_orderness: {}s }}",
                records::DISORDER_S + 1
            );
            (
                format!("yaml_{seed}"),
                format!("{time}\n{}", named(yaml, seed)),
            )
        }));
        declarations.extend(
            forms
                .iter()
                .map(|(topic, fields)| declaration(topic, fields)),
        );
        statements.extend(tables.iter().map(|table| bounded(table)));
        statements.push(sink(&query, seed, bootstrap));
        statements.push(format!("INSERT INTO flink_{seed} {select}"));
        let exported = declaration(&format!("exported_{seed}"), &script);
        statements.extend(crate::export(&exported, &[""; 0], bootstrap));
        forms.push((format!("exported_{seed}"), select));
        runs.push((seed, query, format!("flink_{seed}"), forms));

        let Some(query) = rewritten::random(seed, random) else {
            continue;
        };
        let script = script_of(&query, seed, bootstrap);
        let (own, exported) = (format!("rewritten_{seed}"), format!("exported_only_{seed}"));
        declarations.push(declaration(&own, &script));
        let of_export = declaration(&exported, &script);
        statements.extend(crate::export(&of_export, &[""; 0], bootstrap));
        runs.push((seed, query, exported, vec![(own, script)]));
    }
    crate::apply(&declarations, bootstrap);
    flink.start_job(&statements);
    flink.wait();
    let mut failed = Vec::new();
    for (seed, query, of_flink, forms) in runs {
        let theirs = Table::open(&of_flink, bootstrap).await.rows(&query).await;
        println!("{of_flink}: {} rows", theirs.len());
        for (topic, text) in forms {
            // Flink takes longer, so the broker is mostly through by now.
            let mut table = Table::open(&topic, bootstrap).await;
            let (mut ours, deadline) = (table.rows(&query).await, Instant::now() + TIME_MAX);
            while ours != theirs && Instant::now() < deadline && !topic.starts_with("exported") {
                tokio::time::sleep(POLL_WAIT_MAX).await;
                ours = table.rows(&query).await;
            }
            if ours != theirs {
                println!(
                    "{topic}: {} rows\n{text}\nonly here: {}\nonly in Flink: {}",
                    ours.len(),
                    only(&ours, &theirs),
                    only(&theirs, &ours)
                );
                failed.push(seed);
            }
        }
    }
    failed
}

fn only(own: &[Row], other: &[Row]) -> Value {
    json!(Vec::from_iter(
        own.iter().filter(|row| !other.contains(row)).take(6)
    ))
}

/// A cell as text. Flink divides doubles, so fractions are compared to ten digits.
fn canonical(cell: &Value) -> String {
    match (cell, cell.as_f64()) {
        (_, Some(number)) if number.fract() == 0.0 => (number as i64).to_string(),
        (_, Some(number)) => format!("{number:.9e}"),
        (Value::Object(members), _) => format!("{:?}", BTreeMap::from_iter(members)),
        _ => cell.to_string(),
    }
}

fn script_of(query: &Query, seed: u64, bootstrap: &str) -> String {
    let tables = tables(query, seed, bootstrap).join(";\n  ");
    format!("sql: |\n  {tables};\n  {}", named(&query.sql, seed))
}

fn declaration(topic: &str, fields: &str) -> String {
    format!("topic: {topic}\npartitions: 1\nlimits: {{ state_per_partition: 64MiB }}\n{fields}\n")
}

/// Gives the tables in a text the names that they have for a seed.
fn named(text: &str, seed: u64) -> String {
    TABLES.iter().fold(text.to_owned(), |text, table| {
        text.replace(&format!("{{{table}}}"), &format!("{table}_{seed}"))
    })
}

/// The CREATE TABLE statements that a query needs.
fn tables(query: &Query, seed: u64, bootstrap: &str) -> Vec<String> {
    let time = format!(
        "t TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL, \
         WATERMARK FOR t AS t - INTERVAL '{}' SECOND",
        records::DISORDER_S + 1
    );
    let of_stream = "numbers ARRAY<BIGINT>, items ARRAY<ROW<n BIGINT, size BIGINT>>, \
                     arrival AS PROCTIME()";
    let of_table = "PRIMARY KEY (k) NOT ENFORCED";
    let table = |name: &str| {
        let options = match name {
            "both" => connector(&named("{l};{r}", seed), bootstrap),
            _ => connector(&format!("{name}_{seed}"), bootstrap),
        };
        let kafka = format!("{options}, 'scan.startup.mode' = 'earliest-offset'");
        let (columns, options) = match name {
            "events" => (of_table, kafka.replace("'json'", "'debezium-json'")),
            "upserts" => {
                let options = options.replace("'format'", "'key.format' = 'raw', 'value.format'");
                (of_table, options.replace("'kafka'", "'upsert-kafka'"))
            }
            _ => (of_stream, kafka),
        };
        format!(
            "CREATE TABLE {name}_{seed} (k STRING, id BIGINT, v BIGINT, {time}, {columns}) \
             WITH ({options})"
        )
    };
    let is_used = |name: &&str| query.sql.contains(&format!("{{{name}}}"));
    TABLES.into_iter().filter(is_used).map(table).collect()
}

/// Makes a source end, so that Flink's job does.
fn bounded(table: &str) -> String {
    let options =
        "'scan.bounded.mode' = 'latest-offset', 'scan.watermark.emit.strategy' = 'on-event'";
    table.replace(" WITH (", &format!(" WITH ({options}, "))
}

/// Debezium's format takes any revisions, and needs no key.
fn sink(query: &Query, seed: u64, bootstrap: &str) -> String {
    let columns = Vec::from_iter((0..query.columns).map(|at| format!("c{at} BIGINT")));
    let options =
        connector(&format!("flink_{seed}"), bootstrap).replace("'json'", "'debezium-json'");
    format!(
        "CREATE TABLE flink_{seed} ({}) WITH ({options})",
        columns.join(", ")
    )
}

/// The rows that the records of a topic leave.
struct Table {
    consumer: Consumer,
    partition: TopicPartition,
    next_offset: i64,
    keyed: BTreeMap<Vec<u8>, Value>,
    others: Vec<Value>,
}

impl Table {
    async fn open(topic: &str, bootstrap: &str) -> Table {
        Table {
            consumer: consumer(topic, bootstrap).await,
            partition: TopicPartition::new(topic, 0),
            next_offset: 0,
            keyed: BTreeMap::new(),
            others: Vec::new(),
        }
    }

    /// Reads to the present end, and returns the rows in order.
    async fn rows(&mut self, query: &Query) -> Vec<Row> {
        let end = self
            .consumer
            .end_offset(&self.partition)
            .await
            .expect("an offset");
        while self.next_offset < end {
            for record in self.consumer.poll(POLL_WAIT_MAX).await.expect("results") {
                self.take(&record);
            }
        }
        let row = |value: &Value| {
            let cells = (0..query.columns).map(|at| &value[format!("c{at}")]);
            cells.map(canonical).collect()
        };
        let mut rows = Vec::from_iter(self.keyed.values().chain(&self.others).map(row));
        if !query.is_sorted {
            rows.sort();
        }
        rows
    }

    fn take(&mut self, record: &ConsumedRecord) {
        self.next_offset = record.offset + 1;
        let value = record.value.as_deref();
        let value = value.map(|value| serde_json::from_slice::<Value>(value).expect("JSON"));
        match (record.key.as_deref(), value) {
            (Some(key), Some(value)) => _ = self.keyed.insert(key.to_vec(), value),
            (Some(key), None) => _ = self.keyed.remove(key),
            (None, Some(event)) if event["op"] == "d" => {
                let at = self.others.iter().position(|row| *row == event["before"]);
                self.others
                    .swap_remove(at.expect("only rows that exist are retracted"));
            }
            (None, Some(event)) if event["op"] == "c" => self.others.push(event["after"].clone()),
            (None, value) => self.others.extend(value),
        }
    }
}
