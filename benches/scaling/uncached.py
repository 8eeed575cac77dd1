"""What confirms read from the disk after the page cache has lost the log."""

import argparse
import os
import pathlib

from measuring import bench
from processes import Node
from scaling.blocks import read_bytes
from scaling.steps import judge, lone_broker

PAGE_BYTES = 4096


def uncached(options: argparse.Namespace) -> bool:
    """The log's files are dropped from the page cache, and messages are confirmed one by one. TMPDIR needs a disk."""
    with lone_broker(options.binary) as node:
        load = ("--persistent", "--publish-only", "--confirm=1", "--size=1024")
        bench(node.binary, node.uri, *load, "--messages=3")
        for path in [pathlib.Path(node.data, "DURABLE"), *pathlib.Path(node.data, "wal").glob("*.log")]:
            with path.open("rb") as file:
                os.fsync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        before = read_by_the_log(node)
        bench(node.binary, node.uri, *load, f"--messages={options.confirms}")
        pages = (read_by_the_log(node) - before) / PAGE_BYTES
    return judge(f"pages read for {options.confirms:,} confirms", pages, most=0)


def read_by_the_log(node: Node) -> int:
    threads = pathlib.Path(f"/proc/{node.pid}/task").iterdir()
    writer = next(thread for thread in threads if (thread / "comm").read_text() == "posthouse-log\n")
    return read_bytes(writer)
