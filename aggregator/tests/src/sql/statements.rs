//! The examples of statements are in `testdata/sql/`.

use proptest::collection::vec;
use proptest::prelude::*;
use streamgauge_catalog::change::{Change, check_change};
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_physical_plan::plan::Plan;

/// A declaration with this statement, from line 2 on, and other lines after it.
fn declaration(statement: &str, other: &str) -> String {
    let statement = statement.replace('\n', "\n  ");
    format!("sql: |\n  {statement}\ntopic: t\n{other}")
}

fn plan(text: &str) -> Plan {
    let declarations = parse_declarations(text, "t.yaml").unwrap_or_else(|diagnostics| {
        let lines: Vec<String> = diagnostics.iter().map(ToString::to_string).collect();
        panic!("{text}\n{}", lines.join("\n"))
    });
    Plan::compile(&declarations[0]).unwrap()
}

/// docs/jobs/sql.md promises that a running job may change from one form to the other.
#[test]
fn the_two_forms_on_the_page_for_users_are_one_job() {
    let page = include_str!("../../../../docs/jobs/sql.md");
    let mut forms = page.split("\n\n").filter_map(|block| {
        let lines: Option<Vec<&str>> = block
            .lines()
            .map(|line| line.strip_prefix("    "))
            .collect();
        let text = lines?.join("\n");
        text.starts_with("topic: revenue").then(|| plan(&text))
    });
    let (Some(by_sql), Some(by_fields), None) = (forms.next(), forms.next(), forms.next()) else {
        panic!("two declarations are expected");
    };
    assert_eq!(check_change(&by_sql, &by_fields), Change::None);
}

const GROUP: &str = "GROUP BY TUMBLE(t, INTERVAL '1' MINUTE)";

#[test]
fn the_record_timestamp_gives_way_to_the_clock_that_is_declared() {
    let sql = "SELECT COUNT(*) AS n FROM s GROUP BY TUMBLE(`$rowtime`, INTERVAL '5' SECOND)";
    for time in ["append", "processing"] {
        let found = plan(&declaration(sql, &format!("time: {time}\n")));
        let state = found.state_text();
        assert!(state.contains(&format!("time {time}")), "{state}");
    }
}

#[test]
fn other_fields_of_the_declaration_work_with_a_statement() {
    let statement = format!("SELECT COUNT(*) AS n FROM s {GROUP}");
    let found = plan(&declaration(
        &statement,
        "from: { start: latest }\ntime: { unit: ms, max_out_of_orderness: 5s }\n\
         allowed_lateness: 1m\nlate: { topic: l }\n",
    ));
    assert_eq!(found.max_out_of_orderness_ms, 5000);
    assert_eq!(found.allowed_lateness_ms, 60_000);
    assert!(
        found.state_text().contains("time t Some(Ms)"),
        "{}",
        found.state_text()
    );
    plan(&declaration(
        &statement,
        "from: { topic: s }\ntime: { field: t }\n",
    ));
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn no_order_of_words_stops_the_reader(picks in vec(0..WORDS.len(), 0..60)) {
        let words: Vec<&str> = picks.iter().map(|pick| WORDS[*pick]).collect();
        let rest = words.join(" ");
        for start in ["", "SELECT COUNT(*) AS n FROM s GROUP BY", "SELECT a, SUM(b) FROM TABLE("] {
            let text = declaration(&format!("{start} {rest}"), "");
            let _ = parse_declarations(&text, "t.yaml");
        }
    }
}

const WORDS: [&str; 44] = [
    "SELECT",
    "FROM",
    "WHERE",
    "GROUP",
    "BY",
    "HAVING",
    "AS",
    "TABLE",
    "DESCRIPTOR",
    "TUMBLE",
    "HOP",
    "CUMULATE",
    "SESSION",
    "TUMBLE_END",
    "SUM",
    "COUNT",
    "FILTER",
    "CASE",
    "END",
    "DISTINCT",
    "PARTITION",
    "window_start",
    "window_end",
    "INTERVAL",
    "INTERVAL '1' DAY",
    "'x'",
    "'1:2'",
    "TO",
    "SECOND",
    "1",
    "(",
    ")",
    "[",
    "]",
    ",",
    ".",
    "*",
    "=>",
    ";",
    "s",
    "a",
    "t",
    "`ü -`",
    "-",
];

#[test]
fn the_rarer_forms_of_from_and_group_by_are_accepted() {
    for statement in [
        "SELECT a, COUNT(*) AS n FROM s GROUP BY ROLLUP (a)",
        "SELECT a, GROUPING(a) AS g, COUNT(*) AS n FROM s GROUP BY a",
        "SELECT a, COUNT(*) AS n FROM s GROUP BY ALL",
        "SELECT a, COUNT(*) AS n FROM s GROUP BY 1, TUMBLE(t, INTERVAL '1' DAY)",
        "SELECT UPPER(a) AS b FROM s GROUP BY a",
        "SELECT DISTINCT ON (a) a, b FROM s ORDER BY a, b",
        "SELECT b FROM s JOIN (VALUES (1, 2)) v (k, b) ON a = k",
        "SELECT UNNEST(a) AS b FROM s",
        "SELECT a FROM s UNION ALL SELECT * FROM UNNEST(ARRAY[1])",
        "SELECT a FROM s EXCEPT ALL SELECT a FROM r",
        "SELECT a FROM s LIMIT 1",
        "SELECT a, RANK() OVER (ORDER BY COUNT(*)) AS r FROM s GROUP BY a",
        "SELECT a.x FROM a, b, c, d, e, f, g, h, i, j",
        "SELECT CURRENT_WATERMARK(t) AS w FROM s",
        // The legacy planner takes this one for a plain join of a table with the alias ASOF.
        "SELECT v FROM s ASOF JOIN (SELECT k AS j, t AS u, v FROM d) ON k = j AND t >= u",
    ] {
        let text = format!("topic: t\nsql: {statement}");
        let jobs = parse_declarations(&text, "t.yaml");
        assert!(jobs.is_ok(), "{statement}: {jobs:?}");
    }
}

#[test]
fn the_forms_that_the_earlier_planners_refuse_are_accepted() {
    let list = Vec::from_iter((0..500).map(|it| it.to_string())).join(", ");
    for statement in [
        "SELECT hour(t) AS hour, COUNT(*) AS n FROM s GROUP BY hour",
        "SELECT offset FROM s",
        "SELECT last(x, t) AS x FROM s",
        "SELECT sum(x > 1) AS n FROM s",
        "SELECT len(x) AS n FROM s",
        "SELECT DISTINCT typeof(x) AS n FROM s",
        "SELECT t - FLOOR(t TO DAY) AS d FROM s",
        &format!("SELECT x FROM s WHERE x IN ({list})"),
    ] {
        let jobs = parse_declarations(&format!("topic: t\nsql: {statement}"), "t.yaml");
        assert!(jobs.is_ok(), "{statement}: {jobs:?}");
    }
}

#[test]
fn a_saved_query_says_what_its_samples_have_decided() {
    let fields = [(
        "s".to_owned(),
        ["k", "userId", "t"].map(str::to_owned).to_vec(),
    )]
    .into();
    for (written, saved) in [
        (
            "SELECT DISTINCT ON (k) k FROM s ORDER BY k, t",
            "SELECT DISTINCT ON (k) k FROM s ORDER BY k, t",
        ),
        (
            "SELECT userid + 1 AS u FROM s WHERE u > 1 LIMIT 3",
            "SELECT userId + 1 AS u FROM s WHERE (userId + 1) > 1",
        ),
    ] {
        let query = streamgauge_sql::sql::AdHocStatement::read(
            written,
            "sql",
            &streamgauge_sql::sql::Environment::job(),
        )
        .unwrap();
        assert_eq!(
            query
                .with_fields(&streamgauge_sql::sql::Samples::of_names(&fields), "sql")
                .unwrap()
                .job_sql
                .text,
            saved
        );
        plan(&declaration(saved, ""));
    }
}

#[test]
fn no_nesting_or_chain_exhausts_the_stack() {
    let chain = format!("{}) ", " + x".repeat(190));
    let parts = [
        ("NOT ", ""),
        ("- ", ""),
        ("x + ", ""),
        ("CASE WHEN ", " THEN 1 END"),
        ("f(", ")"),
        ("(SELECT ", ")"),
        ("(SELECT ", &chain),
        ("(", &chain),
        ("f() OVER (ORDER BY ", ")"),
    ];
    for ((before, after), count) in parts.into_iter().flat_map(|it| [(it, 49), (it, 2_500)]) {
        let sql = format!(
            "SELECT {}g(){} AS y FROM s",
            before.repeat(count),
            after.repeat(count)
        );
        assert!(parse_declarations(&declaration(&sql, ""), "t.yaml").is_err());
    }
}

#[test]
fn a_saved_job_is_told_of_sampled_amounts_and_objects() {
    let mut samples = streamgauge_sql::sql::Samples::default();
    samples.add_record("s", r#"{"bytes":1500000000,"ts":1767268800,"labels":{}}"#);
    samples.add_record("s", r#"{"bytes":400000000000,"ts":1767268801}"#);
    for (sql, part) in [
        (
            "SELECT rank() OVER (ORDER BY bytes) AS r FROM s",
            "BY+bytes",
        ),
        ("SELECT rank() OVER (ORDER BY ts) AS r FROM s", "BYts"),
        (
            "SELECT labels, count(*) AS n FROM s GROUP BY labels",
            "ARRAY[labels][1]ASlabels",
        ),
    ] {
        let query = streamgauge_batch::adhoc::AdHoc::parse(sql)
            .unwrap()
            .with_samples(&samples)
            .unwrap();
        let settings = streamgauge_batch::adhoc::Settings {
            job: Some("out".to_owned()),
            ..Default::default()
        };
        let text = query.declaration(&settings).unwrap().text;
        assert!(text.replace(' ', "").contains(part), "{text}");
    }
}
