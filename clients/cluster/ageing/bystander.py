"""The tenant that is measured: a publisher and a consumer in each protocol, and visitors with new names."""

import collections
import math
import time
from collections.abc import Iterator, Sequence

from ageing.kafka_wire import Kafka
from ageing.plan import Plan
from ageing.population import Population, operate
from ageing.wires import BODY, PADDING, Amqp, Amqp10, Deliveries, Login, Mqtt, Stomp, Stream, bodies_of
from checks import Failed, equal
from history import History, Message
from ledger import Ledger
from nodes import Node
from pika import spec
from workloads.crew import await_arrivals

BYSTANDER = "bystander"
BATCHES_PER_SECOND = 4
# A publisher waits when its consumer is so many batches behind. Limits of size keep several times as many.
BACKLOG_BATCHES = 40
# After which a client leaves, and another takes its place.
STAY_SECONDS = 20
VISIT_SECONDS = 2
QUORUM: dict[str, object] = {"x-queue-type": "quorum"}
# The percentage of the messages that each queue or topic gets.
SHARES = {"amqp": 20, "amqp10": 10, "stomp": 10, "mqtt": 10, "stream": 20, "kafka": 20, "compacted": 10}
QUEUE_CLIENTS: dict[str, type[Amqp | Amqp10 | Stomp]] = {"amqp": Amqp, "amqp10": Amqp10, "stomp": Stomp}


class Batches:
    """Gives a ledger one message for each batch. That has arrived when every body of the batch has, unchanged."""

    def __init__(self, history: History, name: str, size: int) -> None:
        self.name, self.size, self.ledger = name, size, Ledger(history, name, name)
        self.places = frozenset(b"%04d" % place for place in range(size))
        self.partial = collections.defaultdict[bytes, set[bytes]](set)

    def receive(self, piece: bytes) -> None:
        for batch, place in BODY.findall(piece):
            self.partial[batch].add(place)
        for batch, places in list(self.partial.items()):
            message = Message(self.name, int(batch))
            if places == self.places:
                self.ledger.receive(self.name, message, redelivered=True)
            if message not in self.ledger.awaited[self.name]:
                del self.partial[batch]


class Lane(Batches):
    """A publisher and a consumer."""

    def __init__(self, population: Population, name: str, rate: float) -> None:
        super().__init__(population.cluster.history, name, math.ceil(rate / BATCHES_PER_SECOND))
        self.population, self.offset, self.due = population, 0, 0.0
        # The seconds from sending a batch to its last confirm.
        self.latencies: list[float] = []

    def connect(self, login: Login) -> Amqp | Amqp10 | Stomp | Mqtt | Stream | Kafka:
        name = self.population.new_name()
        if self.name in QUEUE_CLIENTS:
            return QUEUE_CLIENTS[self.name](login, name)
        if self.name == "stream":
            return Stream(login, name, self.name)
        return Mqtt(login, name) if self.name == "mqtt" else Kafka(login, name)

    def turns(self) -> Iterator[None]:
        """What a fault has delayed is made up for, at up to three times the pace."""
        earliest, end = 0.0, time.monotonic() + STAY_SECONDS
        while time.monotonic() < end:
            if self.population.ended.wait(max(self.due, earliest) - time.monotonic()):
                return
            earliest = time.monotonic() + 1 / BATCHES_PER_SECOND / 3
            if len(self.ledger.missing()) < BACKLOG_BATCHES:
                yield
                self.due += 1 / BATCHES_PER_SECOND

    def write(self, login: Login) -> None:
        with self.connect(login) as client:
            for _ in self.turns():
                batch, began = self.ledger.send(self.name), time.monotonic()
                client.publish(self.name, bodies_of(batch.number, self.size))
                self.latencies.append(time.monotonic() - began)
                self.ledger.confirm(batch)

    def read(self, login: Login) -> None:
        end = time.monotonic() + STAY_SECONDS
        for piece in self.deliveries(login):
            self.receive(piece)
            if time.monotonic() > end:
                return

    def deliveries(self, login: Login) -> Deliveries:
        with Mqtt(login, "subscriber", Mqtt.FOR_EVER) if self.name == "mqtt" else self.connect(login) as client:
            if isinstance(client, Kafka):
                while True:
                    piece, self.offset = client.fetch(self.name, self.offset)
                    yield piece
            elif isinstance(client, Stream):
                for offsets, piece in client.chunks(self.name, self.offset):
                    self.offset = offsets.stop
                    yield piece
            else:
                yield from client.consume(self.name)


class Bystander:
    def __init__(self, population: Population, plan: Plan) -> None:
        self.population, self.cluster, self.plan = population, population.cluster, plan
        self.lanes = {name: Lane(population, name, plan.rate * share / 100) for name, share in SHARES.items()}
        self.visits = [self.transaction, self.group, self.session, self.reply_queue, self.http]
        # A message takes about 100 bytes.
        backlog_bytes = BACKLOG_BATCHES * self.lanes["stream"].size * 100
        tiered = {"x-max-length-bytes": 8 * backlog_bytes, "x-local-max-bytes": backlog_bytes}
        tiered["x-stream-max-segment-size-bytes"] = max(64 << 10, backlog_bytes // 2)
        queues = {"amqp": QUORUM, "amqp10": QUORUM, "stomp": {}, "http": QUORUM | {"x-max-length": 10}}
        population.add_vhost(BYSTANDER, {}, queues | {"stream": {"x-queue-type": "stream", **tiered}})
        population.insist(self.declare, BYSTANDER)

    def declare(self, login: Login) -> None:
        age_ms, step_ms = self.plan.retention_ms, self.plan.step_seconds * 1000
        compacted = {"cleanup.policy": "compact", "min.compaction.lag.ms": age_ms, "segment.ms": step_ms}
        with Kafka(login, "declaring") as client:
            client.create("kafka", 1, {"retention.ms": age_ms})
            client.create("visits", 1, {"retention.ms": age_ms})
            client.create("compacted", 1, compacted)
        with Mqtt(login, "subscriber", Mqtt.FOR_EVER) as subscriber:
            subscriber.subscribe("mqtt")

    def start(self) -> None:
        for place, lane in enumerate(self.lanes.values()):
            lane.due = time.monotonic() + place / len(self.lanes) / BATCHES_PER_SECOND
            self.population.start(f"the bystander's publisher to {lane.name}", lane.write, BYSTANDER)
            self.population.start(f"the bystander's consumer of {lane.name}", lane.read, BYSTANDER)
        for visit in self.visits:
            self.population.start(f"the bystander's {visit.__name__}", visit, BYSTANDER, VISIT_SECONDS)

    def transaction(self, login: Login) -> None:
        with Kafka(login, name := self.population.new_name()) as client:
            client.transact(name, "visits", [b"visit"])

    def group(self, login: Login) -> None:
        with Kafka(login, name := self.population.new_name()) as client:
            client.commit_offsets(name, "visits", 1)

    def session(self, login: Login) -> None:
        with Mqtt(login, name := self.population.new_name(), expiry_seconds=5) as client:
            client.subscribe(f"commands/{name}")
            client.publish(f"status/{name}", [b"online"], retains=True)
            client.publish(f"status/{name}", [b""], retains=True)

    def reply_queue(self, login: Login) -> None:
        with Amqp(login, name := self.population.new_name()) as client:
            client.call(spec.Queue.Declare(queue=name, exclusive=True))
            client.publish(name, [b"reply"])

    def http(self, login: Login) -> None:
        message = {"routing_key": "http", "payload": "visit", "payload_encoding": "string", "properties": {}}
        operate(login.address, "POST", f"exchanges/{BYSTANDER}/amq.default/publish", message, BYSTANDER)

    def confirmed(self) -> int:
        return sum(lane.ledger.confirmed * lane.size for lane in self.lanes.values())

    def take_latencies(self) -> list[float]:
        return [lane.latencies.pop() for lane in self.lanes.values() for _ in range(len(lane.latencies))]

    def await_confirms(self, nodes: Sequence[Node]) -> None:
        """For `Scene.others_go_on`: unless no node is left, some publisher gets on in spite of the fault."""
        before = self.confirmed()
        self.cluster.until(lambda: not nodes or self.confirmed() > before, "a confirm during the fault")

    def await_service(self) -> None:
        """Returns when each publisher and each kind of visitor has been served again."""
        for name, before in self.progress().items():
            self.cluster.until(lambda: self.progress()[name] > before, f"service for the {name}")  # noqa: B023

    def progress(self) -> dict[str, int]:
        outcomes = self.population.outcomes
        visits = {each.__name__: outcomes[f"the bystander's {each.__name__}"]["served"] for each in self.visits}
        return visits | {f"publisher to {name}": lane.ledger.confirmed for name, lane in self.lanes.items()}

    def await_arrivals(self) -> None:
        """A loss is raised once."""
        ledgers = [lane.ledger for lane in self.lanes.values()]
        try:
            await_arrivals(self.cluster, ledgers, lambda *_: False)
        except Failed:
            self.cluster.check()
            for ledger in ledgers:
                for missing in ledger.overdue():
                    ledger.excuse(*missing)
            raise

    def read_tiered(self, login: Login) -> None:
        """Reads the newer half of what the stream retains once more. Most of that is only in the store."""
        lane = self.lanes["stream"]
        end = lane.offset
        offset = max(0, end - 4 * BACKLOG_BATCHES * lane.size)
        with Stream(login, "again", lane.name) as client:
            for offsets, piece in client.chunks(lane.name, offset):
                equal((offset in offsets, piece.count(PADDING)), (True, len(offsets)), f"the chunk at {offset}")
                if (offset := offsets.stop) >= end:
                    return
