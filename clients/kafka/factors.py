"""The numbers of replicas that client libraries ask for, and the groups that their streams get, on five nodes.

    kafka/factors.py     with posthouse's binary in POSTHOUSE
"""

import asyncio
import collections
import concurrent.futures
import functools

import checks
import kafka_nodes
import pika
import rstream
from administering import Kafka, result
from checks import equal
from confluent_kafka import KafkaError
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic
from kafka_nodes import PATIENCE_SECONDS, Node

STREAM = {"x-queue-type": "stream"}


def group_of(node: Node, queue: str) -> int:
    return int(node.ctl("quorum_status", queue, "group").split()[-1])


def declare(node: Node, name: str) -> None:
    with pika.BlockingConnection(pika.URLParameters(node.uri)) as connection:
        connection.channel().queue_declare(name, durable=True, arguments=STREAM)


def declared_and_imported_streams_spread_evenly(nodes: list[Node]) -> None:
    checks.until(lambda: "10" in nodes[0].ctl("list_replicas", "group").split(), "ten groups", PATIENCE_SECONDS)
    names = [f"{number * number}s" for number in range(90)]
    with concurrent.futures.ThreadPoolExecutor(60) as pool:
        list(pool.map(declare, nodes * 12, names[:60]))
    common = {"vhost": "/", "durable": True, "auto_delete": False, "arguments": STREAM}
    nodes[1].api.call("POST", "definitions", {"queues": [{"name": name, **common} for name in names[60:]]})
    for part, each in ((names[:60], 6), (names[60:], 3)):
        counts = collections.Counter(group_of(nodes[0], name) for name in part)
        equal(dict(counts), dict.fromkeys(range(1, 11), each), "the streams of each group")


def factor_sets_replicas_and_their_majority(nodes: list[Node]) -> None:
    admin = Kafka(nodes).admin
    refusal = admin.create_topics([NewTopic("six", 1, 6)])["six"].exception()
    equal(refusal and refusal.args[0].code(), KafkaError.INVALID_REPLICATION_FACTOR, "the code for six replicas")
    result(admin.create_topics([NewTopic("five", 1, 5)]))
    result(admin.create_topics([NewTopic("raised", 2, 3, config={"min.insync.replicas": "3"})]))
    result(admin.create_topics([NewTopic("one", 2, 1)]))
    result(admin.create_partitions([NewPartitions("five", 2)]))

    def has(topic: str, replicas: int) -> bool:
        partitions = admin.list_topics(topic, timeout=PATIENCE_SECONDS).topics[topic].partitions.values()
        return [(len(it.replicas), len(it.isrs)) for it in partitions] == [(replicas, replicas)] * 2

    for topic, replicas, majority in (("one", 3, "2"), ("five", 5, "3"), ("raised", 5, "3")):
        checks.until(functools.partial(has, topic, replicas), f"{topic} has its replicas", PATIENCE_SECONDS)
        [settings] = admin.describe_configs([ConfigResource("topic", topic)]).values()
        equal(settings.result()["min.insync.replicas"].value, majority, f"the majority of {topic}")
        declare(nodes[2], f"{topic}-1")
    said = nodes[0].ctl("move_queue", "five-0", "--group", "1")
    equal("(3 replicas, 5 before)" in said, True, f"whether {said} tells of fewer replicas")


def altered_minimum_gets_its_replicas(nodes: list[Node]) -> None:
    admin = Kafka(nodes).admin
    result(admin.create_topics([NewTopic("altered", 2, 3)]))

    def alter(value: str) -> int | None:
        entry = ConfigEntry("min.insync.replicas", value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", "altered", incremental_configs=[entry])
        refusal = admin.incremental_alter_configs([resource])[resource].exception()
        return int(refusal.args[0].code()) if refusal else None

    equal(alter("4"), KafkaError.INVALID_CONFIG, "the code for four of five")
    nodes[4].ctl("set_disk_free_limit", "1000TB")
    equal([alter("3"), alter("3")], [KafkaError.REQUEST_TIMED_OUT] * 2, "the codes while no partition can move")
    nodes[4].ctl("set_disk_free_limit", "1MB")
    checks.until(lambda: alter("3") is None, "the repeated request succeeds", PATIENCE_SECONDS)
    [settings] = admin.describe_configs([ConfigResource("topic", "altered")]).values()
    equal(settings.result()["min.insync.replicas"].value, "3", "the value in force")
    result(admin.create_partitions([NewPartitions("altered", 3)]))
    equal([group_of(nodes[3], f"altered-{it}") // 100 for it in range(3)], [5] * 3, "the sizes of the groups")
    declare(nodes[2], "altered-0")
    answer = nodes[0].api.call("POST", "queues/%2F/altered-0/move", {"group": 1})
    equal("below its min.insync.replicas" in str(answer), True, f"whether {answer} refuses a group of three")


def stream_protocol_asks_for_a_size(nodes: list[Node]) -> None:
    async def create() -> None:
        host, port = nodes[0].flags["--stream"].split(":")
        async with rstream.Producer(host, int(port), username="guest", password="guest") as producer:
            await producer.create_stream("wide", {"initial-cluster-size": "5"})
            await producer.send_wait("wide", rstream.AMQPMessage(body=b"first"))

    asyncio.run(create())
    equal(group_of(nodes[1], "wide") // 100, 5, "the size of the stream's group")


SCENARIOS = (
    declared_and_imported_streams_spread_evenly,
    factor_sets_replicas_and_their_majority,
    altered_minimum_gets_its_replicas,
    stream_protocol_asks_for_a_size,
)

with kafka_nodes.started(5, listeners=["--stream"]) as cluster:
    checks.run(*(functools.update_wrapper(functools.partial(scenario, cluster), scenario) for scenario in SCENARIOS))
