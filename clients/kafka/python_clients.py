"""kafka-python and aiokafka, with their default settings where nothing else is said. It runs under lib/listening.py."""

import asyncio
import itertools

import aiokafka
import checks
import kafka
from topics import ADDRESS, PATIENCE_SECONDS, topic

COMPRESSIONS = (None, "gzip", "snappy", "lz4", "zstd")
HEADERS = [("a", b"1"), ("a", b"2")]
VALUE = b"a value " * 100
AS_GUEST = {
    "security_protocol": "SASL_PLAINTEXT",
    "sasl_mechanism": "PLAIN",
    "sasl_plain_username": "guest",
    "sasl_plain_password": "guest",
}
# Offset, key, value, headers and time of one record for each compression.
EXPECTED = [(offset, b"k", VALUE, HEADERS, 1_000 + offset) for offset in range(len(COMPRESSIONS))]


def kafka_python_produces_and_consumes() -> None:
    name = topic("kafka-python")
    for offset, compression in enumerate(COMPRESSIONS):
        producer = kafka.KafkaProducer(bootstrap_servers=ADDRESS, compression_type=compression)
        sent = producer.send(name, VALUE, b"k", HEADERS, timestamp_ms=1_000 + offset)
        checks.equal(sent.get(PATIENCE_SECONDS).offset, offset, f"the offset with {compression}")
        producer.close()
    consumer = kafka.KafkaConsumer(
        bootstrap_servers=ADDRESS,
        auto_offset_reset="earliest",
        consumer_timeout_ms=PATIENCE_SECONDS * 1_000,
        **AS_GUEST,
    )
    partition = kafka.TopicPartition(name, 0)
    consumer.assign([partition])
    records = itertools.islice(consumer, len(EXPECTED))
    checks.equal([(it.offset, it.key, it.value, it.headers, it.timestamp) for it in records], EXPECTED, "the records")
    checks.equal(consumer.offsets_for_times({partition: 1_002})[partition].offset, 2, "the offset of a time")
    checks.equal(consumer.end_offsets([partition]), {partition: len(EXPECTED)}, "the end")
    consumer.close()


def aiokafka_produces_and_consumes() -> None:
    name = topic("aiokafka")

    async def run() -> None:
        for offset, compression in enumerate(COMPRESSIONS):
            settings = {"compression_type": compression, "enable_idempotence": offset % 2 == 1}
            async with aiokafka.AIOKafkaProducer(bootstrap_servers=ADDRESS, **settings) as producer:
                sent = await producer.send_and_wait(name, VALUE, b"k", timestamp_ms=1_000 + offset, headers=HEADERS)
                checks.equal(sent.offset, offset, f"the offset with {compression}")
        async with aiokafka.AIOKafkaConsumer(
            name, bootstrap_servers=ADDRESS, auto_offset_reset="earliest", **AS_GUEST
        ) as consumer:
            records = [await consumer.getone() for _ in EXPECTED]
            got = [(it.offset, it.key, it.value, list(it.headers), it.timestamp) for it in records]
            checks.equal(got, EXPECTED, "the records")
            partition = aiokafka.TopicPartition(name, 0)
            checks.equal(
                (await consumer.offsets_for_times({partition: 1_002}))[partition].offset, 2, "the offset of a time"
            )

    asyncio.run(asyncio.wait_for(run(), PATIENCE_SECONDS))


checks.run(kafka_python_produces_and_consumes, aiokafka_produces_and_consumes)
