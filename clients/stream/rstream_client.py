"""rstream, and pika on the same streams. It runs under lib/listening.py."""

import asyncio
import os
from typing import Any

import checks
import pika
import rstream
import rstream.exceptions
from rstream import AMQPMessage, CompressionType, ConsumerOffsetSpecification, OffsetSpecification, OffsetType

PATIENCE_SECONDS = 60
HOST, _, PORT = os.environ["STREAM_ADDRESS"].rpartition(":")
GUEST: dict[str, Any] = {"host": HOST, "port": int(PORT), "username": "guest", "password": "guest"}


class Received(asyncio.Queue[tuple[Any, rstream.MessageContext]]):
    async def __call__(self, message: object, context: rstream.MessageContext) -> None:
        self.put_nowait((message, context))

    async def take(self, count: int) -> list[tuple[Any, rstream.MessageContext]]:
        return [await asyncio.wait_for(self.get(), PATIENCE_SECONDS) for _ in range(count)]

    async def bodies(self, count: int) -> list[tuple[int, bytes]]:
        return [(context.offset, message.body) for message, context in await self.take(count)]


class Confirms(asyncio.Queue[rstream.ConfirmationStatus]):
    async def expect(self, count: int) -> None:
        for _ in range(count):
            checks.true((await asyncio.wait_for(self.get(), PATIENCE_SECONDS)).is_confirmed, "it is confirmed")


def numbered(numbers: range) -> list[tuple[int, bytes]]:
    return [(number, b"%d" % number) for number in numbers]


def messages(numbers: range) -> list[AMQPMessage]:
    return [AMQPMessage(body=body) for _, body in numbered(numbers)]


async def batches_and_sub_entries() -> None:
    confirms, received = Confirms(), Received()
    async with rstream.Producer(**GUEST) as producer, rstream.Consumer(**GUEST) as consumer:
        # As in RabbitMQ's tutorial, whose argument means nothing there either.
        await producer.create_stream("batches", {"MaxLengthBytes": 5_000_000_000})
        await producer.send_batch("batches", messages(range(1000)), on_publish_confirm=confirms.put_nowait)
        for compression, first in ((CompressionType.No, 1000), (CompressionType.Gzip, 1100)):
            entries = messages(range(first, first + 100))
            await producer.send_sub_entry("batches", entries, compression, on_publish_confirm=confirms.put_nowait)
        await confirms.expect(1002)
        start = ConsumerOffsetSpecification(OffsetType.OFFSET, 7)
        await consumer.subscribe("batches", received, decoder=rstream.amqp_decoder, offset_specification=start)
        checks.equal(await received.bodies(1193), numbered(range(7, 1200)), "the messages")
    async with rstream.Consumer(**GUEST) as consumer:
        stored, properties = Received(), {"unpack-sub-entries": "false"}
        await consumer.subscribe("batches", stored, decoder=rstream.amqp_decoder, properties=properties)
        checks.equal(await stored.bodies(1200), numbered(range(1200)), "the messages that it decompresses itself")


async def malformed_entry_cannot_name_another_user() -> None:
    confirms, data = Confirms(), b"\0Su\xa0\x01b"
    async with rstream.Producer(**GUEST) as producer:
        await producer.create_stream("malformed")
        for user in (b"guest", b"other"):
            properties = b"\0Ss\xc0\x14\x0d\x40\xa0\x05" + user + b"\x40" * 11
            # Sections out of order, one that is unknown, and a footer whose size includes the properties.
            for before in (data, b"???\x40" + data, data + b"\0Sx\xc1\x1c\x02\x40\x40"):
                shown = rstream.amqp_decoder(before + properties).properties
                checks.equal(shown and shown.user_id, user, "what a consumer would see")
                await producer.send_batch("malformed", [before + properties], on_publish_confirm=confirms.put_nowait)
                status = await asyncio.wait_for(confirms.get(), PATIENCE_SECONDS)
                checks.equal(status.is_confirmed, user == b"guest", "whether it is confirmed")


async def named_producer_continues_and_repeats() -> None:
    received = Received()
    for numbers in (range(3), range(1, 5)):
        async with rstream.Producer(**GUEST) as producer:
            await producer.create_stream("named", exists_ok=True)
            for number, body in numbered(numbers):
                message = AMQPMessage(body=body)
                message.publishing_id = number
                await producer.send_wait("named", message, "w", PATIENCE_SECONDS)
    async with rstream.Consumer(**GUEST) as consumer:
        await consumer.subscribe("named", received, decoder=rstream.amqp_decoder)
        checks.equal(await received.bodies(5), numbered(range(5)), "the messages")


async def filters() -> None:
    async def value_of(message: AMQPMessage) -> str:
        return f"v{int(message.body) % 3}"

    confirms, received = Confirms(), Received()
    async with rstream.Producer(**GUEST, filter_value_extractor=value_of) as producer:
        await producer.create_stream("filtered")
        await producer.send_batch("filtered", messages(range(90)), on_publish_confirm=confirms.put_nowait)
        await confirms.expect(90)
    async with rstream.Consumer(**GUEST) as consumer:
        wanted = rstream.FilterConfiguration(["v1"])
        await consumer.subscribe("filtered", received, decoder=rstream.amqp_decoder, filter_input=wanted)
        checks.equal(await received.bodies(30), numbered(range(1, 90, 3)), "the messages, with no filter of its own")


async def other_protocols_share_the_stream() -> None:
    received = Received()
    async with rstream.Producer(**GUEST) as producer, rstream.Consumer(**GUEST) as consumer:
        await producer.create_stream("mixed")
        properties = rstream.Properties(message_id="id", content_type="text/plain")
        message = AMQPMessage(body=b"of rstream", properties=properties, application_properties={"k": "v"})
        for sent in (message, b"\xffraw"):
            await producer.send_wait("mixed", sent, timeout=PATIENCE_SECONDS)
        with pika.BlockingConnection(pika.URLParameters(checks.URI)) as connection:
            channel = connection.channel()
            channel.basic_publish("", "mixed", b"of pika", pika.BasicProperties(headers={"k": "w"}))
            channel.basic_qos(prefetch_count=9)
            first = {"x-stream-offset": "first"}
            deliveries = channel.consume("mixed", arguments=first, inactivity_timeout=PATIENCE_SECONDS)
            _, seen, body = next(deliveries)
            expected = (b"of rstream", "id", "text/plain", "v")
            checks.equal((body, seen.message_id, seen.content_type, seen.headers["k"]), expected, "what pika sees")
            checks.equal(next(deliveries)[2], b"\xffraw", "the body of an entry that is no message")
        await consumer.subscribe("mixed", received)
        of_pika = rstream.amqp_decoder((await received.take(3))[2][0])
        checks.equal((of_pika.body, of_pika.application_properties), (b"of pika", {b"k": b"w"}), "what rstream sees")
        checks.equal(of_pika.message_annotations[b"x-routing-key"], b"mixed", "its routing key")


async def group_shares_a_super_stream() -> None:
    turns, received = asyncio.Queue[tuple[str, bool]](), [Received(), Received()]

    async def key_of(message: AMQPMessage) -> str:
        return str(int(message.body))

    async def on_update(is_active: bool, context: rstream.EventContext) -> OffsetSpecification:
        turns.put_nowait((context.stream, is_active))
        return OffsetSpecification(OffsetType.FIRST, 0)

    async def join(consumer: rstream.SuperStreamConsumer, sink: Received, expected: set[tuple[str, bool]]) -> None:
        properties = {"single-active-consumer": "true", "name": "group", "super-stream": "orders"}
        await consumer.subscribe(
            sink, decoder=rstream.amqp_decoder, properties=properties, consumer_update_listener=on_update
        )
        checks.equal({await asyncio.wait_for(turns.get(), PATIENCE_SECONDS) for _ in expected}, expected, "the turns")

    options = GUEST | {"super_stream": "orders"}
    creation = rstream.SuperStreamCreationOption(2)
    async with (
        rstream.SuperStreamProducer(
            **options, super_stream_creation_option=creation, routing_extractor=key_of
        ) as producer,
        rstream.SuperStreamConsumer(**options) as first,
        rstream.SuperStreamConsumer(**options) as second,
    ):
        await join(first, received[0], {("orders-0", True), ("orders-1", True)})
        await join(second, received[1], {("orders-1", False), ("orders-1", True)})
        for message in messages(range(20)):
            await producer.send(message)
        await asyncio.to_thread(
            checks.until, lambda: sum(sink.qsize() for sink in received) >= 20, "all have arrived", PATIENCE_SECONDS
        )
        taken = [await sink.take(sink.qsize()) for sink in received]
        streams = [{context.stream for _, context in own} for own in taken]
        checks.equal(streams, [{"orders-0"}, {"orders-1"}], "the partitions that each has read")
        checks.equal(sorted(int(message.body) for own in taken for message, _ in own), [*range(20)], "the messages")


async def offsets_and_refusals() -> None:
    async with rstream.Consumer(**GUEST) as consumer:
        await consumer.store_offset("batches", "app", 41)
        checks.equal(await consumer.query_offset("batches", "app"), 41, "the stored offset")
    async with rstream.Producer(**GUEST | {"username": "powerless", "password": "powerless"}) as producer:
        try:
            await producer.create_stream("forbidden")
        except rstream.exceptions.AccessRefused:
            return
    raise checks.Failed("a user without permissions has created a stream")


for scenario in (
    batches_and_sub_entries,
    malformed_entry_cannot_name_another_user,
    named_producer_continues_and_repeats,
    filters,
    other_protocols_share_the_stream,
    group_shares_a_super_stream,
    offsets_and_refusals,
):
    try:
        asyncio.run(scenario())
    except Exception as error:
        checks.failure(scenario.__name__, error)
    print(f"ok {scenario.__name__}", flush=True)
