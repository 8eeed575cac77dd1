"""Counts the outcomes of all steps of ./test, and prints their summary.

    tally.py                  prints the summary; fails if a test failed, or was skipped while CI is set
    tally.py NAME NEED        records that NAME is skipped

The steps append to the file that POSTHOUSE_TALLY names. This module also runs on Python 3.8.
"""

from __future__ import annotations

import collections
import json
import os
import pathlib
import sys

VARIABLE = "POSTHOUSE_TALLY"
# A need that begins like this goes on with the names of packages. The tests in Rust use the same words.
PACKAGES = "Debian's packages: "


def count(outcome: str, tests: int, detail: str = "") -> None:
    """Records tests that have `passed`, are left to a `long` run, or have `failed` or are `skipped`.

    `detail` is the name of a failed test, or the need of a skipped one.
    """
    if tests and VARIABLE in os.environ:
        with open(os.environ[VARIABLE], "a") as file:
            file.write(json.dumps([outcome, tests, detail]) + "\n")


def skip(name: str, need: str) -> None:
    """Prints and records that a test is skipped. `need` says what is missing and how to get it."""
    print(f"{name:<23} skipped for lack of {need}", flush=True)
    count("skipped", 1, need)


def summarize() -> int:
    """Prints the summary, and returns the exit code."""
    totals: collections.Counter[str] = collections.Counter()
    needs: collections.Counter[str] = collections.Counter()
    for line in pathlib.Path(os.environ[VARIABLE]).read_text().splitlines():
        outcome, tests, detail = json.loads(line)
        totals[outcome] += tests
        if outcome == "failed":
            # Often only the end of a long output is kept.
            print(f"Failed: {detail}")
        elif detail:
            needs[detail] += tests
    packages: set[str] = set()
    for need, tests in needs.most_common():
        print(f"{tests:5} skipped for lack of {need}")
        if need.startswith(PACKAGES):
            packages.update(need[len(PACKAGES) :].split())
    if packages:
        print(f"To get the packages on Debian, run as root: apt-get install {' '.join(sorted(packages))}")
    if totals["long"]:
        print(f"{totals['long']} further tests run only with ./test --long.")
    has_forbidden_skips = bool(needs and os.environ.get("CI"))
    if has_forbidden_skips:
        print("The variable CI is set, so a skipped test is a failure.")
    print(f"{totals['passed']} passed, {totals['failed']} failed, {totals['skipped']} skipped")
    return 1 if totals["failed"] or has_forbidden_skips else 0


if __name__ == "__main__":
    if len(sys.argv) == 1:
        sys.exit(summarize())
    skip(*sys.argv[1:])
