"""Drains a real ActiveMQ or Artemis by the steps of the guide, and shovels messages back to it.

    draining/check.py activemq|artemis        with posthouse's binary in POSTHOUSE
"""

import contextlib
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from typing import IO, Any

import activemq
import apache_kafka
import brokers
import checks
import compiled
import pika
from api import Api

HERE = pathlib.Path(__file__).resolve().parent
GUIDE = (HERE / "../../docs/guides/coming-from-activemq.md").read_text()
SHOVELS = {name: json.loads(keys) for name, keys in re.findall(r"set_parameter shovel (\S+) '(.*?)'", GUIDE, re.S)}
PATIENCE = 120


class Draining:
    """Both brokers, the JMS client, and the scenarios."""

    def __init__(self, kind: str, log: IO[str], stack: contextlib.ExitStack) -> None:
        self.kind, self.stack = kind, stack
        self.directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="posthouse-draining-"))
        self.log = log
        self.address, http, *self.addresses = (f"127.0.0.1:{port}" for port in brokers.free_ports(5))
        self.api, self.ours, self.theirs = Api(http), f"amqp://{self.address}", f"amqp://{self.addresses[0]}"
        self.native = f"tcp://{self.addresses[2]}" if kind == "activemq" else self.theirs
        client = apache_kafka.java("Messages", compiled.build_draining())
        self.client = stack.enter_context(
            subprocess.Popen(client, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )
        self.start_theirs()
        self.start_ours()

    def start_theirs(self) -> None:
        self.their_process = self.stack.enter_context(activemq.running(self.kind, self.directory, self.addresses))

    def start_ours(self) -> None:
        binary, data = os.environ["POSTHOUSE"], f"{self.directory}/posthouse"
        self.our_process, _ = brokers.start_posthouse(binary, data, self.address, self.log, "--http", self.api.address)
        self.stack.callback(self.our_process.wait)
        self.stack.callback(self.our_process.kill)

    def jms(self, task: str, uri: str, name: str, count: int = 0) -> list[str]:
        assert self.client.stdout
        print(task, uri, name, count, file=self.client.stdin, flush=True)
        line = self.client.stdout.readline()
        checks.true(line, "the JMS client answers")
        return [message for message in line.strip().split("\t") if message]

    def shovel(self, name: str, keys: dict[str, object]) -> None:
        value = json.loads(json.dumps(keys).replace("activemq.example:5672", self.addresses[0]))
        status, _, answer = self.api.call("PUT", f"parameters/shovel/%2F/{name}", {"value": value})
        checks.true(status in (201, 204), f"the shovel is set: {answer}")

    def drain(self, queue: str, more: dict[str, object] | None = None) -> None:
        self.shovel(queue, SHOVELS["orders"] | {"src-address": queue, "dest-address": queue} | (more or {}))

    def await_link(self, name: str, holds: Callable[[dict[str, Any]], bool]) -> None:
        checks.until(lambda: any(row["name"] == name and holds(row) for row in self.api.get("links")), name, PATIENCE)

    def expect(self, task: str, uri: str, name: str, sent: list[str]) -> None:
        got = self.jms(task, uri, name, len(sent))
        checks.equal(len(got), len(sent), f"the messages of {name}, with the links {self.api.get('links')}")
        for one, expected in zip(got, sent, strict=True):
            checks.equal(one, expected, f"a message of {name}")

    def queues(self) -> None:
        sent = self.jms("kinds", self.theirs, "orders") + self.jms("kinds", self.native, "orders")
        self.shovel("orders", SHOVELS["orders"])
        self.expect("receive", self.ours, "orders", sent)

    def count_into_a_dest_queue_leaves_the_rest(self) -> None:
        sent = self.jms("kinds", self.native, "some")
        self.drain("some", {"dest-protocol": None, "dest-address": None, "dest-queue": "some", "src-delete-after": 5})
        self.expect("receive", self.ours, "some", sent[:5])
        self.expect("receive", self.native, "some", sent[5:])

    def durable_subscription(self) -> None:
        for uri in (self.native, self.ours):
            self.jms("subscribe", uri, "sales")
        keys = SHOVELS["invoices"]
        if self.kind == "artemis":
            keys = SHOVELS["orders"] | {"src-address": "sales::billing.invoices", "dest-address": keys["dest-address"]}
        # The second round shows that the end of a shovel leaves the subscription.
        for name in ("first", "second"):
            sent = self.jms("publish", self.native, "sales")
            self.shovel(name, keys | {"src-delete-after": len(sent)})
            self.expect("subscribe", self.ours, "sales", sent)

    def dead_letters(self) -> None:
        sent = self.jms("kinds", self.native, "failing")
        self.jms("reject", self.theirs, "failing", len(sent))
        queue = "ActiveMQ.DLQ" if self.kind == "activemq" else "DLQ"
        self.drain(queue)
        self.expect("receive", self.ours, queue, [re.sub(r"expires=\d+", "expires=0", message) for message in sent])

    def scheduled_messages(self) -> None:
        self.expect("receive", self.ours, "orders", self.jms("schedule", self.theirs, "orders", 2000))

    def way_back(self) -> None:
        sent = self.jms("kinds", self.ours, "back")
        self.drain("back", {"src-uri": "amqp://", "dest-uri": self.theirs})
        self.await_link("back", lambda row: row["forwarded"] == len(sent))
        self.expect("receive", self.theirs, "back", sent)

    def full_destination_and_kills_lose_nothing(self) -> None:
        missing = set(range(2000))
        self.jms("many", self.native, "many", len(missing))
        limit = {"max-length": 300, "overflow": "reject-publish"}
        self.api.call("PUT", "policies/%2F/full", {"pattern": "^many$", "definition": limit})
        self.drain("many", {"src-prefetch-count": 100, "reconnect-delay": 0.5})
        # This Artemis has its messages in memory.
        for kills_theirs in (False, self.kind == "activemq", False):
            self.await_link("many", lambda row: row["state"] == "blocked")
            self.take(missing, len(missing) - 300)
            process = self.their_process if kills_theirs else self.our_process
            process.kill()
            process.wait()
            (self.start_theirs if kills_theirs else self.start_ours)()
        self.take(missing, 0)

    def take(self, missing: set[int], left: int) -> None:
        with pika.BlockingConnection(pika.URLParameters(self.ours)) as connection:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=20)
            for method, _, body in channel.consume("many", inactivity_timeout=PATIENCE):
                checks.true(method, f"{len(missing)} more messages arrive")
                missing.discard(int(body))
                channel.basic_ack(method.delivery_tag)
                if len(missing) == left:
                    return


def main() -> None:
    with tempfile.NamedTemporaryFile("w+") as log, contextlib.ExitStack() as stack:
        it = Draining(sys.argv[1], log, stack)
        checks.run(it.queues, it.count_into_a_dest_queue_leaves_the_rest, it.durable_subscription, it.dead_letters)
        checks.run(it.scheduled_messages, it.way_back, it.full_destination_and_kills_lose_nothing)


if __name__ == "__main__":
    main()
