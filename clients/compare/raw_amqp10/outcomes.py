"""Conversations about the outcomes that consumers give, and what these leave on a message."""

from .codec import Composite, Typed, section, symbolic
from .links import ACCEPTED, DURABLE, conversation
from .talking import Talk

KINDS = ("classic", "quorum")
RELEASED, REJECTED = Composite("released"), Composite("rejected")


def modified(notes: dict[str, object] | None = None, **flags: bool) -> Composite:
    return Composite("modified", message_annotations=symbolic(notes) if notes else None, **flags)


def with_dead_letters(talk: Talk, kind: str) -> tuple[str, str]:
    """The addresses of a queue, and of another of its kind that gets its dead letters."""
    dead, key = talk.queue(f"{kind}-dead", queue_type=kind), talk.q(f"{kind}-dead")
    return talk.queue(kind, queue_type=kind, dead_letter_exchange="", dead_letter_routing_key=key), dead


@conversation
def outcomes(talk: Talk) -> None:
    for kind in KINDS:
        client, (queue, dead) = talk.client(kind), with_dead_letters(talk, kind)
        sender, link = client.sender(queue), client.receiver(queue, credit=10)
        letters = client.receiver(dead, "dead", credit=10)
        for states in (
            [RELEASED, modified(), modified(delivery_failed=True), RELEASED, REJECTED],
            [modified(undeliverable_here=True)],
            [modified(undeliverable_here=True, delivery_failed=True)],
        ):
            sender.send(DURABLE, b"one")
            for state in states:
                client.settle(link.get(), state)
            client.settle(letters.get(), ACCEPTED)
        client.rest()


@conversation
def modified_messages(talk: Talk) -> None:
    for kind in KINDS:
        client, (queue, dead) = talk.client(kind), with_dead_letters(talk, kind)
        own = section("annotations", symbolic({"x-opt-reason": "new", "x-opt-kept": Typed("ulong", 1)}))
        client.sender(queue).send(DURABLE, own, b"one")
        link = client.receiver(queue, credit=10)
        client.settle(link.get(), modified({"x-opt-reason": "busy"}))
        client.settle(link.get(), modified({"x-opt-tries": Typed("long", 2)}, delivery_failed=True))
        client.settle(link.get(), modified({"x-opt-reason": "given up"}, undeliverable_here=True))
        client.receiver(dead, "dead", credit=1).get()


@conversation
def outcomes_for_amqp_0_9_1(talk: Talk) -> None:
    for kind in KINDS:
        client, queue = talk.client(kind), talk.queue(kind, b"one", queue_type=kind)
        client.settle(client.receiver(queue, credit=1).get(), modified({"x-opt-reason": "busy"}, delivery_failed=True))
        channel = talk.open()
        channel.ready(talk.q(kind), 1)
        channel.call("basic.get", queue=talk.q(kind))
        channel.send("basic.reject", delivery_tag=1, requeue=True)
        client.receiver(queue, "again", credit=1).get()


@conversation
def detaching_requeues(talk: Talk) -> None:
    for kind in KINDS:
        client, queue = talk.client(kind), talk.queue(kind, b"one", b"two", queue_type=kind)
        link = client.receiver(queue, credit=2)
        client.settle(link.take(2)[0], ACCEPTED)
        link.detach()
        client.receiver(queue, "again", credit=2).get()
        client.send("end")
        client.expect("end")
        talk.client("last").receiver(queue, credit=1).get()
