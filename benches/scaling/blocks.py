"""How often blocks are stored for many subscribers, and how much is read from the disk with them."""

import argparse
import contextlib
import os
import pathlib

import checks
import wire
from measuring import bench
from processes import QUORUM, Node
from scaling.steps import MB, STREAM, judge, lone_broker

EVENT_BYTES = (4096, 6000)
RECORD_BYTES = 1000


def restart_cold(node: Node) -> None:
    """Afterwards all messages are in segments, and none is in the broker's memory or in the page cache."""
    node.stop()
    node.start()
    node.ctl("await_startup")
    for path in pathlib.Path(node.data, "segments").iterdir():
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def fanout(options: argparse.Namespace) -> bool:
    """Events are published one by one for absent subscribers: classic queues, quorum queues and MQTT sessions."""
    kinds = {"classic queues": ("--persistent",), "quorum queues": QUORUM, "MQTT sessions": None}
    return all([store_events(options, size, *kind) for size in EVENT_BYTES for kind in kinds.items()])


def store_events(options: argparse.Namespace, size: int, kind: str, flags: tuple[str, ...] | None) -> bool:
    events, subscribers = options.events, options.subscribers
    queues = (*(flags or ()), "--exchange=fanout", f"--queues={subscribers}", f"--size={size}")
    with lone_broker(options.binary, protocols=("mqtt",)) as node:
        if flags:
            bench(node.binary, node.uri, *queues, f"--messages={events}", "--publish-only", "--confirm=1")
        else:
            publish_to_sessions(node, subscribers, events, size)
        restart_cold(node)
        rows = [(int(count), int(memory)) for count, memory in node.ctl("list_queues", "messages", "memory")]
        checks.true(sum(count == events for count, _ in rows) == subscribers, f"expected all events, got {rows}")
        copies = node.stored_bytes("segments") / (events * size)
        is_met = judge(f"copies of {size} bytes for {subscribers} {kind}", copies, least=1, most=1.99)
        checkpoint = len(max(pathlib.Path(node.data).glob("checkpoint-*")).read_bytes().rstrip(b"\0"))
        memory, each = sum(memory for _, memory in rows), events * subscribers
        costs = f"{checkpoint / each:.1f} bytes of a checkpoint"
        # The memory of a session's queue would include messages, which it reads at a start.
        if flags:
            costs += f", {memory / each:.0f} of the queue's memory"
            before = node.cpu_seconds()
            summary = bench(node.binary, node.uri, *queues, f"--messages={each}", "--consume-only", "--keep")
            costs += f", {1e6 * (node.cpu_seconds() - before) / each:.1f} us of CPU time to deliver it"
            costs += f" from the disk, at {summary['consumed_per_s']:,.0f} a second"
        print(f"  for each event and subscriber: {costs}", flush=True)
    return is_met


def publish_to_sessions(node: Node, subscribers: int, events: int, size: int) -> None:
    def expect(peer: wire.Peer, kind: str) -> None:
        packet = peer.receive()
        checks.true(packet and packet.kind == kind, f"expected {kind}, got {packet}")

    def connect(name: str, clean: bool) -> wire.Peer:
        peer = wire.Peer(int(node.addresses["mqtt"].split(":")[1]), version=4)
        peer.connect(name, clean, login=("guest", "guest"))
        expect(peer, "CONNACK")
        return peer

    for number in range(subscribers):
        with contextlib.closing(connect(f"subscriber-{number}", clean=False)) as peer:
            peer.subscribe(("events", 1))
            expect(peer, "SUBACK")
    with contextlib.closing(connect("publisher", clean=True)) as peer:
        for _ in range(events):
            peer.publish("events", bytes(size), qos=1)
            expect(peer, "PUBACK")


def cold(options: argparse.Namespace) -> bool:
    """Partitions are written side by side, and one is read after the page cache has lost them. TMPDIR needs a disk."""
    partitions, flags = options.partitions, (*STREAM, f"--size={RECORD_BYTES}")
    records = options.megabytes * MB // RECORD_BYTES // partitions
    with lone_broker(options.binary) as node:
        load = (f"--keys={partitions}", f"--messages={records * partitions}", "--publish-only", "--confirm=1000")
        bench(node.binary, node.uri, *flags, *load)
        restart_cold(node)
        process = pathlib.Path(f"/proc/{node.pid}")
        before = read_bytes(process)
        summary = bench(node.binary, node.uri, *flags, f"--messages={records}", "--consume-only", "--keep")
        read = read_bytes(process) - before
        stored = node.stored_bytes("segments") / partitions
    rate = summary["consumed_per_s"] * RECORD_BYTES / MB
    print(f"one of {partitions} partitions has {stored / MB:,.2f} MB of the segments, and is read at {rate:,.0f} MB/s")
    return judge("bytes read from the disk per byte of its bodies", read / (records * RECORD_BYTES), least=1, most=1.2)


def read_bytes(task: pathlib.Path) -> int:
    """What a process or thread has read from disks, by its folder in /proc."""
    return int((task / "io").read_text().split("read_bytes:")[1].split()[0])
