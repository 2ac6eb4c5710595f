//! The routes of the workbench. `security` tests their rights, and `page` the web UI on top of
//! them.

use std::net::SocketAddr;
use std::thread;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, Peer};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::http::{get_json, send};
use streamgauge_tests::process::{poll, status_bytes};

use crate::{TIME_MAX, fill, on};

pub fn post(address: SocketAddr, path: &str, body: &Value) -> (u16, Value) {
    let (status, answer) = send(address, "POST", path, &[], body.to_string().as_bytes());
    (status, answer.body.parse().expect("JSON"))
}

pub fn ok(address: SocketAddr, path: &str, body: &Value) -> Value {
    let (status, answer) = post(address, path, body);
    assert_eq!(status, 200, "{path} {body}: {answer}");
    answer
}

pub fn query(address: SocketAddr, sql: &str) -> Value {
    ok(address, "/api/queries", &json!({ "sql": sql }))
}

/// Applies the declaration that is proposed for a statement.
fn save(address: SocketAddr, sql: &str, topic: &str) {
    let proposal = ok(
        address,
        "/api/queries/declaration",
        &json!({ "sql": sql, "topic": topic }),
    );
    let applied = ok(
        address,
        "/api/jobs",
        &json!({ "declaration": proposal["declaration"] }),
    );
    assert_eq!(applied["jobs"][0]["done"], "created");
}

pub fn comes_to(address: SocketAddr, sql: &str, rows: &Value) {
    let ask = || post(address, "/api/queries", &json!({ "sql": sql })).1;
    let equal = poll(TIME_MAX, || (ask()["rows"] == *rows).then_some(()));
    equal.unwrap_or_else(|| panic!("{sql}: {} instead of {rows}", ask()));
}

#[test]
fn a_request_can_name_a_time_zone() {
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-zone", &[]);
    fill(&broker.bootstrap(), "orders", "1", 3);
    let sql = "SELECT max(hour(`time`)) FROM orders WHERE `time` < now()";
    let ask = |zone| {
        post(
            broker.http_address(),
            "/api/queries",
            &json!({ "sql": sql, "time_zone": zone }),
        )
    };
    assert_eq!(ask("UTC").1["rows"], json!([[22]]));
    assert_eq!(ask("Asia/Tokyo").1["rows"], json!([[7]]));
    assert_eq!(ask("Mars/Olympus").0, 400);
}

#[test]
fn a_saved_query_gives_the_rows_of_its_preview() {
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-saved", &[]);
    let address = broker.http_address();
    fill(&broker.bootstrap(), "orders", "1", 200);
    for (topic, sql, order, read) in [
        (
            "minutes",
            "SELECT shop, sum(id) FROM orders GROUP BY 1, TUMBLE(`time`, INTERVAL '1' MINUTE)",
            "ORDER BY 2",
            "SELECT window_start, window_end, shop, sum_id FROM minutes ORDER BY 4",
        ),
        (
            "totals",
            "SELECT shop, count(*) FROM orders GROUP BY shop",
            "ORDER BY 1",
            "SELECT shop, `count` FROM totals ORDER BY 1",
        ),
        (
            "large",
            "SELECT id * 2 FROM orders WHERE id > 190",
            "ORDER BY 1",
            "SELECT * FROM large ORDER BY id_2",
        ),
    ] {
        let preview = query(address, &format!("{sql} {order}"));
        assert!(preview["rows"][2].is_array(), "{preview}");
        save(address, sql, topic);
        comes_to(address, read, &preview["rows"]);
    }
}

#[test]
fn a_request_destroys_nothing_by_mistake() {
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-mistakes", &[]);
    let address = broker.http_address();
    fill(&broker.bootstrap(), "orders", "1", 3);
    fill(&broker.bootstrap(), "plain", "1", 3);
    let over_plain =
        json!({ "declaration": "{ topic: plain, sql: SELECT DISTINCT shop FROM orders }" });
    assert_eq!(post(address, "/api/jobs", &over_plain).0, 409);
    save(
        address,
        "SELECT id FROM orders UNION ALL SELECT id FROM plain ORDER BY 1 LIMIT 2",
        "ids",
    );
    assert_eq!(
        send(
            address,
            "DELETE",
            "/api/jobs/ids",
            &[],
            br#"{"dry_run":true}"#
        )
        .0,
        400
    );
    assert_eq!(send(address, "DELETE", "/api/jobs/plain", &[], b"").0, 400);
    comes_to(address, "SELECT count(*) FROM ids", &json!([[6]]));
}

#[test]
fn an_answer_names_the_limit_that_ended_it() {
    let limits = [
        "rows.max=100",
        "scan.bytes.max=1500000",
        "state.bytes.max=500000",
    ];
    let limits = limits.map(|limit| format!("streamgauge.query.{limit}"));
    let broker = Broker::start_peer(
        Peer::Streamgauge,
        "queries-limits",
        &limits.each_ref().map(String::as_str),
    );
    fill(&broker.bootstrap(), "orders", "1", 80_000);
    for (sql, limit) in [
        ("SELECT id FROM orders LIMIT 100", Value::Null),
        ("SELECT id FROM orders LIMIT 101", json!("rows")),
        ("SELECT count(*) FROM orders", json!("bytes")),
        (
            "SELECT id FROM orders ORDER BY id % 7 LIMIT 1 OFFSET 70000",
            json!("memory"),
        ),
    ] {
        let summary = query(broker.http_address(), sql)["summary"].take();
        assert_eq!(summary["limit"], limit, "{sql}: {summary}");
        assert!(
            summary["records"].as_u64() < Some(80_000) && summary["rows"].as_u64() <= Some(100)
        );
    }
    let (status, wrong) = post(
        broker.http_address(),
        "/api/queries",
        &json!({ "sql": "SELECT\n nope(id) FROM orders" }),
    );
    let error = &wrong["errors"][0];
    assert_eq!(
        (status, &error["line"], &error["column"]),
        (400, &json!(2), &json!(2))
    );
}

#[test]
fn producers_and_jobs_go_on_beside_four_endless_queries() {
    const STATE_BYTES: u64 = 16 << 20;
    let limits = [
        "streamgauge.query.time.max.ms=12000",
        &format!("streamgauge.query.state.bytes.max={STATE_BYTES}"),
    ];
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-endless", &limits);
    let (address, bootstrap) = (broker.http_address(), broker.bootstrap());
    fill(&bootstrap, "big", "1", 10_000);
    fill(&bootstrap, "orders", "1", 1);
    save(address, "SELECT id FROM orders", "ids");
    let before = status_bytes(broker.pid(), "VmHWM:");
    let endless = json!({ "sql": "SELECT count(*) FROM big a JOIN big b ON a.id + b.id < 0" });
    thread::scope(|scope| {
        // One of five is refused, so the other four are running then.
        let mut queries =
            Vec::from_iter((0..5).map(|_| scope.spawn(|| post(address, "/api/queries", &endless))));
        let refused = poll(TIME_MAX, || queries.iter().position(|it| it.is_finished()));
        let (status, answer) = queries.remove(refused.unwrap()).join().unwrap();
        assert_eq!(status, 429, "{answer}");
        on(&bootstrap, &["produce", "orders"], "{\"id\":7}");
        let results = on(
            &bootstrap,
            &["consume", "ids", "--from-beginning", "-n", "2"],
            "",
        );
        assert!(results.contains("{\"id\":7}"), "{results}");
        assert!(queries.iter().all(|it| !it.is_finished()));
        for query in queries {
            let (_, answer) = query.join().unwrap();
            assert_eq!(answer["summary"]["limit"], "time", "{answer}");
        }
    });
    let growth = status_bytes(broker.pid(), "VmHWM:") - before;
    assert!(growth < 4 * 4 * STATE_BYTES, "{growth}");
}

#[test]
fn any_broker_queries_and_changes_the_whole_cluster() {
    let cluster = Cluster::start("queries-cluster");
    fill(&cluster.bootstrap(), "orders", "6", 20_000);
    for id in NODES {
        let (address, name) = (cluster.http_address(id), format!("topic-{id}"));
        comes_to(
            address,
            "SELECT count(*), sum(id) FROM orders",
            &json!([[20_000, 199_990_000]]),
        );
        ok(
            address,
            "/api/topics",
            &json!({ "name": name, "partitions": 3 }),
        );
        for key in ["a", "b", "c", "d"] {
            ok(
                address,
                &format!("/api/topics/{name}/records"),
                &json!({ "key": key, "value": "{}" }),
            );
        }
        let shown = get_json(address, &format!("/api/topics/{name}/records?time=1"));
        assert_eq!(shown["records"].as_array().map(Vec::len), Some(4));
        let reset = ok(
            address,
            "/api/groups/g/offsets",
            &json!({ "to": "latest", "topics": [name] }),
        );
        let new = reset["partitions"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|it| it["new"].as_u64());
        assert_eq!(new.sum::<u64>(), 4);
    }
}
