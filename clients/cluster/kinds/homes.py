"""The home node of classic queues is away for long, or for good."""

import contextlib
import time
from collections.abc import Iterator

import pika
from checks import equal, true
from kinds.network import isolated
from nodes import FAILURES, PATIENCE_SECONDS, Node
from pika.adapters.blocking_connection import BlockingChannel
from scene import LONG_PAUSE_SECONDS, Scene, publish, take_all

BODIES = [str(number) for number in range(50)]
# With --timed: after which the names of an absent node's transient queues are free.
FREE_SECONDS = 15
EXPIRING = pika.BasicProperties(delivery_mode=2, expiration="2000")
DELAY_SECONDS = 10


class Consumer:
    """Keeps its deliveries unacknowledged, and notices when the broker ends it."""

    def __init__(self, channel: BlockingChannel, queue: str) -> None:
        self.channel = channel
        self.bodies: set[str] = set()
        channel.basic_consume(queue, lambda _, __, ___, body: self.bodies.add(body.decode()))

    def has_ended(self) -> bool:
        with contextlib.suppress(*FAILURES):
            self.channel.connection.process_data_events()
        return not (self.channel.is_open and self.channel.consumer_tags)


def new_name(scene: Scene) -> str:
    return f"probe-{scene.choose.getrandbits(32):08x}"


@contextlib.contextmanager
def classic_queue(scene: Scene, home: Node, auto_delete: bool = False) -> Iterator[str]:
    """A durable queue of the fault's own."""
    queue = new_name(scene)
    with scene.cluster.channel(home) as channel:
        channel.queue_declare(queue, durable=True, auto_delete=auto_delete)
    await_definitions(scene)
    yield queue
    with scene.cluster.channel(home if home.process else scene.node) as channel:
        channel.queue_delete(queue)


def await_definitions(scene: Scene) -> None:
    """Once the nodes know a later definition, they know all so far."""
    with scene.queue():
        pass


@contextlib.contextmanager
def doomed_channel(scene: Scene) -> Iterator[BlockingChannel]:
    """A channel at the disturbed node, whose connection the fault may end."""
    connection = scene.cluster.until(lambda: scene.node.connect(patient=True), f"a connection to {scene.node.name}")
    yield connection.channel()
    with contextlib.suppress(*FAILURES):
        connection.close()


def killed_for_long(scene: Scene) -> str:
    """Its transient queues are deleted. Messages for its durable queue wait, and their time to live runs."""
    cluster, exclusive, transient = scene.cluster, new_name(scene), new_name(scene)
    with doomed_channel(scene) as owner, cluster.channel(scene.other()) as channel:
        owner.queue_declare(exclusive, exclusive=True)
        owner.queue_declare(transient, auto_delete=True)
        owner.queue_bind(transient, "amq.direct", transient)
        with classic_queue(scene, scene.node) as durable:
            consumer = Consumer(channel.connection.channel(), transient)
            scene.node.kill()
            began = time.monotonic()
            channel.basic_publish("", durable, "expired", EXPIRING)
            publish(channel, durable, BODIES)
            cluster.until(consumer.has_ended, "the consumer of a dead node's transient queue to be cancelled")
            cluster.until(lambda: channel.connection.channel().queue_declare(exclusive, exclusive=True), "a free name")
            seconds = time.monotonic() - began
            true(seconds <= FREE_SECONDS or not scene.is_timed, f"the names were free only after {seconds:.1f} s")
            channel.queue_declare(transient, auto_delete=True)
            channel.basic_publish("amq.direct", transient, "by the old binding")
            publish(channel, transient, BODIES)
            scene.node.start()
            cluster.await_members()
            equal(take_all(channel, transient), BODIES, "messages of a transient queue that was declared again")
            equal(take_all(channel, durable), BODIES, "messages that were buffered for a dead node")
    return f"names were free after {seconds:.1f} s"


def cut_off_with_subscribers(scene: Scene) -> str:
    """It confirms nothing for other nodes' queues. Its clients miss nothing in silence, and take no queue with them."""
    cluster, home, exclusive = scene.cluster, scene.other(), new_name(scene)
    with (
        doomed_channel(scene) as owner,
        doomed_channel(scene) as reader,
        cluster.channel(scene.node) as behind,
        cluster.channel(home) as ahead,
    ):
        owner.queue_declare(exclusive, exclusive=True)
        subscriber = Consumer(owner, exclusive)
        with classic_queue(scene, home, auto_delete=True) as kept, classic_queue(scene, home) as distant:
            consumer = Consumer(reader, kept)
            publish(ahead, kept, BODIES)
            cluster.until(lambda: consumer.has_ended() or consumer.bodies, "a first delivery")
            with isolated(scene):
                confirm = scene.aside(publish, behind, distant, ["from the minority"])
                publish(ahead, exclusive, BODIES)
                scene.others_go_on(scene.choose.uniform(0, LONG_PAUSE_SECONDS))
                true(not confirm.done(), "a node without a majority has answered a publish for another node's queue")
                cluster.until(
                    lambda: ahead.queue_declare(kept, passive=True).method.message_count == len(BODIES),
                    "the messages of a durable auto-delete queue whose consumer is cut off",
                )
            confirm.result(PATIENCE_SECONDS)
            equal(take_all(behind, distant), ["from the minority"], "messages that were confirmed after a cut")
        cluster.until(lambda: subscriber.has_ended() or subscriber.bodies == set(BODIES), "messages or a cancellation")
        return "the subscriber was cancelled" if subscriber.has_ended() else "the subscriber got everything"


def lost_with_buffered_messages(scene: Scene) -> str:
    """Whether it is forgotten or replaced, its durable queue keeps what another node has confirmed meanwhile."""
    cluster, node, is_forgotten = scene.cluster, scene.node, scene.choose.random() < 0.5
    with classic_queue(scene, node) as queue, cluster.channel(scene.other()) as channel:
        node.kill()
        publish(channel, queue, BODIES)
        if is_forgotten:
            cluster.forget(node, at=scene.other())
        node.wipe()
        cluster.join(node)
        equal(take_all(channel, queue), BODIES, "messages that were buffered for a lost node")
    return "it was forgotten" if is_forgotten else "it was replaced"


def retired_with_scheduled_messages(scene: Scene) -> None:
    """Before it is forgotten it is drained, and hands on what was scheduled through it for another node's queue."""
    cluster, node, home = scene.cluster, scene.node, scene.other()
    with classic_queue(scene, home) as queue:
        later = pika.BasicProperties(delivery_mode=2, headers={"x-deliver-at": int(time.time() + DELAY_SECONDS) * 1000})
        with cluster.channel(node) as channel:
            for body in BODIES:
                channel.basic_publish("", queue, body, later)
        node.ctl("drain")
        cluster.forget(node, at=home)
        node.wipe()
        cluster.join(node)
        with cluster.channel(home) as channel:
            consumer = Consumer(channel, queue)
            cluster.until(lambda: not consumer.has_ended() and consumer.bodies == set(BODIES), "the scheduled messages")
