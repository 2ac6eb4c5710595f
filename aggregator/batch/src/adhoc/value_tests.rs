//! Queries over epoch times, and over texts that spell numbers or times.

use serde_json::{Value, json};
use streamgauge_catalog::check::compile;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_physical_plan::events::source_id;
use streamgauge_protocol::batch::BatchBuilder;

use super::tests::answer;
use crate::dry_run::DryRun;
use epochs::spellings;

/// 2026-01-01T12:00:00Z.
const NOON_S: i64 = 1_767_268_800;

/// No result shows `t` or `u` as it was read.
const OVER_TIMES: &[&str] = &[
    "SELECT CAST(t AS DATE) AS d, count(*) FROM s GROUP BY 1 ORDER BY d",
    "SELECT timestampdiff(HOUR, min(t), max(t)) FROM s",
    "SELECT hour(hi) FROM (SELECT max(x) AS hi FROM (SELECT t AS x FROM s))",
    "SELECT count(*) FROM s WHERE t > TIMESTAMP '2026-01-01 12:00:01'",
    "SELECT count(*) FROM s WHERE '2026-01-02' > t",
    "SELECT count(*) FROM s WHERE t >= DATE '2026-01-02'",
    "SELECT count(*) FROM s WHERE t BETWEEN '2026-01-01 12:00:01' AND '2026-01-02'",
    "SELECT count(*) FROM s WHERE t IN ('2026-01-01 12:00:00', TIMESTAMP '2026-01-02 12:00:01')",
    "SELECT count(*) FROM s HAVING max(t) > TIMESTAMP '2026-01-02 00:00:00'",
    "SELECT n FROM s WHERE u BETWEEN t AND t + INTERVAL '1' HOUR",
    "SELECT n FROM s WHERE t < u - INTERVAL '1' HOUR",
    "SELECT CASE t WHEN TIMESTAMP '2026-01-01 12:00:00' THEN 1 END AS x FROM s",
    "SELECT nullif(t, TIMESTAMP '2026-01-01 12:00:00') IS NULL AS x FROM s",
    "SELECT greatest(t, TIMESTAMP '2026-01-01 12:00:01') FROM s",
    "SELECT n FROM s ORDER BY t DESC",
    "SELECT n FROM (SELECT * FROM s ORDER BY t LIMIT 3) ORDER BY n",
    "SELECT n FROM s QUALIFY ROW_NUMBER() OVER (ORDER BY u DESC) = 1",
    "SELECT min_by(n, t), max_by(n, t) FROM s WHERE n IN (2, 3)",
    "SELECT count(*) FROM s GROUP BY TUMBLE(t, INTERVAL '1' HOUR) ORDER BY 1",
    "SELECT n, count(*) OVER (ORDER BY t RANGE INTERVAL '1' HOUR PRECEDING) FROM s ORDER BY n",
    "SELECT a.n, b.n AS m FROM s a JOIN s b ON a.k = b.k \
     AND b.t BETWEEN a.t AND a.t + INTERVAL '1' HOUR ORDER BY 1, 2",
    "SELECT a.n, b.n AS m FROM s a JOIN s b ON a.k = b.k AND a.t > b.u + INTERVAL '1' HOUR \
     ORDER BY 1, 2",
    "SELECT a.n FROM s a JOIN s b ON a.t = FLOOR(b.u TO HOUR) ORDER BY 1",
    "CREATE TABLE s (t TIMESTAMP); SELECT year(t), t > TIMESTAMP '2026-01-02' AS x FROM s",
];

#[test]
fn the_unit_of_a_time_changes_no_result() {
    let nanoseconds = |seconds: i64, below: i64| (NOON_S + seconds) * 1_000_000_000 + below;
    // The second and the third `t` differ only below the millisecond. Two `u` are the latest.
    let times = [
        [nanoseconds(0, 0), nanoseconds(60, 0)],
        [nanoseconds(1, 250_002_000), nanoseconds(2, 0)],
        [nanoseconds(1, 250_001_000), nanoseconds(90_000, 0)],
        [nanoseconds(86_401, 0), nanoseconds(90_000, 0)],
        [nanoseconds(1, 250_000_001), nanoseconds(0, 0)],
    ];
    let records = |spelling: usize| {
        Vec::from_iter((1..).zip(times).map(|(n, times)| {
            let [t, u] = times.map(|time| spellings(time).swap_remove(spelling));
            let record = format!(r#"{{"k":1,"n":{n},"t":{t},"u":{u}}}"#);
            record.parse::<Value>().unwrap()
        }))
    };
    // The test's JSON keeps the digits of texts and of whole numbers.
    for sql in OVER_TIMES {
        let expected = answer(sql, &records(0));
        assert!(
            !expected.0.is_empty() && expected.1.is_empty(),
            "{sql}: {expected:?}"
        );
        for spelling in [2, 4, 6, 7, 8] {
            assert_eq!(
                answer(sql, &records(spelling)),
                expected,
                "{sql}, {spelling}"
            );
        }
    }
    let rows = |sql: &str| {
        answer(sql, &records(0))
            .0
            .join("")
            .replace(['"', 'n', ':'], "")
    };
    assert_eq!(rows("SELECT n FROM s ORDER BY t"), "{1}{5}{3}{2}{4}");
    assert_eq!(rows(OVER_TIMES[15]), "{1}{3}{5}");
    assert_eq!(rows(OVER_TIMES[16]), "{4}");
}

/// Each orders the values of `<x>`, which `<y>` has too.
const ORDERS: &[&str] = &[
    "SELECT max(<x>) AS m FROM s",
    "SELECT min_by(k, <x>) AS m FROM s",
    "SELECT max_by(k, <x>, 2) AS m FROM s",
    "SELECT max(<x>) FILTER (WHERE k = 1) AS m FROM s",
    "SELECT k FROM s ORDER BY <x> DESC LIMIT 1",
    "SELECT v FROM (SELECT <x> AS v FROM s) ORDER BY v LIMIT 2",
    "SELECT v FROM (SELECT <x> AS v, count(*) AS c FROM s GROUP BY <x>) ORDER BY v LIMIT 2",
    "SELECT v FROM (SELECT n, last_value(<x>) AS v FROM s GROUP BY n) ORDER BY v LIMIT 2",
    "SELECT k FROM s QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY <x> DESC) = 1",
    "SELECT k FROM s QUALIFY RANK() OVER (ORDER BY k, <x>) <= 2",
    "SELECT k FROM s ORDER BY _timestamp, <x>",
    "SELECT max(<x>) OVER (ORDER BY _timestamp) AS m FROM s",
    "SELECT greatest(<x>, <y>) AS m FROM s",
    "SELECT least(<x>, <literal>) AS m FROM s",
    "SELECT <x> < <y> AS m FROM s",
    "SELECT k FROM s WHERE <x> >= <literal>",
    "SELECT k FROM s WHERE <x> BETWEEN <literal> AND <literal>",
    "SELECT n, count(*) AS c FROM s GROUP BY n HAVING last_value(<x>) >= <literal>",
    "SELECT a.k FROM s a JOIN s b ON a.k = b.k AND <a.x> >= <b.y>",
    "SELECT array_max(ARRAY[<x>, <y>]) AS m FROM s",
    "SELECT array_min(ARRAY[<x>, <y>]) AS m FROM s",
    "SELECT array_sort(ARRAY[<x>, <y>]) AS m FROM s",
    "SELECT c FROM s MATCH_RECOGNIZE (PARTITION BY k ORDER BY _timestamp MEASURES count(*) AS c \
     PATTERN (a b) DEFINE b AS <b.x> >= <a.y>)",
];

/// The summaries of the warnings of a job's dry run.
fn of_job(sql: &str, records: &[Value]) -> Vec<String> {
    let text = format!("topic: t\nsql: {}\n", json!(sql));
    let plan = compile("t", &text).unwrap_or_else(|error| panic!("{sql}: {error}"));
    let sources = Vec::from_iter((0..plan.inputs().len()).map(|input| source_id(input, 0)));
    let (mut dry_run, mut batch) = (DryRun::new(plan.clone(), &sources, 0), BatchBuilder::new());
    for record in records {
        batch.push(0, None, Some(record.to_string().as_bytes()), &[]);
    }
    let batch = batch.build().unwrap();
    sources
        .iter()
        .for_each(|it| dry_run.add(*it, &batch).unwrap());
    sources.iter().for_each(|it| dry_run.end(*it).unwrap());
    let warnings = dry_run.conclude().unwrap().warnings(&plan).into_iter();
    warnings.map(|it| it.summary).collect()
}

#[test]
fn every_order_warns_of_texts_that_it_sorts_wrongly() {
    let table = "CREATE TABLE s (k INT, n INT, x STRING, y STRING); ";
    for (texts, warning) in [
        (["9ms", "30ms", "100ms"], Some("numbers as texts")),
        (["-1.5", "-2", "30"], None),
        (
            ["31.01.2026", "01.02.2026", "02.02.2026"],
            Some("times as texts"),
        ),
        (
            ["Jan 31 10:00:00", "Feb  1 10:00:00", "Feb  2 10:00:00"],
            Some("times as texts"),
        ),
        (["09", "10", "23"], None),
        (["1767268801", "1767268802.5", "1767268803"], None),
        (
            [
                "2026-01-01T10:00:00+02:00",
                "2026-01-01T09:00:00+00:00",
                "2026-01-02T00:00:00+05:00",
            ],
            None,
        ),
        (["10.0.12.5", "10.0.12.7", "1.2.34"], None),
        (["ant", "bee", "cat"], None),
    ] {
        let records = (1..)
            .zip(texts)
            .map(|(n, x)| json!({ "k": 1, "n": n, "x": x, "y": x }));
        let records = Vec::from_iter(records);
        for order in test_scale::sample(5, ORDERS) {
            for (table, operand) in [("", "$"), (table, "$"), ("", "CAST($ AS STRING)")] {
                let mut sql = order.replace("<literal>", &format!("'{}'", texts[1]));
                for name in ["x", "y", "a.x", "a.y", "b.x", "b.y"] {
                    sql = sql.replace(&format!("<{name}>"), &operand.replace('$', name));
                }
                let sql = format!("{table}{sql}");
                let expected = Vec::from_iter(warning.filter(|_| (table, operand) == ("", "$")));
                for summaries in [of_job(&sql, &records), answer(&sql, &records).1] {
                    let found = summaries
                        .iter()
                        .filter_map(|it| it.split(" compared ").nth(1));
                    assert_eq!(Vec::from_iter(found), expected, "{sql} over {texts:?}");
                }
            }
        }
    }
}

#[test]
fn the_last_order_of_a_query_goes_by_all_its_rows() {
    let warnings = |values: &[Value]| {
        let records = Vec::from_iter(values.iter().map(|x| json!({ "x": x })));
        answer("SELECT x FROM s ORDER BY x", &records).1.join("")
    };
    let mut statuses = vec![json!("200"); 100];
    statuses.push(json!("404"));
    assert_eq!(warnings(&statuses), "");
    statuses.push(json!("n/a"));
    assert_eq!(
        warnings(&statuses),
        "`ORDER BY` compared numbers with texts"
    );
    statuses.extend(["ab", "cd", "ef"].map(Value::from));
    assert_eq!(warnings(&statuses), "");
    let mixed = [json!(30), json!("-")];
    assert_eq!(warnings(&mixed), "", "a dash is last in both directions");
    let mixed = [json!(NOON_S), json!("2025-01-01")];
    assert_eq!(warnings(&mixed), "`ORDER BY` compared times as texts");
}

#[test]
fn a_format_without_a_year_takes_that_of_the_record() {
    // The records are sent on 15 January 2027.
    let records = ["Jan  2 10:00:00", "Dec 10 11:03:07"].map(|t| json!({ "t": t }));
    let time = "to_timestamp(t, 'MMM d HH:mm:ss')";
    for sql in [
        format!("SELECT min({time}) AS x FROM s"),
        format!("SELECT {time} AS x FROM (SELECT t FROM s) ORDER BY x LIMIT 1"),
        format!("SELECT x FROM (SELECT {time} AS x FROM s) WHERE year(x) = 2026"),
        format!("SELECT min({time}) AS x FROM s GROUP BY TUMBLE({time}, INTERVAL '1' DAY)"),
        "SELECT min(to_timestamp_ltz(t, 'MMM d HH:mm:ss', 'UTC')) AS x FROM s".to_owned(),
    ] {
        let (rows, _) = answer(&sql, &records);
        assert!(
            rows[0].ends_with(r#""x":"2026-12-10T11:03:07.000Z"}"#),
            "{sql}: {rows:?}"
        );
        let text = format!("topic: t\nsql: {}\n", json!(sql));
        assert!(parse_declarations(&text, "t.yaml").is_ok(), "{sql}");
    }
    let late = "topic: t\nsql: SELECT to_date(max(t), 'MMM d') AS x FROM s\n";
    let error = compile("t", late).unwrap_err().to_string();
    assert!(error.contains("the format needs a year"), "{error}");
}

#[test]
fn infinity_is_a_time_only_among_times() {
    for texts in [
        ["apple", "infinity", "zebra"],
        ["-infinity", "2026-01-01T12:00:00Z", "infinity"],
    ] {
        let records = [1, 2, 0].map(|at: usize| json!({ "x": texts[at] }));
        let expected = Vec::from(texts.map(|x| json!({ "x": x }).to_string()));
        let found = answer("SELECT x FROM s ORDER BY x", &records);
        assert_eq!(found, (expected, Vec::new()));
    }
}

#[test]
fn a_counter_without_an_event_time_takes_the_timestamps_unless_that_is_ambiguous() {
    for (table, time) in [
        ("", "soon"),
        ("CREATE TABLE s; ", "2026-01-01T12:00:00Z"),
        (
            "CREATE TABLE s (WATERMARK FOR t AS t); ",
            "2026-01-01T12:00:00Z",
        ),
    ] {
        let sql = format!("{table}SELECT increase(n) FROM s");
        let (rows, warnings) = answer(&sql, &[json!({ "t": time, "n": 1 })]);
        assert_eq!((rows.len(), warnings), (1, Vec::new()), "{sql}");
    }
}

#[path = "../../../tests/src/epochs.rs"]
mod epochs;
