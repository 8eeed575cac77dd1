"""Kills brokers under stomp.py and Qpid Proton: whatever has got a receipt, or was accepted, must arrive.

    amqp10/kills.py     with posthouse's binary in POSTHOUSE

One broker is killed, and then each node of a cluster in turn, so that the queue's leader is among them. The publishers
move to the next node when theirs fails. In the end pika reads the queue.
"""

import contextlib
import itertools
import logging
import os
import queue
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from typing import Any

import balanced
import brokers
import checks
import pika
import stomp
import stomp.exception
from proton import Delivery, Message, ProtonException
from sessions import dial

QUEUE = "numbers"
WINDOW = 20
# Of each publisher, between two kills.
CONFIRMS = 100
PATIENCE_SECONDS = 120
FAILURES = (OSError, ProtonException, stomp.exception.StompException, queue.Empty)


class Node:
    def __init__(self, membership: dict[str, str], amqp_port: int, stomp_port: int) -> None:
        self.amqp_port, self.stomp_port = amqp_port, stomp_port
        self._flags = {"--amqp": f"127.0.0.1:{amqp_port}", "--stomp": f"127.0.0.1:{stomp_port}", **membership}
        self._flags |= dict.fromkeys(("--mqtt", "--web-mqtt", "--http", "--metrics"), "off")
        self.start()

    def start(self) -> None:
        self._process = balanced.start(os.environ["POSTHOUSE"], self._flags)

    def await_members(self, count: int) -> None:
        checks.until(lambda: brokers.listens(self.amqp_port), "the node listens", PATIENCE_SECONDS)
        ctl = [os.environ["POSTHOUSE"], "ctl", "--data-dir", self._flags["--data-dir"]]
        subprocess.run([*ctl, "await_online_nodes", str(count)], check=True, stdout=subprocess.DEVNULL)

    def kill(self) -> None:
        ended = self._process.poll()
        self._process.kill()
        self._process.wait()
        checks.equal(ended, None, "the exit code of a node before it was killed")

    def connect(self) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.amqp_port, heartbeat=0))


class Publisher(threading.Thread):
    """Publishes window after window, each time through the next node that takes them."""

    def __init__(self, publish: Callable[["Publisher", Node], None], nodes: list[Node]) -> None:
        super().__init__(name=publish.__name__, daemon=True)
        self._publish, self._nodes, self._numbers = publish, nodes, itertools.count()
        self.confirmed, self.is_wanted = set[bytes](), True

    def window(self) -> list[bytes]:
        return [f"{self.name} {next(self._numbers)}".encode() for _ in range(WINDOW)]

    def run(self) -> None:
        for node in itertools.cycle(self._nodes):
            with contextlib.suppress(*FAILURES):
                self._publish(self, node)
            if not self.is_wanted:
                return
            time.sleep(0.05)

    def await_progress(self) -> None:
        count = len(self.confirmed) + CONFIRMS
        checks.until(lambda: len(self.confirmed) >= count, f"{self.name} gets confirms", PATIENCE_SECONDS)


class Receipts(queue.Queue[Any]):
    """Has None when the connection has ended."""

    def on_receipt(self, frame: object) -> None:
        self.put(frame)

    def on_disconnected(self) -> None:
        self.put(None)


def by_stomp(publisher: Publisher, node: Node) -> None:
    connection, receipts = stomp.Connection12([("127.0.0.1", node.stomp_port)], reconnect_attempts_max=1), Receipts()
    connection.set_listener("", receipts)
    connection.connect("guest", "guest")
    while publisher.is_wanted:
        for body in publisher.window():
            connection.send(f"/amq/queue/{QUEUE}", body, persistent="true", receipt=body.decode())
        for _ in range(WINDOW):
            if (frame := receipts.get(timeout=PATIENCE_SECONDS)) is None:
                return
            publisher.confirmed.add(frame.headers["receipt-id"].encode())


def by_amqp10(publisher: Publisher, node: Node) -> None:
    connection = dial(f"127.0.0.1:{node.amqp_port}")
    sender = connection.create_sender(f"/queues/{QUEUE}")
    while publisher.is_wanted:
        sent = [(body, sender.link.send(Message(body, durable=True, inferred=True))) for body in publisher.window()]
        for body, delivery in sent:
            connection.wait(lambda: delivery.settled)  # noqa: B023
            if delivery.remote_state == Delivery.ACCEPTED:
                publisher.confirmed.add(body)
            delivery.settle()


def survive(count: int) -> None:
    ports = iter(brokers.free_ports(3 * count))
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        members = [{"--data-dir": f"{directory}/data"}]
        if count > 1:
            members = balanced.memberships(f"{directory}/data", [next(ports) for _ in range(count)])
        nodes = [Node(membership, next(ports), next(ports)) for membership in members]
        for node in nodes:
            stack.callback(node.kill)
        for node in nodes:
            node.await_members(count)
        with nodes[0].connect() as connection:
            connection.channel().queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"})
        # In a cluster they begin at different nodes: not only a publisher's own node is killed.
        publishers = [Publisher(by_stomp, nodes[1:] + nodes[:1]), Publisher(by_amqp10, nodes[::-1])]
        for publisher in publishers:
            publisher.start()
        for node in nodes:
            await_progress(publishers)
            node.kill()
            if count > 1:
                await_progress(publishers)
            node.start()
            node.await_members(count)
        await_progress(publishers)
        for publisher in publishers:
            publisher.is_wanted = False
            publisher.join()
        expect(nodes[0], set[bytes]().union(*(publisher.confirmed for publisher in publishers)))


def await_progress(publishers: list[Publisher]) -> None:
    for publisher in publishers:
        publisher.await_progress()


def expect(node: Node, missing: set[bytes]) -> None:
    with node.connect() as connection:
        for _, _, body in connection.channel().consume(QUEUE, auto_ack=True, inactivity_timeout=PATIENCE_SECONDS):
            checks.true(body is not None, f"{len(missing)} are lost, among them {next(iter(missing))!r}")
            missing.discard(body)
            if not missing:
                return


def one_broker() -> None:
    survive(1)


def a_cluster() -> None:
    survive(balanced.NODES)


logging.disable()  # The libraries report each connection that fails.
checks.run(one_broker, a_cluster)
