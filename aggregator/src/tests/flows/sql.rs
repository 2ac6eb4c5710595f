//! Statements with joins, with MATCH_RECOGNIZE, and without GROUP BY.

use proptest::prelude::*;
use proptest::sample::Index;

use super::Rig;
use crate::query::declaration::Declaration;
use crate::validation::check::compile;

const AFTER: &str = "a.k = b.k AND b.t BETWEEN a.t AND a.t + INTERVAL '5' SECOND";
const BY_T: &str = "from: { topic: a, as: a }\ntime: { field: t }";
const WINDOWS: &str = "a.window_start = b.window_start AND b.window_end = a.window_end";

fn tumbled(topic: &str) -> String {
    format!("TABLE(TUMBLE(TABLE {topic}, DESCRIPTOR(`$rowtime`), INTERVAL '1' SECOND))")
}

/// The lines after the first one stand beside the statement.
fn meaning(statement: &str) -> Result<String, String> {
    let plan = compile("t", &format!("topic: t\nsql: |\n  {statement}"));
    plan.map(|plan| plan.state_text().to_owned())
        .map_err(|mistakes| mistakes.to_string())
}

#[track_caller]
fn same(statement: &str, fields: &str) {
    let wanted = Rig::new(fields).plan.state_text().to_owned();
    assert_eq!(meaning(statement), Ok(wanted), "{statement}");
}

#[track_caller]
fn refused(statement: &str, wanted: &str) {
    let found = meaning(statement).expect_err(statement);
    assert!(found.contains(wanted), "{statement}\n{found}");
}

#[test]
fn a_statement_without_groups_writes_each_record() {
    same("SELECT * FROM a", "from: { topic: a }");
    same(
        "SELECT x.* FROM a x WHERE x.v > 1;",
        "from: { topic: a }\nwhere: v > 1",
    );
    same(
        "SELECT a.k, v * 2 AS w FROM a\ntime: { field: t }\nkey: [w]",
        "from: { topic: a }\nselect: [k, w: v * 2]\ntime: { field: t }\nkey: [w]",
    );
    refused("SELECT *, v FROM a", "* is not supported beside");
    refused(
        &format!("SELECT v FROM {}", tumbled("a")),
        "neither aggregated nor joined",
    );
    refused(
        "SELECT v FROM (SELECT * FROM a WHERE v > 1)",
        "only before MATCH_RECOGNIZE",
    );
}

#[test]
fn bounds_on_time_become_the_interval() {
    let check = |from: &str, join: &str| {
        same(
            &format!("SELECT a.v FROM a {from}"),
            &format!("{BY_T}\nselect: [v: a.v]\njoin: {{ topic: b, as: b, {join} }}"),
        )
    };
    let after = "on: a.k = b.k, within: { after: 5s }";
    check(&format!("JOIN b ON {AFTER}"), after);
    check(&format!(", b WHERE ({AFTER})"), after);
    check(
        &format!("FULL OUTER JOIN b ON {AFTER}"),
        &format!("{after}, type: full"),
    );
    check(
        "INNER JOIN b ON (a.t < b.u + INTERVAL '2' SECOND) AND a.k = b.k AND a.v < b.v \
         WHERE a.t >= b.u - INTERVAL '1' SECOND AND b.u <= a.t + INTERVAL '1' DAY",
        "on: a.k = b.k AND a.v < b.v, within: { before: 1999ms, after: 1s }, time: { field: u }",
    );
    check(
        "JOIN b ON a.k = b.k AND b.t BETWEEN a.t AND a.ends AND b.t <= a.t + INTERVAL '1' SECOND",
        "on: a.k = b.k AND b.t <= a.ends, within: { after: 1s }",
    );
    check(
        &format!("JOIN b ON {AFTER} WHERE a.v = 1 AND b.v = 1 OR b.v = 2"),
        "on: a.k = b.k AND (a.v = 1 AND b.v = 1 OR b.v = 2), within: { after: 5s }",
    );
    for from in [
        "JOIN b ON a.k = b.k AND b.t < a.t + INTERVAL '1' SECOND".to_owned(),
        format!("JOIN b ON {AFTER} OR a.v = 1"),
        format!("LEFT JOIN b ON a.k = b.k WHERE {AFTER}"),
    ] {
        refused(
            &format!("SELECT a.v FROM a {from}"),
            "a lower and an upper bound",
        );
    }
    refused(
        &format!("SELECT v FROM a JOIN b ON {AFTER}"),
        "does not say which topic",
    );
    refused(
        "SELECT a.v FROM a JOIN b USING (k)",
        "USING is not supported",
    );
}

#[test]
fn an_interval_may_begin_after_the_record() {
    let mut rig = Rig::new(
        "sql: SELECT b.v FROM a JOIN b ON a.k = b.k AND b.`$rowtime` > a.`$rowtime` \
         AND b.`$rowtime` < a.`$rowtime` + INTERVAL '1' SECOND",
    );
    rig.send(0, 1000, "{'k':1}");
    for time in [1000, 1001, 1999, 2000] {
        rig.send(1, time, &format!("{{'k':1,'v':{time}}}"));
    }
    assert_eq!(rig.advance(9000), ["1001 {v:1001}", "1999 {v:1999}"]);
}

#[test]
fn steps_after_a_join_go_by_the_later_time() {
    let grouped = |kind: &str, time: &str| {
        format!(
            "SELECT a.k, COUNT(*) AS n FROM a {kind} JOIN b ON {AFTER} \
             GROUP BY a.k, TUMBLE({time}, INTERVAL '1' MINUTE)"
        )
    };
    for (kind, time) in [("inner", "b.t"), ("right", "b.t"), ("left", "_time")] {
        let fields = format!(
            "{BY_T}\ngroup_by: [k: a.k]\nwindow: {{ tumbling: 1m }}\naggregate: {{ n: COUNT(*) }}\n\
             join: {{ topic: b, as: b, on: a.k = b.k, within: {{ after: 5s }}, type: {kind} }}"
        );
        same(&grouped(kind, time), &fields);
    }
    refused(&grouped("inner", "a.t"), "not always 'a.t'");
    refused(&grouped("left", "b.t"), "write _time");
    refused(&grouped("inner", "b.u"), "one event time");
    for join in [
        "c FOR SYSTEM_TIME AS OF a.t ON a.k = c.key",
        "c ON a.k = c.k AND c.t = a.t + INTERVAL '1' SECOND",
    ] {
        refused(
            &format!("SELECT a.v FROM a JOIN b ON {AFTER} JOIN {join}"),
            "not always 'a.t'",
        );
    }
}

#[test]
fn fields_beside_a_statement_say_how_joined_topics_are_read() {
    let statement = format!(
        "SELECT a.v FROM a LEFT JOIN users FOR SYSTEM_TIME AS OF a.t AS u ON a.k = u.key \
         JOIN b ON {AFTER}\njoin: "
    );
    same(
        &format!("{statement}[{{ topic: b, start: latest }}, {{ as: u, time: record }}]"),
        &format!(
            "{BY_T}\nselect: [v: a.v]\njoin:\n\
             - {{ table: users, as: u, on: a.k = u.key, type: left, time: record }}\n\
             - {{ topic: b, as: b, on: a.k = b.k, within: {{ after: 5s }}, start: latest }}"
        ),
    );
    for (entry, wanted) in [
        ("{ topic: c }", "must name a join"),
        ("[{ topic: b }, { as: b }]", "only once"),
        ("{ as: b, within: 1s }", "unknown field"),
        ("{ as: b, time: record }", "goes by 't'"),
        ("{ as: u, start: latest }", "no effect on a table"),
    ] {
        refused(&format!("{statement}{entry}"), wanted);
    }
}

#[test]
fn the_window_of_a_missing_partner_is_null() {
    let from = format!(
        "FROM (SELECT * FROM {}) a LEFT JOIN {} b ON a.k = b.k",
        tumbled("a"),
        tumbled("b")
    );
    let mut rig = Rig::new(&format!(
        "sql: SELECT SECOND(a.window_start) AS window_start, b.window_end {from} AND {WINDOWS}"
    ));
    rig.send(0, 1000, "{'k':1}");
    rig.send(1, 1500, "{'k':1}");
    rig.send(0, 2000, "{'k':1}");
    assert_eq!(
        rig.advance(9000),
        [
            "1500 {window_start:1,window_end:1970-01-01T00:00:02.000Z}",
            "2000 {window_start:2,window_end:null}"
        ]
    );
    let grouped =
        format!("SELECT a.window_end, COUNT(*) AS n {from} AND {WINDOWS} GROUP BY a.window_start,");
    same(
        &format!("{grouped} a.window_end"),
        "from: { topic: a, as: a }\ntime: record\nwindow: { tumbling: 1s }\n\
         join: { topic: b, as: b, on: a.k = b.k, within: same window, type: left }\n\
         aggregate: { n: COUNT(*) }",
    );
    refused(&format!("{grouped} b.window_end"), "write window_end alone");
    refused(
        &format!("SELECT a.v {from}"),
        "needs a.window_start = b.window_start",
    );
    refused(
        &format!("{grouped} a.window_end").replacen("'1'", "'2'", 1),
        "the same windows",
    );
}

const RECOGNIZE: &str = "SELECT * FROM s MATCH_RECOGNIZE (PARTITION BY k ORDER BY t ASC \
    MEASURES A.v AS x, SUM(B.v) AS y ONE ROW PER MATCH PATTERN (A B{2,}? C? D*? E+ F) \
    WITHIN INTERVAL '1' MINUTE DEFINE B AS B.v > LAST(v, 1), F AS PREV(v, 0) = 0) AS m";

#[test]
fn match_recognize_is_a_strict_pattern() {
    let fields = |after: &str, rest: &str| {
        format!(
            "from: {{ topic: s }}\ntime: {{ field: t }}\n{rest}\n\
             pattern: {{ by: [k], strict: true, within: 1m, after_match: {after}, sequence: [\
             A: true, 'B{{2,}}?': 'B.v > LAST(v, 1)', 'C?': true, 'D*?': true, E+: true, \
             F: 'PREV(v, 0) = 0'] }}"
        )
    };
    let all = "select: [k, x: A.v, y: SUM(B.v)]";
    same(RECOGNIZE, &fields("to next", all));
    for (skip, after) in [
        ("PAST LAST ROW", "past last"),
        ("TO NEXT ROW", "to next"),
        ("TO FIRST B", "to first B"),
        ("TO LAST B", "to last B"),
        ("TO B", "to last B"),
    ] {
        same(
            &RECOGNIZE.replace("PATTERN", &format!("AFTER MATCH SKIP {skip} PATTERN")),
            &fields(after, all),
        );
    }
    let chosen = RECOGNIZE.replace("* FROM s", "m.y AS z, k FROM (SELECT * FROM s WHERE v < 9)");
    same(
        &format!("{chosen}\npattern: {{ max_partial_matches: 5 }}"),
        &fields(
            "to next, max_partial_matches: 5",
            "select: [z: SUM(B.v), k]\nwhere: v < 9",
        ),
    );
}

#[test]
fn other_parts_of_match_recognize_are_refused_by_name() {
    for (old, new, wanted) in [
        ("ORDER BY t ASC", "", "needs ORDER BY"),
        ("ASC", "DESC", "only the time column"),
        ("ASC", ", v", "only the time column"),
        ("ONE ROW", "ALL ROWS", "ALL ROWS PER MATCH is not"),
        ("C?", "C |", "'C |' is not supported"),
        ("DEFINE", "SUBSET U = (A, B) DEFINE", "SUBSET is not"),
        ("F AS", "G AS", "no variable 'G'"),
        ("F AS", "B AS", "defined twice"),
        ("A.v", "a.v", "did you mean 'A'"),
        ("(v, 0)", "(v)", "PREV and NEXT are not"),
        ("'1'", "'0'", "greater than 0"),
        ("SELECT *", "SELECT v", "no column of PARTITION BY"),
        ("AS m", "WHERE x > 1", "WHERE after"),
        ("AS m", "GROUP BY x", "GROUP BY after"),
        ("AS m", ", b", "a join after"),
    ] {
        refused(&RECOGNIZE.replace(old, new), wanted);
    }
}

/// The declarations with statements on the pages for users.
fn documented() -> Vec<&'static str> {
    let pages = [
        include_str!("../../../../docs/jobs/joins.md"),
        include_str!("../../../../docs/jobs/patterns.md"),
    ];
    let blocks = pages.iter().flat_map(|page| page.split("\n\n"));
    blocks
        .filter(|block| block.contains("    sql: |"))
        .collect()
}

#[test]
fn the_statements_on_the_pages_for_users_are_taken() {
    assert!(documented().len() >= 3);
    for text in documented() {
        Declaration::parse_all(text, "t.yaml").unwrap();
    }
}

proptest! {
    #[test]
    fn no_change_of_words_stops_the_reader(text: Index, changes: [(Index, Index); 2]) {
        let text = *text.get(&documented());
        let mut words: Vec<&str> = text.split_inclusive([' ', '.', '(', ')']).collect();
        let places: Vec<usize> = (0..words.len()).filter(|at| words[*at] != " ").collect();
        for (place, other) in changes {
            words[*place.get(&places)] = *other.get(&words);
            let _ = Declaration::parse_all(&words.concat(), "t.yaml");
        }
    }
}
