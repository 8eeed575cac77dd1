"""What a fault has to work with."""

import contextlib
import dataclasses
import random
import time
from collections.abc import Iterable, Iterator

from checks import equal, true
from cluster import Cluster, aside
from drives import HAS_POWER_CUTS
from nodes import PATIENCE_SECONDS, Node, cut_power
from pika.adapters.blocking_connection import BlockingChannel
from work import PERSISTENT, QUORUM, Clients, on_all

PAUSE_SECONDS = 3
# Nodes give up a link after five seconds of silence.
LONG_PAUSE_SECONDS = 8


@dataclasses.dataclass
class Scene:
    """A fault leaves the cluster with its founders, all running."""

    cluster: Cluster
    clients: Clients
    choose: random.Random
    # Whether promised times are checked.
    is_timed: bool
    # The one that is disturbed. A fault may choose another.
    node: Node
    # Another, with which something is wrong throughout.
    ailing: Node | None = None

    @property
    def others(self) -> list[Node]:
        return [other for other in self.cluster.founders if other is not self.node]

    def other(self) -> Node:
        return self.choose.choice(self.others or [self.node])

    def wait(self, at_most: float = PAUSE_SECONDS) -> None:
        time.sleep(self.choose.uniform(0, at_most))

    def others_go_on(self, seconds: float = PAUSE_SECONDS) -> None:
        """Lets the fault last so long, and until the publishers at the other nodes get confirms in spite of it."""
        time.sleep(seconds)
        self.clients.await_confirms(self.others)

    def crash(self, node: Node) -> str:
        """Ends a node without warning, and says how."""
        if self.choose.random() < 0.5 and HAS_POWER_CUTS:
            cut_power(node)
            return "power cut"
        node.kill()
        return "kill"

    def publish(self, queue: str, bodies: Iterable[str]) -> None:
        with self.cluster.channel(self.node) as channel:
            publish(channel, queue, bodies)

    aside = staticmethod(aside)

    @contextlib.contextmanager
    def queue(self, bodies: Iterable[str] = (), arguments: dict[str, object] | None = None) -> Iterator[str]:
        """A quorum queue of the fault's own, with these messages and a replica on each founder."""
        queue = f"probe-{self.choose.getrandbits(32):08x}"
        with self.cluster.channel(self.other()) as channel:
            channel.queue_declare(queue, durable=True, arguments=on_all(self.cluster, QUORUM | (arguments or {})))
            publish(channel, queue, bodies)
        for node in self.cluster.members:
            self.cluster.until(lambda: queue in node.ctl("list_queues", "name"), f"{queue} at {node.name}")
        yield queue
        with self.cluster.channel(self.other()) as channel:
            channel.queue_delete(queue)

    def expect(self, queue: str, bodies: list[str], what: str) -> None:
        """A client of the node finds these messages in the queue, and no others."""
        with self.cluster.channel(self.node) as channel:
            taken = take_all(channel, queue)
        equal([body[:40] for body in taken], [body[:40] for body in bodies], what)
        true(taken == bodies, f"{what}: a body has changed")

    def expect_in_replica(self, queue: str, bodies: list[str], what: str) -> None:
        with self.cluster.led_by(self.node, queue):
            self.expect(queue, bodies, what)


def publish(channel: BlockingChannel, queue: str, bodies: Iterable[str]) -> None:
    for body in bodies:
        channel.basic_publish("", queue, body, PERSISTENT)


def take_all(channel: BlockingChannel, queue: str) -> list[str]:
    """The bodies in a queue, without the copies that say so: the leader may change at any time."""
    end, bodies = "the end", []
    publish(channel, queue, [end])
    for method, _, body in channel.consume(queue, inactivity_timeout=PATIENCE_SECONDS):
        true(method, f"expected another delivery from {queue}, after {bodies}")
        channel.basic_ack(method.delivery_tag)
        if body.decode() == end:
            break
        if not (method.redelivered and body.decode() in bodies):
            bodies.append(body.decode())
    channel.cancel()
    return bodies
