"""Qpid Proton with RabbitMQ's addresses, and pika on the same queues. It runs under lib/listening.py."""

import uuid

import checks
import pika
from proton import ConnectionException, Delivery, Described, Message, int32, symbol, timestamp, ulong
from proton.reactor import AtMostOnce, Filter
from sessions import PATIENCE_SECONDS, api, connect, declare, drain, refused


def messages_arrive_unchanged() -> None:
    fields = {"id": uuid.uuid4(), "correlation_id": ulong(7), "subject": "s", "durable": True, "priority": 7}
    fields |= {"creation_time": 1_700_000_000.125, "group_sequence": 3, "content_type": "a/b", "reply_to": "anywhere"}
    fields["properties"] = {"big": ulong(2**64 - 1), "symbol": symbol("s"), "time": timestamp(1), "int": int32(-1)}
    queue = declare("unchanged")
    with connect(max_frame_size=4096) as connection:
        sender, receiver = connection.create_sender(queue), connection.create_receiver(queue)
        for body in ("text", {"a": [1, None, 2.5]}, [symbol("s")], b"", checks.body(3 << 20)):
            sender.send(Message(body, **fields))
            got = receiver.receive()
            receiver.accept()
            checks.true(got.body == body, f"the body {repr(body)[:40]} is unchanged")
            checks.equal({name: getattr(got, name) for name in fields}, fields, "the fields")
            checks.equal([*map(type, got.properties.values())], [ulong, symbol, timestamp, int32], "their types")


def many_messages_keep_their_order() -> None:
    """They need new credit and new windows on the way."""
    queue, count = declare("many"), 3000
    with connect() as connection:
        sender = connection.create_sender(queue)
        deliveries = [sender.link.send(Message(number, durable=True)) for number in range(count)]
        connection.wait(lambda: deliveries[-1].settled and all(delivery.settled for delivery in deliveries))
        checks.equal({delivery.remote_state for delivery in deliveries}, {Delivery.ACCEPTED}, "the outcomes")
        receiver = connection.create_receiver(queue, credit=100, options=AtMostOnce())
        checks.true([receiver.receive().body for _ in range(count)] == list(range(count)), "all arrive in order")


def publishers_learn_outcomes() -> None:
    queue = declare("full", {"x-max-length": 1, "x-overflow": "reject-publish"})
    with connect() as connection:
        sender = connection.create_sender(None, name="anonymous")
        targets = (queue, queue, "/exchanges/amq.direct/nobody")
        outcomes = [sender.send(Message("m", address=to), error_states=[]).remote_state for to in targets]
        checks.equal(outcomes, [Delivery.ACCEPTED, Delivery.REJECTED, Delivery.RELEASED], "the outcomes")


def consumers_give_outcomes() -> None:
    dead = declare("dead")
    to_dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": checks.name("dead")}
    queue = declare("outcomes", {"x-queue-type": "quorum", **to_dead})
    with connect() as connection:
        connection.create_sender(queue).send(Message("m"))
        receiver = connection.create_receiver(queue)
        checks.equal(receiver.receive().first_acquirer, True, "first-acquirer at first")
        receiver.fetcher.unsettled[0].local.failed = True
        receiver.release(delivered=True)
        checks.equal(receiver.receive().delivery_count, 1, "delivery-count after one failure")
        receiver.release(delivered=False)
        checks.equal(receiver.receive().first_acquirer, False, "first-acquirer after a release")
        receiver.reject()
        got = connection.create_receiver(dead).receive()
        checks.equal(got.annotations["x-first-death-reason"], "rejected", "the reason of its death")


def draining_ends() -> None:
    for kind in ("classic", "quorum"):
        queue = declare(kind, {"x-queue-type": kind})
        with connect() as connection:
            sender, receiver = connection.create_sender(queue), connection.create_receiver(queue, credit=0)
            for bodies in ([], ["one", "two"], [], ["three"]):
                for body in bodies:
                    sender.send(Message(body, durable=True))
                checks.equal(drain(receiver), bodies, f"what a {kind} queue has")


def streams_start_at_an_offset() -> None:
    stream, name = declare("stream", {"x-queue-type": "stream"}), symbol("rabbitmq:stream-offset-spec")
    with connect() as connection:
        sender = connection.create_sender(stream)
        for number in range(5):
            sender.send(Message(number, durable=True))
        got = connection.create_receiver(stream, options=Filter({name: Described(name, ulong(3))})).receive()
        checks.equal((got.body, got.annotations["x-stream-offset"]), (3, 3), "the body and its offset")


def pika_answers_a_request() -> None:
    requests, answers = declare("requests"), declare("answers")
    with connect() as connection, pika.BlockingConnection(pika.URLParameters(checks.URI)) as other:
        request = Message(b"question", inferred=True, reply_to=answers, correlation_id="7", properties={"size": 3})
        connection.create_sender(requests).send(request)
        channel = other.channel()
        _, given, body = channel.basic_get(checks.name("requests"), auto_ack=True)
        checks.equal((body, given.headers), (b"question", {"size": 3}), "the request")
        properties = pika.BasicProperties(correlation_id=given.correlation_id, headers={"done": True})
        channel.basic_publish("", given.reply_to, b"answer", properties)
        got = connection.create_receiver(answers).receive()
        checks.equal((got.body, got.correlation_id, got.properties), (b"answer", "7", {"done": True}), "the answer")


def refusals_say_why() -> None:
    with connect() as connection:
        refused("amqp:not-found", lambda: connection.create_receiver("/queues/missing"))
        connection.create_sender(declare("afterwards")).send(Message("the session lives"))
    try:
        with connect("unknown"):
            raise checks.Failed("an unknown user has connected")
    except ConnectionException as error:
        checks.true("amqp:unauthorized-access" in str(error), f"the login fails with {error}")


def the_api_names_the_protocol() -> None:
    def is_listed() -> bool:
        return any(row.get("protocol") == "AMQP 1-0" for row in api().get("connections"))

    with connect():
        checks.until(is_listed, "the connection is listed", PATIENCE_SECONDS)


checks.run(
    messages_arrive_unchanged,
    many_messages_keep_their_order,
    publishers_learn_outcomes,
    consumers_give_outcomes,
    draining_ends,
    streams_start_at_an_offset,
    pika_answers_a_request,
    refusals_say_why,
    the_api_names_the_protocol,
)
