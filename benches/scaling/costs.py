"""The costs from which docs/reference/sizing.md extrapolates. They have no targets."""

import argparse
import os
import pathlib
import statistics
import tempfile
import time

import brokers
from measuring import bench, memory_bytes, show_cells, show_heading
from processes import Node, posthouse_cluster
from scaling.steps import MB, SMALL_LOG, STREAM, wait
from sizes import settle

# So slow that a stream's message is uploaded before its next one comes.
STREAMS, RATE = 200, 200
# The smallest segment. An object of less than half of it would have to wait.
SEGMENT_BYTES = 64 << 10
SEGMENT = f"x-stream-max-segment-size-bytes={SEGMENT_BYTES}"
# The allocator returns what a start has freed only after a while.
SETTLE_SECONDS = 15


def idle(options: argparse.Namespace) -> bool:
    """The mean node of clusters without clients, of up to so many nodes."""
    show_heading("nodes", "groups", "% of a core", "of the busiest node", "threads", "memory, MB", "received, kB/s")
    for count, groups in [(3, 6), (3, 30), (options.nodes // 2, 30), (options.nodes, 30)]:
        settings = {"POSTHOUSE__CLUSTER__REPLICAS": "3", "POSTHOUSE__CLUSTER__GROUPS": str(groups)}
        with posthouse_cluster(options.binary, count, settings) as nodes:
            settle(nodes)
            time.sleep(options.seconds / 2)
            before = [(time.monotonic(), node.cpu_seconds(), node.received_bytes()) for node in nodes]
            time.sleep(options.seconds)
            cpu, traffic = [], []
            for node, (began, used, received) in zip(nodes, before, strict=True):
                seconds = time.monotonic() - began
                cpu.append(100 * (node.cpu_seconds() - used) / seconds)
                traffic.append((node.received_bytes() - received) / seconds / 1000)
            threads = [len(os.listdir(f"/proc/{node.pid}/task")) for node in nodes]
            memory = [node.resident_bytes() / MB for node in nodes]
        means = (f"{statistics.fmean(values):.1f}" for values in (cpu, [max(cpu)], threads, memory, traffic))
        show_cells(str(count), str(groups), *means)
    return True


def objects(options: argparse.Namespace) -> bool:
    """What a broker keeps of so many tiered objects after a restart. They are small, and in a directory."""
    show_heading("objects", "memory, kB", "checkpoint, kB", "CPU time of a start, ms")
    few, many = (restarted_with(options.binary, count) for count in (options.count // 10, options.count))
    added, memory, checkpoint, seconds = (more - less for less, more in zip(few, many, strict=True))
    print(f"\neach: {memory / added:.0f} bytes of memory, {checkpoint / added:.0f} of a checkpoint, ", end="")
    print(f"{1e6 * seconds / added:.1f} us of a start")
    return True


def restarted_with(binary: str, count: int) -> tuple[float, ...]:
    with tempfile.TemporaryDirectory(prefix="posthouse-bench-") as directory:
        store = pathlib.Path(directory, "store")
        store.mkdir()
        [port] = brokers.free_ports(1)
        node = Node(binary, directory, port, settings=SMALL_LOG | {"POSTHOUSE__TIERING__TO": str(store)})
        try:
            node.ctl("await_startup")
            limits = ("--queue-args=x-local-max-bytes=1", f"--queue-args={SEGMENT}")
            load = (f"--queues={STREAMS}", f"--keys={STREAMS}", f"--rate={RATE}", f"--size={SEGMENT_BYTES // 2}")
            bench(binary, node.uri, *STREAM, *limits, *load, f"--messages={count}", "--publish-only", "--confirm=100")
            wait(lambda: all(it == "0" for [it] in node.ctl("list_queues", "local_bytes")), "the uploads to end")
            node.stop()
            checkpoint = len(max(pathlib.Path(node.data).glob("checkpoint-*")).read_bytes().rstrip(b"\0"))
            node.start()
            node.ctl("await_startup")
            seconds = node.cpu_seconds()
            time.sleep(SETTLE_SECONDS)
            stored, memory = len([*store.glob("streams/*/*")]), memory_bytes(node.pid, "RssAnon")
        finally:
            node.kill()
    show_cells(f"{stored:,}", f"{memory // 1000:,}", f"{checkpoint // 1000:,}", f"{1000 * seconds:.0f}")
    return stored, memory, checkpoint, seconds
