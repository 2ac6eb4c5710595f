//! Tests `catalog/version/migration` with whole jobs.

use streamgauge_catalog::check::{SourceTopic, parts_for_new_version};
use streamgauge_catalog::version::migration::{CORRECTED_KEY, Migration};
use streamgauge_catalog::version::{Begin, Version};
use streamgauge_logical_plan::declaration::StateFormat;

use crate::stored;

const WINDOW: &str = "window: { tumbling: 1m }\naggregate: { n: count(*) }\n";
const INTERVAL: &str = "join: [{ topic: o, on: s.k = o.k, within: 1m }]\n";
const LOOKUP: &str = "join: [{ table: o, on: s.k = o.key }]\n";

fn declared(fields: &str) -> String {
    format!("topic: t\nfrom: {{ topic: s }}\ntime: record\n{fields}")
}

fn migration(text: &str) -> Option<Migration> {
    let source = declared(WINDOW).replace("topic: s", "topic: r");
    let source = source.replace("topic: t\n", "topic: results\n");
    let find = |topic: &str| SourceTopic::of((topic == "results").then_some(&source));
    let version = Version::new(stored::job(text), 1, None, Begin::Declared);
    Migration::of("t", &version, &find)
}

#[test]
fn a_job_of_level_32_moves_in_place_unless_it_was_misread() {
    let text = |key| {
        stored::with_format(
            &format!("topic: t\nsql: SELECT y AS x FROM r ORDER BY {key} LIMIT 1"),
            StateFormat::LEVEL_32,
        )
    };
    assert_eq!(migration(&text("r.y")), Some(Migration::InPlace));
    for sql in [
        "SELECT 1 AS k, sum(x) AS n FROM r GROUP BY 1",
        "SELECT (x + 1) AS k, count(*) AS n FROM r GROUP BY (x + 1) ORDER BY n LIMIT 2",
    ] {
        let text = stored::with_format(&format!("topic: t\nsql: {sql}"), StateFormat::LEVEL_32);
        assert_eq!(migration(&text), Some(Migration::InPlace), "{sql}");
    }
    for text in [text("r.x"), stored::marked(&text("r.x"))] {
        assert_eq!(
            migration(&text)
                .unwrap()
                .misread_expressions(&stored::job(&text)),
            ["`r.x` in line 2"]
        );
    }
}

#[test]
fn a_job_moves_only_where_no_result_changes() {
    let rules = "topic: t\nfrom: { topic: results }\nrules: [{ alert: Low, expr: n < 5 }]";
    let sessions = WINDOW.replace("tumbling", "session");
    let window_join = INTERVAL.replace("1m", "same window");
    let pattern = "pattern: { sequence: [a: x, b: y], within: 1m }\nselect: [a.x]";
    let (in_place, cutover) = (Some(Migration::InPlace), Some(Migration::Cutover));
    let grouped = |key: &str| {
        format!(
            "topic: t\nsql: CREATE TABLE s (f DOUBLE, a ARRAY<INT>, n INT, t TIMESTAMP(3)); \
             SELECT {key} AS k, COUNT(*) AS c FROM s \
             GROUP BY {key}, TUMBLE(_timestamp, INTERVAL '1' MINUTE)"
        )
    };
    let inserted = "topic: t\nsql: CREATE TABLE t (c BIGINT) \
                    WITH ('connector' = 'kafka', 'format' = 'json'); INSERT INTO t \
                    SELECT COUNT(*) FROM s GROUP BY TUMBLE(_timestamp, INTERVAL '1' MINUTE)";
    for (text, expected) in [
        (inserted.to_owned(), None),
        (grouped("n / 2"), in_place),
        (grouped("t"), in_place),
        (declared(WINDOW), in_place),
        (declared(&sessions), in_place),
        (
            declared("group_by: [k]\naggregate: { n: count(*) }"),
            in_place,
        ),
        (rules.to_owned(), in_place),
        (declared("where: x > 1"), in_place),
        (declared(&format!("{INTERVAL}select: [s.k]")), cutover),
        (declared(&format!("{window_join}{WINDOW}")), cutover),
        (declared(&format!("{LOOKUP}{WINDOW}")), cutover),
        (declared(&format!("{LOOKUP}select: [s.k]")), None),
        (declared(&format!("{LOOKUP}{sessions}")), None),
        (declared(&format!("{LOOKUP}{WINDOW}empty: zero")), None),
        (
            declared(&format!("{LOOKUP}{WINDOW}").replace("o.key", "o.k")),
            None,
        ),
        (
            declared(&format!(
                "{}{WINDOW}",
                LOOKUP.replace("o, ", "o, changelog: debezium, ")
            )),
            None,
        ),
        (declared(pattern), None),
        (declared(&WINDOW.replace("count(*)", "rate(x)")), None),
        (declared("aggregate: { n: increase(x) }"), None),
        (declared("distinct: { by: [k] }\nselect: [k]"), None),
    ] {
        let marked = stored::marked(&text);
        match (migration(&marked), expected) {
            (Some(Migration::Impossible(_)), None) => {}
            (found, Some(_)) => assert_eq!(found, expected, "{text}"),
            (found, None) => panic!("{found:?} for {text}"),
        }
        // Nothing else may take the state of one planner for the other's.
        let parts = parts_for_new_version("t", &stored::job(&marked), &stored::job(&text), 1);
        assert_eq!(parts.is_empty(), expected == in_place, "{text}");
        assert_eq!(migration(&text), None);
    }
    let of_connect = declared(WINDOW).replace("topic: s", "topic: s, format: connect_json");
    let stays = migration(&stored::marked(&of_connect));
    assert!(matches!(stays, Some(Migration::Impossible(_))), "{stays:?}");
    let first = streamgauge_logical_plan::migrate::of_first_release(&declared(WINDOW));
    assert_eq!(migration(&stored::marked(&first.text)), in_place);
}

#[test]
fn a_job_with_corrected_values_moves_in_place() {
    let rule = |expr: &str| {
        format!("topic: t\nfrom: {{ topic: results }}\nrules:\n- alert: A\n  expr: {expr}")
    };
    let filter = |condition: &str| declared(&format!("where: {condition}"));
    for text in [
        filter("hour(created) = 3"),
        filter("created > '2026-01-01'"),
        filter("x > 1").replace("topic: s", "topic: s, format: connect_json"),
        declared(&format!("{WINDOW}having: year(max(created)) > 2000")),
        declared(&WINDOW.replace("count(*)", "max(hour(created))")),
        rule("timestampdiff(MINUTE, n, window_end) > 5"),
        typed("id FROM o WHERE CAST(amt > 50 AS STRING) = 'true'"),
        typed("CAST(d AS STRING) AS x FROM o"),
        typed("COALESCE(seen, t + INTERVAL '1' HOUR) AS x FROM o"),
        typed(&format!(
            "COUNT(*) AS n {BY_MINUTE} HAVING CAST(MAX(d) AS STRING) = '2'"
        )),
        typed(&format!("MAX(t) AS x {BY_MINUTE}")),
    ] {
        let moved = migration(&stored::marked(&text));
        assert_eq!(moved, Some(Migration::InPlace), "{text}");
    }
}

const BY_MINUTE: &str = "FROM o GROUP BY TUMBLE(_timestamp, INTERVAL '1' MINUTE)";

fn typed(query: &str) -> String {
    format!(
        "topic: t\nsql: CREATE TABLE o (id INT, amt DECIMAL(10,2), d DOUBLE, s STRING, \
         a ARRAY<INT>, seen TIMESTAMP(3), t TIMESTAMP(3)); SELECT {query}"
    )
}

#[test]
fn a_job_warns_if_a_value_in_its_keys_has_been_corrected() {
    let of = |text: &str| migration(&stored::marked(text));
    let warns = Some(Migration::Impossible(CORRECTED_KEY));
    for key in [
        "CAST(d AS STRING)",
        "COALESCE(seen, t + INTERVAL '1' HOUR)",
        "ARRAY_MAX(a) / 2",
        r"REGEXP_REPLACE(s, '(a)b', '\1')",
    ] {
        for query in [
            format!("{key} AS k, COUNT(*) AS n {BY_MINUTE}, {key}"),
            format!("COUNT(DISTINCT {key}) AS n {BY_MINUTE}"),
            format!("k, COUNT(*) AS n FROM (SELECT {key} AS k FROM o) GROUP BY k"),
            format!("x.id FROM (SELECT id, {key} AS k FROM o) x JOIN p ON x.k = p.k"),
        ] {
            assert_eq!(of(&typed(&query)), warns, "{query}");
        }
        let of_results = typed(&format!("{key} AS k FROM (SELECT * FROM o)"));
        assert_ne!(of(&of_results), warns, "{key}");
    }
    let by_hour = format!("group_by: {{ h: hour(created) }}\n{WINDOW}");
    assert_eq!(of(&declared(&by_hour)), warns);
    let joined = INTERVAL.replace("s.k", "hour(s.created)") + "select: [s.k]";
    assert_eq!(of(&declared(&joined)), warns);
}

#[test]
fn a_key_that_the_planners_encode_differently_moves_at_a_cut() {
    let text = typed(&format!("COUNT(DISTINCT a) AS n {BY_MINUTE}"));
    assert_eq!(migration(&stored::marked(&text)), Some(Migration::Cutover));
}

#[test]
fn state_of_a_field_that_was_taken_for_its_table_is_not_kept() {
    let of = |sql: &str| migration(&stored::marked(&format!("topic: t\nsql: {sql}")));
    assert_eq!(of("SELECT *, s.s.x AS h FROM s"), Some(Migration::Cutover));
    assert_eq!(of("SELECT s.s.x AS h FROM s"), Some(Migration::InPlace));
}
