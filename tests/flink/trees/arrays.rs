//! Random queries with array operators, replacements, `min_by` and `max_by`, LAG with IGNORE NULLS,
//! and empty windows that overlap. Flink lacks these, so it runs only their exports.

use streamgauge_tests::random::Random;

use super::Shape;
use super::functions::{groups, over};
use super::queries::{Query, select};

const RECORDS: &str = "FROM {l} WHERE id > 0";

/// Without a cast, the elements of an exported array are strings.
const ARRAYS: [&str; 17] = [
    "id",
    "length(numbers || numbers)",
    "(numbers || ARRAY[id])::bigint[]",
    "(v || numbers)::int[]",
    "numbers::bigint[] || ARRAY[v]::bigint[]",
    "SPLIT(k || ',x', ',') || ARRAY[]",
    "numbers::varchar[]",
    "numbers[2:]::bigint[]",
    "numbers[MOD(id, 3):MOD(v, 4)]::bigint[]",
    "generate_series(5, -2, -3)::bigint[]",
    "array_append(numbers, v) @> ARRAY[1, NULLIF(v, 3), 1]",
    "numbers <@ ARRAY[0, 1, 2]",
    "array_append(numbers, NULLIF(v, v)) && ARRAY[3, v]",
    "v < ANY(numbers)",
    "id >= ALL(array_append(numbers, v * 20))",
    "v = ALL(numbers)",
    "k > ANY(ARRAY['1', '20'])",
];
/// Over the text `{x}`.
const REPLACEMENTS: [&str; 9] = [
    r"regexp_replace({x}, '[0-3]', '$1\\', 'g')",
    "regexp_replace({x}, '[0-3]', '#', '')",
    "regexp_replace({x}, 'A|7', '', 'gi')",
    r"regexp_replace({x}, '(\d)(a)?', '\2<\0>\1\5', 'i')",
    r"regexp_replace({x}, '^(\d+)a(1|2).*$', '\2-\1')",
    "regexp_replace({x}, '1*', '-', '')",
    "regexp_replace({x}, '1*', '-', 'g')",
    "regexp_split_to_array({x}, '[a1]')",
    "regexp_split_to_array(REPEAT('a', CAST(v AS INT)), 'a{2}')",
];
const EXTREMES: [&str; 7] = [
    "min_by(id, v)",
    "max_by(k, v - 4)",
    "arg_max(k, v * 0.5)",
    "arg_min(v > 4, k)",
    "max_by(id, t) FILTER (WHERE v < 5)",
    "max_by(k, v, 3)",
    "min_by(id, CAST(v AS DOUBLE), 2)",
];

pub const SHAPES: [Shape; 7] = [
    |_| select(&ARRAYS, RECORDS),
    |_| {
        let columns = REPLACEMENTS.map(|it| it.replace("{x}", "id || 'a' || k || v"));
        select(&columns.each_ref().map(String::as_str), RECORDS)
    },
    |random| select(&EXTREMES, &groups(random)),
    extremes_in_frames,
    |_| {
        let calls = [
            "LAG(NULLIF(MOD(v, 3), 0) * id, 2) IGNORE NULLS #",
            "LAG(NULLIF(k, '1'), 3, 'none') IGNORE NULLS #",
        ];
        over(&calls, "")
    },
    |random| empty_windows("HOP", random),
    |random| empty_windows("CUMULATE", random),
];

fn extremes_in_frames(random: &mut Random) -> Query {
    let frame = random.one_of(&[
        "ROWS BETWEEN 4 PRECEDING AND CURRENT ROW",
        "RANGE BETWEEN INTERVAL '50' SECOND PRECEDING AND INTERVAL '10' SECOND PRECEDING",
    ]);
    let in_any_order = "max_by(id, k) OVER (ORDER BY v, id DESC)";
    let query = over(&["min_by(id, v) #", "max_by(k, v) #"], frame);
    match random.one_in(3) {
        true => select(&["id", in_any_order], "FROM {r} WHERE id > 0"),
        false => query,
    }
}

fn empty_windows(kind: &str, random: &mut Random) -> Query {
    let lengths = "INTERVAL '5' SECOND, INTERVAL '15' SECOND";
    let query = select(
        &["window_end", "k", "COUNT(*)", "SUM(v)", "MAX(id)"],
        &format!(
            "FROM TABLE({kind}(TABLE {{l}}, DESCRIPTOR(t), {lengths})) WHERE v > 8 \
             GROUP BY window_start, window_end, k"
        ),
    );
    let forget_after_s = random.one_of(&[10, 12]);
    let sql = format!(
        "{}\nempty: zero\nforget_after: {forget_after_s}s",
        query.sql
    );
    Query { sql, ..query }
}
