"""A client of Kafka in the manner of wires.py. Records go to the first partition of a topic."""

import contextlib
import struct
import time
from typing import Self

import nodes
from ageing.wires import SILENCE_SECONDS, Bodies, Connection, Login, Refusal
from aiokafka.record.default_records import DefaultRecordBatchBuilder
from frames import Fields, array, sized, text

# The key and the version of each request.
PRODUCE, FETCH, METADATA, OFFSET_COMMIT, FIND_COORDINATOR = (0, 3), (1, 4), (3, 0), (8, 2), (10, 1)
HANDSHAKE, CREATE_TOPICS, INIT_PRODUCER, ADD_PARTITIONS = (17, 1), (19, 0), (22, 0), (24, 0)
END_TRANSACTION, AUTHENTICATE = (26, 0), (36, 0)
# Errors of leaders and coordinators that are away, after which Kafka's clients try again.
PASSING = {3, 5, 6, 7, 13, 14, 15, 16, 19, 20, 51, 56}
# A transaction has timed out, or a step of the clock has made the broker forget a producer. Programs begin anew.
PASSING |= {45, 47, 48, 49, 59, 90}
TOPIC_EXISTS = 36
NULL, FIRST_PARTITION = b"\xff\xff", bytes(4)
TIMEOUT = (SILENCE_SECONDS * 1000).to_bytes(4)


def check(code: bytes) -> None:
    if number := int.from_bytes(code, signed=True):
        raise (ConnectionError if number in PASSING else Refusal)(f"Kafka's error {number}")


def of_topic(topic: str, *partitions: bytes) -> bytes:
    return array([text(topic) + array(partitions)])


class Kafka:
    def __init__(self, login: Login, name: str) -> None:
        self.login, self.name = login, name
        self.closing, self.connections = contextlib.ExitStack(), dict[str, Connection]()
        self.leaders: dict[str, str] = {}
        # Its id and epoch.
        self.producer, self.sequence = b"", 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.closing.close()

    def ask(self, address: str, request: tuple[int, int], *fields: bytes) -> bytes:
        if address not in self.connections:
            login = self.login._replace(address=address)
            self.connections[address] = self.closing.enter_context(Connection(login, nodes.KAFKA))
            self.ask(address, HANDSHAKE, text("PLAIN"))
            check(self.ask(address, AUTHENTICATE, sized(f"\0{login.vhost}:{login.user}\0{login.user}".encode()))[:2])
        connection = self.connections[address]
        connection.socket.sendall(sized(struct.pack(">HH4x", *request) + text(self.name) + b"".join(fields)))
        return connection.take_sized()[4:]

    def leader(self, topic: str) -> str:
        if topic not in self.leaders:
            fields = Fields(self.ask(self.login.address, METADATA, array([text(topic)])))
            brokers = {fields.take(4): (fields.text(), fields.take(4)) for _ in range(fields.number(4))}
            check(fields.take(6)[4:])
            fields.text()
            if (leader := fields.take(14)[10:]) not in brokers:
                raise ConnectionError(f"{topic} has no leader")
            self.leaders[topic] = brokers[leader][0]
        return self.leaders[topic]

    def coordinator(self, key: str, of_transactions: bool) -> str:
        fields = Fields(self.ask(self.login.address, FIND_COORDINATOR, text(key), bytes([of_transactions])))
        check(fields.take(6)[4:])
        message_bytes = max(0, int.from_bytes(fields.take(2), signed=True))
        fields.take(message_bytes + 4)
        return fields.text()

    def create(self, topic: str, partitions: int, settings: dict[str, object]) -> None:
        pairs = array(text(name) + text(str(value)) for name, value in settings.items())
        wanted = text(topic) + struct.pack(">ihi", partitions, -1, 0) + pairs
        code = self.ask(self.login.address, CREATE_TOPICS, array([wanted]), TIMEOUT)[-2:]
        if int.from_bytes(code) != TOPIC_EXISTS:
            check(code)

    def initialise(self, address: str, transactional_id: bytes) -> None:
        answer = self.ask(address, INIT_PRODUCER, transactional_id, TIMEOUT)
        check(answer[4:6])
        self.producer, self.sequence = answer[6:], 0

    def publish(self, topic: str, bodies: Bodies, transactional_id: bytes = NULL) -> None:
        """The key of a record is its place in the batch."""
        if not self.producer:
            self.initialise(self.leader(topic), NULL)
        producer, now_ms = struct.unpack(">qh", self.producer), int(time.time() * 1000)
        batch = DefaultRecordBatchBuilder(2, 0, transactional_id != NULL, *producer, self.sequence, 1 << 30)
        for place, body in enumerate(bodies):
            batch.append(place, now_ms, b"%d" % place, body, [])
        records, all_acks = of_topic(topic, FIRST_PARTITION + sized(bytes(batch.build()))), b"\xff\xff"
        check(self.ask(self.leader(topic), PRODUCE, transactional_id, all_acks, TIMEOUT, records)[-22:-20])
        self.sequence += len(bodies)

    def transact(self, name: str, topic: str, bodies: Bodies) -> None:
        """Initialises a transactional id, and commits these records with it."""
        coordinator = self.coordinator(name, of_transactions=True)
        self.initialise(coordinator, text(name))
        check(self.ask(coordinator, ADD_PARTITIONS, text(name), self.producer, of_topic(topic, FIRST_PARTITION))[-2:])
        self.publish(topic, bodies, text(name))
        check(self.ask(coordinator, END_TRANSACTION, text(name), self.producer, b"\x01")[-2:])

    def commit_offsets(self, group: str, topic: str, partitions: int) -> None:
        offsets = of_topic(topic, *(struct.pack(">I10x", partition) for partition in range(partitions)))
        coordinator, no_member = self.coordinator(group, of_transactions=False), struct.pack(">ihq", -1, 0, -1)
        check(self.ask(coordinator, OFFSET_COMMIT, text(group), no_member, offsets)[-2:])

    def fetch(self, topic: str, offset: int) -> tuple[bytes, int]:
        """Returns committed batches, and the offset after them."""
        limits, wanted = struct.pack(">iiiib", -1, 1000, 1, 1 << 20, 1), struct.pack(">iqi", 0, offset, 1 << 20)
        fields = Fields(self.ask(self.leader(topic), FETCH, limits, of_topic(topic, wanted)))
        check(fields.take(20 + len(topic))[-2:])
        aborted = max(0, int.from_bytes(fields.take(20)[16:], signed=True))
        batches, at = fields.rest[16 * aborted + 4 :], 0
        while at < len(batches):
            base, size, last_delta = struct.unpack_from(">qi11xi", batches, at)
            at, offset = at + 12 + size, base + last_delta + 1
        return batches, offset
