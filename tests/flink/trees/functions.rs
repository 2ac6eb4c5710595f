//! Random queries with time zones, gap filling, sorted lists, statistics and bits. Flink lacks
//! these, so it runs only their exports.

use streamgauge_tests::random::Random;

use super::Shape;
use super::queries::{Query, select};
use super::rewritten::{PER_WINDOW, any_windows};

const BERLIN: &str = "Europe/Berlin";
const NIGHTS: &str = "FROM {nights} WHERE id > 0";

/// Over the time `{x}`.
const ZONED: [&str; 20] = [
    "hour({x})",
    "date_trunc('hour', {x})",
    "date_trunc('day', {x})",
    "date_trunc('week', {x})",
    "time_bucket(INTERVAL '6' HOUR, {x})",
    "CAST({x} AS DATE) + INTERVAL '1' DAY",
    "CAST(FLOOR({x} TO HOUR) AS STRING)",
    "date_format({x}, 'dd HH:mm')",
    "{x} + INTERVAL '1' DAY",
    "{x} + INTERVAL '24' HOUR",
    "date_diff('hour', TIMESTAMP '2023-10-28 00:30:00', {x})",
    "timestampdiff(DAY, '2023-10-27 12:00:00', {x})",
    "epoch_ms({x})",
    "unix_timestamp({x})",
    "{x} AT TIME ZONE 'Asia/Tokyo'",
    "{x} >= '2023-10-29 02:15:00'",
    "t < note",
    "from_unixtime(1698530400 + id * 600)",
    "to_timestamp(LEFT(note, 16), 'yyyy-MM-dd HH:mm')",
    "unix_timestamp(LEFT(note, 16), 'yyyy-MM-dd HH:mm')",
];
const OF_ONE_CALL: [&str; 9] = [
    "note AT TIME ZONE 'europe/berlin'",
    "note AT TIME ZONE 'UTC' AT TIME ZONE 'Europe/Berlin'",
    "hour(note AT TIME ZONE 'Europe/Berlin')",
    "date_trunc('day', note AT TIME ZONE 'Europe/Berlin')",
    "date_trunc('day', t AT TIME ZONE 'Europe/Berlin') AT TIME ZONE 'Europe/Berlin'",
    "date_trunc('day', note, 'Europe/Berlin')",
    "time_bucket(INTERVAL '2' HOUR, t, 'Asia/Kolkata')",
    "time_bucket(INTERVAL '250 milliseconds', t)",
    "epoch_ms(1698530400000 + id)",
];
const LISTS: [&str; 8] = [
    "string_agg(k, '; ' ORDER BY v DESC, id)",
    "string_agg(CAST(id AS STRING), ',' ORDER BY k DESC NULLS FIRST) FILTER (WHERE v > 5)",
    "string_agg(DISTINCT v * 3 - 12, ' ')",
    "array_agg(id - 100 ORDER BY v * 1.25 - 5 NULLS LAST)",
    "array_agg(id ORDER BY CAST(v - 4 AS DOUBLE) * id / 70 DESC)",
    "array_agg(DISTINCT v ORDER BY v DESC)",
    "array_agg(k ORDER BY REPEAT('é', CAST(v AS INT)) DESC, v > 3)",
    "array_agg(DISTINCT k)",
];
/// Flink computes the last three in doubles.
const STATISTICS: [&str; 9] = [
    "mode(v - 4)",
    "mode(k || 'é')",
    "mode(v > 4) FILTER (WHERE id > 9)",
    "percentile_disc(v, 0.3)",
    "percentile_cont(0.5) WITHIN GROUP (ORDER BY v)",
    "bool_or(v > 8)",
    "ROUND(corr(v, id) + 2, 6)",
    "ROUND(regr_slope(v, id) + 20, 6)",
    "regr_count(v, id)",
];
const BITS: [&str; 9] = [
    "(id - 99) & 37",
    "(id - 99) | v * 1000000000000",
    "bitxor(id - 99, 5)",
    "bitnot(v)",
    "shiftleft(id, 57)",
    "shiftright(id - 99, 3)",
    "bit_count(id - 99)",
    "bit_test(id - 99, v)",
    "k = ANY(ARRAY_APPEND(SPLIT('1,2', ','), NULLIF('3', CAST(v AS STRING))))",
];

pub const SHAPES: [Shape; 12] = [
    |_| in_zone(BERLIN, zoned("note", NIGHTS)),
    |random| {
        in_zone(
            random.one_of::<&str>(&[BERLIN, "Asia/Kolkata"]),
            zoned("t", NIGHTS),
        )
    },
    |_| select(&OF_ONE_CALL, NIGHTS),
    local_days,
    filled_gaps,
    |random| select(&LISTS, &groups(random)),
    |random| select(&STATISTICS, &groups(random)),
    |random| {
        select(
            &["bit_and(v - 16)", "bit_or(v - 1)", "bit_xor(id - 9)"],
            &groups(random),
        )
    },
    |_| select(&BITS, "FROM {l} WHERE id > 0"),
    frames,
    ranges_before_the_row,
    |_| {
        let columns = [&LISTS[..2], &STATISTICS[..4]].concat();
        select(&columns, "FROM {upserts} GROUP BY MOD(id, 3)")
    },
];

fn in_zone(zone: &str, query: Query) -> Query {
    let sql = format!("SET TIME ZONE '{zone}'; {}", query.sql);
    Query { sql, ..query }
}

fn zoned(time: &str, rest: &str) -> Query {
    let columns = ZONED.map(|column| column.replace("{x}", time));
    let columns = std::iter::once("id").chain(columns.iter().map(String::as_str));
    select(&Vec::from_iter(columns), rest)
}

/// These windows give Flink's session their zone, which no function may depend on.
fn local_days(_: &mut Random) -> Query {
    let columns = [
        "id",
        "window_start",
        "window_end",
        "hour(note)",
        "date_trunc('hour', t)",
        "to_timestamp_ltz(1698530400000 + id * 600000, 3)",
        "from_unixtime(1698530400 + id * 600)",
    ];
    let windows = "TABLE(TUMBLE(TABLE {nights}, DESCRIPTOR(t), INTERVAL '1' DAY))";
    in_zone(
        BERLIN,
        select(&columns, &format!("FROM {windows} WHERE id > 0")),
    )
}

fn filled_gaps(random: &mut Random) -> Query {
    let bucket = "time_bucket_gapfill(INTERVAL '5' SECOND, t)";
    let columns = [
        bucket,
        "COUNT(*)",
        "COUNT(k)",
        "COALESCE(SUM(v), 0)",
        "MAX(id)",
        "LISTAGG(k)",
    ];
    let groups = random.one_of(&["", "k, ", "k, "]);
    let query = select(
        &columns,
        &format!("FROM {{l}} WHERE v > 7 GROUP BY {groups}{bucket}"),
    );
    let forget_after_s = random.one_of(&[10, 12]);
    let sql = format!(
        "SET 'table.exec.state.ttl' = '{forget_after_s} s'; {}",
        query.sql
    );
    Query { sql, ..query }
}

pub fn groups(random: &mut Random) -> String {
    match random.one_in(3) {
        true => "FROM {l} WHERE id > 0 GROUP BY MOD(id, 7)".to_owned(),
        false => format!("FROM {} WHERE id > 0 {PER_WINDOW}", any_windows(random)),
    }
}

/// The times of `r` differ. `#` stands for the window.
pub fn over(calls: &[&str], frame: &str) -> Query {
    let window = format!("OVER (PARTITION BY MOD(id, 2) ORDER BY t {frame})");
    let calls = Vec::from_iter(calls.iter().map(|call| call.replace('#', &window)));
    let columns = std::iter::once("id").chain(calls.iter().map(String::as_str));
    select(&Vec::from_iter(columns), "FROM {r} WHERE id > 0")
}

fn frames(random: &mut Random) -> Query {
    let calls = [
        "ROUND(corr(v, id) # + 2, 6)",
        "mode(v) #",
        "percentile_disc(v, 0.5) #",
        "array_agg(v) #",
        "string_agg(k, ',' ORDER BY v DESC) #",
    ];
    let frame = random.one_of(&[
        "ROWS BETWEEN 4 PRECEDING AND CURRENT ROW",
        "ROWS BETWEEN 5 PRECEDING AND 2 PRECEDING",
        "RANGE BETWEEN INTERVAL '30' SECOND PRECEDING AND CURRENT ROW",
    ]);
    over(&calls, frame)
}

fn ranges_before_the_row(random: &mut Random) -> Query {
    let calls = [
        "MAX(v) #",
        "bool_or(v > 7) #",
        "ROUND(STDDEV_SAMP(v) #, 6)",
        "COUNT(DISTINCT v) #",
        "LAST_VALUE(k) #",
    ];
    let from = random.one_of(&["INTERVAL '50' SECOND", "UNBOUNDED"]);
    let frame = format!("RANGE BETWEEN {from} PRECEDING AND INTERVAL '10' SECOND PRECEDING");
    over(&calls, &frame)
}
