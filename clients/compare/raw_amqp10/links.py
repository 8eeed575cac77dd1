"""Conversations about connections, sessions and links: the handshake, credit and bad input."""

from collections.abc import Callable

import checks

from .codec import Composite, Symbol, Symbols, Typed, encode, section, symbolic
from .talking import AMQP_HEADER, FRAME_HEAD, SETTLED, Talk

CONVERSATIONS: dict[str, Callable[[Talk], None]] = {}
GUEST = b"\0guest\0guest"
ACCEPTED = Composite("accepted")
DURABLE = Composite("header", durable=True)


def conversation(script: Callable[[Talk], None]) -> Callable[[Talk], None]:
    CONVERSATIONS[script.__name__] = script
    return script


@conversation
def handshake(talk: Talk) -> None:
    for mechanism, response in (("PLAIN", GUEST), ("ANONYMOUS", None)):
        client = talk.dial(mechanism)
        client.login(mechanism, response)
        client.open(hostname="vhost:/" if response else "localhost")
        client.begin()
        for kind in ("end", "close"):
            client.send(kind)
            client.expect(kind)


@conversation
def refused_logins(talk: Talk) -> None:
    talk.dial("password").login("PLAIN", b"\0guest\0wrong")
    talk.dial("mechanism").login("UNHEARD-OF", GUEST)
    talk.dial("no-sasl").greet(AMQP_HEADER)
    talk.dial("tls").greet(b"AMQP\2\1\0\0")


@conversation
def refused_openings(talk: Talk) -> None:
    for label, response, fields in (
        ("host", GUEST, {"hostname": "vhost:nowhere"}),
        ("stranger", b"\0stranger\0stranger", {}),
        ("frame", GUEST, {"max_frame_size": 100}),
    ):
        client = talk.dial(label)
        with client.hush():
            client.login("PLAIN", response)
            client.greet(AMQP_HEADER)
        client.send("open", container_id=talk.q(label), **fields)
        client.expect("close")


@conversation
def heartbeats(talk: Talk) -> None:
    client = talk.client(idle_time_out=2000)
    client.heartbeat()
    client.write(b"")
    client.send("close")
    client.expect("close")


@conversation
def targets(talk: Talk) -> None:
    client, queue, exchange = talk.client(), talk.queue(), talk.q("x")
    channel = talk.open()
    channel.call("exchange.declare", exchange=exchange, type="direct")
    for key in ("a/b", ""):
        channel.call("queue.bind", queue=talk.q(), exchange=exchange, routing_key=key)
    client.sender(queue, "queue").send(b"one")
    client.sender(f"/exchanges/{exchange}/a%2Fb", "keyed").send(b"two")
    client.sender(f"/exchanges/{exchange}", "keyless").send(b"three")
    client.sender(f"/exchanges/{exchange}/other", "unroutable").send(b"four")
    client.receiver(queue, credit=10).take(3)


@conversation
def anonymous_targets(talk: Talk) -> None:
    client, queue = talk.client(), talk.queue()
    link = client.sender(None)
    for to in (queue, f"/exchanges/amq.direct/{talk.q('nobody')}", f"/queues/{talk.q('missing')}"):
        link.send(Composite("properties", to=to), b"m")
    client.receiver(queue, credit=1).get()
    for wrong in (None, f"/exchanges/{talk.q('missing')}/key", "/other/a"):
        talk.client("wrong").sender(None).send(Composite("properties", to=wrong), b"m")


@conversation
def refused_links(talk: Talk) -> None:
    missing, queue = talk.q("missing"), talk.queue()
    for address in (f"/queues/{missing}", f"/exchanges/{missing}/key", "/exchanges/amq.default/a", "/queues/", "/a/b"):
        talk.client("sending").sender(address)
    for address in (f"/queues/{missing}", "/queues/", "/queues/a/b"):
        talk.client("receiving").receiver(address)
    client = talk.client("survivor")
    client.receiver(f"/queues/{missing}")
    client.sender(queue).send(b"the session lives")


@conversation
def exclusive_queues(talk: Talk) -> None:
    talk.open().call("queue.declare", queue=talk.q(), exclusive=True)
    talk.client().receiver(f"/queues/{talk.q()}")


@conversation
def permissions(talk: Talk) -> None:
    queue = talk.queue("q", b"secret")
    talk.client("queue", "powerless").sender(queue)
    talk.client("exchange", "powerless").sender("/exchanges/amq.topic/a")
    talk.client("receiving", "powerless").receiver(queue)
    talk.client("anonymous", "powerless").sender(None).send(Composite("properties", to=queue), b"m")
    talk.client("dynamic", "powerless").receiver(temporary())
    talk.client("impostor").sender(queue).send(Composite("properties", user_id=b"another"), b"m")
    talk.open().ready(talk.q(), 1)


def temporary() -> Composite:
    return Composite("source", dynamic=True, capabilities=Symbols(["temporary-queue"]))


@conversation
def dynamic_sources(talk: Talk) -> None:
    client = talk.client()
    with client.hush():
        link = client.receiver(temporary(), credit=1)
        sender = talk.client("other")
        sender.silent = True
        sender.sender(link.answer["source"]["address"]).send(b"one")
    talk.left_out |= {"x-routing-key"}
    link.get()
    link.detach()


@conversation
def credit(talk: Talk) -> None:
    client = talk.client()
    link = client.receiver(talk.queue("q", b"one", b"two", b"three"))
    client.rest()
    link.flow(2)
    first, second = link.take(2)
    client.settle(first, ACCEPTED, second)
    client.rest()
    link.flow(0, echo=True)
    link.flowed("available")
    link.flow(1)
    link.get()


@conversation
def drain(talk: Talk) -> None:
    for kind in ("classic", "quorum"):
        link = talk.client(kind).receiver(talk.queue(kind, b"one", b"two", queue_type=kind))
        link.flow(5, drain=True)
        link.take(2)
        link.flowed("drain", "available")
        link.flow(3, drain=True)
        link.flowed("drain")
        talk.fill(talk.q(kind), b"three")
        link.client.rest()
        link.flow(1)
        link.get()


@conversation
def credit_taken_back(talk: Talk) -> None:
    link = talk.client().receiver(talk.queue(), credit=10)
    link.flow(0, echo=True)
    link.flowed()
    talk.fill(talk.q(), b"stays")
    link.client.rest()
    talk.open().ready(talk.q(), 1)


@conversation
def session_window(talk: Talk) -> None:
    client = talk.client(window=1)
    link = client.receiver(talk.queue("q", b"one", b"two"), credit=5)
    link.get()
    client.rest()
    client.flow()
    link.get()


@conversation
def settled_links(talk: Talk) -> None:
    client, queue = talk.client(), talk.queue()
    client.sender(queue, snd_settle_mode=SETTLED).send(b"one", settled=True)
    link = client.receiver(queue, credit=1, snd_settle_mode=SETTLED)
    link.get()
    link.detach()
    talk.open().ready(talk.q(), 0)


@conversation
def full_queues(talk: Talk) -> None:
    link = talk.client().sender(talk.queue(max_length=1, overflow="reject-publish"))
    link.send(b"one")
    link.send(b"refused")


@conversation
def deleted_queues(talk: Talk) -> None:
    queue = talk.queue()
    receiver = talk.client("receiving").receiver(queue, credit=1)
    receiver.flow(1, echo=True)
    receiver.flowed()
    talk.open().call("queue.delete", queue=talk.q())
    receiver.detached()


@conversation
def consumer_priorities(talk: Talk) -> None:
    client, queue = talk.client(), talk.queue()
    for name, priority in (("low", 0), ("high", 5)):
        link = client.receiver(queue, name, properties=symbolic({"rabbitmq:priority": Typed("int", priority)}))
        link.flow(5, echo=True)
        link.flowed()
    talk.fill(talk.q(), b"one", b"two")
    link.take(2)


@conversation
def single_active_consumers(talk: Talk) -> None:
    queue = talk.queue("q", b"one", b"two", queue_type="quorum", single_active_consumer=True)
    first = talk.client("first").receiver(queue)
    first.flowed("available", "properties")
    first.flow(1)
    held = first.get()
    higher = talk.client("higher").receiver(queue, properties=symbolic({"rabbitmq:priority": Typed("int", 5)}))
    # RabbitMQ tells a waiting consumer only after its first flow.
    higher.flow(0)
    higher.flowed("available", "properties")
    first.client.settle(held, ACCEPTED)
    for link in (first, higher):
        link.flowed("available", "properties")
    higher.detach()
    first.flowed("available", "properties")


@conversation
def large_messages(talk: Talk) -> None:
    client, queue = talk.client(max_frame_size=4096), talk.queue()
    link, payload = client.sender(queue), encode(section("data", checks.body(100_000)))
    number = link.start(payload[:3], more=True)
    for at in range(3, len(payload), 4000):
        link.transfer(payload[at : at + 4000], more=at + 4000 < len(payload))
    link.outcome(number)
    talk.note(f"in small frames: {client.receiver(queue, credit=1).get().frames > 100_000 // 4096}")


@conversation
def aborted_transfers(talk: Talk) -> None:
    client, queue = talk.client(), talk.queue()
    link = client.sender(queue)
    link.start(encode(section("data", b"given up"))[:9], more=True)
    link.transfer(b"", aborted=True)
    link.send(b"whole")


@conversation
def messages_too_large_for_a_receiver(talk: Talk) -> None:
    client = talk.client()
    client.receiver(talk.queue("q", checks.body(1000)), credit=1, max_message_size=Typed("ulong", 100))
    client.expect()


@conversation
def broken_messages(talk: Talk) -> None:
    queue = talk.queue()
    for label, payload in (
        ("empty", b""),
        ("no section", encode("text")),
        ("cut short", encode(section("data", b"body"))[:-1]),
        ("no body", encode(DURABLE)),
        ("annotation", encode(section("annotations", {Symbol("reserved"): 1})) + encode(section("data", b"m"))),
    ):
        client = talk.client(label)
        with client.hush():
            link = client.sender(queue)
        link.outcome(link.start(payload))


@conversation
def broken_frames(talk: Talk) -> None:
    queue = talk.queue()
    for label, body in (
        ("no performative", encode("text")),
        ("constructor", b"\0\x53\x12\xff"),
        ("count", b"\0\x53\x12\xd0\0\0\0\4\xff\xff\xff\xff"),
        ("open again", encode(Composite("open", container_id="again"))),
        ("no link", encode(Composite("transfer", handle=9, delivery_id=0, delivery_tag=b"0", message_format=0))),
    ):
        client = talk.client(label)
        client.write(body)
        client.expect()
    client = talk.client("huge")
    client.raw(FRAME_HEAD.pack(0x7FFF_FFFF, 2, 0, 0))
    client.expect()
    client = talk.client("handle in use")
    client.receiver(queue)
    client.handles = 0
    client.receiver(queue, "again")
