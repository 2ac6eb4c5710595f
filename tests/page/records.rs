//! The records behind a value, from a time on, and with a text: over the API, and in the browser
//! (`records.mjs`).

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_protocol::batch::{BatchBuilder, Header};
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT};
use streamgauge_tests::fetch::firefox;
use streamgauge_tests::http::{get_json, send};
use streamgauge_tests::process::poll;
use streamgauge_tests::requests;
use streamgauge_tests::wire::Wire;

use super::dashboards::on;
use super::{ANY_PORT, TIME_MAX, browser, visitor};

/// 2026-01-01T12:00:00Z.
const START_MS: i64 = 1_767_268_800_000;
const MINUTES: i64 = 40;

const JOBS: &str = "\
topic: sales
from: { topic: orders }
time: { field: at, idle_timeout: 1s }
group_by: [shop]
window: { tumbling: 1m }
aggregate: { orders: count(*) }
---
topic: unique
from: { topic: orders }
time: { field: at, idle_timeout: 1s }
distinct: { by: [at], within: 1h }
window: { tumbling: 1m }
aggregate: { orders: count(*) }
";

fn start(name: &str) -> Broker {
    Broker::start_with(name, &["num.partitions=1", ANY_PORT, NO_DISK_ALERT])
}

fn post(address: SocketAddr, path: &str, content_type: &str, body: &str) -> Value {
    let header = format!("Content-Type: {content_type}");
    let (status, answer) = send(address, "POST", path, &[&header], body.as_bytes());
    assert_eq!(status, 200, "{}", answer.body);
    answer.body.parse().expect("JSON")
}

fn order(half_seconds: i64) -> String {
    let shop = ["amber", "birch"][half_seconds as usize % 2];
    let order = json!({ "at": START_MS + half_seconds * 500, "shop": shop });
    format!("{order}\n")
}

fn await_first_count(address: SocketAddr, orders: i64) {
    let path = format!(
        "/api/topics/sales/results?shop=amber&to={}",
        START_MS + 60_000
    );
    let has = || get_json(address, &path)["results"][0]["orders"] == orders;
    assert!(poll(TIME_MAX, || has().then_some(())).is_some());
}

/// Two orders a second, in one request.
fn with_orders(name: &str) -> Broker {
    let broker = start(name);
    let address = broker.http_address();
    on(&broker, "topic create orders", "").expect_success("topic create");
    let orders = String::from_iter((0..MINUTES * 120).map(order));
    post(address, "/topics/orders", "application/x-ndjson", &orders);
    on(&broker, "apply -f -", JOBS).expect_success("apply");
    await_first_count(address, 60);
    broker
}

/// An order for the first minute, after so many large records.
fn send_late_order(address: SocketAddr, paddings: usize) {
    let at = START_MS + MINUTES * 60_000;
    let padding = json!({ "at": at, "shop": "cedar", "pad": "x".repeat(900_000) });
    for body in std::iter::repeat_n(padding.to_string(), paddings).chain([order(2)]) {
        post(address, "/topics/orders", "application/x-ndjson", &body);
    }
    await_first_count(address, 61);
}

/// Compares the records behind each value with its count.
fn assert_counts(address: SocketAddr) {
    let results = poll(TIME_MAX, || {
        let listed = get_json(address, "/api/topics/sales/results?shop=amber&order=oldest");
        let results = listed["results"].as_array()?.clone();
        (results.len() as i64 >= MINUTES - 1).then_some(results)
    });
    for (minute, result) in (0..).zip(results.expect("a result for each minute")) {
        let start = START_MS + minute * 60_000;
        let path = format!("/api/topics/sales/window?start={start}&key=%22amber%22");
        let found = get_json(address, &path);
        let found = [&found["count"], &found["is_complete"]];
        assert_eq!(found, [&result["orders"], &json!(true)], "minute {minute}");
    }
}

#[test]
fn the_records_behind_each_value_number_its_count() {
    let broker = with_orders("page-window-records");
    assert_counts(broker.http_address());
    send_late_order(broker.http_address(), 2);
    assert_counts(broker.http_address());
}

/// Jobs that do more with their records than to count them. `|` separates their fields.
const UNUSUAL_JOBS: [&str; 18] = [
    "from: { topic: calls } | distinct: { by: [id], within: 1m } | group_by: [code]",
    "from: { topic: calls } | distinct: { by: [id] } | where: code <> 1 | group_by: [code]",
    "from: { topic: calls } | distinct: { by: [id, code], within: 1h }",
    "from: { topic: calls, unnest: parts } | group_by: [size]",
    "from: { topic: calls, key_format: json } | group_by: { user: _key.user }",
    "from: { topic: calls } | group_by: [code, ok]",
    "from: { topic: job-5 } | time: { field: window_time, idle_timeout: 1s } | group_by: [ok]",
    "sql: SELECT count(*) AS n FROM (SELECT DISTINCT at, id FROM calls) \
     GROUP BY TUMBLE(at, INTERVAL '1' MINUTE) | time: { idle_timeout: 1s }",
    "sql: SELECT code, count(*) AS n FROM (SELECT * FROM calls QUALIFY ROW_NUMBER() OVER \
     (PARTITION BY id ORDER BY PROCTIME()) = 1) WHERE ok GROUP BY code, \
     TUMBLE(at, INTERVAL '1' MINUTE) | time: { idle_timeout: 1s }",
    // Each code recurs every 10 s, from the first record to the last.
    "from: { topic: calls } | distinct: { by: [code], within: 25s } | group_by: [ok]",
    // The copy that arrives first is the later one.
    "from: { topic: retries } | distinct: { by: [id], within: 1m } | group_by: [code]",
    "from: { topic: retries } | distinct: { by: [id] }",
    // A declared lateness also drops a copy that is more than `within` before the first to arrive.
    "from: { topic: retries } | distinct: { by: [id], within: 10s } | group_by: [code]",
    "from: { topic: retries } | distinct: { by: [id], within: 10s } | allowed_lateness: 0s \
     | time: { field: at, max_out_of_orderness: 20s, idle_timeout: 1s }",
    "from: { topic: calls } | distinct: { by: [code], within: 25s } | allowed_lateness: 1m",
    "from: { topic: resent } | group_by: [code]",
    "from: { topic: resent } | distinct: { by: [at], within: 1m } | group_by: [code]",
    "from: { topic: resent } | distinct: { by: [at] }",
];

#[test]
fn the_records_number_the_count_after_distinct_and_in_lists_and_keys() {
    let broker = start("page-window-unusual");
    let address = broker.http_address();
    // Ids come in threes, which cross the bounds of windows and groups, and return after 140 s.
    let calls = (0..48_i64).map(|n| {
        let (at, id) = (START_MS + n * 5_000, (n + 1) % 28 / 3);
        let parts = Vec::from_iter((0..n % 3).map(|size| json!({ "at": at, "size": size })));
        let id = (id != 2).then_some(id);
        let call = json!({ "at": at, "id": id, "code": n % 2, "ok": n % 5 > 0, "parts": parts });
        format!("{}|{call}\n", json!({ "user": n % 3 }))
    });
    let calls = String::from_iter(calls);
    on(&broker, "produce calls --key-separator |", &calls).expect_success("produce");
    // Each call arrives in two of three partitions.
    on(&broker, "topic create resent --partitions 3", "").expect_success("topic create");
    for partition in 0..3 {
        let lines = calls.split_inclusive('\n').enumerate();
        let own = String::from_iter(lines.filter(|it| it.0 % 3 != partition).map(|it| it.1));
        let produce = format!("produce resent --key-separator | --partition {partition}");
        on(&broker, &produce, &own).expect_success("produce");
    }
    let retries = (0..24_i64).flat_map(|id| {
        let at = |code: i64| START_MS + id * 10_000 + code * 15_000;
        [1, 0].map(|code| {
            format!(
                "{id}|{}\n",
                json!({ "at": at(code), "id": id, "code": code })
            )
        })
    });
    let retries = String::from_iter(retries);
    on(&broker, "produce retries --key-separator |", &retries).expect_success("produce");
    let jobs = UNUSUAL_JOBS.iter().enumerate().map(|(at, job)| {
        let mut text = format!("topic: job-{at}\n{}\n", job.replace(" | ", "\n"));
        if !job.contains("time:") {
            text += "time: { field: at, idle_timeout: 1s }\n";
        }
        if !job.starts_with("sql") {
            text += "window: { tumbling: 1m }\naggregate: { n: count(*) }\n";
        }
        text
    });
    on(&broker, "apply -f -", &Vec::from_iter(jobs).join("---\n")).expect_success("apply");
    let mut wrong = Vec::new();
    for (at, job) in UNUSUAL_JOBS.iter().enumerate() {
        let results = poll(TIME_MAX, || {
            let listed = get_json(address, &format!("/api/topics/job-{at}/results"));
            let results = listed["results"].as_array()?.clone();
            let is_late = |it: &Value| it["window_start"] == "2026-01-01T12:02:00.000Z";
            results.iter().any(is_late).then_some(results)
        });
        for result in results.unwrap_or_else(|| panic!("no results of {job}")) {
            let start = result["window_start"].as_str().expect("a window");
            let mut line = format!("topic window job-{at} --format json --start {start}");
            for name in ["code", "ok", "size", "user"] {
                line.extend(result.get(name).map(|it| format!(" --group {name}={it}")));
            }
            let output = on(&broker, &line, "");
            let found: Value = output.stdout.parse().unwrap_or_default();
            let is_exact = found["is_complete"] == true && found["is_approximate"] == false;
            if !is_exact || found["count"] != result["n"] {
                wrong.push(format!(
                    "{job}: {} for {result} {}",
                    found["count"], output.stderr
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_late_record_is_found_behind_more_than_the_search_limit() {
    let broker = with_orders("page-window-limit");
    send_late_order(broker.http_address(), 80);
    let path = format!("/api/topics/sales/window?start={START_MS}&key=%22amber%22");
    let found = get_json(broker.http_address(), &path);
    assert_eq!(
        [&found["count"], &found["is_complete"]],
        [&json!(61), &json!(true)]
    );
}

#[test]
fn pages_from_a_time_on_have_each_record_once_and_in_order() {
    let broker = start("page-time-lookup");
    on(&broker, "topic create t --partitions 3", "").expect_success("topic create");
    // Newer records come first, three share each timestamp, and every tenth is a tombstone.
    let lines = (600..900_i64).chain(0..600).map(|n| {
        let value = (n % 10 != 0).then(|| format!("{} {n}", ["Even", "Odd"][n as usize % 2]));
        let record = json!({ "key": n.to_string(), "value": value, "timestamp": START_MS + n / 3 });
        format!("{record}\n")
    });
    on(
        &broker,
        "produce t --format json",
        &String::from_iter(lines),
    )
    .expect_success("produce");
    for (filter, step) in [("", 1), ("odd", 2)] {
        let (mut keys, mut cursor) = (Vec::<i64>::new(), Some(String::new()));
        while let Some(next) = cursor {
            let path = format!(
                "/api/topics/t/records?time={}&filter={filter}&cursor={next}",
                START_MS + 101
            );
            let page = get_json(broker.http_address(), &path);
            let records = page["records"].as_array().expect("records").iter();
            keys.extend(records.map(|it| it["key"].as_str().unwrap().parse::<i64>().unwrap()));
            cursor = page["next"].as_str().map(str::to_owned);
        }
        assert!(keys.is_sorted_by_key(|n| n / 3), "{keys:?}");
        keys.sort_unstable();
        assert_eq!(keys, Vec::from_iter((303..900).step_by(step)));
    }
}

/// Follows `next` from the first page on. Returns the offsets, and how many pages were cut short.
fn offsets_in_pages(address: SocketAddr, route: &str) -> (Vec<i64>, usize) {
    let (mut offsets, mut cut, mut cursor) = (Vec::new(), 0, Some(String::new()));
    while let Some(next) = cursor {
        let page = get_json(address, &format!("/api/topics/t/{route}&cursor={next}"));
        assert_eq!(page["is_complete"], true, "{route} at {next}");
        let records = page["records"].as_array().expect("records").iter();
        offsets.extend(records.filter_map(|it| it["offset"].as_i64()));
        cut += usize::from(page["searched_since_ms"].is_i64());
        cursor = page["next"].as_str().map(str::to_owned);
    }
    (offsets, cut)
}

#[test]
fn pages_lead_through_a_topic_that_exceeds_the_scan_limit() {
    let limit = "streamgauge.query.scan.bytes.max=1500000";
    let settings = ["num.partitions=1", limit, ANY_PORT, NO_DISK_ALERT];
    let broker = Broker::start_with("page-search-limit", &settings);
    let address = broker.http_address();
    let mut wire = Wire::connect(broker.address());
    on(&broker, "topic create t", "").expect_success("topic create");
    // 6 MB that are no text. Only the headers of a few tombstones have the word.
    let (value, word) = (
        [0xff; 1_000],
        [Header {
            key: "why",
            value: Some(b"Rare"),
        }],
    );
    for first in (0..6_000).step_by(100) {
        let mut batch = BatchBuilder::new();
        for n in first..first + 100 {
            match n % 700 {
                0 => batch.push(START_MS + n / 3, None, None, &word),
                _ => batch.push(START_MS + n / 3, None, Some(&value), &[]),
            }
        }
        let request = requests::produce("t", 0, batch.build().expect("a batch"));
        wire.ask(9, &request).expect("a response");
    }
    let (found, cut) = offsets_in_pages(address, "tail?filter=rare");
    assert_eq!(found, Vec::from_iter((0..9).rev().map(|n| n * 700)));
    assert!(cut >= 3, "{cut}");
    let all = Vec::from_iter(0..6_000);
    for route in ["records?offset=0", "records?time=1", "tail?"] {
        let (mut found, _) = offsets_in_pages(address, route);
        if route == "tail?" {
            found.reverse();
        }
        assert!(found == all, "{route} has {} records", found.len());
    }
}

#[test]
fn records_with_any_timestamp_are_listed() {
    let broker = start("page-odd-times");
    let create = format!(
        "topic create t --config message.timestamp.after.max.ms={}",
        i64::MAX
    );
    on(&broker, &create, "").expect_success("topic create");
    let lines = [START_MS, START_MS * 1_000_000, i64::MAX - 1]
        .map(|timestamp| json!({ "value": "x", "timestamp": timestamp }).to_string());
    on(&broker, "produce t --format json", &lines.join("\n")).expect_success("produce");
    for (route, expected) in [
        ("records?offset=0", [0, 1, 2]),
        ("records?time=1", [0, 1, 2]),
        ("tail?", [2, 1, 0]),
    ] {
        assert_eq!(
            offsets_in_pages(broker.http_address(), route).0,
            expected,
            "{route}"
        );
    }
}

#[test]
fn a_job_that_has_read_all_of_an_old_topic_is_not_behind() {
    let broker = start("page-old-records");
    let address = broker.http_address();
    on(&broker, "produce orders", &(order(0) + &order(400))).expect_success("produce");
    on(&broker, "apply -f -", &JOBS.replace("1s", "1d")).expect_success("apply");
    await_first_count(address, 1);
    let awaits = |health: &str| {
        let verdict = || get_json(address, "/api/jobs/sales")["verdict"].take();
        let has = || (verdict()["health"] == health).then_some(());
        assert!(
            poll(Duration::from_secs(20), has).is_some(),
            "{}",
            verdict()
        );
    };
    awaits("healthy");
    // Old records that go on arriving are a delay of their sender.
    on(&broker, "produce orders", &order(402)).expect_success("produce");
    awaits("degraded");
}

#[test]
fn a_search_sees_the_values_of_avro() {
    let broker = start("page-search-avro");
    let address = broker.http_address();
    let schema = json!({ "type": "record", "name": "r", "fields": [
        { "name": "state", "type": { "type": "enum", "name": "s", "symbols": ["OPEN", "PAID"] } },
        { "name": "n", "type": "int" },
    ] });
    let body = json!({ "schema": schema.to_string() }).to_string();
    let id = post(
        address,
        "/subjects/t-value/versions",
        "application/json",
        &body,
    );
    assert_eq!(id["id"], 1);
    // After the id come the symbol's position and the number, both doubled.
    on(
        &broker,
        "produce t --lines",
        "\0\0\0\0\x01\x02\x54\n\0\0\0\0\x01\0\x22\n",
    )
    .expect_success("produce");
    for route in ["tail?", "records?offset=0&"] {
        for (text, offset) in [("paid", 0), ("42", 0), ("17", 1)] {
            let found = get_json(address, &format!("/api/topics/t/{route}filter={text}"));
            let offsets = found["records"].as_array().expect("records").iter();
            assert_eq!(
                Vec::from_iter(offsets.map(|it| &it["offset"])),
                [offset],
                "{route}{text}"
            );
        }
    }
}

#[test]
fn a_value_and_a_search_lead_to_their_records() {
    follow_records("page-records", browser());
}

#[test]
fn a_value_and_a_search_lead_to_their_records_in_firefox() {
    follow_records("page-records-firefox", firefox().and_then(visitor));
}

fn follow_records(name: &str, visit: Option<impl Fn(&str, SocketAddr)>) {
    let Some(visit) = visit else { return };
    let broker = with_orders(name);
    send_late_order(broker.http_address(), 2);
    apply_job_with_ambiguous_copies(&broker);
    visit("records", broker.http_address());
}

/// The copies of id 1 lie in two partitions and in two windows, so either window may count it.
fn apply_job_with_ambiguous_copies(broker: &Broker) {
    on(broker, "topic create copies --partitions 2", "").expect_success("topic create");
    for (partition, copy_s) in [(0, 59), (1, 61)] {
        let records = [(0, 30), (1, copy_s), (2, 200)];
        let lines = records.map(|(id, s)| json!({ "id": id, "at": START_MS + s * 1_000 }));
        let lines = String::from_iter(lines.map(|it| format!("{it}\n")));
        let produce = format!("produce copies --partition {partition}");
        on(broker, &produce, &lines).expect_success("produce");
    }
    let job = "topic: ambiguous\nfrom: { topic: copies }\ntime: { field: at, idle_timeout: 1s }\n\
               distinct: { by: [id], within: 1m }\nwindow: { tumbling: 1m }\n\
               aggregate: { n: count(*) }\n";
    on(broker, "apply -f -", job).expect_success("apply");
}
