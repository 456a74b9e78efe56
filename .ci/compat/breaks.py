"""Reads `breaks.txt`, the list of the programs and names of the latest release that no longer work.

As a program, it checks that each has its upgrade step in a changelog.
"""

import re
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LIST = ".ci/compat/breaks.txt"
# `programs` checks the first three kinds, and the tests of the released names check the others.
KINDS = (
    "example",
    "sample",
    "feature",
    "raft-kv",
    "raft-hosts",
    "raft-sim",
    "setting",
    "command",
    "metric",
    "field",
    "host-metric",
    "host-field",
)
# The folder of each crate.
CRATES = {
    "raft-core": "raft-core",
    "raft-sim": "raft-sim",
    "raft-threaded": "raft-threaded",
    "raft-kv": "raft-threaded/raft-kv",
}


@dataclass(frozen=True)
class Break:
    """A line of the list."""

    kind: str
    name: str
    crate: str
    entry: str


def read() -> list[Break]:
    """Returns the lines of the list, or ends the program if one is malformed."""
    breaks = []
    for line in (ROOT / LIST).read_text().splitlines():
        if not line or line.startswith("#"):
            continue
        parts = line.split(" | ")
        if len(parts) != 4 or not all(parts):
            sys.exit(f"{LIST}: expected 'KIND | NAME | CRATE | ENTRY', found '{line}'")
        listed = Break(*parts)
        if listed.kind not in KINDS:
            sys.exit(f"{LIST}: expected one of {', '.join(KINDS)}, found '{listed.kind}'")
        if listed.crate not in CRATES:
            sys.exit(f"{LIST}: expected one of {', '.join(CRATES)}, found '{listed.crate}'")
        breaks.append(listed)
    return breaks


def entries(crate: str, version: str) -> list[str]:
    """Returns the list items in a changelog's section of a version, each as one plain line."""
    changelog = (ROOT / CRATES[crate] / "CHANGELOG.md").read_text()
    for section in re.split(r"^## ", changelog, flags=re.MULTILINE):
        if section.startswith(f"{version}, "):
            items = re.split(r"^(?:-|\d+\.) ", section, flags=re.MULTILINE)[1:]
            return [" ".join(item.replace("**", "").split()) for item in items]
    return []


def main() -> None:
    """Checks that each line names exactly one entry of the current version."""
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    problems = []
    for listed in read():
        found = sum(entry.startswith(listed.entry) for entry in entries(listed.crate, version))
        if found != 1:
            problems.append(
                f"promise broken: {listed.kind} {listed.name} needs an upgrade step: expected one "
                f"item that begins with '{listed.entry}' under '## {version}, unreleased' in "
                f"{CRATES[listed.crate]}/CHANGELOG.md, found {found}"
            )
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
