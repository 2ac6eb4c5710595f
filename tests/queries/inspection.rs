//! `SHOW TABLES`, `DESCRIBE`, `EXPLAIN` and `//` comments, in the command and over HTTP.

use serde_json::json;
use streamgauge_tests::broker::{Broker, Peer};

use crate::routes::{comes_to, ok, query};
use crate::{fill, on, try_on};

const PASTED: &str = "// The shop's orders\r\nSELECT count(*) AS n, // all of them\r\n  \
                      max(id // 2) AS half\r\nFROM orders // the topic\r\n";

#[test]
fn the_command_and_the_route_answer_without_running_a_query() {
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-inspection", &[]);
    let (bootstrap, address) = (broker.bootstrap(), broker.http_address());
    fill(&bootstrap, "shop-orders", "2", 6);
    let sql = |statement| on(&bootstrap, &["sql", "-o", "csv", statement], "");
    assert_eq!(sql("show tables;"), "name\nshop-orders\n");
    assert_eq!(
        query(address, "SHOW TABLES")["rows"],
        json!([["shop-orders"]])
    );

    let fields = sql("DESCRIBE shop-orders");
    assert!(
        fields.starts_with("field,types,present,example\nid,number,100%,"),
        "{fields}"
    );
    assert_eq!(query(address, "DESC `shop-orders`")["rows"][1][0], "shop");

    let explain = "EXPLAIN SELECT shop, sum(id) AS s FROM `shop-orders` GROUP BY 1 ORDER BY s DESC";
    let plan = sql(explain);
    assert!(
        plan.contains("sum(id)") && plan.contains("s DESC"),
        "{plan}"
    );
    let answer = query(address, explain);
    assert_eq!(answer["rows"][0], json!(["combine shop-orders"]));
    assert_eq!(answer["summary"]["records"], 0);

    for sql in ["SHOW TABLES", explain] {
        let validated = ok(address, "/api/queries/validate", &json!({ "sql": sql }));
        assert_eq!(validated["errors"], json!([]));
    }
    for (statement, error) in [
        ("EXPLAIN SELECT nope(id) FROM `shop-orders`", "sql:1:16"),
        ("DESCRIBE shop-order", "did you mean 'shop-orders'"),
        ("SHOW JOBS", "can be SHOW TABLES"),
        ("q.sql", "streamgauge sql < FILE"),
    ] {
        let refused = try_on(&bootstrap, &["sql", statement], "");
        assert!(
            !refused.status.success() && refused.stderr.contains(error),
            "{}",
            refused.stderr
        );
    }
}

#[test]
fn a_pasted_statement_runs_as_a_query_and_as_a_job() {
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-pasted", &[]);
    let bootstrap = broker.bootstrap();
    fill(&bootstrap, "orders", "1", 6);
    assert_eq!(on(&bootstrap, &["sql"], PASTED), "{\"n\":6,\"half\":2}\n");
    let file = broker.scratch_dir().join("totals.sql");
    std::fs::write(&file, PASTED).unwrap();
    on(&bootstrap, &["apply", "-f", file.to_str().unwrap()], "");
    comes_to(
        broker.http_address(),
        "SELECT n, half FROM totals",
        &json!([[6, 2]]),
    );

    let divided = try_on(&bootstrap, &["sql", "SELECT id // number\nFROM orders"], "");
    assert!(
        divided.stderr.contains("begin a comment with --"),
        "{}",
        divided.stderr
    );
}
