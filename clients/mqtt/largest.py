"""Paho and pika with a broker whose settings for clients are all at their largest values.

    mqtt/largest.py         with posthouse's binary in POSTHOUSE
"""

import os
import queue
import tempfile

import brokers
import checks
import paho.mqtt.client as paho
import pika
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

LARGEST = {
    "AMQP__FRAME_MAX": 16 << 20,
    "AMQP__CHANNEL_MAX": 65_535,
    "AMQP__HEARTBEAT": "65535s",
    "AMQP__HANDSHAKE_TIMEOUT": "10m",
    "AMQP__MAX_MESSAGE_SIZE": "512MiB",
    "AMQP__MAX_CONNECTIONS": 10_000_000,
    "AMQP__MAX_CONSUMERS_PER_CHANNEL": 10_000_000,
    "MQTT__MAX_SESSION_EXPIRY": "4294967295s",
    "MQTT__MAX_SESSION_MESSAGES": 1 << 40,
    "MQTT__MAX_SESSION_BYTES": 1 << 50,
    "MQTT__PREFETCH": 65_535,
    "MQTT__RECEIVE_MAXIMUM": 65_535,
    "MQTT__TOPIC_ALIAS_MAXIMUM": 65_535,
    "MQTT__MAX_RETAINED_MESSAGES": 1 << 30,
    "MQTT__MAX_RETAINED_BYTES": 1 << 50,
}
AMQP, MQTT = brokers.free_ports(2)
TOPIC = "t/" + "x" * 65_533


def paho_keeps_a_session_with_the_longest_topic() -> None:
    for version in (paho.MQTTv311, paho.MQTTv5):
        events: queue.Queue[object] = queue.Queue()
        session = {} if version == paho.MQTTv5 else {"clean_session": False}
        client = paho.Client(paho.CallbackAPIVersion.VERSION2, f"device-{version}", protocol=version, **session)
        client.on_connect = lambda _client, _data, _flags, reason, _properties, to=events: to.put(str(reason))
        client.on_subscribe = lambda _client, _data, _id, reasons, _properties, to=events: to.put(str(reasons[0]))
        client.on_message = lambda _client, _data, message, to=events: to.put((message.topic, len(message.payload)))
        terms = Properties(PacketTypes.CONNECT)
        terms.SessionExpiryInterval, terms.ReceiveMaximum, terms.MaximumPacketSize = 2**32 - 1, 65_535, 2**28 - 1
        client.connect("127.0.0.1", MQTT, keepalive=65_535, properties=terms if version == paho.MQTTv5 else None)
        client.loop_start()
        checks.equal(events.get(timeout=60), "Success", "CONNACK")
        client.subscribe(TOPIC, qos=2)
        checks.equal(events.get(timeout=60), "Granted QoS 2", "SUBACK")
        for qos, size in enumerate((1, 1, 20 << 20)):
            client.publish(TOPIC, bytes(size), qos=qos)
            checks.true(events.get(timeout=60) == (TOPIC, size), f"the message with QoS {qos}")
        client.disconnect()
        client.loop_stop()


def pika_uses_the_last_channel() -> None:
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", AMQP)) as connection:
        channel = connection.channel(65_535)
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True)
        channel.basic_qos(prefetch_count=65_535)
        channel.basic_publish("", "q", bytes(20 << 20))
        checks.equal(len(next(channel.consume("q"))[2]), 20 << 20, "the message")


def main() -> None:
    os.environ |= {f"POSTHOUSE__{name}": str(value) for name, value in LARGEST.items()}
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/log", "w+") as log:
        options = ("--mqtt", f"127.0.0.1:{MQTT}")
        binary = os.environ["POSTHOUSE"]
        process, _ = brokers.start_posthouse(binary, f"{directory}/data", f"127.0.0.1:{AMQP}", log, *options)
        try:
            checks.run(paho_keeps_a_session_with_the_longest_topic, pika_uses_the_last_channel)
        finally:
            brokers.stop_posthouse(process)


if __name__ == "__main__":
    main()
