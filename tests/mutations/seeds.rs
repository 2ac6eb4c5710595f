//! Valid inputs for the fuzz targets.

use std::fs;
use std::path::{Path, PathBuf};

use crate::targets::FORMATS;

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name)
}

/// The texts of the files in a folder, by name.
fn files(folder: &str, extension: &str) -> Vec<String> {
    let entries = fs::read_dir(path(folder)).unwrap();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    paths.retain(|path| path.extension().is_some_and(|it| it == extension));
    paths.sort();
    Vec::from_iter(paths.iter().map(|path| fs::read_to_string(path).unwrap()))
}

fn bytes<T: Into<Vec<u8>>>(texts: impl IntoIterator<Item = T>) -> Vec<Vec<u8>> {
    Vec::from_iter(texts.into_iter().map(Into::into))
}

/// The examples without their comments, and jobs for the records of the target.
pub fn declarations() -> Vec<Vec<u8>> {
    let examples = ["examples", "examples/recipes", "examples/dashboards"]
        .into_iter()
        .flat_map(|folder| files(folder, "yaml"))
        .map(|text| Vec::from_iter(text.lines().filter(|it| !it.starts_with('#'))).join("\n"));
    let jobs = [
        "group_by: [k]\nwindow: { hopping: 1m, every: 20s }\nallowed_lateness: 5s\n\
         aggregate: { s: sum(amount), m: avg(n), c: count(distinct status) }\n---\n\
         topic: alerts\nfrom: { topic: results }\nrules:\n- { alert: A, expr: c > 0, for: 20s,\n  \
         annotations: { summary: '{{ $labels.k }} has {{ $value }}' } }",
        "group_by: [k]\nwindow: { session: 2s }\naggregate: { m: max(n), v: stddev(amount) }",
        "window: { tumbling: 1M, time_zone: Europe/Berlin }\naggregate: { s: sum(n) }",
        "join: [{ topic: b, on: s.k = b.k, within: 2s, type: left }]\nselect: { d: s.n - b.n }",
        "join: [{ table: b, on: s.k = b.key }]\nselect: [b.status]",
        "pattern: { sequence: [a+: n <> 0, z: n = 0], within: 1m }\nselect: { m: sum(a.n) }",
    ]
    .map(|job| format!("topic: results\nfrom: {{ topic: s }}\ntime: {{ field: t }}\n{job}"));
    bytes(examples.chain(jobs))
}

/// A statement for each expression of the aggregator's test data, and one of each kind of job.
pub fn statements() -> Vec<Vec<u8>> {
    let cases = files("aggregator/testdata/expressions", "txt").concat();
    let expressions = cases
        .lines()
        .filter_map(|line| line.strip_prefix("eval ")?.split(" ==>").next())
        .map(|expression| format!("SELECT {expression} AS v FROM s"));
    let statements = [
        "SELECT k, COUNT(*) AS c, SUM(amount) FILTER (WHERE ok) AS s FROM s \
         GROUP BY k, TUMBLE(t, INTERVAL '1' MINUTE) HAVING COUNT(*) > 1",
        "SELECT window_start, AVG(n) AS a, PERCENTILE(amount, 0.5) AS p FROM TABLE(HOP(TABLE s, \
         DESCRIPTOR(t), INTERVAL '20' SECOND, INTERVAL '1' MINUTE)) GROUP BY window_start, window_end",
        "SELECT k, MAX(n) AS m FROM s GROUP BY k, SESSION(t, INTERVAL '2' SECOND)",
        "SELECT a.n, b.status FROM a LEFT JOIN b ON a.k = b.k \
         AND b.t BETWEEN a.t AND a.t + INTERVAL '5' SECOND",
        "SELECT * FROM s MATCH_RECOGNIZE (PARTITION BY k ORDER BY t MEASURES SUM(a.n) AS m \
         AFTER MATCH SKIP PAST LAST ROW PATTERN (a+ z) WITHIN INTERVAL '1' MINUTE \
         DEFINE a AS a.n <> 0, z AS z.n = 0)",
    ];
    bytes(expressions.chain(statements.map(str::to_owned)))
}

pub fn records() -> Vec<Vec<u8>> {
    let first_line = |name: &str| {
        let text = fs::read_to_string(path("examples/data").join(name)).unwrap();
        text.lines().next().unwrap().as_bytes().to_vec()
    };
    let json = br#"{"t":1799999990000,"k":"a\u00e9\n","amount":-12.5e1,"customer":{"country":"DE"},"items":[{"k":1},[]]}"#;
    let avro = [
        &br#"{"type":"record","name":"R","fields":[{"name":"k","type":["null","string"]},
        {"name":"amount","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}},
        {"name":"t","type":{"type":"long","logicalType":"timestamp-millis"}},
        {"name":"customer","type":{"type":"map","values":{"type":"array","items":"R"}}}]}"#[..],
        b"\0\x02\x02a\x04\x07\xc6\x80\x01\x02\x0ecountry\0\0",
    ];
    let protobuf = [
        &br#"syntax = "proto3"; import "google/protobuf/timestamp.proto";
        message R { string k = 1; double amount = 2; google.protobuf.Timestamp t = 3;
        map<string, R> customer = 4; repeated sint64 n = 5; oneof o { E e = 6; } enum E { A = 0; } }"#[..],
        b"\0\0\x0a\x01a\x11\0\0\0\0\0\0\x29\x40\x1a\x02\x08\x05\x22\x0b\x0a\x07country\x12\0\x2a\x02\x01\x02",
    ];
    let records: [Vec<u8>; FORMATS.len()] = [
        json.to_vec(),
        json.to_vec(),
        first_line("debezium-orders.jsonl"),
        first_line("telegraf.txt"),
        br#"t=2027-01-15T07:59:52Z k="a \"b\"" amount=12.5 ok"#.to_vec(),
        first_line("nginx-access.log"),
        br#"2027-01-15 07:59:52,"a,""b""",5,12.50,true"#.to_vec(),
        b"1799999990000".to_vec(),
        12.5f64.to_be_bytes().to_vec(),
        json.to_vec(),
        avro.concat(),
        protobuf.concat(),
        br#"55 <14>1 2027-01-15T07:59:52Z h app 7 - [a b="c\]"][d] one8 <14>a: b"#.to_vec(),
        b"2027-01-15T07:59:52.123456789Z stdout P 12.5\n2027-01-15T07:59:53Z stderr F".to_vec(),
        b"2027-01-15T07:59:52Z a b 12.5 t\n# comment".to_vec(),
        b"2027-01-15T07:59:52Z \"a\nb\" - 12.50 true \"c\nd\" e".to_vec(),
        b"<38>Jan 15 07:59:52.5 web1 sshd[712]: one\n two\nJan 15 2027 07:59:53 h a: b".to_vec(),
    ];
    let with_format = |(format, record): (u8, Vec<u8>)| [vec![format], record].concat();
    Vec::from_iter((0..).zip(records).map(with_format))
}

pub fn promql() -> Vec<Vec<u8>> {
    bytes([
        r#"orders_revenue{shop=~"a.*|\\d+", country!='DE'} offset 1h30m"#,
        "sum by (shop) (orders_revenue) / on(shop) max without (a, b) (orders_count)",
        "-(1e3 + 0x1f) ^ 2 % .5 > bool NaN # a comment",
        r#"{__name__="a:b", "ü"!~`(?i)é`, c="\x41\u00e9\101"}"#,
        "avg(rate(orders_count[5m])) by (shop) == Inf",
        "topk(5, sum_over_time(orders_revenue[1d] @ end() offset -1w)) or vector(0)",
        "max_over_time((a unless ignoring (b) c)[1h:5m] @ 1.5) atan2 deriv(d[300:] @ start())",
        r#"label_replace(a, "b", "${1}x$2", "c", "(.*):(\\d+)") * on (b) group_left (e) ALERTS"#,
        r#"histogram_quantile(0.99, count_values without (a) ("le", round(b, 0.1))) > hour()"#,
        r#"sort_by_label(label_join(a, "b", "-", "c", "d"), "b") and absent(e{f="g"})"#,
    ])
}
