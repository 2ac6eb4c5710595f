//! The defaults of a new job for late records, and what `apply` says of them.

use super::cases::adhoc::{Topics, answer};
use crate::compiled::plan::Plan;
use crate::engine::health::{on_dropping, on_late_records};
use crate::query::declaration::StoredJob;
use crate::validation::binding::{rebind, with_defaults, with_defaults_of};
use crate::validation::check::{SourceTopic, compile};
use crate::windowing::disorder::Disorder;

const MINUTES: &str = "window: { tumbling: 1m }\naggregate: { n: count(*) }";
const SESSIONS: &str = "window: { session: 1m }\naggregate: { n: count(*) }";
const PATTERN: &str = "pattern: { sequence: [a: v = 1, b: v = 2], within: 1m }\nselect: { v: a.v }";
const OVER: &str = "sql: SELECT v, count(*) OVER (ORDER BY t) AS n FROM s";
const JOIN: &str = "join: [{ topic: u, on: s.k = u.k, within: 1m }]\nselect: { k: s.k }";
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
fn a_new_job_revises_its_results_or_waits_for_records_to_sort() {
    let limited =
        format!("distinct: {{ by: [k] }}\nlimits: {{ groups_per_partition: 9 }}\n{MINUTES}");
    let regular_join =
        "forget_after: 1h\nsql: SELECT s.k, count(*) AS n FROM s JOIN u ON s.k = u.k GROUP BY s.k";
    let outer = JOIN.replace("within", "type: left, within");
    let (opted_out, declared) = (
        format!("{JOIN}\nallowed_lateness: 0s"),
        format!("{OVER}\ntime: {{ max_out_of_orderness: 0s }}"),
    );
    for (query, has_auto, bound_ms) in [
        (MINUTES, true, 0),
        (&limited, true, 0),
        (JOIN, false, 0),
        (DISTINCT, false, 0),
        (&format!("{JOIN}\nallowed_lateness: auto"), true, 0),
        (&format!("{DISTINCT}\nallowed_lateness: auto"), true, 0),
        (TOTAL, true, 0),
        (MOVING, true, 0),
        (&MOVING.replace("rev", "s"), false, 5_000),
        ("sql: SELECT k, count(*) AS n FROM s GROUP BY k", false, 0),
        (regular_join, false, 0),
        (SESSIONS, false, 0),
        (&outer, false, 0),
        (&opted_out, false, 0),
        (PATTERN, false, 5_000),
        (OVER, false, 5_000),
        (&declared, false, 0),
    ] {
        let plan = new_job(query);
        let found = (plan.keeps_closed_windows(), plan.max_out_of_orderness_ms);
        assert_eq!(found, (has_auto, bound_ms), "{query}");
        assert_eq!(plan.holds_history(), query != declared, "{query}");
    }
}

#[test]
fn only_windows_inherit_auto() {
    for query in [JOIN, DISTINCT, PATTERN, TOTAL, MOVING] {
        assert_eq!(with_defaults_of(false, bound(query)), bound(query));
    }
}

#[test]
fn a_job_that_drops_late_records_says_which_and_why() {
    let declared = format!("{MINUTES}\nallowed_lateness: 2m");
    for (query, expected) in [
        (MINUTES, None),
        (TOTAL, None),
        ("select: { k: k }", None),
        (
            PATTERN,
            Some("over 5s late, because the results of a pattern are final"),
        ),
        (
            &format!("{MOVING}\ntime: {{ max_out_of_orderness: 1s }}"),
            Some("writes a table; to count them, set allowed_lateness: auto"),
        ),
        (OVER, Some("because the results of OVER are final")),
        (JOIN, Some("a week of records on disk; to count them")),
        (DISTINCT, Some("late duplicates on; to catch them")),
        (
            SESSIONS,
            Some("late records, because revised sessions need tombstones"),
        ),
        (
            &declared,
            Some("over 2m late, as declared; to count them, set allowed_lateness: auto"),
        ),
    ] {
        let note = on_dropping(&new_job(query));
        let fits = note
            .as_deref()
            .zip(expected)
            .is_none_or(|(note, part)| note.contains(part));
        assert!(
            fits && note.is_some() == expected.is_some(),
            "{query}: {note:?}"
        );
    }
}

#[test]
fn no_reset_is_advised_that_would_repeat_rows() {
    let disorder = Disorder {
        late_by_ms: 9_000,
        ..Disorder::default()
    };
    for (query, advises_reset) in [
        (SESSIONS, true),
        (OVER, false),
        (PATTERN, false),
        (JOIN, false),
    ] {
        let advice = on_late_records(&new_job(query), 1, &disorder, 0).unwrap();
        assert_eq!(advice.contains("job reset"), advises_reset, "{advice}");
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
