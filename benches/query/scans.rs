//! Compares the queries of an incident with a full scan, and with DuckDB on one thread, which reads
//! the same JSON from a file.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use streamgauge_benches::nexmark::rows;
use streamgauge_benches::server::{Column, Peer, Server, settle};
use streamgauge_benches::table::{Table, record};
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_tests::process::run;

use crate::{TIME_MAX, children_cpu_seconds, command};

/// 2026-01-01T00:00:00Z.
const START_MS: i64 = 1_767_225_600_000;
const SPAN_MS: i64 = 32 * 3_600_000;
const COLUMNS: &str = "t Timestamp, id Int64, service String, ms Int64, trace String";
const LAST_HOUR: &str =
    "SELECT count(*) AS n FROM requests WHERE t >= TIMESTAMP '2026-01-02 07:00:00'";

struct Query {
    name: &'static str,
    sql: &'static str,
    options: &'static [&'static str],
}

const fn query(name: &'static str, sql: &'static str) -> Query {
    Query {
        name,
        sql,
        options: &[],
    }
}

/// The scan is first, because the others are compared with it.
const QUERIES: [Query; 7] = [
    query(
        "scan",
        "SELECT service, sum(ms) AS total FROM requests GROUP BY service",
    ),
    query("last hour, first", LAST_HOUR),
    query("last hour, repeated", LAST_HOUR),
    query(
        "newest",
        "SELECT * FROM requests ORDER BY _timestamp DESC LIMIT 10",
    ),
    query(
        "newest by a field",
        "SELECT id, trace FROM requests ORDER BY t DESC LIMIT 10",
    ),
    query(
        "largest",
        "SELECT * FROM requests ORDER BY ms DESC, id LIMIT 10",
    ),
    Query {
        name: "groups past memory",
        sql: "SELECT trace, sum(ms) AS total FROM requests GROUP BY trace \
              ORDER BY total DESC, trace LIMIT 10",
        options: &["--max-memory", "64"],
    },
];

pub fn measure(python: &Path, directory: &Path, records: usize, repeats: usize) {
    let path = directory.join("requests.json");
    write_requests(&path, records as i64).expect("the file can be written");
    let mut table = Table::default();
    for _ in 0..repeats {
        // A new broker has no time bounds from the previous round.
        let server = Server::start(Peer::Streamgauge).expect("a broker");
        command(
            &server,
            &["topic", "create", "requests", "--partitions", "4"],
        );
        command(&server, &["produce", "requests", &path.to_string_lossy()]);
        settle();
        let mut scan_seconds = None;
        for Query { name, sql, options } in QUERIES {
            let before = children_cpu_seconds() + server.cpu_seconds();
            let found = command(&server, &[&["sql", sql], options].concat());
            let seconds = children_cpu_seconds() + server.cpu_seconds() - before;
            table.add(name, Column::Streamgauge, seconds);
            record(name, "scan", *scan_seconds.get_or_insert(seconds));
            // The file has no record timestamps.
            if sql.contains("_timestamp") {
                assert_eq!(found.lines().count(), 10);
                continue;
            }
            let (seconds, wanted) = in_duckdb(python, &path, COLUMNS, sql);
            table.add(name, Column::Kafka, seconds);
            let compared = rows::compare(found.lines().map(row), wanted.lines().map(row));
            compared.unwrap_or_else(|error| panic!("{name} against DuckDB: {error}"));
        }
    }
    table.record_beside("DuckDB");
    println!("CPU seconds\n\n{}", table.markdown_beside("DuckDB"));
}

/// Parses a row and clears its time, which DuckDB formats differently.
fn row(line: &str) -> Value {
    let mut row: Value = line.parse().expect("JSON");
    row["t"] = Value::Null;
    row
}

/// The CPU seconds of the query, and its rows as JSON lines.
pub fn in_duckdb(python: &Path, path: &Path, columns: &str, sql: &str) -> (f64, String) {
    let (mut duckdb, output) = (Command::new(python), path.with_file_name("rows.json"));
    duckdb.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/jobs/engines.py"));
    duckdb
        .args(["DuckDB", sql])
        .arg(&output)
        .arg(path)
        .arg(columns);
    let seconds = run(duckdb, TIME_MAX).expect_success("DuckDB");
    let lines = fs::read_to_string(output).expect("a file with results");
    (seconds.trim().parse().expect("seconds"), lines)
}

/// Records of about 200 bytes in time order, each with its own trace.
fn write_requests(path: &Path, records: i64) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for id in 0..records {
        let hash = (id as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let time = timestamp_text(START_MS + id * SPAN_MS / records);
        let (service, ms, item) = ((hash >> 40) % 20, (hash >> 20) % 100_000, hash % 10_000);
        writeln!(
            file,
            "{{\"t\":\"{time}\",\"id\":{id},\"service\":\"service-{service}\",\"ms\":{ms},\
             \"trace\":\"t-{hash:016x}\",\"path\":\"/shop/items/{item}\",\"status\":200,\
             \"agent\":\"Mozilla/5.0 (X11; Linux x86_64)\"}}"
        )?;
    }
    file.flush()
}
