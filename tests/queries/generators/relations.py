"""Grouping sets and the other forms of GROUP BY, ASOF JOIN, VALUES, series and UNNEST."""

from . import AGGREGATES, GROUPS, SHOPS, Query, where


def sets_of(rng, keys):
    def subset():
        return f"({', '.join(rng.sample(keys, rng.randrange(len(keys) + 1)))})"

    return rng.choice(
        [
            f"ROLLUP ({', '.join(keys)})",
            f"CUBE ({', '.join(keys)})",
            f"{keys[0]}, ROLLUP ({', '.join(keys[-2:])})",
            f"GROUPING SETS (({', '.join(keys)}), {subset()}, {subset()})",
        ]
    )


def grouping_sets(rng):
    keys = rng.sample(GROUPS, rng.randint(1, 3))
    grouping = f"GROUPING({', '.join(rng.sample(keys, rng.randint(1, len(keys))))})"
    columns = ", ".join([*keys, grouping, *rng.sample(AGGREGATES, 2)])
    select = f"SELECT {columns} FROM orders{where(rng)} GROUP BY"
    rest = sets_of(rng, keys) + rng.choice(["", f" HAVING {grouping} > 0 OR count(*) > 9"])
    if rng.random() < 0.3:
        window = "TUMBLE(ms, INTERVAL '1' MINUTE)"
        return Query(f"{select} {window}, {rest}", f"{select} ms // 60000, {rest}")
    return Query(f"{select} {rest}")


def group_by(rng):
    keys = rng.sample(GROUPS, 2)
    columns = [f"{keys[0]} AS a", f"{keys[1]} AS b"]
    columns += [f"{it} AS c" for it in rng.sample(AGGREGATES, rng.randrange(2))]
    by = rng.choice(["ALL", "1, 2", "b, a", ", ".join(keys)])
    select = f"SELECT {', '.join(columns)} FROM orders{where(rng)} GROUP BY {by}"
    return Query(rng.choice([select, f"SELECT a, count(*) FROM ({select}) GROUP BY a"]))


def distinct_on(rng):
    key, way = rng.choice(GROUPS), rng.choice(["", " DESC"])
    order = f"{key} NULLS LAST, {rng.choice(['ms', 't', 'amount NULLS LAST, id'])}{way}"
    select = f"SELECT DISTINCT ON ({key}) id, amount FROM orders{where(rng)} ORDER BY {order}"
    if rng.random() < 0.5:
        return Query(f"SELECT count(*), sum(id) FROM ({select})")
    return Query(select + rng.choice(["", " LIMIT 2"]), is_ordered=True)


def asof_join(rng):
    # The right side of the inequality is unique, so no two rows are equally near.
    left, right = rng.choice([("o.t", "r.issued"), ("o.id / 4", "r.refund_id")])
    sides = rng.sample([left, right], 2)
    parts = [f"{sides[0]} {rng.choice(['<', '<=', '>', '>='])} {sides[1]}"]
    parts += rng.choice([[], ["o.shop = r.shop"], ["r.shop = o.shop", "o.items = r.cents % 3"]])
    rng.shuffle(parts)
    join = f"ASOF {rng.choice(['', 'LEFT '])}JOIN refunds r ON {' AND '.join(parts)}"
    condition = rng.choice(["", " WHERE r.cents > 300", " WHERE o.paid"])
    select = f"SELECT o.id, r.refund_id, r.cents FROM orders o {join}{condition}"
    return Query(rng.choice([select, f"SELECT cents, count(*) FROM ({select}) GROUP BY cents"]))


def values(rng):
    names = [f"'{shop}'" for shop in SHOPS] + ["NULL"]
    count = rng.choice([1, 3, 40])
    rows = [f"({rng.choice(names)}, {rng.randrange(100)})" for _ in range(count)]
    table = f"(VALUES ('dune', 0), {', '.join(rows)}) AS v (name, low)"
    on = rng.choice(["o.shop = v.name", "o.shop = name AND o.amount > low", "o.id = v.low"])
    tables = f" {rng.choice(['', 'LEFT', 'FULL'])} JOIN ".join(rng.sample(["orders o", table], 2))
    return Query(f"SELECT name, count(*), count(o.id), sum(low) FROM {tables} ON {on} GROUP BY 1")


def series(rng):
    start, stop, step = rng.randrange(6), rng.randrange(6), rng.choice([1, 2, -1])
    table = f"{rng.choice(['generate_series', 'range'])}({start}, {stop}, {step}) AS s (n)"
    joined = f"SELECT n, count(o.id) FROM {table} LEFT JOIN orders o ON o.items = n GROUP BY 1"
    return Query(rng.choice([joined, f"SELECT {start} + {stop} UNION ALL SELECT n FROM {table}"]))


def unnest(rng):
    if rng.random() < 0.5:
        return Query(f"SELECT id, unnest(tags) FROM orders{where(rng)}")
    # Each element is a time of its own.
    times = "SELECT tag, ms + tag * 20000 AS moment FROM orders, UNNEST(tags) AS u (tag)"
    select = f"SELECT tag, count(*), min(moment) FROM ({times}) GROUP BY tag,"
    return Query(f"{select} TUMBLE(moment, INTERVAL '1' MINUTE)", f"{select} moment // 60000")


GENERATORS = [grouping_sets, grouping_sets, group_by, distinct_on, asof_join, asof_join]
GENERATORS += [values, series, unnest]
