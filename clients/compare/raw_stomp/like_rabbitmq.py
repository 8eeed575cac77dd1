"""Conversations in RabbitMQ's dialect of STOMP."""

from collections.abc import Callable

import checks

from .talking import Talk

CONVERSATIONS: dict[str, Callable[[Talk], None]] = {}
LOGIN = ("login:guest", "passcode:guest")


def conversation(script: Callable[[Talk], None]) -> Callable[[Talk], None]:
    CONVERSATIONS[script.__name__] = script
    return script


@conversation
def greetings(talk: Talk) -> None:
    for label, command, *headers in (
        ("oldest", "CONNECT", *LOGIN),
        ("middle", "CONNECT", "accept-version:1.0,1.1", "host:/", *LOGIN),
        ("newest", "STOMP", "accept-version:1.2,1.0,1.1,2.0", "host:/", *LOGIN),
        ("beating", "CONNECT", "accept-version:1.2", "heart-beat:20000,30000", *LOGIN),
        ("anonymous", "CONNECT", "accept-version:1.2"),
    ):
        client = talk.dial(label)
        client.send(command, *headers)
        client.answer()
        client.call("DISCONNECT")
        client.end()


@conversation
def refused_greetings(talk: Talk) -> None:
    for label, command, *headers in (
        ("version", "CONNECT", "accept-version:2.0", *LOGIN),
        ("password", "CONNECT", "accept-version:1.2", "login:guest", "passcode:wrong"),
        ("host", "CONNECT", "accept-version:1.2", "host:nowhere", *LOGIN),
        ("early", "SEND", f"destination:/queue/{talk.q()}"),
    ):
        client = talk.dial(label)
        client.send(command, *headers)
        client.answer()


@conversation
def heartbeats(talk: Talk) -> None:
    listening = talk.client("listening", "heart-beat:0,1000")
    silent = talk.client("silent", "heart-beat:1000,0")
    listening.heartbeat()
    listening.raw(b"\n\r\n\n")
    listening.leave()
    silent.end()


@conversation
def versions(talk: Talk) -> None:
    for version in ("1.0", "1.1", "1.2"):
        queue, client = f"/queue/{talk.q(version)}", talk.client(version, version=version)
        client.fill(queue, b"one", b"two")
        client.subscribe(queue, "ack:client-individual", "prefetch-count:1")
        client.settle("ACK", client.get())
        client.settle("NACK", client.get())
        client.get()
        client.call("UNSUBSCRIBE", "id:s")


@conversation
def subscriptions_without_id(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one", version="1.0")
    client.call("SUBSCRIBE", f"destination:{queue}")
    client.fill(queue, b"one")
    client.get()
    client.call("UNSUBSCRIBE", f"destination:{queue}")
    client.fill(queue, b"two")
    client.rest()


@conversation
def queues(talk: Talk) -> None:
    name, client = talk.q(), talk.client("one")
    client.fill(f"/queue/{name}", b"one")
    client.fill(f"/amq/queue/{name}", b"two")
    talk.open().call("queue.declare", queue=name, durable=True)
    client.subscribe(f"/amq/queue/{name}")
    client.take(2)
    client.subscribe(f"/queue/{talk.q('a%2Fb')}", name="escaped")
    talk.open().call("queue.declare", queue=talk.q("a/b"), passive=True)
    client.fill(f"/queue/{talk.q('a%2Fb')}", b"three")
    client.get()


@conversation
def exchanges(talk: Talk) -> None:
    exchange, client = talk.q("x"), talk.client("one")
    talk.open().call("exchange.declare", exchange=exchange, type="direct")
    client.subscribe(f"/exchange/{exchange}/key", name="keyed")
    client.subscribe(f"/exchange/{exchange}", name="keyless")
    client.fill(f"/exchange/{exchange}/other", b"unroutable")
    client.fill(f"/exchange/{exchange}/key", b"one")
    client.get()
    client.fill(f"/exchange/{exchange}", b"two")
    client.get()
    client.rest()


@conversation
def topics(talk: Talk) -> None:
    topic, client = talk.q("t"), talk.client("one")
    client.fill(f"/topic/{topic}.a", b"early")
    for name, pattern in (("exact", "a"), ("word", "*"), ("all", "#")):
        client.subscribe(f"/topic/{topic}.{pattern}", name=name)
    client.fill(f"/topic/{topic}.a", b"one")
    client.gather(3)
    client.call("UNSUBSCRIBE", "id:exact")
    client.fill(f"/exchange/amq.topic/{topic}.a.b", b"two")
    client.get()
    client.rest()


@conversation
def durable_subscriptions(talk: Talk) -> None:
    topic, durable = f"/topic/{talk.q('t')}", ("durable:true", "auto-delete:false")
    publisher, client = talk.client("publisher"), talk.client("first")
    client.subscribe(topic, *durable)
    client.call("UNSUBSCRIBE", "id:s")
    client.leave()
    publisher.fill(topic, b"kept")
    client = talk.client("second")
    client.subscribe(topic, *durable)
    client.get()
    client.call("UNSUBSCRIBE", "id:s", *durable)
    publisher.fill(topic, b"lost")
    client.subscribe(topic, *durable)
    publisher.fill(topic, b"new")
    client.get()
    talk.refusal("nameless", "SUBSCRIBE", f"destination:{topic}", *durable)


@conversation
def names_of_subscriptions(talk: Talk) -> None:
    client, channel = talk.client("one"), talk.open()
    client.subscribe(f"/topic/{talk.q('t')}", f"x-queue-name:{talk.q()}", "persistent:true", name="named")
    channel.call("queue.declare", queue=talk.q(), durable=True, auto_delete=True)
    client.call("UNSUBSCRIBE", "id:named")
    channel.peer.gone(talk.q())


@conversation
def generated_names_of_subscriptions(talk: Talk) -> None:
    """An application that moves here must find the queues of its subscriptions under their old names."""
    talk.client("one").subscribe("/topic/a", "durable:true", "auto-delete:false", name="fixed")
    talk.open().call("queue.declare", queue="stomp-subscription-_X6pJPdQ6bKRHwIxSW_wcA", passive=True)


@conversation
def queue_arguments(talk: Talk) -> None:
    name, dead, client = talk.q(), talk.q("dead"), talk.client("one")
    arguments = {"x-max-length": 1, "x-dead-letter-exchange": "amq.direct", "x-dead-letter-routing-key": dead}
    arguments |= {"x-message-ttl": 600000, "x-expires": 600000, "x-max-priority": 5, "x-max-length-bytes": 1000}
    headers = [f"{key}:{value}" for key, value in arguments.items()]
    client.subscribe(f"/exchange/amq.direct/{dead}")
    for body in (b"one", b"two"):
        client.publish(f"/queue/{name}", body, "persistent:true", *headers)
    client.get()
    talk.open().call("queue.declare", queue=name, durable=True, arguments=arguments)
    talk.refusal("unlike", "SUBSCRIBE", "id:s", f"destination:/queue/{name}", "x-max-length:2")


@conversation
def exclusive_queues(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("owner")
    client.subscribe(queue, "exclusive:true", "durable:false", "auto-delete:true")
    talk.refusal("other", "SUBSCRIBE", "id:s", f"destination:/amq/queue/{talk.q()}")
    client.leave()
    talk.connect().gone(talk.q())


@conversation
def full_queues(talk: Talk) -> None:
    arguments = {"x-max-length": 1, "x-overflow": "reject-publish"}
    talk.open().call("queue.declare", queue=talk.q(), durable=True, arguments=arguments)
    talk.client("one").fill(f"/amq/queue/{talk.q()}", b"one", b"refused")


@conversation
def quorum_queues(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    client.subscribe(queue, "x-queue-type:quorum", "ack:client", "prefetch-count:1")
    client.fill(f"/amq/queue/{talk.q()}", b"one")
    client.settle("NACK", client.get())
    client.settle("ACK", client.get())


@conversation
def streams(talk: Talk) -> None:
    talk.open().call("queue.declare", queue=talk.q(), durable=True, arguments={"x-queue-type": "stream"})
    queue, client = f"/amq/queue/{talk.q()}", talk.client("one")
    client.fill(queue, b"zero", b"one", b"two")
    for name, offset, count in (("a", "first", 3), ("b", "offset=2", 1), ("c", "timestamp=1", 3), ("d", "next", 0)):
        client.subscribe(queue, "ack:client", "prefetch-count:10", f"x-stream-offset:{offset}", name=name)
        client.take(count)
    client.rest()
    talk.refusal("unlimited", "SUBSCRIBE", "id:s", f"destination:{queue}")


@conversation
def cumulative_acks(talk: Talk) -> None:
    for mode in ("client", "client-individual"):
        queue, client = f"/queue/{talk.q(mode)}", talk.client(mode)
        client.fill(queue, b"one", b"two", b"three")
        client.subscribe(queue, f"ack:{mode}")
        client.settle("ACK", client.take(3)[1])
        client.leave()
        talk.open().ready(talk.q(mode), 1 if mode == "client" else 2)
        client = talk.client("later")
        client.subscribe(queue)
        client.take(1 if mode == "client" else 2)


@conversation
def nacks(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    client.fill(queue, b"one", b"two", b"three")
    client.subscribe(queue, "ack:client")
    client.settle("NACK", client.take(3)[1])
    client.settle("NACK", client.take(2)[1], "requeue:false")
    client.rest()


@conversation
def prefetch(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    client.fill(queue, b"one", b"two", b"three")
    client.subscribe(queue, "ack:client-individual", "prefetch-count:2")
    _, second = client.take(2)
    client.rest()
    client.settle("ACK", second)
    client.get()


@conversation
def consumer_priorities(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    client.subscribe(queue, name="low")
    client.subscribe(queue, "x-priority:5", name="high")
    client.fill(queue, b"one", b"two")
    client.take(2)


@conversation
def deleted_queues(talk: Talk) -> None:
    client = talk.client("one")
    client.subscribe(f"/queue/{talk.q()}")
    talk.open().call("queue.delete", queue=talk.q())
    client.answer()


@conversation
def transactions(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    client.subscribe(queue, "ack:client-individual", "prefetch-count:1")
    for name in ("a", "b"):
        client.call("BEGIN", f"transaction:{name}")
        client.send("SEND", f"destination:{queue}", f"transaction:{name}", body=name.encode())
    client.call("ABORT", "transaction:a")
    client.rest()
    client.call("COMMIT", "transaction:b")
    message = client.get()
    client.fill(queue, b"next")
    for end in ("ABORT", "COMMIT"):
        client.rest()
        client.call("BEGIN", "transaction:a")
        client.send("ACK", f"id:{message['ack']}", "transaction:a")
        client.call(end, "transaction:a")
    client.get()


@conversation
def receipts_in_transactions(talk: Talk) -> None:
    client = talk.client("one")
    client.call("BEGIN", "transaction:a")
    client.send("SEND", f"destination:/queue/{talk.q()}", "transaction:a", "receipt:sent", body=b"one")
    client.send("COMMIT", "transaction:a", "receipt:committed")
    client.gather(2)


@conversation
def wrong_transactions(talk: Talk) -> None:
    talk.refusal("nameless", "BEGIN")
    talk.refusal("commit", "COMMIT", "transaction:unknown")
    talk.refusal("abort", "ABORT", "transaction:unknown")
    talk.refusal("send", "SEND", f"destination:/queue/{talk.q()}", "transaction:unknown")
    client = talk.client("twice")
    client.call("BEGIN", "transaction:a")
    client.call("BEGIN", "transaction:a")


@conversation
def receipts(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    for number in range(3):
        client.send("SEND", f"destination:{queue}", "persistent:true", f"receipt:{number}", body=b"m")
    client.gather(3)
    client.send("SEND", f"destination:{queue}", body=b"last")
    client.leave()
    talk.open().ready(talk.q(), 4)


@conversation
def temporary_queues(talk: Talk) -> None:
    queue, asking, serving = f"/queue/{talk.q()}", talk.client("asking"), talk.client("serving")
    serving.subscribe(queue)
    for body in (b"one", b"two"):
        asking.publish(queue, body, "reply-to:/temp-queue/answers", "correlation-id:7")
        serving.publish(serving.get()["reply-to"], body.upper(), "correlation-id:7")
        asking.get()
    talk.refusal("send", "SEND", "destination:/temp-queue/answers")
    talk.refusal("subscribe", "SUBSCRIBE", "id:s", "destination:/temp-queue/answers")


@conversation
def headers_and_properties(talk: Talk) -> None:
    queue, client, channel = f"/queue/{talk.q()}", talk.client("one"), talk.open()
    headers = ["content-type:text/plain", "content-encoding:identity", "persistent:true", "priority:3", "type:order"]
    headers += ["correlation-id:c", "reply-to:/queue/answers", "expiration:600000", "amqp-message-id:m", "app-id:shop"]
    headers += ["timestamp:1700000000", "user-id:guest", "colour:red", "number:7", "x-own:1"]
    client.publish(queue, b"one", *headers)
    client.publish(queue, b"bare")
    channel.ready(talk.q(), 2)
    for _ in range(2):
        channel.call("basic.get", queue=talk.q(), no_ack=True)
    client.subscribe(queue)
    client.publish(queue, b"two", *headers)
    client.get()
    client.publish(queue, b"three", "persistent:false")
    client.get()


@conversation
def from_amqp(talk: Talk) -> None:
    client, channel = talk.client("one"), talk.open()
    client.subscribe(f"/queue/{talk.q()}")
    table = {"text": "a:b\n", "number": 7, "truth": True, "list": [1], "table": {"a": 1}, "destination": "forged"}
    channel.publish("", talk.q(), b"one", headers=table, message_id="m", reply_to="answers", delivery_mode=1)
    client.get()
    channel.publish("", talk.q(), b"two", timestamp=1700000000, priority=2, delivery_mode=2, content_type="a/b")
    client.get()


@conversation
def escapes(talk: Talk) -> None:
    queue, newest = f"/queue/{talk.q()}", talk.client("1.2")
    for version in ("1.0", "1.1", "1.2"):
        client = talk.client(version, version=version)
        client.subscribe(f"{queue}{version}")
        newest.publish(f"{queue}{version}", b"escaped", r"a\cb:c\cd\\e\nf\rg")
        client.get()
    client.publish(f"{queue}1.2", b"plain", "twice:first", "twice:second", "spaces: a ", "empty:", "colon:a:b")
    client.get()
    client.publish(f"{queue}1.2", b"accents", "caf\u00e9:\u4e16\u754c")
    client.get()


@conversation
def bodies(talk: Talk) -> None:
    queue, client = f"/queue/{talk.q()}", talk.client("one")
    client.subscribe(queue)
    for body in (b"", b"a\0b\xff\n\n", checks.body(300_000)):
        client.publish(queue, body, f"content-length:{len(body)}")
        client.get()
    client.raw(f"\r\nSEND\r\ndestination:{queue}\r\n\r\nlines\r\n\0\r\n".encode())
    client.get()


@conversation
def wrong_destinations(talk: Talk) -> None:
    missing = talk.q("missing")
    for destination in ("bare", "/other/a", "/queue/", "/topic/", "/exchange/", f"/exchange/{missing}/key"):
        talk.refusal("send", "SEND", f"destination:{destination}", "persistent:true")
    talk.refusal("send", "SEND", f"destination:/amq/queue/{missing}", "persistent:true")
    for destination in ("/other/a", "/queue/amq.mine", f"/amq/queue/{missing}", f"/exchange/{missing}/key"):
        talk.refusal("subscribe", "SUBSCRIBE", "id:s", f"destination:{destination}")


@conversation
def wrong_frames(talk: Talk) -> None:
    queue = f"destination:/queue/{talk.q()}"
    talk.refusal("command", "SHOUT")
    talk.refusal("send", "SEND")
    talk.refusal("message-id", "SEND", queue, "message-id:mine")
    talk.refusal("priority", "SEND", queue, "priority:high")
    talk.refusal("expiration", "SEND", queue, "expiration:soon", "persistent:true")
    talk.refusal("user-id", "SEND", queue, "user-id:another", "persistent:true")
    talk.refusal("subscribe", "SUBSCRIBE", "id:s")
    talk.refusal("mode", "SUBSCRIBE", "id:s", queue, "ack:sometimes")
    talk.refusal("prefetch", "SUBSCRIBE", "id:s", queue, "prefetch-count:many")
    talk.refusal("unsubscribe", "UNSUBSCRIBE")
    talk.refusal("unknown", "UNSUBSCRIBE", "id:unknown")
    talk.refusal("ack", "ACK")
    talk.refusal("ack", "ACK", "id:unknown")
    talk.refusal("again", "CONNECT", "accept-version:1.2", *LOGIN)
    client = talk.client("twice")
    for _ in range(2):
        client.call("SUBSCRIBE", "id:s", queue)


@conversation
def broken_frames(talk: Talk) -> None:
    send = f"SEND\ndestination:/queue/{talk.q()}\nreceipt:r\n".encode()
    for label, rest in (
        ("colon", b"nothing\n\n\0"),
        ("escape", b"a:\\t\n\n\0"),
        ("length", b"content-length:x\n\n\0"),
        ("negative", b"content-length:-1\n\n\0"),
        ("short", b"content-length:1\n\nlong\0"),
    ):
        client = talk.client(label)
        client.raw(send + rest)
        client.answer()


@conversation
def permissions(talk: Talk) -> None:
    talk.client("guest").fill(f"/queue/{talk.q()}", b"secret")
    for destination in (f"/queue/{talk.q('new')}", f"/amq/queue/{talk.q()}", "/topic/a"):
        talk.refusal("send", "SEND", f"destination:{destination}", "persistent:true", user="powerless")
        named = ["x-queue-name:mine"] if "topic" in destination else []
        talk.refusal("subscribe", "SUBSCRIBE", "id:s", f"destination:{destination}", *named, user="powerless")
    stranger = talk.dial("stranger")
    stranger.send("CONNECT", "accept-version:1.2", "login:stranger", "passcode:stranger")
    stranger.answer()
    talk.open().ready(talk.q(), 1)
