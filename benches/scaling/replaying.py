"""What a replay of many tiered partitions downloads."""

import argparse
import concurrent.futures
import tempfile
from typing import Any

import brokers
import install
import s3
from measuring import summary_of
from processes import Node
from scaling.steps import MB, judge, wait

TOPIC, RECORD_BYTES = "replayed", 1000


def replay(options: argparse.Namespace) -> bool:
    """Consumers of kafka-python each replay all partitions of a tiered topic, and leave when their time is over."""
    install.install_python()
    records = options.megabytes * MB // RECORD_BYTES
    with s3.serving() as store, tempfile.TemporaryDirectory(prefix="posthouse-bench-") as directory:
        settings = store.settings | {"POSTHOUSE__MEMORY__STREAM_CACHE": f"{options.cache_mebibytes}MiB"}
        node = Node(options.binary, directory, brokers.free_ports(1)[0], settings=settings, protocols=["kafka"])
        try:
            fill(node, options.partitions, records)
            stored = sum(int(row[0]) for row in node.ctl("list_queues", "tiered_bytes"))
            store.delay_seconds, before = options.delay_ms / 1000, store.served_bytes
            pace = (options.kilobytes_per_s * 1000, options.seconds, options.pause_seconds)
            words = (node.addresses["kafka"], TOPIC, options.partitions, records, *pace)
            with concurrent.futures.ThreadPoolExecutor(options.readers) as pool:
                readers = list(pool.map(lambda _: run("replay.py", *words), range(options.readers)))
            served = store.served_bytes - before
        finally:
            node.kill()
    for reader in readers:
        print(
            f"a reader got {reader['bytes'] / MB:,.1f} MB of {reader['partitions']} partitions",
            f"in {reader['seconds']:.1f} s, and waited up to {reader['longest_wait']:.1f} s for a record",
        )
    read = stored * sum(reader["bytes"] for reader in readers) / (records * RECORD_BYTES)
    print(f"those records take {read / MB:,.1f} MB in the store, which has served {served / MB:,.1f} MB")
    return judge("bytes downloaded per byte", served / read, most=1.3)


def fill(node: Node, partitions: int, records: int) -> None:
    """Spreads so many records over the partitions, and waits until only the store has them."""
    node.ctl("await_online_nodes", "1")
    node.ctl("add_super_stream", TOPIC, "--partitions", str(partitions))
    run("topics.py", node.addresses["kafka"], "fill", TOPIC, partitions, records)
    node.ctl("set_policy", "tier", ".*", '{"local-max-bytes": 0}', "--apply-to", "streams")
    wait(lambda: all(row == ["0"] for row in node.ctl("list_queues", "local_bytes")), "all records to be tiered")


def run(program: str, *words: object) -> dict[str, Any]:
    return summary_of(*map(str, (install.PYTHON, install.ROOT / "benches/programs" / program, *words)))
