"""Clients of AMQP 0-9-1, AMQP 1.0, STOMP, MQTT and the stream protocol that work on whole batches.

A library would need a core for the soak's rate. These clients join prebuilt frames, and find deliveries by their
bodies. They raise `Refusal` when the broker says no, and `OSError` for what a fault or a change of leader can cause.
"""

import re
import socket
import struct
from collections.abc import Iterator
from typing import Any, NamedTuple, Self

import frames
import nodes
import pika.frame
import wire
from frames import Key, array, sized, text
from pika import spec
from proton import Data, Described, symbol, uint, ulong

PADDING = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWX>"
# The number of a batch, and the place in it.
BODY = re.compile(rb"<(\d{8})(\d{4})" + PADDING)
PREFETCH = 2000
# Every body fits into one frame.
FRAME_BYTES = 1 << 20
SILENCE_SECONDS = 10

Bodies = list[bytes]
# Pieces of input with whole bodies. Each is acknowledged when the next one is asked for.
Deliveries = Iterator[bytes]


def bodies_of(batch: int, count: int) -> Bodies:
    """Each has 64 bytes."""
    template = b"<%08d%%04d" % batch + PADDING
    return [template % place for place in range(count)]


class Refusal(Exception):
    """The broker has refused a request, and not for lack of a leader."""


class Login(NamedTuple):
    """A user's password is the user's name."""

    address: str
    vhost: str
    user: str

    @property
    def plain(self) -> bytes:
        return f"\0{self.user}\0{self.user}".encode()


class Connection:
    def __init__(self, login: Login, port: int) -> None:
        self.login, self.input = login, bytearray()
        self.socket = socket.create_connection((login.address, port), SILENCE_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def fill(self) -> None:
        if not (more := self.socket.recv(1 << 16)):
            raise ConnectionError(f"the broker has closed the connection after {bytes(self.input[-200:])!r}")
        self.input += more

    def take(self, count: int) -> bytes:
        while len(self.input) < count:
            self.fill()
        taken = bytes(self.input[:count])
        del self.input[:count]
        return taken

    def take_sized(self) -> bytes:
        return self.take(int.from_bytes(self.take(4)))

    def take_through_last(self, end: bytes) -> bytes:
        while (at := self.input.rfind(end)) < 0:
            self.fill()
        return self.take(at + len(end))


class Amqp(Connection):
    # The codes of a node that stops, and of a queue whose node is away.
    PASSING = (320, 404, 541)

    def __init__(self, login: Login, name: str) -> None:
        super().__init__(login, nodes.LISTENERS["amqp"])
        self.sent = 0
        self.socket.sendall(b"AMQP\0\0\x09\x01")
        self.method()
        properties = {"connection_name": name, "capabilities": {"connection.blocked": True}}
        self.call(spec.Connection.StartOk(properties, response=login.plain), 0)
        self.send(spec.Connection.TuneOk(1, FRAME_BYTES, 60), 0)
        self.call(spec.Connection.Open(login.vhost), 0)
        self.call(spec.Channel.Open())
        self.call(spec.Confirm.Select())

    def send(self, method: object, channel: int = 1) -> None:
        self.socket.sendall(pika.frame.Method(channel, method).marshal())

    def call(self, method: object, channel: int = 1) -> None:
        self.send(method, channel)
        self.method()

    def method(self) -> pika.amqp_object.Method:
        head = self.take(7)
        _, frame = pika.frame.decode_frame(head + self.take(int.from_bytes(head[3:]) + 1))
        if isinstance(frame, pika.frame.Heartbeat):
            return self.method()
        if getattr(frame.method, "reply_code", 0) in self.PASSING:
            raise ConnectionError(frame.method)
        if frame.method.NAME.endswith(("Close", "Blocked", "Nack")):
            raise Refusal(frame.method)
        return frame.method

    @staticmethod
    def head(queue: str, size: int, headers: dict[str, object] | None) -> bytes:
        """What comes before a body of this size."""
        method = pika.frame.Method(1, spec.Basic.Publish(routing_key=queue))
        header = pika.frame.Header(1, size, spec.BasicProperties(delivery_mode=2, headers=headers))
        return b"".join([method.marshal(), header.marshal(), struct.pack(">BHI", 3, 1, size)])

    def publish(self, queue: str, bodies: Bodies, headers: dict[str, object] | None = None) -> None:
        head = self.head(queue, len(bodies[0]), headers)
        self.publish_framed([head + body for body in bodies])

    def publish_framed(self, messages: list[bytes]) -> None:
        self.socket.sendall(b"\xce".join([*messages, b""]))
        first, self.sent = self.sent + 1, self.sent + len(messages)
        tags = set(range(first, self.sent + 1))
        while tags:
            ack = self.method()
            tags.difference_update(range(first if ack.multiple else ack.delivery_tag, ack.delivery_tag + 1))

    def consume(self, queue: str) -> Deliveries:
        self.call(spec.Basic.Qos(prefetch_count=PREFETCH))
        self.call(spec.Basic.Consume(queue=queue))
        tag = 0
        while True:
            yield (piece := self.take_through_last(PADDING))
            tag += piece.count(PADDING)
            self.send(spec.Basic.Ack(tag, multiple=True))


def described(code: int, *fields: object) -> Described:
    return Described(ulong(code), list(fields))


class Amqp10(Connection):
    OPEN, BEGIN, ATTACH, FLOW, TRANSFER, DISPOSITION, DETACH, END, CLOSE = range(0x10, 0x19)
    ACCEPTED, REJECTED, SOURCE, TARGET, SASL_INIT, SASL_OUTCOME = 0x24, 0x25, 0x28, 0x29, 0x41, 0x44
    WINDOW = uint(1 << 30)

    def __init__(self, login: Login, name: str) -> None:
        super().__init__(login, nodes.LISTENERS["amqp"])
        self.name, self.sent, self.allowed = name, 0, 0
        self.greet(3)
        self.send(self.SASL_INIT, symbol("PLAIN"), login.plain)
        self.expect(self.SASL_OUTCOME)
        self.greet(0)
        self.send(self.OPEN, name, f"vhost:{login.vhost}")
        self.send(self.BEGIN, None, uint(0), self.WINDOW, self.WINDOW)
        self.first_transfer = self.expect(self.BEGIN)[1]

    def greet(self, layer: int) -> None:
        self.socket.sendall(b"AMQP%c\x01\0\0" % layer)
        self.take(8)

    def send(self, code: int, *fields: object) -> None:
        data = Data()
        data.put_object(described(code, *fields))
        encoded = data.encode()
        self.socket.sendall(struct.pack(">IBBH", len(encoded) + 8, 2, code == self.SASL_INIT, 0) + encoded)

    def expect(self, wanted: int) -> list[Any]:
        while True:
            data = Data()
            data.decode(self.take(int.from_bytes(self.take(8)[:4]) - 8))
            performative = data.get_object()
            code, fields = performative.descriptor, list(performative.value)
            if code in (self.DETACH, self.END, self.CLOSE):
                raise (Refusal if "limit" in str(fields) else ConnectionError)(fields)
            if code == self.FLOW and len(fields) > 6 and fields[6] is not None:
                self.allowed = fields[5] + fields[6]
            if code == wanted:
                return fields

    def attach(self, queue: str, receives: bool) -> list[Any]:
        source, target = (f"/queues/{queue}", None) if receives else (None, f"/queues/{queue}")
        ends = described(self.SOURCE, source), described(self.TARGET, target)
        self.send(self.ATTACH, self.name, uint(0), receives, None, None, *ends, None, None, uint(0))
        return self.expect(self.ATTACH)

    def publish(self, queue: str, bodies: Bodies) -> None:
        if not self.sent:
            self.attach(queue, receives=False)
        # A transfer with its id and tag, a header that says "durable", and a data section.
        form = b"\0\x53\x14\xc0\x0e\x04\x43\x70%b\xa0\x04%b\x43\0\x53\x70\xc0\x02\x01\x41\0\x53\x75\xa0\x40%b"
        head = struct.pack(">IBBH", 8 + len(form % (bytes(4), bytes(4), bodies[0])), 2, 0, 0)
        while bodies:
            while (credit := self.allowed - self.sent) <= 0:
                self.expect(self.FLOW)
            part, bodies = dict(enumerate(bodies[:credit], self.sent)), bodies[credit:]
            transfers = [form % (number.to_bytes(4), number.to_bytes(4), body) for number, body in part.items()]
            self.socket.sendall(head + head.join(transfers))
            self.sent, unsettled = self.sent + len(part), set(part)
            while unsettled:
                _, first, last, _, state, *_ = self.expect(self.DISPOSITION)
                if state.descriptor != self.ACCEPTED:
                    raise (Refusal if state.descriptor == self.REJECTED else ConnectionError)(state)
                unsettled.difference_update(range(first, (last or first) + 1))

    def consume(self, queue: str) -> Deliveries:
        self.attach(queue, receives=True)
        count, session = 0, (self.first_transfer, self.WINDOW, uint(0), self.WINDOW)
        self.send(self.FLOW, *session, uint(0), None, self.WINDOW)
        while True:
            yield (piece := self.take_through_last(PADDING))
            first, count = count, count + piece.count(PADDING)
            self.send(self.DISPOSITION, True, uint(first), uint(count - 1), True, described(self.ACCEPTED))


class Stomp(Connection):
    def __init__(self, login: Login, name: str) -> None:
        super().__init__(login, nodes.STOMP)
        self.name = name
        self.send("CONNECT", "accept-version:1.2", f"host:{login.vhost}", f"login:{login.user}\npasscode:{login.user}")
        self.expect(b"CONNECTED")

    def send(self, *lines: str) -> None:
        self.socket.sendall("\n".join(lines).encode() + b"\n\n\0")

    def expect(self, command: bytes) -> None:
        if not (frame := self.take_through_last(b"\0").lstrip()).startswith(command):
            raise (Refusal if re.search(rb"(?i)refus|limit|quota", frame) else ConnectionError)(frame)

    def publish(self, queue: str, bodies: Bodies) -> None:
        head = f"SEND\ndestination:/amq/queue/{queue}\npersistent:true\n".encode()
        sends = [b"%b\n%b\0" % (head, body) for body in bodies[:-1]]
        self.socket.sendall(b"".join(sends) + b"%breceipt:all\n\n%b\0" % (head, bodies[-1]))
        self.expect(b"RECEIPT")

    def consume(self, queue: str) -> Deliveries:
        acknowledging = "ack:client", f"prefetch-count:{PREFETCH}"
        self.send("SUBSCRIBE", f"id:{self.name}", f"destination:/amq/queue/{queue}", *acknowledging)
        while True:
            yield (piece := self.take_through_last(PADDING))
            self.send("ACK", "id:" + piece.rpartition(b"\nack:")[2].partition(b"\n")[0].decode())


class Mqtt(Connection):
    """Version 5.0, with QoS 1."""

    CONNECT, PUBLISH, SUBSCRIBE, DISCONNECT = 0x10, 0x32, 0x82, 0xE0
    FIRST_ERROR, QUOTA_EXCEEDED, FOR_EVER = 0x80, 0x97, 0xFFFFFFFF

    def __init__(self, login: Login, name: str, expiry_seconds: int = 0) -> None:
        super().__init__(login, nodes.MQTT)
        head = text("MQTT") + b"\x05\xc0\0\0" + wire.properties([("session-expiry", expiry_seconds)])
        self.send(self.CONNECT, head + text(name) + text(f"{login.vhost}:{login.user}") + text(login.user))
        self.check(self.packet()[1])

    def send(self, kind: int, body: bytes) -> None:
        self.socket.sendall(bytes([kind]) + wire.variable(len(body)) + body)

    def packet(self) -> bytes:
        kind, size = self.take(2)
        body = self.take(size if size < 128 else size - 128 + 128 * self.take(1)[0])
        if kind == self.DISCONNECT:
            self.check(max(body[:1] + bytes([self.FIRST_ERROR])))
        return body

    def check(self, code: int) -> None:
        if code >= self.FIRST_ERROR:
            raise (Refusal if code == self.QUOTA_EXCEEDED else ConnectionError)(f"MQTT's code {code:#x}")

    def publish(self, topic: str, bodies: Bodies, retains: bool = False) -> None:
        head = bytes([self.PUBLISH | retains]) + wire.variable(len(topic) + 5 + len(bodies[0])) + text(topic)
        self.socket.sendall(b"".join([b"%b%b\0%b" % (head, at.to_bytes(2), body) for at, body in enumerate(bodies, 1)]))
        for _ in bodies:
            if code := self.packet()[2:]:
                self.check(code[0])

    def subscribe(self, topic: str) -> None:
        self.send(self.SUBSCRIBE, b"\0\x01\0" + text(topic) + b"\x01")
        self.check(self.packet()[-1])

    def consume(self, topic: str) -> Deliveries:
        """The session must have the subscription."""
        ids = re.compile(re.escape(text(topic)) + b"(..)", re.DOTALL)
        while True:
            yield (piece := self.take_through_last(PADDING))
            self.socket.sendall(b"\x40\x02" + b"\x40\x02".join(ids.findall(piece)))


class Stream:
    """A connection to the leader of a stream."""

    PASSING = (frames.NO_STREAM, frames.NOT_AVAILABLE, frames.NO_PUBLISHER)

    def __init__(self, login: Login, name: str, stream: str) -> None:
        self.name, self.sent = name, 0
        self.connect(login, asked := f"{login.address}:{nodes.STREAM}")
        if isinstance(leader := self.peer.leader(stream), int):
            self.check(leader)
        elif leader != asked:
            self.peer.close()
            self.connect(login, leader)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.peer.close()

    def connect(self, login: Login, address: str) -> None:
        self.peer = frames.Peer(address)
        self.peer.socket.settimeout(SILENCE_SECONDS)
        self.check(self.peer.log_in(login.user).code(Key.OPEN, text(login.vhost)))

    def check(self, code: int) -> None:
        if code != frames.OK:
            raise (ConnectionError if code in self.PASSING else Refusal)(f"the stream protocol's code {code}")

    def publish(self, stream: str, bodies: Bodies) -> None:
        if not self.sent:
            self.check(self.peer.declare(stream, self.name))
        head = sized(frames.data(bodies[0])).removesuffix(bodies[0])
        entries = [number.to_bytes(8) + head + body for number, body in enumerate(bodies, self.sent)]
        self.peer.send(Key.PUBLISH, b"\0", array(entries))
        self.sent, unconfirmed = self.sent + len(bodies), len(bodies)
        while unconfirmed:
            unconfirmed -= int.from_bytes(self.expect(Key.CONFIRM)[1:5])

    def expect(self, key: int) -> bytes:
        while not self.peer.kept[key]:
            for error in self.peer.kept[Key.ERROR]:
                self.check(int.from_bytes(error.rest[-2:]))
            if self.peer.kept[Key.METADATA_UPDATE]:
                raise ConnectionError("the stream has another leader")
            self.peer.read()
        return self.peer.expect(key).rest

    def chunks(self, stream: str, offset: int) -> Iterator[tuple[range, bytes]]:
        """The offsets and the bytes of each."""
        self.check(self.peer.subscribe(stream, frames.at_offset(offset), credit=10))
        while True:
            chunk = self.expect(Key.DELIVER)
            count, first, size = struct.unpack_from(">5xI16xQ4xI", chunk.ljust(49))
            if len(chunk) < 49 + size:
                raise ConnectionError("the connection has ended inside a chunk")
            yield range(first, first + count), chunk
            self.peer.credit(1)
