"""Kills brokers under an idempotent producer and a consumer of confluent-kafka.

    kafka/producer_kills.py     with posthouse's binary in POSTHOUSE

One broker is killed, and then each node of a cluster in turn: five times in all, or 120 times with POSTHOUSE_LONG.
Every record must be stored once, in order, at the offset that its producer was told. The consumer must see just that.
"""

import concurrent.futures
import itertools
import os
import threading

import balanced
import checks
from confluent_kafka import KafkaError, Message, Producer
from kafka_nodes import bootstrap, started
from topics import PATIENCE_SECONDS, Settings, codes, reader, take, topic

IS_LONG = bool(os.environ.get("POSTHOUSE_LONG"))
PARTITIONS = 3
WINDOW = 100
# Of each partition, between two kills.
CONFIRMS = 100
# Clients wait up to ten seconds between their attempts by default.
QUICK = {"reconnect.backoff.max.ms": 200, "log_level": 0}

# The offsets and values of each partition.
Records = list[list[tuple[int, bytes]]]


def by_partition(messages: list[Message]) -> Records:
    checks.equal(codes(messages), {None}, "errors")
    return [[(it.offset(), it.value()) for it in messages if it.partition() == number] for number in range(PARTITIONS)]


class Load:
    """Produces numbers and reads them, until it is stopped."""

    def __init__(self, name: str, settings: Settings) -> None:
        self._name, self._settings = name, settings
        self.reports, self.confirmed, self.stop = list[Message](), [0] * PARTITIONS, threading.Event()

    def run(self) -> list[Message]:
        """Returns what the consumer has seen."""
        settings = {"enable.idempotence": True, "message.timeout.ms": 0, "batch.num.messages": 10}
        producer, numbers, seen = Producer(self._settings | settings), itertools.count(), list[Message]()
        with reader(self._name, settings=self._settings, partitions=PARTITIONS) as consumer:
            while not self.stop.is_set():
                for number in itertools.islice(numbers, max(WINDOW - len(producer), 0)):
                    producer.produce(
                        self._name, b"%d" % number, partition=number % PARTITIONS, on_delivery=self._report
                    )
                producer.poll(0.01)
                seen += (it for it in consumer.consume(1_000, 0.01) if codes([it]) != {"_TRANSPORT"})
            checks.equal(producer.flush(PATIENCE_SECONDS), 0, "records without a report")
            return seen + take(consumer, len(self.reports) - len(seen))

    def _report(self, _: KafkaError | None, message: Message) -> None:
        self.reports.append(message)
        self.confirmed[message.partition()] += 1

    def await_progress(self) -> None:
        wanted = [count + CONFIRMS for count in self.confirmed]
        checks.until(lambda: all(map(int.__ge__, self.confirmed, wanted)), "each partition confirms", PATIENCE_SECONDS)


def survive(count: int, kills: int) -> None:
    with started(count) as members, concurrent.futures.ThreadPoolExecutor() as threads:
        name = topic("numbers", PARTITIONS, members[0].uri)
        settings = {"bootstrap.servers": bootstrap(members), **QUICK}
        load = Load(name, settings)
        running = threads.submit(load.run)
        try:
            for node in itertools.islice(itertools.cycle(members), kills):
                load.await_progress()
                node.kill()
                if count > 1:
                    load.await_progress()
                node.start()
                node.await_members(count)
            load.await_progress()
        finally:
            load.stop.set()
        seen, reported = by_partition(running.result()), by_partition(load.reports)
        with reader(name, settings=settings, partitions=PARTITIONS) as consumer:
            stored = by_partition(take(consumer, len(load.reports)))
        for number, records in enumerate(stored):
            expected = [b"%d" % value for value in range(number, len(load.reports), PARTITIONS)]
            checks.true(
                [value for _, value in records] == expected, f"partition {number} has each number once, in order"
            )
        checks.true(reported == stored, "the producer was told the offsets that the records have")
        checks.true(seen == stored, "the consumer has seen the records at these offsets")


def one_broker() -> None:
    survive(1, 60 if IS_LONG else 2)


def a_cluster() -> None:
    survive(balanced.NODES, 60 if IS_LONG else balanced.NODES)


checks.run(one_broker, a_cluster)
