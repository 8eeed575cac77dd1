"""What a run of benches/all has measured: its file, and how figures compare."""

import dataclasses
import json
import math
import pathlib
import statistics

from rows import Figure, Row
from workloads import Values

OURS, OTHER = "Posthouse", "other build"
# What Posthouse is compared with, apart from its peers.
BASES = ("floor", "floor, synced twice", OTHER)


@dataclasses.dataclass
class Entry:
    """A contestant in a row."""

    title: str
    # That each timed round was to measure.
    seconds: float
    rounds: list[Values] = dataclasses.field(default_factory=list)
    error: str | None = None

    def samples(self, figure: Figure) -> list[float]:
        """Empty if any round has failed."""
        return [] if self.error else [one[figure.key] * figure.factor for one in self.rounds if figure.key in one]

    def median(self, figure: Figure) -> float:
        return statistics.median(self.samples(figure) or [0])


@dataclasses.dataclass(frozen=True)
class Comparison:
    peer: str
    ours: float
    theirs: float
    # How many times better Posthouse is.
    advantage: float
    # Whether the ranges of the rounds overlap.
    is_close: bool
    # Whether the peer confirms without a sync, where Posthouse syncs.
    is_unsynced: bool

    @property
    def is_behind(self) -> bool:
        return round(self.advantage, 2) < 1


class Results:
    def __init__(self, file: pathlib.Path) -> None:
        self._file = file
        # The date, the build and the machine.
        self.setting = ""
        # By row and kind of contestant.
        self.rows: dict[str, dict[str, Entry]] = {}

    def load(self) -> None:
        if self._file.exists():
            saved = json.loads(self._file.read_text())
            self.setting = saved["setting"]
            for name, entries in saved["rows"].items():
                self.rows[name] = {kind: Entry(**entry) for kind, entry in entries.items()}

    def save(self) -> None:
        unfinished = self._file.with_suffix(".new")
        unfinished.write_text(json.dumps({"setting": self.setting, "rows": self.rows}, default=dataclasses.asdict))
        unfinished.replace(self._file)

    def has_succeeded(self, row: Row) -> bool:
        return row.name in self.rows and not any(entry.error for entry in self.rows[row.name].values())

    def entries(self, row: Row) -> dict[str, Entry]:
        """By title. Of the two floors, the faster one counts, or one that has failed."""
        entries = self.rows.get(row.name, {}).values()
        ranked = sorted(entries, key=lambda entry: (bool(entry.error), entry.median(row.figures[0])))
        return {entry.title: entry for entry in ranked}

    def compare(self, row: Row, figure: Figure, title: str) -> Comparison | None:
        entries = self.entries(row)
        ours, theirs = (entries[one].samples(figure) if one in entries else [] for one in (OURS, title))
        if not (ours and theirs and figure.is_compared):
            return None
        own, other = statistics.median(ours), statistics.median(theirs)
        # Builds differ by less than rounds do, so they are compared within each round.
        pairs = zip(ours, theirs, strict=True) if title == OTHER else [(own, other)]
        advantage = statistics.median(ratio(a, b) if figure.is_more_better else ratio(b, a) for a, b in pairs)
        is_close = min(ours) <= max(theirs) and min(theirs) <= max(ours)
        return Comparison(title, own, other, advantage, is_close, title in self.peers(row, unsynced=True))

    def peers(self, row: Row, *, unsynced: bool) -> list[str]:
        """The titles of those that make the promise of Posthouse, or of those that leave out its sync."""
        entries = self.rows.get(row.name, {})
        titles = [entry.title for kind, entry in entries.items() if (kind in row.unsynced) == unsynced]
        return [title for title in titles if title not in (OURS, *BASES)]

    def with_best_peer(self, row: Row, figure: Figure, *, unsynced: bool) -> Comparison | None:
        """None if a peer has failed: it might have been the best."""
        found = [self.compare(row, figure, title) for title in self.peers(row, unsynced=unsynced)]
        return min(filter(None, found), key=lambda one: one.advantage) if found and all(found) else None


def ratio(dividend: float, divisor: float) -> float:
    return dividend / divisor if divisor else math.inf if dividend else 1


def number(value: float) -> str:
    """With three significant digits."""
    value = float(f"{value:.3g}")
    if not 0 < value < math.inf:
        return f"{value:g}"
    if value >= 1e4:
        return f"{number(value / 1e6)} M" if value >= 1e6 else f"{number(value / 1e3)} k"
    return f"{value:,.{max(0, 2 - math.floor(math.log10(value)))}f}"


def times(advantage: float) -> str:
    return f"{advantage:.2f}x" if 0.01 <= advantage < 1 else f"{number(advantage)}x"
