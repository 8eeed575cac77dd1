"""Conversations with the address /management, by which RabbitMQ's clients declare."""

from .codec import Composite, Typed, section, symbolic
from .links import conversation
from .talking import SETTLED, Talk


class Manager:
    """A pair of links."""

    def __init__(self, talk: Talk, label: str = "one", user: str = "guest", is_shown: bool = False) -> None:
        talk.left_out |= {"leader", "replicas"}
        self.client = talk.client(label, user)
        fields = {
            "snd_settle_mode": SETTLED,
            "target": Composite("target", address="/management"),
            "properties": symbolic({"paired": True}),
        }
        source = Composite("source", address="/management")
        self.client.silent = not is_shown
        self._requests = self.client.sender(None, "pair", source=source, **fields)
        self._answers = self.client.receiver(source, "pair", credit=100, **fields)
        self.client.silent = False

    def call(self, method: str, path: str, body: object = None) -> None:
        properties = Composite("properties", message_id="7", to=path, subject=method, reply_to="$me")
        self._requests.send(properties, section("value", body), settled=True)
        self._answers.get()

    def refusal(self, method: str, path: str, body: object = None) -> None:
        """A call that may also end the session."""
        try:
            self.call(method, path, body)
        except ConnectionError:
            return


def queue(**arguments: object) -> dict[str, object]:
    table = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
    return {"durable": True, "exclusive": False, "auto_delete": False, "arguments": table}


def exchange(kind: str) -> dict[str, object]:
    return {"type": kind, "durable": True, "auto_delete": False, "internal": False, "arguments": {}}


@conversation
def managed_queues(talk: Talk) -> None:
    manager, path = Manager(talk, is_shown=True), f"/queues/{talk.q('a%20b')}"
    manager.call("GET", path)
    for length in (5, 5, 6):
        manager.call("PUT", path, queue(max_length=Typed("long", length)))
    talk.fill(talk.q("a b"), b"one", b"two")
    manager.call("GET", path)
    manager.call("DELETE", f"{path}/messages")
    talk.fill(talk.q("a b"), b"three")
    for _ in range(2):
        manager.call("DELETE", path)
    manager.call("DELETE", f"{path}/messages")


@conversation
def managed_kinds_of_queues(talk: Talk) -> None:
    manager = Manager(talk)
    for kind in ("quorum", "stream", "unknown"):
        manager.call("PUT", f"/queues/{talk.q(kind)}", queue(queue_type=kind))
    manager.call("PUT", f"/queues/{talk.q('bare')}", {})
    manager.call("PUT", f"/queues/{talk.q('mine')}", queue() | {"exclusive": True})
    Manager(talk, "other").call("DELETE", f"/queues/{talk.q('mine')}")
    manager.client.send("close")
    manager.client.expect("close")
    talk.connect().gone(talk.q("mine"))


@conversation
def managed_exchanges(talk: Talk) -> None:
    manager, path = Manager(talk), f"/exchanges/{talk.q('x')}"
    for kind in ("topic", "topic", "fanout"):
        manager.call("PUT", path, exchange(kind))
    for _ in range(2):
        manager.call("DELETE", path)
    manager.call("PUT", path, exchange("unknown"))


@conversation
def managed_bindings(talk: Talk) -> None:
    manager, name = Manager(talk), talk.q()
    talk.queue()
    manager.call("PUT", f"/exchanges/{name}", exchange("direct"))
    for kind, destination in (("dstq", "destination_queue"), ("dste", "destination_exchange")):
        binding = {"source": "amq.direct", destination: name, "binding_key": "a b", "arguments": {}}
        listing = f"/bindings?src=amq.direct&{kind}={name}&key=a+b"
        manager.call("POST", "/bindings", binding)
        manager.call("GET", listing)
        manager.call("DELETE", f"/bindings/src=amq.direct;{kind}={name};key=a%20b;args=")
        manager.call("GET", listing)
    manager.call("POST", "/bindings", binding | {"source": talk.q("missing")})


@conversation
def wrong_requests(talk: Talk) -> None:
    talk.queue()
    for method, path, body in (
        ("GET", "/other", None),
        ("PATCH", f"/queues/{talk.q()}", None),
        ("PUT", f"/queues/{talk.q()}", "no map"),
        ("PUT", "/queues/amq.mine", queue()),
        ("DELETE", "/exchanges/amq.direct", None),
        ("POST", "/bindings", {}),
        ("PUT", "/auth/tokens", b"no token"),
    ):
        Manager(talk).refusal(method, path, body)


@conversation
def forbidden_requests(talk: Talk) -> None:
    path = talk.queue("q", b"secret")
    binding = {"source": "amq.direct", "destination_queue": talk.q(), "binding_key": "a", "arguments": {}}
    for method, to, body in (
        ("GET", path, None),
        ("PUT", f"/queues/{talk.q('new')}", queue()),
        ("DELETE", path, None),
        ("DELETE", f"{path}/messages", None),
        ("PUT", f"/exchanges/{talk.q('x')}", exchange("direct")),
        ("POST", "/bindings", binding),
    ):
        Manager(talk, user="powerless").refusal(method, to, body)
    talk.open().ready(talk.q(), 1)
