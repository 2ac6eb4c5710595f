//! Random queries over the tables of `mod.rs`. Each has one right result, whatever the timing.

use streamgauge_tests::random::Random;

/// The streams without their closing records.
pub const L: &str = "(SELECT * FROM {l} WHERE id > 0)";
pub const R: &str = "(SELECT * FROM {r} WHERE id > 0)";
const AGGREGATES: [&str; 7] = [
    "COUNT(*)",
    "SUM(v)",
    "MIN(v)",
    "MAX(id)",
    "COUNT(DISTINCT v)",
    "SUM(DISTINCT v)",
    "COUNT(*) FILTER (WHERE v > 4)",
];
const KEYS: [&str; 3] = ["CAST(k AS BIGINT)", "v", "MOD(id, 7)"];

/// A query with the columns `c0`, `c1` and so on.
pub struct Query {
    pub sql: String,
    pub columns: usize,
    /// True if the order of the rows is part of the result.
    pub is_sorted: bool,
    /// The same as the fields of a declaration, if YAML has a form for it.
    pub yaml: Option<String>,
}

pub fn random(seed: u64, random: &mut Random) -> Query {
    let shapes: [fn(&mut Random) -> Query; 14] = [
        *random.one_of(&[totals, totals_of_totals]),
        *random.one_of(&[top_records, top_totals]),
        bounded_join,
        pattern,
        top_per_window,
        deduplication,
        frames,
        union,
        unnest,
        changing_source,
        unbounded_join,
        windows_of_windows,
        grouping_sets,
        constant_rows,
    ];
    shapes[seed as usize % shapes.len()](random)
}

pub fn select(columns: &[&str], rest: &str) -> Query {
    let named = columns.iter().enumerate();
    let named = Vec::from_iter(named.map(|(at, column)| format!("{column} AS c{at}")));
    Query {
        sql: format!("SELECT {} {rest}", named.join(", ")),
        columns: columns.len(),
        is_sorted: false,
        yaml: None,
    }
}

fn grouped(from: &str, random: &mut Random) -> Query {
    let [first, second] = [(); 2].map(|()| *random.one_of(&AGGREGATES));
    let having = *random.one_of(&["", "", " HAVING MOD(SUM(v), 3) > 0"]);
    let key = *random.one_of(&KEYS);
    match random.one_in(5) {
        true => select(&[first, second], &format!("FROM {from}")),
        false => select(
            &[key, first, second],
            &format!("FROM {from} GROUP BY {key}{having}"),
        ),
    }
}

fn totals(random: &mut Random) -> Query {
    let (key, aggregate) = (*random.one_of(&KEYS), *random.one_of(&AGGREGATES));
    let rest = format!("FROM {{l}} WHERE id > 0 GROUP BY {key} HAVING MOD(SUM(v), 3) > 0");
    Query {
        yaml: Some(format!(
            "from: {{ topic: {{l}} }}\nwhere: id > 0\ngroup_by: [c0: '{key}']\n\
             aggregate: {{ c1: '{aggregate}' }}\nhaving: MOD(SUM(v), 3) > 0"
        )),
        ..select(&[key, aggregate], &rest)
    }
}

fn totals_of_totals(random: &mut Random) -> Query {
    let inner = "(SELECT k, MOD(id, 11) AS part, MOD(SUM(v), 10) AS v, COUNT(*) AS id \
                 FROM {l} WHERE id > 0 GROUP BY k, MOD(id, 11))";
    grouped(inner, random)
}

/// The first rows of each partition, with the column `place`.
fn top(from: &str, partition: &str, order: &str, limit: u64) -> String {
    format!(
        "(SELECT * FROM (SELECT *, ROW_NUMBER() OVER ({partition} ORDER BY {order}) AS place \
         FROM {from}) WHERE place <= {limit})"
    )
}

fn top_records(random: &mut Random) -> Query {
    let partition = random.one_of(&["", "PARTITION BY k", "PARTITION BY k, v"]);
    let order = random.one_of(&["v DESC, id", "v, id DESC", "k DESC, id", "k, v, id"]);
    let from = format!("FROM {}", top(L, partition, order, 1 + random.below(5)));
    select(&["id", "v", "place"][..2 + random.below(2) as usize], &from)
}

fn top_totals(random: &mut Random) -> Query {
    let totals = format!(
        "(SELECT k, v, {} AS total FROM {{l}} WHERE id > 0 GROUP BY k, v)",
        random.one_of(&["COUNT(*)", "SUM(MOD(id, 5) - 2)", "MAX(id)"])
    );
    let order = random.one_of(&["total DESC, v", "total, v"]);
    let top = top(&totals, "PARTITION BY k", order, 1 + random.below(4));
    select(&["v", "total", "place"], &format!("FROM {top}"))
}

pub fn windows(random: &mut Random) -> &'static str {
    random.one_of::<&str>(&[
        "TABLE(TUMBLE(TABLE {l}, DESCRIPTOR(t), INTERVAL '20' SECOND))",
        "TABLE(HOP(TABLE {l}, DESCRIPTOR(t), INTERVAL '10' SECOND, INTERVAL '30' SECOND))",
        "TABLE(CUMULATE(TABLE {l}, DESCRIPTOR(t), INTERVAL '10' SECOND, INTERVAL '30' SECOND))",
    ])
}

fn top_per_window(random: &mut Random) -> Query {
    let windows = windows(random);
    let rows = match random.one_in(2) {
        true => format!("{windows} WHERE id > 0"),
        false => format!(
            "(SELECT window_start, window_end, k, SUM(v) AS v, MIN(id) AS id FROM {windows} \
             WHERE id > 0 GROUP BY window_start, window_end, k)"
        ),
    };
    let partition = "PARTITION BY window_start, window_end";
    let top = top(&rows, partition, "v DESC, id", 1 + random.below(3));
    select(&["id", "v", "place"], &format!("FROM {top}"))
}

fn deduplication(random: &mut Random) -> Query {
    let order = random.one_of(&["t", "t DESC", "arrival", "arrival DESC"]);
    let rows = top(L, "PARTITION BY k, v", order, 1);
    match random.one_in(2) {
        true => select(&["id", "v"], &format!("FROM {rows}")),
        false => grouped(&rows, random),
    }
}

fn frames(random: &mut Random) -> Query {
    let order = random.one_of(&["PARTITION BY k ORDER BY t", "ORDER BY t"]);
    let frame = random.one_of(&[
        "ROWS BETWEEN 3 PRECEDING AND CURRENT ROW",
        "ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
        "RANGE BETWEEN INTERVAL '7' SECOND PRECEDING AND CURRENT ROW",
        "RANGE BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
    ]);
    let aggregate = format!("{} OVER ({order} {frame})", random.one_of(&AGGREGATES[..5]));
    // In Flink, rows of equal times share their LAG. The times of `r` differ.
    let lag = format!("LAG(v, {}) OVER ({order})", 1 + random.below(2));
    match random.one_in(3) {
        true => select(&["id", &lag], "FROM {r} WHERE id > 0"),
        false => select(&["id", &aggregate], "FROM {l} WHERE id > 0"),
    }
}

fn union(random: &mut Random) -> Query {
    let both = "(SELECT k, id, v, t FROM {l} WHERE id > 0 \
                UNION ALL SELECT k, id, v + 1, t FROM {r} WHERE id > 0)";
    let windows = "GROUP BY TUMBLE(t, INTERVAL '15' SECOND), k";
    match random.below(3) {
        0 => grouped(both, random),
        1 => select(&["SUM(v)", "MAX(id)"], &format!("FROM {both} {windows}")),
        _ => Query {
            yaml: Some(
                "from: { topic: [{l}, {r}] }\nwhere: id > 0\ngroup_by: [c0: v]\n\
                 aggregate: { c1: sum(id) }"
                    .to_owned(),
            ),
            ..select(&["v", "SUM(id)"], "FROM {both} WHERE id > 0 GROUP BY v")
        },
    }
}

fn unnest(random: &mut Random) -> Query {
    let from = random.one_of(&[
        "(SELECT k, id, n + 0 AS v FROM {l} CROSS JOIN UNNEST(numbers) AS e (n) WHERE id > 0)",
        "(SELECT k, id, n + 0 AS v FROM {l} LEFT JOIN UNNEST(numbers) AS e (n) ON TRUE WHERE id > 0)",
        "(SELECT k, id, n * place AS v FROM {l} \
         CROSS JOIN UNNEST(numbers) WITH ORDINALITY AS e (n, place) WHERE id > 0)",
        "(SELECT k, id, n * size AS v FROM {l} CROSS JOIN UNNEST(items) AS e (n, size) WHERE id > 0)",
    ]);
    match random.one_in(2) {
        true => select(&["id", "v"], &format!("FROM {from}")),
        false => grouped(from, random),
    }
}

fn grouping_sets(random: &mut Random) -> Query {
    let sets = random.one_of(&[
        "ROLLUP (k, v)",
        "CUBE (k, v)",
        "GROUPING SETS ((k, v), (v), ())",
    ]);
    let rest = match random.one_in(2) {
        true => format!("FROM {} GROUP BY {sets}", random.one_of(&[L, "{upserts}"])),
        false => format!(
            "FROM {} WHERE id > 0 GROUP BY window_start, window_end, {sets}",
            windows(random)
        ),
    };
    select(&["v", "GROUPING(k, v)", "SUM(id)", "COUNT(v)"], &rest)
}

fn constant_rows(random: &mut Random) -> Query {
    let kind = random.one_of(&["INNER", "LEFT"]);
    let on = random.one_of(&["l.v = c.low", "l.v BETWEEN c.low AND c.high"]);
    let rows = "(VALUES (1, 3, 10), (3, 6, 20), (3, 3, 30)) AS c (low, high, weight)";
    let from = format!("FROM {L} AS l {kind} JOIN {rows} ON {on}");
    match random.one_in(2) {
        true => select(&["l.id", "c.weight"], &from),
        false => select(
            &["c.low", "SUM(c.weight)"],
            &format!("{from} GROUP BY c.low"),
        ),
    }
}

fn changing_source(random: &mut Random) -> Query {
    let table = *random.one_of(&["{upserts}", "{events}"]);
    match random.below(4) {
        0 => select(&["id", "v"], &format!("FROM {table} WHERE v > 3")),
        1 => select(
            &["id", "place"],
            &format!("FROM {}", top(table, "", "v DESC, id", 4)),
        ),
        _ => grouped(table, random),
    }
}

fn unbounded_join(random: &mut Random) -> Query {
    let kind = random.one_of(&["INNER", "LEFT", "RIGHT", "FULL"]);
    let right = random.one_of(&[
        R,
        "{upserts}",
        "{events}",
        "(SELECT k, COUNT(*) AS id, MOD(SUM(v), 10) AS v FROM {r} WHERE id > 0 GROUP BY k)",
    ]);
    let on = random.one_of(&[
        "l.k = r.k AND l.v = r.v",
        "l.k = r.k AND l.v < r.v",
        "l.id = r.id",
    ]);
    let from = format!("FROM {L} AS l {kind} JOIN {right} AS r ON {on}");
    match random.one_in(2) {
        true => select(&["l.id", "r.id"], &from),
        false => select(
            &["l.v", "COUNT(*)", "SUM(r.id)"],
            &format!("{from} GROUP BY l.v"),
        ),
    }
}

fn bounded_join(random: &mut Random) -> Query {
    let kind = random.one_of(&["INNER", "LEFT"]);
    let totals = |table: &str| {
        format!(
            "(SELECT window_start, window_end, k, SUM(v) AS v, MAX(id) AS id FROM \
             TABLE(TUMBLE(TABLE {table}, DESCRIPTOR(t), INTERVAL '20' SECOND)) WHERE id > 0 \
             GROUP BY window_start, window_end, k)"
        )
    };
    let joined = match random.below(3) {
        0 => format!(
            "{L} AS l {kind} JOIN {R} AS r ON l.k = r.k \
             AND r.t BETWEEN l.t - INTERVAL '9' SECOND AND l.t + INTERVAL '4' SECOND"
        ),
        1 => format!(
            "{} AS l {kind} JOIN {} AS r ON l.k = r.k \
             AND l.window_start = r.window_start AND l.window_end = r.window_end",
            totals("{l}"),
            totals("{r}")
        ),
        _ => format!("{L} AS l {kind} JOIN {{events}} FOR SYSTEM_TIME AS OF l.t AS r ON l.k = r.k"),
    };
    match random.one_in(2) {
        true => select(&["l.id", "r.id"], &format!("FROM {joined}")),
        false => grouped(
            &format!("(SELECT l.k, l.v, l.id + r.id AS id FROM {joined})"),
            random,
        ),
    }
}

fn pattern(random: &mut Random) -> Query {
    let matches = format!(
        "(SELECT * FROM {L} MATCH_RECOGNIZE (PARTITION BY k ORDER BY t \
         MEASURES a.id AS id, b.v AS v AFTER MATCH SKIP {} PATTERN (a b) \
         DEFINE a AS a.v < 5, b AS b.v > a.v))",
        random.one_of(&["PAST LAST ROW", "TO NEXT ROW"])
    );
    grouped(&matches, random)
}

fn windows_of_windows(random: &mut Random) -> Query {
    let inner = format!(
        "SELECT window_start, window_end, window_time AS t, k, SUM(v) AS v, MAX(id) AS id \
         FROM {} WHERE id > 0 GROUP BY window_start, window_end, window_time, k",
        windows(random)
    );
    let groups = random.one_of(&[
        "window_start, window_end",
        "TUMBLE(t, INTERVAL '1' MINUTE)",
        "k",
    ]);
    let aggregate = *random.one_of(&AGGREGATES);
    select(
        &["SUM(id)", aggregate],
        &format!("FROM ({inner}) GROUP BY {groups}"),
    )
}
