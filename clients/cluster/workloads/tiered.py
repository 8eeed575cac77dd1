"""A stream without retention, nearly all of which is in S3. Whoever reads it again must get what its reader got."""

import hashlib
import itertools
import json
from collections.abc import Iterator

import nodes
import pika
from checks import true
from cluster import Cluster
from history import Message
from ledger import Offsets, extended
from nodes import PATIENCE_SECONDS, Node
from workloads.crew import WINDOW, Crew, Workload
from workloads.sessions import PERSISTENT

TIERED = "chronicle"
PADDING_BYTES, LOCAL_BYTES = 1000, 16 << 10
# The other workloads' streams are tiered too, with their transactions, batches and named producers.
PATTERN = f"^({TIERED}|events|kafka-|stream-protocol)"
POLICY = {"local-max-bytes": LOCAL_BYTES, "stream-max-segment-size-bytes": 64 << 10}
PREFETCH = 1000


def padded(name: bytes) -> bytes:
    return name + hashlib.shake_128(name).digest(PADDING_BYTES)


def messages(connection: pika.BlockingConnection, first: int, silence_seconds: float) -> Iterator[tuple[int, str]]:
    """Offsets and the names of their messages, until none comes for so long."""
    channel, start = connection.channel(), {"x-stream-offset": first}
    channel.basic_qos(prefetch_count=PREFETCH)
    for method, properties, body in channel.consume(TIERED, arguments=start, inactivity_timeout=silence_seconds):
        if not method:
            return
        offset, name = properties.headers["x-stream-offset"], body[:-PADDING_BYTES]
        true(body == padded(name), f"the body at offset {offset} of {TIERED} has changed")
        yield offset, name.decode()
        if method.delivery_tag % (PREFETCH // 2) == 0:
            channel.basic_ack(method.delivery_tag, multiple=True)


class Tiered(Workload):
    failures = nodes.FAILURES

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, TIERED)
        self.ledger = self.ledger_of(TIERED)
        self.offsets = Offsets(cluster.history, f"offsets of {TIERED}")
        cluster.witness().ctl("set_policy", "tiered", PATTERN, json.dumps(POLICY), "--apply-to", "streams")
        with cluster.channel(cluster.witness()) as channel:
            channel.queue_declare(TIERED, durable=True, arguments={"x-queue-type": "stream"})

    def write(self, crew: Crew) -> None:
        """At a pace of its own, so that the stream stays short enough to be read often."""
        with nodes.connect(crew.address()) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            while not crew.ended.wait(1) and not crew.resting.is_set():
                for _ in range(WINDOW):
                    message = self.ledger.send("writer")
                    channel.basic_publish("", TIERED, padded(str(message).encode()), PERSISTENT)
                    self.ledger.confirm(message)

    def read(self, crew: Crew) -> None:
        with nodes.connect(crew.address()) as connection:
            for offset, name in messages(connection, self.offsets.next, 3 * nodes.SILENCE_SECONDS):
                self.offsets.read(offset, name)
                self.ledger.receive(TIERED, Message.parse(name), redelivered=False)

    def read_again(self, node: Node, mark: tuple[int, int] | None = None) -> None:
        """Reads from the first message up to a mark of the offsets, by default to the end."""
        count, expected = mark or self.offsets.mark()
        arrived = checksum = 0
        with self.cluster.channel(node) as channel:
            for offset, name in itertools.islice(messages(channel.connection, 0, PATIENCE_SECONDS), count):
                if offset != arrived:
                    self.ledger.give_up("second reader", f"expected offset {arrived} at {node.name}, got {offset}")
                arrived, checksum = arrived + 1, extended(checksum, name)
        if arrived < count:
            self.ledger.give_up("second reader", f"{node.name} has sent only {arrived} of {count} messages")
        if checksum != expected:
            self.ledger.give_up("second reader", f"{node.name} has sent other messages than the first reader got")

    def bytes_of(self, column: str) -> int:
        def listed() -> str | None:
            return dict(self.cluster.table("list_queues", "name", column)).get(TIERED)

        return int(self.cluster.until(listed, f"{column} of {TIERED}"))

    def await_uploads(self, beyond_bytes: int = 0) -> None:
        """Returns when more than so much is tiered, and little is local."""

        def is_tiered() -> bool:
            return self.bytes_of("tiered_bytes") > beyond_bytes and self.bytes_of("local_bytes") <= 4 * LOCAL_BYTES

        self.cluster.until(is_tiered, f"{TIERED} to be uploaded", interval=0.5)
