"""Kills brokers under a consumer group and a transactional copy, and restores their backup.

    kafka/copying.py     with posthouse's binary in POSTHOUSE

One broker is killed, and then each node of a cluster in turn: four times in all, or 120 times with POSTHOUSE_LONG. The
copy must have each record once and in order. The group must never be behind an offset whose commit was confirmed, and
an idle member must keep its generation.
"""

import concurrent.futures
import contextlib
import itertools
import json
import os
import pathlib
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator
from typing import TypeVar

import balanced
import checks
import kafka_nodes
from by_hand import at_leader, fetching
from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition
from coordinating import ask, at_coordinator, commit, fetch, heartbeat, join, offsets_of, sync
from kafka.protocol.consumer import FetchResponse
from kafka_nodes import Node, bootstrap
from topics import PATIENCE_SECONDS, Settings, codes, produce, reader, take, topic

IS_LONG = bool(os.environ.get("POSTHOUSE_LONG"))
PARTITIONS = 3
BATCH = 30
UNKNOWN_EPOCH = 75
# Of each worker, between two kills.
COMMITS = 3
QUICK: Settings = {"reconnect.backoff.max.ms": 200, "retry.backoff.max.ms": 200, "log_level": 0}
# librdkafka discards all brokers when they are down together, and may then wait for one of those for ever.
QUICK |= {"metadata.recovery.strategy": "none"}
# A member whose answer to a join is lost leaves a session behind, which the group waits for.
MEMBER = {"session.timeout.ms": 10_000, "heartbeat.interval.ms": 500, "fetch.wait.max.ms": 100}

T = TypeVar("T")


def insist(call: Callable[[], T]) -> T:
    """Repeats a call of a transactional producer for as long as its error says so."""
    while True:
        try:
            return call()
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


class Worker:
    """A member of a group that reads the source until it has committed `total` records."""

    def __init__(self, source: str, settings: Settings) -> None:
        self.group, self.source, self.settings = type(self).__name__, source, settings
        self.commits, self.committed, self.total = 0, [0] * PARTITIONS, float("inf")

    def run(self) -> None:
        own = {"group.id": self.group, "enable.auto.commit": False, "auto.offset.reset": "earliest", **MEMBER}
        with contextlib.closing(Consumer(self.settings | own)) as consumer:
            consumer.subscribe([self.source])
            while sum(self.committed) < self.total:
                if records := [it for it in consumer.consume(BATCH, 0.1) if not it.error()]:
                    ends = {it.partition(): it.offset() + 1 for it in records}
                    if self.process(consumer, records, [TopicPartition(self.source, *end) for end in ends.items()]):
                        self.committed = [ends.get(number, known) for number, known in enumerate(self.committed)]
                        self.commits += 1
                    else:
                        self.rewind(consumer)

    def process(self, consumer: Consumer, records: list[Message], offsets: list[TopicPartition]) -> bool:
        """Returns whether the offsets are known to be committed."""
        raise NotImplementedError

    def rewind(self, consumer: Consumer) -> None:
        """Continues at the offsets that the broker has."""
        partitions = [TopicPartition(self.source, number) for number in range(PARTITIONS)]
        while True:
            with contextlib.suppress(KafkaException):
                stored = consumer.committed(partitions, PATIENCE_SECONDS)
                if not any(it.error for it in stored):
                    break
        offsets = [max(it.offset, 0) for it in stored]
        checks.true(all(map(int.__ge__, offsets, self.committed)), f"{self.group} has {offsets} after {self.committed}")
        self.committed = offsets
        for number, offset in enumerate(offsets):
            # A partition that it does not have now begins there by itself.
            with contextlib.suppress(KafkaException):
                consumer.seek(TopicPartition(self.source, number, offset))


class Reading(Worker):
    def process(self, consumer: Consumer, records: list[Message], offsets: list[TopicPartition]) -> bool:
        try:
            is_committed = not any(it.error for it in consumer.commit(offsets=offsets, asynchronous=False))
        except KafkaException:
            return False
        # Now and then it goes on as a restarted program would.
        return is_committed and records[0].offset() % 7 > 0


class Copying(Worker):
    """Aborts every fifth transaction."""

    def __init__(self, source: str, target: str, settings: Settings) -> None:
        super().__init__(source, settings)
        self._target, self._numbers = target, itertools.count(1)
        self._producer = Producer(settings | {"transactional.id": target, "transaction.timeout.ms": 900_000})
        self._producer.init_transactions(PATIENCE_SECONDS)

    def process(self, consumer: Consumer, records: list[Message], offsets: list[TopicPartition]) -> bool:
        producer = self._producer
        producer.begin_transaction()
        try:
            for record in records:
                producer.produce(self._target, record.value(), partition=record.partition())
            insist(
                lambda: producer.send_offsets_to_transaction(
                    offsets, consumer.consumer_group_metadata(), PATIENCE_SECONDS
                )
            )
            if next(self._numbers) % 5:
                insist(lambda: producer.commit_transaction(PATIENCE_SECONDS))
                return True
            producer.flush(PATIENCE_SECONDS)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
        insist(lambda: producer.abort_transaction(PATIENCE_SECONDS))
        return False


def feed(source: str, settings: Settings, workers: list[Worker], stop: threading.Event) -> None:
    """Produces numbers a little ahead of the workers, and tells them in the end how many there are."""
    producer, count = Producer(settings | {"enable.idempotence": True, "message.timeout.ms": 0}), 0
    while not stop.wait(0.01):
        while count < min(sum(worker.committed) for worker in workers) + 10 * BATCH:
            producer.produce(source, b"%d" % count, partition=count % PARTITIONS)
            count += 1
        producer.poll(0)
    for worker in workers:
        worker.total = count
    checks.equal(producer.flush(PATIENCE_SECONDS), 0, "records without a report")


def uri_of(node: Node) -> str:
    return f"amqp://guest:guest@{node.amqp}/%2f"


def survive(nodes: list[Node], kills: int) -> None:
    settings, stop = {"bootstrap.servers": bootstrap(nodes), **QUICK}, threading.Event()
    source, target = (topic(stem, PARTITIONS, uri_of(nodes[0])) for stem in ("source", "target"))
    with at_coordinator("idle", nodes[0].kafka) as peer:
        idle = join(peer, "idle")
        sync(peer, "idle", idle)
    workers = [Reading(source, settings), Copying(source, target, settings)]
    threads = concurrent.futures.ThreadPoolExecutor()
    running = [threads.submit(feed, source, settings, workers, stop), *(threads.submit(it.run) for it in workers)]

    def await_progress() -> None:
        wanted = [worker.commits + COMMITS for worker in workers]

        def has_progressed() -> bool:
            [it.result() for it in running if it.done()]
            return all(worker.commits >= count for worker, count in zip(workers, wanted, strict=True))

        checks.until(has_progressed, "both workers commit", PATIENCE_SECONDS)

    for node in itertools.islice(itertools.cycle(nodes), kills):
        await_progress()
        node.kill()
        if len(nodes) > 1:
            await_progress()
        node.start()
        node.await_members(len(nodes))
    await_progress()
    stop.set()
    [it.result(PATIENCE_SECONDS) for it in running]
    check_copy(target, sum(workers[1].committed), settings)

    def is_heard() -> bool:
        with at_coordinator("idle", nodes[0].kafka) as peer:
            return heartbeat(peer, "idle", idle) == 0

    checks.until(is_heard, "the idle member has its generation", PATIENCE_SECONDS)


def check_copy(target: str, total: int, settings: Settings) -> None:
    last = [{"value": b"last", "partition": number} for number in range(PARTITIONS)]
    checks.equal(codes(produce(target, last, settings | {"enable.idempotence": True})), {None}, "errors")
    with reader(target, settings=settings, partitions=PARTITIONS) as consumer:
        copied = take(consumer, total + PARTITIONS)
    for number in range(PARTITIONS):
        expected = [b"%d" % value for value in range(number, total, PARTITIONS)] + [b"last"]
        got = [it.value() for it in copied if it.partition() == number]
        checks.true(got == expected, f"partition {number} of the copy has each record once, in order")


@contextlib.contextmanager
def restored(node: Node) -> Iterator[Node]:
    with tempfile.TemporaryDirectory() as directory:
        node.ctl("backup", f"{directory}/backup")
        restore = [os.environ["POSTHOUSE"], "restore", f"{directory}/backup", "--data-dir", f"{directory}/data"]
        subprocess.run(restore, check=True, stdout=subprocess.DEVNULL)
        with kafka_nodes.started(1, {"--data-dir": f"{directory}/data"}) as [copy]:
            yield copy


def one_broker() -> None:
    with kafka_nodes.started(1) as nodes:
        survive(nodes, 60 if IS_LONG else 1)


def a_cluster_and_its_backup() -> None:
    with kafka_nodes.started(balanced.NODES) as nodes:
        survive(nodes, 60 if IS_LONG else balanced.NODES)

        def offsets(node: Node) -> list[tuple[str, list[int]]]:
            names = [group["name"] for group in node.api.get("consumer-groups?sort=name")]
            return [
                (it, [row["offset"] for row in node.api.get(f"consumer-groups/%2F/{it}")["partitions"]]) for it in names
            ]

        probed = topic("epochs", uri=uri_of(nodes[0]))
        epoch, code = epoch_and_code(nodes[0], probed)
        checks.equal((epoch >= 0, code), (True, UNKNOWN_EPOCH), "a leader does not answer for a later one")
        with restored(nodes[0]) as copy:
            kept = offsets(copy)
            checks.equal(epoch_and_code(copy, probed), (-1, 0), "a standalone broker serves the clients of any epoch")
        checks.equal(
            [(name, len(of)) for name, of in kept], [("Copying", 3), ("Reading", 3), ("idle", 0)], "restored groups"
        )
        for node in nodes:
            checks.until(lambda: shows(node, offsets) == kept, f"{node.name} shows the same", PATIENCE_SECONDS)  # noqa: B023


def epoch_and_code(node: Node, name: str) -> tuple[int, int]:
    """The epoch of a topic's leader, and its answer to a consumer that knows a later one."""
    with at_leader(name, node.kafka) as peer:
        request = fetching(name, 0)
        request.topics[0].partitions[0].current_leader_epoch = 2**31 - 1
        [response] = peer.call(request, FetchResponse, 11).responses
        return peer.metadata(name).topics[0].partitions[0].leader_epoch, response.partitions[0].error_code


def shows(node: Node, look: Callable[[Node], T]) -> T | None:
    """None while a group moves to another node."""
    with contextlib.suppress(AssertionError):
        return look(node)
    return None


def transaction_that_no_coordinator_knows_is_aborted_at_the_start() -> None:
    with kafka_nodes.started(1) as [node]:
        name, settings = topic("orphaned", uri=uri_of(node)), {"bootstrap.servers": node.kafka, **QUICK}
        # Both are in the partition, and the coordinators of "a" and of the group are different ones.
        producers = {
            it: Producer(settings | {"transactional.id": it, "transaction.timeout.ms": 900_000}) for it in "ab"
        }
        with reader(name, settings=settings | {"group.id": "b"}) as consumer:
            for offset, (value, producer) in enumerate(producers.items()):
                producer.init_transactions(PATIENCE_SECONDS)
                producer.begin_transaction()
                producer.produce(name, value)
                producer.flush(PATIENCE_SECONDS)
                producer.send_offsets_to_transaction(
                    [TopicPartition(name, 0, offset)], consumer.consumer_group_metadata()
                )
        node.ctl("delete_queue", "amq.posthouse.coordinator.e")
        node.kill()
        node.start()
        node.await_members(1)
        insist(lambda: producers["b"].commit_transaction(PATIENCE_SECONDS))
        with reader(name, settings=settings) as consumer, at_coordinator("b", node.kafka) as peer:
            checks.equal(take(consumer, 1)[0].value(), b"b", "the first committed record")
            checks.equal(fetch(peer, "b", name, is_stable=True).committed_offset, 1, "the group's offset")


def audit_log_has_joins_resets_and_denials() -> None:
    with tempfile.TemporaryDirectory() as files:
        subprocess.run(
            [os.environ["POSTHOUSE"], "audit", "make_key", f"{files}/key"], check=True, stdout=subprocess.DEVNULL
        )
        pathlib.Path(files, "config").write_text(f'[audit]\ndir = "{files}/audit"\nsigning_key = "{files}/key"\n')
        with kafka_nodes.started(1, {"--config": f"{files}/config"}) as [node], at_coordinator("g", node.kafka) as peer:
            name, joined = topic("audited", uri=uri_of(node)), join(peer, "g")
            ask(peer, "LeaveGroup", 0, group_id="g", member_id=joined.member_id)
            commit(peer, "g", offsets_of(name, 1))
            ask(peer, "DeleteGroups", 0, groups_names=["g"])
            ask(peer, "InitProducerId", 0, transactional_id="g", transaction_timeout_ms=1)
            join(peer, "mqtt-retained")
            actions = ("join_group", "leave_group", "reset_offsets", "delete_group", "init_transactions")
            expected = {(action, "g", "succeeded") for action in actions} | {("join_group", "mqtt-retained", "denied")}

            def audited() -> set[tuple[str, ...]]:
                lines = [line for path in pathlib.Path(files, "audit").glob("*.jsonl") for line in path.open()]
                records = [json.loads(line) for line in lines if line.endswith("\n")]
                return {(it["action"], it.get("object", ""), it["outcome"]) for it in records if "action" in it}

            checks.until(lambda: audited() >= expected, f"the audit log has {expected}", PATIENCE_SECONDS)


try:
    checks.run(
        one_broker,
        a_cluster_and_its_backup,
        transaction_that_no_coordinator_knows_is_aborted_at_the_start,
        audit_log_has_joins_resets_and_denials,
    )
except SystemExit:
    # The workers would wait for their brokers for ever.
    os._exit(1)
