//! Queries that skip zones of their topics. The aggregator's tests compare the rules with
//! scans.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::SystemTime;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, Peer};
use streamgauge_tests::cluster::{Cluster, NODES};

use crate::on;
use crate::routes::{ok, query};

const SCAN_LIMIT: &str = "streamgauge.query.scan.bytes.max=3000000";
const RECENT: &str = "SELECT count(*) FROM big WHERE t >= to_timestamp(1700007900)";

/// Appends records of a kilobyte, whose times are a second apart.
fn append(bootstrap: &str, partition: &str, ids: Range<i64>) {
    let padding = "x".repeat(1000);
    let record = |id| json!({ "id": id, "t": 1_700_000_000 + id, "padding": padding });
    let records = String::from_iter(ids.map(|id| format!("{}\n", record(id))));
    let arguments = ["produce", "big", "--partition", partition];
    on(bootstrap, &arguments, &records);
}

/// The topic is past the scan limit, and its first record is out of order.
fn fill(bootstrap: &str) {
    on(bootstrap, &["topic", "create", "big", "-p", "2"], "");
    append(bootstrap, "0", 9000..9001);
    append(bootstrap, "0", 0..4000);
    append(bootstrap, "1", 4000..8000);
}

#[track_caller]
fn check(address: SocketAddr, sql: &str, rows: Value) {
    let answer = query(address, sql);
    let found = (&answer["rows"], &answer["summary"]["limit"]);
    assert_eq!(found, (&rows, &Value::Null), "{sql}: {answer}");
}

fn check_newest(address: SocketAddr) {
    check(address, RECENT, json!([[101]]));
    for (clauses, rows) in [
        ("ORDER BY t DESC LIMIT 2", json!([[9000], [7999]])),
        ("ORDER BY _timestamp DESC, id DESC LIMIT 1", json!([[7999]])),
        ("WHERE id < 7000 ORDER BY t DESC LIMIT 1", json!([[6999]])),
        ("ORDER BY _offset DESC LIMIT 1", json!([[3999]])),
        ("WHERE t >= 1700007999", json!([[9000], [7999]])),
        ("LIMIT 1", json!([[9000]])),
        ("WHERE _partition = 0 LIMIT 1 OFFSET 1500", json!([[1499]])),
    ] {
        check(address, &format!("SELECT id FROM big {clauses}"), rows);
    }
}

#[test]
fn recent_records_are_exact_past_the_scan_limit() {
    let mut broker = Broker::start_peer(Peer::Streamgauge, "queries-skipping", &[SCAN_LIMIT]);
    let (address, bootstrap) = (broker.http_address(), broker.bootstrap());
    fill(&bootstrap);
    check_newest(address);
    append(&bootstrap, "0", 7890..7910);
    check(address, RECENT, json!([[111]]));
    broker.kill_and_restart();
    assert_eq!(on(&bootstrap, &["sql", RECENT], ""), "{\"count\":111}\n");

    on(&bootstrap, &["topic", "delete", "big"], "");
    on(&bootstrap, &["topic", "create", "big", "-p", "2"], "");
    append(&bootstrap, "1", 7900..8000);
    append(&bootstrap, "1", 0..3900);
    check(broker.http_address(), RECENT, json!([[100]]));
}

#[test]
fn a_limited_answer_has_the_newest_records_and_names_their_period() {
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-covered", &[SCAN_LIMIT]);
    let (address, bootstrap) = (broker.http_address(), broker.bootstrap());
    fill(&bootstrap);
    let sql = "SELECT max(id), count(*) FROM big";
    let answer = query(address, sql);
    let (summary, row) = (&answer["summary"], &answer["rows"][0]);
    assert_eq!(
        (&row[0], &summary["limit"]),
        (&json!(7999), &json!("bytes"))
    );
    let (from, to) = (&summary["covered"]["from"], &summary["covered"]["to"]);
    let ask = |body| ok(address, "/api/queries", &body);
    let period = ask(json!({ "sql": sql, "from": from, "to": to }));
    assert_eq!(period["summary"]["limit"], Value::Null, "{period}");
    assert!(period["rows"][0][1].as_u64() <= row[1].as_u64());
    // The period before it ends with the record before its first.
    let earlier = ask(json!({ "sql": sql, "to": from }));
    let count = period["rows"][0][1].as_u64().unwrap();
    assert_eq!(earlier["rows"][0][0], json!(7999 - count), "{earlier}");

    let none = query(address, "SELECT id FROM big WHERE t > now()");
    let warning = none["warnings"][0].as_str().unwrap();
    assert!(
        warning.contains("in sampled records, t is 1700007"),
        "{none}"
    );
}

/// Creates a topic whose records have these timestamps, counted from the one that it returns.
fn fill_with_times(bootstrap: &str, padding: usize, times: impl Iterator<Item = i64>) -> i64 {
    on(bootstrap, &["topic", "create", "big", "-p", "1"], "");
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
    let first_ms = now.as_millis() as i64 - 60_000;
    let records = String::from_iter(times.enumerate().map(|(id, time)| {
        let value = json!({ "id": id, "padding": "x".repeat(padding) }).to_string();
        format!(
            "{}\n",
            json!({ "value": value, "timestamp": first_ms + time })
        )
    }));
    on(bootstrap, &["produce", "big", "--format", "json"], &records);
    first_ms
}

#[test]
fn a_top_n_that_hits_a_limit_keeps_its_newest_rows() {
    let limit = ["streamgauge.query.state.bytes.max=4194304"];
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-fallback", &limit);
    let first_ms = fill_with_times(&broker.bootstrap(), 4000, 0..2500);
    // The second query has more rows than are kept between two passes.
    for (copies, is_covered) in [(1, true), (3, false)] {
        let sql = format!("SELECT id, repeat(padding, {copies}) FROM big ORDER BY _timestamp DESC");
        let answer = query(broker.http_address(), &sql);
        let (summary, rows) = (&answer["summary"], answer["rows"].as_array().unwrap());
        let ids = Vec::from_iter(rows.iter().map(|row| row[0].as_i64().unwrap()));
        let oldest = *ids.last().unwrap();
        assert_eq!(ids, Vec::from_iter((oldest..2500).rev()), "{summary}");
        let covered = json!({ "from": first_ms + oldest, "to": first_ms + 2500 });
        assert_eq!(
            (&summary["limit"], &summary["covered"]),
            (&json!("memory"), &json!(is_covered.then_some(covered)))
        );
    }
    // The interrupted pass has all rows of the one before, and more.
    for clauses in [
        "ORDER BY _timestamp",
        "WHERE id < 2000 ORDER BY _timestamp DESC",
    ] {
        let sql = format!("SELECT id, padding FROM big {clauses}");
        let answer = query(broker.http_address(), &sql);
        let (summary, warnings) = (&answer["summary"], answer["warnings"].to_string());
        assert!(summary["rows"].as_u64() > Some(900), "{sql}: {summary}");
        assert!(warnings.contains("before its newest"), "{sql}: {warnings}");
    }
}

#[test]
fn an_end_time_finds_late_records() {
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-late", &[]);
    let end = fill_with_times(&broker.bootstrap(), 100, (0..20_000).chain(0..5)) + 10;
    let (address, sql) = (broker.http_address(), "SELECT count(*) FROM big");
    let answer = ok(address, "/api/queries", &json!({ "sql": sql, "to": end }));
    assert_eq!(
        (&answer["rows"], &answer["warnings"]),
        (&json!([[15]]), &json!([]))
    );
    check(
        address,
        &format!("{sql} WHERE _timestamp < {end}"),
        json!([[15]]),
    );
}

#[test]
fn a_timestamp_from_a_wrong_clock_does_not_end_a_period() {
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-clock", &[SCAN_LIMIT]);
    // Almost every batch in this range begins with such a timestamp.
    let is_wrong = |id| id == 5 || (8_000..10_500).contains(&id) && id % 41 != 0;
    let times = (0..20_000).map(|id| if is_wrong(id) { 50_000 } else { id });
    let first_ms = fill_with_times(&broker.bootstrap(), 300, times);
    for end in [19_000, 30_000] {
        let sql = "SELECT id FROM big ORDER BY _timestamp DESC LIMIT 1";
        let body = json!({ "sql": sql, "to": first_ms + end });
        let answer = ok(broker.http_address(), "/api/queries", &body);
        let found = (&answer["rows"], &answer["summary"]["limit"]);
        assert_eq!(
            found,
            (&json!([[end.min(20_000) - 1]]), &Value::Null),
            "{answer}"
        );
    }
}

#[test]
fn any_broker_skips_by_the_bounds_of_the_leaders() {
    let cluster = Cluster::start_prepared("queries-bounds", &[SCAN_LIMIT], |_, _| {});
    fill(&cluster.bootstrap());
    for id in NODES {
        check_newest(cluster.http_address(id));
    }
}
