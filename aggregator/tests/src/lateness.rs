//! The defaults of a new job for late records, and what `apply` says of them.

use streamgauge_aggregates::disorder::Disorder;
use streamgauge_catalog::binding::{
    check_lateness, rebind, with_defaults, with_defaults_of_level_34, with_stated_lateness,
};
use streamgauge_catalog::catalogue;
use streamgauge_catalog::check::{SourceTopic, compile};
use streamgauge_diagnostics::on_late_records;
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_physical_plan::plan::Plan;

use crate::cases::adhoc::{Topics, answer};
use crate::trees::{Sent, final_rows, values};

const MINUTES: &str = "window: { tumbling: 1m }\naggregate: { n: count(*) }";
const SESSIONS: &str = "window: { session: 1m }\naggregate: { n: count(*) }";
const PATTERN: &str = "pattern: { sequence: [a: v = 1, b: v = 2], within: 1m }\nselect: { v: a.v }";
const OVER: &str = "sql: SELECT v, count(*) OVER (ORDER BY t) AS n FROM s";
const JOIN: &str = "join: [{ topic: u, on: s.k = u.k, within: 1m }]\nselect: { k: s.k }";
const LOOKUP: &str = "join: [{ table: u, on: s.k = u.key }]\nselect: { k: s.k }";
const DISTINCT: &str = "distinct: { by: [k], within: 1m }\nselect: { k: k }";
const TOTAL: &str = "sql: SELECT k, sum(n) AS n FROM rev GROUP BY k";
const MOVING: &str =
    "sql: SELECT sum(n) OVER (ORDER BY window_time ROWS 2 PRECEDING) AS s FROM rev";

/// The job `rev` has windows.
fn find(name: &str) -> SourceTopic {
    let rev = format!("topic: rev\nfrom: {{ topic: s }}\ntime: record\ngroup_by: [k]\n{MINUTES}");
    SourceTopic::of((name == "rev").then_some(&*rev))
}

/// The text as a broker binds it.
fn bound(query: &str) -> StoredJob {
    let head = match query.contains("sql:") {
        true => "",
        false => "from: { topic: s }\ntime: { field: t }\n",
    };
    rebind(&format!("topic: t\n{head}{query}\n").into(), &find).unwrap()
}

fn new_job(query: &str) -> Plan {
    compile("t", with_defaults(bound(query), &find)).unwrap()
}

#[test]
fn late_records_revise_a_new_job_unless_it_declares_a_lateness() {
    let regular_join =
        "forget_after: 1h\nsql: SELECT s.k, count(*) AS n FROM s JOIN u ON s.k = u.k GROUP BY s.k";
    let script = |connector: &str, key: &str| {
        format!(
            "sql: |\n  CREATE TABLE s (t TIMESTAMP(3), WATERMARK FOR t AS t);\n  \
             CREATE TABLE t (window_start TIMESTAMP(3), window_end TIMESTAMP(3), n BIGINT{key}) \
             WITH ('connector' = '{connector}');\n  INSERT INTO t SELECT window_start, window_end, \
             count(*) FROM TUMBLE(TABLE s, DESCRIPTOR(t), INTERVAL '1' MINUTE) \
             GROUP BY window_start, window_end"
        )
    };
    let key = ", PRIMARY KEY (window_start, window_end) NOT ENFORCED";
    for (query, has_floor, has_row_ids, bound_ms) in [
        (MINUTES, true, false, 0),
        (&format!("{MINUTES}\nlate: {{ topic: l }}"), true, false, 0),
        (&format!("{MINUTES}\nallowed_lateness: 0s"), false, false, 0),
        (&script("upsert-kafka", key), true, false, 0),
        (&script("kafka", ""), false, false, 0),
        (
            &MINUTES.replace("tumbling: 1m", "hopping: 1d, every: 1m"),
            true,
            false,
            0,
        ),
        (
            &format!("{LOOKUP}\nkey: {{ half: s.v / 2 }}"),
            true,
            true,
            0,
        ),
        (JOIN, true, false, 0),
        (DISTINCT, true, false, 0),
        (SESSIONS, true, false, 0),
        (&SESSIONS.replace("count(*)", "increase(v)"), true, false, 0),
        (TOTAL, true, false, 0),
        (MOVING, true, true, 0),
        (&MOVING.replace("rev", "s"), true, true, 5_000),
        (
            "sql: SELECT k, count(*) AS n FROM s GROUP BY k",
            false,
            false,
            0,
        ),
        ("select: { k: k }", false, false, 0),
        (regular_join, false, false, 0),
        (&JOIN.replace("within", "type: left, within"), true, true, 0),
        (LOOKUP, true, true, 0),
        (
            &LOOKUP.replace("select: { k: s.k }", MINUTES),
            true,
            false,
            0,
        ),
        (PATTERN, true, true, 5_000),
        (
            &format!("{PATTERN}\nallowed_lateness: auto"),
            true,
            true,
            5_000,
        ),
        (
            &format!("{PATTERN}\nallowed_lateness: 0s"),
            false,
            false,
            5_000,
        ),
        (OVER, true, true, 5_000),
        (
            &format!("{OVER}\ntime: {{ max_out_of_orderness: 1s }}"),
            true,
            true,
            1_000,
        ),
    ] {
        let plan = new_job(query);
        let found = (
            plan.keeps_closed_windows(),
            plan.has_row_ids(),
            plan.max_out_of_orderness_ms,
        );
        assert_eq!(found, (has_floor, has_row_ids, bound_ms), "{query}");
        assert_eq!(
            check_lateness(&with_defaults(bound(query), &find), &find),
            Ok(())
        );
    }
}

#[test]
fn a_map_with_its_own_key_takes_back_the_results_that_are_revised() {
    let text = "topic: t\nfrom: { topic: rev }\ntime: record\nselect: { k: k, n: n }\nkey: [k]";
    let plan = compile(
        "t",
        with_defaults(rebind(&text.into(), &find).unwrap(), &find),
    )
    .unwrap();
    assert!(plan.reads_as_changelog("rev") && plan.has_row_ids());
}

#[test]
fn an_aggregation_over_a_window_join_counts_a_revised_result_once() {
    let result = |k: &str, n: Option<i64>| {
        let key = format!(
            r#""window_start":"1970-01-01T00:00:00.000Z","window_end":"1970-01-01T00:01:00.000Z","k":"{k}""#
        );
        Sent {
            topic: "rev".to_owned(),
            time_ms: 59_999,
            key: Some(format!("{{{key}}}").into_bytes()),
            value: n.map(|n| format!(r#"{{{key},"n":{n}}}"#).into_bytes()),
        }
    };
    let partner = |k: &str| Sent {
        topic: "u".to_owned(),
        time_ms: 1_000,
        key: None,
        value: Some(format!(r#"{{"k":"{k}"}}"#).into_bytes()),
    };
    let records = [
        partner("a"),
        result("a", Some(1)),
        result("b", Some(10)),
        result("a", Some(2)),
        partner("b"),
        partner("a"),
        result("b", None),
    ];
    for kind in ["inner", "left"] {
        let text = format!(
            "topic: t\nfrom: {{ topic: rev }}\ntime: record\nwindow: {{ tumbling: 2m }}\n\
             join: [{{ topic: u, type: {kind}, on: rev.k = u.k, within: same window }}]\n\
             aggregate: {{ pairs: count(*), total: sum(rev.n) }}"
        );
        let stored = with_defaults(rebind(&text.into(), &find).unwrap(), &find);
        assert_eq!(check_lateness(&stored, &find), Ok(()), "{kind}");
        let rows = values(&final_rows(&compile("t", stored).unwrap(), &records));
        assert!(
            matches!(&rows[..], [only] if only.starts_with(r#"{"pairs":2,"total":4,"#)),
            "{kind}: {rows:?}"
        );
    }
}

#[test]
fn another_computed_key_needs_another_state() {
    let [one, other] = [2, 3].map(|by| new_job(&format!("{LOOKUP}\nkey: {{ part: s.v % {by} }}")));
    assert_ne!(one.state_text(), other.state_text());
}

#[test]
fn below_level_35_no_job_revises_single_rows() {
    for (query, has_floor) in [
        (JOIN, true),
        (LOOKUP, true),
        (PATTERN, false),
        (OVER, false),
    ] {
        let stored = with_defaults_of_level_34(bound(query), &find);
        assert!(!stored.bindings.revises_rows);
        assert_eq!(compile("t", stored).unwrap().has_floor(), has_floor);
    }
}

#[test]
fn a_stored_job_that_drops_late_records_gets_that_as_a_field() {
    for query in [MINUTES, SESSIONS, JOIN, PATTERN, OVER, LOOKUP] {
        let stated = with_stated_lateness(&bound(query), &find).unwrap();
        assert_eq!(
            stated.text.replace("allowed_lateness: 0s\n", ""),
            *bound(query).text
        );
        assert_eq!(with_stated_lateness(&stated, &find), None, "{query}");
        assert_eq!(
            with_stated_lateness(&with_defaults(bound(query), &find), &find),
            None
        );
    }
    assert_eq!(
        with_stated_lateness(&bound("select: { k: k }"), &find),
        None
    );
    let total = "topic: t\nfrom: { topic: rev }\ngroup_by: [k]\naggregate: { n: sum(n) }\n";
    let total = rebind(&total.into(), &find).unwrap();
    let stated = with_stated_lateness(&total, &find).unwrap();
    assert!(
        catalogue::declaration(&*stated.text).is_some(),
        "its export applies"
    );
}

#[test]
fn a_job_that_cannot_revise_must_ask_to_drop_late_records() {
    let check = |query: &str| check_lateness(&with_defaults(bound(query), &find), &find);
    let query = "join: [{ topic: u, type: left, on: s.k = u.k, within: same window },\n\
                 { table: w, on: s.k = w.key }]\nwindow: { tumbling: 1m }\nselect: { k: s.k }";
    let refusal = check(query).unwrap_err();
    assert!(refusal.contains("a table is joined beside"), "{refusal}");
    assert!(refusal.ends_with("set allowed_lateness: 0s"), "{refusal}");
    let stated = with_stated_lateness(&bound(query), &find).unwrap();
    assert_eq!(check_lateness(&with_defaults(stated, &find), &find), Ok(()));
    let query = "sql: SELECT t, CURRENT_WATERMARK(t) AS w, count(*) OVER (ORDER BY t) AS n FROM s";
    assert_eq!(check(query), Ok(()));
}

#[test]
fn no_reset_is_advised_where_the_edit_recomputes() {
    let disorder = Disorder {
        late_by_ms: 9_000,
        ..Disorder::default()
    };
    for query in [SESSIONS, OVER, PATTERN, JOIN] {
        let plan = new_job(&format!("{query}\nallowed_lateness: 0s"));
        let advice = on_late_records(&plan, 1, &disorder).unwrap();
        assert!(advice.contains("remove allowed_lateness"), "{advice}");
        assert!(!advice.contains("job reset"), "{advice}");
    }
}

#[test]
fn window_time_is_a_column_of_results() {
    let row = |minute: u8, n: u8| {
        format!(r#"{{"window_end":"2026-01-01T01:0{minute}:00.000Z","n":{n}}}"#)
    };
    let topics = Topics::from([("rev".to_owned(), vec![row(2, 5), row(3, 6), row(1, 30)])]);
    let sql = "SELECT window_time, n - LAG(n) OVER (ORDER BY window_time) AS up FROM rev \
               WHERE window_time < '2026-01-01T01:02:00Z' ORDER BY window_time";
    assert_eq!(
        answer(sql, &topics).unwrap().0,
        [
            r#"{"window_time":"2026-01-01T01:00:59.999Z","up":null}"#,
            r#"{"window_time":"2026-01-01T01:01:59.999Z","up":-25}"#,
        ]
    );
}
