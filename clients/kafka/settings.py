"""The settings of topics, and the defaults that the broker's configuration gives them.

    kafka/settings.py     with posthouse's binary in POSTHOUSE
"""

import functools
import os
import time

import checks
import kafka_nodes
from administering import Kafka, refused, result
from by_hand import Peer, batch
from checks import equal
from confluent_kafka import Producer
from confluent_kafka.admin import ConfigResource, NewPartitions
from kafka.protocol.admin import CreateTopicsRequest, CreateTopicsResponse
from kafka_nodes import PATIENCE_SECONDS, Node

OF_TOPIC, OF_BROKER, DEFAULT = 1, 4, 5
HOUR_MS = 3_600_000

# Every setting of Kafka 4.3, with a valid value and an invalid one.
VALUES = {
    "cleanup.policy": ("delete,compact", "delete,shred"),
    "compression.gzip.level": ("4", "0"),
    "compression.lz4.level": ("17", "18"),
    "compression.type": ("lz4", "none"),
    "compression.zstd.level": ("-5", "23"),
    "delete.retention.ms": ("5", "-1"),
    "file.delete.delay.ms": ("0", "-1"),
    "flush.messages": ("1", "0"),
    "flush.ms": ("0", "soon"),
    "follower.replication.throttled.replicas": ("0:1,1:2", "0"),
    "index.interval.bytes": ("100", "2147483648"),
    "leader.replication.throttled.replicas": ("*", "*,0:1"),
    "local.retention.bytes": ("-1", "-3"),
    "local.retention.ms": ("1000", "-3"),
    "max.compaction.lag.ms": ("9000", "0"),
    "max.message.bytes": ("52428800", "-1"),
    "message.timestamp.after.max.ms": ("1", "-1"),
    "message.timestamp.before.max.ms": ("2", "-1"),
    "message.timestamp.type": ("LogAppendTime", "Now"),
    "min.cleanable.dirty.ratio": ("0.0125", "1.5"),
    "min.compaction.lag.ms": ("8000", "9001"),
    "min.insync.replicas": ("1", "0"),
    "preallocate": ("true", "yes"),
    "remote.log.copy.disable": ("true", "1"),
    "remote.log.delete.on.disable": ("true", "1"),
    "remote.storage.enable": ("false", "true"),
    "retention.bytes": ("-1", "1GB"),
    "retention.ms": ("-1", "-2"),
    "segment.bytes": ("1048576", "13"),
    "segment.index.bytes": ("4", "3"),
    "segment.jitter.ms": ("10", "-1"),
    "segment.ms": ("60000", "0"),
    "unclean.leader.election.enable": ("true", "maybe"),
}


def shown(client: Kafka, topic: str) -> dict[str, tuple[str, int]]:
    return {name: (entry.value, entry.source) for name, entry in client.describe(topic).items()}


def every_setting_is_checked_and_reported_also_after_an_import(node: Node) -> None:
    client = Kafka([node])
    client.create("all", {name: valid for name, (valid, _) in VALUES.items()})
    for name, (_, invalid) in VALUES.items():
        with refused("INVALID_CONFIG", name):
            client.alter("all", name, invalid)
    client.alter("all", "message.format.version", None, "DELETE")
    exported = node.api.get("definitions")
    result(client.admin.delete_topics(["all"]))
    node.api.call("POST", "definitions", exported)
    equal(shown(client, "all"), {name: (valid, OF_TOPIC) for name, (valid, _) in VALUES.items()}, "the settings")
    synonyms = [(it.name, it.value, it.source) for it in client.describe("all")["retention.ms"].synonyms.values()]
    equal(synonyms, [("retention.ms", "-1", OF_TOPIC), ("log.retention.ms", str(HOUR_MS), OF_BROKER)], "the synonyms")


def flushing_is_not_promised_with_relaxed_durability(node: Node) -> None:
    client = Kafka([node])
    client.create("hasty", {"flush.messages": "1"})
    node.api.call("PUT", "policies/%2F/hasty", {"pattern": "^hasty-", "definition": {"durability": "relaxed"}})
    equal(shown(client, "hasty")["flush.messages"], (str(2**63 - 1), DEFAULT), "the setting")
    with refused("INVALID_CONFIG", "relaxed"):
        client.alter("hasty", "flush.ms", "5")


def tiering_is_not_promised_without_a_store(node: Node) -> None:
    client = Kafka([node])
    node.api.call("PUT", "stream/super-streams/%2F/local", {"partitions": 1, "arguments": {"x-local-max-age": "1h"}})
    equal(shown(client, "local")["remote.storage.enable"][0], "false", "the setting")
    client.alter("local", "remote.storage.enable", "false")


def timestamps_are_bounded(node: Node) -> None:
    client, now = Kafka([node]), int(time.time() * 1000)
    bounds = {"message.timestamp.before.max.ms": str(3 * HOUR_MS), "message.timestamp.after.max.ms": str(HOUR_MS)}
    client.create("timely", bounds)
    for hours in (-4, 2):
        with refused("INVALID_TIMESTAMP"):
            client.produce("timely", [(None, b"v")], now + hours * HOUR_MS)
    equal(client.produce("timely", [(None, b"v")], now - 2 * HOUR_MS), [0], "the offsets")
    client.alter("timely", "message.timestamp.type", "LogAppendTime")
    equal(client.produce("timely", [(None, b"v")], 5), [1], "the offsets")


def cleanup_policy_decides_what_removes_records(node: Node) -> None:
    client = Kafka([node])
    client.create("kept", {"cleanup.policy": "compact", "retention.bytes": "1"})
    client.produce("kept", [(b"k", bytes(70_000))])
    with refused("POLICY_VIOLATION"):
        client.delete_records("kept", 1)
    client.alter("kept", "cleanup.policy", "compact", "SUBTRACT")
    equal(shown(client, "kept")["cleanup.policy"], ("", OF_TOPIC), "the policy")
    client.produce("kept", [(None, bytes(70_000))])
    equal(client.offsets("kept"), [0, 1], "the records without any policy")
    equal(client.delete_records("kept", 1), 1, "the first offset")


def internal_and_repeated_names_are_refused(node: Node) -> None:
    name = "__consumer_offsets"
    with Peer(node.kafka) as peer:
        request = CreateTopicsRequest(topics=[(it, 1, 1, [], []) for it in (name, "twice", "twice")], timeout_ms=60_000)
        codes = [it.error_code for it in peer.call(request, CreateTopicsResponse, 7).topics]
        equal(codes, [17, 42], "the codes of creations")
        equal(peer.metadata(name, may_create=True).topics[0].error_code, 17, "the code of Metadata")
        equal(peer.produce(name, batch([b"v"])).error_code, 17, "the code of Produce")
    # As release 0.3 has left it.
    node.ctl("add_super_stream", name)
    equal(Kafka([node]).produce(name, [(None, b"v")]), [0], "the offsets in an existing topic of that name")


def topics_keep_the_defaults_that_they_were_created_with(node: Node) -> None:
    client = Kafka([node])
    of_broker = result(client.admin.describe_configs([ConfigResource("broker", "0")]))
    names = "log.retention.ms", "log.retention.bytes", "offsets.retention.minutes", "transaction.max.timeout.ms"
    equal([int(of_broker[name].value) for name in names], [HOUR_MS, 1 << 30, 120, HOUR_MS], "the broker's settings")
    transacting = client.settings | {"transactional.id": "slow"}
    Producer(transacting | {"transaction.timeout.ms": HOUR_MS}).init_transactions(PATIENCE_SECONDS)
    with refused("INVALID_TRANSACTION_TIMEOUT"):
        Producer(transacting | {"transaction.timeout.ms": HOUR_MS + 1}).init_transactions(PATIENCE_SECONDS)
    client.create("heir")
    client.create("own", {"retention.ms": "-1"})
    node.ctl("add_super_stream", "declared")
    equal(node.api.get("queues/%2F/heir-0")["arguments"]["x-stream-retention-ms"], HOUR_MS, "the argument")
    node.kill()
    os.environ["POSTHOUSE__KAFKA__RETENTION"] = "1s"
    node.start()
    node.await_members(1)
    client = Kafka([node])
    for topic, expected in [("heir", (str(HOUR_MS), OF_BROKER)), ("own", ("1000", OF_BROKER))]:
        client.alter(topic, "retention.ms", None, "DELETE")
        equal(shown(client, topic)["retention.ms"], expected, f"the retention of {topic} after a reset")
    client.alter("declared", "retention.ms", None, "DELETE")
    equal(shown(client, "declared")["retention.ms"], ("-1", DEFAULT), "the retention of a super stream")


def id_survives_a_restart_and_means_nothing_to_another_broker(node: Node) -> None:
    def id_at(broker: Node) -> object:
        with Peer(broker.kafka) as peer:
            return peer.metadata("first", may_create=True).topics[0].topic_id

    before = id_at(node)
    node.kill()
    node.start()
    node.await_members(1)
    with kafka_nodes.started(1) as [other]:
        equal([id_at(it) == before for it in (node, other)], [True, False], "whether the id is the same")


def one_request_adds_a_limited_number_of_partitions(node: Node) -> None:
    client, names = Kafka([node]), ("wide", "wider")
    for name in names:
        client.create(name)
    for growth in client.admin.create_partitions([NewPartitions(it, 5_002) for it in names]).values():
        with refused("POLICY_VIOLATION", "got 10002"):
            growth.result()


SCENARIOS = (
    id_survives_a_restart_and_means_nothing_to_another_broker,
    every_setting_is_checked_and_reported_also_after_an_import,
    flushing_is_not_promised_with_relaxed_durability,
    tiering_is_not_promised_without_a_store,
    timestamps_are_bounded,
    cleanup_policy_decides_what_removes_records,
    internal_and_repeated_names_are_refused,
    one_request_adds_a_limited_number_of_partitions,
    topics_keep_the_defaults_that_they_were_created_with,
)

for key, value in {"RETENTION": "1h", "RETENTION_SIZE": "1GiB", "OFFSETS_RETENTION": "2h"}.items():
    os.environ[f"POSTHOUSE__KAFKA__{key}"] = value
with kafka_nodes.started(1) as [broker]:
    checks.run(*(functools.update_wrapper(functools.partial(scenario, broker), scenario) for scenario in SCENARIOS))
