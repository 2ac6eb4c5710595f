//! Tests that a single odd value causes a warning, at any position among the records.

use proptest::prelude::*;

use super::*;

/// A job without its topic, a usual record, an odd one, and a part of the warning.
const CASES: [[&str; 4]; 10] = [
    [
        "aggregate: { m: max(x) }",
        r#"{"x":"unknown"}"#,
        r#"{"x":"9"}"#,
        "try_cast(x as double)",
    ],
    [
        "aggregate: { m: max(x) }",
        r#"{"x":1}"#,
        r#"{"x":"timeout"}"#,
        "numbers with texts",
    ],
    [
        "aggregate: { m: max(x) }",
        "{}",
        r#"{"x":"$1,120.00"}"#,
        "numbers as texts",
    ],
    [
        BY_X,
        r#"{"x":500}"#,
        r#"{"x":"500"}"#,
        "`x` changes its type",
    ],
    [
        BY_X,
        r#"{"x":"true"}"#,
        r#"{"x":true}"#,
        "`x` changes its type",
    ],
    [BY_X, "7,a", "007,a", "leading zeros"],
    [
        SUM,
        r#"{"x":"9"}"#,
        r#"{"x":"$9"}"#,
        r#"1 value could not be converted, and became NULL; for example TRY_CAST of "$9""#,
    ],
    [
        "select: { m: try_cast(x as int) }",
        r#"{"x":9}"#,
        r#"{"x":"a"}"#,
        "1 value could not",
    ],
    [
        "where: to_timestamp(x, 'MM/dd/yyyy') > '2025-01-01'\naggregate: { n: count(*) }",
        r#"{"x":"05/01/2025"}"#,
        r#"{"x":"20/01/2025"}"#,
        "1 value could not",
    ],
    [
        "time: { field: x, time_zone: Europe/Berlin }\nwindow: { tumbling: 1d }\naggregate: { n: count(*) }",
        r#"{"x":"2025-10-26T02:30:00+02:00"}"#,
        r#"{"x":"2025-10-26 02:30"}"#,
        "1 local time fell into the hour",
    ],
];
const BY_X: &str = "group_by: [x]\naggregate: { n: count(*) }";
const SUM: &str = "aggregate: { m: sum(try_cast(x as int)) }";

fn job(body: &str, record: &str) -> String {
    let format = if record.starts_with('{') {
        "json"
    } else {
        "{ csv: [x: number, y] }"
    };
    format!("topic: t\nfrom: {{ topic: s, format: {format} }}\n{body}\n")
}

proptest! {
    #![proptest_config(test_scale::cases(32))]

    #[test]
    fn one_odd_value_gets_a_warning(at in 0..400usize) {
        for [body, usual, odd, expected] in CASES {
            let (text, mut records) = (job(body, usual), vec![usual; 400]);
            let warnings = warnings_of(&text, &[&records]);
            prop_assert!(!warnings.concat().contains(expected), "{warnings:?}");
            records[at] = odd;
            check_text(&text, &[&records], &[expected]);
        }
    }
}

#[test]
fn odd_values_that_the_query_handles_get_no_warning() {
    let mut records = vec![r#"{"x":1,"k":1}"#; 100];
    records[50..52].copy_from_slice(&[r#"{"x":"1"}"#, r#"{"x":"a"}"#]);
    for body in [
        "where: k = 1\ngroup_by: [x]\naggregate: { m: max(x) }",
        "aggregate:\n  m: sum(coalesce(try_cast(x as int), 0))",
        &format!("where: try_cast(x as int) IS NOT NULL\n{SUM}"),
    ] {
        check(body, &records, &[]);
    }
}

#[test]
fn a_counter_that_falls_a_little_gets_a_warning() {
    let body = "aggregate: { m: increase(x) }";
    check(
        body,
        &[r#"{"x":8000.3}"#, r#"{"x":8000.29}"#],
        &["just below"],
    );
    check(body, &[r#"{"x":8000.3}"#, r#"{"x":12}"#], &[]);
}

#[test]
fn numbers_that_are_versions_or_dates_get_a_warning() {
    check_text(
        &job(BY_X, ""),
        &[&["2.1,a", "2.10,a"]],
        &["2.1 and 2.10 are one key"],
    );
    for day in ["20260101,a", "46085,a"] {
        let text = job("select: { d: cast(x as date) }", "");
        let level_34 = streamgauge_logical_plan::declaration::StateFormat::LEVEL_34;
        let stored = crate::stored::with_format(&text, level_34);
        check_text(&stored, &[&[day]], &["1970"]);
    }
}

#[test]
fn the_word_infinity_gets_a_warning_where_it_is_sorted_as_a_time() {
    let text = "topic: t\nsql: SELECT w FROM s ORDER BY w DESC LIMIT 1";
    check_text(
        text,
        &[&[r#"{"w":"infinity"}"#, r#"{"w":"zebra"}"#]],
        &["cast(w as string)"],
    );
}

#[test]
fn titles_hours_and_prices_get_no_warning() {
    let mut titles = vec![r#"{"x":"Emma"}"#; 100];
    titles[50..52].copy_from_slice(&[r#"{"x":"1984"}"#, r#"{"x":"1234567890123456"}"#]);
    check("aggregate: { m: max(x) }", &titles, &[]);
    check_text(
        &job(BY_X, ""),
        &[&["09,a", "10,a", "2.50,1", "2.50,2.5"]],
        &[],
    );
}

#[test]
fn an_array_gets_a_warning_if_its_size_truncates_it_before_its_limit() {
    let records =
        ["a", "b", "c", "d", "e", "f"].map(|it| format!(r#"{{"x":"{}"}}"#, it.repeat(60_000)));
    let records = records.each_ref().map(String::as_str);
    for function in ["array_agg", "top_k"] {
        let body = |limit: u32| format!("aggregate:\n  m: {function}(x, {limit})");
        check(&body(4), &records, &[]);
        check(&body(5), &records, &["truncated at 256 KiB"]);
    }
}
