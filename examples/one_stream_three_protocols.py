"""One stream, three protocols: a device writes by MQTT, an analytics job reads by Kafka, and workers use a queue.

The workers get what the device and Kafka clients write. A reading that always fails is retried, and then put aside.

    the device sent 21.5, 22.0, broken
    a Kafka client added 23.5
    analytics read 21.5 at offset 0
    analytics read 22.0 at offset 1
    analytics read broken at offset 2
    analytics read 23.5 at offset 3
    the workers stored 21.5, 22.0, 23.5
    put aside after 3 attempts: broken
"""

import os
from urllib.parse import urlsplit

import pika
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from paho.mqtt import publish

URI = os.environ.get("AMQP_URI", "amqp://localhost")
MQTT = urlsplit("//" + os.environ.get("MQTT_ADDRESS", "127.0.0.1:1883"))
KAFKA = {"bootstrap.servers": os.environ.get("KAFKA_ADDRESS", "127.0.0.1:9092")}
THREE_ATTEMPTS = {
    "x-queue-type": "quorum",
    "x-delivery-limit": 2,  # so often it may return to the queue
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "readings.failed",
}


def set_up() -> None:
    admin = AdminClient(KAFKA)
    admin.create_topics([NewTopic("readings", num_partitions=1)])["readings"].result()
    with pika.BlockingConnection(pika.URLParameters(URI)) as connection:
        channel = connection.channel()
        channel.queue_declare("readings.failed", durable=True)
        channel.queue_declare("readings.work", durable=True, arguments=THREE_ATTEMPTS)
        # MQTT's topics are keys of amq.topic, and partition 0 is the stream readings-0.
        channel.queue_bind("readings-0", "amq.topic", "sensors.#")
        channel.queue_bind("readings.work", "amq.topic", "sensors.#")
        # The topic is the exchange readings, with the partition's number as the key.
        channel.queue_bind("readings.work", "readings", "0")


def device() -> None:
    values = ["21.5", "22.0", "broken"]
    for value in values:
        publish.single("sensors/hall", value, qos=1, hostname=MQTT.hostname or "", port=MQTT.port or 1883)
    print("the device sent", ", ".join(values))


def kafka_producer() -> None:
    producer = Producer(KAFKA)
    producer.produce("readings", b"23.5", key=b"hall")
    producer.flush()
    print("a Kafka client added 23.5")


def analytics() -> None:
    consumer = Consumer({**KAFKA, "group.id": "analytics", "auto.offset.reset": "earliest"})
    consumer.subscribe(["readings"])
    for record in consumer.consume(4):
        print(f"analytics read {(record.value() or b'').decode()} at offset {record.offset()}")
    consumer.close()


def workers() -> None:
    stored, failures = [], 0
    with pika.BlockingConnection(pika.URLParameters(URI)) as connection:
        channel = connection.channel()
        for method, _, body in channel.consume("readings.work"):
            try:
                stored.append(float(body))
                channel.basic_ack(method.delivery_tag)
            except ValueError:
                failures += 1
                channel.basic_reject(method.delivery_tag, requeue=True)
            if len(stored) + failures == 6:
                break
        channel.cancel()
        print("the workers stored", ", ".join(map(str, stored)))
        _, _, body = next(channel.consume("readings.failed", auto_ack=True))
        print(f"put aside after {failures} attempts: {body.decode()}")


set_up()
device()
kafka_producer()
analytics()
workers()
