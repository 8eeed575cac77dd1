"""Judges a saved history again, without a broker. Prints each violation, and exits with 1 if there is any."""

import argparse
import json
import pathlib
import sys
from collections.abc import Iterable, Iterator

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "lib"))
from checks import Failed
from history import History, Message
from ledger import Commits, Ledger, Offsets, Unique

BOOKS = {kind.__name__: kind for kind in (Commits, Ledger, Offsets, Unique)}


def violations(lines: Iterable[str]) -> Iterator[str]:
    history, note = History(), "the start"
    for number, line in enumerate(lines, 1):
        if not line.endswith("\n"):  # The run was killed.
            return
        _, book, call, values, named = json.loads(line)
        try:
            if not book:
                note = note if values else call
            elif call in BOOKS:
                BOOKS[call](history, book, *values)
            else:
                arguments = [Message(*value) if isinstance(value, list) else value for value in values]
                getattr(history.books[book], call)(*arguments, **named)
        except Failed as violation:
            yield f"line {number}, after {note}: {violation}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("history", type=argparse.FileType())
    found = [f"FAIL {violation}" for violation in violations(parser.parse_args().history)]
    print("\n".join(found) or "ok: no violation")
    sys.exit(bool(found))


if __name__ == "__main__":
    main()
