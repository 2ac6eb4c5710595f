#!/usr/bin/env python3
"""Prints the licences and notices of the third-party code in the binary.

cargo-bundle-licenses collects the crates and their licences; it is installed under target/tools if
it is missing. This script keeps the crates of this machine's platform, and adds what that tool does
not read: NOTICE files, and the licences of vendored code, such as zstd's and the web UI's.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Crate = dict[str, Any]

REPOSITORY = Path(__file__).resolve().parents[1]
PROGRAM_CRATE = REPOSITORY / "broker"
TOOL, TOOL_VERSION = "cargo-bundle-licenses", "5.0.0"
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
    for component, text in notices():
        components[text.replace("\r\n", "\n").strip("\n")].append(component)
    sys.stdout.buffer.write(INTRODUCTION.encode())
    for text, names in components.items():
        section = ["", "=" * 100, *dict.fromkeys(names), "-" * 100, "", text, ""]
        sys.stdout.buffer.write("\n".join(section).encode())


def notices() -> Iterator[tuple[str, str]]:
    yield "The Rust standard library (MIT OR Apache-2.0)", read(APACHE)
    for file in notice_files(PAGE_VENDOR):
        yield f"{file.name.split('.')[0]}, in the web UI", read(file)
    sources = third_party_sources()
    crates: list[Crate] = []
    for crate in bundle():
        if source := sources.get((crate["package_name"], crate["package_version"])):
            found = [it["text"] for it in crate["licenses"] if it["text"] != "NOT FOUND"]
            crates.append(crate | {"texts": [*found, *map(read, notice_files(source))]})
    for crate in crates:
        component = f"{crate['package_name']} {crate['package_version']} ({crate['license']})"
        texts = crate["texts"] or substitute_texts(crate, crates)
        if not texts:
            sys.exit(f"notices.py: {component} ships no licence text")
        for text in texts:
            yield component, text


def substitute_texts(crate: Crate, crates: list[Crate]) -> list[str]:
    """Finds the licence of a crate that was published without it."""
    origin = crate["repository"], crate["license"]
    for other in crates:
        is_sibling = crate["repository"] and (other["repository"], other["license"]) == origin
        if is_sibling and other["texts"]:
            return list(other["texts"])
    # Unlike the MIT and BSD licences, this one has no line for the copyright holder.
    if "AND" not in crate["license"] and "Apache-2.0" in re.split(" OR | ?/ ?", crate["license"]):
        return [read(APACHE)]
    return []


def bundle() -> list[Crate]:
    """Returns the program's crates for all platforms, with their licence texts."""
    program = shutil.which(TOOL)
    if not program:
        root = Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target")).resolve() / "tools"
        options = ["--locked", "--debug", "--config=profile.dev.debug=false", f"--root={root}"]
        output("cargo", "install", *options, f"{TOOL}@{TOOL_VERSION}")
        program = str(root / "bin" / TOOL)
    found = json.loads(output(program, "bundle-licenses", "--format=json"))
    return list(found["third_party_libraries"])


def third_party_sources() -> dict[tuple[str, str], Path]:
    """Returns the source folders of this platform's crates, by name and version."""
    host = output("rustc", "--print", "host-tuple").strip()
    options = ["--locked", "--format-version=1", f"--filter-platform={host}"]
    crates = json.loads(output("cargo", "metadata", *options))["packages"]
    published = (it for it in crates if it["source"])
    return {(it["name"], it["version"]): Path(it["manifest_path"]).parent for it in published}


def read(file: Path) -> str:
    return file.read_text("utf-8", "replace")


def notice_files(root: Path) -> list[Path]:
    files = (it for it in root.rglob("*") if NOTICE.search(str(it.relative_to(root))))
    return sorted(it for it in files if it.is_file() and it.suffix != ".rs")


def output(*command: str) -> str:
    try:
        result = subprocess.run(command, cwd=PROGRAM_CRATE, capture_output=True, encoding="utf-8")
    except FileNotFoundError:
        remedy = "install Rust, or pass --notices FILE to build.sh"
        sys.exit(f"notices.py: {command[0]} is missing; {remedy}")
    if result.returncode != 0:
        sys.exit(f"{result.stderr}notices.py: {command[0]} failed")
    return result.stdout


if __name__ == "__main__":
    main()
