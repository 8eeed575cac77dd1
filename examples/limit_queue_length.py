"""A queue with a length limit: orders arrive faster than they are handled, and wait in the queue.

The queue holds a hundred orders. Further ones are refused at once, so that their senders do not wait in vain.

    120 orders in a rush: 100 taken, 20 asked to come back later
    100 wait
    handled 10 at a time: 100
    0 wait
"""

import os

import pika

URI = os.environ.get("AMQP_URI", "amqp://localhost")
LIMITED = {"x-max-length": 100, "x-overflow": "reject-publish"}


def rush(channel):
    channel.confirm_delivery()
    taken = refused = 0
    for order in range(120):
        try:
            channel.basic_publish("", "orders", f"order {order}")
            taken += 1
        except pika.exceptions.NackError:
            refused += 1
    print(f"{taken + refused} orders in a rush: {taken} taken, {refused} asked to come back later")


def kitchen(channel):
    channel.basic_qos(prefetch_count=10)  # no more than these are under way
    handled = 0
    for method, _, _ in channel.consume("orders", inactivity_timeout=1):
        if method is None:
            break
        handled += 1
        channel.basic_ack(method.delivery_tag)
    print(f"handled 10 at a time: {handled}")


def waiting(channel):
    return channel.queue_declare("orders", passive=True).method.message_count


with pika.BlockingConnection(pika.URLParameters(URI)) as connection:
    channel = connection.channel()
    channel.queue_declare("orders", durable=True, arguments=LIMITED)
    rush(connection.channel())
    print(waiting(channel), "wait")
    kitchen(connection.channel())
    print(waiting(channel), "wait")
