"""Results as Markdown."""

from collections.abc import Iterator, Sequence

from counting import COUNTS
from results import BASES, OURS, Comparison, Entry, Results, number, times
from rows import SECTIONS, Figure, Row

BEGIN, END = "<!-- results: written by benches/all -->", "<!-- end of results -->"
COUNTED = [Figure(name, f"{name} per message", "") for name in COUNTS]
# By whether they leave out a sync of Posthouse, in the order of the page.
PEER_GROUPS = {False: "the best peer with the same promise", True: "the best peer that does not sync"}


def page(old: str, results: Results) -> str:
    """Replaces the results in the text of the page."""
    rows = [row for _, rows in SECTIONS.values() for row in rows]
    entries = [entry for row in rows if not row.is_single for entry in results.entries(row).values()]
    efforts = sorted({f"{len(entry.rounds)} rounds of {entry.seconds:g} s" for entry in entries if not entry.error})
    parts = [
        f"{results.setting} Timed loads have {' or '.join(efforts)}.",
        *(standing(rows, results, unsynced) for unsynced in PEER_GROUPS),
        *(f"### {heading}\n\n{table(rows, results)}" for heading, rows in SECTIONS.values()),
    ]
    return "\n\n".join([old[: old.index(BEGIN)] + BEGIN, *parts, old[old.index(END) :]])


def standing(rows: Sequence[Row], results: Results, unsynced: bool) -> str:
    found = [(row, results.with_best_peer(row, figure, unsynced=unsynced)) for row in rows for figure in row.figures]
    compared = [(row, one) for row, one in found if one]
    behind = [f"`{row.name}`" for row, one in compared if one.is_behind]
    where = f", in the rows {', '.join(dict.fromkeys(behind))}" if behind else ""
    return f"Posthouse is behind {PEER_GROUPS[unsynced]} in {len(behind)} of {len(compared)} figures{where}."


def table(rows: Sequence[Row], results: Results) -> str:
    present = {title for row in rows for title in results.entries(row)}
    bases = [title for title in BASES if title in present]
    groups = [unsynced for unsynced in PEER_GROUPS if any(results.peers(row, unsynced=unsynced) for row in rows)]
    unsynced_peers = {title for row in rows for title in results.peers(row, unsynced=True)}
    titles = [OURS, *sorted(present - {OURS, *bases}, key=lambda title: (title in unsynced_peers, title)), *bases]
    against = [*(PEER_GROUPS[unsynced] for unsynced in groups), *(f"the {title}" for title in bases)]
    heading = ["row", "figure", *titles, *(f"against {whom}" for whom in against)]
    body = [line for row in rows for line in lines(row, results, titles, groups, bases)]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (heading, ["---"] * len(heading), *body))


def lines(row: Row, results: Results, titles: list[str], groups: list[bool], bases: list[str]) -> Iterator[list[str]]:
    entries = results.entries(row)
    counted = [figure for figure in COUNTED if any(entry.samples(figure) for entry in entries.values())]
    for index, figure in enumerate([*row.figures, *counted]):
        yield [
            "" if index else f"`{row.name}`: {row.title}",
            ", ".join(filter(None, (figure.title, figure.unit))),
            *(cell(entries.get(title), figure) for title in titles),
            *(verdict(results.with_best_peer(row, figure, unsynced=unsynced)) for unsynced in groups),
            *(times(one.advantage) if (one := results.compare(row, figure, base)) else "-" for base in bases),
        ]


def cell(entry: Entry | None, figure: Figure) -> str:
    if not entry or not (samples := entry.samples(figure)):
        return "**failed**" if entry and entry.error else "-"
    least, median, most = map(number, (min(samples), entry.median(figure), max(samples)))
    return median if least == most else f"{median} ({least} - {most})"


def verdict(comparison: Comparison | None) -> str:
    if not comparison:
        return "-"
    text = ("about " if comparison.is_close else "") + times(comparison.advantage)
    return f"**{text}, behind**" if comparison.is_behind else text
