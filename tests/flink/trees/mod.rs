//! Random scripts with nested queries and revisions. The broker and Flink run the same script, and
//! Flink also runs its export. All three must end with the same rows. Of the queries that Flink
//! cannot run as they are written, it runs only the export.

mod arrays;
mod functions;
mod queries;
mod records;
mod revising;
mod rewritten;
mod subqueries;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use streamgauge_client::{ConsumedRecord, Consumer, TopicPartition};
use streamgauge_tests::random::Random;

use crate::flink::Flink;
use crate::results::consumer;
use crate::sql::connector;
use queries::Query;

const TIME_MAX: Duration = Duration::from_secs(10);
const POLL_WAIT_MAX: Duration = Duration::from_millis(50);
const DECLARATIONS_AT_ONCE: usize = 4;
const TABLES: [&str; 6] = ["l", "r", "both", "upserts", "events", "nights"];

type Row = Vec<String>;

type Shape = fn(&mut Random) -> Query;

/// The generators of the queries of a seed.
pub struct Queries {
    /// Flink runs these as they are written, and their exports.
    written: fn(u64, &mut Random) -> Vec<Query>,
    exported: fn(u64, &mut Random) -> Vec<Query>,
}

pub const NESTED: Queries = Queries {
    written: |seed, random| vec![queries::random(seed, random)],
    exported: |seed, random| Vec::from_iter(rewritten::random(seed, random)),
};

pub const SUBQUERIES: Queries = Queries {
    written: |seed, random| share_of(seed, &subqueries::OF_FLINK, random),
    exported: |seed, random| share_of(seed, &subqueries::OTHERS, random),
};

pub const REVISING: Queries = Queries {
    written: |seed, random| share_of(seed, &revising::OF_FLINK, random),
    exported: |seed, random| share_of(seed, &revising::OTHERS, random),
};

pub const FUNCTIONS: Queries = Queries {
    written: |_, _| Vec::new(),
    exported: |seed, random| share_of(seed, &functions::SHAPES, random),
};

pub const ARRAYS: Queries = Queries {
    written: |_, _| Vec::new(),
    exported: |seed, random| share_of(seed, &arrays::SHAPES, random),
};

/// The default seeds have each shape once.
fn share_of(seed: u64, shapes: &[Shape], random: &mut Random) -> Vec<Query> {
    let own = shapes.iter().skip((seed % crate::SEEDS) as usize);
    Vec::from_iter(
        own.step_by(crate::SEEDS as usize)
            .map(|shape| shape(random)),
    )
}

/// Runs the queries of some seeds. Prints the differences, and returns the seeds that have any.
pub async fn compare(
    seeds: Range<u64>,
    queries: Queries,
    bootstrap: &str,
    flink: &mut Flink,
) -> Vec<u64> {
    let (mut runs, mut statements, mut declarations) = (Vec::new(), Vec::new(), Vec::new());
    for seed in seeds {
        let random = &mut Random::new(seed);
        let written = (queries.written)(seed, random);
        records::write(seed, random, bootstrap).await;
        let exported = (queries.exported)(seed, random);
        for (number, query) in written.into_iter().enumerate() {
            let [sql, yaml, flink, exported] =
                ["sql", "yaml", "flink", "exported"].map(|it| format!("{it}_{seed}_{number}"));
            let (select, script) = (named(&query.sql, seed), script_of(&query, seed, bootstrap));
            let mut forms = vec![(sql, script.clone())];
            forms.extend(query.yaml.as_ref().map(|fields| {
                let disorder_s = records::DISORDER_S + 1;
                let time = format!("time: {{ max_out_of_orderness: {disorder_s}s }}");
                (yaml, format!("{time}\n{}", named(fields, seed)))
            }));
            declarations.extend(forms.iter().map(|(topic, it)| declaration(topic, it)));
            statements.extend(tables(&query, seed, bootstrap).iter().map(|it| bounded(it)));
            statements.push(sink(&query, &flink, bootstrap));
            statements.push(format!("INSERT INTO {flink} {select}"));
            statements.extend(export(&exported, &script, bootstrap));
            records::create_topics(&[flink.clone(), exported.clone()], bootstrap).await;
            forms.push((exported, select));
            runs.push((seed, query, flink, forms));
        }
        for (number, query) in exported.into_iter().enumerate() {
            let [own, exported] =
                ["rewritten", "exported_only"].map(|it| format!("{it}_{seed}_{number}"));
            let script = script_of(&query, seed, bootstrap);
            declarations.push(declaration(&own, &script));
            statements.extend(export(&exported, &script, bootstrap));
            records::create_topics(std::slice::from_ref(&exported), bootstrap).await;
            runs.push((seed, query, exported, vec![(own, script)]));
        }
    }
    // Each job starts on its records at once, which slows the creation of the next.
    for some in declarations.chunks(DECLARATIONS_AT_ONCE) {
        crate::apply(some, bootstrap);
    }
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

/// Runs the exports of `max(t)` and of a deduplication, over a topic without declared types.
pub async fn check_undeclared_times(bootstrap: &str, flink: &mut Flink) {
    records::create_topics(
        &["seen", "greatest", "latest"].map(str::to_owned),
        bootstrap,
    )
    .await;
    let times = [
        "2026-01-05T09:00:00Z",
        "2026-01-05T11:00:00Z",
        "2026-01-05T10:00:00Z",
    ];
    let lines = times
        .map(|t| json!({ "host": "a", "t": t }).to_string())
        .join("\n");
    let mut produce = crate::streamgauge();
    produce.args(["produce", "seen", "-b", bootstrap]);
    crate::run_with_input(produce, lines.as_bytes(), crate::APPLY_TIME_MAX)
        .expect_success("produce");
    let jobs = [
        (
            "greatest",
            "sql: SELECT host, max(t) AS t FROM seen GROUP BY host",
        ),
        (
            "latest",
            "sql: SELECT host, t FROM seen \
             QUALIFY row_number() OVER (PARTITION BY host ORDER BY t DESC) = 1",
        ),
    ];
    flink.start_job(
        &jobs
            .map(|(topic, sql)| export(topic, sql, bootstrap))
            .concat(),
    );
    flink.wait();
    for (topic, _) in jobs {
        let mut table = Table::open(topic, bootstrap).await;
        table.read().await;
        assert_eq!(
            Vec::from_iter(table.keyed.values().map(|it| &it["t"])),
            [times[1]],
            "{topic}"
        );
    }
}

/// The statements of an export. They must leave the settings of Flink's session as they were.
fn export(topic: &str, script: &str, bootstrap: &str) -> Vec<String> {
    let mut statements = crate::export(&declaration(topic, script), &[""; 0], bootstrap);
    statements.retain(|statement| !statement.starts_with("SET 'table.exec.state.ttl'"));
    if statements.iter().any(|it| it.starts_with("ZONE ")) {
        statements.push("ZONE UTC".to_owned());
    }
    statements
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
            "nights" => {
                return format!(
                    "CREATE TABLE nights_{seed} (id BIGINT, note STRING, t TIMESTAMP(3), \
                     WATERMARK FOR t AS t - INTERVAL '6' HOUR) WITH ({kafka})"
                );
            }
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
    let table = table.replace("CREATE TABLE", "CREATE TABLE IF NOT EXISTS");
    table.replace(" WITH (", &format!(" WITH ({options}, "))
}

/// Debezium's format takes any revisions, and needs no key.
fn sink(query: &Query, topic: &str, bootstrap: &str) -> String {
    let columns = Vec::from_iter((0..query.columns).map(|at| format!("c{at} BIGINT")));
    let options = connector(topic, bootstrap).replace("'json'", "'debezium-json'");
    format!(
        "CREATE TABLE {topic} ({}) WITH ({options})",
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

    /// Reads to the present end.
    async fn read(&mut self) {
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
    }

    /// Reads to the present end, and returns the rows in order.
    async fn rows(&mut self, query: &Query) -> Vec<Row> {
        self.read().await;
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
