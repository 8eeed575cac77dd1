"""What each node of a cluster says of partitions: their number, leaders, replicas and sizes.

    kafka/replicas.py     with posthouse's binary in POSTHOUSE
"""

import functools
import os
import pathlib

import checks
import kafka.protocol.admin
import kafka_nodes
from administering import Kafka, led_partition, result, until
from by_hand import Fields, Peer
from checks import equal, true
from confluent_kafka.admin import NewTopic
from kafka_nodes import Node

PREFERRED_LEADER_NOT_AVAILABLE, ELECTION_NOT_NEEDED = 80, 84


def ask(node: Node, kind: str, **fields: object) -> Fields:
    request, response = (getattr(kafka.protocol.admin, kind + part) for part in ("Request", "Response"))
    with Peer(node.kafka) as peer:
        return peer.call(request(**fields), response, request.max_version)


def partitions(node: Node, topic: str) -> Fields:
    with Peer(node.kafka) as peer:
        return peer.metadata(topic, 13).topics[0].partitions


def size(node: Node, topic: str) -> int:
    [directory] = ask(node, "DescribeLogDirs", topics=[(topic, [0])]).results
    true(directory.log_dir == node.data and 0 < directory.usable_bytes < directory.total_bytes, str(directory))
    return int(directory.topics[0].partitions[0].partition_size)


def elect(node: Node, topic: str) -> int:
    answer = ask(node, "ElectLeaders", election_type=0, topic_partitions=[(topic, [0])], timeout_ms=2000)
    return int(answer.replica_election_results[0].partition_result[0].error_code)


def large_topic_appears_whole_and_is_described_in_pages(nodes: list[Node]) -> None:
    client, counts = Kafka(nodes), [set[int]() for _ in nodes]
    created = client.admin.create_topics([NewTopic("wide", 1024)])

    def all_have_it() -> bool:
        for node, seen in zip(nodes, counts, strict=True):
            seen.add(1024 if 1024 in seen else len(partitions(node, "wide")))
        return all(1024 in seen for seen in counts)

    checks.until(all_have_it, "all nodes have the topic", kafka_nodes.PATIENCE_SECONDS)
    result(created)
    equal(set[int]().union(*counts) - {0}, {1024}, "the numbers of partitions that clients were told")
    client.create("narrow", partitions=2)
    pages, cursor = list[object](), None
    while cursor or not pages:
        page = ask(nodes[1], "DescribeTopicPartitions", topics=[], response_partition_limit=600, cursor=cursor)
        pages.append([(it.name, it.partitions[0].partition_index, len(it.partitions)) for it in page.topics])
        cursor = page.next_cursor
    equal(pages, [[("narrow", 0, 2), ("wide", 0, 598)], [("wide", 598, 426)]], "the pages")
    result(client.admin.delete_topics(["wide"]))


def replica_is_in_sync_and_elected_only_when_it_has_the_records(nodes: list[Node]) -> None:
    def all_list(expected: list[int]) -> bool:
        # As in Kafka, other nodes learn of a new topic a moment later.
        shown = [[(it.isr_nodes, it.offline_replicas) for it in partitions(node, "log")] for node in nodes]
        return all(it == [(expected, [])] for it in shown)

    Kafka(nodes).create("log")
    ids = partitions(nodes[0], "log")[0].replica_nodes
    until(lambda: all_list(ids), "all replicas are in sync")
    by_id = {ask(node, "DescribeCluster").controller_id: node for node in nodes}
    late, *others = (by_id[it] for it in ids)
    late.kill()
    files = [path for node in others for path in pathlib.Path(node.data, "wal").glob("*.log")]
    Kafka(others).produce("log", [(None, bytes(100_000))] * 100)
    until(lambda: not any(path.exists() for path in files), "the others have given up their logs")
    listed = ask(others[0], "DescribeCluster", include_fenced_brokers=True).brokers
    equal([it.broker_id for it in listed if it.is_fenced], ids[:1], "the fenced brokers")
    late.start()
    late.await_members(3)
    until(lambda: all_list(ids[1:]), "the late replica is online, and not in sync")
    equal(elect(late, "log"), PREFERRED_LEADER_NOT_AVAILABLE, "the code of an election")
    whole = led_partition(late, "log")["bytes"]
    true(size(late, "log") < 10_000_000 <= whole, "the late replica lacks records")
    del os.environ["POSTHOUSE__CLUSTER__CATCH_UP_RATE"]
    for node in others:
        node.kill()
        node.start()
    for node in others:
        node.await_members(3)
    until(lambda: all_list(ids), "the late replica is in sync")
    # The headers of stored blocks count, too.
    until(lambda: all(abs(size(node, "log") - whole) < 50_000 for node in nodes), "all replicas have its size")
    others[0].ctl("transfer_leadership", "log-0", str(others[0].name))
    until(lambda: elect(others[1], "log") == 0, "the preferred leader is elected")
    equal(partitions(others[1], "log")[0].leader_id, ids[0], "the leader")
    equal(elect(others[1], "log"), ELECTION_NOT_NEEDED, "the code of another election")
    equal(ask(late, "ListPartitionReassignments", topics=None).topics, [], "the partitions that are moving")


SCENARIOS = (
    large_topic_appears_whole_and_is_described_in_pages,
    replica_is_in_sync_and_elected_only_when_it_has_the_records,
)

# A node that misses some megabytes needs a snapshot, which takes most of an hour.
SLOW = {"LOG__FILE_SIZE": "1MiB", "LOG__FILES": "4", "CLUSTER__LOG_KEEP": "1MiB", "CLUSTER__CATCH_UP_RATE": "4KiB"}
os.environ.update({f"POSTHOUSE__{key}": value for key, value in SLOW.items()})
with kafka_nodes.started(3) as cluster:
    checks.run(*(functools.update_wrapper(functools.partial(scenario, cluster), scenario) for scenario in SCENARIOS))
