"""One interface to pika, Qpid Proton and stomp.py. A call that returns has succeeded."""

import abc
import collections
import contextlib
import itertools
import logging
import queue as queues
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import nodes
import pika
import proton
import stomp
from proton.handlers import TransactionHandler
from proton.utils import BlockingConnection
from workloads.crew import CALL_SECONDS

FAILURES = (*nodes.FAILURES, proton.ProtonException, stomp.exception.StompException, queues.Empty)
PREFETCH = 10
PERSISTENT = pika.BasicProperties(delivery_mode=2)

logging.disable()  # The libraries report each connection that fails.


class Delivery(NamedTuple):
    queue: str
    body: str
    redelivered: bool
    handle: Any


class Session(abc.ABC):
    """Between `begin` and `end`, `send` and `acknowledge` belong to the transaction."""

    # Chooses a node, for a client that fails over by itself.
    another_address: Callable[[], str]

    @abc.abstractmethod
    def __init__(self, address: str) -> None: ...

    @abc.abstractmethod
    def publish(self, queue: str, bodies: list[str]) -> Iterator[str]:
        """Yields those that are confirmed."""

    @abc.abstractmethod
    def subscribe(self, queue: str) -> None: ...

    @abc.abstractmethod
    def receive(self, seconds: float) -> Delivery | None: ...

    @abc.abstractmethod
    def acknowledge(self, delivery: Delivery) -> None: ...

    @abc.abstractmethod
    def begin(self) -> None: ...

    @abc.abstractmethod
    def send(self, queue: str, body: str) -> None: ...

    @abc.abstractmethod
    def end(self, commits: bool) -> None: ...

    @abc.abstractmethod
    def close(self) -> None: ...


class Amqp091(Session):
    def __init__(self, address: str) -> None:
        self.connection = nodes.connect(address)
        self.channel, self.confirming = self.connection.channel(), self.connection.channel()
        self.confirming.confirm_delivery()
        self.channel.basic_qos(prefetch_count=PREFETCH)
        self.deliveries, self.subscriptions = collections.deque[Delivery](), 0

    def publish(self, queue: str, bodies: list[str]) -> Iterator[str]:
        for body in bodies:
            self.confirming.basic_publish("", queue, body, PERSISTENT)
            yield body

    def subscribe(self, queue: str) -> None:
        def take(_: object, method: pika.spec.Basic.Deliver, __: object, body: bytes) -> None:
            self.deliveries.append(Delivery(queue, body.decode(), method.redelivered, method.delivery_tag))

        self.channel.basic_consume(queue, take)
        self.subscriptions += 1

    def receive(self, seconds: float) -> Delivery | None:
        if not self.deliveries:
            self.connection.process_data_events(seconds)
        if self.channel.is_closed or len(self.channel.consumer_tags) < self.subscriptions:
            raise ConnectionResetError("a consumer is cancelled")
        return self.deliveries.popleft() if self.deliveries else None

    def acknowledge(self, delivery: Delivery) -> None:
        self.channel.basic_ack(delivery.handle)

    def begin(self) -> None:
        self.channel.tx_select()

    def send(self, queue: str, body: str) -> None:
        self.channel.basic_publish("", queue, body, PERSISTENT)

    def end(self, commits: bool) -> None:
        (self.channel.tx_commit if commits else self.channel.tx_rollback)()

    def close(self) -> None:
        self.connection.close()


class Amqp10(Session):
    def __init__(self, address: str) -> None:
        login = {"user": "guest", "password": "guest", "allowed_mechs": "PLAIN", "allow_insecure_mechs": True}
        self.connection = BlockingConnection(f"amqp://{address}:5672", timeout=CALL_SECONDS, **login)
        self.senders: dict[str, Any] = {}
        self.receivers: dict[str, Any] = {}
        self.transaction: Any = None

    def link_to(self, queue: str) -> proton.Sender:
        if queue not in self.senders:
            self.senders[queue] = self.connection.create_sender(f"/queues/{queue}", name=f"to {queue}")
        return self.senders[queue].link

    def outcome(self, delivery: proton.Delivery) -> object:
        self.connection.wait(lambda: delivery.remote_state)
        return delivery.remote_state

    def publish(self, queue: str, bodies: list[str]) -> Iterator[str]:
        sent = {body: self.link_to(queue).send(proton.Message(body, durable=True)) for body in bodies}
        for body, delivery in sent.items():
            if self.outcome(delivery) == proton.Delivery.ACCEPTED:
                yield body
            delivery.settle()

    def subscribe(self, queue: str) -> None:
        self.receivers[queue] = self.connection.create_receiver(f"/queues/{queue}", PREFETCH)

    def receive(self, seconds: float) -> Delivery | None:
        with contextlib.suppress(proton.Timeout):
            self.connection.wait(lambda: any(it.fetcher.has_message for it in self.receivers.values()), seconds)
        for queue, receiver in self.receivers.items():
            if receiver.fetcher.has_message:
                message, handle = receiver.fetcher.incoming.popleft()
                return Delivery(queue, message.body, not message.first_acquirer, handle)
        return None

    def acknowledge(self, delivery: Delivery) -> None:
        if self.transaction:
            self.transaction.accept(delivery.handle)
        else:
            delivery.handle.update(proton.Delivery.ACCEPTED)
            delivery.handle.settle()

    def begin(self) -> None:
        self.transaction = self.connection.container.declare_transaction(self.connection.conn, TransactionHandler())
        self.connection.wait(lambda: self.transaction.id)

    def send(self, queue: str, body: str) -> None:
        delivery = self.transaction.send(self.link_to(queue), proton.Message(body, durable=True))
        self.outcome(delivery)
        delivery.settle()

    def end(self, commits: bool) -> None:
        transaction, self.transaction = self.transaction, None
        transaction.discharge(failed=not commits)
        if self.outcome(transaction._discharge) != proton.Delivery.ACCEPTED:
            raise ConnectionRefusedError(str(transaction._discharge.remote.condition))

    def close(self) -> None:
        self.connection.close()


class Stomp(Session):
    def __init__(self, address: str) -> None:
        self.connection = stomp.Connection12([(address, nodes.STOMP)], reconnect_attempts_max=1)
        # Both get None when the connection has ended.
        self.receipts, self.deliveries = queues.Queue[str | None](), queues.Queue[Delivery | None]()
        self.numbers, self.error = itertools.count(), ""
        self.transaction: str | None = None
        self.connection.set_listener("", self)
        self.connection.connect("guest", "guest")

    def on_receipt(self, frame: stomp.utils.Frame) -> None:
        self.receipts.put(frame.headers["receipt-id"])

    def on_message(self, frame: stomp.utils.Frame) -> None:
        said = frame.headers
        self.deliveries.put(Delivery(said["subscription"], frame.body, said.get("redelivered") == "true", said["ack"]))

    def on_error(self, frame: stomp.utils.Frame) -> None:
        self.error = frame.body

    def on_disconnected(self) -> None:
        self.receipts.put(None)
        self.deliveries.put(None)

    def receipt(self) -> str:
        if receipt := self.receipts.get(timeout=CALL_SECONDS):
            return receipt
        raise ConnectionResetError(self.error)

    def publish(self, queue: str, bodies: list[str]) -> Iterator[str]:
        for body in bodies:
            self.connection.send(f"/amq/queue/{queue}", body, persistent="true", receipt=body)
        for _ in bodies:
            yield self.receipt()

    def subscribe(self, queue: str) -> None:
        self.connection.subscribe(f"/amq/queue/{queue}", queue, "client-individual", {"prefetch-count": PREFETCH})

    def receive(self, seconds: float) -> Delivery | None:
        with contextlib.suppress(queues.Empty):
            if delivery := self.deliveries.get(timeout=seconds):
                return delivery
            raise ConnectionResetError(self.error)
        return None

    def acknowledge(self, delivery: Delivery) -> None:
        self.connection.ack(delivery.handle, self.transaction)

    def begin(self) -> None:
        self.transaction = self.connection.begin(f"t{next(self.numbers)}")

    def send(self, queue: str, body: str) -> None:
        self.connection.send(f"/amq/queue/{queue}", body, persistent="true", transaction=self.transaction)

    def end(self, commits: bool) -> None:
        transaction, self.transaction = self.transaction, None
        (self.connection.commit if commits else self.connection.abort)(transaction, receipt=transaction)
        self.receipt()

    def close(self) -> None:
        # The library's own thread may take the socket away at any moment.
        with contextlib.suppress(AttributeError):
            self.connection.transport.disconnect_socket()
