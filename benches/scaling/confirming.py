"""How many syncs in series a confirm waits for. Syncs are stretched, so that the processors hardly matter."""

import argparse
import contextlib
import pathlib
import struct
import subprocess
import tempfile
from collections.abc import Iterator

import checks
from measuring import bench
from processes import QUORUM, Node, posthouse_cluster
from scaling.steps import judge, lone_broker

MACHINE = pathlib.Path(__file__).resolve().parents[2] / "clients/cluster/machine.c"
# Its `struct controls`: how far the clock is ahead, and the delay of a sync, which it rounds up to steps.
CONTROLS, STEP_MS = struct.Struct("qq"), 10
# The most syncs for a replicated confirm, by the number of queues.
TARGETS = {1: 1.7, 6: 2.0}
# For each queue. With a whole number, messages would always come at the same moments of a sync.
MESSAGES_PER_SYNC = 4.3


def confirms(options: argparse.Namespace) -> bool:
    """The median confirm of quorum queues under steady load, in syncs, on a lone broker and on three nodes."""
    checks.true(options.sync_ms > 0 and options.sync_ms % STEP_MS == 0, f"--sync-ms: expected a multiple of {STEP_MS}")
    is_met = True
    with tempfile.TemporaryDirectory(prefix="posthouse-bench-") as directory:
        library, controls = pathlib.Path(directory, "machine.so"), pathlib.Path(directory, "controls")
        subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", library, MACHINE, "-ldl"], check=True)
        controls.write_bytes(CONTROLS.pack(0, 0))
        settings = {"LD_PRELOAD": str(library), "MACHINE_CONTROLS": str(controls)}
        with lone_broker(options.binary, settings=settings) as node, slow_syncs(controls, options.sync_ms):
            for queues in TARGETS:
                print(f"a lone broker, {title(queues)}: {median_syncs(node, queues, options):.2f}", flush=True)
        with posthouse_cluster(options.binary, 3, settings) as (node, *_), slow_syncs(controls, options.sync_ms):
            for queues, most in TARGETS.items():
                is_met &= judge(f"three nodes, {title(queues)}", median_syncs(node, queues, options), 1, most)
    return is_met


def title(queues: int) -> str:
    return f"syncs of a confirm with {queues} {'queue' if queues == 1 else 'queues'}"


@contextlib.contextmanager
def slow_syncs(controls: pathlib.Path, delay_ms: int) -> Iterator[None]:
    # The brokers have mapped the file, so it must not be truncated.
    with controls.open("r+b", buffering=0) as file:
        file.write(CONTROLS.pack(0, delay_ms))
        yield
        file.seek(0)
        file.write(CONTROLS.pack(0, 0))


def median_syncs(node: Node, queues: int, options: argparse.Namespace) -> float:
    """Each queue has a consumer, and a publisher that does not wait for its confirms."""
    rate = queues * MESSAGES_PER_SYNC * 1000 / options.sync_ms
    clients = (f"--{name}={queues}" for name in ("queues", "producers", "consumers"))
    load = (f"--name=confirms-{queues}", f"--rate={rate}", f"--seconds={options.seconds}", "--size=100")
    summary = bench(node.binary, node.uri, *QUORUM, *clients, *load, "--confirm=1000", "--latency")
    return float(summary["confirm_latency_us"]["p50"] / 1000 / options.sync_ms)
