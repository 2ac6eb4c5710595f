#!/usr/bin/env python3
"""Measures the published benchmarks, and writes RESULTS.md and the table in the main README."""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from page import OURS, SECTIONS, Figures, Result, Section, body, headlines, page

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent
STORE = HERE / "results.json"
ROUNDS_MIN = 3
PRODUCER_LAG_SECONDS_MAX = 0.5
# For each peer, the file that pins its version and the text before that version.
PINS = {
    "Kafka": ("tests/clients/java/pom.xml", "<kafka.version>"),
    "Flink": ("tests/flink/pom.xml", "<flink.version>"),
    "DuckDB": ("benches/jobs/requirements.txt", "duckdb=="),
    "ClickHouse as chdb": ("benches/jobs/requirements.txt", "chdb=="),
}


def main() -> None:
    options = parse_options()
    results: dict[str, Result] = json.loads(STORE.read_text())
    if options.render:
        return publish(results)
    binary = Path(os.environ.get("STREAMGAUGE_BIN") or build()).resolve()
    setup = describe(binary, options.build or "the `release` profile")
    failed = []
    for name in options.sections or SECTIONS:
        began = time.monotonic()
        try:
            result = measure(SECTIONS[name], binary, setup, options)
            if options.smoke:
                print(body(SECTIONS[name], result), headlines({name: result}), sep="\n")
            else:
                results[name] = result
                publish(results)
        except (subprocess.CalledProcessError, ValueError) as error:
            print(f"{name} failed: {error}", file=sys.stderr)
            failed.append(name)
        print(f"{name} took {time.monotonic() - began:.0f} s", file=sys.stderr)
    if failed:
        sys.exit(f"These sections failed, and keep their previous figures: {' '.join(failed)}")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("sections", nargs="*", help=f"some of {', '.join(SECTIONS)}; default: all")
    add("--rounds", type=int, default=ROUNDS_MIN, help="default and minimum: %(default)s")
    add("--build", help="how STREAMGAUGE_BIN was built, such as 'the `dist` profile'")
    add("--harnesses", type=Path, help="a folder of built harnesses, such as target/debug/build")
    add("--smoke", action="store_true", help="print two rounds of small loads; write nothing")
    add("--render", action="store_true", help="write the pages from results.json; measure nothing")
    options = parser.parse_args()
    if unknown := set(options.sections) - set(SECTIONS):
        parser.error(f"there is no section {min(unknown)}; choose from {', '.join(SECTIONS)}")
    if options.rounds < ROUNDS_MIN:
        parser.error(f"published figures need at least {ROUNDS_MIN} rounds")
    if os.environ.get("STREAMGAUGE_BIN") and not (options.build or options.smoke or options.render):
        parser.error("STREAMGAUGE_BIN is set, so say with --build how it was built")
    return options


def build() -> Path:
    output("cargo", "build", "--locked", "--release", "-p", "streamgauge")
    return ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "release/streamgauge"


def describe(binary: Path, build: str) -> str:
    """The commit, the build, the machine and the versions of the peers."""
    model = value_in("/proc/cpuinfo", r"model name\s*: (.*)")
    memory_gib = int(value_in("/proc/meminfo", r"MemTotal:\s*(\d+)")) / 2**20
    peers = [name + " " + value_in(file, key + r"([\d.]+)") for name, (file, key) in PINS.items()]
    return (
        f"`{output(str(binary), '--version')}`, built with {build}, on "
        f"{len(os.sched_getaffinity(0))} CPUs ({model}) with {memory_gib:.0f} GiB of memory. "
        f"The peers are {', '.join(peers)}."
    )


def value_in(file: str, pattern: str) -> str:
    found = re.search(pattern, (ROOT / file).read_text())
    return found[1] if found else "unknown"


def output(*command: str) -> str:
    return subprocess.check_output(command, cwd=ROOT, text=True).strip()


def measure(section: Section, binary: Path, setup: str, options: argparse.Namespace) -> Result:
    rounds = 2 if options.smoke else options.rounds
    variables = {"PART": ",".join(section.rows), "REPEATS": rounds, **section.variables}
    if options.smoke:
        variables |= {"EVENTS": 30_000, "WARM_UPS": 0, "SECONDS": 2}
    environment = {key: value for key, value in os.environ.items() if not key.startswith("BENCH_")}
    environment |= {f"BENCH_{key}": str(value) for key, value in variables.items()}
    figures: dict[str, Figures] = {}
    with tempfile.NamedTemporaryFile("r") as lines:
        # With CI set, a missing peer is an error.
        environment |= {"BENCH_JSON": lines.name, "STREAMGAUGE_BIN": str(binary), "CI": "true"}
        command = harness(section.bench, options.harnesses)
        subprocess.run(command, cwd=HERE, env=environment, check=True)
        for row, system, figure in map(json.loads, lines):
            if figure is not None:
                figures.setdefault(row, {}).setdefault(system, []).append(round(figure, 4))
    for row in section.rows:
        if OURS not in figures.get(row, {}) or set(map(len, figures[row].values())) != {rounds}:
            raise ValueError(f"'{row}' does not have {rounds} rounds")
    lag = max(map(median, figures.get("producer lag, s", {}).values()), default=0)
    if lag > PRODUCER_LAG_SECONDS_MAX and not options.smoke:
        raise ValueError(f"the load fell {lag:.1f} s behind; stop other work on this machine")
    return Result(setup=setup, variables=variables, rows={it: figures[it] for it in section.rows})


def harness(bench: str, folder: Path | None) -> list[str]:
    if folder is None:
        return ["cargo", "bench", "--profile", "dev", "--workspace", "--bench", bench]
    # A test can have the name of a benchmark. Cargo's dependency files tell them apart.
    found = folder.rglob(f"{bench}-*.d")
    files = [it for it in found if f"benches/{bench}/" in it.read_text()]
    programs = [it.with_suffix("") for it in files if it.with_suffix("").exists()]
    if not programs:
        raise ValueError(f"{folder} has no harness {bench}")
    return [str(max(programs, key=os.path.getmtime).resolve())]


def publish(results: dict[str, Result]) -> None:
    lines = [f"{json.dumps(name)}: {json.dumps(result)}" for name, result in results.items()]
    STORE.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    (HERE / "RESULTS.md").write_text(page(results))
    readme = ROOT / "README.md"
    table = r"(\n## Performance\n[^|#]*)(\|.*\n)+"
    text, count = re.subn(table, lambda it: it[1] + headlines(results), readme.read_text())
    if count != 1:
        sys.exit("README.md has no table under the heading Performance")
    readme.write_text(text)


if __name__ == "__main__":
    main()
