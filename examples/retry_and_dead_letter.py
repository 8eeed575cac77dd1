"""Retries and dead letters: the shop keeps taking orders while billing is down, and none is lost.

An order that can never be billed does not block the others: after three attempts it is dead-lettered.

    the shop took 4 orders, billing is down
    billing starts, and dies while it works on order 1
    billing starts again
    billed order 1, which it had begun before
    billed order 2
    billed order 4
    put aside: order 3
"""

import os

import pika

URI = os.environ.get("AMQP_URI", "amqp://localhost")
THREE_ATTEMPTS = {
    "x-queue-type": "quorum",
    "x-delivery-limit": 2,  # so often it may return to the queue
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "bills.failed",
}


def connect():
    return pika.BlockingConnection(pika.URLParameters(URI))


def shop():
    with connect() as connection:
        channel = connection.channel()
        channel.queue_declare("bills.failed", durable=True)
        channel.queue_declare("bills", durable=True, arguments=THREE_ATTEMPTS)
        channel.confirm_delivery()
        for order in 1, 2, 3, 4:
            channel.basic_publish("", "bills", f"order {order}")
    print("the shop took 4 orders, billing is down")


def billing_that_dies():
    with connect() as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=1)
        _, _, body = next(channel.consume("bills"))
        print(f"billing starts, and dies while it works on {body.decode()}")


def billing():
    print("billing starts again")
    with connect() as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=1)
        for method, _, body in channel.consume("bills", inactivity_timeout=1):
            if method is None:
                break
            order = body.decode()
            if order == "order 3":  # its address is wrong, whoever tries
                channel.basic_nack(method.delivery_tag)
                continue
            begun = ", which it had begun before" if method.redelivered else ""
            print(f"billed {order}{begun}")
            channel.basic_ack(method.delivery_tag)
        _, _, body = channel.basic_get("bills.failed", auto_ack=True)
        print(f"put aside: {body.decode()}")


shop()
billing_that_dies()
billing()
