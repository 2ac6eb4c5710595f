"""Runs ClickBench's queries with `streamgauge sql` over a topic, and with DuckDB over its JSON.

Arguments: the program, the broker, its process id, a scratch file, and a directory of ClickBench
with `create.sql` and `queries.sql`. The records are generated from that schema. BENCH_RECORDS sets
their number, and BENCH_QUERIES selects queries by number, as in `1,24`.
"""

import json
import os
import re
import resource
import statistics
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterable
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path

import duckdb

Row = tuple[object, ...]

PROGRAM, BOOTSTRAP, BROKER_ID, RECORDS_FILE, SUITE = sys.argv[1:]
RECORDS = int(os.environ.get("BENCH_RECORDS", "1000000"))
TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?Z?")

# In these expressions, `i` is the number of the record. `below(n, k)` is its k-th random number
# below n, and `skewed` prefers the small ones.
SECOND = f"TIMESTAMP '2013-07-10' + to_seconds(i * {max(1, 1_000_000 // RECORDS)})"
SITE = "['example.com', 'www.google.com', 'news.example.org', 'shop.example.net']"
BY_TYPE = {
    "SMALLINT": "skewed(3, {k})",
    "INTEGER": "skewed(100000, {k})",
    "BIGINT": "below(4e18, {k})",
    "TIMESTAMP": SECOND,
    "DATE": f"({SECOND})::DATE",
}
TEXT = "if(below(10, {k}) = 0, 'text-' || skewed(1000, -{k}), '')"
# The columns that the queries group or filter by get values for which they find rows.
BY_NAME = {
    "CounterID": "if(below(10, {k}) < 6, 62, skewed(5000, -{k}))",
    "UserID": f"hash(skewed({RECORDS // 4}, {{k}})) >> 1",
    "ClientIP": f"hash(skewed({RECORDS // 5}, {{k}})) >> 33",
    "RegionID": "skewed(3000, {k})",
    "ResolutionWidth": "800 + 40 * below(30, {k})",
    "WindowClientWidth": "800 + below(900, {k})",
    "WindowClientHeight": "500 + below(500, {k})",
    "TraficSourceID": "below(10, {k}) - 1",
    "URLHash": "if(below(2, {k}) = 0, 2868770270353813622, hash(skewed(50000, -{k})) >> 1)",
    "RefererHash": "if(below(4, {k}) = 0, 3594120000172545465, below(4e18, -{k}))",
    "URL": f"'https://' || {SITE}[if(below(500, {{k}}) = 0, 2, 4)] || '/catalog/items/'"
    f" || md5(skewed({RECORDS // 3}, -{{k}})::TEXT)",
    "Referer": f"'https://' || {SITE}[1 + skewed(4, {{k}})] || '/search?query='"
    f" || md5(skewed({RECORDS // 3}, -{{k}})::TEXT)",
    "Title": "if(below(200, {k}) = 0, 'Google', 'Каталог') || ' — страница номер '"
    f" || skewed({RECORDS // 8}, -{{k}})",
    "SearchPhrase": "if(below(8, {k}) = 0, 'как найти ' || skewed(200000, -{k}), '')",
}


def main() -> None:
    duckdb.sql("SET threads = 1; SET enable_progress_bar = false")
    generate()
    queries = Path(SUITE, "queries.sql").read_text().splitlines()
    chosen = os.environ.get("BENCH_QUERIES")
    numbers = map(int, chosen.split(",")) if chosen else range(1, len(queries) + 1)
    print("| query | rows | command and broker, CPU s | DuckDB | ratio |\n|---|---|---|---|---|")
    ratios, wrong = [], []
    for number in numbers:
        sql = queries[number - 1].rstrip(";")
        before = cpu_seconds()
        output = command("sql", sql)
        ours = cpu_seconds() - before
        started = time.process_time()
        result = duckdb.execute(sql)
        names, expected = [column[0] for column in result.description], result.fetchall()
        theirs = time.process_time() - started
        rows = [comparable(json.loads(line).values()) for line in output.splitlines()]
        if not is_right(sql, names, rows, [comparable(row) for row in expected]):
            wrong.append(number)
        ratios.append(ours / theirs)
        print(f"| {number} | {len(rows)} | {ours:.2f} | {theirs:.2f} | {ours / theirs:.2f} |")
    print(f"\nRatios: median {statistics.median(ratios):.2f}, highest {max(ratios):.2f}")
    if wrong:
        sys.exit(f"other rows than DuckDB's: queries {wrong}")


def generate() -> None:
    """Fills the file and the topic `hits`, and gives DuckDB a view of that name over the file."""
    duckdb.sql(Path(SUITE, "create.sql").read_text())
    types = {name: kind for name, kind, *_ in duckdb.sql("DESCRIBE hits").fetchall()}
    values = []
    for k, (name, kind) in enumerate(types.items(), start=1):
        value = BY_NAME.get(name, BY_TYPE.get(kind, TEXT)).format(k=k)
        value = re.sub(r"(below|skewed)\(", r"\1(i, ", value)
        values.append(f"({value})::{kind} AS {name}")
    duckdb.sql(f"""
        DROP TABLE hits;
        CREATE MACRO below(i, n, k) AS (hash(i * 1000 + k) % n::UBIGINT)::BIGINT;
        CREATE MACRO skewed(i, n, k) AS floor(n * pow(below(i, 1 << 30, k) / (1 << 30), 4))::BIGINT;
        COPY (SELECT {", ".join(values)} FROM range({RECORDS}) AS numbers(i))
          TO '{RECORDS_FILE}' (FORMAT json);
        CREATE VIEW hits AS
          FROM read_json('{RECORDS_FILE}', format = 'newline_delimited', columns = {types});
    """)
    command("topic", "create", "hits", "--partitions", "4")
    command("produce", "hits", RECORDS_FILE)


def command(*arguments: str) -> str:
    done = subprocess.run(
        [PROGRAM, *arguments, "-b", BOOTSTRAP], capture_output=True, text=True, check=False
    )
    if done.returncode:
        sys.exit(f"{arguments}\n{done.stderr}")
    return done.stdout


def cpu_seconds() -> float:
    """Of the commands that have ended, and of the broker."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    fields = Path(f"/proc/{BROKER_ID}/stat").read_text().rpartition(")")[2].split()
    broker = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    return children.ru_utime + children.ru_stime + broker


def comparable(row: Iterable[object]) -> Row:
    def value_of(value: object) -> object:
        if isinstance(value, str) and TIMESTAMP.fullmatch(value):
            return str(datetime.fromisoformat(value.rstrip("Z")))
        if isinstance(value, (float, Decimal)):
            return float(f"{value:.12g}")
        return str(value) if isinstance(value, date) else value

    return tuple(map(value_of, row))


def is_right(sql: str, names: list[str], rows: list[Row], expected: list[Row]) -> bool:
    """LIMIT may choose among rows that tie. They must be rows of the query, with the same keys."""
    if rows == expected:
        return True
    order = re.search(r"ORDER BY (\S+)", sql)
    key = order[1].replace("COUNT(*)", "count_star()") if order else None
    if len(rows) != len(expected) or (key and key not in names):
        return False
    if key:
        at = names.index(key)
        if [row[at] for row in rows] != [row[at] for row in expected]:
            return False
    unlimited = duckdb.execute(re.sub(r" (ORDER BY|LIMIT) .*", "", sql)).fetchall()
    return Counter(rows) <= Counter(map(comparable, unlimited))


if __name__ == "__main__":
    main()
