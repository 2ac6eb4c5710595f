//! Runs a load as a job, and in DuckDB and ClickHouse over the same values in files.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use serde_json::{Value, json};
use streamgauge::client::{Consumer, ConsumerOptions, TopicPartition};
use streamgauge_benches::load::produce_request;
use streamgauge_benches::nexmark::rows;
use streamgauge_benches::server::{Server, settle};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_tests::fetch::python_with;
use streamgauge_tests::process::run;

use crate::events::{self, CLOSING_MS, EVENTS_PER_BATCH, IN_FLIGHT};
use crate::jobs::{POLL_INTERVAL, TIME_MAX, connect, create};
use crate::loads::{Input, Load, Size};
use crate::{Bench, Subject};

const ENGINES: [&str; 2] = ["DuckDB", "ClickHouse"];

pub async fn compare(bench: &mut Bench, load: &Load) {
    let server = bench.server();
    for input in load.inputs {
        fill(&server, input, bench.events).await;
    }
    settle();
    for round in 0..bench.repeats {
        let answers = ENGINES.map(|engine| in_engine(&server, load, engine));
        let topic = format!("{}_{round}", load.name);
        let count = answers[0].1.lines().count() as i64;
        let seconds = in_broker(&server, load, &topic, count).await;
        bench.add("CPU s", seconds);
        let faster = answers[0].0.min(answers[1].0);
        bench.add("against the faster engine", seconds / faster);
        if bench.subject == Subject::Streamgauge {
            for (engine, (seconds, _)) in ENGINES.iter().zip(&answers) {
                bench.add(&format!("{engine}, CPU s"), *seconds);
            }
        }
        if round == 0 {
            let mut found = rows::read(&server, &topic, count).await;
            found.retain(|record| record.timestamp < CLOSING_MS);
            for (engine, (_, lines)) in ENGINES.iter().zip(&answers) {
                let wanted = lines
                    .lines()
                    .map(|line| line.parse::<Value>().expect("JSON"));
                let compared = rows::compare(found.iter().map(rows::value), wanted);
                compared.unwrap_or_else(|error| panic!("{} in {engine}: {error}", load.name));
            }
        }
        let deleted = connect(server.address()).await.delete_topic(&topic).await;
        deleted.expect("a deletion");
    }
}

fn file(server: &Server, name: &str) -> PathBuf {
    server.data_dir().with_file_name(format!("{name}.json"))
}

/// Writes the topic and the file. Only the topic gets a last record that ends all windows.
async fn fill(server: &Server, input: &Input, events: usize) {
    create(server.address(), input.topic, 1, &[]).await;
    let mut connection = events::connect(server.address(), input.topic, 0);
    let mut lines = BufWriter::new(File::create(file(server, input.topic)).expect("a file"));
    let (count, mut requests) = (input.size.records(events), Vec::new());
    for first in (0..count).step_by(EVENTS_PER_BATCH) {
        let mut batch = BatchBuilder::new();
        for number in first..count.min(first + EVENTS_PER_BATCH) {
            let (time_ms, key) = (input.size.time_ms(number), input.size.key(number));
            let mut value = (input.value)(number, time_ms);
            batch.push(
                time_ms,
                key.as_deref().map(str::as_bytes),
                Some(&value),
                &[],
            );
            value.push(b'\n');
            lines.write_all(&value).expect("room on the disk");
        }
        requests.push(batch);
    }
    lines.flush().expect("room on the disk");
    if let Size::Every(_) = input.size {
        let value = (input.value)(0, CLOSING_MS);
        requests.push(BatchBuilder::new().record(CLOSING_MS, None, Some(&value)));
    }
    let request = |it: BatchBuilder| produce_request(input.topic, 0, &it.build().expect("a batch"));
    let requests = Vec::from_iter(requests.into_iter().map(request));
    connection.produce(input.topic, requests.iter().map(Vec::as_slice), IN_FLIGHT);
}

/// The broker's CPU seconds until the job has written `count` results.
async fn in_broker(server: &Server, load: &Load, topic: &str, count: i64) -> f64 {
    let declaration = format!(
        "topic: {topic}\npartitions: 1\nsql: {}\n\
         time: {{ field: ts, unit: ms, max_out_of_orderness: 1s, idle_timeout: 1h }}\n",
        json!(load.sql)
    );
    let mut consumer = Consumer::new(connect(server.address()).await, ConsumerOptions::default());
    let (before, begun) = (server.cpu_seconds(), Instant::now());
    create(server.address(), topic, 1, &[("aggregation", &declaration)]).await;
    let partition = TopicPartition::new(topic, 0);
    while consumer.end_offset(&partition).await.expect("an offset") < count {
        assert!(begun.elapsed() < TIME_MAX, "{topic} lacks results");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    server.cpu_seconds() - before
}

/// The CPU seconds of the query, and its rows as JSON lines.
fn in_engine(server: &Server, load: &Load, engine: &str) -> (f64, String) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("jobs");
    let python = python_with("engines", &folder.join("requirements.txt"), engine);
    let (mut command, out) = (
        Command::new(python.expect("Python 3")),
        file(server, engine),
    );
    command.arg(folder.join("engines.py"));
    command.args([engine, load.batch_sql]).arg(&out);
    for input in load.inputs {
        command.arg(file(server, input.topic)).arg(input.columns);
    }
    let seconds = run(command, TIME_MAX).expect_success(engine);
    let lines = fs::read_to_string(&out).expect("a file with results");
    fs::remove_file(out).expect("a file can be removed");
    (seconds.trim().parse().expect("seconds"), lines)
}
