//! The spellings of other dialects, and what becomes of the current time.

use streamgauge_batch::adhoc::{AdHoc, Environment, Settings};
use streamgauge_catalog::documents::parse_declarations;

fn check(fields: &str) {
    let jobs = parse_declarations(&format!("topic: t\n{fields}\n"), "t.yaml");
    assert!(jobs.is_ok(), "{fields}: {jobs:?}");
}

#[test]
fn each_spelling_is_accepted_in_yaml_and_in_sql() {
    let values = [
        "date_trunc('hour', t)",
        "toHour(t)",
        "t + INTERVAL '1 hour'",
        "t + INTERVAL 1 HOUR",
        "t AT TIME ZONE 'UTC'",
        "hour(with_time_zone(t, 'Asia/Tokyo'))",
        "extract('hour' FROM t)",
        "extract(EPOCH FROM t - u)",
        "date_format(t, 'Z')",
        "x::int4",
        "x ->> 'a'",
    ];
    let aggregates = [
        "bool_or(x)",
        "count()",
        "countIf(x)",
        "corr(x, y)",
        "mode(x)",
        "listagg(DISTINCT x)",
        "listagg(x) WITHIN GROUP (ORDER BY y)",
        "percentile_cont(0.5) WITHIN GROUP (ORDER BY x)",
    ];
    let of_values = values.map(|value| format!("max({value})"));
    for call in of_values.iter().map(String::as_str).chain(aggregates) {
        let flat = format!("SELECT k, {call} AS v FROM a GROUP BY k");
        for fields in [
            format!("from: {{ topic: a }}\ngroup_by: [k]\naggregate:\n  v: {call}"),
            format!("sql: |\n  {flat}"),
            format!("sql: |\n  SELECT count(v) AS n FROM ({flat})"),
        ] {
            check(&fields);
        }
    }
    let script = |zone: &str| format!("sql: |\n  SET {zone}; SELECT hour(t) AS h FROM a");
    check(&script("timezone = 'Asia/Tokyo'"));
    check(&script("'table.local-time-zone' = 'UTC'"));
}

#[test]
fn a_saved_query_loses_only_a_filter_for_its_recent_records() {
    let saved = |condition: &str| {
        let sql = format!("SELECT id FROM a WHERE {condition} ORDER BY id LIMIT 3");
        let query = AdHoc::parse_in(&sql, &Environment::job()).unwrap();
        let settings = Settings {
            job: Some("t".to_owned()),
            ..Settings::default()
        };
        let job = query
            .declaration(&settings)
            .map_err(|errors| errors[0].reason.clone())?;
        let (_, rest) = job.text.split_once("FROM a ").unwrap();
        Ok::<_, String>(format!(
            "{} | {}",
            rest.trim(),
            query.dropped_filter().unwrap_or("none")
        ))
    };
    for (condition, expected) in [
        (
            "t > now() - INTERVAL '1' HOUR",
            "WHERE t > now() - INTERVAL '1' HOUR ORDER BY id LIMIT 3 | none",
        ),
        (
            "x = 1 AND today() <= t",
            "WHERE x = 1 ORDER BY id LIMIT 3 | today() <= t",
        ),
        (
            "t >= today() AND t < now()",
            "ORDER BY id LIMIT 3 | t >= today() AND t < now()",
        ),
        (
            "t BETWEEN today() AND now()",
            "ORDER BY id LIMIT 3 | t BETWEEN today() AND now()",
        ),
    ] {
        assert_eq!(saved(condition).as_deref(), Ok(expected));
    }
    for condition in [
        "t < now()",
        "t > now() OR x = 1",
        "t > greatest(now(), u)",
        "x = 1 OR t > now()",
        "now() < t OR x = 1",
        "NOT t > now()",
        "t NOT BETWEEN today() AND now()",
    ] {
        let error = saved(condition).unwrap_err();
        assert!(error.contains("not a job or --follow"), "{error}");
    }
}

#[test]
fn a_recent_period_narrows_what_a_query_reads() {
    const NOON_MS: i64 = 1_767_268_800_000;
    let environment = Environment::bounded(NOON_MS)
        .in_time_zone("Asia/Tokyo")
        .unwrap();
    for (bound, hours_ago) in [
        ("now() - INTERVAL '2 hours'", 2),
        ("CURRENT_DATE", 21),
        ("'2026-01-01 20:00:00'", 1),
    ] {
        let sql = format!("SELECT id FROM a WHERE _timestamp >= {bound}");
        let query = AdHoc::parse_in(&sql, &environment).unwrap();
        let job = query.declaration(&Settings::default()).unwrap();
        let bounds = query.bounds(&streamgauge_physical_plan::plan::Plan::compile(&job).unwrap());
        assert_eq!(
            *bounds.times.start(),
            NOON_MS - hours_ago * 3_600_000,
            "{bound}"
        );
    }
}
