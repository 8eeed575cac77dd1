"""Publishes to an existing queue with pika, one message at a time, and times the longest wait between two confirms.

    longest_pause.py URI QUEUE BYTES SECONDS

Prints it as JSON. A nack does not end a pause, and neither does the end of the time.
"""

import contextlib
import json
import sys
import time

import pika


def main(uri: str, queue: str, size: str, seconds: str) -> None:
    body, properties = bytes(int(size)), pika.BasicProperties(delivery_mode=pika.DeliveryMode.Persistent)
    with pika.BlockingConnection(pika.URLParameters(uri)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        began = last = time.perf_counter()
        longest = 0.0
        while last - began < float(seconds):
            with contextlib.suppress(pika.exceptions.NackError):
                channel.basic_publish("", queue, body, properties, mandatory=True)
                before, last = last, time.perf_counter()
                longest = max(longest, last - before)
    print(json.dumps({"longest_pause_s": longest}))


if __name__ == "__main__":
    main(*sys.argv[1:])
