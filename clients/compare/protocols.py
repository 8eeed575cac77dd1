"""Compares Posthouse's STOMP with RabbitMQ 4's and ActiveMQ's, and its AMQP 1.0 with RabbitMQ 4's.

    compare/protocols.py [NAME] [--show]     with posthouse's binary in POSTHOUSE; see playing.py

Where they differ, the file differences.toml beside the conversations must say why.
"""

import pathlib
import sys
import tomllib
from collections.abc import Callable, Collection

import brokers
import install
import listening
import newer
import raw_amqp10
import tally
from api import Api
from playing import Broker, hold, play
from raw_stomp import like_activemq, like_rabbitmq, talking

HERE = pathlib.Path(__file__).parent
LANES = 8
# ActiveMQ gives every message these headers of JMS, but `redelivered` only when it is true. Its errors are Java's.
UNCOMPARED_WITH_ACTIVEMQ = ("expires", "priority", "timestamp", "redelivered", "message")


def stomp(
    scripts: dict[str, Callable[[talking.Talk], None]], port: int, uri: str = "", left_out: Collection[str] = ()
) -> Broker:
    return lambda name: hold(scripts[name], talking.Talk(name, uri, port, left_out))


def amqp10(uri: str) -> Broker:
    return lambda name: hold(raw_amqp10.CONVERSATIONS[name], raw_amqp10.Talk(name, uri))


def differences(directory: str) -> list[dict[str, str]]:
    return list(tomllib.loads((HERE / directory / "differences.toml").read_text())["difference"])


def with_activemq(posthouse: listening.Variables) -> int:
    scripts = like_activemq.CONVERSATIONS
    with brokers.activemq() as port:
        ports = (port, listening.port_of(posthouse["STOMP_ADDRESS"]))
        known, other = (stomp(scripts, port, left_out=UNCOMPARED_WITH_ACTIVEMQ) for port in ports)
        return play(scripts, "ActiveMQ", known, other, differences("raw_stomp"), LANES)


def with_rabbitmq(posthouse: listening.Variables) -> int:
    try:
        newer.rabbitmq()
    except install.Problem as problem:
        tally.skip("protocols/compare with RabbitMQ", problem.need())
        return 0
    scripts = like_rabbitmq.CONVERSATIONS
    with listening.rabbitmq() as rabbitmq:
        release = Api(rabbitmq["HTTP_ADDRESS"]).get("overview")["rabbitmq_version"].rpartition(".")[0]
        both = (rabbitmq, posthouse)
        known, other = (stomp(scripts, listening.port_of(at["STOMP_ADDRESS"]), at["AMQP_URI"]) for at in both)
        wrong = play(scripts, "RabbitMQ", known, other, differences("raw_stomp"), LANES)
        known, other = (amqp10(at["AMQP_URI"]) for at in both)
        wrong += play(raw_amqp10.CONVERSATIONS, "RabbitMQ", known, other, differences("raw_amqp10"), LANES)
    if wrong and release not in tomllib.loads((HERE / "differences.toml").read_text())["judged"]:
        print(f"They fail nothing: nobody has judged the differences from RabbitMQ {release}")
        return 0
    return wrong


def main() -> int:
    with listening.posthouse() as posthouse:
        return 1 if with_activemq(posthouse) + with_rabbitmq(posthouse) else 0


if __name__ == "__main__":
    sys.exit(main())
