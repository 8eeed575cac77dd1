"""What the programs that administer topics have in common, with confluent-kafka."""

import contextlib
import logging
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import checks
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from kafka_nodes import PATIENCE_SECONDS, Node, bootstrap

Record = tuple[bytes | None, bytes | None]

# librdkafka reports each connection that fails.
QUIET = logging.getLogger("librdkafka")
QUIET.disabled = True


def result(futures: dict[Any, Any]) -> Any:  # noqa: ANN401
    [future] = futures.values()
    return future.result(PATIENCE_SECONDS)


def until(condition: Callable[[], object], what: str) -> None:
    """Waits for the broker's background work, without keeping it from that."""
    checks.until(lambda: condition() or time.sleep(0.2), what, PATIENCE_SECONDS)  # type: ignore[func-returns-value]


def led_partition(node: Node, topic: str) -> dict[str, Any]:
    """Returns a topic's first partition as the API shows it, once its leader answers."""
    partition: dict[str, Any] = {}

    def has_leader() -> bool:
        partition.update(node.api.get(f"topics/%2F/{topic}")["partitions"][0])
        return partition["leader"] is not None

    until(has_leader, "the partition has a leader")
    return partition


@contextlib.contextmanager
def refused(code: str, words: str = "") -> Iterator[None]:
    try:
        yield
    except KafkaException as error:
        checks.equal(error.args[0].name(), code, f"the code of '{error.args[0].str()}'")
        checks.true(words in error.args[0].str(), f"expected '{words}' in '{error.args[0].str()}'")
    else:
        raise checks.Failed(f"expected {code}")


class Kafka:
    """The clients of one user, whose password is the name."""

    def __init__(self, nodes: list[Node], user: str = "guest") -> None:
        self.nodes = nodes
        self.settings: dict[str, Any] = {
            "bootstrap.servers": bootstrap(nodes),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": user,
            "sasl.password": user,
            "reconnect.backoff.max.ms": 500,
            "logger": QUIET,
        }
        self.admin = AdminClient(self.settings)

    def create(self, topic: str, config: dict[str, str] | None = None, partitions: int = 1) -> None:
        result(self.admin.create_topics([NewTopic(topic, partitions, config=config or {})]))

    def describe(self, topic: str) -> dict[str, Any]:
        return dict(result(self.admin.describe_configs([ConfigResource("topic", topic)])))

    def alter(self, topic: str, name: str, value: str | None, how: str = "SET", validate_only: bool = False) -> None:
        entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType[how])
        resource = ConfigResource("topic", topic, incremental_configs=[entry])
        result(self.admin.incremental_alter_configs([resource], validate_only=validate_only))

    def delete_records(self, topic: str, offset: int) -> int:
        """librdkafka does not repeat this request when the leader has changed, as in a new cluster."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            try:
                return int(result(self.admin.delete_records([TopicPartition(topic, 0, offset)])).low_watermark)
            except KafkaException as error:
                if error.args[0].code() != KafkaError.NOT_LEADER_FOR_PARTITION or time.monotonic() > deadline:
                    raise
                self.admin.list_topics(timeout=PATIENCE_SECONDS)

    def produce(self, topic: str, records: Iterable[Record], timestamp: int = 0) -> list[int]:
        """Writes to the first partition. Returns the offsets, or raises the first error."""
        producer, reports = Producer(self.settings | {"enable.idempotence": True}), list[Any]()
        for key, value in records:
            producer.produce(topic, value, key, 0, lambda *report: reports.append(report), timestamp=timestamp)
        checks.equal(producer.flush(PATIENCE_SECONDS), 0, "the records without an answer")
        for error in filter(None, (error for error, _ in reports)):
            raise KafkaException(error)
        return [message.offset() for _, message in reports]

    def read(self, topic: str) -> list[Any]:
        """Returns the messages of the first partition."""
        options = {"group.id": "none", "enable.auto.commit": False, "enable.partition.eof": True}
        consumer = Consumer(self.settings | options | {"auto.offset.reset": "earliest", "fetch.wait.max.ms": 20})
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        messages = []
        with contextlib.closing(consumer):
            while (message := consumer.poll(PATIENCE_SECONDS)) is not None:
                error = message.error()
                if error is None:
                    messages.append(message)
                elif error.code() == KafkaError._PARTITION_EOF:
                    return messages
                elif error.code() != KafkaError._TRANSPORT:
                    raise KafkaException(error)
        raise checks.Failed(f"the end of {topic} was not reached")

    def offsets(self, topic: str) -> list[int]:
        return [message.offset() for message in self.read(topic)]
