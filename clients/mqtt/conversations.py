"""Scripts that are played to two brokers. Each notes what it gets; what differs is judged by compare.py.

A conversation must be the same on every run. So it waits for what must come (`get`), and shows that nothing else did by a
ping (`rest`). Where the order is the broker's choice, it sorts (`gather`).
"""

import wire

# Properties of CONNACK that differ between brokers, as reason strings do.
LIMITS = ("alias-maximum", "receive-maximum", "maximum-packet", "server-keep-alive")

# By name and version of the protocol.
CONVERSATIONS = {}


def conversation(*versions):
    def add(script):
        for version in versions:
            CONVERSATIONS[f"{script.__name__}/{version}"] = (script, version)
        return script

    return add


class Client(wire.Peer):
    """A peer that notes what it gets, under its name."""

    def __init__(self, talk, name, version, **options):
        super().__init__(talk.port, version)
        self.talk, self.name, self.ids = talk, name, {}
        if options.pop("connects", True):
            self.connect(options.pop("client_id", f"{talk.name}-{name}"), **options)
            self.get()

    def note(self, packet):
        if packet is None:
            return self.talk.lines.append(f"{self.name}: closed")
        if packet.kind in ("PUBLISH", "PUBREL") and packet.id is not None:
            # The broker's choice: only which are the same counts.
            packet.shown_id = self.ids.setdefault(packet.id, f"#{len(self.ids) + 1}")
        shown = [pair for pair in packet.properties if pair[0] not in self.talk.left_out]
        packet.properties = [(name, "(new)" if name == "assigned-id" else value) for name, value in shown]
        self.talk.lines.append(f"{self.name}: {packet}")

    def get(self, count=1):
        """Notes the next packets, and returns the last."""
        for _ in range(count):
            self.note(packet := self.receive())
        return packet

    def gather(self, count):
        """Notes the next packets in order of their text."""
        for packet in sorted((self.receive() for _ in range(count)), key=str):
            self.note(packet)

    def take(self):
        """Notes the next message, and acknowledges it with all that follows."""
        packet = self.get()
        if packet.qos == 1:
            self.answer("PUBACK", packet.id)
        elif packet.qos == 2:
            self.answer("PUBREC", packet.id)
            self.get()
            self.answer("PUBCOMP", packet.id)

    def rest(self):
        """Notes what comes until a ping is answered."""
        self.send("PINGREQ")
        while (packet := self.receive()) and packet.kind != "PINGRESP":
            self.note(packet)

    def end(self):
        """Notes what comes until the broker closes the connection."""
        while packet := self.receive():
            self.note(packet)
        self.note(None)

    def leave(self):
        """Disconnects, and waits until the broker knows."""
        self.send("DISCONNECT")
        self.end()


class Talk:
    def __init__(self, name, port, version):
        self.name, self.port, self.version, self.lines = name.replace("/", "-"), port, version, []
        self.left_out = {"reason", *LIMITS}

    def client(self, name, version=None, **options):
        return Client(self, name, version or self.version, **options)


@conversation(3, 4, 5)
def greetings(talk):
    client = talk.client("one")
    client.rest()
    client.connect("again")
    client.end()
    client = talk.client("two", connects=False)
    client.send("PINGREQ")
    client.end()


@conversation(5)
def limits(talk):
    talk.left_out = set()
    talk.client("one")


@conversation(4, 5)
def identifiers(talk):
    talk.client("anonymous", client_id="").rest()
    talk.client("kept", client_id="", clean=False)
    first = talk.client("twin", client_id="twin")
    second = talk.client("later", client_id="twin")
    first.end()
    second.rest()


@conversation(3, 4, 5)
def sessions(talk):
    given = [("session-expiry", 100)] if talk.version == 5 else []
    client = talk.client("sleeper", clean=False, given=given)
    client.subscribe(("sessions/+", 2))
    client.get()
    client.leave()
    publisher = talk.client("publisher")
    for qos in (1, 2):
        publisher.publish("sessions/a", b"%d" % qos, qos, qos)
        publisher.get()
    publisher.answer("PUBREL", 2)
    publisher.get()
    client = talk.client("sleeper", clean=False, given=given)
    client.get(2)
    client.close()
    # Both again, and marked.
    client = talk.client("sleeper", clean=False, given=given)
    client.take()
    client.take()
    client.rest()
    client.leave()
    talk.client("sleeper", clean=False, given=given).leave()
    talk.client("sleeper").leave()
    talk.client("sleeper", clean=False, given=given).leave()


@conversation(3, 4, 5)
def qualities(talk):
    publisher, subscriber = talk.client("publisher"), talk.client("subscriber")
    for granted in range(3):
        subscriber.subscribe((f"qualities/{granted}", granted))
        subscriber.get()
    for granted in range(3):
        for qos in range(3):
            publisher.publish(f"qualities/{granted}", b"%d" % qos, qos, 7)
            if qos:
                publisher.get()
            if qos == 2:
                publisher.publish(f"qualities/{granted}", b"%d" % qos, qos, 7, dup=True)
                publisher.get()
                publisher.answer("PUBREL", 7)
                publisher.get()
            subscriber.take()
    subscriber.rest()
    # Nothing is known by these identifiers.
    publisher.answer("PUBREL", 99)
    publisher.get()


@conversation(4, 5)
def filters(talk):
    client = talk.client("one")
    client.subscribe(("filters/a", 0), ("filters/+/b", 1), ("filters/#", 2), ("$share/g/filters/c", 1) if talk.version == 5 else ("x", 1))
    client.get()
    client.unsubscribe("filters/a", "filters/none", "filters/#")
    client.get()
    client.publish("filters/a", b"not for it")
    client.publish("filters/a/b", b"for it")
    client.take()
    client.rest()


@conversation(3, 4, 5)
def overlaps(talk):
    client, publisher = talk.client("one"), talk.client("publisher")
    client.subscribe(("overlaps/#", 0), ("overlaps/+", 1))
    client.get()
    publisher.publish("overlaps/a", b"x", 1)
    publisher.get()
    client.take()
    client.rest()


@conversation(4, 5)
def matches(talk):
    client = talk.client("one")
    for topic_filter, topic in (
        ("matches/a/#", "matches/a"), ("matches/b/+", "matches/b/"), ("+/matches", "/matches"), ("/matches", "/matches"),
        ("matches/c/+/#", "matches/c/d"), ("$own/#", "$own/matches"),
    ):
        client.subscribe((topic_filter, 0))
        client.get()
        client.publish(topic, b"x")
        client.get()
        client.unsubscribe(topic_filter)
        client.get()
    client.subscribe(("+/matches", 0), ("#", 0))
    client.get()
    client.publish("$own/matches", b"hidden")
    client.rest()


@conversation(3, 4, 5)
def retained(talk):
    publisher = talk.client("publisher")
    for topic, payload in (("a", b"old"), ("a", b"new"), ("b", b"gone"), ("b", b""), ("c/d", b"deep")):
        publisher.publish(f"retained/{topic}", payload, 1, retain=True)
        publisher.get()
    client = talk.client("one")
    client.subscribe(("retained/#", 1))
    client.get()
    client.gather(2)
    client.rest()
    publisher.publish("retained/a", b"live", 1, retain=True)
    publisher.get()
    client.get()
    client.subscribe(("retained/a", 0))
    client.get(2)
    client.rest()
    for topic in ("a", "c/d"):
        publisher.publish(f"retained/{topic}", b"", 1, retain=True)
        publisher.get()


@conversation(3, 4, 5)
def wills(talk):
    watcher = talk.client("watcher")
    watcher.subscribe(("wills/#", 1))
    watcher.get()
    talk.client("mortal", will=("wills/a", b"gone", 1, False, [])).close()
    watcher.take()
    talk.client("mortal", will=("wills/b", b"gone", 0, False, [])).leave()
    broken = talk.client("mortal", will=("wills/c", b"broken", 1, False, []))
    broken.send("PUBLISH", flags=6)
    broken.end()
    watcher.take()
    watcher.rest()


@conversation(5)
def reasons_to_leave(talk):
    watcher = talk.client("watcher")
    watcher.subscribe(("reasons/#", 0))
    watcher.get()
    for code in (0x04, 0x80, 0x00):
        client = talk.client("mortal", will=(f"reasons/{code}", b"gone", 0, False, []))
        client.send("DISCONNECT", bytes([code]))
        client.end()
    # Wills are published before the connection is closed, and this after them.
    watcher.publish("reasons/end", b"")
    while watcher.get().topic != "reasons/end":
        pass


@conversation(5)
def properties(talk):
    client, publisher = talk.client("one"), talk.client("publisher")
    client.subscribe(("properties", 1), given=[("subscription-id", 300)])
    client.get()
    for given in (
        [("payload-format", 1)], [("content-type", "text/plain")], [("response-topic", "answers/1.0")], [("correlation-data", "c1")],
        [("message-expiry", 1000)], [("user", ("b", "1")), ("user", ("a", "2")), ("user", ("b", "3"))], [("alias", 3)],
    ):
        publisher.publish("properties", b"x", given=given)
        client.get()
    publisher.publish("", b"by its alias", given=[("alias", 3)])
    client.get()
    client.rest()


@conversation(5)
def wishes(talk):
    publisher = talk.client("publisher")
    slow = talk.client("slow", given=[("receive-maximum", 1)])
    slow.subscribe(("wishes", 2))
    slow.get()
    for number in range(2):
        publisher.publish("wishes", b"%d" % number, 1)
        publisher.get()
    first = slow.get()
    slow.rest()
    slow.answer("PUBACK", first.id)
    slow.get()
    narrow = talk.client("narrow", given=[("maximum-packet", 40)])
    narrow.subscribe(("wishes/size", 0))
    narrow.get()
    for size in (10, 100, 11):
        publisher.publish("wishes/size", b"x" * size)
    narrow.get(2)
    aliased = talk.client("aliased", given=[("alias-maximum", 1)])
    aliased.subscribe(("wishes/+", 0))
    aliased.get()
    for topic in "aba":
        publisher.publish(f"wishes/{topic}", b"x")
    aliased.get(3)


@conversation(5)
def options(talk):
    publisher = talk.client("publisher")
    publisher.publish("options/a", b"kept", 1, retain=True)
    publisher.get()
    client = talk.client("one")
    # Not at all, only for new subscriptions (which it is not), and always.
    for handling, answers in ((2, 1), (1, 1), (0, 2)):
        client.subscribe(("options/a", handling << 4))
        client.get(answers)
        client.rest()
    # No Local, and Retain As Published.
    client.subscribe(("options/b", 4), ("options/c", 8))
    client.get()
    client.publish("options/b", b"own")
    client.rest()
    publisher.publish("options/b", b"other's")
    client.get()
    publisher.publish("options/c", b"kept", retain=True)
    client.get()
    for topic in "ac":
        publisher.publish(f"options/{topic}", b"", 1, retain=True)
        publisher.get()


@conversation(5)
def shares(talk):
    publisher, member = talk.client("publisher"), talk.client("member")
    member.subscribe(("$share/workers/shares/+", 1))
    member.get()
    for number in range(3):
        publisher.publish("shares/a", b"%d" % number, 1)
        publisher.get()
        member.take()
    member.unsubscribe("$share/workers/shares/+")
    member.get()
    publisher.publish("shares/a", b"late", 1)
    publisher.get()
    member.rest()


# Where 5.0 has properties.
NONE = b"(no properties)"
# Malformed packets: the first byte, and the bytes after the length.
BROKEN = {
    "flags of PINGREQ": (0xC1, b""),
    "flags of SUBSCRIBE": (0x80, b"\0\1" + NONE + wire.text("a") + b"\0"),
    "flags of PUBREL": (0x60, b"\0\1"),
    "QoS 3": (0x36, wire.text("a") + b"\0\1" + NONE),
    "wildcard in a topic": (0x30, wire.text("a/#") + NONE),
    "empty topic": (0x30, wire.text("") + NONE),
    "ill-formed topic": (0x30, wire.text(b"\xff") + NONE),
    "null in a topic": (0x30, wire.text(b"a\0") + NONE),
    "no identifier": (0x32, wire.text("a") + b"\0\0" + NONE),
    "nothing to subscribe to": (0x82, b"\0\1" + NONE),
    "nothing to unsubscribe from": (0xA2, b"\0\1" + NONE),
    "CONNACK": (0x20, b"\0\0" + NONE),
    "PINGRESP": (0xD0, b""),
    "type 0": (0x00, b""),
}
BROKEN_OF_5 = {
    "unknown property": (0x30, wire.text("a") + b"\2\x7f\0"),
    "property that is there twice": (0x30, wire.text("a") + b"\4\1\0\1\0"),
    "property of another packet": (0x30, wire.text("a") + b"\5\x11\0\0\0\1"),
    "subscription identifier": (0x30, wire.text("a") + b"\2\x0b\1"),
    "alias 0": (0x30, wire.text("a") + b"\3\x23\0\0"),
    "alias that is too high": (0x30, wire.text("a") + b"\3\x23\xff\xff"),
    "alias that stands for nothing": (0x30, wire.text("") + b"\3\x23\0\1"),
    "wildcard in a response topic": (0x30, wire.text("a") + b"\6\x08" + wire.text("a/+")),
    "reserved bits of a subscription": (0x82, b"\0\1\0" + wire.text("a") + b"\xc0"),
    "No Local of a shared subscription": (0x82, b"\0\1\0" + wire.text("$share/g/a") + b"\4"),
    "AUTH without a method": (0xF0, b"\x19\0"),
    "session that was not asked for": (0xE0, b"\0\5\x11\0\0\0\1"),
}


@conversation(4, 5)
def broken_packets(talk):
    for name, (first, body) in (BROKEN | (BROKEN_OF_5 if talk.version == 5 else {})).items():
        body = body.replace(NONE, b"\0" if talk.version == 5 else b"")
        client = talk.client(name)
        ping = bytes([0xC0, 0])
        client.socket.sendall(bytes([first]) + wire.variable(len(body)) + body + ping)
        while (packet := client.receive()) and packet.kind != "PINGRESP":
            client.note(packet)
        talk.lines.append(f"{name}: {'ignored' if packet else 'closed'}")
