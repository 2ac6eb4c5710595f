//! Runs a load as a job, in DuckDB and ClickHouse over the same values in files, and in Flink.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use streamgauge_benches::flink::Flink;
use streamgauge_benches::nexmark::rows;
use streamgauge_benches::server::{Server, settle};
use streamgauge_benches::table::record;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_tests::fetch::python_with;
use streamgauge_tests::process::run;

use crate::events::{CLOSING_MS, START_MS};
use crate::jobs::{TIME_MAX, create};
use crate::loads::{Input, Load, Size, is_yaml};
use crate::{Bench, Subject, topics};

const ENGINES: [&str; 2] = ["DuckDB", "ClickHouse"];

pub async fn compare(bench: &mut Bench, load: &Load) {
    let server = bench.server();
    for input in load.inputs {
        create(server.address(), input.topic, 1, &[]).await;
        topics::fill(&[server.address()], input, bench.events);
        write_file(&server, input, bench.events);
    }
    settle();
    for round in 0..bench.repeats {
        let answers = ENGINES.map(|engine| in_engine(&server, load, engine));
        let topic = format!("{}_{round}", load.name);
        let count = answers[0].1.lines().count() as i64;
        let before = server.cpu_seconds();
        topics::run(server.address(), load.query, &topic, count).await;
        let seconds = server.cpu_seconds() - before;
        bench.add("CPU s", seconds);
        let faster = answers[0].0.min(answers[1].0);
        bench.add("against the faster engine", seconds / faster);
        let is_internal = |name: &str| name.starts_with("__aggregation") && name.ends_with(&topic);
        let is_source = |name: &str| load.inputs.iter().any(|input| input.topic == name);
        let internal = topics::bytes(server.address(), is_internal);
        let share = internal / topics::bytes(server.address(), is_source);
        bench.add("internal bytes, per cent of the sources'", 100.0 * share);
        if bench.subject == Subject::Streamgauge {
            record(load.name, "streamgauge", seconds);
            for (engine, (seconds, _)) in ENGINES.iter().zip(&answers) {
                record(load.name, engine, *seconds);
                bench.add(&format!("{engine}, CPU s"), *seconds);
            }
        }
        if round == 0 {
            for (engine, (_, lines)) in ENGINES.iter().zip(&answers) {
                check(server.address(), load, &topic, engine, lines).await;
            }
        }
        topics::delete(server.address(), &topic).await;
        if !is_yaml(load.query)
            && let Some(mut flink) = bench.flink(round)
        {
            let seconds = in_flink(&mut flink, &server, load, bench.events).await;
            bench.add_for(Subject::Flink, "CPU s", seconds);
            check(server.address(), load, "flink", ENGINES[0], &answers[0].1).await;
        }
    }
}

/// Checks that a topic has the rows that an engine has written as JSON lines.
pub async fn check(broker: SocketAddr, load: &Load, topic: &str, engine: &str, lines: &str) {
    let records = rows::read_from(broker, topic, 0).await;
    let declaration = topics::declaration((load.query, topics::BOUND), topic);
    let jobs = parse_declarations(&declaration, topic).expect("a valid job");
    let mut found = match topic {
        "flink" => Vec::from_iter(&records),
        _ => rows::last_of(&jobs[0], &records),
    };
    // Flink's results have the time at which they were written, if they have no event time.
    found.retain(|record| topic == "flink" || record.timestamp < CLOSING_MS);
    let wanted = lines
        .lines()
        .map(|line| line.parse::<Value>().expect("JSON"));
    let compared = rows::compare(found.into_iter().map(rows::value), wanted);
    compared.unwrap_or_else(|error| panic!("{topic} against {engine}: {error}"));
}

fn file(server: &Server, name: &str) -> PathBuf {
    server.data_dir().with_file_name(format!("{name}.json"))
}

pub fn write_file(server: &Server, input: &Input, events: usize) {
    let mut lines = BufWriter::new(File::create(file(server, input.topic)).expect("a file"));
    for number in 0..input.size.records(events) {
        let mut value = (input.value)(number, input.size.time_ms(number));
        value.push(b'\n');
        lines.write_all(&value).expect("room on the disk");
    }
    lines.flush().expect("room on the disk");
}

/// The CPU seconds of the query, and its rows as JSON lines.
pub fn in_engine(server: &Server, load: &Load, engine: &str) -> (f64, String) {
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

/// The CPU seconds of the job's statement, which writes to the topic `flink`.
async fn in_flink(flink: &mut Flink, server: &Server, load: &Load, events: usize) -> f64 {
    // Flink needs a column of its own for the event time.
    let renamed = [
        ("(ts", "(t"),
        (".ts", ".t"),
        ("BY ts", "BY t"),
        ("s.key", "s.shop"),
    ];
    let select = (renamed.iter()).fold(load.query.to_owned(), |sql, (old, new)| {
        sql.replace(old, new)
    });
    let mut run = async |topic, until_ms| {
        create(server.address(), topic, 1, &[]).await;
        for input in load.inputs {
            declare(flink, server, input, until_ms);
        }
        flink.run(server, &select, topic)
    };
    run("flink_warm_up", START_MS + events as i64 / 4).await;
    run("flink", CLOSING_MS).await - run("flink_start", START_MS + 1).await
}

pub fn declare(flink: &mut Flink, server: &Server, input: &Input, until_ms: i64) {
    let fields = input.columns.split(", ").filter_map(|column| {
        Some(match column.split_once(' ')? {
            ("ts", _) => return None,
            (name, "Int64") => format!("{name} BIGINT, "),
            (name, "Double") => format!("{name} DECIMAL(12, 2), "),
            (name, _) => format!("{name} STRING, "),
        })
    });
    let columns = String::from_iter(fields)
        + "ts BIGINT, t AS TO_TIMESTAMP_LTZ(ts, 3), WATERMARK FOR t AS t - INTERVAL '1' SECOND";
    let (topic, address) = (input.topic, server.address());
    match input.size {
        Size::Every(_) => flink.source(topic, &columns, &Flink::options(server, topic), until_ms),
        Size::Table(_) => flink.execute(&format!(
            "CREATE TABLE IF NOT EXISTS {topic} ({columns}, PRIMARY KEY (shop) NOT ENFORCED) WITH (\
             'connector' = 'upsert-kafka', 'key.format' = 'raw', 'value.format' = 'json', \
             'properties.bootstrap.servers' = '{address}', 'topic' = '{topic}', \
             'scan.bounded.mode' = 'latest-offset')"
        )),
    }
}
