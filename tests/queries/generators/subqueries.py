"""Subqueries in each place of a query and with each kind of correlation, and lists of tables."""

from . import Query

SOME_ORDERS = ["o.id < 120", "o.id % 5 = 0", "o.id % 10 = 0 AND o.id > 150"]
OWN = ["r.cents > 300", "r.shop <> 'dune'", "r.cents IS NOT NULL", "r.refund_id < 0", "TRUE"]
CORRELATIONS = [
    "r.order_id = o.id",
    "r.shop = o.shop",
    "r.shop = o.shop AND r.cents = o.items * 100",
    "r.shop = o.shop AND r.cents > o.amount * 10",
    "r.cents < o.items * 100",
    "(r.order_id = o.id OR r.cents = o.items * 50)",
    "r.shop IS NOT DISTINCT FROM o.shop",
    "coalesce(o.items, 2) * 10 > r.refund_id",
    "o.paid",
    "order_id = id",
    "cents > items * 200",
    "EXISTS (SELECT 1 FROM orders i WHERE i.id = r.order_id AND i.items = o.items)",
    "r.refund_id > (SELECT count(*) FROM refunds i WHERE i.shop = o.shop AND i.cents < r.cents)",
    "TRUE",
]
PAIRS = [("o.id", "r.order_id"), ("o.items * 100", "r.cents"), ("o.shop", "r.shop")]
TOTALS = [
    "count(*)",
    "count(r.cents) + 1",
    "sum(r.cents)",
    "coalesce(max(r.cents), -1)",
    "min(r.cents) + o.id",
    "count(DISTINCT r.shop)",
    "sum(r.cents * o.items)",
]


def refunds(rng):
    return f"FROM refunds r WHERE {rng.choice(CORRELATIONS)} AND {rng.choice(OWN)}"


def number(rng):
    rows = refunds(rng)
    return rng.choice(
        [
            f"(SELECT {rng.choice(TOTALS)} {rows})",
            f"(SELECT {rng.choice(TOTALS)} {rows})",
            f"(SELECT count(*) {rows} HAVING count(*) <> 1)",
            f"(SELECT r.cents {rows} ORDER BY r.refund_id DESC LIMIT 1)",
            f"(SELECT r.cents + o.id {rows} ORDER BY r.refund_id LIMIT 1 OFFSET 1)",
            f"(SELECT max(n) FROM (SELECT count(*) AS n {rows} GROUP BY r.shop) g)",
            "(SELECT r.cents FROM refunds r WHERE r.refund_id = o.id)",
        ]
    )


def condition(rng):
    (outer, inner), rows, negation = rng.choice(PAIRS), refunds(rng), rng.choice(["", "NOT "])
    sign, quantifier = rng.choice(["=", "<>", "<", ">="]), rng.choice(["ANY", "ALL"])
    operator = rng.choice(["UNION", "UNION ALL", "EXCEPT", "INTERSECT"])
    members = f"SELECT {inner} {rows}"
    return rng.choice(
        [
            f"{negation}EXISTS (SELECT * {rows})",
            f"{outer} {negation}IN ({members})",
            f"{outer} {negation}IN ({members} ORDER BY r.refund_id LIMIT 4)",
            f"{outer} {negation}IN ({members} {operator} SELECT {inner} {refunds(rng)})",
            f"{negation}({outer} {sign} {quantifier} ({members}))",
            f"o.items {sign} {number(rng)}",
        ]
    )


def orders(rng):
    return f"FROM orders o WHERE {rng.choice(SOME_ORDERS)}"


def selected(rng):
    return Query(f"SELECT o.id, {number(rng)} AS n, {condition(rng)} AS c {orders(rng)}")


def filtered(rng):
    other = rng.choice(["o.paid OR", "o.paid AND", "", f"{condition(rng)} OR"])
    return Query(f"SELECT o.id {orders(rng)} AND ({other} {condition(rng)})")


def aggregated(rng):
    case = f"CASE WHEN {condition(rng)} THEN 1 ELSE 0 END"
    select = f"SELECT o.shop, sum({case}) AS a, max({number(rng)}) AS b {orders(rng)}"
    own = "(SELECT count(*) FROM refunds r WHERE r.shop = o.shop)"
    having = rng.choice(["", f" HAVING count(*) > {own}", " HAVING o.shop IN (SELECT 'cedar')"])
    return Query(f"{select} GROUP BY o.shop{having}")


def ordered(rng):
    order = f"ORDER BY {number(rng)} DESC NULLS LAST, o.id LIMIT 20"
    return Query(f"SELECT o.id {orders(rng)} {order}", is_ordered=True)


def lateral(rng):
    top = rng.choice(["", " ORDER BY r.refund_id LIMIT 2"])
    rows = f"LATERAL (SELECT r.refund_id, r.cents + o.id AS n {refunds(rng)}{top}) l"
    join = rng.choice([f", {rows}", f" LEFT JOIN {rows} ON TRUE"])
    return Query(f"SELECT o.id, l.refund_id, l.n FROM orders o{join} WHERE o.id % 20 = 0")


def limited(rng):
    limit = rng.choice(["LIMIT 30", "LIMIT 20 OFFSET 15", "OFFSET 40", "LIMIT 0"])
    operator = rng.choice(["UNION", "UNION ALL", "EXCEPT ALL", "INTERSECT ALL", "EXCEPT"])
    left = f"(SELECT items * 100 AS n, shop FROM orders ORDER BY id DESC {limit})"
    rows = f"{left} {operator} SELECT cents, shop FROM refunds"
    order = "ORDER BY 1 NULLS FIRST, 2 DESC NULLS LAST"
    return Query(f"SELECT * FROM ({rows} {order} LIMIT 25 OFFSET 2) u {order}", is_ordered=True)


def listed(rng):
    tables = rng.sample(["orders o", "refunds r", "refunds s"], 3)
    branches = "(id = r.order_id AND paid OR r.order_id = id AND items > 2)"
    key = rng.choice(["r.order_id = id", branches])
    joins = f"{key} AND s.cents = r.cents"
    return Query(f"SELECT id, amount, s.refund_id FROM {', '.join(tables)} WHERE {joins}")


GENERATORS = [selected, selected, filtered, filtered, aggregated, ordered, lateral, limited, listed]
