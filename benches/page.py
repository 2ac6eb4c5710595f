"""Formats the measured rounds as RESULTS.md and as the table in the main README."""

import textwrap
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import TypedDict

# The rounds of one row, by system.
Figures = dict[str, list[float]]


class Result(TypedDict):
    setup: str
    variables: dict[str, object]
    rows: dict[str, Figures]


@dataclass
class Section:
    title: str
    bench: str
    variables: dict[str, object]
    text: str
    rows: dict[str, str]
    peers: dict[str, str]
    # Figures that are no peer's, which get a ratio but are never a loss.
    references: dict[str, str] = field(default_factory=dict)
    unit: str = ""


OURS = "streamgauge"
PUBLISHED = tomllib.loads(Path(__file__).with_name("published.toml").read_text())
SECTIONS = {name: Section(**fields) for name, fields in PUBLISHED.items()}
# The label, the section and the row of each figure in the main README.
HEADLINES = [
    ("20 live jobs at 1,000 records a second, % of a core", "live", "20 jobs, % of a core"),
    ("Their memory, MiB", "live", "20 jobs, MiB"),
    ("Tumbling windows over a million JSON records, CPU s", "jobs", "sums"),
    ("An interval join of these records, CPU s", "jobs", "interval"),
    ("Nexmark q5, CPU s per million events", "nexmark", "q5"),
    ("Produce, synced to disk, CPU s per GB", "broker", "produce 1 KiB, 1 p: broker CPU s/GB"),
    (
        "From `kill -9` of a leader to the next write, s",
        "cluster",
        "kill -9 of a leader, until a write is taken: s",
    ),
]
INTRODUCTION = """# Benchmark results

`benches/run.py` measures every figure here and writes this page. [README.md](README.md) has the
methods, their limits, and more benchmarks.

The systems take turns in each round, and share the machine with the load generator. A cell is the
median of the rounds, with [minimum..maximum]. A ratio is Streamgauge's median divided by the other
one, so less is better, except for MB/s. Compare figures within a row.
"""
LOSSES = """## Where Streamgauge loses

These are all rows in which a peer has the better median. Where the ranges overlap, the difference
may be noise. [Other known losses](README.md#limits) are not measured here.
"""


def page(results: dict[str, Result]) -> str:
    setups: dict[str, list[str]] = {}
    for name, result in results.items():
        setup = f"{result['variables']['REPEATS']} rounds of {result['setup']}"
        setups.setdefault(setup, []).append(SECTIONS[name].title)
    parts = [INTRODUCTION]
    for setup, titles in setups.items():
        scope = ", ".join(titles) if len(setups) > 1 else "All sections"
        parts.append(paragraph(f"{scope}: {setup}"))
    head = ["section", "row", "best peer", "worse by a factor of", "ranges overlap"]
    if results:
        parts += [LOSSES, table(head, list(losses(results)))]
    for name, section in SECTIONS.items():
        parts.append(f"## {section.title}\n")
        parts.append(body(section, results[name]) if name in results else "Not measured.\n")
    return "\n".join(parts)


def body(section: Section, result: Result) -> str:
    others = section.peers | section.references
    head = [section.unit, "Streamgauge", *section.peers.values()]
    head += [f"ratio to {title}" for title in others.values()]
    rows = [
        [section.rows.get(row, row)]
        + [cell(figures.get(system)) for system in [OURS, *section.peers]]
        + [ratio(figures[OURS], figures.get(system)) for system in others]
        for row, figures in result["rows"].items()
    ]
    return paragraph(section.text.format(**result["variables"])) + "\n" + table(head, rows)


def losses(results: dict[str, Result]) -> Iterator[list[str]]:
    for name, result in results.items():
        section = SECTIONS[name]
        for row, figures in result["rows"].items():
            # The inverse of a throughput is a cost, like all other figures.
            costs = {
                system: [1 / it for it in rounds] if row.endswith("MB/s") else rounds
                for system, rounds in figures.items()
            }
            _, best = min((median(costs[it]), it) for it in [OURS, *section.peers] if it in costs)
            ours, theirs = costs[OURS], costs[best]
            if median(ours) > median(theirs):
                overlap = "yes" if min(ours) <= max(theirs) else "no"
                label = section.rows.get(row, row)
                yield [section.title, label, section.peers[best], ratio(ours, theirs), overlap]


def headlines(results: dict[str, Result]) -> str:
    rows = []
    for label, name, row in HEADLINES:
        if name in results:
            medians = {key: short(median(it)) for key, it in results[name]["rows"][row].items()}
            peers = [f"{title}: {medians[key]}" for key, title in SECTIONS[name].peers.items()]
            rows.append([label, medians[OURS], "; ".join(peers)])
    return table(["", "Streamgauge", "compared with"], rows)


def paragraph(text: str) -> str:
    return textwrap.fill(text, 100, break_on_hyphens=False) + "\n"


def table(head: list[str], rows: list[list[str]]) -> str:
    first, *rest = [f"| {' | '.join(cells)} |\n" for cells in [head, *rows]]
    return first + "|---" * len(head) + "|\n" + "".join(rest)


def cell(rounds: list[float] | None) -> str:
    return f"{short(median(rounds))} [{short(min(rounds))}..{short(max(rounds))}]" if rounds else ""


def ratio(ours: list[float], theirs: list[float] | None) -> str:
    return short(median(ours) / median(theirs)) if theirs and median(theirs) > 0 else ""


def short(figure: float) -> str:
    return f"{figure:,.{0 if figure >= 100 else 1 if figure >= 10 else 2}f}"
