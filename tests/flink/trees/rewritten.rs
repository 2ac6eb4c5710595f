//! Random queries of which Flink runs only the export. Most of them it cannot run as they are
//! written, or runs with other results.

use streamgauge_tests::random::Random;

use super::queries::{L, Query, select, windows};

/// No two records are exactly one gap apart: see "Aggregates that depend on order" in
/// `docs/reference/flink.md`.
const SESSIONS: &str =
    "TABLE(SESSION(TABLE {l} PARTITION BY k, DESCRIPTOR(t), INTERVAL '6.5' SECOND))";
pub const PER_WINDOW: &str = "GROUP BY window_start, window_end, k";
const COUNTERS: [&str; 4] = [
    "increase(id) FILTER (WHERE v > 2)",
    "increase(v - 4)",
    "increase(v * 0.25)",
    "rate(CAST(v AS DOUBLE))",
];
const ORDERED: [&str; 12] = [
    "FIRST_VALUE(v)",
    "LAST_VALUE(v * 0.5) FILTER (WHERE MOD(id, 3) > 0)",
    "LAST_VALUE(v > 4)",
    "LISTAGG(CAST(v AS STRING), '; ') FILTER (WHERE v > 6)",
    "JSON_ARRAYAGG(k || '\"')",
    "JSON_OBJECTAGG(k || REPEAT(' ', CAST(MOD(id, 2) AS INT)) VALUE v)",
    "JSON_ARRAYAGG(v * 2.5)",
    "LISTAGG(CAST(v AS DOUBLE) / 2)",
    "ARRAY_AGG(v)",
    "ARRAY_AGG(k, 3)",
    "CARDINALITY(ARRAY_AGG(v))",
    "COLLECT(v) FILTER (WHERE v > 7)",
];
/// To save time, only so many of every twelve seeds have a query.
const QUERIES_PER_DOZEN: u64 = 7;

pub fn random(seed: u64, random: &mut Random) -> Option<Query> {
    if seed % 12 >= QUERIES_PER_DOZEN {
        return None;
    }
    let number = seed / 12 * QUERIES_PER_DOZEN + seed % 12;
    let [one, other] = match number / 15 % 2 {
        0 => ["RANK", "DENSE_RANK"],
        _ => ["DENSE_RANK", "RANK"],
    };
    Some(match number % 15 {
        0 => counters_per_window(random),
        1 => ordered_per_window(random),
        2 => counter_totals(random),
        3 => ordered_frames(random),
        4 => ranked_revisions(other, random),
        5 => ranked_per_window(one, random),
        6 => sorted(random),
        7 => counters_of_subquery(random),
        8 => ordered_totals(random),
        9 => ordered_revisions(random),
        10 => ranked_records(one, random),
        11 => ranked_per_window(other, random),
        12 => leads(random),
        13 => baselines(random),
        _ => asof_join(random),
    })
}

/// The times of `r` differ, so one row is the nearest.
fn asof_join(random: &mut Random) -> Query {
    let kind = random.one_of(&["", "LEFT"]);
    let join = format!("{{l}} AS l ASOF {kind} JOIN {{r}} AS r ON l.k = r.k AND l.t >= r.t");
    select(&["l.id", "r.id"], &format!("FROM {join} WHERE l.id > 0"))
}

/// In Flink, rows of equal times share their LAG. The times of `r` differ.
fn leads(random: &mut Random) -> Query {
    let window = format!(
        "OVER ({} ORDER BY t)",
        random.one_of(&["", "PARTITION BY k"])
    );
    let calls = ["LEAD(v)", "LEAD(id, 3, 0)", "SUM(v)"].map(|call| format!("{call} {window}"));
    select(
        &["id", "k", &calls[0], &calls[1], &calls[2]],
        "FROM {r} WHERE id > 0",
    )
}

fn baselines(random: &mut Random) -> Query {
    let order = format!("{} ORDER BY t", random.one_of(&["", "PARTITION BY k"]));
    let rows = "ROWS BETWEEN 4 PRECEDING AND 2 PRECEDING";
    let range = "RANGE BETWEEN INTERVAL '30' SECOND PRECEDING AND INTERVAL '4' SECOND PRECEDING";
    let calls = [
        ("MAX(v)", rows),
        ("COUNT(*)", rows),
        ("SUM(v)", range),
        ("AVG(v)", range),
    ];
    let calls = calls.map(|(call, frame)| format!("{call} OVER ({order} {frame})"));
    select(
        &["id", &calls[0], &calls[1], &calls[2], &calls[3]],
        "FROM {r} WHERE id > 0",
    )
}

pub fn any_windows(random: &mut Random) -> &'static str {
    match random.one_in(4) {
        true => SESSIONS,
        false => windows(random),
    }
}

fn counters(rest: &str, random: &mut Random) -> Query {
    let other = *random.one_of(&COUNTERS);
    select(&["increase(v)", "rate(v)", other, "SUM(id)"], rest)
}

/// The job has no logical plan.
fn counters_per_window(random: &mut Random) -> Query {
    let rest = format!("FROM {} WHERE id > 0 {PER_WINDOW}", any_windows(random));
    counters(&rest, random)
}

fn counters_of_subquery(random: &mut Random) -> Query {
    let from = random.one_of(&[
        "(SELECT k, id, v + 1 AS v, t FROM {l} WHERE id > 0)",
        "(SELECT k, SUM(v) AS v, MAX(id) AS id, window_time AS t FROM \
         TABLE(TUMBLE(TABLE {l}, DESCRIPTOR(t), INTERVAL '5' SECOND)) WHERE id > 0 \
         GROUP BY window_start, window_end, window_time, k)",
    ]);
    let having = random.one_of(&["", "HAVING increase(MOD(id, 9)) > 9"]);
    let rest = format!("FROM {from} GROUP BY TUMBLE(t, INTERVAL '30' SECOND), k {having}");
    counters(&rest, random)
}

fn counter_totals(random: &mut Random) -> Query {
    let groups = random.one_of(&["", "GROUP BY k", "GROUP BY k, MOD(id, 30)"]);
    counters(&format!("FROM {{l}} WHERE id > 0 {groups}"), random)
}

fn ranked(function: &str, from: &str, partition: &str, random: &mut Random) -> String {
    let order = random.one_of(&["v", "v DESC", "v DESC NULLS FIRST, MOD(id, 2)"]);
    format!(
        "(SELECT * FROM (SELECT *, {function}() OVER ({partition} ORDER BY {order}) AS place \
         FROM {from}) WHERE place <= {})",
        random.one_of(&[1, 3, 8, 8])
    )
}

fn ranked_records(function: &str, random: &mut Random) -> Query {
    let partition = random.one_of(&["", "PARTITION BY k", "PARTITION BY k, MOD(id, 3)"]);
    let from = format!("FROM {}", ranked(function, L, partition, random));
    // Without the id, tied rows are equal.
    select(&["v", "place", "id"][..1 + random.below(3) as usize], &from)
}

fn ranked_revisions(function: &str, random: &mut Random) -> Query {
    let from = random.one_of(&[
        "(SELECT k, MOD(id, 11) AS id, MOD(SUM(v), 5) AS v FROM {l} WHERE id > 0 \
         GROUP BY k, MOD(id, 11))",
        "{upserts}",
        "{events}",
    ]);
    let partition = random.one_of(&["", "PARTITION BY MOD(id, 2)"]);
    let from = format!("FROM {}", ranked(function, from, partition, random));
    select(&["id", "v", "place"], &from)
}

fn ranked_per_window(function: &str, random: &mut Random) -> Query {
    let rows = match random.one_in(2) {
        true => format!("{} WHERE id > 0", windows(random)),
        false => format!(
            "(SELECT window_start, window_end, k, COUNT(v) AS v, MIN(id) AS id FROM {} \
             WHERE id > 0 {PER_WINDOW})",
            any_windows(random)
        ),
    };
    let partition = format!(
        "PARTITION BY window_start, window_end{}",
        random.one_of(&["", ", MOD(v, 2)"])
    );
    let from = format!("FROM {}", ranked(function, &rows, &partition, random));
    match random.one_in(4) {
        true => select(&["SUM(id)", "SUM(place)"], &format!("{from} {PER_WINDOW}")),
        false => select(&["id", "v", "place"], &from),
    }
}

fn ordered_per_window(random: &mut Random) -> Query {
    let rest = format!("FROM {} WHERE id > 0 {PER_WINDOW}", any_windows(random));
    select(&ORDERED, &rest)
}

fn ordered_totals(random: &mut Random) -> Query {
    let from = random.one_of(&[
        "{both} WHERE id > 0",
        "(SELECT k, id, v FROM {r} WHERE id > 0 UNION ALL SELECT k, id, v FROM {l} WHERE id > 0)",
        "(SELECT l.k, l.id, r.v FROM {l} AS l \
         LEFT JOIN {events} FOR SYSTEM_TIME AS OF l.t AS r ON l.k = r.k WHERE l.id > 0)",
    ]);
    select(&ORDERED, &format!("FROM {from} GROUP BY MOD(id, 7)"))
}

fn ordered_revisions(random: &mut Random) -> Query {
    let from = random.one_of(&[
        "{upserts}",
        "(SELECT * FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k, v ORDER BY id DESC) AS place \
         FROM {l} WHERE id > 0) WHERE place <= 2)",
    ]);
    select(&ORDERED, &format!("FROM {from} GROUP BY MOD(id, 3)"))
}

fn ordered_frames(random: &mut Random) -> Query {
    let frame = random.one_of(&[
        "ROWS BETWEEN 3 PRECEDING AND CURRENT ROW",
        "ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
        "RANGE BETWEEN INTERVAL '7' SECOND PRECEDING AND CURRENT ROW",
        "RANGE BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
    ]);
    let calls = ["FIRST_VALUE(v)", "LAST_VALUE(v)", "LISTAGG(k, '; ')"];
    let [first, last, all] =
        calls.map(|call| format!("{call} OVER (PARTITION BY MOD(id, 2) ORDER BY t {frame})"));
    select(&["id", &first, &last, &all], "FROM {l} WHERE id > 0")
}

fn sorted(random: &mut Random) -> Query {
    let keys = random.one_of(&["v DESC, id", "MOD(v, 3) NULLS LAST, id DESC"]);
    let rest = format!("FROM {{l}} WHERE id > 0 ORDER BY t, {keys}");
    Query {
        is_sorted: true,
        ..select(&["id", "v"], &rest)
    }
}
