//! Compares each family of scalar functions with DuckDB on one thread, in a query, a job and a
//! rule, and long lists with a list of one. The worst ratio is printed first.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::net::Ipv4Addr;
use std::path::Path;

use serde_json::{Value, json};
use streamgauge_benches::nexmark::rows;
use streamgauge_benches::server::{Peer, Server, settle};
use streamgauge_benches::variables::number;
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_tests::random::Random;

use crate::ratios::{Row, print, publish};
use crate::scans::in_duckdb;
use crate::{children_cpu_seconds, command, job_seconds};

const COLUMNS: &str = "t Timestamp, ms Int64, name String, ip String, line String, body String";
const WORDS: [&str; 8] = [
    "Timeout", "cart", "SELECT", "passwd", "items", "Zürich", "login", "retry",
];
const LISTED: u32 = 5_000;

/// Conditions that both systems read alike.
const CONDITIONS: [(&str, &str); 18] = [
    ("arithmetic", "(ms * 3 + 7) % 11 < abs(ms - 500) % 9"),
    ("rounding", "round(sqrt(ms) + ln(ms + 1), 1) > 200"),
    (
        "CASE",
        "CASE WHEN ms < 9 THEN 1 WHEN ms < 50000 THEN 2 END = 2",
    ),
    ("CAST", "CAST(substring(name, 6) AS BIGINT) > 500"),
    (
        "letter case",
        "upper(line) > lower(line) OR length(line) > 60",
    ),
    ("replace", "length(replace(line, 'cart', 'basket')) > 60"),
    ("split", "split_part(line, ' ', 3) = 'cart'"),
    ("concatenation", "length(name || '@' || ip) > 21"),
    ("LIKE", "line LIKE '%passwd%login%'"),
    ("ILIKE", "line ILIKE '%timeout%select%'"),
    (
        "regexp, words",
        "regexp_matches(line, 'passwd|shadow|union|script|eval|exec')",
    ),
    (
        "regexp, classes",
        "regexp_matches(line, '[a-z]{4,5}/[0-9]{2}7 [A-Z]')",
    ),
    (
        "regexp, a group",
        "regexp_extract(line, 'cart/([0-9]+)', 1) LIKE '1%'",
    ),
    (
        "regexp, replace",
        "length(regexp_replace(line, '[0-9]+', '#', 'g')) > 50",
    ),
    ("md5", "md5(name) LIKE 'a%'"),
    (
        "parts of times",
        "extract(hour FROM t) + extract(minute FROM t) < 40",
    ),
    (
        "formats of times",
        "strftime(t, '%Y-%m-%d %H:%M') LIKE '%7'",
    ),
    (
        "JSON in a text",
        "json_extract_string(body, '$.a.b') = 'cart'",
    ),
];

pub fn measure(python: &Path, directory: &Path, records: usize, repeats: usize) {
    let path = directory.join("requests.json");
    let mut random = Random::new(number("BENCH_SEED", 1) as u64);
    write_requests(&path, records, &mut random).expect("the file can be written");
    let server = Server::start(Peer::Streamgauge).expect("a broker");
    command(&server, &["topic", "create", "requests"]);
    command(&server, &["produce", "requests", &path.to_string_lossy()]);
    settle();
    let sql = |condition: &str| format!("SELECT count(*) AS n FROM requests WHERE {condition}");
    let own = |condition: &str| {
        let before = children_cpu_seconds() + server.cpu_seconds();
        let found = command(&server, &["sql", &sql(condition)]);
        (
            children_cpu_seconds() + server.cpu_seconds() - before,
            found,
        )
    };
    let row = |line: &str| line.parse::<Value>().expect("JSON");
    let compare =
        |found: &str, wanted: &str| rows::compare(found.lines().map(row), wanted.lines().map(row));
    let duckdb = |condition: &str| in_duckdb(python, &path, COLUMNS, &sql(condition));
    let job = |fields: Value, query: &str, wanted: &str| {
        let is_right = || compare(&command(&server, &["sql", query]), wanted).is_ok();
        job_seconds(&server, directory, &fields.to_string(), is_right)
    };
    // Rules read the results of jobs.
    let copy = json!({ "topic": "copies", "sql": "SELECT * FROM requests" });
    job(copy, "SELECT count(*) AS n FROM copies", &duckdb("true").1);
    let measured = CONDITIONS.map(|(name, condition)| {
        let rarely = format!("({condition}) AND ms < 50");
        let alerts = duckdb(&rarely).1;
        let rounds = (0..repeats).map(|_| {
            let ((of_query, found), (of_peer, wanted)) = (own(condition), duckdb(condition));
            compare(&found, &wanted).unwrap_or_else(|error| panic!("{name}: {error}"));
            let count = json!({ "topic": "found", "sql": sql(condition) });
            let of_job = job(count, "SELECT n FROM found", &wanted);
            command(&server, &["job", "delete", "found", "--force"]);
            let rules = json!([{ "alert": "Found", "expr": rarely }]);
            let rule = json!({ "topic": "found", "from": { "topic": "copies" }, "rules": rules });
            let of_rule = job(rule, "SELECT count(*) AS n FROM found", &alerts);
            command(&server, &["job", "delete", "found", "--force"]);
            ([of_query, of_job, of_rule], of_peer)
        });
        (name, Vec::from_iter(rounds))
    });
    for (at, interface) in ["queries", "jobs", "rules"].into_iter().enumerate() {
        let mut rows = Vec::from_iter(measured.iter().map(|(name, rounds)| -> Row<'_> {
            (name, rounds.iter().map(|it| (it.0[at], it.1)).unzip())
        }));
        let sum = |round: usize| {
            let each = rows
                .iter()
                .map(|(_, (own, peer))| (own[round], peer[round]));
            each.fold((0.0, 0.0), |sum, it| (sum.0 + it.0, sum.1 + it.1))
        };
        let all = format!("all as {interface}");
        rows.push((&all, (0..repeats).map(sum).unzip()));
        publish(
            "DuckDB",
            &rows[if at == 0 { 0 } else { CONDITIONS.len() }..],
        );
        println!("\nAs {interface}");
        print("DuckDB", &mut rows);
    }

    let list = |count, item: Literal| Vec::from_iter((0..count).map(item)).join(",");
    let lists: [(_, _, Literal); 3] = [
        ("IN, numbers", "ms IN (", |at| (at * 31).to_string()),
        ("IN, texts", "name IN (", |at| format!("'user-{}'", at * 31)),
        ("subnets", "ip_in_subnet(ip, ", |at| {
            format!("'{}/14'", Ipv4Addr::from_bits(at << 19))
        }),
    ];
    let beside_one = |(name, head, item)| {
        let seconds = |count| own(&format!("{head}{})", list(count, item))).0;
        (
            name,
            (0..repeats).map(|_| (seconds(LISTED), seconds(1))).unzip(),
        )
    };
    let mut rows = lists.map(beside_one);
    publish("one", &rows);
    print("a list of one", &mut rows);
}

/// Gives the literal at a position of a list.
type Literal = fn(u32) -> String;

fn write_requests(path: &Path, records: usize, random: &mut Random) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for at in 0..records as i64 {
        let words = (0..4 + random.below(8)).map(|_| match random.one_in(3) {
            true => format!("{}/{}", random.one_of(&WORDS), random.below(1_000)),
            false => (*random.one_of(&WORDS)).to_owned(),
        });
        let line = Vec::from_iter(words).join(" ");
        let request = json!({
            "t": timestamp_text(1_767_225_600_000 + at * 997),
            "ms": random.below(100_000),
            "name": format!("user-{}", random.below(100_000)),
            "ip": Ipv4Addr::from_bits(random.number() as u32),
            "line": line,
            "body": json!({ "n": at, "a": { "b": random.one_of(&WORDS) } }).to_string(),
        });
        writeln!(file, "{request}")?;
    }
    file.flush()
}
