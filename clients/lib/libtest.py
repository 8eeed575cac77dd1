#!/usr/bin/env python3
"""Cargo's runner for ./test: runs a binary of Rust tests, and adds their outcomes to the tally.

Rust's harness cannot skip a test that has begun. A test that lacks a server or a privilege therefore fails with the
message of `crates/testkit/src/needs.rs`, and is reported here as skipped. This module also runs on Python 3.8.
"""

from __future__ import annotations

import re
import subprocess
import sys

import tally

SKIPPED = re.compile(r"^SKIPPED for lack of (.*)$", re.MULTILINE)
RESULT = re.compile(r"^test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored;(.*)$", re.MULTILINE)
HEADING = re.compile(r"^---- (.+) stdout ----\n", re.MULTILINE)
# The exit code of the harness when tests have failed.
TESTS_FAILED = 101


def run(command: list[str]) -> tuple[int, str]:
    """Shows the progress. Returns the exit code, and the lines about failures and the result, which it holds back."""
    held = []
    has_ended = False
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, errors="replace") as process:
        for line in process.stdout or ():
            has_ended = has_ended or line.startswith(("failures:", "test result:"))
            if has_ended or line.endswith(" ... FAILED\n"):
                held.append(line)
            else:
                print(line, end="", flush=True)
    return process.returncode, "".join(held)


def report(code: int, held: str) -> int:
    """Prints the failures, the skips and the result. Returns the exit code."""
    results = RESULT.findall(held)
    if not results:
        print(held, end="")
        return code
    *counts, rest = results[-1]
    passed, failed, ignored = map(int, counts)
    # The output of each failed test follows its name. A list of all names ends the section.
    outputs, _, names = held.rpartition("\nfailures:\n")
    sections = HEADING.split(outputs)
    output_of = {sections[at]: sections[at + 1] for at in range(1, len(sections), 2)}
    skipped = 0
    for name in re.findall(r"^    (.+)$", names, re.MULTILINE):
        if need := SKIPPED.search(output_of.get(name, "")):
            tally.skip(f"test {name} ...", need[1])
            skipped += 1
        else:
            print(f"test {name} ... FAILED\n{output_of.get(name, '')}")
            tally.count("failed", 1, name)
    failed -= skipped
    verdict = "FAILED" if failed else "ok"
    print(f"test result: {verdict}. {passed} passed; {failed} failed; {ignored + skipped} ignored;{rest}\n")
    tally.count("passed", passed)
    tally.count("long", ignored)
    return 0 if code == TESTS_FAILED and skipped and not failed else code


if __name__ == "__main__":
    sys.exit(report(*run(sys.argv[1:])))
