"""A stream on three nodes, most of which is in SeaweedFS."""

import argparse
import concurrent.futures
import os
import shutil
import subprocess
import time
from collections.abc import Callable
from typing import TypeVar

import s3
from measuring import bench
from processes import Node, posthouse_cluster
from scaling.steps import FREE_SECONDS, MB, SIZE, STREAM, comes_true, judge, messages, wait

# What a node may store beyond the local limit, which makes 400 MB for 256.
SLACK_MB = 144
# One more object in memory is no growth.
OBJECT_MB = 67
PARALLEL_REQUESTS = (1, 4, 16)
SAMPLED_OBJECTS = 32

T = TypeVar("T")


def watching(gauge: Callable[[], float], work: Callable[[], T]) -> tuple[T, list[float]]:
    """Returns the result of some work, and the readings of a gauge from before it until its end."""
    readings = [gauge()]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        done = pool.submit(work)
        while concurrent.futures.wait([done], 0.1).not_done:
            readings.append(gauge())
    return done.result(), [*readings, gauge()]


def tiering(options: argparse.Namespace) -> bool:
    """A tiered stream is written, copied to an empty node, and read with a delay on each request to S3."""
    most = options.local_megabytes + SLACK_MB
    stream = (*STREAM, "--name", "tiered", "--queue-args", f"x-local-max-bytes={options.local_megabytes * MB}")
    with s3.serving() as store, posthouse_cluster(options.binary, 3, store.settings) as nodes:
        store.delay_seconds, first = options.delay_ms / 1000, nodes[0]

        def segments() -> float:
            return max(node.stored_bytes("segments") for node in nodes) / MB

        def listed(column: str) -> str:
            return first.ctl("list_queues", column)[0][0]

        load = (*stream, *messages(options.megabytes), "--publish-only", "--confirm", "500")
        written, sizes = watching(segments, lambda: bench(first.binary, first.uri, *load))
        print(f"written at {written['confirmed_per_s'] * SIZE / MB:.0f} MB/s; segments took up to {max(sizes):.0f} MB")
        wait(lambda: int(listed("local_bytes")) <= (options.local_megabytes + OBJECT_MB) * MB, "the uploads to end")
        comes_true(lambda: segments() <= most, FREE_SECONDS)
        is_met = judge("segments of the fullest node afterwards, MB", segments(), most=most)
        is_met &= judge("sent to a new replica, MB", copied_bytes(nodes[-1], first) / MB, most=most)
        first.ctl("transfer_leadership", listed("name"), first.name)
        return is_met & read(store, first, *stream, *messages(int(listed("tiered_bytes")) // MB))


def copied_bytes(node: Node, other: Node) -> int:
    node.kill()
    shutil.rmtree(node.data)
    node.start()
    node.ctl("join_cluster", other.name)
    wait(lambda: other.applied(node) == other.applied(other), "the new replica to catch up")
    return node.received_bytes()


def read(store: s3.Store, leader: Node, *tiered_part: str) -> bool:
    offered = {requests: store_megabytes_per_second(store, requests) for requests in PARALLEL_REQUESTS}
    print("the store gives " + ", ".join(f"{rate:.0f} MB/s to {count} at once" for count, rate in offered.items()))
    summary, memory = watching(
        lambda: leader.resident_bytes() / MB,
        lambda: bench(leader.binary, leader.uri, *tiered_part, "--consume-only", "--keep"),
    )
    rate, early = summary["consumed_per_s"] * SIZE / MB, max(memory[: len(memory) // 4 + 2])
    print(f"one reader gets {rate:.0f} MB/s; its node had {memory[0]:.0f} MB before, and at most {max(memory):.0f} MB")
    is_fast = judge("the reader's share of the store's best", rate / max(offered.values()), least=0.5)
    return is_fast & judge("growth of memory after the first quarter, MB", max(memory) - early, most=OBJECT_MB)


def store_megabytes_per_second(store: s3.Store, requests: int) -> float:
    """What curl gets of whole objects, through the same relay."""
    paths = sorted(path for path in store.written_paths if "/streams/" in path.removeprefix(f"/{s3.BUCKET}"))
    command = [
        *("curl", "--no-progress-meter", "--fail", "--fail-early", "--noproxy", "*"),
        *("--parallel", "--parallel-immediate", "--parallel-max", str(requests), "--write-out", "%{size_download} "),
        *("--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{s3.KEY_ID}:{s3.SECRET}"),
        *("--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"),
        *(word for path in paths[:SAMPLED_OBJECTS] for word in ("--output", os.devnull, store.endpoint + path)),
    ]
    began = time.monotonic()
    return sum(map(int, subprocess.check_output(command).split())) / MB / (time.monotonic() - began)
