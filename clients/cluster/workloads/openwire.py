"""A session of OpenWire, for which Python has no library. It speaks version 12 without any option of the encoding.

Like ActiveMQ's client with `failover:`, it sends its unconfirmed messages again through another node.
"""

import collections
import contextlib
import itertools
import select
import socket
import struct
import time
import uuid
from collections.abc import Iterator

import nodes
from workloads.crew import CALL_SECONDS
from workloads.sessions import PREFETCH, Delivery, Session

WIRE_FORMAT, CONNECTION, SESSION, CONSUMER, TRANSACTION = 1, 3, 4, 5, 7
CONNECTION_ERROR, DISPATCH, ACK, BYTES_MESSAGE, RESPONSE, EXCEPTION = 16, 21, 22, 24, 30, 31
QUEUE, MESSAGE_ID, TRANSACTION_ID = 100, 110, 111
CONNECTION_ID, SESSION_ID, CONSUMER_ID, PRODUCER_ID = 120, 121, 122, 123
BEGIN, COMMIT, ROLLBACK = 0, 2, 4
INDIVIDUAL_ACK = 4
NULL = FALSE = b"\0"
TRUE = b"\1"


def text(value: str) -> bytes:
    return struct.pack(f">?H{len(value)}s", True, len(value), value.encode("ascii"))


def structure(code: int, *fields: bytes) -> bytes:
    return b"".join((TRUE, bytes([code]), *fields))


class Fields:
    """Reads the fields of a command, in order."""

    def __init__(self, frame: bytes) -> None:
        self.frame, self.at = frame, 0

    def take(self, count: int) -> bytes:
        self.at += count
        return self.frame[self.at - count : self.at]

    def number(self, size: int) -> int:
        return int.from_bytes(self.take(size), "big", signed=True)

    def sized(self, size: int) -> bytes:
        return self.take(self.number(size)) if self.number(1) else b""

    def text(self) -> str:
        return self.sized(2).decode()

    def structure(self) -> bytes:
        """Returns a destination or an id as it is encoded."""
        start = self.at
        if self.number(1):
            code = self.number(1)
            self.text()
            if code == MESSAGE_ID:
                self.structure()
            self.take(16 if code in (MESSAGE_ID, CONSUMER_ID, PRODUCER_ID) else 0)
        return self.frame[start : self.at]


class OpenWire(Session):
    def __init__(self, address: str) -> None:
        self.name, self.numbers = f"ID:{uuid.uuid4().hex}:1", itertools.count(1)
        self.connection_id = structure(CONNECTION_ID, text(self.name))
        self.consumers: dict[bytes, str] = {}
        self.deliveries = collections.deque[Delivery]()
        self.answers: dict[int, str | None] = {}
        self.transaction = NULL
        # What the open transaction has acknowledged. After a rollback the broker leaves that with its consumer.
        self.held: list[Delivery] = []
        self.connect(address, is_reconnect=False)

    def connect(self, address: str, is_reconnect: bool) -> None:
        self.socket = socket.create_connection((address, nodes.OPENWIRE), CALL_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.write(bytes([WIRE_FORMAT]) + b"ActiveMQ" + struct.pack(">i?", 12, False))
        login = (self.connection_id, text(self.name), text("guest"), text("guest"), NULL)
        self.call(CONNECTION, *login, FALSE * 3, TRUE, bytes([is_reconnect]), NULL)
        self.call(SESSION, structure(SESSION_ID, text(self.name), struct.pack(">q", 1)))

    def write(self, frame: bytes) -> None:
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)

    def command(self, code: int, *fields: bytes, is_awaited: bool = False) -> int:
        number = next(self.numbers)
        self.write(b"".join((struct.pack(">Bi?", code, number, is_awaited), *fields)))
        return number

    def call(self, code: int, *fields: bytes) -> None:
        if error := self.answer(self.command(code, *fields, is_awaited=True)):
            raise ConnectionRefusedError(error)

    def answer(self, number: int) -> str | None:
        """Returns the exception, if the command has failed."""
        deadline = time.monotonic() + CALL_SECONDS
        while number not in self.answers:
            if time.monotonic() > deadline:
                raise TimeoutError(f"command {number} has no response")
            self.read()
        return self.answers.pop(number)

    def read_exactly(self, count: int) -> bytes:
        received = b""
        while len(received) < count:
            more = self.socket.recv(count - len(received))
            if not more:
                raise ConnectionResetError("the broker has closed the connection")
            received += more
        return received

    def read(self) -> None:
        fields = Fields(self.read_exactly(int.from_bytes(self.read_exactly(4), "big")))
        code = fields.take(6)[0]
        if code in (RESPONSE, EXCEPTION):
            number = fields.number(4)
            self.answers[number] = exception_in(fields) if code == EXCEPTION else None
        elif code == CONNECTION_ERROR:
            raise ConnectionAbortedError(exception_in(fields))
        elif code == DISPATCH:
            self.deliveries.append(self.delivery_in(fields))

    def delivery_in(self, fields: Fields) -> Delivery:
        consumer, destination = fields.structure(), fields.structure()
        fields.take(7)
        *_, message_id, _ = (fields.structure() for _ in range(6))
        fields.text(), fields.take(4), fields.text(), fields.take(10)  # The group, up to the priority.
        fields.structure(), fields.take(8), fields.text()  # The address for replies, the time and the type.
        body, redeliveries = fields.sized(4), int.from_bytes(fields.frame[-4:], "big")
        return Delivery(self.consumers[consumer], body.decode(), redeliveries > 0, (destination, consumer, message_id))

    def message(self, queue: str, body: str) -> bytes:
        producer = structure(PRODUCER_ID, text(self.name), struct.pack(">qq", 1, 1))
        message_id = structure(MESSAGE_ID, NULL, producer, struct.pack(">qq", next(self.numbers), 0))
        ids = producer + structure(QUEUE, text(queue)) + self.transaction + NULL + message_id + NULL
        # No group and no correlation id; persistent and of priority 4, without times, reply address or type.
        properties = bytes(6) + struct.pack(">?qB", True, 0, 4) + bytes(10)
        return ids + properties + struct.pack(">?i", True, len(body)) + body.encode("ascii") + bytes(38)

    def publish(self, queue: str, bodies: list[str]) -> Iterator[str]:
        unconfirmed = {body: self.message(queue, body) for body in bodies}
        try:
            yield from self.confirmed(unconfirmed)
        except OSError:
            self.close()
            self.connect(self.another_address(), is_reconnect=True)
            yield from self.confirmed(unconfirmed)
            raise  # Its consumers have ended.

    def confirmed(self, unconfirmed: dict[str, bytes]) -> Iterator[str]:
        sent = {body: self.command(BYTES_MESSAGE, message, is_awaited=True) for body, message in unconfirmed.items()}
        for body, number in sent.items():
            error = self.answer(number)
            del unconfirmed[body]
            if not error:
                yield body

    def subscribe(self, queue: str) -> None:
        consumer = structure(CONSUMER_ID, text(self.name), struct.pack(">qq", 1, next(self.numbers)))
        self.consumers[consumer] = queue
        self.call(CONSUMER, consumer, FALSE, structure(QUEUE, text(queue)), struct.pack(">i", PREFETCH), bytes(18))

    def receive(self, seconds: float) -> Delivery | None:
        deadline = time.monotonic() + seconds
        while not self.deliveries and select.select([self.socket], [], [], max(deadline - time.monotonic(), 0))[0]:
            self.read()
        return self.deliveries.popleft() if self.deliveries else None

    def acknowledge(self, delivery: Delivery) -> None:
        destination, consumer, message_id = delivery.handle
        named = (bytes([INDIVIDUAL_ACK]), message_id, message_id, struct.pack(">i", 1))
        self.command(ACK, destination, self.transaction, consumer, *named, NULL)
        if self.transaction != NULL:
            self.held.append(delivery._replace(redelivered=True))

    def begin(self) -> None:
        self.transaction = structure(TRANSACTION_ID, struct.pack(">q", next(self.numbers)), self.connection_id)
        self.command(TRANSACTION, self.connection_id, self.transaction, bytes([BEGIN]))

    def send(self, queue: str, body: str) -> None:
        self.command(BYTES_MESSAGE, self.message(queue, body))

    def end(self, commits: bool) -> None:
        transaction, self.transaction = self.transaction, NULL
        held, self.held = self.held, []
        self.call(TRANSACTION, self.connection_id, transaction, bytes([COMMIT if commits else ROLLBACK]))
        if not commits:
            self.deliveries.extendleft(reversed(held))

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self.socket.close()


def exception_in(fields: Fields) -> str:
    fields.take(1)
    return f"{fields.text()}: {fields.text()}"
