"""Results as one SVG chart: a bar from the best peer to Posthouse, for the first figures of each row with peers."""

import html
import math
import textwrap
from collections.abc import Iterator

from results import Comparison, Results, number, times
from rows import RATE, SECTIONS, Figure

WIDTH, LINE, TOP, MARGIN = 900, 17, 84, 16
# Where Posthouse and the peer are equal, the length of a factor of ten, and the factor at which bars are cut.
AXIS, DECADE, LONGEST = 470, 80, 30
OURS_END, THEIRS_END = 700, 775
# The characters that fit into a line of the caption.
CAPTION_COLUMNS = 130
AHEAD, BEHIND, INK, FAINT, GRID = "#1f6fb2", "#c8501e", "#1f2328", "#59636e", "#d8dee4"


def draw(results: Results) -> str:
    body, y = [], TOP
    for heading, rows in SECTIONS.values():
        y += LINE + 5
        body.append(text(MARGIN, y, heading, extra=' font-weight="bold"'))
        for row in rows:
            for figure in row.figures[: row.charted] if row.peers else ():
                y += LINE
                body.append(text(MARGIN + 8, y, row.title if figure is RATE else f"{row.title}: {figure.title}"))
                found = [results.with_best_peer(row, figure, unsynced=unsynced) for unsynced in (False, True)]
                for index, comparison in enumerate(filter(None, found)):
                    y += LINE * index
                    body += bar(y, figure, comparison)
                if not any(found):
                    has_failed = row.name in results.rows and not results.has_succeeded(row)
                    body.append(text(OURS_END, y, "failed" if has_failed else "not measured", "end"))
    caption = textwrap.wrap(results.setting, CAPTION_COLUMNS)
    for index, line in enumerate(caption):
        body.append(text(MARGIN, y + 28 + LINE * index, line, colour=FAINT, extra=' font-size="11"'))
    height = y + 23 + LINE * len(caption)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
        ' font-family="Helvetica, Arial, sans-serif" font-size="12">',
        '<rect width="100%" height="100%" rx="6" fill="#fff"/>',
        *frame(y + 6),
        *body,
    ]
    return "\n".join([*parts, "</svg>\n"])


def frame(bottom: int) -> Iterator[str]:
    yield text(MARGIN, 26, "Posthouse against the best peer in each row", extra=' font-size="16" font-weight="bold"')
    note = "Posthouse syncs durable messages before it confirms them. A peer with * does not."
    yield text(MARGIN, 44, f"{note} Pale bars are within the noise.", colour=FAINT)
    for factor, label in ((0.1, "10x behind"), (1, "equal"), (10, "10x ahead")):
        yield f'<path d="M{place(factor)} {TOP}V{bottom}" stroke="{FAINT if factor == 1 else GRID}"/>'
        yield text(place(factor), TOP - 6, label, "middle", FAINT)
    yield text(OURS_END, TOP - 6, "Posthouse", "end", FAINT)
    yield text(THEIRS_END, TOP - 6, "best peer", "end", FAINT)


def bar(y: int, figure: Figure, comparison: Comparison) -> Iterator[str]:
    end, colour = place(comparison.advantage), BEHIND if comparison.is_behind else AHEAD
    opacity = 0.4 if comparison.is_close else 1
    yield f'<path d="M{AXIS} {y - 4}H{end}" stroke="{colour}" stroke-width="11" opacity="{opacity}"/>'
    x, anchor = (end - 4, "end") if comparison.is_behind else (end + 4, "start")
    yield text(x, y, times(comparison.advantage), anchor, colour)
    for x, value in ((OURS_END, comparison.ours), (THEIRS_END, comparison.theirs)):
        yield text(x, y, f"{number(value)} {figure.unit}".replace(" /", "/").strip(), "end")
    peer = f"{comparison.peer} *" if comparison.is_unsynced else comparison.peer
    yield text(THEIRS_END + 7, y, peer, colour=FAINT, extra=' font-size="11"')


def place(advantage: float) -> int:
    return AXIS + round(DECADE * math.log10(min(max(advantage, 1 / LONGEST), LONGEST)))


def text(x: int, y: int, words: str, anchor: str = "start", colour: str = INK, extra: str = "") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" fill="{colour}"{extra}>{html.escape(words, False)}</text>'
