"""Checks the Markdown files, and that the modules `guide` and the chart are current."""

import argparse
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import chart
from checks import check
from guide import Guide
from page import CRATES, read


def repository_files() -> list[Path]:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, text=True).split("\0")
    return sorted({Path(name) for name in names if Path(name).is_file()})


def write(guide: Guide) -> None:
    generated = guide.generate()
    guide.folder.mkdir(parents=True, exist_ok=True)
    for image in guide.folder.glob("*.base64"):
        image.unlink()
    for file, text in generated.items():
        file.write_text(text, encoding="utf-8")


def stale_files(guide: Guide) -> list[Path]:
    expected = guide.generate()
    present = [file for file in guide.folder.glob("*") if file.suffix in (".rs", ".base64")]
    found = {file: file.read_text(encoding="utf-8") for file in present}
    return [file for file in sorted(expected | found) if expected.get(file) != found.get(file)]


def findings(pages: list[Path], guides: list[Guide]) -> Iterator[str]:
    for page in pages:
        for line, message in sorted(check(read(page))):
            yield f"{page}:{line}: {message}"
    for guide in guides:
        for file in stale_files(guide):
            yield f"{file} is not current: run `.ci/pages --write`"
    for file, text in chart.generate().items():
        if not file.exists() or file.read_text(encoding="utf-8") != text:
            yield f"{file} is not current: run `.ci/pages --write`"


def main() -> None:
    parser = argparse.ArgumentParser(prog=".ci/pages", description=__doc__)
    parser.add_argument("--write", action="store_true", help="generate these files first")
    arguments = parser.parse_args()

    files = repository_files()
    pages = [file for file in files if file.suffix == ".md"]
    guides = [Guide(crate, files) for crate in CRATES]
    if arguments.write:
        for file, text in chart.generate().items():
            file.write_text(text, encoding="utf-8")
        for guide in guides:
            write(guide)
    if report := "\n".join(findings(pages, guides)):
        sys.exit(report)
    print(f"{len(pages)} pages pass their checks, and the guides are current")


if __name__ == "__main__":
    main()
