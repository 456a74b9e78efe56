"""Draws the README's table of speed ratios, so that the chart cannot differ from its figures."""

import math
import re
from collections.abc import Iterator
from dataclasses import dataclass
from html import escape
from pathlib import Path

README = Path("README.md")
CHART = Path("raft-threaded/docs/images/speed.svg")

# A load, the other system, and the median ratio with the extremes of its rounds.
ROW = re.compile(r"^\| (.+) \| (.+) \| ([\d.]+)× \(([\d.]+)–([\d.]+)\) \|$", re.MULTILINE)
MARKUP = re.compile(r"\]\[\w+\]|[`\[]")

WIDTH = 780
ROW_HEIGHT = 38
TOP = 34
# The horizontal position of the ratio 1, and the distance to twice that ratio.
PARITY_X = 490
DOUBLING_WIDTH = 56
TICKS = [0.25, 0.5, 1, 2, 4, 8, 16]
FASTER = "#2c8540"
SLOWER = "#a87900"


@dataclass(frozen=True)
class Ratio:
    load: str
    peer: str
    median: float
    least: float
    most: float


def ratios(text: str) -> list[Ratio]:
    return [
        Ratio(MARKUP.sub("", load), MARKUP.sub("", peer), float(median), float(least), float(most))
        for load, peer, median, least, most in ROW.findall(text)
    ]


def position(ratio: float) -> int:
    return round(PARITY_X + DOUBLING_WIDTH * math.log2(ratio))


def axis(bottom: int) -> Iterator[str]:
    for tick in TICKS:
        x = position(tick)
        color = "#1f2328" if tick == 1 else "#d0d7de"
        yield f'<path d="M{x} {TOP}V{bottom}" stroke="{color}"/>'
        yield f'<text x="{x}" y="{bottom + 18}" text-anchor="middle">{tick}×</text>'
    yield f'<text x="{PARITY_X - 8}" y="22" text-anchor="end">we are slower</text>'
    yield f'<text x="{PARITY_X + 8}" y="22">we are faster</text>'


def bar(ratio: Ratio, middle: int) -> Iterator[str]:
    left, right = sorted([PARITY_X, position(ratio.median)])
    color = FASTER if ratio.median >= 1 else SLOWER
    yield f'<text x="12" y="{middle - 2}">{escape(ratio.load)}</text>'
    yield f'<text x="12" y="{middle + 13}" fill="#59636e">beside {escape(ratio.peer)}</text>'
    yield f'<rect x="{left}" y="{middle - 9}" width="{right - left}" height="18" fill="{color}"/>'
    yield f'<path d="M{position(ratio.least)} {middle}H{position(ratio.most)}" stroke="#1f2328"/>'


def generate() -> dict[Path, str]:
    """Returns the file of the chart with its text, or nothing if there is no such table."""
    rows = ratios(README.read_text(encoding="utf-8")) if README.exists() else []
    if not rows:
        return {}
    bottom = TOP + ROW_HEIGHT * len(rows)
    height = bottom + 28
    parts = [
        "<title>Our throughput as a multiple of that of other systems</title>",
        f'<rect width="{WIDTH}" height="{height}" fill="#fff"/>',
        *axis(bottom),
    ]
    for number, ratio in enumerate(rows):
        parts.extend(bar(ratio, TOP + ROW_HEIGHT * number + ROW_HEIGHT // 2))
    start = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" '
        f'viewBox="0 0 {WIDTH} {height}" font-family="Helvetica, Arial, sans-serif" '
        'font-size="13" fill="#1f2328">'
    )
    return {CHART: "\n  ".join([start, *parts]) + "\n</svg>\n"}
