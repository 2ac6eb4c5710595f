//! Queries whose state exceeds their memory.

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, Peer, streamgauge};
use streamgauge_tests::http::send;
use streamgauge_tests::process::run;

use crate::{TIME_MAX, fill, on};

#[test]
fn groups_past_the_memory_limit_are_exact_or_fail_for_want_of_a_disk() {
    let limit = ["streamgauge.query.state.bytes.max=1048576"];
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-spill", &limit);
    let bootstrap = broker.bootstrap();
    fill(&bootstrap, "orders", "1", 40_000);
    let groups = "SELECT id % 39999 AS k, count(*) AS n FROM orders GROUP BY 1";
    for (sql, n) in [
        (&*format!("SELECT count(*) AS n FROM ({groups})"), 39_999),
        (
            &*format!("SELECT n FROM ({groups}) ORDER BY n DESC LIMIT 1"),
            2,
        ),
        (
            "SELECT count(DISTINCT concat(repeat(shop, 90), id)) AS n FROM orders",
            40_000,
        ),
        (
            "SELECT count(*) AS n FROM (SELECT count(*) FROM orders WHERE _offset < 4000 \
             GROUP BY concat(repeat(shop, 900), id), TUMBLE(`time`, INTERVAL '7' DAY))",
            4_000,
        ),
    ] {
        let printed = on(&bootstrap, &["sql", sql, "--max-memory", "1"], "");
        assert_eq!(printed.trim(), json!({ "n": n }).to_string(), "{sql}");
        let body = json!({ "sql": sql }).to_string();
        let (_, answer) = send(
            broker.http_address(),
            "POST",
            "/api/queries",
            &[],
            body.as_bytes(),
        );
        let answer: Value = answer.body.parse().unwrap();
        assert_eq!(
            (&answer["rows"], &answer["summary"]["limit"]),
            (&json!([[n]]), &Value::Null),
            "{answer}"
        );
    }
    for (memory, fits) in [("1", false), ("64", true)] {
        let mut command = streamgauge();
        command.env("TMPDIR", "/nonexistent");
        command.args(["sql", "SELECT DISTINCT id FROM orders", "-b", &bootstrap]);
        command.args(["--max-memory", memory]);
        let ended = run(command, TIME_MAX);
        let has_error = ended
            .stderr
            .contains("cannot write a temporary file in /nonexistent");
        assert_eq!(
            (ended.status.success(), has_error),
            (fits, !fits),
            "{}",
            ended.stderr
        );
    }
}
