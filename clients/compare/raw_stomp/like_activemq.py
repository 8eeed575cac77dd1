"""Conversations in ActiveMQ's dialect of STOMP."""

import time
from collections.abc import Callable

from .talking import Talk

CONVERSATIONS: dict[str, Callable[[Talk], None]] = {}
# In milliseconds since 1970: a time long past, and one in the year 2100.
PAST, FUTURE = 1_000_000, 4_102_444_800_000


def conversation(script: Callable[[Talk], None]) -> Callable[[Talk], None]:
    CONVERSATIONS[script.__name__] = script
    return script


@conversation
def jms_headers(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    client.subscribe(queue)
    client.publish(queue, b"one", "correlation-id:c", "type:order", "reply-to:/queue/answers", "JMSXGroupID:g", "a:b")
    client.get()
    client.publish(queue, b"two", "priority:7", "persistent:true", "reply-to:/topic/answers")
    client.get()


@conversation
def selectors(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    client.publish(queue, b"red", "colour:red", "size:3", "persistent:true")
    client.publish(queue, b"blue", "colour:blue", "size:12", "persistent:true")
    client.publish(queue, b"typed", "type:order", "correlation-id:c", "priority:7", "persistent:true")
    client.publish(queue, b"plain", "persistent:true")
    client.publish(queue, b"green", "colour:green", "persistent:true")
    for name, selector in (
        ("text", "colour = 'green'"),
        ("number", "size > 5"),
        ("jms", "JMSType = 'order' AND JMSCorrelationID = 'c' AND JMSPriority > 5 AND JMSDeliveryMode = 'PERSISTENT'"),
        ("like", "colour LIKE 'r_d%' OR colour IN ('pink')"),
        ("null", "colour IS NULL"),
    ):
        client.subscribe(queue, f"selector:{selector}", name=name)
        client.get()
    client.rest()
    talk.refusal("wrong", "SUBSCRIBE", "id:s", f"destination:{queue}", "selector:colour = = 1")


@conversation
def selectors_on_topics(talk: Talk) -> None:
    topic, client = f"/topic/{talk.q('t')}", talk.client("one")
    client.subscribe(topic, "selector:colour = 'red'")
    for colour in ("blue", "red"):
        client.publish(topic, colour.encode(), f"colour:{colour}")
    client.get()
    client.rest()


@conversation
def browsers(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    for colour in ("blue", "red"):
        client.publish(queue, colour.encode(), f"colour:{colour}", "persistent:true")
    client.subscribe(queue, "browser:true", name="all")
    client.take(3)
    client.call("UNSUBSCRIBE", "id:all")
    client.subscribe(queue, "browser:true", "selector:colour = 'red'", name="red")
    client.take(2)
    client.subscribe(f"/queue/{talk.q('empty')}", "browser:true", name="empty")
    client.get()
    client.subscribe(queue)
    client.take(2)


@conversation
def delays(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    talk.left_out |= {"scheduledJobId"}
    client.subscribe(queue)
    client.publish(queue, b"never", "AMQ_SCHEDULED_DELAY:3600000")
    began = time.monotonic()
    client.publish(queue, b"late", "AMQ_SCHEDULED_DELAY:1000")
    client.get()
    talk.note(f"it has waited: {time.monotonic() - began > 0.9}")
    client.rest()


@conversation
def expiry(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    client.publish(queue, b"stale", f"expires:{PAST}")
    client.publish(queue, b"fresh", f"expires:{FUTURE}")
    client.publish(queue, b"lasting", "expires:0")
    client.subscribe(queue)
    client.take(2)


@conversation
def named_subscriptions(talk: Talk) -> None:
    topic, identity, name = f"/topic/{talk.q('t')}", f"client-id:{talk.q('me')}", "activemq.subscriptionName:news"
    publisher, client = talk.client("publisher"), talk.client("first", identity)
    client.subscribe(topic, name)
    client.call("UNSUBSCRIBE", "id:s")
    publisher.fill(topic, b"kept")
    client.subscribe(topic, name, "ack:client", name="other")
    client.settle("ACK", client.get())
    twin = talk.dial("twin")
    twin.send("CONNECT", "accept-version:1.2", "login:guest", "passcode:guest", identity)
    twin.answer()
    client.call("UNSUBSCRIBE", "id:other")
    client.call("UNSUBSCRIBE", "id:other", name)
    publisher.fill(topic, b"lost")
    client.subscribe(topic, name)
    publisher.fill(topic, b"new")
    client.get()
    talk.refusal("nameless", "SUBSCRIBE", "id:s", f"destination:{topic}", name)


@conversation
def changed_subscriptions(talk: Talk) -> None:
    old, new = f"/topic/{talk.q('old')}", f"/topic/{talk.q('new')}"
    client, name = talk.client("one", f"client-id:{talk.q('me')}"), "activemq.subscriptionName:news"
    client.subscribe(old, name)
    client.call("UNSUBSCRIBE", "id:s")
    client.fill(old, b"before")
    client.subscribe(new, name)
    client.fill(old, b"after")
    client.fill(new, b"new")
    client.get()
    client.rest()


@conversation
def prefetch_size(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    client.fill(queue, b"one", b"two")
    client.subscribe(queue, "ack:client-individual", "activemq.prefetchSize:1")
    message = client.get()
    client.rest()
    client.settle("ACK", message)
    client.get()


@conversation
def slashes(talk: Talk) -> None:
    client = talk.client("one")
    for kind in ("topic", "queue"):
        client.subscribe(f"/{kind}/{talk.q()}/a/b", name=kind)
        client.fill(f"/{kind}/{talk.q()}/a/b", kind.encode())
        client.get()


@conversation
def wildcards(talk: Talk) -> None:
    topic, client = f"/topic/{talk.q('t')}", talk.client("one")
    client.subscribe(f"{topic}.*", name="word")
    client.subscribe(f"{topic}.>", name="rest")
    client.fill(f"{topic}.a", b"one")
    client.gather(2)
    client.fill(f"{topic}.a.b", b"two")
    client.get()
    client.rest()


@conversation
def virtual_topics(talk: Talk) -> None:
    topic, client = f"VirtualTopic.{talk.q('t')}", talk.client("one")
    client.subscribe(f"/queue/Consumer.away.{topic}")
    client.call("UNSUBSCRIBE", "id:s")
    client.subscribe(f"/queue/Consumer.here.{topic}", name="queue")
    client.subscribe(f"/topic/{topic}", name="topic")
    client.fill(f"/topic/{topic}", b"order")
    client.gather(2)
    client.subscribe(f"/queue/Consumer.late.{topic}", name="late")
    client.subscribe(f"/queue/Consumer.away.{topic}", name="away")
    client.get()
    client.rest()


@conversation
def composite_destinations(talk: Talk) -> None:
    first, second, topic = f"/queue/{talk.q('a')}", f"/queue/{talk.q('b')}", f"/topic/{talk.q('t')}"
    client = talk.client("one")
    client.subscribe(f"{first},{talk.q('b')}", name="queues")
    client.subscribe(f"{topic},{topic}.other", name="topics")
    for queue in (first, second):
        client.fill(f"{queue},{topic},{queue}", b"copied")
        client.gather(2)
    client.call("UNSUBSCRIBE", "id:queues")
    client.fill(f"{first},{second}", b"left")
    client.rest()


@conversation
def exclusive_consumer_of_a_used_queue(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    client.subscribe(queue, name="plain")
    for name in ("first", "second"):
        client.subscribe(queue, "activemq.exclusive:true", name=name)
    for name in ("first", "second", "plain"):
        client.fill(f"{queue}?consumer.exclusive=true", b"one", b"two")
        client.take(2)
        client.call("UNSUBSCRIBE", f"id:{name}")


@conversation
def acks_within_a_subscription(talk: Talk) -> None:
    client = talk.client("one")
    for name in ("a", "b"):
        client.fill(f"/queue/{talk.q(name)}", name.encode())
        client.subscribe(f"/queue/{talk.q(name)}", "ack:client", name=name)
        message = client.get()
    client.settle("ACK", message)
    client.leave()
    client = talk.client("later")
    client.subscribe(f"/queue/{talk.q('a')}")
    client.get()


@conversation
def receipts_before_commit(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    client.subscribe(queue)
    client.call("BEGIN", "transaction:a")
    client.publish(queue, b"one", "transaction:a")
    client.rest()
    client.call("COMMIT", "transaction:a")
    client.get()


@conversation
def subscribed_temporary_queues(talk: Talk) -> None:
    queue, asking, serving = f"/queue/{talk.q()}", talk.client("asking"), talk.client("serving")
    talk.left_out |= {"reply-to"}
    serving.subscribe(queue)
    asking.subscribe("/temp-queue/answers")
    asking.publish(queue, b"question", "reply-to:/temp-queue/answers")
    serving.write("SEND", f"destination:{serving.get()['reply-to']}", body=b"answer")
    asking.get()
