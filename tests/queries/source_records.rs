//! *Query these records*. The rule: for each result of a job, the query for a count returns as many
//! rows as the job has counted.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, Peer};
use streamgauge_tests::http::{get_json, send};
use streamgauge_tests::process::poll;

use crate::{TIME_MAX, on};

/// 2026-01-01T18:24:00Z, six minutes before midnight in Kolkata.
const START_MS: i64 = 1_767_291_840_000;
/// The most results of a job that are checked, beside one for each group.
const RESULTS_MAX: usize = 3;

/// What a job in YAML has unless it has a field of that name itself.
const DEFAULTS: [&str; 4] = [
    "from: { topic: calls }",
    "time: { field: at }",
    "window: { tumbling: 2m }",
    "aggregate: { n: count(*), bad: count_if(status >= 500) }",
];

/// Jobs whose columns `n` and `bad` count records, with `|` between their fields.
const IN_YAML: [&str; 17] = [
    "group_by: [name]",
    "group_by: { trace: header('trace') } | where: name <> '' and name <> 'it''s'",
    "group_by: [code, ok] | where: status <> 404 or ok",
    "group_by: { class: floor(status / 100), first: 'upper(substring(name, 1, 1))' } | \
     where: code is null",
    "group_by: { minute: \"date_trunc('minute', at)\", host: calls.host }",
    "from: { topic: calls, as: c } | group_by: [c.calls.host] | where: c.status < 503",
    "window: { hopping: 3m, every: 1m } | group_by: [ok]",
    "window: { cumulative: 10m, every: 2m }",
    "window: { tumbling: 1d, time_zone: Asia/Kolkata }",
    "window: { session: 10s } | group_by: [ok] | where: status >= 500",
    "time: { field: local, time_zone: Asia/Kolkata }",
    "time: { field: local, format: 'yyyy-MM-dd HH:mm:ss', time_zone: Asia/Kolkata }",
    "time: { field: 'coalesce(missing, at * 1000)', unit: us }",
    "time: record | window: { tumbling: 1s } | group_by: [ok]",
    "from: { topic: [calls, more.calls] } | group_by: [ok]",
    "from: { topic: calls, bad_values: 'null' } | where: name > 5 or ok",
    "aggregate: { n: count(code), bad: 'sum(case when status = 500 or ok then 1 else 0 end)' }",
];

const MINUTES: &str = "(SELECT ok, window_time, count(*) AS n, countIf(status >= 500) AS bad \
    FROM TABLE(TUMBLE(TABLE calls, DESCRIPTOR(at), INTERVAL '1' MINUTE)) \
    GROUP BY ok, window_start, window_end, window_time)";

/// The same in SQL. `$counts`, `$window` and `$minutes` stand for what most of them have.
const IN_SQL: [&str; 10] = [
    "SELECT c.ok AS fine, $counts FROM calls c WHERE c.status > 200 GROUP BY c.ok, $window",
    "SELECT calls.calls.host, $counts FROM calls GROUP BY calls.calls.host, $window",
    "WITH w AS (SELECT at, status + 1 AS status, NOT ok AS failed FROM calls WHERE code IS NULL) \
     SELECT failed, $counts FROM w WHERE status = 201 OR status > 500 GROUP BY failed, $window",
    "SELECT h, $counts FROM (SELECT *, NOT ok AS h FROM calls) GROUP BY h, $window",
    "SELECT part, $counts FROM (SELECT at, status, 'a' AS part FROM calls WHERE ok UNION ALL \
     SELECT at, status + 100, 'b' FROM `more.calls`) GROUP BY part, $window",
    "SET TIME ZONE 'Asia/Kolkata'; SELECT hour(at) AS h, $counts FROM calls \
     GROUP BY hour(at), TUMBLE(`local`, INTERVAL '1' DAY)",
    "CREATE TABLE t (status INT, calls ROW<host STRING>, ms BIGINT METADATA FROM 'offset', \
     `local` TIMESTAMP(3), at AS `local`) WITH ('topic' = 'calls'); \
     SELECT status / 100 AS class, $counts FROM t WHERE ms > 3 AND calls.host = 'h1' \
     GROUP BY status / 100, $window",
    "SELECT ok, sum(n) AS n, sum(bad) AS bad FROM $minutes \
     GROUP BY ok, TUMBLE(window_time, INTERVAL '3' MINUTE)",
    "SELECT ok AS fine, window_time, n, bad, \
     sum(bad) OVER (PARTITION BY ok ORDER BY window_time) AS total \
     FROM $minutes",
    "SELECT $counts FROM TABLE(HOP(TABLE calls, DESCRIPTOR(at), INTERVAL '1' MINUTE, \
     INTERVAL '2' MINUTE)) WHERE ok GROUP BY window_start, window_end HAVING count(*) > 1",
];

/// An example, its source topic, the sample for that, and the columns that count records.
#[rustfmt::skip]
const EXAMPLES: [(&str, &str, &str, &[&str]); 13] = [
    ("orders-per-minute", "orders", "orders.jsonl", &["orders"]),
    ("page-views", "views", "views.jsonl", &["views"]),
    ("payment-fraud", "payments", "payments.jsonl", &["payments", "declined"]),
    ("sensors", "measurements", "measurements.jsonl", &["measurements"]),
    ("energy-per-hour", "readings", "readings.csv", &["readings"]),
    ("recipes/alb", "alb-log", "alb.log", &["requests", "failed"]),
    ("recipes/csv", "trips", "trips.csv", &["trips"]),
    ("recipes/debezium", "db.public.orders", "debezium-orders.jsonl", &["created", "deleted"]),
    ("recipes/ecs", "ecs-logs", "ecs-logs.jsonl", &["lines", "errors", "timeouts"]),
    ("recipes/haproxy", "haproxy-log", "haproxy.log", &["requests", "failed"]),
    ("recipes/nginx", "nginx-access", "nginx-access.log", &["requests", "failed"]),
    ("recipes/syslog", "auth-log", "auth.log", &["failures"]),
    ("recipes/telegraf", "telegraf", "telegraf.txt", &["samples"]),
];

/// A broker with twelve minutes of calls in two topics, and with these jobs as `job-0` and so on.
fn with_calls(name: &str, jobs: &[&str]) -> Broker {
    let broker = Broker::start_peer(Peer::Streamgauge, name, &["num.partitions=1"]);
    let names = json!([
        null,
        "null",
        "",
        "it's",
        "''",
        "a\\' OR 1=1 --",
        "two\r\nlines",
        "é\"`%"
    ]);
    let codes = json!([null, 7, "7", "07", 1.5]);
    let calls = String::from_iter((0..240_usize).map(|at| {
        let (seconds, local) = (3 * at as i64, (23 * 60 + 54) * 60 + 3 * at);
        let (day, hour, minute) = (1 + local / 86_400, local / 3_600 % 24, local / 60 % 60);
        let status = [200, 500, 404, 200, 503, 200, 200][at % 7];
        let call = json!({
            "at": START_MS + seconds * 1_000,
            "local": format!("2026-01-0{day} {hour:02}:{minute:02}:{:02}", local % 60),
            "name": names[at % 8],
            "code": codes[at % 5],
            "status": status,
            "ok": at % 3 == 0,
            "calls": { "host": format!("h{}", at % 2) },
        });
        format!("{call}\n")
    }));
    for topic in ["calls", "more.calls"] {
        on(&broker.bootstrap(), &["produce", topic], &calls);
    }
    let declared = jobs.iter().enumerate();
    let declared = declared.map(|(at, job)| format!("topic: job-{at}\n{}\n", declaration(job)));
    let declared = Vec::from_iter(declared).join("---\n");
    on(&broker.bootstrap(), &["apply", "-f", "-"], &declared);
    broker
}

fn declaration(job: &str) -> String {
    if job.starts_with(char::is_uppercase) {
        let counts = "count(*) AS n, count(*) FILTER (WHERE status >= 500) AS bad";
        let sql = job.replace("$counts", counts).replace("$minutes", MINUTES);
        return format!(
            "sql: {}",
            json!(sql.replace("$window", "TUMBLE(at, INTERVAL '2' MINUTE)"))
        );
    }
    let mut fields = Vec::from_iter(job.split(" | "));
    for default in DEFAULTS {
        let is_given = |field: &&str| field.split(':').next() == default.split(':').next();
        if !fields.iter().any(is_given) {
            fields.push(default);
        }
    }
    fields.join("\n")
}

fn queries(
    address: SocketAddr,
    topic: &str,
    column: &str,
    times: [i64; 2],
    group: &Value,
) -> Value {
    let group = String::from_iter(group.to_string().bytes().map(|byte| format!("%{byte:02X}")));
    let [start, end] = times;
    let parameters = format!("column={column}&start={start}&end={end}&group={group}");
    get_json(
        address,
        &format!("/api/topics/{topic}/window/queries?{parameters}"),
    )
}

fn rows(address: SocketAddr, query: &Value) -> Value {
    let body = json!({ "sql": query["sql"], "format": query["format"] }).to_string();
    let (status, answer) = send(address, "POST", "/api/queries", &[], body.as_bytes());
    assert_eq!(status, 200, "{query}: {}", answer.body);
    answer.body.parse::<Value>().expect("JSON")["rows"].take()
}

/// Checks the first result of each group, and some more. Returns the mismatches.
fn check(address: SocketAddr, topic: &str, columns: &[&str]) -> Vec<String> {
    let results = poll(TIME_MAX, || {
        let path = format!("/api/topics/{topic}/results?order=oldest&limit=1000");
        let results = get_json(address, &path)["results"].as_array()?.clone();
        Some(results).filter(|results| !results.is_empty())
    });
    let results = results.unwrap_or_else(|| panic!("{topic} has no results"));
    let described = get_json(address, "/api/derived?limit=100");
    let mut described = described["items"].as_array().expect("a list").iter();
    let described = described.find(|it| it["topic"] == topic).expect("a chart");
    let names = described["group_by"].as_array().expect("names");
    let (mut groups, mut wrong) = (BTreeSet::new(), Vec::new());
    for (at, result) in results.iter().enumerate() {
        let names = names.iter().filter_map(Value::as_str);
        let group = Value::from_iter(names.map(|name| (name, result[name].clone())));
        if !groups.insert(group.to_string()) && at % results.len().div_ceil(RESULTS_MAX) != 0 {
            continue;
        }
        for column in columns {
            let answer = queries(address, topic, column, window_of(result), &group);
            let query = &answer["queries"][0];
            let found = query.is_object().then(|| rows(address, query));
            let count = found.as_ref().and_then(Value::as_array).map(Vec::len);
            if json!(count) != result[column] {
                wrong.push(format!(
                    "{topic}: {count:?} rows for {column} of {result}: {answer}"
                ));
            }
        }
    }
    wrong
}

/// The rows of the job with OVER have no bounds; they are those of [`MINUTES`].
fn window_of(result: &Value) -> [i64; 2] {
    let time = |name: &str| streamgauge_physical_plan::plan::read_timestamp(result[name].as_str()?);
    let of_minute = time("window_time").map(|last| [last + 1 - 60_000, last + 1]);
    let bounds = time("window_start")
        .zip(time("window_end"))
        .map(<[i64; 2]>::from);
    bounds
        .or(of_minute)
        .unwrap_or_else(|| panic!("no window in {result}"))
}

#[test]
fn the_query_for_a_count_returns_as_many_rows() {
    let jobs = test_scale::sample(6, [&IN_YAML[..], &IN_SQL].concat());
    let broker = with_calls("queries-source-records", &jobs);
    let topics = (0..jobs.len()).map(|at| format!("job-{at}"));
    let wrong = topics.flat_map(|topic| check(broker.http_address(), &topic, &["n", "bad"]));
    let wrong = Vec::from_iter(wrong);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_query_of_an_example_returns_as_many_rows() {
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-examples", &["num.partitions=1"]);
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples");
    let read = |name: String| fs::read_to_string(folder.join(name)).expect("an example");
    let mut topics = Vec::new();
    for (example, source, sample, columns) in EXAMPLES {
        let job = read(format!("{example}.yaml"));
        on(
            &broker.bootstrap(),
            &["produce", source],
            &read(format!("data/{sample}")),
        );
        on(&broker.bootstrap(), &["apply", "-f", "-"], &job);
        let topic = job.lines().find_map(|line| line.strip_prefix("topic: "));
        topics.push((topic.expect("a declaration").to_owned(), columns));
    }
    let address = broker.http_address();
    let wrong = Vec::from_iter(topics.iter().flat_map(|it| check(address, &it.0, it.1)));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_value_offers_its_filters_or_says_why_it_has_no_query() {
    let refused = [
        ("time: processing", "processing time"),
        ("from: { topic: calls, unnest: items }", "from.unnest"),
        ("from: { topic: calls, key_format: json }", "key_format"),
        (
            "time: { field: local, time_zone: Asia/Kolkata } | where: hour(local) = 0",
            "time_zone",
        ),
        ("SELECT $counts FROM calls", "without a window"),
        (
            "SELECT count(*) AS n FROM $minutes WHERE n > 5 \
             GROUP BY TUMBLE(window_time, INTERVAL '1' HOUR)",
            "> 5`, which no source record has",
        ),
        (
            "from: { topic: calls, as: a } | aggregate: { n: count(*) } | \
             join: [{ topic: more.calls, as: b, on: a.code = b.code, within: 1s }]",
            "join",
        ),
    ];
    let ratio = "distinct: { by: at } | aggregate: { n: count(*), slowest: max(status), \
                 share: '(bad + count_if(not ok)) / n', bad: count_if(status >= 500) }";
    let jobs = Vec::from_iter([ratio].into_iter().chain(refused.map(|(job, _)| job)));
    let broker = with_calls("queries-source-filters", &jobs);
    let address = broker.http_address();
    let ask = |at: usize, column| {
        let times = [START_MS, START_MS + 120_000];
        queries(address, &format!("job-{at}"), column, times, &json!({}))
    };
    let offered = ask(0, "share")["queries"].take();
    let filters = offered.as_array().expect("queries").iter();
    let filters = Value::from_iter(filters.map(|query| query["filter"].clone()));
    assert_eq!(filters, json!(["status >= 500", "NOT ok", null]));
    assert!(offered[0]["notes"].to_string().contains("duplicates"));
    let slowest = rows(address, &ask(0, "slowest")["queries"][0]);
    assert!(slowest[0].as_array().expect("a row").contains(&json!(503)));
    for (at, (job, reason)) in (1..).zip(refused) {
        let answer = ask(at, "n");
        let given = answer["reason"].as_str().unwrap_or_default();
        assert!(given.contains(reason), "{job}: {answer}");
    }
}
