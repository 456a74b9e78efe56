"""Reads a Markdown file as a forge does. Paths are relative to the root of the checkout."""

import functools
import os
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote

from markdown_it import MarkdownIt
from markdown_it.token import Token

# The folders of the packages. Each has the name of its package.
CRATES = [Path("raft-core"), Path("raft-sim"), Path("raft-threaded"), Path("raft-threaded/raft-kv")]
INDEX = Path("raft-core/docs/README.md")

# Programs write the text between `<!-- COMMAND -->` and `<!-- end -->`, and the ends of three
# pages: from a comment, or from the table of planted bugs.
GENERATED = re.compile(
    r"^<!-- raft-sim .*?^<!-- end -->|^<!-- \.ci/mutants -->.*|^\| id \| fault \|.*",
    re.MULTILINE | re.DOTALL,
)

PARSER = MarkdownIt("commonmark", {"inline_definitions": True, "store_labels": True})
PARSER.enable("table")
# Keeps escaped brackets apart from other text.
PARSER.disable("text_join")


@dataclass(frozen=True)
class Link:
    """An inline link, or the definition of a label."""

    page: Path
    line: int
    url: str
    label: str | None = None
    # The path of an API item, if the link leads to its source file.
    title: str = ""

    @property
    def is_external(self) -> bool:
        return self.url.startswith(("http://", "https://", "mailto:"))

    @property
    def leads_to_file(self) -> bool:
        return not self.is_external and not self.url.startswith("#")

    @property
    def file(self) -> Path:
        relative = unquote(self.url.partition("#")[0])
        return Path(os.path.normpath(self.page.parent / relative)) if relative else self.page

    @property
    def anchor(self) -> str:
        return unquote(self.url.partition("#")[2])


class Page:
    def __init__(self, path: Path, text: str) -> None:
        self.path = path
        self.text = text
        self.lines = text.split("\n")
        self.tokens = PARSER.parse(text)

    def blocks(self, *types: str) -> list[Token]:
        return [token for token in self.tokens if token.type in types]

    def spans(self, *types: str) -> Iterator[tuple[int, Token]]:
        """Yields inline tokens, each with the first line of its block."""
        for block in self.blocks("inline"):
            for span in block.children or []:
                if span.type in types:
                    yield lines_of(block).start, span

    def definitions(self) -> Iterator[Link]:
        for token in self.blocks("definition"):
            meta = token.meta
            yield Link(self.path, lines_of(token).start, meta["url"], meta["label"], meta["title"])

    def links(self) -> Iterator[Link]:
        for line, span in self.spans("link_open", "image"):
            if "label" not in span.meta:
                yield Link(self.path, line, str(span.attrs.get("href", span.attrs.get("src"))))
        yield from self.definitions()

    def anchors(self) -> Iterator[str]:
        seen: Counter[str] = Counter()
        for index, token in enumerate(self.tokens):
            if token.type == "heading_open":
                spans = self.tokens[index + 1].children or []
                anchor = slug("".join(span.content for span in spans))
                yield f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor
                seen[anchor] += 1

    def lines_matching(self, pattern: re.Pattern[str]) -> set[int]:
        lines: set[int] = set()
        for match in pattern.finditer(self.text):
            first = self.text.count("\n", 0, match.start()) + 1
            lines.update(range(first, first + match[0].count("\n") + 1))
        return lines


@functools.cache
def read(path: Path) -> Page:
    return Page(path, path.read_text(encoding="utf-8"))


def lines_of(block: Token) -> range:
    """Returns the line numbers of a block, counted from 1."""
    assert block.map, "only closing and inline tokens have no lines"
    start, end = block.map
    return range(start + 1, end + 1)


def slug(heading: str) -> str:
    """Returns the anchor that forges and rustdoc give to a heading."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def crate_of(path: Path) -> Path | None:
    """Returns the folder of the innermost package that contains a path."""
    return next((folder for folder in (path, *path.parents) if folder in CRATES), None)


def is_in_manual(path: Path) -> bool:
    """Returns whether rustdoc shows the file as a page."""
    crate = crate_of(path)
    if crate is None or path.suffix != ".md":
        return False
    return path.parent == crate / "docs" or path == crate / "CHANGELOG.md"
