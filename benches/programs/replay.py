"""Replays all partitions of a topic with kafka-python, at a stated pace.

    replay.py ADDRESS TOPIC PARTITIONS RECORDS BYTES_PER_SECOND SECONDS PAUSE_SECONDS

It pauses once, halfway through its time. It leaves when that is over, or when it has read so many records. Prints as
JSON the bytes of their values, the partitions that they came from, and the longest wait for a record.
"""

import json
import sys
import time

from kafka import KafkaConsumer, TopicPartition

PATIENCE = 120


def replay(
    address: str, topic: str, partitions: int, records: int, pace: int, seconds: int, pause: int
) -> dict[str, float]:
    # It would compute the checksums in Python, at 2 MB/s.
    consumer = KafkaConsumer(bootstrap_servers=address, check_crcs=False)
    offsets = dict.fromkeys((TopicPartition(topic, number) for number in range(partitions)), 0)
    consumer.assign(list(offsets))
    for partition in offsets:
        consumer.seek(partition, 0)
    read, longest, began = 0, 0.0, time.monotonic()
    while sum(offsets.values()) < records and time.monotonic() < began + seconds:
        asked = time.monotonic()
        if not (batches := consumer.poll(PATIENCE * 1000)):
            sys.exit(f"expected a record within {PATIENCE} s")
        longest = max(longest, time.monotonic() - asked)
        for partition, batch in batches.items():
            if [record.offset - offsets[partition] for record in batch] != list(range(len(batch))):
                sys.exit(f"expected the records of {partition} in order, from the offset {offsets[partition]}")
            offsets[partition] += len(batch)
            read += sum(len(record.value) for record in batch)
        time.sleep(max(0, began + read / pace - time.monotonic()))
        if pause and time.monotonic() > began + seconds / 2:
            time.sleep(pause)
            began, pause = began + pause, 0
    consumer.close()
    served = sum(offset > 0 for offset in offsets.values())
    return {"bytes": read, "partitions": served, "longest_wait": longest, "seconds": time.monotonic() - began}


if __name__ == "__main__":
    print(json.dumps(replay(sys.argv[1], sys.argv[2], *map(int, sys.argv[3:]))))
