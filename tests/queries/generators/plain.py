"""A single SELECT: rows, groups, windows or a join, with ORDER BY and LIMIT."""

from functools import partial

from . import AGGREGATES, GROUPS, VALUES, Query, where


def statement(kind, rng):
    rest, distinct = f"FROM orders{where(rng)}", ""
    keys = rng.sample(GROUPS, rng.randint(1, 2))
    aggregates = rng.sample(AGGREGATES, rng.randint(1, 3))
    if kind == "windows":
        select = f"{', '.join(keys + aggregates)} {rest} GROUP BY {', '.join(keys)}"
        ours = f"SELECT {select}, TUMBLE(ms, INTERVAL '1' MINUTE)"
        return Query(ours, f"SELECT {select}, ms // 60000")
    if kind == "rows":
        keys = columns = ["id", *rng.sample(VALUES, 3)]
    elif kind == "distinct":
        columns, distinct = keys, "DISTINCT "
    elif kind == "total":
        keys, columns = [], aggregates
    elif kind == "join":
        keys, columns = ["a.shop"], ["a.shop", "count(*)", "sum(b.amount)"]
        join = rng.choice(["JOIN", "LEFT JOIN"])
        rest = f"FROM orders a {join} orders b ON a.id = b.id * 2 GROUP BY a.shop"
    else:
        columns = keys + aggregates
        by = rng.choice([keys, [str(at + 1) for at in range(len(keys))]])
        rest += f" GROUP BY {', '.join(by)}" + rng.choice(["", " HAVING count(*) > 20"])
    # The keys are unique, so the order is total. Averages would tie differently in doubles.
    is_ordered = bool(keys) and rng.random() < 0.7
    if is_ordered:
        positions = rng.sample([str(at + 1) for at in range(len(keys))], len(keys))
        if kind == "groups" and rng.random() < 0.5:
            positions.insert(0, rng.choice(["count(*)", "max(amount)"]))
        ways = ["NULLS FIRST", "NULLS LAST", "DESC NULLS FIRST", "DESC NULLS LAST"]
        rest += " ORDER BY " + ", ".join(f"{it} {rng.choice(ways)}" for it in positions)
        rest += rng.choice(["", " LIMIT 5", " LIMIT 3 OFFSET 2"])
    return Query(f"SELECT {distinct}{', '.join(columns)} {rest}", is_ordered=is_ordered)


KINDS = ["rows", "distinct", "total", "groups", "groups", "windows", "join"]
GENERATORS = [partial(statement, kind) for kind in KINDS]
