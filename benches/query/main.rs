//! Compares the CPU time of a grouped sum with `streamgauge sql` to that of DuckDB on one thread,
//! which reads the same JSON from a file. With `BENCH_CLICKBENCH`, runs `clickbench.py` instead.

mod import;
mod joins;

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use streamgauge_benches::load::order;
use streamgauge_benches::server::{Peer, Server, settle};
use streamgauge_benches::table::{cell, spread};
use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::fetch::python_with;
use streamgauge_tests::process::run;

const RECORDS: usize = 3_000_000;
const SQL: &str = "SELECT shop, sum(amount) AS revenue FROM orders GROUP BY shop ORDER BY 1";
const TIME_MAX: Duration = Duration::from_secs(600);
/// Prints the rows, and then the CPU seconds of the query alone.
const DUCKDB: &str = "
import duckdb, json, sys, time
duckdb.sql('SET threads = 1; SET enable_progress_bar = false')
started = time.process_time()
rows = duckdb.execute('WITH orders AS (FROM read_json(?)) ' + sys.argv[2], [sys.argv[1]]).fetchall()
print(json.dumps([rows, time.process_time() - started]))
";

fn main() {
    let repeats: usize =
        std::env::var("BENCH_REPEATS").map_or(3, |text| text.parse().expect("a number"));
    if std::env::var("BENCH_PART").as_deref() == Ok("joins") {
        return joins::measure(repeats);
    }
    let requirements =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/queries/requirements.txt");
    let python = python_with("queries-python", &requirements, "DuckDB").expect("Python 3");
    let server = Server::start(Peer::Streamgauge).expect("STREAMGAUGE_BIN names a broker");
    if std::env::var("BENCH_PART").as_deref() == Ok("import") {
        return import::measure(&python, &server, repeats);
    }
    let command = |arguments: &[&str]| {
        let mut command = streamgauge();
        command
            .args(arguments)
            .args(["-b", &server.address().to_string()]);
        run(command, TIME_MAX).expect_success(arguments[0])
    };
    let path = server.data_dir().with_file_name("orders.json");
    if let Some(suite) = std::env::var_os("BENCH_CLICKBENCH") {
        let mut script = Command::new(&python);
        script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/query/clickbench.py"));
        script
            .arg(streamgauge().get_program())
            .arg(server.address().to_string());
        script
            .arg(server.process_id().to_string())
            .arg(&path)
            .arg(suite);
        return print!("{}", run(script, TIME_MAX * 6).expect_success("ClickBench"));
    }
    let mut file = BufWriter::new(File::create(&path).expect("a file can be created"));
    let mut lines = (0..RECORDS).flat_map(|index| [order(index), b"\n".to_vec()]);
    let written = lines
        .try_for_each(|line| file.write_all(&line))
        .and_then(|()| file.flush());
    written.expect("the records can be written");
    let path = path.to_str().expect("a path in UTF-8");
    command(&["topic", "create", "orders", "--partitions", "4"]);
    command(&["produce", "orders", path]);
    settle();

    let mut seconds = [Vec::new(), Vec::new(), Vec::new()];
    for round in 0..=repeats {
        let before = [children_cpu_seconds(), server.cpu_seconds()];
        let rows = command(&["sql", SQL]);
        let (client, broker) = (
            children_cpu_seconds() - before[0],
            server.cpu_seconds() - before[1],
        );
        let mut duckdb = Command::new(&python);
        duckdb.args(["-c", DUCKDB, path, SQL]);
        let answer = run(duckdb, TIME_MAX).expect_success("DuckDB");
        let (expected, duckdb): (Vec<(String, f64)>, f64) =
            serde_json::from_str(&answer).expect("JSON");
        assert_eq!(rows.lines().count(), expected.len());
        for (row, (shop, revenue)) in rows.lines().zip(expected) {
            let row: Value = row.parse().expect("JSON");
            let is_near = row["revenue"]
                .as_f64()
                .is_some_and(|it| (it - revenue).abs() < 0.01);
            assert!(row["shop"] == shop && is_near, "{row} is not {revenue}");
        }
        // The first round is a warm-up.
        for (all, figure) in seconds.iter_mut().zip([client + broker, broker, duckdb]) {
            all.extend((round > 0).then_some(figure));
        }
    }
    let [ours, broker, duckdb] = seconds.map(|figures| spread(&figures));
    let ratio = ours
        .zip(duckdb)
        .map_or(0.0, |(ours, duckdb)| ours.0 / duckdb.0);
    println!(
        "| command and broker, CPU s | of which the broker | DuckDB | ratio |\n|---|---|---|---|"
    );
    println!(
        "| {} | {} | {} | {ratio:.2} |",
        cell(ours),
        cell(broker),
        cell(duckdb)
    );
    drop(server);
    joins::measure(repeats);
}

/// The user and system time of the child processes that have ended.
fn children_cpu_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/self/stat").expect("a process has a stat file");
    let (_, fields) = stat.rsplit_once(')').expect("a name in parentheses");
    let ticks = fields.split_whitespace().skip(13).take(2);
    ticks
        .map(|it| it.parse::<f64>().expect("a number"))
        .sum::<f64>()
        / 100.0
}
