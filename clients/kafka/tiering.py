"""Kafka's settings for tiered topics, and the libraries of three protocols as readers of tiered records.

    kafka/tiering.py     with posthouse's binary in POSTHOUSE
"""

import asyncio
import functools
import itertools
import os
import tempfile
import time

import checks
import kafka_nodes
import pika
import rstream
from administering import Kafka, refused, until
from checks import equal
from confluent_kafka import Producer
from kafka import KafkaConsumer, TopicPartition
from kafka_nodes import PATIENCE_SECONDS, Node

SWITCH = "remote.storage.enable"
VALUES = [b"%08d" % number * 128 for number in range(3000)]


def sizes(node: Node, topic: str) -> list[int]:
    stream = node.api.get(f"queues/%2F/{topic}-0")
    return [stream[f"{part}_bytes"] for part in ("local", "tiered", "upload_lag")]


def read_by_amqp(node: Node, stream: str) -> list[bytes]:
    with pika.BlockingConnection(pika.URLParameters(node.uri)) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=len(VALUES))
        messages = channel.consume(stream, arguments={"x-stream-offset": "first"})
        return [body for _, _, body in itertools.islice(messages, len(VALUES))]


async def read_by_stream_protocol(node: Node, stream: str) -> list[bytes]:
    host, port = node.flags["--stream"].rsplit(":", 1)
    bodies = asyncio.Queue[bytes]()

    async def take(message: rstream.AMQPMessage, _: rstream.MessageContext) -> None:
        await bodies.put(bytes(message.body))

    async with rstream.Consumer(host, int(port), username="guest", password="guest") as consumer:
        await consumer.subscribe(stream, take, decoder=rstream.amqp_decoder)
        return [await asyncio.wait_for(bodies.get(), PATIENCE_SECONDS) for _ in VALUES]


def local_limits_need_the_switch_and_tiered_records_outlast_it(node: Node) -> None:
    client = Kafka([node])
    client.create("long", {"local.retention.bytes": "1000", "segment.bytes": "1000000"})
    client.produce("long", [(None, value) for value in VALUES])
    for name in ("remote.log.copy.disable", SWITCH):
        equal(sizes(node, "long")[1:], [0, 0], f"the tiered bytes and the lag without {name}")
        client.alter("long", name, "true")
    equal(sizes(node, "long")[1:], [0, 0], "the tiered bytes and the lag while copying is disabled")
    client.alter("long", "remote.log.copy.disable", "false")
    until(lambda: sizes(node, "long")[0] <= 1000, "the records are tiered")
    client.alter("long", SWITCH, "false")
    with refused("INVALID_CONFIG", "tiered records"):
        client.alter("long", "cleanup.policy", "compact")
    checks.true([it.value() for it in client.read("long")] == VALUES, "librdkafka reads all records")
    checks.true(read_by_amqp(node, "long-0") == VALUES, "pika reads all records")
    checks.true(asyncio.run(read_by_stream_protocol(node, "long-0")) == VALUES, "rstream reads all records")
    client.delete_records("long", len(VALUES))
    until(lambda: (row := node.api.get("tiering")[0])["deleted"] == row["uploads"], "the objects are deleted")


def slow_replay_of_many_partitions_downloads_each_block_once(node: Node) -> None:
    client, partitions, count = Kafka([node]), 40, 600
    client.create("wide", partitions=partitions)
    producer = Producer(client.settings | {"batch.size": 100_000})
    for partition, value in itertools.product(range(partitions), VALUES[:count]):
        producer.produce("wide", value, None, partition)
    equal(producer.flush(PATIENCE_SECONDS), 0, "the records without an answer")
    node.ctl("set_policy", "wide", "^wide-", '{"local-max-bytes": 0}', "--apply-to", "streams")
    streams = [f"queues/%2F/wide-{partition}" for partition in range(partitions)]
    until(lambda: not any(node.api.get(stream)["local_bytes"] for stream in streams), "the records are tiered")
    before = node.api.get("tiering")[0]["read_bytes"]
    # Most responses have no room for the last batch that they have taken.
    settings = {"fetch_max_bytes": 750_000, "auto_offset_reset": "earliest", "check_crcs": False}
    consumer = KafkaConsumer(bootstrap_servers=node.kafka, **settings)
    consumer.assign([TopicPartition("wide", partition) for partition in range(partitions)])
    for number, record in enumerate(itertools.islice(consumer, partitions * count)):
        equal(record.value, VALUES[record.offset], "a value")
        if number % 3000 == 0:
            time.sleep(0.6)
    consumer.close()
    factor = (node.api.get("tiering")[0]["read_bytes"] - before) / (partitions * count * len(VALUES[0]))
    checks.true(1 <= factor <= 1.1, f"expected 1 to 1.1 bytes to be downloaded per byte, got {factor:.2f}")


def contradictions_are_refused(node: Node) -> None:
    client = Kafka([node])
    client.create("strict", {SWITCH: "true", "retention.ms": "5000", "remote.log.delete.on.disable": "true"})
    for name, value, words in [
        ("cleanup.policy", "compact", "compacted topic"),
        ("local.retention.ms", "5001", "at most retention.ms"),
        (SWITCH, "false", "DeleteRecords"),
    ]:
        with refused("INVALID_CONFIG", words):
            client.alter("strict", name, value)


def arguments_have_the_names_of_kafka(node: Node) -> None:
    client = Kafka([node])
    node.api.call("PUT", "stream/super-streams/%2F/own", {"partitions": 1, "arguments": {"x-local-max-age": "1h"}})
    equal([client.describe("own")[it].value for it in (SWITCH, "local.retention.ms")], ["true", "3600000"], "settings")
    with refused("INVALID_CONFIG", "local-max-age"):
        client.alter("own", SWITCH, "false")
    client.alter("own", "local.retention.ms", "1")
    client.produce("own", [(None, b"v")])
    until(lambda: sizes(node, "own")[1], "the record is tiered")


SCENARIOS = (
    local_limits_need_the_switch_and_tiered_records_outlast_it,
    contradictions_are_refused,
    arguments_have_the_names_of_kafka,
    slow_replay_of_many_partitions_downloads_each_block_once,
)

with tempfile.TemporaryDirectory() as store:
    os.environ.update(POSTHOUSE__TIERING__TO=store, POSTHOUSE__TIERING__DELETE_AFTER="1s")
    # Less than one block of each partition of the widest topic.
    os.environ.update(POSTHOUSE__MEMORY__STREAM_CACHE="4MiB")
    with kafka_nodes.started(1, listeners=["--stream"]) as [broker]:
        checks.run(*(functools.update_wrapper(functools.partial(it, broker), it) for it in SCENARIOS))
