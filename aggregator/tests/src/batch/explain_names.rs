//! Tests `explain/names` with whole jobs.

use streamgauge_catalog::documents::parse_declarations;

fn explained(sql: &str) -> String {
    let text = format!("topic: t\nsql: {}\n", serde_json::json!(sql));
    let job = parse_declarations(&text, "t").unwrap().remove(0);
    let plan = streamgauge_physical_plan::plan::Plan::compile(&job).unwrap();
    streamgauge_batch::explain::explain(&job, &plan)
}

#[test]
fn no_name_of_the_planner_is_shown() {
    for (sql, wanted) in [
        (
            "SELECT sum(v) OVER (ORDER BY t) + 1 AS x FROM s",
            "x: sum(v) OVER (…) + 1",
        ),
        (
            "SELECT k FROM s QUALIFY row_number() OVER (PARTITION BY k ORDER BY t) = 1",
            "ROW_NUMBER() OVER (…) = 1",
        ),
        (
            "SELECT k FROM s WHERE k NOT IN (SELECT k FROM r)",
            "k = subquery1.column0",
        ),
        (
            "SELECT k FROM s WHERE v > (SELECT max(v) FROM r WHERE r.k = s.k)",
            "subquery1.",
        ),
        (
            "SELECT UNNEST(a) AS u FROM s JOIN (VALUES 1) v (i) ON k = i",
            "project u: unnest",
        ),
        (
            "SELECT (SELECT v FROM r WHERE r.v > s.v) AS x FROM s",
            "MAX(value)",
        ),
        (
            "SELECT k FROM s INTERSECT SELECT k FROM r",
            "first side < last side",
        ),
        (
            "SELECT k FROM s GROUP BY k ORDER BY k LIMIT 3",
            "aggregate COUNT(*); by k",
        ),
        (
            "SELECT s.k, l.m FROM s, LATERAL (SELECT v AS m FROM r WHERE r.k = s.k) l",
            "key0",
        ),
        (
            "SELECT k, COUNT(*) AS n FROM s GROUP BY ROLLUP (k, lower(j))",
            "aggregate by k, lower(j), grouping set",
        ),
        ("SELECT k FROM s EXCEPT ALL SELECT k FROM r", "by k, copy"),
    ] {
        let text = explained(sql);
        assert!(text.contains(wanted) && !text.contains('$'), "{text}");
    }
}

#[test]
fn no_job_of_the_cases_shows_one() {
    let mut found = Vec::new();
    for query in crate::cases::queries("queries/") {
        let job = crate::stored::parse_all(&query.declaration, "t")
            .unwrap()
            .remove(0);
        let plan = streamgauge_physical_plan::plan::Plan::compile(&job).unwrap();
        let text = streamgauge_batch::explain::explain(&job, &plan);
        let lines = text
            .lines()
            .filter(|it| it.replace("EXPR$", "").contains('$') && !query.declaration.contains('$'));
        found.extend(lines.map(|line| format!("{}: {line}", query.name)));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn the_names_of_fields_stay() {
    let text = explained("SELECT \"$1\" AS a, '$rows' AS b FROM s");
    assert!(text.contains("a: \"$1\", b: '$rows'"), "{text}");
}
