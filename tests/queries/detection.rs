//! Text needs no typing: what `topic fields`, `sql` and `apply` detect, and what they print.

use streamgauge_tests::broker::{Broker, Peer};

use crate::{on, try_on};

const HEADER: &str = "id;Shop Name;amount;at";
const FORMAT: &str = r#"{ csv: [id, "Shop Name", amount: number, at], delimiter: ";" }"#;

fn start(name: &str) -> (Broker, String) {
    let broker = Broker::start_peer(Peer::Streamgauge, name, &[]);
    let bootstrap = broker.bootstrap();
    (broker, bootstrap)
}

#[test]
fn a_csv_file_is_queried_and_kept_as_a_job_by_what_is_printed() {
    let (_broker, bootstrap) = start("queries-csv");
    let run = |arguments: &[&str], input: &str| on(&bootstrap, arguments, input);
    let said = |arguments: &[&str], input: &str| try_on(&bootstrap, arguments, input).stderr;
    run(&["topic", "create", "sales", "-p", "6"], "");
    // The header is old, and in none of the first partitions.
    let header = format!(r#"{{"value":"{HEADER}","timestamp":1000000000000,"partition":5}}"#);
    run(&["produce", "sales", "--format", "json"], &header);
    for partition in 0..6 {
        let row = format!("00{partition};\"am\r\nber\";{partition}.5;2026-01-01T12:00:00Z\r\n");
        let arguments = ["produce", "sales", "--partition", &partition.to_string()];
        run(&arguments, &row);
    }
    let fields = said(&["topic", "fields", "sales"], "");
    let from = format!("from: {{ topic: sales, format: {FORMAT} }}");
    assert!(
        fields.contains(&from) && fields.contains("to be at."),
        "{fields}"
    );

    let sql = r#"SELECT "Shop Name" AS shop, sum(amount), min(id) FROM sales GROUP BY 1"#;
    let row = "{\"shop\":\"am\\nber\",\"sum_amount\":18,\"min_id\":\"000\"}\n";
    assert_eq!(run(&["sql", sql, "--since", "1h"], ""), row);
    assert_eq!(run(&["sql", sql, "--format", FORMAT], ""), row);
    assert!(said(&["sql", sql], "").contains(&from));
    let declaration = run(&["sql", sql, "--job", "totals"], "");
    assert_eq!(run(&["job", "test", "-f", "-"], &declaration), row);
    assert_eq!(
        run(&["apply", "-f", "-"], &declaration),
        "totals: created\n"
    );

    let statement = "SELECT sum(amount) AS n FROM sales";
    let named = ["apply", "--topic", "e", "-e", statement, "--format", FORMAT];
    assert_eq!(run(&named, ""), "e: created\n");
    assert!(!said(&named, "").contains("unreadable"));
    let lacking = "topic: n\nsql: SELECT sum(amount) AS n FROM sales\n";
    for arguments in [&["job", "test", "-f", "-"][..], &["apply", "-f", "-"]] {
        let warnings = said(arguments, lacking);
        assert!(warnings.contains(&from), "{warnings}");
    }

    // A second file repeats the header, and a row in its middle contradicts a type.
    let rows = "7;birch;1;2026-01-01T12:00:00Z\n".repeat(2_500);
    let file = format!("{HEADER}\n{rows}8;birch;n/a;2026-01-01T12:00:00Z\n{rows}");
    run(&["produce", "sales", "--partition", "0"], &file);
    let count = run(&["sql", "SELECT count(*) AS n FROM sales"], "");
    assert_eq!(count, "{\"n\":5007}\n");
    let warnings = said(&["sql", "SELECT sum(amount) FROM sales"], "");
    assert!(
        warnings.contains("column 'amount' is no number"),
        "{warnings}"
    );
}

#[test]
fn lines_envelopes_and_lists_have_fields_and_earlier_queries_still_work() {
    let (_broker, bootstrap) = start("queries-detection");
    let access = "192.0.2.7 - - [01/Jan/2026:12:00:01 +0000] \"GET / HTTP/1.1\" 200 5\n";
    let schema = r#"{"type":"struct","fields":[{"field":"day","type":"int32","name":"org.apache.kafka.connect.data.Date"}]}"#;
    let list = r#"[{"host":"a","values":[1]},{"host":"b","values":[2]}]"#;
    for (topic, lines) in [
        ("web", format!("{access}{access}reloading\n")),
        (
            "auth",
            "Jan  1 12:00:00 web sshd[7]: Accepted key\n".to_owned(),
        ),
        (
            "points",
            "cpu,host=a value=3,text=\"x\ny\" 1767268801\n".to_owned(),
        ),
        (
            "rows",
            format!(r#"{{"schema":{schema},"payload":{{"day":1}}}}"#),
        ),
        ("collectd", format!("{list}\n{list}\n")),
    ] {
        on(&bootstrap, &["produce", topic], &lines);
    }
    for (sql, value) in [
        ("sum(bytes) AS x FROM web", "10"),
        ("count(*) AS x FROM web", "3"),
        (
            "value AS x FROM web WHERE value LIKE 're%'",
            "\"reloading\"",
        ),
        ("app AS x FROM auth", "\"sshd\""),
        ("sum(value) AS x FROM points", "3"),
        ("text AS x FROM points", "\"x\\ny\""),
        ("day AS x FROM `rows`", "\"1970-01-02\""),
        ("payload.day AS x FROM `rows`", "1"),
        ("count(*) AS x FROM collectd WHERE host = 'b'", "2"),
    ] {
        let (sql, row) = (format!("SELECT {sql}"), format!("{{\"x\":{value}}}\n"));
        assert_eq!(on(&bootstrap, &["sql", &sql], ""), row, "{sql}");
        let declaration = on(&bootstrap, &["sql", &sql, "--job", "kept"], "");
        let tested = on(&bootstrap, &["job", "test", "-f", "-"], &declaration);
        assert_eq!(tested, row, "{declaration}");
    }
    let fields = try_on(&bootstrap, &["topic", "fields", "auth"], "").stderr;
    assert!(
        fields.contains("to be time") && fields.contains("format: syslog"),
        "{fields}"
    );
}

#[test]
fn a_job_of_a_query_declares_a_bound_only_if_it_waits_for_event_time() {
    let (_broker, bootstrap) = start("queries-timeless");
    on(&bootstrap, &["produce", "e"], "{\"k\":1}\n");
    for (sql, has_bound) in [
        ("SELECT k FROM e ORDER BY k DESC LIMIT 3", false),
        ("SELECT DISTINCT k FROM e", false),
        ("SELECT a.k FROM e a JOIN e b ON a.k = b.k", false),
        ("SELECT k, count(*) FROM e GROUP BY ROLLUP (k)", false),
        ("SELECT lag(k) OVER (ORDER BY _timestamp) FROM e", true),
    ] {
        let declaration = on(&bootstrap, &["sql", sql, "--job", "kept"], "");
        assert_eq!(
            declaration.contains("max_out_of_orderness"),
            has_bound,
            "{sql}"
        );
    }
}

#[test]
fn a_job_of_a_query_over_unordered_history_counts_it_all() {
    let (_broker, bootstrap) = start("queries-unordered");
    for (topic, minutes) in [("up", [1, 3, 5]), ("down", [5, 3, 1])] {
        let rows = minutes.map(|minute| format!("1,2026-01-01T12:0{minute}:00Z\n"));
        let file = format!("n,at\n{}", rows.concat());
        on(&bootstrap, &["produce", topic, "--partition", "0"], &file);
        let sql = format!("SELECT sum(n) FROM {topic} GROUP BY TUMBLE(at, INTERVAL '1' MINUTE)");
        let declaration = on(&bootstrap, &["sql", &sql, "--job", "kept"], "");
        assert!(declaration.contains("max_out_of_orderness: 5s"));
        assert!(!declaration.contains("allowed_lateness"));
        let tested = on(&bootstrap, &["job", "test", "-f", "-"], &declaration);
        assert_eq!(tested.lines().count(), 3, "{declaration}");
    }
}
