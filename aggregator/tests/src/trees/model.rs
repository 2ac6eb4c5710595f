//! Random changelogs go through queries. What is left must be what a plain loop makes of the final
//! tables, whatever was inserted, revised and deleted on the way.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::{Value, json};
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_physical_plan::plan::Plan;

use super::{Sent, final_rows, values};

#[derive(Clone, Copy, Debug)]
struct Row {
    id: i64,
    g: i64,
    x: i64,
    t: i64,
}

/// The table, the id, and the group and the value unless the row is deleted.
type Change = (bool, i64, Option<(i64, i64)>);

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let row = proptest::option::weighted(0.8, (0..3_i64, -3..4_i64));
    proptest::collection::vec((any::<bool>(), 0..7_i64, row), 1..40)
}

/// Runs a query over `a` and `b`, which are tables of upserts or else streams. `model` gets their
/// rows in the order of their times.
fn check(
    changes: &[Change],
    connector: &str,
    query: &str,
    model: fn(&[Row], &[Row]) -> Vec<Value>,
) {
    let is_stream = connector == "kafka";
    let table = |name| {
        format!(
            "CREATE TABLE {name} (id INT, g INT, x INT, ms BIGINT, PRIMARY KEY (id) NOT ENFORCED, \
             t TIMESTAMP_LTZ METADATA FROM 'timestamp', WATERMARK FOR t AS t - INTERVAL '1' DAY) \
             WITH ('connector' = '{connector}');"
        )
    };
    let text = format!(
        "topic: t\nsql: {}",
        json!(format!("{}{}{query}", table("a"), table("b")))
    );
    let declaration = parse_declarations(&text, "t.yaml").unwrap().remove(0);
    let plan = Plan::compile(&declaration).unwrap();
    let (mut tables, mut sent) = ([Vec::<Row>::new(), Vec::new()], Vec::new());
    for (at, (is_b, id, row)) in (1..).zip(changes.iter().copied()) {
        let (topic, rows) = (if is_b { "b" } else { "a" }, &mut tables[usize::from(is_b)]);
        if is_stream && row.is_none() || !plan.source_topics().contains(&topic) {
            continue;
        }
        // Distinct times, and in a stream out of order.
        let t = if is_stream { at * 37 % 41 } else { at } * 300;
        rows.retain(|row| is_stream || row.id != id);
        rows.extend(row.map(|(g, x)| Row { id, g, x, t }));
        let value = row.map(|(g, x)| json!({"id": id, "g": g, "x": x, "ms": t}).to_string());
        let (key, value) = (
            Some(id.to_string().into_bytes()),
            value.map(String::into_bytes),
        );
        sent.push(Sent {
            topic: topic.to_owned(),
            time_ms: t,
            key,
            value,
        });
    }
    tables
        .iter_mut()
        .for_each(|rows| rows.sort_by_key(|row| row.t));
    let mut expected = Vec::from_iter(model(&tables[0], &tables[1]).into_iter().map(|mut row| {
        row.sort_all_objects();
        row.to_string()
    }));
    expected.sort();
    let outputs = final_rows(&plan, &sent);
    assert_eq!(values(&outputs), expected, "{connector}: {query}");
    assert_eq!((outputs.late.len(), outputs.dead_letters.len()), (0, 0));
}

fn check_both(changes: &[Change], query: &str, model: fn(&[Row], &[Row]) -> Vec<Value>) {
    check(changes, "kafka", query, model);
    check(changes, "upsert-kafka", query, model);
}

fn groups<K: Ord>(rows: &[Row], key: impl Fn(&Row) -> K) -> BTreeMap<K, Vec<Row>> {
    let mut groups: BTreeMap<K, Vec<Row>> = BTreeMap::new();
    rows.iter()
        .for_each(|row| groups.entry(key(row)).or_default().push(*row));
    groups
}

fn sum(rows: &[Row]) -> i64 {
    rows.iter().map(|row| row.x).sum()
}

proptest! {
    #![proptest_config(test_scale::cases(24))]

    #[test]
    fn a_table_has_the_aggregates_of_the_rows_that_are_left(changes in changes()) {
        let query = "SELECT g, COUNT(*) n, SUM(x) s, MIN(x) lo, MAX(x) hi, COUNT(DISTINCT x) d, \
                     LAST_VALUE(x) z FROM a WHERE x <> 2 GROUP BY g HAVING SUM(x) <> 1";
        check_both(&changes, query, |a, _| {
            let kept = Vec::from_iter(a.iter().copied().filter(|row| row.x != 2));
            let groups = groups(&kept, |row| row.g).into_iter().filter(|(_, rows)| sum(rows) != 1);
            Vec::from_iter(groups.map(|(g, rows)| {
                let all = BTreeSet::from_iter(rows.iter().map(|row| row.x));
                json!({
                    "g": g, "n": rows.len(), "s": sum(&rows), "lo": all.first(), "hi": all.last(),
                    "d": all.len(), "z": rows.last().map(|row| row.x),
                })
            }))
        });
    }

    #[test]
    fn ranks_follow_their_rows(changes in changes()) {
        let query = "SELECT g, ms, ROW_NUMBER() OVER (PARTITION BY g ORDER BY x DESC, ms) r FROM a \
                     QUALIFY r <= 2";
        check_both(&changes, query, |a, _| {
            Vec::from_iter(groups(a, |row| row.g).into_values().flat_map(|mut rows| {
                rows.sort_by_key(|row| (-row.x, row.t));
                (1..=2).zip(rows).map(|(r, row)| json!({"g": row.g, "ms": row.t, "r": r}))
            }))
        });
        let query = "SELECT id, RANK() OVER (ORDER BY SUM(x)) r FROM a GROUP BY id QUALIFY r <= 3";
        check_both(&changes, query, |a, _| {
            let groups = groups(a, |row| row.id);
            let ranked = groups.iter().map(|(id, rows)| {
                (id, 1 + groups.values().filter(|other| sum(other) < sum(rows)).count())
            });
            Vec::from_iter(ranked.filter(|it| it.1 <= 3).map(|(id, r)| json!({"id": id, "r": r})))
        });
    }

    #[test]
    fn an_outer_join_has_the_pairs_and_the_rows_without_partners(changes in changes()) {
        let query = "SELECT a.ms l, b.ms r FROM a FULL JOIN b ON a.g = b.g AND a.x < b.x";
        check_both(&changes, query, |a, b| full_join(a, b, |l, r| l.g == r.g && l.x < r.x));
        let query = "SELECT a.ms l, b.ms r FROM a FULL JOIN b ON a.g = b.g \
                     AND b.t BETWEEN a.t - INTERVAL '1' SECOND AND a.t + INTERVAL '3' SECOND";
        check_both(&changes, query, |a, b| {
            full_join(a, b, |l, r| l.g == r.g && (-1_000..=3_000).contains(&(r.t - l.t)))
        });
    }

    #[test]
    fn the_best_group_of_each_hopping_window_of_a_union(changes in changes()) {
        let query = "WITH u AS (SELECT * FROM a UNION ALL SELECT * FROM b) \
                     SELECT g, SUM(x) s, MIN(ms) ms \
                     FROM HOP(TABLE u, DESCRIPTOR(t), INTERVAL '2' SECOND, INTERVAL '4' SECOND) \
                     GROUP BY window_start, window_end, g \
                     QUALIFY ROW_NUMBER() OVER (PARTITION BY window_end ORDER BY SUM(x) DESC, g) = 1";
        check_both(&changes, query, |a, b| {
            Vec::from_iter((-1..7).filter_map(|step| {
                let is_in = |row: &&Row| (0..4_000).contains(&(row.t - step * 2_000));
                let rows = Vec::from_iter(a.iter().chain(b).filter(is_in).copied());
                let groups = groups(&rows, |row| row.g).into_iter();
                let (g, rows) = groups.min_by_key(|(g, rows)| (-sum(rows), *g))?;
                Some(json!({"g": g, "s": sum(&rows), "ms": rows.iter().map(|row| row.t).min()}))
            }))
        });
    }

    #[test]
    fn frames_slide_in_the_order_of_time(changes in changes()) {
        let query = "SELECT ms, LAG(x) OVER w l, MIN(x) OVER (w ROWS 2 PRECEDING) m, \
                     SUM(x) OVER (w RANGE INTERVAL '3' SECOND PRECEDING) s \
                     FROM a WINDOW w AS (PARTITION BY g ORDER BY t)";
        check(&changes, "kafka", query, |a, _| {
            Vec::from_iter(a.iter().map(|row| {
                let is_before = |other: &&Row| other.g == row.g && other.t <= row.t;
                let back = Vec::from_iter(a.iter().filter(is_before).rev().copied());
                let recent = back.partition_point(|other| row.t - other.t <= 3_000);
                json!({
                    "ms": row.t, "l": back.get(1).map(|it| it.x), "s": sum(&back[..recent]),
                    "m": back.iter().take(3).map(|it| it.x).min(),
                })
            }))
        });
    }
}

fn full_join(a: &[Row], b: &[Row], on: fn(&Row, &Row) -> bool) -> Vec<Value> {
    let mut rows = Vec::new();
    for left in a {
        let mut partners = Vec::from_iter(b.iter().filter(|it| on(left, it)).map(|it| Some(it.t)));
        partners.resize(partners.len().max(1), None);
        rows.extend(
            partners
                .iter()
                .map(|right| json!({"l": left.t, "r": right})),
        );
    }
    let alone = b
        .iter()
        .filter(|right| !a.iter().any(|left| on(left, right)));
    rows.extend(alone.map(|right| json!({"l": null, "r": right.t})));
    rows
}
