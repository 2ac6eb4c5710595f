"""Runs a query on one thread, writes its rows as JSON lines, and prints its CPU seconds.

Usage: engines.py DuckDB|ClickHouse SQL OUTPUT [FILE COLUMNS]...
Each file is a table with the file's name. The columns have the types of ClickHouse. DuckDB also
takes lists of structs, and writes CSV or Parquet if OUTPUT ends that way.
"""

import importlib
import re
import sys
import time
from collections.abc import Callable
from pathlib import Path

Execute = Callable[[str], object]


def duckdb(sql: str, output: str, tables: dict[str, str]) -> tuple[Execute, str]:
    execute: Execute = importlib.import_module("duckdb").connect().execute
    execute("SET threads = 1; SET enable_progress_bar = false")
    for path, columns in tables.items():
        plain = re.sub(r"Nullable\((\w+)\)", r"\1", columns)
        types = re.sub(r"(\w+) (\w+(?:\(.*?\)\[\])?)", r"\1: '\2'", plain)
        source = f"read_ndjson('{path}', columns = {{{types}}})"
        execute(f"CREATE VIEW {Path(path).stem} AS FROM {source}")
    return execute, f"COPY ({sql}) TO '{output}'"


def clickhouse(sql: str, output: str, tables: dict[str, str]) -> tuple[Execute, str]:
    execute: Execute = importlib.import_module("chdb.session").Session().query
    execute(
        "SET max_threads = 1, input_format_parallel_parsing = 0, "
        "output_format_parallel_formatting = 0, output_format_json_quote_64bit_integers = 0"
    )
    for path, columns in tables.items():
        source = f"file('{path}', JSONEachRow, '{columns}')"
        execute(f"CREATE VIEW {Path(path).stem} AS SELECT * FROM {source}")
    sql = re.sub(r"quantile_cont\((\w+), ([\d.]+)\)", r"quantileExactInclusive(\2)(\1)", sql)
    return execute, f"INSERT INTO FUNCTION file('{output}', JSONEachRow) {sql}"


def main() -> None:
    engine, sql, output, *rest = sys.argv[1:]
    prepare = {"DuckDB": duckdb, "ClickHouse": clickhouse}[engine]
    execute, statement = prepare(sql, output, dict(zip(rest[::2], rest[1::2], strict=True)))
    started = time.process_time()
    execute(statement)
    print(time.process_time() - started)


main()
