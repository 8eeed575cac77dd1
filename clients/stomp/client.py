"""stomp.py with STOMP 1.0, 1.1 and 1.2, and pika on the same queues. It runs under lib/listening.py."""

import itertools
import os
import queue
import urllib.parse
from typing import Any

import checks
import pika
import stomp
import stomp.exception
from api import Api
from stomp.adapter.ws import WSStompConnection

PATIENCE_SECONDS = 30
HOST, _, PORT = os.environ["STOMP_ADDRESS"].rpartition(":")
WEB_SOCKET = urllib.parse.urlsplit(os.environ["STOMP_WEB_SOCKET"])
VERSIONS = {"1.0": stomp.Connection10, "1.1": stomp.Connection11, "1.2": stomp.Connection12}


class Client:
    """A connection, and a listener that keeps what arrives on it."""

    def __init__(self, version: str = "1.2", user: str = "guest", is_web: bool = False, **options: object) -> None:
        self.version, self._numbers = version, itertools.count()
        self.messages, self.answers, self.heartbeats = queue.Queue[Any](), queue.Queue[Any](), queue.Queue[bool]()
        library, address = VERSIONS[version], (HOST, int(PORT))
        if is_web:
            library, address, options["ws_path"] = WSStompConnection, (HOST, WEB_SOCKET.port or 80), WEB_SOCKET.path
        if version != "1.0":
            options["vhost"] = "/"
        self.connection = library([address], auto_decode=False, **options)
        self.connection.set_listener("", self)
        self.connection.connect(user, user, wait=True)

    def on_message(self, frame: object) -> None:
        self.messages.put(frame)

    def on_receipt(self, frame: object) -> None:
        self.answers.put(frame)

    on_error = on_receipt

    def on_heartbeat(self) -> None:
        self.heartbeats.put(True)

    def call(self, method: str, *arguments: object, **headers: object) -> None:
        """Calls the library, and waits for the receipt."""
        receipt = str(next(self._numbers))
        getattr(self.connection, method)(*arguments, **headers, receipt=receipt)
        answer = self.answers.get(timeout=PATIENCE_SECONDS)
        checks.equal((answer.cmd, answer.headers.get("receipt-id")), ("RECEIPT", receipt), f"{method}: {answer}")

    def send(self, destination: str, *bodies: bytes, **headers: object) -> None:
        for body in bodies:
            self.call("send", destination, body, persistent="true", **headers)

    def subscribe(self, destination: str, ack: str = "auto", headers: dict[str, str] | None = None) -> None:
        self.call("subscribe", destination, id="s", ack=ack, headers=headers)

    def expect(self, body: bytes) -> dict[str, str]:
        """The headers of the next message, which must have this body."""
        frame = self.messages.get(timeout=PATIENCE_SECONDS)
        checks.equal(frame.body, body, "the next body")
        return dict(frame.headers)

    def settle(self, method: str, headers: dict[str, str], **more: object) -> None:
        names = {"1.0": ["message-id"], "1.1": ["message-id", "subscription"], "1.2": ["ack"]}[self.version]
        self.call(method, *(headers[name] for name in names), **more)


def every_version_acknowledges() -> None:
    for version in VERSIONS:
        destination, client = f"/queue/{checks.name(version)}", Client(version)
        client.send(destination, b"one", b"two")
        client.subscribe(destination, "client-individual")
        client.settle("ack", client.expect(b"one"))
        checks.equal(client.expect(b"two")["redelivered"], "false", "the first delivery")
        client.call("disconnect")
        client = Client(version)
        client.subscribe(destination)
        checks.equal(client.expect(b"two")["redelivered"], "true", "the second delivery")


def nack_requeues() -> None:
    destination, client = f"/queue/{checks.name('nack')}", Client()
    client.subscribe(destination, "client", {"prefetch-count": "1"})
    client.send(destination, b"one", b"two")
    client.settle("nack", client.expect(b"one"))
    client.settle("nack", client.expect(b"one"), requeue="false")
    client.expect(b"two")


def bodies_and_headers_arrive_unchanged() -> None:
    destination, client, awkward = f"/queue/{checks.name('bodies')}", Client(), "a:b\\c\nd \u00e9"
    client.subscribe(destination)
    for size in (1, 300, 1 << 20):
        client.send(destination, checks.body(size), headers={"awkward": awkward})
        checks.equal(client.expect(checks.body(size))["awkward"], awkward, "the header")


def transactions_commit_and_abort() -> None:
    destination, client = f"/queue/{checks.name('transactions')}", Client()
    client.subscribe(destination)
    for end in ("abort", "commit"):
        transaction = client.connection.begin()
        client.connection.send(destination, end.encode(), transaction=transaction)
        client.call(end, transaction)
    client.expect(b"commit")


def durable_subscriptions_keep_messages() -> None:
    topic, durable, client = f"/topic/{checks.name('news')}", {"durable": "true", "auto-delete": "false"}, Client()
    client.subscribe(f"{topic}.*", headers=durable)
    client.call("unsubscribe", id="s")
    client.call("disconnect")
    client = Client()
    client.send(f"{topic}.sport", b"kept")
    client.subscribe(f"{topic}.*", headers=durable)
    checks.equal(client.expect(b"kept")["destination"], f"{topic}.sport", "the destination")


def pika_answers_a_request() -> None:
    name, client = checks.name("requests"), Client()
    headers = {"reply-to": "/temp-queue/answers", "correlation-id": "7", "colour": "red"}
    client.send(f"/queue/{name}", b"question", content_type="text/plain", headers=headers)
    with pika.BlockingConnection(pika.URLParameters(checks.URI)) as connection:
        channel = connection.channel()
        _, given, body = channel.basic_get(name, auto_ack=True)
        got = (body, given.content_type, given.delivery_mode, given.headers["colour"])
        checks.equal(got, (b"question", "text/plain", 2, "red"), "the request")
        channel.basic_publish("", given.reply_to, b"answer", pika.BasicProperties(correlation_id=given.correlation_id))
        checks.equal(client.expect(b"answer")["correlation-id"], "7", "the answer's correlation")


def heartbeats_arrive() -> None:
    client = Client(heartbeats=(0, 1000), heart_beat_receive_scale=PATIENCE_SECONDS)
    client.heartbeats.get(timeout=PATIENCE_SECONDS)


def web_socket() -> None:
    destination, client = f"/queue/{checks.name('web')}", Client(is_web=True)
    client.subscribe(destination)
    client.send(destination, b"one")
    client.expect(b"one")


def refusals_say_why() -> None:
    client = Client(user="powerless")
    client.connection.send("/topic/a", b"m")
    checks.starts_with(client.answers.get(timeout=PATIENCE_SECONDS).body, b"ACCESS_REFUSED - write access", "the error")
    try:
        Client(user="unknown")
    except stomp.exception.ConnectFailedException:
        return
    raise checks.Failed("an unknown user has connected")


def the_api_names_the_protocol() -> None:
    api = Api(os.environ["HTTP_ADDRESS"])
    names = {f"STOMP {version}" for version in VERSIONS}
    checks.until(lambda: names <= {row.get("protocol") for row in api.get("connections")}, "listed", PATIENCE_SECONDS)


checks.run(
    every_version_acknowledges,
    nack_requeues,
    bodies_and_headers_arrive_unchanged,
    transactions_commit_and_abort,
    durable_subscriptions_keep_messages,
    pika_answers_a_request,
    heartbeats_arrive,
    web_socket,
    refusals_say_why,
    the_api_names_the_protocol,
)
