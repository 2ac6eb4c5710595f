"""Random queries for `beside_duckdb.py`, and the records that they read.

Each module of this package lists its generators in `GENERATORS`. A generator takes a
`random.Random` and returns a `Query`. Neither topic is declared. Their columns are:

    orders   id, shop?, amount?, items?, paid?, customer?.country, ms, t, tags
    refunds  refund_id, order_id?, shop?, cents?, issued

A column with `?` can be missing. `id`, `ms`, `refund_id` and `issued` are unique. `t` is `ms` as a
timestamp, and some values of `issued` equal one of `t`. `tags` is a list of up to three numbers.
"""

from datetime import UTC, datetime
from typing import NamedTuple

START_MS = 1_700_000_040_000
SHOPS = ["amber", "birch", "cedar", "Zoë", ""]

GROUPS = ["shop", "items", "customer.country", "paid", "upper(shop)", "id % 4", "amount > 50"]
VALUES = [*GROUPS, "amount", "round(amount * items, 2)", "coalesce(items, -1)", "shop || '!'"]
AGGREGATES = [
    "count(*)",
    "count(amount)",
    "count(DISTINCT items)",
    "sum(amount)",
    "sum(items * 2)",
    "avg(amount)",
    "min(shop)",
    "max(amount)",
    "count(*) FILTER (WHERE paid)",
    "max(amount) - min(amount)",
]
CONDITIONS = [
    "amount > 20",
    "items IN (1, 3)",
    "shop <> 'amber'",
    "shop LIKE '%e%'",
    "amount IS NULL",
    "NOT paid",
    "id BETWEEN 100 AND 250",
    "_partition = 1",
    "_offset < 40",
    "_partition IN (0, 2) AND _offset >= 70",
    "id < 0",
]


class Query(NamedTuple):
    """Rows are compared by position, without the columns `window_start` and `window_end`."""

    sql: str
    duckdb: str | None = None
    """The statement for DuckDB, if that spells it differently."""
    is_ordered: bool = False
    options: tuple[str, ...] = ()
    """Further arguments of `streamgauge sql`."""


def where(rng):
    """A WHERE clause on `orders` with a leading space, or nothing."""
    conditions = rng.choice([" AND ", " OR "]).join(rng.sample(CONDITIONS, rng.randrange(3)))
    return f" WHERE {conditions}" if conditions else ""


def timestamp(ms):
    time = datetime.fromtimestamp(ms // 1000, UTC)
    return f"{time:%Y-%m-%dT%H:%M:%S}.{ms % 1000:03}Z"


def records(rng):
    """600 orders and 60 refunds, whose times are out of order."""
    times = rng.sample(range(START_MS, START_MS + 300_000, 125), 640)
    orders = [order(rng, number, ms) for number, ms in enumerate(times[:600])]
    issued = times[:20] + times[600:]
    return orders, [refund(rng, number, ms) for number, ms in enumerate(issued)]


def order(rng, number, ms):
    optional = {
        "shop": rng.choice(SHOPS),
        "amount": rng.randrange(-500, 10_000) / 100,
        "items": rng.randrange(5),
        "paid": rng.random() < 0.7,
        "customer": {"country": rng.choice(["NL", "DE", None])},
    }
    tags = [rng.randrange(6) for _ in range(rng.randrange(4))]
    return {"id": number, **mostly(rng, optional), "ms": ms, "t": timestamp(ms), "tags": tags}


def refund(rng, number, ms):
    optional = {
        "order_id": rng.randrange(0, 450, 5),
        "shop": rng.choice([*SHOPS[1:], "dune"]),
        "cents": rng.randrange(20) * 50,
    }
    return {"refund_id": number, **mostly(rng, optional), "issued": timestamp(ms)}


def mostly(rng, fields):
    return {name: value for name, value in fields.items() if rng.random() >= 0.1}
