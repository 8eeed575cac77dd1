"""A work queue: a shop answers at once, and a worker sends the mails later.

    order 1: thank you
    order 2: thank you
    order 3: thank you
    mail for order 1 sent
    mail for order 2 sent
    mail for order 3 sent
"""

import os

import pika

URI = os.environ.get("AMQP_URI", "amqp://localhost")
PERSISTENT = pika.BasicProperties(delivery_mode=2)


def shop(channel):
    channel.confirm_delivery()  # from now on publishing returns when the message is on disk
    for order in 1, 2, 3:
        channel.basic_publish("", "mails", f"order {order}", PERSISTENT)
        print(f"order {order}: thank you")


def worker(channel):
    channel.basic_qos(prefetch_count=1)
    for method, _, body in channel.consume("mails", inactivity_timeout=1):
        if method is None:  # nothing to do for a second; a real worker goes on
            break
        print(f"mail for {body.decode()} sent")
        channel.basic_ack(method.delivery_tag)  # until then it would go to another worker if this one died


with pika.BlockingConnection(pika.URLParameters(URI)) as connection:
    connection.channel().queue_declare("mails", durable=True)
    shop(connection.channel())
    worker(connection.channel())
