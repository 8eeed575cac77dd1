"""Runs a client program with a broker of its own that listens for every protocol.

    lib/listening.py PROGRAM [ARGUMENT...]     with the broker's binary in POSTHOUSE

The program finds the broker by the variables AMQP_URI, HTTP_ADDRESS, MQTT_ADDRESS, OPENWIRE_URI, STOMP_ADDRESS and
STREAM_ADDRESS, and by WebSocket at the URLs in AMQP_WEB_SOCKET, MQTT_WEB_SOCKET and STOMP_WEB_SOCKET. With the word
`rabbitmq` in POSTHOUSE, the broker is RabbitMQ 4, without MQTT, OpenWire and AMQP by WebSocket.

Beside `guest` there are the users `powerless`, who may do nothing in the virtual host, and `stranger`, who may not
enter it. Each password is the user's name.
"""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator

import brokers
import checks
import newer
from api import Api

Variables = dict[str, str]


@contextlib.contextmanager
def posthouse() -> Iterator[Variables]:
    api, mqtt, stomp, web, kafka, stream, openwire = (f"127.0.0.1:{port}" for port in brokers.free_ports(7))
    options = ["--http", api, "--mqtt", mqtt, "--stomp", stomp, "--web-stomp", web]
    options += ["--kafka", kafka, "--stream", stream, "--openwire", openwire]
    with brokers.posthouse(os.environ["POSTHOUSE"], options=options) as uri:
        _add_users(Api(api))
        yield {
            "AMQP_URI": uri,
            "AMQP_WEB_SOCKET": f"ws://{api}/amqp",
            "HTTP_ADDRESS": api,
            "KAFKA_ADDRESS": kafka,
            "MQTT_ADDRESS": mqtt,
            "MQTT_WEB_SOCKET": f"ws://{api}/mqtt",
            "OPENWIRE_URI": f"tcp://{openwire}",
            "STOMP_ADDRESS": stomp,
            "STOMP_WEB_SOCKET": f"ws://{web}/ws",
            "STREAM_ADDRESS": stream,
        }


@contextlib.contextmanager
def rabbitmq() -> Iterator[Variables]:
    stomp, web, stream = brokers.free_ports(3)
    settings = f"{newer.PERMITTED}stomp.listeners.tcp.1 = 127.0.0.1:{stomp}\n"
    # By default it sends binary bodies as text, and browsers then end the connection.
    settings += f"web_stomp.tcp.ip = 127.0.0.1\nweb_stomp.tcp.port = {web}\nweb_stomp.ws_frame = binary\n"
    settings += f"stream.listeners.tcp.1 = 127.0.0.1:{stream}\nstream.advertised_host = 127.0.0.1\n"
    plugins = ["rabbitmq_web_stomp", "rabbitmq_stream_management", "rabbitmq_jms_topic_exchange"]
    with brokers.rabbitmq_with_api(newer.rabbitmq(), settings, plugins) as (uri, api):
        ports = (web, stream)
        checks.until(lambda: all(map(brokers.listens, ports)), "its plugins listen", brokers.RABBITMQ_START_SECONDS)
        _add_users(Api(api))
        yield {
            "AMQP_URI": uri,
            "HTTP_ADDRESS": api,
            "STOMP_ADDRESS": f"127.0.0.1:{stomp}",
            "STOMP_WEB_SOCKET": f"ws://127.0.0.1:{web}/ws",
            "STREAM_ADDRESS": f"127.0.0.1:{stream}",
        }


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])


def _add_users(api: Api) -> None:
    for path, body in (
        ("users/powerless", {"password": "powerless", "tags": ""}),
        ("users/stranger", {"password": "stranger", "tags": ""}),
        ("permissions/%2f/powerless", {"configure": "^$", "write": "^$", "read": "^$"}),
    ):
        checks.equal(api.call("PUT", path, body)[0], 201, f"the status of PUT {path}")


def main() -> int:
    with (rabbitmq if os.environ["POSTHOUSE"] == "rabbitmq" else posthouse)() as variables:
        return subprocess.run(sys.argv[1:], env=os.environ | variables).returncode


if __name__ == "__main__":
    sys.exit(main())
