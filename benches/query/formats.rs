//! Compares files, outputs, imports, lists and the operators of queries with DuckDB on one thread,
//! or with the same rows in a plainer form. A seed draws a small and a large input.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use streamgauge_benches::nexmark::rows;
use streamgauge_benches::server::{Peer, Server, settle};
use streamgauge_benches::variables::number;
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::process::run;
use streamgauge_tests::random::Random;

use crate::ratios::{Row, print, publish};
use crate::{TIME_MAX, children_cpu_seconds, command, job_seconds};

const SUM: &str = "SELECT service, sum(ms) AS n FROM requests GROUP BY service";
const ALL: &str = "SELECT * FROM requests";
const UNNEST: &str =
    "SELECT e.sensor, sum(e.v) AS n FROM lists CROSS JOIN UNNEST(items) AS u(e) GROUP BY e.sensor";
const LIST_LENGTH: usize = 5;
const PATTERN: &str = r"{ regex: '^service=(?P<service>\S+) ms=(?P<ms>\d+) path=(?P<path>\S+)$' }";

/// Queries of topics, for which DuckDB reads the same JSON from a file.
const QUERIES: [(&str, &str); 7] = [
    ("UNNEST", UNNEST),
    (
        "a group for each record",
        "SELECT trace, sum(ms) AS n FROM requests GROUP BY trace",
    ),
    (
        "LAG",
        "SELECT id, lag(ms) OVER (PARTITION BY name ORDER BY id) AS n FROM requests",
    ),
    (
        "a running sum",
        "SELECT id, sum(ms) OVER (PARTITION BY name ORDER BY id) AS n FROM requests",
    ),
    (
        "the last row of each key",
        "SELECT name, ms FROM requests \
         QUALIFY row_number() OVER (PARTITION BY name ORDER BY id DESC) = 1",
    ),
    (
        "rank",
        "SELECT id, rank() OVER (PARTITION BY service ORDER BY ms) AS n FROM requests",
    ),
    (
        "a sort",
        "SELECT id, ms, name FROM requests ORDER BY ms, id",
    ),
];

pub fn measure(python: &Path, directory: &Path, records_max: usize, repeats: usize) {
    let mut random = Random::new(number("BENCH_SEED", 1) as u64);
    for records in [records_max / 10, records_max] {
        let bench = Bench {
            server: Server::start(Peer::Streamgauge).expect("a broker"),
            python,
            directory,
            repeats,
        };
        write_inputs(directory, records, &mut random).expect("the files can be written");
        for topic in ["requests", "lists", "elements", "lines"] {
            command(&bench.server, &["topic", "create", topic]);
            let path = directory.join(format!("{topic}.json"));
            command(&bench.server, &["produce", topic, &path.to_string_lossy()]);
        }
        for format in ["csv", "parquet"] {
            bench.duckdb(ALL, &format!("requests.{format}"));
        }
        settle();
        println!("\n{records} records");
        for (reference, mut rows) in [
            ("DuckDB", bench.beside_duckdb()),
            ("plainer", bench.beside_plain()),
        ] {
            print(reference, &mut rows);
            if records == records_max {
                publish(reference, &rows);
            }
        }
    }
}

struct Bench<'b> {
    server: Server,
    python: &'b Path,
    directory: &'b Path,
    repeats: usize,
}

impl Bench<'_> {
    fn beside_duckdb(&self) -> Vec<Row<'static>> {
        let mut rows = Vec::from_iter(QUERIES.map(|(name, sql)| (name, self.query(sql))));
        for (name, format) in [("a query of CSV", "csv"), ("a query of JSON", "json")] {
            rows.push((name, self.query(&of_file(SUM, format))));
        }
        for (name, format) in [
            ("rows as JSON", "json"),
            ("rows as CSV", "csv"),
            ("rows as Parquet", "parquet"),
        ] {
            let [found, wanted] = ["found", "wanted"].map(|it| format!("{it}.{format}"));
            let own = || self.own(&["sql", ALL, "-o", format], &found);
            rows.push((name, self.rounds(|_| (own(), self.duckdb(ALL, &wanted)))));
            self.duckdb(&SUM.replace("requests", &format!("'{found}'")), "sums.json");
            self.check("sums.json", SUM);
        }
        for (name, format) in [
            ("an import of JSON", "json"),
            ("an import of CSV", "csv"),
            ("an import of Parquet", "parquet"),
        ] {
            let figures = self.rounds(|round| {
                let (topic, file) = (format!("{format}_{round}"), format!("requests.{format}"));
                let seconds = self.own(&["import", &topic, &file], "found.json");
                self.own(&["sql", &SUM.replace("requests", &topic)], "found.json");
                self.check("found.json", SUM);
                command(&self.server, &["topic", "delete", &topic]);
                (seconds, self.duckdb(&of_file(ALL, format), "wanted.json"))
            });
            rows.push((name, figures));
        }
        rows
    }

    fn beside_plain(&self) -> Vec<Row<'static>> {
        let sql = |sql: &str| self.own(&["sql", sql], "found.json");
        let first = format!("{} LIMIT 3", of_file(ALL, "parquet"));
        let of_parquet = |_| {
            let figures = (
                sql(&of_file(SUM, "parquet")),
                self.own(&["sql", SUM], "topic.json"),
            );
            self.check("found.json", SUM);
            figures
        };
        let sensors = "group_by: [sensor], aggregate: { n: sum(v) }";
        let of_lists = |round| {
            let job = |source| self.job(round, source, sensors, UNNEST);
            (job("lists, unnest: items"), job("elements"))
        };
        let of_lines = |round| {
            let services = "group_by: [service], aggregate: { n: sum(CAST(ms AS BIGINT)) }";
            let job = |format| self.job(round, &format!("lines, format: {format}"), services, SUM);
            (job(PATTERN), job("logfmt"))
        };
        vec![
            (
                "a query of Parquet, against the topic",
                self.rounds(of_parquet),
            ),
            (
                "LIMIT 3 of Parquet, against that",
                self.rounds(|_| (sql(&first), sql(SUM))),
            ),
            (
                "a job with `unnest`, against flat records",
                self.rounds(of_lists),
            ),
            (
                "a job with `regex`, against `logfmt`",
                self.rounds(of_lines),
            ),
        ]
    }

    fn rounds(&self, round: impl Fn(usize) -> (f64, f64)) -> (Vec<f64>, Vec<f64>) {
        (0..self.repeats).map(round).unzip()
    }

    fn query(&self, sql: &str) -> (Vec<f64>, Vec<f64>) {
        let own = || self.own(&["sql", sql], "found.json");
        self.rounds(|_| (own(), self.check("found.json", sql)))
    }

    /// The broker's CPU seconds until a job has the rows that DuckDB has for a query.
    fn job(&self, round: usize, source: &str, fields: &str, sql: &str) -> f64 {
        let topic = format!("job_{round}");
        self.duckdb(sql, "wanted.json");
        let job = format!("{{ topic: {topic}, from: {{ topic: {source} }}, {fields} }}");
        let seconds = job_seconds(&self.server, self.directory, &job, || {
            self.own(&["sql", &format!("SELECT * FROM {topic}")], "found.json");
            self.compare("found.json").is_ok()
        });
        command(&self.server, &["job", "delete", &topic, "--force"]);
        seconds
    }

    /// The CPU seconds of a command and the broker. The output goes to a file.
    fn own(&self, arguments: &[&str], output: &str) -> f64 {
        let file = File::create(self.directory.join(output)).expect("the file can be written");
        let before = children_cpu_seconds() + self.server.cpu_seconds();
        let mut command = streamgauge();
        command.current_dir(self.directory).args(arguments);
        command.args(["-b", &self.server.address().to_string()]);
        let finished = command.stdout(file).stderr(Stdio::piped()).output();
        let finished = finished.expect("the program starts");
        assert!(finished.status.success(), "{arguments:?}: {finished:?}");
        children_cpu_seconds() + self.server.cpu_seconds() - before
    }

    fn duckdb(&self, sql: &str, output: &str) -> f64 {
        let mut duckdb = Command::new(self.python);
        duckdb.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/jobs/engines.py"));
        duckdb
            .current_dir(self.directory)
            .args(["DuckDB", sql, output]);
        duckdb.args([
            "requests.json",
            "t Timestamp, id Int64, service String, ms Int64, trace String, path String, \
             name String, amount Double, paid Boolean",
            "lists.json",
            "t Timestamp, id Int64, items Struct(sensor String, v Int64)[]",
        ]);
        let seconds = run(duckdb, TIME_MAX).expect_success("DuckDB");
        seconds.trim().parse().expect("seconds")
    }

    /// Compares the rows in a file with DuckDB's for a query, and returns DuckDB's CPU seconds.
    fn check(&self, found: &str, sql: &str) -> f64 {
        let seconds = self.duckdb(sql, "wanted.json");
        (self.compare(found)).unwrap_or_else(|error| panic!("{sql}: {error}"));
        seconds
    }

    fn compare(&self, found: &str) -> Result<(), String> {
        let [found, wanted] = [found, "wanted.json"]
            .map(|it| fs::read_to_string(self.directory.join(it)).expect("a file of rows"));
        let row = |line: &str| line.parse::<Value>().expect("JSON");
        rows::compare(found.lines().map(row), wanted.lines().map(row))
    }
}

fn of_file(sql: &str, format: &str) -> String {
    sql.replace("requests", &format!("'requests.{format}'"))
}

/// `lines` has the requests as logfmt, and `elements` a record for each element in `lists`.
fn write_inputs(directory: &Path, records: usize, random: &mut Random) -> io::Result<()> {
    let create = |name| File::create(directory.join(format!("{name}.json"))).map(BufWriter::new);
    let (mut requests, mut lines) = (create("requests")?, create("lines")?);
    let (mut lists, mut elements) = (create("lists")?, create("elements")?);
    let mut items = Vec::new();
    for id in 0..records {
        let t = timestamp_text(1_767_225_600_000 + id as i64 * 997);
        let (service, ms) = (
            format!("service-{}", random.below(20)),
            random.below(100_000),
        );
        let path = format!("/shop/items/{}", random.below(10_000));
        let request = json!({
            "t": t, "id": id, "service": service, "ms": ms,
            "trace": format!("t-{:016x}", random.number()), "path": path,
            "name": format!("user-{}", random.below(records as u64 / 10)),
            "amount": random.below(100_000) as f64 / 100.0, "paid": !random.one_in(9),
        });
        writeln!(requests, "{request}")?;
        writeln!(lines, "service={service} ms={ms} path={path}")?;
        let (sensor, v) = (format!("s-{}", random.below(50)), random.below(1_000));
        writeln!(
            elements,
            "{}",
            json!({ "t": t, "id": id, "sensor": sensor, "v": v })
        )?;
        items.push(json!({ "sensor": sensor, "v": v }));
        if items.len() == LIST_LENGTH || id + 1 == records {
            writeln!(lists, "{}", json!({ "t": t, "id": id, "items": items }))?;
            items.clear();
        }
    }
    [requests, lines, lists, elements]
        .iter_mut()
        .try_for_each(Write::flush)
}
