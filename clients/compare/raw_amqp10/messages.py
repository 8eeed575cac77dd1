"""Conversations about messages: their sections, their conversion from and to AMQP 0-9-1, and streams."""

from .codec import Composite, Described, Symbol, Typed, section, symbolic
from .links import DURABLE, conversation
from .talking import Talk

UUID = Typed("uuid", bytes(range(16)))
SIMPLE_VALUES = {
    **{kind: Typed(kind, 7) for kind in ("ubyte", "ushort", "uint", "ulong", "byte", "short", "int", "long")},
    **{kind: Typed(kind, 1.5) for kind in ("float", "double")},
    "timestamp": Typed("timestamp", 1_700_000_000_123),
    "uuid": UUID,
    "null": None,
    "truth": True,
    "text": "caf\u00e9",
    "symbol": Symbol("s"),
    "binary": b"\0\xff",
}
BODIES: list[list[object]] = [
    [section("data", b"one"), section("data", b"two")],
    [section("value", "text")],
    [section("value", b"binary")],
    [section("value", None)],
    [section("value", {"a": [1]})],
    [section("sequence", [1, "a"])],
]


def everything(talk: Talk, application: object) -> list[object]:
    properties = {"message_id": "m", "user_id": b"guest", "to": "/queues/to", "subject": "s", "correlation_id": "c"}
    return [
        Composite("header", durable=True, priority=Typed("ubyte", 7), ttl=600_000),
        section("delivery_annotations", symbolic({"x-hop": "first"})),
        section("annotations", symbolic({"x-opt-mine": "kept"})),
        Composite(
            "properties",
            **properties,
            reply_to=f"/queues/{talk.q('a%20b')}",
            content_type=Symbol("text/plain"),
            content_encoding=Symbol("identity"),
            creation_time=Typed("timestamp", 1_700_000_000_123),
            group_id="g",
            group_sequence=3,
            reply_to_group_id="r",
        ),
        section("application", application),
        b"body",
        section("footer", symbolic({"x-sum": b"1234"})),
    ]


@conversation
def unchanged_messages(talk: Talk) -> None:
    client, queue = talk.client(), talk.queue()
    sender, receiver = client.sender(queue), client.receiver(queue, credit=100)
    identified: list[object] = [Composite("properties", message_id=UUID), b""]
    for sections in [everything(talk, SIMPLE_VALUES), identified, *BODIES]:
        sender.send(*sections)
        receiver.get()


@conversation
def properties_for_amqp_0_9_1(talk: Talk) -> None:
    sender, channel = talk.client().sender(talk.queue()), talk.open()
    identified: list[list[object]] = [
        [DURABLE, Composite("properties", message_id=identifier, correlation_id=identifier), b"m"]
        for identifier in (UUID, Typed("ulong", 7), b"\0\xff", "i" * 256)
    ]
    # A UUID among them makes RabbitMQ end the consumer's connection.
    values: list[list[object]]
    values = [[DURABLE, section("application", {"a": item}), b"m"] for item in SIMPLE_VALUES.values() if item != UUID]
    bare: list[object] = [b"bare"]
    for sections in [everything(talk, {"a": "b"}), bare, *identified, *values]:
        sender.send(*sections)
        channel.call("basic.get", queue=talk.q(), no_ack=True)


@conversation
def bodies_for_amqp_0_9_1(talk: Talk) -> None:
    sender, channel = talk.client().sender(talk.queue()), talk.open()
    for sections in BODIES:
        sender.send(DURABLE, *sections)
        channel.call("basic.get", queue=talk.q(), no_ack=True)


@conversation
def from_amqp_0_9_1(talk: Talk) -> None:
    receiver, channel = talk.client().receiver(talk.queue(), credit=100), talk.open()
    table = {"text": "a", "number": 7, "truth": True, "list": [1], "table": {"a": 1}, "x-mine": "b", "x-list": [1]}
    texts = {"content_type": "a/b", "content_encoding": "identity", "correlation_id": "c", "reply_to": "a b"}
    texts |= {"expiration": "600000", "message_id": "m", "type": "order", "user_id": "guest", "app_id": "shop"}
    for properties in (
        {},
        {**texts, "delivery_mode": 2, "priority": 7, "timestamp": 1_700_000_000},
        {"headers": table},
        {"message_id": "urn:uuid:00010203-0405-0607-0809-0a0b0c0d0e0f", "delivery_mode": 1},
    ):
        channel.publish("", talk.q(), b"m", **properties)
        receiver.get()


@conversation
def further_routing_keys(talk: Talk) -> None:
    client, copy = talk.client(), talk.queue("copy")
    channel = talk.open()
    channel.call("queue.bind", queue=talk.q("copy"), exchange="amq.direct", routing_key=talk.q("cc"))
    client.sender("/exchanges/amq.direct/first").send(section("annotations", symbolic({"x-cc": [talk.q("cc")]})), b"m")
    client.receiver(copy, credit=1).get()


@conversation
def time_to_live(talk: Talk) -> None:
    client, dead = talk.client(), talk.queue("dead")
    queue = talk.queue(dead_letter_exchange="", dead_letter_routing_key=talk.q("dead"))
    client.sender(queue).send(Composite("header", ttl=1), b"m")
    client.receiver(dead, credit=1).get()


def filtered(address: str, filters: dict[str, object]) -> Composite:
    """A source with these filters. Each has the name of its descriptor, but RabbitMQ knows that of SQL by another."""
    described = {name.replace("amqp:sql", "sql"): Described(Symbol(name), value) for name, value in filters.items()}
    return Composite("source", address=address, filter=symbolic(described))


@conversation
def stream_offsets(talk: Talk) -> None:
    client, stream = talk.client(), talk.queue("s", queue_type="stream")
    sender = client.sender(stream)
    for body in (b"zero", b"one", b"two"):
        sender.send(DURABLE, body)
    starts = (("first", 3), (Typed("ulong", 2), 1), (Typed("timestamp", 1000), 3), ("1h", 3), (Symbol("next"), 0))
    for number, (start, count) in enumerate(starts):
        link = client.receiver(filtered(stream, {"rabbitmq:stream-offset-spec": start}), f"in{number}", credit=3)
        link.take(count)
    link.flow(3, drain=True)
    link.flowed("drain")


@conversation
def stream_filters(talk: Talk) -> None:
    client, stream = talk.client(), talk.queue("s", queue_type="stream")
    sender = client.sender(stream)
    for subject, colour, size in (("order.new", "red", 3), ("order.paid", "blue", 12), ("offer", "red", 20)):
        application = section("application", {"colour": colour, "size": Typed("int", size)})
        sender.send(DURABLE, Composite("properties", subject=subject), application, subject.encode())
    talk.left_out |= {"header.durable", "header.first_acquirer", "x-exchange", "x-routing-key"}
    for number, (name, value, count) in enumerate(
        (
            ("amqp:properties-filter", symbolic({"subject": "offer"}), 1),
            ("amqp:properties-filter", symbolic({"subject": "&p:order."}), 2),
            ("amqp:application-properties-filter", {"colour": "&s:lue"}, 1),
            ("amqp:application-properties-filter", {"colour": "red", "size": Typed("int", 3)}, 1),
            ("amqp:sql-filter", "size > 5 AND p.subject LIKE 'order%'", 1),
            ("amqp:sql-filter", "properties.subject = 'offer' OR colour IN ('blue')", 2),
        )
    ):
        source = filtered(stream, {"rabbitmq:stream-offset-spec": "first", name: value})
        client.receiver(source, f"in{number}", credit=10).take(count)
    client.rest()
    talk.client("unknown").receiver(filtered(stream, {"example:unknown": "a"}))
    talk.client("wrong").receiver(filtered(stream, {"amqp:sql-filter": "size > > 5"}))


@conversation
def stream_filters_on_every_property(talk: Talk) -> None:
    client, stream = talk.client(), talk.queue("s", queue_type="stream")
    pairs: dict[str, list[object]] = {
        "message_id": [Typed("uuid", bytes(16)), UUID],
        "correlation_id": [b"\xff\1", b"\xff\2"],
        "to": ["/queues/a", "/queues/b"],
        "reply_to": ["/queues/r", "r"],
        "absolute_expiry_time": [Typed("timestamp", 4_000_000_000_001), Typed("timestamp", 4_000_000_000_002)],
        "creation_time": [Typed("timestamp", 1_001), Typed("timestamp", 1_002)],
        "group_id": ["g", "h"],
        "group_sequence": [1, 2],
        "reply_to_group_id": ["i", "j"],
    }
    sender = client.sender(stream)
    for which in (0, 1):
        sender.send(DURABLE, Composite("properties", **{name: pair[which] for name, pair in pairs.items()}), b"m")
    channel = talk.open()
    channel.call("confirm.select")
    channel.publish("", talk.q("s"), b"converted", reply_to="a b", timestamp=7, app_id="app")
    channel.confirms(1)
    talk.left_out |= {"header.durable", "header.first_acquirer", "header.ttl", "x-exchange", "x-routing-key"}
    wanted = [{name.replace("_", "-"): pair[1]} for name, pair in pairs.items()]
    wanted += [{"to": "&s:/a"}, {"reply-to": "/queues/a%20b", "creation-time": Typed("timestamp", 7_000)}]
    filters: list[tuple[str, object]] = [("amqp:properties-filter", symbolic(fields)) for fields in wanted]
    for text in ("p.creation_time > 1001 AND p.group_sequence < 3", "p.correlation_id = 0xFF01", "p.group_id = 'app'"):
        filters.append(("amqp:sql-filter", text))
    for number, (name, value) in enumerate(filters):
        source = filtered(stream, {"rabbitmq:stream-offset-spec": "first", name: value})
        client.receiver(source, f"in{number}", credit=10).get()
    client.rest()


@conversation
def stream_filter_values(talk: Talk) -> None:
    client, stream = talk.client(), talk.queue("s", queue_type="stream")
    sender = client.sender(stream)
    for colour in ("red", "blue"):
        sender.send(DURABLE, section("annotations", symbolic({"x-stream-filter-value": colour})), colour.encode())
    source = filtered(stream, {"rabbitmq:stream-offset-spec": "first", "rabbitmq:stream-filter": ["blue"]})
    client.receiver(source, credit=10).get()
