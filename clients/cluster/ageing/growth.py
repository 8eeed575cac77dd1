"""Judges whether the samples of a run keep growing. Knows nothing of brokers."""

import itertools
import statistics
from collections.abc import Iterator
from typing import NamedTuple

# The values of one round by their names. `life` tells the lives of the oldest process apart.
Sample = dict[str, float]

MEMORY, OLDEST, DESCRIPTORS, THREADS = "memory, MB", "memory of the oldest process, MB", "descriptors", "threads"
DISK, CHECKPOINTS, STORES = "disk, MB", "checkpoints, kB", "tiered objects and backups, MB"
RESTART, P99 = "restart time, ms", "the bystander's p99, ms"
SERIES = (MEMORY, OLDEST, DESCRIPTORS, THREADS, DISK, CHECKPOINTS, STORES, RESTART, P99)
# A restart would hide their growth.
OF_A_LIFE = (OLDEST, DESCRIPTORS, THREADS)
BOUND = 0.1
# What a process may take on while it warms up: about its watermark.
WARMING = {OLDEST: 64}
# Smaller differences are not growth. A starting node and its peers repeat their attempts after pauses of this size.
# A thread of the harness may wait 5 ms for the interpreter.
NOISE = {RESTART: 200, P99: 5}


class Comparison(NamedTuple):
    what: str
    second: float
    last: float
    allowed: float

    @property
    def grows(self) -> bool:
        return self.last > self.allowed

    def __str__(self) -> str:
        values = f"{self.second:.1f} in the second quarter, {self.last:.1f} in the last, {self.allowed:.1f} allowed"
        return f"{'FAIL growth of' if self.grows else 'ok'} {self.what}: {values}"


def level(samples: list[Sample], series: str, quarter: int) -> float:
    """The mean of the middle half of a quarter's values. It ignores spikes, and unlike a median it does not jump when
    values alternate between two levels. Quarters count from 1. Raises ValueError for one without values."""
    part = samples[len(samples) * (quarter - 1) // 4 : len(samples) * quarter // 4]
    if not (values := sorted(sample[series] for sample in part if series in sample)):
        raise ValueError(f"quarter {quarter} has no sample of {series}")
    outer = (len(values) + 1) // 4
    return statistics.fmean(values[outer : len(values) - outer])


def comparisons(samples: list[Sample], is_steady: bool) -> Iterator[Comparison]:
    """A broker that is still warming up is judged only for a gross leak of memory."""
    floors = NOISE if is_steady else WARMING

    def compare(what: str, series: str, spans: list[list[Sample]]) -> Comparison:
        second, last = (statistics.fmean(level(span, series, quarter) for span in spans) for quarter in (2, 4))
        return Comparison(what, second, last, second + max(second * BOUND, floors.get(series, 0)))

    for series in SERIES if is_steady else WARMING:
        yield compare(series, series, [samples])
    # In the first quarter, everything is meant to grow.
    lives = [list(life) for _, life in itertools.groupby(samples[len(samples) // 4 :], lambda sample: sample["life"])]
    if is_steady and len(lives) > 1:
        if not (long := [life for life in lives if len(life) >= len(samples) / 8]):
            raise ValueError("no process has lived for half a quarter")
        for series in OF_A_LIFE:
            yield compare(f"{series}, within lives", series, long)
