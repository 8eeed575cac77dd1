"""Replicas move to added nodes, and a queue to another group."""

import argparse
import concurrent.futures
import contextlib
import statistics
import subprocess
import time

import checks
from measuring import bench, summary_of
from processes import Load, Node, joining, posthouse_cluster
from scaling.steps import FREE_SECONDS, MB, SIZE, SMALL_LOG, STREAM, await_moves, comes_true, judge, messages
from workloads import python

STREAMS, TOLERANCE = 60, 0.2


def deviation(nodes: list[Node]) -> float:
    disks = [node.stored_bytes() for node in nodes]
    return max(abs(disk / statistics.mean(disks) - 1) for disk in disks)


def growth(options: argparse.Namespace) -> bool:
    """Three nodes with 60 equal streams, of this size together, become six."""
    with posthouse_cluster(options.binary, 3, SMALL_LOG) as nodes, contextlib.ExitStack() as stack:
        first, streams = nodes[0], ("--name", "equal", "--queues", str(STREAMS), "--producers", str(STREAMS))
        load = (*STREAM, *streams, *messages(options.megabytes))
        bench(first.binary, first.uri, *load, "--publish-only", "--confirm", "20")
        print(f"MB on three disks: {[node.stored_bytes() // MB for node in nodes]}", flush=True)
        before, began = sum(node.received_bytes() for node in nodes), time.monotonic()
        nodes += [stack.enter_context(joining(first)) for _ in range(3)]
        first.ctl("rebalance", "--data")
        await_moves(first)
        moved, seconds = sum(node.received_bytes() for node in nodes) - before, time.monotonic() - began
        comes_true(lambda: deviation(nodes) <= TOLERANCE / 2, FREE_SECONDS)
        print(f"{moved // MB:,} MB have moved in {seconds:.0f} s")
        print(f"MB on six disks after {time.monotonic() - began:.0f} s: {[it.stored_bytes() // MB for it in nodes]}")
        # Half of the three replicas belong on the new nodes.
        necessary = 1.5 * options.megabytes * MB
        is_met = judge("largest deviation of a disk from the mean", deviation(nodes), most=TOLERANCE)
        is_met &= judge("moved bytes, of the necessary bodies", moved / necessary, 1 - TOLERANCE, 1.2)
        bench(first.binary, nodes[-1].uri, *load, "--consume-only")
    return is_met


def move(options: argparse.Namespace) -> bool:
    """A queue with this backlog, which gets 1 kB messages at this rate, moves from group to group among five nodes."""
    return all([moves_of(kind, options) for kind in ("quorum", "stream")])


def moves_of(kind: str, options: argparse.Namespace) -> bool:
    publisher = python("longest_pause.py")
    with posthouse_cluster(options.binary, 5) as (node, *_), contextlib.ExitStack() as stack:
        await_moves(node)
        publishing = ("--publish-only", "--persistent", "--size=1000", "--confirm=1000", f"--rate={options.rate}")
        load = Load(node, "--queue-args", f"x-queue-type={kind}", *publishing)
        stack.callback(load.stop)
        load.await_report()
        [[queue]] = node.ctl("list_queues", "name")
        backlog = ("--message", "x" * SIZE, "--count", str(options.megabytes * MB // SIZE))
        subprocess.run([node.binary, "pub", node.uri, "--queue", queue, *backlog], check=True)

        def longest_pause(seconds: float) -> float:
            summary = summary_of(*publisher, node.uri, queue, "16", str(seconds))
            return float(summary["longest_pause_s"])

        def group() -> int:
            return int(node.ctl("quorum_status", queue, "group")[0][0])

        print(f"{kind}: longest pause without a move, s: {longest_pause(options.seconds / 3):.2f}", flush=True)
        pause = stack.enter_context(concurrent.futures.ThreadPoolExecutor()).submit(longest_pause, options.seconds)
        checks.until(lambda: len(node.ctl("list_channels", "name")) > 1, "the second publisher has connected")
        moves = 0
        while not pause.done():
            target = group() % 6 + 1
            node.ctl("move_queue", queue, "--group", str(target))
            await_moves(node)
            checks.equal(group(), target, "the group of a queue that has moved")
            moves += not pause.done()
        checks.true(moves, "no move has ended in time: raise --seconds")
        load.await_report(time.monotonic())
        return judge(f"{kind}: longest pause in {moves} moves, s", pause.result(), most=1)
