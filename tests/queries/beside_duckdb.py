"""Runs random queries with `streamgauge sql` and with DuckDB on the same records.

Arguments: the program, the broker and the number of queries. QUERY_SEED chooses other records and
queries, and QUERY_KINDS names the modules of `generators` to use, with commas between them. The
topics have compressed batches and records out of order, and `orders` has an aborted transaction.
"""

import importlib
import itertools
import json
import math
import os
import pkgutil
import random
import re
import subprocess
import sys
import time
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path

import duckdb
import generators
from confluent_kafka import Producer

program, bootstrap, count = sys.argv[1:]
rng = random.Random(int(os.environ.get("QUERY_SEED", "1")))
TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)?")


def produce():
    """Returns the committed records of each topic, with their partitions and offsets."""
    committed = {"orders": [], "refunds": []}
    for topic in committed:
        subprocess.run([program, "topic", "create", topic, "-p", "3", "-b", bootstrap], check=True)
    settings = {"transactional.id": "orders", "compression.type": "zstd", "batch.num.messages": 30}
    producer = Producer({"bootstrap.servers": bootstrap, **settings})

    def delivered(error, message):
        assert error is None, error
        place = {"_partition": message.partition(), "_offset": message.offset()}
        committed[message.topic()].append({**json.loads(message.value()), **place})

    orders, refunds = generators.records(rng)
    producer.init_transactions()
    for topic, records, commits in [
        ("refunds", refunds, True),
        ("orders", orders[:200], True),
        ("orders", orders[400:], False),
        ("orders", orders[200:400], True),
    ]:
        producer.begin_transaction()
        for record in records:
            value, callback = json.dumps(record), delivered if commits else None
            producer.produce(topic, value, partition=rng.randrange(3), on_delivery=callback)
        producer.flush()
        if commits:
            producer.commit_transaction()
        else:
            producer.abort_transaction()
    # The markers of the last transaction are written after its commit has returned.
    total = [program, "sql", "-b", bootstrap, "SELECT count(*) FROM orders"]
    deadline = time.time() + 60
    while json.loads(subprocess.check_output(total))["count"] < len(committed["orders"]):
        assert time.time() < deadline
    return committed


def queries():
    """Takes turns among all generators, so that a short run uses each."""
    names = [module.name for module in pkgutil.iter_modules(generators.__path__)]
    names = os.environ.get("QUERY_KINDS", ",".join(names)).split(",")
    modules = [importlib.import_module(f"generators.{name}") for name in names]
    chosen = [generator for module in modules for generator in module.GENERATORS]
    rng.shuffle(chosen)
    return (generator(rng) for generator in itertools.islice(itertools.cycle(chosen), int(count)))


def comparable(value):
    """A value of either engine, with one form for numbers and one for times."""
    if isinstance(value, str) and TIMESTAMP.fullmatch(value):
        value = datetime.fromisoformat(value)
    if isinstance(value, datetime):
        return value.astimezone(UTC) if value.tzinfo else value.replace(tzinfo=UTC)
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, list):
        return list(map(comparable, value))
    return float(value) if isinstance(value, Decimal) else value


def is_number(value):
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def are_equal(one, other):
    if is_number(one) and is_number(other):
        return math.isclose(one, other, rel_tol=1e-9, abs_tol=1e-9)
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(are_equal, one, other, strict=True))
    return one == other and type(one) is type(other)


def sort_key(row):
    return [f"{value + 0.0:.5f}" if is_number(value) else repr(value) for value in row]


def compare(query):
    """Returns the number of rows, and a description of the first difference, if any."""
    command = [program, "sql", "-b", bootstrap, *query.options, query.sql]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    rows = [json.loads(line).items() for line in done.stdout.splitlines()]
    rows = [[value for name, value in row if not name.startswith("window_")] for row in rows]
    expected = [list(row) for row in duckdb.sql(query.duckdb or query.sql).fetchall()]
    rows, expected = comparable(rows), comparable(expected)
    if not query.is_ordered:
        rows, expected = sorted(rows, key=sort_key), sorted(expected, key=sort_key)
    different = [pair for pair in itertools.zip_longest(rows, expected) if not are_equal(*pair)]
    if not done.returncode and not different:
        return len(rows), None
    counts = f"{len(rows)} rows, and {len(expected)} in DuckDB"
    return len(rows), f"{query.sql}\n  {done.stderr}  {counts}: {different[:3]}"


duckdb.sql("SET TimeZone = 'UTC'")
for topic, records in produce().items():
    Path(f"{topic}.json").write_text("\n".join(map(json.dumps, records)))
    column = "t" if topic == "orders" else "issued"
    columns = f"* REPLACE ({column}::TIMESTAMP AS {column})"
    duckdb.sql(f"CREATE TABLE {topic} AS SELECT {columns} FROM read_json('{topic}.json')")
row_counts, differences = zip(*map(compare, queries()), strict=True)
assert not any(differences), "\n".join(filter(None, differences))
assert sum(row_counts) > 0
print(f"{count} queries with {sum(row_counts)} rows are equal")
