//! A job that revises its results ends with the rows that a query finds in what is left of its
//! input.

use proptest::prelude::*;
use proptest::sample::select;
use streamgauge_catalog::check::compile;

use crate::cases::adhoc::{Topics, answer};
use crate::trees::{Sent, run, values};

/// Each reads the columns `id`, `k` and `v` of `<L>`, and perhaps of `<R>`. A call whose result
/// depends on the order of equal keys is ordered by the unique `id`.
const QUERIES: &[&str] = &[
    "SELECT id, SUM(v) OVER (PARTITION BY k ORDER BY v) AS s FROM <L>",
    "SELECT id, COUNT(DISTINCT k) OVER w AS n, MAX(id) OVER w AS m FROM <L> \
     WINDOW w AS (ORDER BY v NULLS LAST)",
    "SELECT id, MEDIAN(v) OVER (PARTITION BY k ORDER BY id ROWS UNBOUNDED PRECEDING) AS s FROM <L>",
    "SELECT id, LAST_VALUE(v) OVER w AS l, ARRAY_AGG(k) OVER w AS a FROM <L> \
     WINDOW w AS (ORDER BY id)",
    "SELECT id, LAG(v, 2, -1) OVER w AS l, LAG(v) IGNORE NULLS OVER w AS i FROM <L> \
     WINDOW w AS (PARTITION BY k ORDER BY id)",
    "SELECT id, RANK() OVER (ORDER BY v) AS r, DENSE_RANK() OVER (PARTITION BY v ORDER BY k) AS d, \
     ROW_NUMBER() OVER (PARTITION BY k ORDER BY -id) AS n FROM <L>",
    "SELECT id, RANK() OVER (ORDER BY -v) AS r FROM <L>",
    "SELECT k, SUM(COUNT(*)) OVER (ORDER BY k) AS s FROM <L> GROUP BY k",
    "SELECT r, COUNT(*) AS n FROM (SELECT RANK() OVER (PARTITION BY k ORDER BY v) AS r FROM <L>) \
     GROUP BY r",
    "SELECT id, (SELECT MAX(s) FROM (SELECT SUM(y.v) OVER (ORDER BY y.v) AS s FROM <R> y \
     WHERE y.k = x.k)) AS m FROM <L> x",
    "SELECT v FROM <L> EXCEPT ALL SELECT k FROM <R>",
    "SELECT k, v FROM <L> INTERSECT ALL SELECT v, k FROM <R>",
    "SELECT k FROM <L> EXCEPT ALL SELECT v FROM <R> INTERSECT ALL SELECT k FROM a EXCEPT ALL VALUES (1)",
    "SELECT id FROM <L> x WHERE EXISTS (SELECT y.v FROM <R> y WHERE y.k = x.k EXCEPT ALL SELECT v FROM u)",
    "SELECT id FROM a LIMIT 3 OFFSET 1",
    "SELECT COUNT(*) AS n FROM (SELECT * FROM <L> LIMIT 3 OFFSET 2)",
    "SELECT * FROM (VALUES (1, 'x'), (2, 'y')) c (n, t) JOIN <L> x ON n = k",
    "SELECT * FROM (VALUES (1, 'x'), (2, 'y')) c (k, t) RIGHT JOIN <L> x USING (k)",
    "SELECT n, COUNT(id) AS m FROM (VALUES 1, 2, 9) c (n) LEFT JOIN <L> x ON n = k GROUP BY n",
    "SELECT n, id FROM <L> x FULL JOIN (VALUES 1, 1, 9) c (n) ON n = v",
    "SELECT v FROM <L> UNION ALL SELECT 7 UNION ALL SELECT n FROM UNNEST(ARRAY[8, 8]) c (n)",
    "SELECT id FROM <L> WHERE v NOT IN (SELECT 1 UNION SELECT 2)",
    "SELECT x.id, j.v FROM <L> x JOIN <R> b ON x.id = b.id JOIN a c ON b.id = c.id \
     LEFT JOIN a d ON c.id = d.id JOIN a e ON c.id = e.id JOIN a f ON e.id = f.id \
     JOIN a g ON f.id = g.id JOIN a h ON g.id = h.id JOIN a i ON h.id = i.id \
     LEFT JOIN u j ON i.k = j.id",
];

/// The records of `a` are appended, and those of `u` replace or delete the row of their `id`.
fn tables(is_upserted: bool) -> String {
    let key = if is_upserted {
        "PRIMARY KEY NOT ENFORCED"
    } else {
        ""
    };
    format!("CREATE TABLE a (id INT, k INT, v INT); CREATE TABLE u (id INT {key}, k INT, v INT);")
}

fn row(id: usize, (k, v): (&str, &str)) -> String {
    format!("{{\"id\":{id},\"k\":{k},\"v\":{v}}}")
}

#[test]
fn a_job_ends_with_the_rows_of_its_query() {
    let value = || select(&["0", "1", "1", "2", "null"][..]);
    for query in QUERIES {
        proptest!(test_scale::cases(12), |(
            sides in [select(&["a", "u"][..]), select(&["a", "u"][..])],
            changes in prop::collection::vec(((value(), value()), 0..6usize, 0..4u8), 1..12),
            batch in 1..8usize,
            partitions in 1..3,
        )| {
            let query = query.replace("<L>", sides[0]).replace("<R>", sides[1]);
            let (mut records, mut appended) = (Vec::new(), Vec::new());
            let mut table = vec![None; 6];
            for (at, (columns, id, kind)) in changes.into_iter().enumerate() {
                // The ids of `a` are unique, and come in no order.
                appended.push(row(at * 5 % 12, (columns.1, columns.0)));
                table[id] = (kind > 0 || at == 0).then(|| row(id, columns));
                let sent = [
                    ("a", None, appended.last().cloned()),
                    ("u", Some(format!("{{\"id\":{id}}}")), table[id].clone()),
                ];
                records.extend(sent.map(|(topic, key, value)| Sent {
                    topic: topic.to_owned(),
                    time_ms: 1_000 + at as i64,
                    key: key.map(String::into_bytes),
                    value: value.map(String::into_bytes),
                }));
            }
            let sql = serde_json::json!(tables(true) + &query);
            let plan = compile("t", format!("topic: t\nsql: {sql}\n"));
            let plan = plan.unwrap_or_else(|diagnostics| panic!("{query}: {diagnostics}"));
            records.retain(|it| plan.source_topics().contains(&&*it.topic));
            let outputs = run(&plan, &records, batch, partitions);
            prop_assert!(outputs.dead_letters.is_empty(), "{}", query);
            let left = Vec::from_iter(table.into_iter().flatten());
            let topics = Topics::from([("a".to_owned(), appended), ("u".to_owned(), left)]);
            let (rows, _) = answer(&(tables(false) + &query), &topics).unwrap();
            let mut expected = Vec::from_iter(rows.iter().map(|row| {
                let mut json: serde_json::Value = serde_json::from_str(row).unwrap();
                json.sort_all_objects();
                json.to_string()
            }));
            expected.sort();
            prop_assert_eq!(values(&outputs), expected, "{}", query);
        });
    }
}
