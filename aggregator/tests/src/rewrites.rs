//! The rewrites of a logical plan: what they make of a statement, and that its rows stay.

use proptest::prelude::*;
use proptest::sample::select;
use streamgauge_catalog::check::parse;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_physical_plan::plan::Plan;

use crate::trees::{Sent, run, values};

fn declaration(sql: &str) -> Declaration {
    let text = format!("topic: t\ntime: {{ max_out_of_orderness: 1h }}\nsql: |\n  {sql}\n");
    parse(&text).unwrap_or_else(|diagnostics| panic!("{sql}: {diagnostics:?}"))
}

/// The operators of the plan that runs, each before its inputs.
fn operators(sql: &str) -> String {
    let written = declaration(sql).logical_plan();
    let optimized = written.optimized(None, Default::default());
    let lines = optimized.as_ref().unwrap_or(&written).root.lines();
    let shortened = lines.iter().map(|line| match line.trim() {
        join if join.contains("join on") => "join",
        line => line.split(';').next().unwrap_or(line),
    });
    Vec::from_iter(shortened).join(" < ")
}

#[test]
fn a_subquery_gives_the_plan_of_the_flat_statement() {
    let lookup = "e JOIN u FOR SYSTEM_TIME AS OF e._timestamp ON e.k = u.key";
    let window = "TUMBLE(_timestamp, INTERVAL '1' MINUTE)";
    for (nested, flat) in [
        (
            "WITH w AS (SELECT * FROM a) SELECT * FROM w WHERE v > 1".to_owned(),
            "SELECT * FROM a WHERE v > 1".to_owned(),
        ),
        (
            "SELECT x FROM (SELECT k AS x, o.p AS y FROM a WHERE v > 1) WHERE y.q = 2".to_owned(),
            "SELECT k AS x FROM a WHERE v > 1 AND o.p.q = 2".to_owned(),
        ),
        (
            "SELECT x FROM (SELECT v * 2 AS x FROM a) WHERE x > 1".to_owned(),
            "SELECT v * 2 AS x FROM a WHERE (v * 2) > 1".to_owned(),
        ),
        (
            format!(
                "SELECT k, SUM(x) / COUNT(*) AS n FROM (SELECT lower(j) AS k, v AS x FROM a) \
                 GROUP BY k, {window}"
            ),
            format!(
                "SELECT lower(j) AS k, SUM(v) / COUNT(*) AS n FROM a GROUP BY lower(j), {window}"
            ),
        ),
        (
            format!("SELECT r, v FROM (SELECT u.r, e.v FROM {lookup}) WHERE v > 1"),
            format!("SELECT u.r, e.v FROM {lookup} WHERE e.v > 1"),
        ),
        (
            format!("WITH e AS (SELECT * FROM a) SELECT u.r FROM {lookup}"),
            format!("SELECT u.r FROM a {lookup}"),
        ),
    ] {
        assert_eq!(operators(&nested), operators(&flat), "{nested}");
    }
}

#[test]
fn a_condition_goes_as_far_as_it_keeps_its_meaning() {
    let joined = |kind| format!("SELECT a.k FROM a {kind} JOIN b ON a.k = b.k WHERE a.v AND b.w");
    let counts = "SELECT n FROM (SELECT k, COUNT(*) AS n FROM a GROUP BY k) WHERE";
    for (sql, expected) in [
        (
            joined("INNER"),
            "join < filter a.v < scan a < filter b.w < scan b",
        ),
        (
            joined("LEFT"),
            "filter b.w < join < filter a.v < scan a < scan b",
        ),
        (
            joined("RIGHT"),
            "filter a.v < join < scan a < filter b.w < scan b",
        ),
        (
            joined("FULL"),
            "filter a.v AND b.w < join < scan a < scan b",
        ),
        (
            "SELECT x FROM (SELECT v AS x FROM a UNION ALL SELECT w FROM b) WHERE x > 1".to_owned(),
            "union all < project x: v < filter v > 1 < scan a < project x: w < filter w > 1 < scan b",
        ),
        (
            format!("{counts} k IS NOT NULL"),
            "filter k IS NOT NULL < scan a",
        ),
        // These could fail, skip a failure, lose their guard, or read a field in place of the time.
        (format!("{counts} k > 1"), "filter k > 1 < aggregate ..."),
        (
            "SELECT v FROM (SELECT v, 1 / w AS r FROM a) WHERE (r > 1 OR v > 1) AND v < 9"
                .to_owned(),
            "AND v < 9 < project v, r: 1 / w < scan a",
        ),
        (
            "SELECT COUNT(*) AS n FROM (SELECT * FROM a) WHERE _time > 1".to_owned(),
            "filter _time > 1 < project * < scan a",
        ),
    ] {
        let found = operators(&sql);
        let has_it = match expected.strip_suffix("...") {
            Some(part) => found.contains(part),
            None => found.ends_with(expected),
        };
        assert!(has_it, "{sql}: {found}");
    }
}

/// Each takes the columns `k`, `v` and `w` of `<Q>`, and has them too.
const LAYERS: &[&str] = &[
    "SELECT * FROM (<Q>)",
    "SELECT * FROM (<Q>) WHERE <WHERE>",
    "SELECT k, v AS w, w AS v FROM (<Q>) WHERE <WHERE>",
    "SELECT k, 6 / v AS v, w + 1 AS w FROM (<Q>)",
    "SELECT k, CASE WHEN w > 1 THEN v END AS v, w FROM (<Q>)",
    "SELECT k, v, w FROM (<Q>) UNION ALL SELECT k, w, v FROM b",
    "SELECT x.k, x.v, y.w FROM (<Q>) x <KIND> JOIN (SELECT * FROM b) y ON x.k = y.k",
    "SELECT y.k, x.v, y.w FROM b x <KIND> JOIN (<Q>) y ON x.k = y.k",
    "SELECT k, SUM(v) AS v, COUNT(w) AS w FROM (<Q>) GROUP BY k",
    "SELECT k, MAX(v) + 1 AS v, COUNT(*) FILTER (WHERE w > 1) AS w FROM (<Q>) GROUP BY k",
];
const CONDITIONS: &[&str] = &[
    "v > 1",
    "w IS NULL",
    "k IS NOT NULL",
    "k = 1 AND w < 3",
    "v <> 0 AND w / v > 0",
    "v = 1 OR w = 2",
    "COALESCE(v, 0) = 0",
];

proptest! {
    #![proptest_config(test_scale::cases(200))]

    #[test]
    fn rewrites_keep_the_rows_of_a_query(
        layers in prop::collection::vec(
            (select(LAYERS), select(CONDITIONS), select(&["INNER", "LEFT", "RIGHT", "FULL"][..])),
            1..5,
        ),
        records in prop::collection::vec(
            (select(&["a", "b"][..]), select(&["1", "2", "null"][..]), [0..6usize, 0..6]),
            0..14,
        ),
    ) {
        let sql = layers.iter().fold("SELECT k, v, w FROM a".to_owned(), |query, layer| {
            let (layer, condition, kind) = layer;
            layer.replace("<WHERE>", condition).replace("<KIND>", kind).replace("<Q>", &query)
        });
        let job = declaration(&sql);
        let written = Plan::of_tree(&job, &job.logical_plan()).unwrap();
        let records = (1_000..).zip(records).map(|(time_ms, (topic, k, columns))| {
            let [v, w] = columns.map(|at| ["0", "1", "2", "3", "null", "true"][at]);
            Sent {
                topic: topic.to_owned(),
                time_ms,
                key: None,
                value: Some(format!("{{\"k\":{k},\"v\":{v},\"w\":{w}}}").into()),
            }
        });
        let topics = written.source_topics();
        let records = Vec::from_iter(records.filter(|it| topics.contains(&&*it.topic)));
        let [before, after] = [&written, &Plan::compile(&job).unwrap()]
            .map(|plan| values(&run(plan, &records, usize::MAX, 1)));
        prop_assert_eq!(before, after, "{}", sql);
    }
}
