#!/usr/bin/env python3
"""Prints the licences and notices of the third-party code in the binary.

Cargo lists the crates for this machine's platform. The texts are the files that each crate ships,
including those of its vendored code.
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Crate = dict[str, Any]

REPOSITORY = Path(__file__).resolve().parents[1]
APACHE = REPOSITORY / "LICENSE"
PAGE_VENDOR = REPOSITORY / "broker/web/src/http/page/vendor"
# Matches a path such as LICENSE-MIT, zstd/COPYING or LICENSES/MIT.txt.
NOTICE = re.compile(r"(^|[/.])((un)?licen[cs]es?|copying|copyright|notice)\b", re.IGNORECASE)
INTRODUCTION = """\
Streamgauge contains, or was built with, the third-party software below. Each text follows the
components that it applies to. Where a component offers a choice of licences, all are reproduced.
"""


def main() -> None:
    components: dict[str, list[str]] = defaultdict(list)
    for component, file in notices():
        components[file.read_text("utf-8", "replace").strip("\n")].append(component)
    sys.stdout.buffer.write(INTRODUCTION.encode())
    for text, names in components.items():
        section = ["", "=" * 100, *dict.fromkeys(names), "-" * 100, "", text, ""]
        sys.stdout.buffer.write("\n".join(section).encode())


def notices() -> Iterator[tuple[str, Path]]:
    yield "The Rust standard library (MIT OR Apache-2.0)", APACHE
    for file in notice_files(PAGE_VENDOR):
        yield f"{file.name.split('.')[0]}, in the web UI", file
    crates = third_party_crates()
    for crate in crates:
        component = f"{crate['name']} {crate['version']} ({crate['license']})"
        for file in shipped_files(crate) or substitute_files(crate, crates):
            yield component, file


def third_party_crates() -> list[Crate]:
    host = output("rustc", "--print", "host-tuple").strip()
    options = ["--locked", "--package=streamgauge", "--edges=no-dev", "--prefix=none"]
    wanted = set(re.findall(r"(?m)^(\S+) v(\S+)", output("cargo", "tree", *options)))
    options = ["--locked", "--format-version=1", f"--filter-platform={host}"]
    metadata = output("cargo", "metadata", *options)
    crates = json.loads(metadata)["packages"]
    return [it for it in crates if it["source"] and (it["name"], it["version"]) in wanted]


def shipped_files(crate: Crate) -> list[Path]:
    return notice_files(Path(crate["manifest_path"]).parent)


def substitute_files(crate: Crate, crates: list[Crate]) -> list[Path]:
    """Finds the licence of a crate that was published without it."""
    origin = crate["repository"], crate["license"]
    for other in crates:
        is_sibling = crate["repository"] and (other["repository"], other["license"]) == origin
        if is_sibling and (files := shipped_files(other)):
            return files
    # Unlike the MIT and BSD licences, this one has no line for the copyright holder.
    if "AND" not in crate["license"] and "Apache-2.0" in re.split(" OR | ?/ ?", crate["license"]):
        return [APACHE]
    sys.exit(f"notices.py: {crate['name']} {crate['version']} ships no licence text")


def notice_files(root: Path) -> list[Path]:
    files = (it for it in root.rglob("*") if NOTICE.search(str(it.relative_to(root))))
    return sorted(it for it in files if it.is_file() and it.suffix != ".rs")


def output(*command: str) -> str:
    try:
        result = subprocess.run(command, cwd=REPOSITORY, capture_output=True, encoding="utf-8")
    except FileNotFoundError:
        remedy = "install Rust, or pass --notices FILE to build.sh"
        sys.exit(f"notices.py: {command[0]} is missing; {remedy}")
    if result.returncode != 0:
        sys.exit(f"{result.stderr}notices.py: {command[0]} failed")
    return result.stdout


if __name__ == "__main__":
    main()
