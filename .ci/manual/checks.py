"""The rules for Markdown files. Each check yields its findings."""

import re
import subprocess
from collections.abc import Iterator

from page import GENERATED, INDEX, Page, is_in_manual, lines_of, read

# A line number and a message.
Findings = Iterator[tuple[int, str]]

COLUMNS_MAX = 100
# Only these pages describe older releases.
HISTORY = ["compatibility.md", "CHANGELOG.md"]
METHOD = re.compile(r"^## Method$.*?(?=\n## |\Z)", re.MULTILINE | re.DOTALL)


def targets_exist(page: Page) -> Findings:
    for link in page.links():
        if link.is_external:
            continue
        if "::" in link.url:
            yield link.line, f"expected the path of a file, found the item {link.url}"
        elif link.file.is_absolute() or ".." in link.file.parts or not link.file.exists():
            yield link.line, f"the repository has no file {link.file}"
        elif link.title:
            name = link.title.partition("#")[0].split("::")[-1]
            source = link.file.read_text(encoding="utf-8") if link.file.suffix == ".rs" else ""
            # The name of a module or crate is only in the path.
            if name not in re.findall(r"\w+", f"{link.file} {source}".replace("-", "_")):
                yield link.line, f"{link.file} does not define {link.title}"
        elif link.file.suffix == ".md" and link.anchor not in ("", *read(link.file).anchors()):
            yield link.line, f"{link.file} has no heading #{link.anchor}"


def references_are_defined(page: Page) -> Findings:
    # The parser leaves the brackets of an undefined reference in the text.
    for block in page.blocks("inline"):
        text = "".join(
            span.content if span.type == "text" else re.sub(r"[][]", "", span.content)
            for span in block.children or []
        )
        for reference in re.findall(r"(?:\[[^][]+\])+", text):
            yield lines_of(block).start, f"{reference} is not defined"


def definitions_are_used(page: Page) -> Findings:
    used = {span.meta.get("label") for _, span in page.spans("link_open", "image")}
    for block in page.blocks("definition"):
        if block.meta["id"] not in used:
            yield lines_of(block).start, f"this definition of [{block.meta['label']}] is not used"
        # Only the first definition of a label counts.
        used.discard(block.meta["id"])


def prose_is_wrapped(page: Page) -> Findings:
    generated = page.lines_matching(GENERATED)
    for paragraph in page.blocks("paragraph_open"):
        for number in lines_of(paragraph):
            line = page.lines[number - 1]
            # Code and link targets stay on one line, where a search finds them.
            can_wrap = " " in re.sub(r"^ *(([-*>]|\d+\.) )?|`[^`]*`", "", line)
            if len(line) > COLUMNS_MAX and can_wrap and number not in generated:
                yield number, f"expected at most {COLUMNS_MAX} columns, found {len(line)}"


def names_no_commit(page: Page) -> Findings:
    exempt = page.lines_matching(GENERATED)
    if page.path.name.startswith("benchmarks"):
        exempt |= page.lines_matching(METHOD)
    for number, line in enumerate(page.lines, start=1):
        for word in re.findall(r"\b[0-9a-f]{7,40}\b", line):
            if number not in exempt and is_our_commit(word):
                yield number, f"expected a version, found the commit {word}"


def is_our_commit(word: str) -> bool:
    command = ["git", "cat-file", "-e", word + "^{commit}"]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def rust_lines(page: Page) -> Iterator[tuple[int, str]]:
    for block in page.blocks("fence"):
        if block.info.startswith("rust"):
            yield from enumerate(block.content.splitlines(), start=lines_of(block).start + 1)


def has_one_title(page: Page) -> Findings:
    titles = [lines_of(block).start for block in page.blocks("heading_open") if block.tag == "h1"]
    if titles != [1]:
        yield 1, f"expected a `# Title` in line 1 only, found titles in the lines {titles}"


def is_in_index(page: Page) -> Findings:
    is_required = page.path != INDEX and page.path.parent.name == "docs"
    if is_required and all(link.file != page.path for link in read(INDEX).links()):
        yield 1, f"{INDEX} does not link to this page"


def links_are_references(page: Page) -> Findings:
    for link in page.links():
        if link.leads_to_file and link.label is None:
            yield link.line, f"an inline link is dead in rustdoc: define a label for {link.url}"


def code_shows_alike(page: Page) -> Findings:
    for block in page.blocks("fence", "code_block"):
        # Only rustdoc takes these for Rust.
        if block.info.split(",")[0] in ("", "no_run", "ignore", "should_panic", "compile_fail"):
            yield lines_of(block).start, "expected a fenced block that names its language"
    for number, line in rust_lines(page):
        if re.match(r"\s*#( |$)", line):
            yield number, "only rustdoc hides this line"


def check(page: Page) -> Findings:
    yield from targets_exist(page)
    yield from references_are_defined(page)
    yield from definitions_are_used(page)
    yield from prose_is_wrapped(page)
    if page.path.name not in HISTORY:
        yield from names_no_commit(page)
    if is_in_manual(page.path):
        yield from has_one_title(page)
        yield from is_in_index(page)
        yield from links_are_references(page)
        yield from code_shows_alike(page)
