"""What a lone broker does with its processors: its instructions, its serial work, and its waits for a core."""

import argparse
import collections
import contextlib
import os
import pathlib
import re
import shlex
import subprocess
import tempfile

from measuring import bench, show_cells, show_heading, summary_of
from processes import Node
from scaling.steps import lone_broker

HIDE_AUXV = pathlib.Path(__file__).resolve().parents[1] / "programs/hide_auxv.c"
DURABLE = "--size=1024 --persistent --confirm=1000"
HEADLINE_LOADS = {"transient, 16 B": "--auto-ack", "transient, 1 KiB": "--auto-ack --size=1024", "durable": DURABLE}
# Each has several connections, because one connection is one task and so uses one core.
PARALLEL_LOADS = {
    "batches, 8 queues": f"{DURABLE} --queues=8 --producers=8 --consumers=8",
    "200 queues in turn": f"{DURABLE} --keys=200 --producers=4 --consumers=4",
    "50 publishers, window 1": "--size=1024 --persistent --confirm=1 --queues=10 --producers=50 --consumers=50",
}
# What runs under the staging lock. A little of `hand_over` is outside it.
STAGING = re.compile(r"::hand_over|Enqueuer.*::enqueue|Recorder|wal::staging::stage::")
# The threads of which there are more on more cores.
PARALLEL_THREADS = ("worker",)


def threads_of(node: Node) -> list[int]:
    return [int(thread) for thread in os.listdir(f"/proc/{node.pid}/task")]


def instructions(options: argparse.Namespace) -> bool:
    """The broker's instructions for each message of the headline loads. Needs Valgrind."""

    def count(load: str, messages: int) -> int:
        with lone_broker(str(script)) as node:
            bench(options.binary, node.uri, *load.split(), f"--messages={messages}")
            node.stop()
        return int(counts.read_text().rpartition("summary:")[2].split()[0])

    with tempfile.TemporaryDirectory(prefix="posthouse-bench-") as directory:
        script, counts = pathlib.Path(directory, "counted"), pathlib.Path(directory, "counts")
        launcher = f"{directory}/hide_auxv"
        subprocess.run(["cc", "-o", launcher, HIDE_AUXV], check=True)
        valgrind = [launcher, "valgrind", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={counts}"]
        script.write_text(f'#!/bin/sh\nexec {shlex.join([*valgrind, "--fair-sched=yes", options.binary])} "$@"\n')
        script.chmod(0o700)
        for title, load in HEADLINE_LOADS.items():
            # The difference leaves out the start and the stop.
            each = (count(load, 2 * options.messages) - count(load, options.messages)) / options.messages
            print(f"{title}: {each:,.0f} instructions for each message", flush=True)
    return True


def samples_of(node: Node, load: str, seconds: int) -> collections.Counter[str]:
    """The broker's samples of CPU time under a load: all, those of each thread, and those under the staging lock."""
    with tempfile.TemporaryDirectory(prefix="posthouse-bench-") as directory:
        data = f"{directory}/perf.data"
        record = ["perf", "record", "--quiet", "--event=cpu-clock", "--freq=499", "--call-graph=dwarf,16384"]
        generator = [node.binary, "bench", "amqp", "--uri", node.uri, "--json", f"--seconds={seconds}", *load.split()]
        # Declaring and deleting the queues is no part of the load.
        summary_of(*record, "--delay=1000", f"--output={data}", f"--pid={node.pid}", "--", *generator, "--keep")
        script = ["perf", "script", f"--input={data}", "--no-inline", "--fields=comm,ip,sym"]
        stacks = subprocess.check_output(script, text=True, errors="replace").strip().split("\n\n")
    samples = collections.Counter(stack.split()[0] for stack in stacks)
    # A thread that waits for the lock does not hold it.
    samples["staging"] = sum(bool(STAGING.search(stack)) and "lock_contended" not in stack for stack in stacks)
    samples["all"] = len(stacks)
    return samples


def cores(options: argparse.Namespace) -> bool:
    """The serial shares of durable loads, and from them the most that more cores could give. Needs perf and root."""
    most = f"messages/s on {options.cores} cores, at most"
    show_heading("load", "CPU per message, us", "staging lock", "busiest single thread", "cores it can use", most)
    for title, load in PARALLEL_LOADS.items():
        with lone_broker(options.binary) as node:
            # Without perf, whose copies of stacks take time. This also fills the log's files.
            flags = (*load.split(), f"--seconds={options.seconds}", f"--broker-pid={node.pid}")
            micros = bench(options.binary, node.uri, *flags)["broker"]["us_per_message"]
            samples = samples_of(node, load, options.seconds)
        total, staging = samples.pop("all"), samples.pop("staging")
        thread, busiest = next(pair for pair in samples.most_common() if pair[0] not in PARALLEL_THREADS)
        usable = min(options.cores, total / max(staging, busiest))
        shares = f"{staging / total:.0%}", f"{busiest / total:.0%}, `{thread}`"
        show_cells(title, f"{micros:.2f}", *shares, f"{usable:.1f}", f"{usable * 1e6 / micros:,.0f}")
    return True


def waited_seconds(node: Node) -> float:
    """How long its workers have been ready to run, without a core."""
    tasks = [pathlib.Path(f"/proc/{node.pid}/task/{thread}") for thread in threads_of(node)]
    nanos = 0
    for task in tasks:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (task / "comm").read_text().strip() == "worker":
                nanos += int((task / "schedstat").read_text().split()[1])
    return nanos / 1e9


def delivery(options: argparse.Namespace) -> bool:
    """The latencies of a durable queue, with each of their possible causes removed in turn. Needs root."""
    *others, last = sorted(os.sched_getaffinity(0))
    load = [*DURABLE.split(), "--latency", f"--rate={options.rate}", f"--seconds={options.seconds}", "--warmup=2"]

    def measure(case: str, node: Node, *prefix: str, flags: list[str] = load) -> None:
        before = waited_seconds(node)
        summary = summary_of(*prefix, options.binary, "bench", "amqp", "--uri", node.uri, "--json", *flags)
        waited = (waited_seconds(node) - before) / (options.seconds + 2)
        times = [summary[name][at] for name in ("latency_us", "confirm_latency_us") for at in ("p50", "p99", "p999")]
        show_cells(case, *(f"{micros / 1000:.2f}" for micros in times), f"{waited:.0%}")

    quantiles = [f"{name} {at}, ms" for name in ("delivery", "confirm") for at in ("p50", "p99", "p99.9")]
    show_heading("case", *quantiles, "workers wait for a core")
    with lone_broker(options.binary) as node:
        # Afterwards the log has all its files, as in benches/all.
        bench(options.binary, node.uri, *DURABLE.split(), f"--messages={options.warm_messages}")
        os.sync()
        measure("as it is", node)
        measure("transient messages", node, flags=[flag for flag in load if flag != "--persistent"])
        for thread in threads_of(node):
            with contextlib.suppress(ProcessLookupError):
                os.sched_setscheduler(thread, os.SCHED_RR, os.sched_param(1))
        measure("the generator cannot preempt the broker", node)
        for thread in threads_of(node):
            with contextlib.suppress(ProcessLookupError):
                os.sched_setscheduler(thread, os.SCHED_OTHER, os.sched_param(0))
                os.sched_setaffinity(thread, others)
        measure("the generator has a core of its own", node, "taskset", "--cpu-list", str(last))
    return True
