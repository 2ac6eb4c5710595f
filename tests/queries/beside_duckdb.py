"""Runs random queries with `streamgauge sql` and with DuckDB on the same records.

Arguments: the program, the broker and the number of queries. QUERY_SEED chooses other records and
queries. The topic has compressed batches, records out of order and an aborted transaction.
"""

import json
import math
import os
import random
import subprocess
import sys
import time
from pathlib import Path

import duckdb
from confluent_kafka import Producer

program, bootstrap, count = sys.argv[1:]
rng = random.Random(int(os.environ.get("QUERY_SEED", "1")))
START_MS = 1_700_000_040_000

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


def order(number):
    record = {
        "id": number,
        "shop": rng.choice(["amber", "birch", "cedar", "Zoë", ""]),
        "amount": rng.randrange(-500, 10_000) / 100,
        "items": rng.randrange(5),
        "paid": rng.random() < 0.7,
        "customer": {"country": rng.choice(["NL", "DE", None])},
        "ms": START_MS + rng.randrange(300_000),
    }
    for field in ["shop", "amount", "items", "paid", "customer"]:
        if rng.random() < 0.1:
            del record[field]
    return record


def produce():
    """Returns the committed orders, with their partitions and offsets."""
    subprocess.run([program, "topic", "create", "orders", "-p", "3", "-b", bootstrap], check=True)
    settings = {"transactional.id": "orders", "compression.type": "zstd", "batch.num.messages": 30}
    producer, committed = Producer({"bootstrap.servers": bootstrap, **settings}), []

    def delivered(error, message):
        assert error is None, error
        place = {"_partition": message.partition(), "_offset": message.offset()}
        committed.append({**json.loads(message.value()), **place})

    producer.init_transactions()
    for first, commits in [(0, True), (1000, False), (200, True)]:
        producer.begin_transaction()
        for number in range(first, first + 200):
            value, callback = json.dumps(order(number)), delivered if commits else None
            producer.produce("orders", value, partition=rng.randrange(3), on_delivery=callback)
        producer.flush()
        if commits:
            producer.commit_transaction()
        else:
            producer.abort_transaction()
    # The markers of the last transaction are written after its commit has returned.
    total = [program, "sql", "-b", bootstrap, "SELECT count(*) FROM orders"]
    deadline = time.time() + 60
    while json.loads(subprocess.check_output(total))["count"] < len(committed):
        assert time.time() < deadline
    return committed


def statements():
    """A statement for Streamgauge, the same for DuckDB, and whether its rows have an order."""
    kind = rng.choice(["rows", "distinct", "total", "groups", "groups", "windows", "join"])
    conditions = rng.choice([" AND ", " OR "]).join(rng.sample(CONDITIONS, rng.randrange(3)))
    rest, distinct = "FROM orders" + (f" WHERE {conditions}" if conditions else ""), ""
    keys = rng.sample(GROUPS, rng.randint(1, 2))
    aggregates = rng.sample(AGGREGATES, rng.randint(1, 3))
    if kind == "windows":
        select = f"{', '.join(keys + aggregates)} {rest} GROUP BY {', '.join(keys)}"
        ours = f"SELECT {select}, TUMBLE(ms, INTERVAL '1' MINUTE)"
        return ours, f"SELECT {select}, ms // 60000", False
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
    sql = f"SELECT {distinct}{', '.join(columns)} {rest}"
    return sql, sql, is_ordered


def is_number(value):
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def are_equal(one, other):
    if is_number(one) and is_number(other):
        return math.isclose(one, other, rel_tol=1e-9, abs_tol=1e-9)
    return one == other and type(one) is type(other)


def sort_key(row):
    return [f"{value + 0.0:.5f}" if is_number(value) else repr(value) for value in row]


Path("orders.json").write_text("\n".join(map(json.dumps, produce())))
duckdb.sql("CREATE TABLE orders AS FROM read_json('orders.json')")
failures, row_count = [], 0
for _ in range(int(count)):
    ours, theirs, is_ordered = statements()
    command = [program, "sql", "-b", bootstrap, ours]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    rows = [json.loads(line).items() for line in done.stdout.splitlines()]
    rows = [[value for name, value in row if not name.startswith("window_")] for row in rows]
    expected = [list(row) for row in duckdb.sql(theirs).fetchall()]
    if not is_ordered:
        rows, expected = sorted(rows, key=sort_key), sorted(expected, key=sort_key)
    row_count += len(rows)
    is_same = list(map(len, rows)) == list(map(len, expected)) and all(
        all(map(are_equal, one, other)) for one, other in zip(rows, expected, strict=True)
    )
    if done.returncode or not is_same:
        failures.append(f"{ours}\n  {done.stderr}  {rows[:5]}\n  {expected[:5]}")
assert not failures, "\n".join(failures)
assert row_count > 0
print(f"{count} queries with {row_count} rows are equal")
