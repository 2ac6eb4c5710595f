"""Reads `sql --output parquet` with DuckDB. Arguments: the program, the broker and a new topic."""

import json
import os
import pty
import subprocess
import sys
from pathlib import Path

import duckdb

program, bootstrap, topic = sys.argv[1:]


def command(*arguments, **options):
    return subprocess.run([program, *arguments, "-b", bootstrap], check=True, **options)


def types_of(sql):
    """Writes the rows to the file behind the view `written`."""
    with Path("rows.parquet").open("wb") as file:
        command("sql", "-o", "parquet", sql, stdout=file)
    duckdb.sql("CREATE OR REPLACE VIEW written AS FROM 'rows.parquet'")
    return {name: kind for name, kind, *_ in duckdb.sql("DESCRIBE written").fetchall()}


first = {"n": 1, "code": 7, "big": 1, "ok": True, "day": "1969-12-31", "tags": [1], "none": None}
first |= {"at": "2026-03-02T11:00:00.123456+01:00", "local": "2026-03-02 10:00:00"}
records = [{"id": number, **first} for number in range(3000)]
records.append({"id": 3000, "n": -2.5, "code": "n/a", "big": 2**64, "late": "Zoë"})
command("topic", "create", topic, "-p", "1")
command("produce", topic, input="\n".join(map(json.dumps, records)).encode())

types = types_of(f"SELECT * FROM {topic}")
assert types == {
    "id": "BIGINT",
    "n": "DOUBLE",
    "code": "VARCHAR",
    "big": "DECIMAL(38,0)",
    "ok": "BOOLEAN",
    "day": "DATE",
    "tags": "JSON",
    "none": "VARCHAR",
    "at": "TIMESTAMP WITH TIME ZONE",
    "local": "TIMESTAMP",
    "late": "VARCHAR",
}, types
columns = 'n, code, big, ok, day::TEXT, tags, epoch_us("at"), local::TEXT, late, count(*)'
rows = duckdb.sql(f"SELECT {columns} FROM written GROUP BY ALL ORDER BY n").fetchall()
assert rows == [
    (-2.5, "n/a", 2**64, None, None, None, None, None, "Zoë", 1),
    (1, "7", 1, True, "1969-12-31", "[1]", 1772445600123456, "2026-03-02 10:00:00", None, 3000),
], rows

types = types_of(f"SELECT count(*) AS n, avg(id % 7) AS mean FROM {topic}")
assert types == {"n": "BIGINT", "mean": "DOUBLE"}, types

table = f'CREATE TABLE {topic} (id INT, n DECIMAL(9, 2), "day" STRING);'
for condition in ["id < 0", "id < 2"]:
    types = types_of(f"{table} SELECT * FROM {topic} WHERE {condition}")
    assert types == {"id": "BIGINT", "n": "DECIMAL(38,2)", "day": "VARCHAR"}, types

_, terminal = pty.openpty()
arguments = [program, "sql", "-b", bootstrap, "-o", "parquet", f"SELECT id FROM {topic}"]
refused = subprocess.run(arguments, stdout=terminal, stderr=subprocess.PIPE, check=False)
os.close(terminal)
assert refused.returncode == 1
assert b"send it to a file" in refused.stderr
