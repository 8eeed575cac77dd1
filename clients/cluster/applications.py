"""Ordinary applications reach a cluster through a load balancer, while each node in turn is killed, drained and cut.

They are a pika producer and consumer of a classic and of a quorum queue, and a Celery caller and worker. All know one
address, and only connect again. Whatever was confirmed must arrive, and the worker must not exit. The broker's binary
is in POSTHOUSE. Without POSTHOUSE_LONG only one of the nodes is disturbed.
"""

import contextlib
import itertools
import os
import pathlib
import random
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "lib"))
import amqp
import hosts
import kombu
import pika
from checks import equal
from cluster import Cluster, running
from history import History, Message
from kinds.network import cut
from ledger import Ledger
from nodes import FAILURES, Node, connect
from pika.adapters.blocking_connection import BlockingChannel
from relay import Relay
from tasks import NOTES, app, note

BALANCER, AMQP = "127.0.0.1", 5672
INTERVAL_SECONDS = 0.05
# So long that the other nodes delete the absent one's transient and exclusive queues.
OUTAGE_SECONDS = 13
DRAINED_SECONDS = 2


class PikaApplication:
    def __init__(self, history: History, queue_type: str) -> None:
        self.queue_type, self.name = queue_type, f"pika-{queue_type}"
        self.ledger, self.connections = Ledger(history, self.name, self.name), itertools.count()

    @contextlib.contextmanager
    def channel(self) -> Iterator[BlockingChannel]:
        with connect(BALANCER) as connection:
            channel = connection.channel()
            channel.queue_declare(self.name, durable=True, arguments={"x-queue-type": self.queue_type})
            yield channel

    def produce(self) -> None:
        with self.channel() as channel:
            channel.confirm_delivery()
            publisher = f"connection{next(self.connections)}"
            while True:
                message = self.ledger.send(publisher, is_one_connection=True)
                channel.basic_publish("", self.name, str(message), pika.BasicProperties(delivery_mode=2))
                self.ledger.confirm(message)
                time.sleep(INTERVAL_SECONDS)

    def consume(self) -> None:
        with self.channel() as channel:
            channel.basic_qos(prefetch_count=20)
            for method, _, body in channel.consume(self.name):
                self.ledger.receive(self.name, Message.parse(body.decode()), method.redelivered)
                channel.basic_ack(method.delivery_tag)


class CeleryApplication:
    """Celery repeats a call that was not confirmed, so a task may run twice."""

    name = "celery"

    def __init__(self, history: History, directory: pathlib.Path) -> None:
        self.ledger, self.notes, self.read_lines = Ledger(history, self.name, self.name), directory / "celery-notes", 0
        self.notes.touch()
        worker = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--concurrency=1", "--loglevel=info"]
        with open(directory / "celery-log", "w") as log:
            self.worker = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", *worker],
                cwd=pathlib.Path(__file__).parent,
                env={**os.environ, NOTES: str(self.notes)},
                stdout=log,
                stderr=log,
            )

    def produce(self) -> None:
        message = self.ledger.send("caller")
        note.delay(str(message))
        self.ledger.confirm(message)

    def consume(self) -> None:
        equal(self.worker.poll(), None, "exit code of the Celery worker")
        for line in self.notes.read_text().split("\n")[self.read_lines : -1]:
            self.ledger.receive(self.name, Message.parse(line), redelivered=True)
            self.read_lines += 1


Application = PikaApplication | CeleryApplication


def killed(_: Cluster, node: Node) -> None:
    node.kill()
    time.sleep(OUTAGE_SECONDS)
    node.start()


def drained(_: Cluster, node: Node) -> None:
    node.ctl("drain")
    time.sleep(DRAINED_SECONDS)
    node.ctl("revive")


def cut_off(cluster: Cluster, node: Node) -> None:
    with cut((node, other) for other in cluster.others(node)):
        time.sleep(OUTAGE_SECONDS)


def repeat(cluster: Cluster, work: Callable[[], None]) -> None:
    try:
        while True:
            with contextlib.suppress(*FAILURES, amqp.AMQPError, kombu.exceptions.OperationalError):
                work()
            time.sleep(INTERVAL_SECONDS)
    except Exception as violation:
        cluster.violations.append(violation)


def await_progress(cluster: Cluster, application: Application) -> None:
    """Returns when a further message is confirmed, and all up to it have arrived."""
    ledger, confirmed = application.ledger, application.ledger.confirmed
    cluster.until(lambda: ledger.confirmed > confirmed, f"a confirm for {application.name}")
    missing = ledger.missing()
    cluster.until(lambda: not missing & ledger.missing(), f"{len(missing)} confirmed messages of {application.name}")


def await_all(cluster: Cluster, applications: list[Application]) -> None:
    cluster.await_members()
    for application in applications:
        await_progress(cluster, application)

    def ping() -> bool:
        """It needs the worker's own transient queue."""
        with app.connection_for_write() as connection:
            return bool(app.control.ping(connection=connection, limit=1, timeout=3))

    cluster.until(ping, "the Celery worker to answer a ping")


def main() -> None:
    hosts.isolate()
    with running() as cluster:
        Relay((BALANCER, AMQP), [(node.host.address, AMQP) for node in cluster.founders])
        applications: list[Application] = [PikaApplication(cluster.history, kind) for kind in ("classic", "quorum")]
        applications.append(CeleryApplication(cluster.history, cluster.directory))
        for application in applications:
            for work in (application.produce, application.consume):
                threading.Thread(target=repeat, args=(cluster, work), daemon=True).start()
        await_all(cluster, applications)
        nodes = cluster.founders if os.environ.get("POSTHOUSE_LONG") else [random.choice(cluster.founders)]
        for fault, node in itertools.product((killed, drained, cut_off), nodes):
            node.note(fault.__name__)
            fault(cluster, node)
            await_all(cluster, applications)
            print(f"ok {node.name} {fault.__name__}", flush=True)
        for application in applications:
            print(f"ok {application.name}: {application.ledger.confirmed} messages, {application.ledger.copies} copies")


if __name__ == "__main__":
    main()
