"""Window functions: ranks, offsets, values and aggregates over any frame, and gap filling."""

from . import AGGREGATES, GROUPS, Query, where

KEYS = ["items", "amount", "shop", "paid", "id % 7"]
WAYS = ["NULLS FIRST", "NULLS LAST", "DESC NULLS FIRST", "DESC NULLS LAST"]
RANKS = ["rank()", "dense_rank()", "percent_rank()", "cume_dist()"]
FRAMED = [
    *(it for it in AGGREGATES if " - " not in it),
    "sum(DISTINCT items)",
    "median(amount)",
    "var_pop(items)",
    "sum(amount) FILTER (WHERE items > 1)",
]


def partition(rng, columns=GROUPS):
    keys = rng.sample(columns, min(len(columns), rng.randrange(3)))
    return f"PARTITION BY {', '.join(keys)} " if keys else ""


def order(rng, *last):
    """The keys in `last` make the order total."""
    keys = [*rng.sample(KEYS, rng.randint(1, 2)), *last]
    return "ORDER BY " + ", ".join(f"{key} {rng.choice(WAYS)}" for key in keys)


def frame(rng, unit, distance=str):
    def bound(offset, side):
        if abs(offset) > 4:
            return f"UNBOUNDED {side}"
        side = "PRECEDING" if offset < 0 else "FOLLOWING"
        return f"{distance(abs(offset))} {side}" if offset else "CURRENT ROW"

    start, end = sorted([rng.randint(-6, 4), rng.randint(-4, 6)])
    exclusion = rng.choice(["", "", " EXCLUDE CURRENT ROW", " EXCLUDE GROUP", " EXCLUDE TIES"])
    return f"{unit} BETWEEN {bound(start, 'PRECEDING')} AND {bound(end, 'FOLLOWING')}{exclusion}"


def window(rng):
    """A window in which the order of peers does not matter."""
    way = rng.choice(WAYS)
    return partition(rng) + rng.choice(
        [
            "",
            order(rng),
            f"{order(rng, 'id')} {frame(rng, 'ROWS')}",
            f"{order(rng)} {frame(rng, 'GROUPS')}",
            f"ORDER BY items {way} {frame(rng, 'RANGE')}",
            f"ORDER BY t {way} " + frame(rng, "RANGE", lambda it: f"INTERVAL '{it}' SECOND"),
        ]
    )


def frames(rng):
    calls = ", ".join(f"{call} OVER ({window(rng)})" for call in rng.sample(FRAMED, 3))
    return Query(f"SELECT id, {calls} FROM orders{where(rng)}")


def ranks(rng):
    total = rng.choice(["row_number()", f"ntile({rng.randint(1, 9)})"])
    tied = f"{rng.choice(RANKS)} OVER ({partition(rng)}{order(rng)})"
    select = f"SELECT id, {tied} AS r, {total} OVER w AS n FROM orders{where(rng)}"
    select += f" WINDOW w AS ({partition(rng)}{order(rng, 'id')})"
    condition = rng.choice(["n <= 2", "n > 3", "r <= 1", "r = 2 OR n = 1"])
    forms = [select, f"{select} QUALIFY {condition}", f"SELECT * FROM ({select}) WHERE {condition}"]
    return Query(rng.choice(forms))


def values(rng):
    value, rows = rng.choice(["amount", "items"]), rng.randint(1, 3)
    nulls = rng.choice(["IGNORE NULLS", "RESPECT NULLS"])
    keys = partition(rng) + order(rng, "id")
    near = f"{rng.choice(['lag', 'lead'])}({value}, {rows}, -1 {nulls}) OVER ({keys})"
    picks = [f"first_value({value}", f"last_value({value}", f"nth_value({value}, {rows}"]
    picked = f"{rng.choice(picks)} {nulls}) OVER ({keys} {frame(rng, 'ROWS')})"
    return Query(f"SELECT id, {near}, {picked} FROM orders{where(rng)}")


def groups(rng):
    keys = rng.sample(["shop", "items", "paid", "id % 4"], 2)
    share = f"100.0 * count(*) / sum(count(*)) OVER ({partition(rng, keys[:1])})"
    place = f"rank() OVER (ORDER BY count(*) DESC, {keys[1]} NULLS LAST)"
    by = ", ".join(keys)
    return Query(f"SELECT {by}, {share}, {place} FROM orders{where(rng)} GROUP BY {by}")


def joins(rng):
    join = rng.choice(["JOIN", "LEFT JOIN", "FULL JOIN"])
    total = "sum(r.cents) OVER (PARTITION BY o.shop ORDER BY o.items DESC NULLS LAST)"
    return Query(
        f"SELECT o.id, r.refund_id, {total}, count(*) OVER (PARTITION BY r.shop) "
        f"FROM orders o {join} refunds r ON o.id = r.order_id"
    )


def gaps(rng):
    width, rows = f"INTERVAL '{rng.choice([2, 5, 20])}' SECOND", f"id < {rng.randrange(20, 200)}"
    ours = (
        f"SELECT paid, time_bucket_gapfill({width}, t) AS b, count(*), coalesce(sum(items), 0), "
        f"locf(max(amount)), interpolate(avg(amount)) FROM orders WHERE {rows} GROUP BY paid, b"
    )
    before, after = (
        f"OVER (PARTITION BY g.paid ORDER BY s.b {way} ROWS UNBOUNDED PRECEDING)"
        for way in ["ASC", "DESC"]
    )
    low, high = (f"last_value(mean IGNORE NULLS) {it}" for it in [before, after])
    since, until = (
        f"last_value(CASE WHEN mean IS NOT NULL THEN epoch(s.b) END IGNORE NULLS) {it}"
        for it in [before, after]
    )
    line = f"{low} + ({high} - {low}) * (epoch(s.b) - {since}) / ({until} - {since})"
    theirs = (
        f"WITH a AS (SELECT paid, time_bucket({width}, t) AS b, count(*) AS n, sum(items) AS total,"
        f" max(amount) AS top, avg(amount) AS mean FROM orders WHERE {rows} GROUP BY ALL) "
        f"SELECT g.paid, s.b, coalesce(n, 0), coalesce(total, 0), "
        f"last_value(top IGNORE NULLS) {before}, coalesce(mean, {line}) "
        f"FROM (SELECT DISTINCT paid FROM a) g "
        f"CROSS JOIN (SELECT unnest(generate_series(min(b), max(b), {width})) AS b FROM a) s "
        f"LEFT JOIN a ON a.b = s.b AND a.paid IS NOT DISTINCT FROM g.paid"
    )
    return Query(ours, theirs)


GENERATORS = [frames, frames, ranks, values, groups, joins, gaps]
