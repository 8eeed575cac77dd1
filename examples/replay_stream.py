"""Replaying a stream: reading removes nothing, so a new program can start with past messages.

    the account has 70
    reading again from 1: +50 -80
"""

import os

import pika

URI = os.environ.get("AMQP_URI", "amqp://localhost")


def read(channel, offset, count):
    """The next `count` entries from an offset on."""
    channel.basic_qos(prefetch_count=100)  # streams want a limit, and acknowledgements
    entries = []
    for method, _, body in channel.consume("account", arguments={"x-stream-offset": offset}):
        channel.basic_ack(method.delivery_tag)
        entries.append(int(body))
        if len(entries) == count:
            channel.cancel()
            return entries


with pika.BlockingConnection(pika.URLParameters(URI)) as connection:
    channel = connection.channel()
    channel.queue_delete("account")
    channel.queue_declare("account", durable=True, arguments={"x-queue-type": "stream", "x-max-age": "1Y"})
    channel.confirm_delivery()
    for amount in 100, 50, -80:
        channel.basic_publish("", "account", str(amount))
    print("the account has", sum(read(connection.channel(), "first", 3)))
    print("reading again from 1:", *(f"{amount:+}" for amount in read(connection.channel(), 1, 2)))
