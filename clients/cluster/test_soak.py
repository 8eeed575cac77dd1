"""The verdicts of the soak test, on made-up samples and deliveries."""

import contextlib
import io
import random
import unittest
from collections.abc import Callable
from xml.etree import ElementTree

from soak import Failed, judge

# isort: split
from ageing.bystander import Batches
from ageing.growth import DISK, OLDEST, P99, RESTART, SERIES, Sample, comparisons
from ageing.plan import Plan
from ageing.plot import plot
from ageing.wires import bodies_of
from history import History

HOUR = Plan(60, 10_000)
QUARTER = HOUR.rounds // 4


def run(series: str = DISK, value: Callable[[int], float] = lambda _: 1, life: int = HOUR.rounds) -> list[Sample]:
    level = dict.fromkeys(SERIES, 100.0) | {"seconds": 1, "confirmed": HOUR.rate}
    return [level | {series: value(at), "life": at // life, "day": at / 2} for at in range(HOUR.rounds)]


def growing(samples: list[Sample], is_steady: bool = True) -> list[str]:
    return [each.what for each in comparisons(samples, is_steady) if each.grows]


def passes(samples: list[Sample]) -> bool:
    with contextlib.redirect_stdout(io.StringIO()):
        return judge(HOUR, samples)


class Growth(unittest.TestCase):
    def test_each_series_may_grow_by_a_tenth(self) -> None:
        for series in SERIES:
            self.assertEqual(growing(run(series, lambda at: 2000 + 180 * (at >= 3 * QUARTER))), [])
            self.assertEqual(growing(run(series, lambda at: 2000 + 220 * (at >= 3 * QUARTER))), [series])

    def test_warming_up_spikes_and_sawteeth_are_no_growth(self) -> None:
        for value in (lambda at: min(at, QUARTER), lambda at: 1 if at % 5 else at, lambda at: 10 + at % 23):
            self.assertEqual(growing(run(DISK, value)), [])

    def test_noise_hides_no_growth(self) -> None:
        noise = random.Random(1)
        self.assertEqual(growing(run(DISK, lambda at: noise.gauss(100 + at / 15, 20))), [DISK])

    def test_restarts_hide_no_leak(self) -> None:
        leaking = run(OLDEST, lambda at: 500 + at % QUARTER, life=QUARTER)
        self.assertEqual(growing(leaking), [f"{OLDEST}, within lives"])
        self.assertEqual(growing(run(OLDEST, lambda at: min(30, at % QUARTER), life=QUARTER)), [])

    def test_only_times_have_a_floor(self) -> None:
        doubled = [growing(run(series, lambda at: 1 + at // QUARTER)) for series in (P99, RESTART, DISK)]
        self.assertEqual(doubled, [[], [], [DISK]])

    def test_short_form_notices_only_a_gross_leak(self) -> None:
        self.assertEqual(growing(run(OLDEST, lambda at: 20 + at / 10), is_steady=False), [])
        self.assertEqual(growing(run(OLDEST, lambda at: at), is_steady=False), [OLDEST])

    def test_slow_or_incomplete_run_fails(self) -> None:
        self.assertTrue(passes(run()))
        unmeasured = [{name: value for name, value in each.items() if name != RESTART} for each in run()]
        for samples in ([], run()[:-1], run(life=10), run("confirmed", lambda _: 9800), unmeasured):
            self.assertFalse(passes(samples))

    def test_plot_has_each_series(self) -> None:
        self.assertLess(set(SERIES), set(ElementTree.fromstring(plot(run())).itertext()))


class Loss(unittest.TestCase):
    def test_batch_needs_every_body_unchanged(self) -> None:
        batches = Batches(History(), "queue", 3)
        batches.ledger.confirm(batch := batches.ledger.send("queue"))
        batches.ledger.demand()
        first, second, third = bodies_of(batch.number, 3)
        batches.receive(first + first + second.replace(b"x", b"y") + third)
        self.assertRaises(Failed, batches.ledger.settle)
        batches.receive(second)
        batches.ledger.settle()
        batches.receive(third)
        self.assertEqual(batches.partial, {})


if __name__ == "__main__":
    unittest.main()
