//! Random queries with set operations, LIMIT alone, constants as the first table, and OVER in other
//! orders than time.

use streamgauge_tests::random::Random;

use super::Shape;
use super::queries::{L, Query, R, select};

const CONSTANTS: &str = "(VALUES (1, 10), (3, 20), (3, 30), (77, 40)) AS c (n, weight)";
/// Its sums are revised, and some are equal.
const TOTALS: &str = "(SELECT MOD(id, 11) AS id, MOD(SUM(v), 5) AS v, MIN(k) AS k FROM {r} \
                      WHERE id > 0 GROUP BY MOD(id, 11))";

/// The shapes that Flink can run as they are written.
pub const OF_FLINK: [Shape; 5] = [
    |random| set_operation("EXCEPT ALL", random),
    |random| set_operation("INTERSECT ALL", random),
    |random| set_operation(random.one_of::<&str>(&["EXCEPT", "INTERSECT"]), random),
    |random| {
        let kind = random.one_of(&["LEFT", "FULL"]);
        let rest = format!("FROM {CONSTANTS} {kind} JOIN {R} AS r ON c.n = r.v");
        select(&["c.weight", "r.id"], &rest)
    },
    |_| {
        let sum = "SUM(id) OVER (PARTITION BY k ORDER BY MOD(id, 7))";
        select(&["id", sum], "FROM {r} WHERE id > 0")
    },
];

/// Flink's own ranks and LAG are wrong in these orders, and its LIMIT goes by arrival.
pub const OTHERS: [Shape; 6] = [
    |random| {
        let rest = random.one_of(&["LIMIT 9", "LIMIT 9 OFFSET 4"]);
        select(&["id", "v"], &format!("FROM {{l}} WHERE id > 0 {rest}"))
    },
    |random| running(random.one_of::<&str>(&[R, "{upserts}"]), "v"),
    |_| running(TOTALS, "v * 100 + id"),
    |_| {
        let calls = [
            "LAG(v) IGNORE NULLS",
            "LAG(NULLIF(v, 3), 1, 77) IGNORE NULLS",
        ];
        let [one, other] = calls.map(|call| format!("{call} OVER (PARTITION BY k ORDER BY t)"));
        select(&["id", &one, &other], "FROM {r} WHERE id > 0")
    },
    |_| {
        let rest = format!("FROM {CONSTANTS} UNION ALL SELECT v, id FROM {R}");
        select(&["n", "weight"], &rest)
    },
    |_| {
        let rest = format!("FROM {CONSTANTS} WHERE n NOT IN (SELECT v FROM {{upserts}})");
        select(&["n", "weight"], &rest)
    },
];

fn set_operation(operator: &str, random: &mut Random) -> Query {
    let right = random.one_of(&[R, "{upserts}", TOTALS]);
    let rest = format!("FROM {L} WHERE id < 60 {operator} SELECT v, MOD(id, 2) FROM {right}");
    select(&["v", "MOD(id, 2)"], &rest)
}

fn running(from: &str, key: &str) -> Query {
    let calls = [
        ("ROW_NUMBER()", ""),
        ("RANK()", ""),
        ("DENSE_RANK()", ""),
        ("LAG(id)", ""),
        ("LAG(k, 2, 'none')", ""),
        ("SUM(id)", ""),
        ("MAX(id)", "ROWS UNBOUNDED PRECEDING"),
        ("LAST_VALUE(k)", ""),
        ("LISTAGG(k)", "ROWS UNBOUNDED PRECEDING"),
    ];
    let window = format!("PARTITION BY MOD(id, 3) ORDER BY {key} + 0.5");
    let calls = calls.map(|(call, frame)| format!("{call} OVER ({window} {frame})"));
    let columns = std::iter::once("id").chain(calls.iter().map(String::as_str));
    select(&Vec::from_iter(columns), &format!("FROM {from}"))
}
