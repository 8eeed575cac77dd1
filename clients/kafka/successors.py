"""Scenarios of `admin.py` in which a partition gets another stream under confluent-kafka's consumers."""

import contextlib
from typing import Any

import pika
from administering import Kafka, led_partition, until
from checks import equal
from confluent_kafka import Consumer, TopicPartition
from kafka_nodes import PATIENCE_SECONDS, Node

GENERATION = 10**14
FIRST = {"x-stream-partition-order": 0}


def values(name: str, count: int) -> list[bytes]:
    return [f"{name}{number}".encode() for number in range(count)]


def consumer_of(client: Kafka, group: str) -> Consumer:
    """With `latest`, a consumer that loses its position skips records."""
    options = {"auto.offset.reset": "latest", "enable.auto.commit": False, "topic.metadata.refresh.interval.ms": 500}
    return Consumer(client.settings | options | {"group.id": group, "fetch.wait.max.ms": 20})


def expect(consumer: Consumer, wanted: list[bytes], first_offset: int) -> None:
    got: list[Any] = []

    def has_last() -> bool:
        got.extend((it.offset(), it.value()) for it in consumer.consume(100, 0.1) if not it.error())
        return bool(got) and got[-1][1] == wanted[-1]

    until(has_last, f"the consumer gets {wanted[-1]!r}")
    equal(got, list(enumerate(wanted, first_offset)), "the offsets and records")


def bind_filled(channel: Any, topic: str, stream: str, bodies: list[bytes]) -> None:  # noqa: ANN401
    channel.queue_declare(stream, durable=True, arguments={"x-queue-type": "stream"})
    for body in bodies:
        channel.basic_publish("", stream, body)
    channel.queue_bind(stream, topic, "0", FIRST)


def consumers_skip_nothing_when_a_partition_gets_another_stream(nodes: list[Node]) -> None:
    client = Kafka(nodes)
    client.create("heir", partitions=2)
    client.produce("heir", [(None, value) for value in values("a", 5)])
    with (
        contextlib.closing(consumer_of(client, "running")) as running,
        contextlib.closing(consumer_of(client, "resting")) as resting,
        pika.BlockingConnection(pika.URLParameters(nodes[-1].uri)) as connection,
    ):
        channel = connection.channel()
        channel.confirm_delivery()
        running.assign([TopicPartition("heir", 0, 0)])
        expect(running, values("a", 5), 0)
        channel.queue_delete("heir-0")
        resting.commit(offsets=[TopicPartition("heir", 0, 5)], asynchronous=False)
        bind_filled(channel, "heir", "heir-0", values("b", 8))
        expect(running, values("b", 8), GENERATION)

        # The same stream continues where it was.
        channel.queue_unbind("heir-0", "heir", "0", FIRST)
        bind_filled(channel, "heir", "heir-0", [b"back"])
        expect(running, [b"back"], GENERATION + 8)

        channel.queue_unbind("heir-0", "heir", "0", FIRST)
        bind_filled(channel, "heir", "stranger", values("c", 12))
        expect(running, values("c", 12), 2 * GENERATION)
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    for node in nodes:
        node.await_members(len(nodes))
    client = Kafka(nodes)
    equal(led_partition(nodes[0], "heir")["end_offset"], 2 * GENERATION + 12, "the end that operators see")
    equal(client.delete_records("heir", 2 * GENERATION + 2), 2 * GENERATION + 2, "the first offset")
    equal(client.produce("heir", [(None, b"c12")]), [2 * GENERATION + 12], "the offset that a producer gets")
    with contextlib.closing(consumer_of(client, "resting")) as resting:
        resting.assign([TopicPartition("heir", 0)])
        expect(resting, values("c", 13)[2:], 2 * GENERATION + 2)
        ends = resting.get_watermark_offsets(TopicPartition("heir", 0), PATIENCE_SECONDS)
    equal(ends, (2 * GENERATION + 2, 2 * GENERATION + 13), "the ends")
    [row] = nodes[0].api.get("consumer-groups/%2F/resting")["partitions"]
    equal((row["offset"], row["lag"]), (2 * GENERATION, 11), "the group's offset and lag")
