"""New consumers are served while a full disk holds up a declaration.

unshare --map-root-user --mount kafka/full_disk.py     with posthouse's binary in POSTHOUSE
"""

import concurrent.futures
import contextlib
import errno
import os
import subprocess
import tempfile
from collections.abc import Iterator

import checks
from by_hand import Peer, batch, values_of
from kafka_nodes import Node, started
from topics import PATIENCE_SECONDS, amqp, topic

# More than a new store of definitions has to spare.
PADDING = "x" * 60_000


@contextlib.contextmanager
def small_disk() -> Iterator[str]:
    with tempfile.TemporaryDirectory() as disk:
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256m", "small", disk], check=True)
        try:
            yield disk
        finally:
            subprocess.run(["umount", disk], check=True)


def fill(path: str) -> None:
    with open(path, "wb", buffering=0) as file:
        try:
            while True:
                file.write(bytes(1 << 20))
        except OSError as error:
            checks.equal(error.errno, errno.ENOSPC, "the error of a write")


def declare(node: Node) -> None:
    with amqp(node.uri) as connection:
        connection.channel().queue_declare("late", durable=True, arguments={"x-padding": PADDING})


def new_connection_reads_while_a_declaration_waits() -> None:
    with (
        small_disk() as disk,
        concurrent.futures.ThreadPoolExecutor() as threads,
        started(1, {"--data-dir": f"{disk}/data"}) as [node],
    ):
        name = topic("kept", uri=node.uri)
        with Peer(node.kafka) as producer:
            checks.equal(producer.produce(name, batch([b"v"])).error_code, 0, "the error of a batch")
        fill(f"{disk}/filler")
        declared = threads.submit(declare, node)
        checks.until(lambda: "late" in node.ctl("list_queues", "name"), "the declaration has begun", PATIENCE_SECONDS)
        with Peer(node.kafka) as consumer:
            checks.equal(consumer.metadata(name).topics[0].error_code, 0, "the error of Metadata")
            checks.equal(values_of(consumer.fetch(name, 0)), [b"v"], "the records")
        checks.true(not declared.done(), "the declaration waits for space")
        os.remove(f"{disk}/filler")
        declared.result(PATIENCE_SECONDS)


# The declaration would be written with it.
os.environ["POSTHOUSE__DISK__RESERVE"] = "0"
checks.run(new_connection_reads_while_a_declaration_waits)
