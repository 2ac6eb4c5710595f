//! A column keeps all its digits as an event time: a job by `t` has the rows of the ad hoc query by
//! `n`, which counts the same times in quarters of a millisecond.

use proptest::prelude::*;
use serde_json::{Value, json};
use streamgauge_catalog::check::parse;
use streamgauge_physical_plan::plan::Plan;

use crate::cases::adhoc::answer;
use crate::trees::{Sent, final_rows, values};

const START_MS: i64 = 1_767_268_800_000;

/// `@` stands for the time column, and `#` for two milliseconds.
const QUERIES: [&str; 11] = [
    "SELECT a.id, b.id AS other FROM s a JOIN s b ON a.k = b.k AND b.@ > a.@ AND b.@ < a.@ + #",
    "SELECT a.id, b.id AS other FROM s a JOIN s b ON a.k = b.k AND b.@ BETWEEN a.@ - # AND a.@",
    "WITH v AS (SELECT id, k, @ AS at FROM s) SELECT a.id, b.id AS other FROM v a FULL JOIN v b \
     ON a.k = b.k AND a.at < b.at AND a.at >= b.at - #",
    "SELECT a.id, b.n FROM s a ASOF LEFT JOIN (SELECT * FROM s WHERE id % 2 = 0) b \
     ON a.k = b.k AND a.@ >= b.@",
    "SELECT a.id, b.n FROM s a LEFT JOIN s b ON a.k = b.k AND b.@ BETWEEN a.@ AND a.@ + # \
     WHERE a.id <> 101",
    "SELECT a.id, b.n, c.id AS third FROM s a \
     RIGHT JOIN s b ON a.k = b.k AND b.@ > a.@ AND b.@ < a.@ + # \
     LEFT JOIN s c ON c.k = b.k AND c.@ > b.@ AND c.@ < b.@ + #",
    "SELECT n, lag(n) OVER w AS before, rank() OVER w AS place FROM s \
     WINDOW w AS (PARTITION BY k ORDER BY @)",
    "SELECT n, lead(n) OVER (ORDER BY @) AS after FROM s QUALIFY after IS NOT NULL",
    "SELECT id, count(*) OVER w AS c, last_value(n) OVER w AS l FROM s WINDOW w AS (ORDER BY @)",
    "SELECT id, sum(n) OVER w AS c, first_value(n) OVER w AS f FROM s \
     WINDOW w AS (PARTITION BY k ORDER BY @ RANGE # PRECEDING)",
    "SELECT n, lag(n) OVER (PARTITION BY k ORDER BY @) AS before FROM s QUALIFY before IS NOT NULL",
];

/// The last query as a pattern.
const PATTERN: &str = "SELECT n, before FROM s MATCH_RECOGNIZE (PARTITION BY k ORDER BY t \
    MEASURES B.n AS n, A.n AS before AFTER MATCH SKIP TO NEXT ROW PATTERN (A B) DEFINE A AS TRUE)";

fn check(job: &str, query: &str, records: &[Value]) {
    let job = job
        .replace('@', "t")
        .replace('#', "INTERVAL '0.002' SECOND");
    let time = "{ max_out_of_orderness: 1s, time_zone: Europe/Berlin }";
    let text = format!("topic: out\ntime: {time}\nsql: {job}");
    let sent = records.iter().map(|it| Sent {
        topic: "s".to_owned(),
        time_ms: START_MS + 86_400_000,
        key: None,
        value: Some(it.to_string().into_bytes()),
    });
    let outputs = final_rows(
        &Plan::compile(&parse(&text).unwrap()).unwrap(),
        &Vec::from_iter(sent),
    );
    let topics = [(
        "s".to_owned(),
        records.iter().map(Value::to_string).collect(),
    )]
    .into();
    let rows_of = |sql: &str| {
        let mut rows = Vec::from_iter(answer(sql, &topics).unwrap().0.iter().map(|row| {
            let mut row: Value = row.parse().unwrap();
            row.sort_all_objects();
            row.to_string()
        }));
        rows.sort();
        rows
    };
    let expected = rows_of(&query.replace('@', "n").replace('#', "8"));
    assert_eq!(values(&outputs), expected, "as a job: {job}");
    assert_eq!(rows_of(&job), expected, "ad hoc: {job}");
}

proptest! {
    #![proptest_config(test_scale::cases(30))]

    #[test]
    fn operators_go_by_all_digits_of_a_time(
        rows in prop::collection::vec((0..2, 0..16i64), 8..14),
        spelling in 0..3,
    ) {
        let mut records = Vec::from_iter(rows.iter().enumerate().map(|(id, (k, n))| {
            let t = match spelling { 0 => json!(START_MS * 1_000 + n * 250),
                1 => json!(format!("2026-01-01 13:00:00.{:06}", n * 250)),
                _ => json!(format!("2026-01-01T12:00:00.{:06}Z", n * 250)),
            };
            json!({ "id": id, "k": k, "n": n, "t": t })
        }));
        QUERIES.iter().for_each(|query| check(query, query, &records));
        check(PATTERN, QUERIES[10], &records);
        // Outer joins keep the rows without a time, whose timestamps make no other row late.
        records.insert(0, json!({ "id": 101, "k": 0 }));
        records.insert(5, json!({ "id": 103, "k": 1, "t": null }));
        QUERIES[2..5].iter().for_each(|query| check(query, query, &records));
    }
}
