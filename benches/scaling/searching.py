"""A search through all records of a topic."""

import argparse
import pathlib
import subprocess
import tempfile
import time

import brokers
import checks
from measuring import memory_bytes
from processes import Node
from scaling.steps import MB, SMALL_LOG, judge

RECORD_BYTES = 1000


def search(options: argparse.Namespace) -> bool:
    """A topic is searched in both directions for its first and its last record."""
    with tempfile.TemporaryDirectory(prefix="posthouse-bench-") as directory:
        node = Node(options.binary, directory, brokers.free_ports(1)[0], settings=SMALL_LOG)
        try:
            fill(node, options.megabytes, options.partitions)
            verdicts = [measure(node, start, options.megabytes) for start in ("newest", "oldest")]
            return all(verdicts)
        finally:
            node.kill()


def fill(node: Node, megabytes: int, partitions: int) -> None:
    node.ctl("await_online_nodes", "1")
    node.ctl("add_super_stream", "clicks", "--partitions", str(partitions))
    node.ctl("send_record", "clicks", "first needle")
    messages = ("-m", "x" * RECORD_BYTES, "-c", str(megabytes * MB // RECORD_BYTES // partitions))
    for partition in range(partitions):
        subprocess.run([node.binary, "pub", node.uri, "-e", "clicks", "-k", str(partition), *messages], check=True)
    node.ctl("send_record", "clicks", "last needle")


def measure(node: Node, start: str, megabytes: int) -> bool:
    # A new process has no freed memory in which the search could hide.
    node.stop()
    node.start()
    node.ctl("await_online_nodes", "1")
    # This resets the peak of resident memory.
    pathlib.Path(f"/proc/{node.pid}/clear_refs").write_text("5")
    before, began = node.resident_bytes(), time.monotonic()
    found = node.ctl("browse_topic", "clicks", "--from", start, "--value", "needle", "value")
    rate, peak = megabytes / (time.monotonic() - began), memory_bytes(node.pid, "VmHWM")
    checks.true(sorted(found) == [["first needle"], ["last needle"]], f"expected both needles, got {found}")
    print(f"from the {start} record: {rate:,.0f} MB/s, and the broker's memory peaks at {peak / MB:,.0f} MB")
    return judge("memory added by the search, MB", max(0, peak - before) / MB, most=100)
