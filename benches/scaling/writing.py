"""The bytes that reach the disk for each byte of a message. These parts need root, for a disk of their own."""

import argparse
import concurrent.futures
import contextlib
import subprocess
import time
from collections.abc import Iterator, Sequence

from cloud_disk import Disk, scratch_disk
from measuring import bench
from processes import Node
from scaling.steps import MB, STREAM, judge, lone_broker
from scaling.tiered import watching

# Each sync of the log writes a page twice. With messages of this size, that adds little.
LARGE_BYTES = 100_000
KEPT_SEGMENTS = 2
FILL_MEGABYTES_PER_S = 60
# After so long without a removal, a broker has written all that it is going to.
REST_SECONDS = 6
BACKLOG_BYTES = 1024
BYSTANDER = ("--persistent", "--confirm", "100", "--rate", "100", "--latency", "--warmup", "0", "--name", "bystander")


@contextlib.contextmanager
def new_broker(binary: str, cloud: bool) -> Iterator[tuple[Node, Disk]]:
    with scratch_disk(cloud) as disk, lone_broker(binary, str(disk.path)) as node:
        yield node, disk


def written_bytes(disk: Disk) -> int:
    disk.sync()
    return disk.written_bytes()


def retention(options: argparse.Namespace) -> bool:
    """Streams at their limit of bytes each get one more segment. Their segments end at different moments."""
    count, segment = options.streams, options.segment_megabytes * MB
    limits = (f"x-max-length-bytes={KEPT_SEGMENTS * segment}", f"x-stream-max-segment-size-bytes={segment}")
    with new_broker(options.binary, cloud=False) as (node, disk):
        declaration = (*STREAM, *(word for limit in limits for word in ("--queue-args", limit)))
        bench(node.binary, node.uri, *declaration, "--publish-only", "--keys", str(count), "--messages", str(count))
        names = [name for (name,) in node.ctl("list_queues", "name")]
        for index, name in enumerate(names):
            publish(node, [name], segment * (index + 1) // count, FILL_MEGABYTES_PER_S)
        publish(node, names, (KEPT_SEGMENTS + 1) * segment, FILL_MEGABYTES_PER_S)
        time.sleep(REST_SECONDS)

        def work() -> None:
            publish(node, names, segment, options.megabytes_per_s)
            time.sleep(REST_SECONDS)

        before = written_bytes(disk)
        _, sizes = watching(lambda: node.stored_bytes("segments"), work)
        written = written_bytes(disk) - before
    most = count * (KEPT_SEGMENTS + 1) * segment
    print(f"{count * segment / MB:,.0f} MB were published, and {written / MB:,.0f} MB written")
    print(f"segment files took up to {max(sizes) / MB:,.0f} MB; retention may keep {most / MB:,.0f} MB")
    is_met = judge("bytes written per byte", written / (count * segment), most=2.2)
    return is_met & judge("size of the segment files, as a share of that", max(sizes) / most, most=1.2)


def publish(node: Node, streams: Sequence[str], bytes_each: int, megabytes_per_s: int) -> None:
    """Publishes to all streams at once, at this rate in all."""
    interval = len(streams) * LARGE_BYTES / (megabytes_per_s * MB)
    flags = ("--count", str(bytes_each // LARGE_BYTES), "--interval", f"{interval:f}")

    def to(stream: str) -> None:
        subprocess.run([node.binary, "pub", node.uri, "--queue", stream, *flags], input=b"x" * LARGE_BYTES, check=True)

    with concurrent.futures.ThreadPoolExecutor(len(streams)) as pool:
        list(pool.map(to, streams))


def backlog(options: argparse.Namespace) -> bool:
    """A new broker on a cloud disk gets a backlog of messages of 1 KiB, while another publisher times its confirms."""
    count = options.rate * options.seconds
    load = ("--size", str(BACKLOG_BYTES), "--rate", str(options.rate), "--messages", str(count))
    with new_broker(options.binary, cloud=True) as (node, disk), concurrent.futures.ThreadPoolExecutor() as pool:
        before = written_bytes(disk)
        bystander = pool.submit(bench, node.binary, node.uri, *BYSTANDER, "--seconds", str(options.seconds))
        summary = bench(node.binary, node.uri, "--persistent", "--publish-only", "--confirm", "1000", *load)
        waits = bystander.result()["confirm_latency_us"]
        written = written_bytes(disk) - before
        log, segments = (node.stored_bytes(folder) / MB for folder in ("wal", "segments"))
    print(f"{count * BACKLOG_BYTES / MB:,.0f} MB were published, and {written / MB:,.0f} MB written")
    print(f"the log's files take {log:,.0f} MB, and the segment files {segments:,.0f} MB")
    print(f"the other publisher's confirms: median {waits['p50'] / 1000:.1f} ms, p99 {waits['p99'] / 1000:.1f} ms")
    is_met = judge("the backlog's share of its rate", summary["confirmed_per_s"] / options.rate, least=0.95)
    is_met &= judge("bytes written per byte", written / (count * BACKLOG_BYTES), most=3)
    return is_met & judge("the other publisher's longest wait, ms", waits["max"] / 1000, most=20)
