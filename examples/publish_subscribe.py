"""Publish and subscribe: a shop publishes events, and every interested service gets them.

The shop knows none of these services. A service that subscribes later gets the events from then on.

    stock heard: lamp sold
    stock heard: table sold
    mail heard: lamp sold
    mail heard: table sold
    statistics heard: table sold
"""

import os

import pika

URI = os.environ.get("AMQP_URI", "amqp://localhost")


def subscribe(channel, name):
    channel.queue_declare(name, exclusive=True)  # its own queue: one program's pace does not matter to the others
    channel.queue_bind(name, "events")


def hear(channel, name):
    while True:
        method, _, body = channel.basic_get(name, auto_ack=True)
        if method is None:
            return
        print(f"{name} heard: {body.decode()}")


with pika.BlockingConnection(pika.URLParameters(URI)) as connection:
    channel = connection.channel()
    channel.exchange_declare("events", "fanout", durable=True)
    channel.confirm_delivery()
    subscribe(channel, "stock")
    subscribe(channel, "mail")
    channel.basic_publish("events", "", "lamp sold")
    subscribe(channel, "statistics")
    channel.basic_publish("events", "", "table sold")
    for name in "stock", "mail", "statistics":
        hear(channel, name)
