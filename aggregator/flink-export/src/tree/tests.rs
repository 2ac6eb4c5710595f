//! What the views say, and refusals. `tests/flink/trees` runs such exports in Apache Flink.

use streamgauge_catalog::documents::parse_declarations;

use crate::{ExportOptions, to_flink};

const TABLES: &str = "CREATE TABLE s (k STRING, n INT, m MAP<STRING, STRING>, at TIMESTAMP(3), \
    twice AS n * 2, arrival AS PROCTIME(), WATERMARK FOR at AS at - INTERVAL '1' SECOND); \
    CREATE TABLE u (k STRING, price DOUBLE, PRIMARY KEY (k) NOT ENFORCED) \
    WITH ('connector' = 'upsert-kafka', 'key.format' = 'json');";

fn export(fields: &str) -> Result<String, String> {
    let job = parse_declarations(&format!("topic: t\n{fields}"), "f");
    let job = job.unwrap_or_else(|diagnostics| panic!("{fields}: {diagnostics:?}"));
    to_flink(&job[0], &ExportOptions::default()).map(|export| export.to_string())
}

fn script(select: &str) -> String {
    format!("sql: |\n  {TABLES}\n  {select}")
}

fn first_of(order: &str, function: &str) -> String {
    script(&format!(
        "SELECT n FROM (SELECT *, {function}() OVER (PARTITION BY k ORDER BY {order}) AS r FROM s) \
         WHERE r = 1"
    ))
}

#[test]
fn final_sessions_and_patterns_stand_in_the_insert() {
    let sessions = "window: { session: 1m }\ngroup_by: [a, b]\naggregate: { n: count(*) }";
    let pattern = "pattern: { by: [k], strict: true, sequence: [a: v > 1, b: v > 2] }\n\
                   select: { n: b.v }";
    for (fields, clause) in [(sessions, "SESSION("), (pattern, "MATCH_RECOGNIZE (")] {
        let exported = export(&format!("from: {{ topic: s }}\ntime: record\n{fields}")).unwrap();
        let (_, insert) = exported.split_once("INSERT INTO").unwrap();
        assert!(insert.contains(clause), "{exported}");
    }
}

#[test]
fn a_declared_decimal_keeps_its_type() {
    let exported =
        export("sql: CREATE TABLE o (x DECIMAL(10,2)); SELECT SUM(x) AS s FROM o").unwrap();
    assert!(exported.contains("`x` DECIMAL(10, 2)"), "{exported}");
    assert!(!exported.contains("Assumed"), "{exported}");
}

#[test]
fn the_type_of_an_element_is_assumed() {
    let exported = export("sql: SELECT n * 2 AS x FROM s CROSS JOIN UNNEST(a) AS e (n)").unwrap();
    assert!(exported.contains("e.n DECIMAL"), "{exported}");
}

#[test]
fn each_shape_gets_its_tables_and_views() {
    let totals = "from: { topic: [a, b] }\naggregate: { n: count(*) }\ngroup_by: [k]";
    let distinct =
        "from: { topic: a }\ntime: record\ndistinct: { by: [k], within: 1h }\nselect: [k]";
    let upserts = "from: { topic: a, changelog: upsert }\naggregate: { n: sum(x) }";
    let temporal = script("SELECT price FROM s JOIN u FOR SYSTEM_TIME AS OF s.at ON s.k = u.k");
    for (fields, parts) in [
        (
            totals,
            &["'topic' = 'a;b'", "upsert-kafka", "JSON_OBJECT('k' VALUE"][..],
        ),
        (
            distinct,
            &["'table.exec.state.ttl' = '3600000 ms'", "PROCTIME()"],
        ),
        (
            "from: { topic_pattern: 'a-.*' }\naggregate: { n: count(*) }",
            &["'topic-pattern' = 'a-.*'"],
        ),
        (
            "from: { topic: a, changelog: maxwell }\naggregate: { n: sum(x) }",
            &["'value.format' = 'maxwell-json'", "'connector' = 'kafka'"],
        ),
        (
            "sql: CREATE TABLE a (id INT, x INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('format' = \
             'canal-json', 'canal-json.table.include' = 'o.*'); SELECT SUM(x) AS n FROM a",
            &[
                "'value.format' = 'canal-json'",
                "'value.canal-json.table.include' = 'o.*'",
                "PRIMARY KEY (`id`)",
            ],
        ),
        (upserts, &["`$key` STRING", "`x` DECIMAL", "JSON_OBJECT()"]),
        (
            &script("SELECT SUM(twice) AS x FROM s"),
            &["`n` BIGINT", "(`s`.`n` * 2)"],
        ),
        (
            &script("SELECT AVG(n) AS a, SUM(n) / 2 AS h FROM s"),
            &["AVG(`", " / NULLIF(2, 0))", "`h` BIGINT"],
        ),
        (
            &first_of("at DESC", "ROW_NUMBER"),
            &["`at` STRING", "ORDER BY `time$"],
        ),
        (
            &first_of("arrival DESC", "ROW_NUMBER"),
            &["ORDER BY `$arrival` DESC"],
        ),
        (
            &first_of("n", "RANK"),
            &["AS other", "IS NOT DISTINCT FROM", "'row.offset' VALUE"],
        ),
        (
            &first_of("n DESC", "DENSE_RANK"),
            &["ORDER BY `$key1` DESC", "-- RANK, DENSE_RANK: "],
        ),
        (
            &script("SELECT k, increase(n) AS i FROM s GROUP BY k"),
            &["PARTITION BY `$0`, `$1` IS NULL", "SUM(`$step1`) AS"],
        ),
        (
            &script("SELECT listagg(k) AS l FROM (SELECT k, COUNT(*) AS c FROM s GROUP BY k)"),
            &["orders their values as texts"],
        ),
        (
            &script("SELECT k FROM s ORDER BY at, n DESC"),
            &["ORDER BY `time$", "` DESC"],
        ),
        (
            &script(
                "SELECT k FROM (SELECT k, SESSION_END(at, INTERVAL '1' MINUTE) AS e, COUNT(*) AS c \
                 FROM s GROUP BY k, SESSION(at, INTERVAL '1' MINUTE)) \
                 QUALIFY RANK() OVER (PARTITION BY e ORDER BY c) = 1",
            ),
            &["upsert-kafka", "CASE WHEN `$rank` > 0"],
        ),
        (
            &script("SELECT k, GROUPING(k) AS g, COUNT(*) AS c FROM s GROUP BY ROLLUP (k)"),
            &["ARRAY[1, 2] AS `$rows`", "CASE `$element` WHEN 1 THEN `k$"],
        ),
        (
            &script("SELECT word FROM s LEFT JOIN (VALUES (1, 'one')) v (id, word) ON n = id"),
            &["ARRAY_REMOVE(ARRAY[CASE WHEN", "LEFT JOIN UNNEST(`$rows`)"],
        ),
        (
            &script("SELECT b.n FROM s a ASOF JOIN s b ON a.k = b.k AND a.at >= b.at"),
            &[
                "FOR SYSTEM_TIME AS OF",
                "ORDER BY `time$",
                "` IS NOT NULL))",
            ],
        ),
        (
            &script("SELECT k FROM s WHERE at > CURRENT_WATERMARK(at)"),
            &["CURRENT_WATERMARK(`time$"],
        ),
        (
            &script("SELECT k, LEAD(n, 2) OVER (ORDER BY at) AS later FROM s"),
            &[
                "LAG(1, 2) OVER (ORDER BY `time$",
                "LAG(`k$",
                "WHERE `$found` = 1",
            ],
        ),
        (
            &script(
                "SELECT MAX(n) OVER (ORDER BY at ROWS BETWEEN 5 PRECEDING AND 2 PRECEDING) AS m FROM s",
            ),
            &[
                "ROWS BETWEEN 3 PRECEDING AND CURRENT ROW",
                "LAG(`$over0_0`, 2)",
                "SELECT *, IFNULL(",
            ],
        ),
        (
            &script("SELECT (SELECT n FROM s i WHERE i.k = o.k) AS x FROM s o"),
            &["MAX(`", "LEFT JOIN", "CASE WHEN (NOT NULLIF("],
        ),
        (
            &script("SELECT k FROM s o WHERE n = 0 OR EXISTS (SELECT * FROM s WHERE n > o.n)"),
            &["INNER JOIN", "IS NOT DISTINCT FROM"],
        ),
        (
            &script("SELECT corr(n, twice) OVER (ORDER BY at) AS c FROM s"),
            &[
                "AS DOUBLE) END) OVER (ORDER BY `time$",
                "NULLIF(SQRT(VAR_POP(",
            ],
        ),
        (
            &script(
                "SELECT COUNT(k) AS c FROM s GROUP BY k, time_bucket_gapfill(INTERVAL '1' HOUR, at)",
            ),
            &[
                "INTERVAL '1' HOUR, INTERVAL '25' HOUR",
                "CASE WHEN TRUE THEN `k$",
            ],
        ),
        (
            &script("SET TIME ZONE 'Asia/Tokyo'; SELECT k FROM s ORDER BY at"),
            &[
                "`$time` AS TO_TIMESTAMP_LTZ(",
                "THEN 'Asia/Tokyo' ELSE 'UTC'",
            ],
        ),
        (
            &script("SELECT k, RANK() OVER (ORDER BY price) AS r FROM u"),
            &["`$peers` < `$own_peers`", "upsert-kafka", "the square of"],
        ),
        (
            &script("SELECT k FROM (SELECT k, COUNT(*) AS c FROM s GROUP BY k) LIMIT 3"),
            &["ORDER BY HEX(JSON_OBJECT(", "by their record keys"],
        ),
        (
            &script("SELECT 1 AS n UNION ALL SELECT n FROM s"),
            &["FROM (VALUES (0))", "'connector' = 'kafka'"],
        ),
        (
            &script("SELECT ARRAY[n] || 1 AS x, k || n AS y FROM s"),
            &["ARRAY_CONCAT(ARRAY[", "CONCAT(`k$", "`x` ARRAY<STRING>"],
        ),
        (
            &script(r"SELECT regexp_replace(k, '^[|(](a|b)', '<\1\\') AS x FROM s"),
            &["'<', COALESCE(REGEXP_EXTRACT(", r", 1), ''), '\', "],
        ),
        (
            &script("SELECT LAG(n, 2) IGNORE NULLS OVER (ORDER BY at) AS m FROM s"),
            &["THEN `$over0_3` END", "LAG(`$over0_2`, 1)"],
        ),
        (
            "from: { topic: a }\ntime: record\naggregate: { n: count(*) }\nempty: zero\n\
             forget_after: 90s\nwindow: { hopping: 5m, every: 1m }",
            &["INTERVAL '1' MINUTE, INTERVAL '3' MINUTE"],
        ),
        (
            &temporal,
            &[
                "PRIMARY KEY (`k`)",
                "`price` DOUBLE",
                "FOR SYSTEM_TIME AS OF",
            ],
        ),
    ] {
        let sql = export(fields).unwrap_or_else(|reason| panic!("{fields}: {reason}"));
        for part in parts {
            assert!(sql.contains(part), "{part} in {sql}");
        }
    }
}

#[test]
fn what_flink_cannot_run_is_refused_by_name() {
    for (fields, part) in [
        (
            script(
                "SELECT MEDIAN(n) OVER (ORDER BY at RANGE BETWEEN INTERVAL '2' HOUR PRECEDING AND \
                 INTERVAL '1' HOUR PRECEDING) AS m FROM s",
            ),
            "Flink SQL has no percentile",
        ),
        (
            script("SELECT LAG(n, 11) IGNORE NULLS OVER (ORDER BY at) AS m FROM s"),
            "only up to 10 values back",
        ),
        (
            script("SELECT ARRAY[n] < ARRAY[twice] AS is_less FROM s"),
            "arrays only for equality",
        ),
        (
            script("SELECT ARRAY[ARRAY[n]] || ARRAY[1] AS lists FROM s"),
            "arrays of arrays",
        ),
        (
            script("SELECT TRY_CAST(ARRAY[k] AS INT[]) AS x FROM s"),
            "TRY_CAST of an array",
        ),
        (
            script("SELECT MAX(ARRAY[n]) AS greatest FROM s"),
            "max is not exported for arrays",
        ),
        (
            script(r"SELECT regexp_replace(k, '^a|(b)', '\1') AS x FROM s"),
            "the groups of several matches",
        ),
        (
            script("SELECT regexp_split_to_array(k, ' *') AS x FROM s"),
            "can match an empty text",
        ),
        (
            script("SELECT generate_series(1, n) AS x FROM s"),
            "with these arguments",
        ),
        (
            script("SELECT max_by(k, c) AS l FROM (SELECT k, COUNT(*) AS c FROM s GROUP BY k)"),
            "max_by is not exported for",
        ),
        (
            first_of("arrival", "RANK"),
            "RANK is not exported for processing time",
        ),
        (
            script("SELECT price FROM s JOIN u FOR SYSTEM_TIME AS OF s.arrival ON s.k = u.k"),
            "as of processing time",
        ),
        (
            script("SELECT COUNT(*) AS c FROM s GROUP BY TUMBLE(arrival, INTERVAL '1' MINUTE)"),
            "other processing times",
        ),
        (
            script("SELECT increase(price) AS i FROM u"),
            "increase is not exported for revised rows",
        ),
        (
            script("SELECT rate(n) OVER (ORDER BY at) AS r FROM s"),
            "rate is not exported in OVER",
        ),
        (
            script("SELECT last_value(c) AS l FROM (SELECT k, COUNT(*) AS c FROM s GROUP BY k)"),
            "last_value is not exported for",
        ),
        (
            script("SELECT e FROM s CROSS JOIN UNNEST(m) AS x (e)"),
            "the key and the value",
        ),
        (
            "from: { topic: [a, b] }\ntime: record\nwhere: n > 1".to_owned(),
            "in place of *",
        ),
    ] {
        let reason = export(&fields).unwrap_err();
        assert!(reason.contains(part), "{reason}");
    }
}
