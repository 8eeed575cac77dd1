"""Qpid Proton sends the frames by which Qpid JMS speaks to a broker. It runs under lib/listening.py.

Qpid JMS itself runs in jms/. RabbitMQ passes none of this.
"""

import contextlib
import itertools
import time
from typing import Any

import checks
from proton import ConnectionException, Data, Described, Endpoint, Message, Terminus, byte, int32, symbol, ulong
from proton.handlers import TransactionHandler
from proton.reactor import Container, LinkOption
from proton.utils import BlockingConnection, BlockingReceiver, BlockingSender
from sessions import api, connect, drain, refused

DESIRED = [*map(symbol, ("sole-connection-for-container", "DELAYED_DELIVERY", "ANONYMOUS-RELAY", "SHARED-SUBS"))]
SELECTOR, NO_LOCAL, DELETE_ON_CLOSE = ulong(0x468C00000004), ulong(0x468C00000003), ulong(0x2B)
DESTINATION_TYPES = ("queue", "topic", "temporary-queue", "temporary-topic")
TEXT_MESSAGE = byte(5)
DURABLE = {"durability": Terminus.DELIVERIES, "expiry_policy": Terminus.EXPIRE_NEVER}
COPY = {"distribution_mode": Terminus.DIST_MODE_COPY}
_numbers = itertools.count()


class Destination(LinkOption):  # type: ignore[misc]
    """The broker's end of a link, with its capabilities and attributes."""

    def __init__(self, *capabilities: str, selector: str = "", no_local: bool = False, **attributes: object) -> None:
        self._capabilities, self._attributes, self._filters = capabilities, attributes, {}
        if selector:
            self._filters[symbol("jms-selector")] = Described(SELECTOR, selector)
        if no_local:
            self._filters[symbol("no-local")] = Described(NO_LOCAL, "NoLocalFilter{}")

    def apply(self, link: Any) -> None:  # noqa: ANN401
        terminus = link.source if link.is_receiver else link.target
        for name, value in self._attributes.items():
            setattr(terminus, name, value)
        if self._capabilities:
            terminus.capabilities.put_array(False, Data.SYMBOL)
            terminus.capabilities.enter()
            for capability in self._capabilities:
                terminus.capabilities.put_symbol(capability)
            terminus.capabilities.exit()
        if self._filters:
            terminus.filter.put_dict(self._filters)
        if terminus.dynamic:
            terminus.properties.put_dict({symbol("lifetime-policy"): Described(DELETE_ON_CLOSE, [])})


class Transaction(TransactionHandler):  # type: ignore[misc]
    def __init__(self, connection: BlockingConnection) -> None:
        self._connection, self._events = connection, list[str]()
        self.work = connection.container.declare_transaction(connection.conn, handler=self)
        self._expect("declared")

    def end(self, is_committed: bool) -> None:
        (self.work.commit if is_committed else self.work.abort)()
        self._expect("committed" if is_committed else "aborted")

    def _expect(self, event: str) -> None:
        self._connection.wait(lambda: self._events)
        checks.equal(self._events.pop(), event, "the transaction")

    def on_transaction_declared(self, _: object) -> None:
        self._events.append("declared")

    def on_transaction_committed(self, _: object) -> None:
        self._events.append("committed")

    def on_transaction_aborted(self, _: object) -> None:
        self._events.append("aborted")


def session(client_id: str = "", user: str = "guest") -> contextlib.AbstractContextManager[BlockingConnection]:
    container = Container()
    container.container_id = client_id or f"ID:{next(_numbers)}"
    return connect(user, container=container, desired_capabilities=DESIRED)


def producer(connection: BlockingConnection, kind: str, address: str | None, **attributes: object) -> BlockingSender:
    options = Destination(kind, **attributes)  # type: ignore[arg-type]
    return connection.create_sender(address, name=f"qpid-jms:sender:{next(_numbers)}", options=options)


def consumer(connection: BlockingConnection, address: str | None, to: Destination, name: str = "") -> BlockingReceiver:
    return connection.create_receiver(address, 0, name=name or f"qpid-jms:receiver:{next(_numbers)}", options=to)


def text(body: str, kind: str = "queue", **fields: object) -> Message:
    annotations = {"x-opt-jms-msg-type": TEXT_MESSAGE, "x-opt-jms-dest": byte(DESTINATION_TYPES.index(kind))}
    return Message(body, id=f"ID:{next(_numbers)}", durable=True, annotations=annotations, **fields)


def client_ids_are_unique() -> None:
    with session("unique") as connection:
        offered = set(connection.conn.remote_offered_capabilities)
        checks.true(offered >= set(DESIRED), f"expected the capabilities {DESIRED}, got {offered}")
        try:
            with session("unique") as twin:
                twin.wait(lambda: twin.conn.state & Endpoint.REMOTE_CLOSED)
                raise checks.Failed("the second connection was closed without an error")
        except ConnectionException as error:
            checks.true("amqp:invalid-field" in str(error), f"the second connection fails with {error}")


def queues_are_made_on_first_use() -> None:
    name = checks.name("first-use")
    with session() as connection:
        producer(connection, "queue", name).send(text("one"))
        connection.create_sender(None, name="anonymous").send(text("two", address=name))
        checks.equal(api().get(f"queues/%2f/{name}")["durable"], True, "the queue is durable")
        checks.equal(drain(consumer(connection, name, Destination("queue"))), ["one", "two"], "the queue")


def topics_reach_their_subscribers() -> None:
    name = checks.name("topic")
    with session() as connection, session() as other:
        producer(connection, "topic", name).send(text("early", "topic"))
        wishes = (Destination("topic"), Destination("topic", no_local=True), Destination("topic", selector="far"))
        subscribers = [consumer(connection, name, wish) for wish in wishes]
        producer(connection, "topic", name).send(text("near", "topic"))
        other.create_sender(None, name="anonymous").send(text("far", "topic", address=name, properties={"far": True}))
        checks.equal([*map(drain, subscribers)], [["near", "far"], ["far"], ["far"]], "what each has got")


def selectors_and_browsers() -> None:
    name = checks.name("selected")
    with session() as connection:
        sender = producer(connection, "queue", name)
        sender.send(text("small", properties={"size": int32(3)}))
        sender.send(text("large", properties={"size": int32(12)}))
        sender.send(text("typed", subject="order", correlation_id="c", creation_time=1_700_000_000.125))
        for wish, bodies in (
            (Destination("queue", **COPY), ["small", "large", "typed"]),
            (Destination("queue", selector="size < 5", **COPY), ["small"]),
            (Destination("queue", selector="size > 5"), ["large"]),
            (Destination("queue", selector="JMSType = 'order' AND JMSCorrelationID = 'c'", **COPY), ["typed"]),
            (Destination("queue", selector="JMSTimestamp = 1700000000125 AND JMSPriority = 4"), ["typed"]),
            (Destination("queue"), ["small"]),
        ):
            checks.equal(drain(consumer(connection, name, wish)), bodies, f"with {vars(wish)}")
        refused("amqp:invalid-field", lambda: consumer(connection, name, Destination("queue", selector="size > > 5")))


def temporary_destinations() -> None:
    for kind in ("temporary-queue", "temporary-topic"):
        with session() as connection, session() as other:
            creator = producer(connection, kind, None, dynamic=True)
            address = creator.link.remote_target.address
            receiver = consumer(connection, address, Destination(kind))
            producer(other, kind, address).send(text("answer", kind))
            checks.equal(drain(receiver), ["answer"], f"the {kind}")
            receiver.close()
            creator.close()
            if kind == "temporary-queue":  # A topic is only a key.
                refused("amqp:not-found", lambda: producer(connection, kind, address))  # noqa: B023


def durable_subscriptions() -> None:
    name, wish = checks.name("durable"), Destination("topic", **DURABLE, **COPY)
    with session("subscriber") as connection:
        consumer(connection, name, wish, "news").link.detach()
    with session() as publisher:
        producer(publisher, "topic", name).send(text("kept", "topic"))
    with session("subscriber") as connection:
        subscriber = consumer(connection, name, wish, "news")
        checks.equal(drain(subscriber), ["kept"], "what was sent meanwhile")
        subscriber.link.detach()
    with session("subscriber") as connection:
        stored = consumer(connection, None, Destination(type=Terminus.UNSPECIFIED), "news")
        checks.equal(stored.link.remote_source.address, name, "the stored source")
        stored.close()
        producer(connection, "topic", name).send(text("lost", "topic"))
    with session("subscriber") as connection:
        checks.equal(drain(consumer(connection, name, wish, "news")), [], "a new subscription")


def shared_subscriptions() -> None:
    for link_name, attributes in (("work|global", DURABLE), ("work|global-volatile1", {})):
        name = checks.name(f"shared{len(attributes)}")
        wish = Destination("topic", "shared", "global", **attributes, **COPY)
        with session() as one, session() as other:
            first, second = (consumer(connection, name, wish, link_name) for connection in (one, other))
            sender = producer(one, "topic", name)
            for body in ("one", "two"):
                sender.send(text(body, "topic"))
            checks.equal([first.receive().body, *drain(second)], ["one", "two"], "what both have got together")


def delivery_delay() -> None:
    name = checks.name("delayed")
    with session() as connection:
        sender, began = producer(connection, "queue", name), time.time()
        for body, seconds in (("never", 3600), ("late", 1)):
            message = text(body)
            message.annotations["x-opt-delivery-time"] = int((began + seconds) * 1000)
            sender.send(message)
        checks.equal(consumer(connection, name, Destination("queue")).receive().body, "late", "the first to arrive")
        checks.true(time.time() > began + 0.9, "it has waited")


def transacted_sessions() -> None:
    source, target = checks.name("source"), checks.name("target")
    with session() as connection, session() as other:
        producer(connection, "queue", source).send(text("order"))
        sender, watcher = producer(connection, "queue", target), consumer(other, target, Destination("queue"))
        for is_committed in (False, True):
            receiver, transaction = consumer(connection, source, Destination("queue")), Transaction(connection)
            checks.equal(receiver.receive().body, "order", "the message")
            transaction.work.accept(receiver.fetcher.unsettled.popleft())
            connection.wait(lambda: sender.link.credit)
            delivery = transaction.work.send(sender.link, text(f"invoice {is_committed}"))
            connection.wait(lambda: delivery.remote_state)  # noqa: B023
            checks.equal(drain(watcher), [], "before the end")
            transaction.end(is_committed)
            receiver.close()
        checks.equal(drain(watcher), ["invoice True"], "after the commit")
        checks.equal(drain(consumer(other, source, Destination("queue"))), [], "what is left")


def permissions_hold() -> None:
    name = checks.name("secret")
    with session() as connection:
        producer(connection, "queue", name).send(text("secret"))
    for wish in (Destination("queue"), Destination("queue", **COPY), Destination("topic", **DURABLE)):
        with session(user="powerless") as connection:
            refused("amqp:unauthorized-access", lambda: consumer(connection, name, wish))  # noqa: B023


checks.run(
    client_ids_are_unique,
    queues_are_made_on_first_use,
    topics_reach_their_subscribers,
    selectors_and_browsers,
    temporary_destinations,
    durable_subscriptions,
    shared_subscriptions,
    delivery_delay,
    transacted_sessions,
    permissions_hold,
)
