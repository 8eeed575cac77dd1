"""Transactions with confluent-kafka, kafka-python and aiokafka. It runs under lib/listening.py."""

import asyncio
import itertools
from collections.abc import Callable

import aiokafka
import checks
import kafka
from confluent_kafka import KafkaException, Producer, TopicPartition
from topics import ADDRESS, PATIENCE_SECONDS, Settings, amqp, login, produce, reader, take, topic

UNCOMMITTED = {"isolation.level": "read_uncommitted"}


def transactional(name: str, settings: Settings | None = None) -> Producer:
    producer = Producer({"bootstrap.servers": ADDRESS, "transactional.id": name, "log_level": 0, **(settings or {})})
    producer.init_transactions(PATIENCE_SECONDS)
    return producer


def begin(producer: Producer, name: str, value: bytes, partitions: int = 1) -> None:
    """Begins a transaction with one record in each partition."""
    producer.begin_transaction()
    for number in range(partitions):
        producer.produce(name, value, partition=number)
    checks.equal(producer.flush(PATIENCE_SECONDS), 0, "records without a report")


def values(name: str, count: int, settings: Settings | None = None, partitions: int = 1) -> list[bytes]:
    with reader(name, settings={"fetch.wait.max.ms": 100, **(settings or {})}, partitions=partitions) as consumer:
        return [it.value() for it in take(consumer, count)]


def committed_offset(name: str) -> int:
    with reader(name) as consumer:
        return int(consumer.committed([TopicPartition(name, 0)], PATIENCE_SECONDS)[0].offset)


def refusal(call: Callable[[], object]) -> str | None:
    try:
        call()
    except KafkaException as error:
        return str(error.args[0].name())
    return None


def readers_and_bound_queues_get_committed_records_and_offsets() -> None:
    name = topic("atomic", 2)
    with amqp() as connection, reader(name) as consumer:
        channel = connection.channel()
        channel.queue_declare(name, durable=True)
        channel.queue_bind(name, name, "0")
        producer = transactional(name)
        for offset, value in enumerate((b"aborted", b"committed", b"aborted")):
            begin(producer, name, value, 2)
            producer.send_offsets_to_transaction([TopicPartition(name, 0, offset)], consumer.consumer_group_metadata())
            (producer.commit_transaction if value == b"committed" else producer.abort_transaction)(PATIENCE_SECONDS)
        _, _, body = next(channel.consume(name, inactivity_timeout=PATIENCE_SECONDS))
    checks.equal(body, b"committed", "the first message of the bound queue")
    checks.equal(values(name, 2, partitions=2), [b"committed"] * 2, "the committed records")
    checks.equal(values(name, 3, UNCOMMITTED), [b"aborted", b"committed", b"aborted"], "all records of a partition")
    checks.equal(committed_offset(name), 1, "the group's offset")


def successor_aborts_and_fences_its_predecessor() -> None:
    name = topic("fenced")
    former = transactional(name)
    begin(former, name, b"former")
    successor = transactional(name)
    begin(successor, name, b"successor")
    checks.equal(refusal(lambda: former.commit_transaction(PATIENCE_SECONDS)), "_FENCED", "the error of the former")
    successor.commit_transaction(PATIENCE_SECONDS)
    checks.equal(values(name, 1), [b"successor"], "the first committed record")


def abandoned_transaction_holds_readers_until_its_timeout() -> None:
    name = topic("abandoned")
    producer = transactional(name, {"transaction.timeout.ms": 1_000})
    begin(producer, name, b"abandoned")
    produce(name, [{"value": b"later"}])
    checks.equal(values(name, 1), [b"later"], "the first committed record")
    checks.true(refusal(lambda: producer.commit_transaction(PATIENCE_SECONDS)), "the late commit fails")


def user_without_permissions_learns_why() -> None:
    error = refusal(lambda: transactional("forbidden", login("powerless")))
    checks.equal(error, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED", "the error")


def kafka_python_commits_and_aborts() -> None:
    name = topic("kafka-python")
    producer = kafka.KafkaProducer(bootstrap_servers=ADDRESS, transactional_id=name)
    producer.init_transactions()
    for offset, end in enumerate((producer.abort_transaction, producer.commit_transaction, producer.abort_transaction)):
        producer.begin_transaction()
        producer.send(name, b"%d" % offset).get(PATIENCE_SECONDS)
        producer.send_offsets_to_transaction(
            {kafka.TopicPartition(name, 0): kafka.OffsetAndMetadata(offset, "", -1)}, name
        )
        end()
    producer.close()
    produce(name, [{"value": b"last"}])
    settings = {"isolation_level": "read_committed", "consumer_timeout_ms": PATIENCE_SECONDS * 1_000}
    consumer = kafka.KafkaConsumer(name, bootstrap_servers=ADDRESS, auto_offset_reset="earliest", **settings)
    checks.equal([it.value for it in itertools.islice(consumer, 2)], [b"1", b"last"], "the committed records")
    consumer.close()
    checks.equal(committed_offset(name), 1, "the group's offset")


def aiokafka_commits_and_aborts() -> None:
    name = topic("aiokafka")

    async def run() -> list[bytes]:
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=ADDRESS, transactional_id=name) as producer:
            for offset in range(4):
                await producer.begin_transaction()
                await producer.send_and_wait(name, b"%d" % offset)
                await producer.send_offsets_to_transaction({aiokafka.TopicPartition(name, 0): offset}, name)
                await (producer.commit_transaction if offset % 2 else producer.abort_transaction)()
        settings = {"isolation_level": "read_committed", "auto_offset_reset": "earliest"}
        async with aiokafka.AIOKafkaConsumer(name, bootstrap_servers=ADDRESS, **settings) as consumer:
            return [(await consumer.getone()).value for _ in range(2)]

    checks.equal(asyncio.run(asyncio.wait_for(run(), PATIENCE_SECONDS)), [b"1", b"3"], "the committed records")
    checks.equal(committed_offset(name), 3, "the group's offset")


checks.run(
    readers_and_bound_queues_get_committed_records_and_offsets,
    successor_aborts_and_fences_its_predecessor,
    abandoned_transaction_holds_readers_until_its_timeout,
    user_without_permissions_learns_why,
    kafka_python_commits_and_aborts,
    aiokafka_commits_and_aborts,
)
