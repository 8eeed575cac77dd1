"""What the parts of `benches/scale` share."""

import contextlib
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping

import brokers
import checks
from contestants import await_port
from processes import Node

MB, SIZE = 1_000_000, 10_000
PATIENCE = 900
# How long a node may take to free what it no longer needs.
FREE_SECONDS = 90
# The default log and reserve would be as large as the streams, and hide their differences.
SMALL_LOG = {"POSTHOUSE__LOG__FILE_SIZE": "2MiB", "POSTHOUSE__LOG__FILES": "4", "POSTHOUSE__DISK__RESERVE": "1MiB"}
STREAM = ("--persistent", "--queue-args", "x-queue-type=stream")


@contextlib.contextmanager
def lone_broker(
    binary: str, parent: str | None = None, settings: Mapping[str, str] | None = None, protocols: tuple[str, ...] = ()
) -> Iterator[Node]:
    """A new broker that has started. Its files are in a temporary folder of `parent`, or else of TMPDIR."""
    with tempfile.TemporaryDirectory(prefix="posthouse-bench-", dir=parent) as directory:
        node = Node(binary, directory, brokers.free_ports(1)[0], settings=settings, protocols=protocols)
        try:
            await_port(node, node.port, b"AMQP\x00\x00\x09\x01")
            yield node
        finally:
            node.kill()


def messages(megabytes: int) -> tuple[str, ...]:
    return "--size", str(SIZE), "--messages", str(megabytes * MB // SIZE)


def comes_true(condition: Callable[[], object], seconds: float) -> bool:
    """Asks seldom, so that the questions add little to what is measured."""
    deadline = time.monotonic() + seconds
    while not (result := condition()) and time.monotonic() < deadline:
        time.sleep(0.5)
    return bool(result)


def wait(condition: Callable[[], object], what: str) -> None:
    checks.true(comes_true(condition, PATIENCE), f"expected {what} within {PATIENCE} s")


def await_moves(node: Node) -> None:
    wait(lambda: not node.ctl("list_moves", "id"), "all moves to end")


def judge(title: str, value: float, least: float = 0, most: float | None = None) -> bool:
    """Prints a figure with its target, and returns whether it meets that."""
    is_met = least <= value and (most is None or value <= most)
    target = f"at least {least:g}" if most is None else f"{least:g} to {most:g}"
    print(f"{title}: {value:,.2f} ({'within' if is_met else 'MISSES'} the target of {target})", flush=True)
    return is_met
