"""Consumer groups with confluent-kafka, kafka-python, aiokafka and kcat. It runs under lib/listening.py."""

import asyncio
import itertools
import subprocess
from collections.abc import Callable

import aiokafka
import checks
import kafka
from by_hand import Fields
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient
from topics import ADDRESS, PATIENCE_SECONDS, Settings, codes, login, produce, take, topic

PARTITIONS = 4
QUICK = {"heartbeat.interval.ms": 100, "fetch.wait.max.ms": 100}


class Member:
    """A consumer of confluent-kafka in the group that has its topic's name."""

    def __init__(self, name: str, settings: Settings | None = None) -> None:
        own = {"bootstrap.servers": ADDRESS, "group.id": name, "auto.offset.reset": "earliest", **QUICK}
        self.consumer, self.revoked, self.errors = Consumer(own | (settings or {})), list[int](), set[str | None]()
        self.consumer.subscribe([name], on_revoke=lambda _, lost: self.revoked.extend(it.partition for it in lost))

    def share(self) -> list[int]:
        self.errors |= codes(self.consumer.consume(1, 0.01))
        return sorted(it.partition for it in self.consumer.assignment())


def settle(*members: Member) -> list[list[int]]:
    """Waits until all partitions are shared evenly."""
    shares = list[list[int]]()

    def is_even() -> bool:
        shares[:] = [member.share() for member in members]
        return sorted(itertools.chain(*shares)) == [*range(PARTITIONS)] and len({len(share) for share in shares}) == 1

    checks.until(is_even, "the members share the partitions", PATIENCE_SECONDS)
    return shares


def write(name: str, *values: bytes) -> None:
    checks.equal(codes(produce(name, [{"value": value, "partition": 0} for value in values])), {None}, "errors")


def members_share_partitions_and_continue_at_their_offsets() -> None:
    name = topic("eager", PARTITIONS)
    first = Member(name)
    settle(first)
    second = Member(name)
    settle(first, second)
    checks.equal(len(first.revoked), PARTITIONS, "the partitions that an eager member gives up")
    second.consumer.close()
    settle(first)
    write(name, b"1", b"2")
    checks.equal([it.value() for it in take(first.consumer, 2)], [b"1", b"2"], "the records")
    first.consumer.close()
    write(name, b"3")
    third = Member(name)
    checks.equal(take(third.consumer, 1)[0].value(), b"3", "the first record of the next member")
    third.consumer.close()


def cooperative_member_gives_up_only_what_moves() -> None:
    name, settings = topic("cooperative", PARTITIONS), {"partition.assignment.strategy": "cooperative-sticky"}
    first = Member(name, settings)
    settle(first)
    second = Member(name, settings)
    checks.equal(settle(first, second)[1], sorted(first.revoked), "the partitions of the newcomer")
    for member in (first, second):
        member.consumer.close()


def static_member_restarts_without_a_rebalance_and_fences_its_twin() -> None:
    name = topic("static", PARTITIONS)
    static = {"group.instance.id": "one", "session.timeout.ms": 300_000, "log_level": 0}
    first, other = Member(name, static), Member(name)
    shares = settle(first, other)
    other.revoked.clear()
    first.consumer.close()
    restarted = Member(name, static)
    checks.equal(settle(restarted, other), shares, "the shares after the restart")
    twin = Member(name, static)
    checks.equal((settle(twin, other), other.revoked), (shares, []), "the shares, and what the other member gave up")

    def is_fenced() -> bool:
        restarted.share()
        return "_FATAL" in restarted.errors

    checks.until(is_fenced, "the former member is fenced", PATIENCE_SECONDS)
    for member in (twin, other, restarted):
        member.consumer.close()


def administrator_lists_resets_and_deletes_a_group() -> None:
    name, admin = topic("administered", PARTITIONS), AdminClient({"bootstrap.servers": ADDRESS})

    def result(call: Callable[..., Fields], argument: object) -> Fields:
        return call([argument], request_timeout=PATIENCE_SECONDS)[name].result()

    member = Member(name)
    settle(member)
    groups = admin.list_consumer_groups(request_timeout=PATIENCE_SECONDS).result().valid
    checks.equal([it.state.name for it in groups if it.group_id == name], ["STABLE"], "the group in the list")
    [described] = result(admin.describe_consumer_groups, name).members
    checks.equal(len(described.assignment.topic_partitions), PARTITIONS, "the partitions of its member")
    member.consumer.close()
    checks.until(
        lambda: not result(admin.describe_consumer_groups, name).members, "the member has left", PATIENCE_SECONDS
    )
    result(admin.alter_consumer_group_offsets, ConsumerGroupTopicPartitions(name, [TopicPartition(name, 1, 42)]))
    offsets = result(admin.list_consumer_group_offsets, ConsumerGroupTopicPartitions(name)).topic_partitions
    checks.equal([(it.partition, it.offset) for it in offsets], [(1, 42)], "the offsets")
    result(admin.delete_consumer_groups, name)
    checks.equal(result(admin.describe_consumer_groups, name).state.name, "DEAD", "the state of the deleted group")


def user_without_permissions_learns_why() -> None:
    member = Member(topic("forbidden"), login("powerless") | {"log_level": 0})

    def is_refused() -> bool:
        member.share()
        return "GROUP_AUTHORIZATION_FAILED" in member.errors

    checks.until(is_refused, "the consumer reports the refusal", PATIENCE_SECONDS)
    member.consumer.close()


def by_kafka_python(name: str) -> bytes:
    settings = {"auto_offset_reset": "earliest", "consumer_timeout_ms": PATIENCE_SECONDS * 1_000}
    consumer = kafka.KafkaConsumer(name, bootstrap_servers=ADDRESS, group_id=name, **settings)
    value = bytes(next(consumer).value)
    consumer.close()
    return value


def by_aiokafka(name: str) -> bytes:
    async def read() -> bytes:
        async with aiokafka.AIOKafkaConsumer(
            name, bootstrap_servers=ADDRESS, group_id=name, auto_offset_reset="earliest"
        ) as it:
            return bytes((await asyncio.wait_for(it.getone(), PATIENCE_SECONDS)).value)

    return asyncio.run(read())


def by_kcat(name: str) -> bytes:
    command = ["kcat", "-b", ADDRESS, "-q", "-c1", "-D", "", "-X", "auto.offset.reset=earliest", "-G", name, name]
    return subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=PATIENCE_SECONDS).stdout


def each_library_continues_where_another_has_stopped() -> None:
    name, readers = topic("in-turn"), [by_kafka_python, by_aiokafka, by_kcat]
    for number, read in enumerate(itertools.chain(readers, readers[:1])):
        write(name, b"%d" % number)
        checks.equal(read(name), b"%d" % number, f"the first record {read.__name__}")


checks.run(
    members_share_partitions_and_continue_at_their_offsets,
    cooperative_member_gives_up_only_what_moves,
    static_member_restarts_without_a_rebalance_and_fences_its_twin,
    administrator_lists_resets_and_deletes_a_group,
    user_without_permissions_learns_why,
    each_library_continues_where_another_has_stopped,
)
