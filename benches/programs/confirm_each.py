"""What most programs do with pika: wait for the confirm of each message, and consume with a prefetch of 1.

    confirm_each.py URI BYTES SECONDS

Prints its rates as JSON. The consumer is a process of its own, so the two do not share an interpreter's lock.
"""

import ctypes
import json
import multiprocessing
import sys
import time

import pika

QUEUE = "confirm-each"
WARMUP_SECONDS = 0.5


def consume(uri: str, consumed: ctypes.c_longlong) -> None:
    channel = pika.BlockingConnection(pika.URLParameters(uri)).channel()
    channel.basic_qos(prefetch_count=1)
    for delivery, _, _ in channel.consume(QUEUE):
        channel.basic_ack(delivery.delivery_tag)
        consumed.value += 1


def main(uri: str, size: str, seconds: str) -> None:
    body, properties = bytes(int(size)), pika.BasicProperties(delivery_mode=pika.DeliveryMode.Persistent)
    consumed = multiprocessing.RawValue(ctypes.c_longlong)
    with pika.BlockingConnection(pika.URLParameters(uri)) as connection:
        channel = connection.channel()
        channel.queue_declare(QUEUE, durable=True)
        channel.confirm_delivery()

        def publish_for(duration: float) -> dict[str, float]:
            began, before, confirmed = time.perf_counter(), consumed.value, 0
            while (elapsed := time.perf_counter() - began) < duration:
                channel.basic_publish("", QUEUE, body, properties)
                confirmed += 1
            return {"confirmed_per_s": confirmed / elapsed, "consumed_per_s": (consumed.value - before) / elapsed}

        consumer = multiprocessing.get_context("fork").Process(target=consume, args=(uri, consumed), daemon=True)
        consumer.start()
        publish_for(WARMUP_SECONDS)
        rates = publish_for(float(seconds))
        consumer.terminate()
        consumer.join()
        channel.queue_delete(QUEUE)
    print(json.dumps({**rates, "consumed": consumed.value}))


if __name__ == "__main__":
    main(*sys.argv[1:])
