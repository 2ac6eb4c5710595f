//! Reads of rows by their keys, over HTTP and in SQL. The tests of `broker/results` compare the
//! listings with scans.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::messages::{
    EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest,
};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::http::{get, get_json, send};
use streamgauge_tests::process::poll;
use streamgauge_tests::random::Random;
use streamgauge_tests::requests::{produce, text};
use streamgauge_tests::wire::Wire;

use crate::routes::{comes_to, ok, post, query};
use crate::{TIME_MAX, on, try_on};

const TOTALS: &str = "topic: totals\npartitions: 1\n\
                      sql: SELECT card, sum(amount) AS total FROM payments GROUP BY card\n";
/// Each as JSON and in SQL. Many are equal to others of another type or spelling.
const CARDS: [(&str, &str); 19] = [
    ("7", "7.0"),
    ("\"7\"", "'7'"),
    ("\" 07\"", "7"),
    ("7.5", "7.50"),
    ("-3", "-3"),
    ("null", "NULL"),
    ("\"null\"", "'null'"),
    ("true", "TRUE"),
    ("\"true\"", "'true'"),
    ("\"\"", "''"),
    ("\"a&b=é+\\\"\"", "'a&b=é+\"'"),
    ("1700000000", "1700000000000"),
    ("\"2023-11-14T22:13:20Z\"", "'2023-11-14T23:13:20+01:00'"),
    ("\"2023-11-14 22:13:20.000\"", "1700000000"),
    ("20270102", "'2027-01-02'"),
    ("\"2027-01-02\"", "DATE '2027-01-02'"),
    ("\"20270102\"", "TIMESTAMP '2027-01-02 00:00:00'"),
    ("89014103211118510720", "89014103211118510720"),
    ("\"89014103211118510721\"", "89014103211118510721"),
];
/// The name, the rest of the declaration, and the condition that completes the key.
const JOBS: [(&str, &str, &str); 6] = [
    (
        "totals",
        "group_by: [card]\naggregate: { n: sum(amount) }",
        "",
    ),
    (
        "in_avro",
        "group_by: { card: CAST(card AS STRING) }\naggregate: { n: sum(amount) }\nformat: avro",
        "",
    ),
    (
        "positive",
        "group_by: [shop, card]\naggregate: { n: sum(amount) }\nhaving: n > 0",
        "AND shop IN (0, '1')",
    ),
    (
        "minutes",
        "group_by: [card]\naggregate: { n: sum(amount) }\ntime: { field: at }\n\
         window: { tumbling: 1m }\nkey: group\nemit: on_change",
        "",
    ),
    (
        "sessions",
        "group_by: [card]\naggregate: { n: sum(amount) }\ntime: { field: at }\n\
         window: { session: 15s }\nkey: group\nemit: on_change",
        "",
    ),
    (
        "newest",
        "sql: SELECT card, amount AS n FROM payments \
         QUALIFY row_number() OVER (PARTITION BY card ORDER BY `at` DESC) = 1",
        "",
    ),
];

fn condition(random: &mut Random) -> String {
    let [one, other] = [(); 2].map(|()| random.one_of(&CARDS).1);
    // A list that mixes timestamps with other values makes the query scan.
    let is_time = |it: &str| it.starts_with("DATE") || it.starts_with("TIMESTAMP");
    let is_mixed = is_time(one) != is_time(other);
    match random.below(7) {
        0 if !is_mixed => format!("card IN ({one}, {other})"),
        1 => format!("(card = {one} OR {other} = card)"),
        2 => "card IS NULL".to_owned(),
        3 => format!("n > 2 AND card IS NOT DISTINCT FROM {one}"),
        _ => format!("card = {}", one.replace("NULL", "'none'")),
    }
}

/// The sorted rows, and the number of records that were read.
fn rows_of(answer: &Value) -> (Vec<String>, u64) {
    let rows = answer["rows"].as_array().unwrap().iter();
    let mut rows = Vec::from_iter(rows.map(Value::to_string));
    rows.sort();
    (rows, answer["summary"]["records"].as_u64().unwrap())
}

#[test]
fn queries_by_key_have_the_rows_of_a_scan_and_read_few_records() {
    if only_streamgauge("jobs") {
        return;
    }
    let broker = Broker::start("queries-by-key");
    let (address, bootstrap) = (broker.http_address(), broker.bootstrap());
    on(&bootstrap, &["topic", "create", "payments", "-p", "1"], "");
    for (topic, rest, _) in JOBS {
        let job = format!("topic: {topic}\nfrom: {{ topic: payments }}\npartitions: 2\n{rest}\n");
        on(&bootstrap, &["apply", "-f", "-"], &job);
    }
    let (mut random, mut at, mut rows) = (Random::new(1), 1_700_000_000, 0);
    for round in 0..3 {
        let mut payments = String::new();
        let known = Vec::from_iter((0..100).map(|_| random.one_of(&CARDS).0.to_owned()));
        let others = (0..200).map(|number| format!("\"other-{number}\""));
        // The cards of the last records show that a job has caught up in both its partitions.
        let last = (0..8).map(|number| format!("\"last-{round}-{number}\""));
        for card in known.into_iter().chain(others).chain(last) {
            let (shop, amount) = (random.below(2), random.below(9) as i64 - 4);
            let amount = if card.contains("last") { 1 } else { amount };
            at += 1;
            payments += &format!(r#"{{"card":{card},"shop":{shop},"amount":{amount},"at":{at}}}"#);
            payments.push('\n');
        }
        on(&bootstrap, &["produce", "payments"], &payments);
        for (topic, job, rest) in JOBS {
            let last = format!("CAST(card AS STRING) LIKE 'last-{round}-%'");
            let has_totals = !job.contains("session");
            let (column, expected) = match has_totals {
                true => ("count(*)", json!([[8]])),
                false => ("n", json!(vec![[1]; 8])),
            };
            let sql = format!("SELECT {column} FROM {topic} WHERE {last}");
            comes_to(address, &sql, &expected);
            for _ in 0..test_scale::count(8, 80) {
                let columns = ["*", "card, n", "count(*), sum(n)"];
                let columns = random.one_of(&columns[..2 + usize::from(has_totals)]);
                let sql = format!(
                    "SELECT {columns} FROM {topic} WHERE {} {rest}",
                    condition(&mut random)
                );
                let (found, read) = rows_of(&query(address, &sql));
                // A period rules out the index.
                let scan = ok(address, "/api/queries", &json!({ "sql": sql, "from": 1 }));
                let (expected, scanned) = rows_of(&scan);
                assert_eq!(found, expected, "{sql}");
                assert!(2 * read < scanned, "{sql}: {read} of {scanned} records");
                rows += found.len();
            }
        }
    }
    assert!(rows > 150, "{rows}");
    // The window of the last payment is revised, and counts once.
    let total = |topic: &str| format!("SELECT sum(n) FROM {topic} WHERE card = 'revised'");
    for count in 1..3 {
        let payment = json!({ "card": "revised", "shop": 0, "amount": 1, "at": at });
        on(&bootstrap, &["produce", "payments"], &payment.to_string());
        comes_to(address, &total("minutes"), &json!([[count]]));
    }
    for (rows, expected) in [
        (
            "SELECT DISTINCT n FROM minutes WHERE card = 'revised'",
            json!([[2]]),
        ),
        (
            "SELECT n FROM minutes WHERE card = 'revised' UNION SELECT 2",
            json!([[2]]),
        ),
    ] {
        assert_eq!(query(address, rows)["rows"], expected, "{rows}");
    }
    let count = |rows: &str| rows_of(&query(address, rows)).0.len();
    let twice = "SELECT n FROM minutes UNION ALL SELECT n FROM minutes";
    assert_eq!(count(twice), 2 * count("SELECT n FROM minutes"));
    let (status, refusal) = post(
        address,
        "/api/queries",
        &json!({ "sql": total("sessions") }),
    );
    assert!(
        status == 400 && refusal.to_string().contains("key: window"),
        "{refusal}"
    );
    // Names in another letter case, and aliases, are bound as in a scan.
    for sql in [
        "SELECT N FROM totals WHERE CARD = 'last-0-0'",
        "SELECT N FROM totals WHERE card = 'last-0-0'",
        "SELECT n * 1 AS m FROM totals WHERE card = 'last-0-0' AND m > 0",
    ] {
        assert_eq!(
            rows_of(&query(address, sql)),
            (vec!["[1]".to_owned()], 1),
            "{sql}"
        );
    }
    let none = query(address, "SELECT * FROM totals WHERE card = 'none'");
    assert_eq!((&none["rows"], &none["warnings"]), (&json!([]), &json!([])));
}

fn pay(bootstrap: &str, cards: Range<usize>) {
    let payments = cards.map(|card| format!("{{\"card\":\"c{card}\",\"amount\":5}}\n"));
    on(
        bootstrap,
        &["produce", "payments"],
        &String::from_iter(payments),
    );
}

/// Waits until a broker has this total for a card, and then asks in SQL too.
#[track_caller]
fn comes_to_total(address: SocketAddr, bootstrap: &str, card: usize, total: i64) {
    let row = json!({ "card": format!("c{card}"), "total": total });
    let expected = json!({ "total": 1, "results": [row], "next": null }).to_string();
    let target = format!("/api/topics/totals/results?card=c{card}");
    let ask = || send(address, "GET", &target, &[], b"").1.body;
    let found = poll(TIME_MAX, || (ask() == expected).then_some(()));
    assert!(found.is_some(), "{} instead of {expected}", ask());
    let sql = format!("SELECT * FROM totals WHERE card = 'c{card}'");
    let output = try_on(bootstrap, &["sql", "-o", "table", &sql], "");
    let printed = format!("{}{}", output.stdout, output.stderr);
    assert!(printed.contains("1 row. Read 1 record "), "{printed}");
    assert_eq!(on(bootstrap, &["sql", &sql], ""), format!("{row}\n"));
}

/// The files of a broker's indexes. Those that are written anew have other names.
fn index_files(data_dir: &Path) -> BTreeSet<PathBuf> {
    let topics = fs::read_dir(data_dir.join("results.cache/keys")).unwrap();
    let files = topics.flat_map(|it| fs::read_dir(it.unwrap().path()).unwrap());
    files.map(|it| it.unwrap().path()).collect()
}

#[test]
fn the_index_survives_a_change_of_leader_and_a_restart() {
    const LAST: usize = 19_999;
    let mut cluster = Cluster::start("queries-by-key-cluster");
    cluster.create_topic("payments", 1);
    on(&cluster.bootstrap(), &["apply", "-f", "-"], TOTALS);
    pay(&cluster.bootstrap(), 0..LAST + 1);
    let check = |cluster: &Cluster, card, total| {
        for id in cluster.ready() {
            comes_to_total(
                cluster.http_address(id),
                &cluster.address(id).to_string(),
                card,
                total,
            );
        }
    };
    check(&cluster, LAST, 5);
    let files = |cluster: &Cluster| NODES.map(|id| index_files(&cluster.data_dir(id)));
    let before = files(&cluster);
    assert!(before.iter().all(|it| it.len() > 1), "{before:?}");

    let leader = cluster.leader("totals", 0);
    cluster.kill(leader);
    assert_ne!(cluster.leader("totals", 0), leader);
    pay(&cluster.bootstrap(), 7..8);
    check(&cluster, 7, 10);
    cluster.launch(leader);
    cluster.wait_until_whole();
    check(&cluster, 7, 10);
    check(&cluster, 8, 5);

    // Two brokers have no replica from now on.
    cluster.reassign("totals", 0, Some(&[leader]));
    cluster.wait_until_moved(TIME_MAX);
    pay(&cluster.bootstrap(), 8..9);
    check(&cluster, 8, 10);
    check(&cluster, 9, 5);
    assert_eq!(files(&cluster), before);
}

#[test]
fn a_write_counts_at_once_unless_its_transaction_is_open_or_aborted() {
    if only_streamgauge("jobs") {
        return;
    }
    let broker = Broker::start("queries-by-key-aborted");
    let (address, bootstrap) = (broker.http_address(), broker.bootstrap());
    on(&bootstrap, &["topic", "create", "payments", "-p", "1"], "");
    on(&bootstrap, &["apply", "-f", "-"], TOTALS);
    pay(&bootstrap, 0..3);
    comes_to_total(address, &bootstrap, 2, 5);
    let check = |total: i64| {
        let listed = get_json(address, "/api/topics/totals/results?card=c1");
        assert_eq!(listed["results"], json!([{ "card": "c1", "total": total }]));
        let answer = query(address, "SELECT total FROM totals WHERE card = 'c1'");
        assert_eq!(rows_of(&answer), (vec![format!("[{total}]")], 1));
    };
    let row = |batch: BatchBuilder, total: i64| {
        let value = format!(r#"{{"card":"c1","total":{total}}}"#);
        let batch = batch.record(1, Some(br#"{"card":"c1"}"#), Some(value.as_bytes()));
        produce("totals", 0, batch.build().unwrap())
    };
    let fetches = || {
        let metrics = get(address, "/metrics", &[]).body;
        let counts = metrics
            .lines()
            .filter(|it| it.contains("totalfetchrequests_total "));
        counts.map(str::to_owned).next().unwrap()
    };
    let (mut wire, fetched) = (Wire::connect(broker.address()), fetches());
    for total in 6..10 {
        wire.ask(9, &row(BatchBuilder::new(), total)).unwrap();
        check(total);
    }
    assert_eq!(fetches(), fetched, "a query has sampled its topic");
    let find = FindCoordinatorRequest::default()
        .with_key(text("t"))
        .with_key_type(1);
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(text("t")))
        .with_transaction_timeout_ms(600_000);
    let producer = poll(TIME_MAX, || {
        wire.ask(3, &find)?;
        wire.ask(4, &init).filter(|it| it.error_code == 0)
    });
    let (id, epoch) = producer
        .map(|it| (it.producer_id, it.producer_epoch))
        .unwrap();
    let batch = BatchBuilder::new().producer(id.0, epoch, 0).transactional();
    let request = row(batch, 99).with_transactional_id(Some(text("t")));
    let code = |wire: &mut Wire| {
        Some(wire.ask(12, &request)?.responses[0].partition_responses[0].error_code)
    };
    poll(TIME_MAX, || code(&mut wire).filter(|it| *it == 0)).unwrap();
    check(9);
    let abort = EndTxnRequest::default()
        .with_transactional_id(text("t"))
        .with_producer_id(id)
        .with_producer_epoch(epoch);
    assert_eq!(wire.ask(5, &abort).unwrap().error_code, 0);
    // The job's next result is visible only after the marker.
    pay(&bootstrap, 2..3);
    comes_to_total(address, &bootstrap, 2, 10);
    check(9);
}
