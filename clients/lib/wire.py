"""An MQTT client at the level of packets. It answers nothing by itself, and can break the protocol.

Packets that arrive are values whose text is a line for people.
"""

import contextlib
import socket
import struct

TIMEOUT_SECONDS = 10

KINDS = ("TYPE 0", "CONNECT", "CONNACK", "PUBLISH", "PUBACK", "PUBREC", "PUBREL", "PUBCOMP", "SUBSCRIBE", "SUBACK",
         "UNSUBSCRIBE", "UNSUBACK", "PINGREQ", "PINGRESP", "DISCONNECT", "AUTH")
# Flags that the specifications demand.
FLAGS = {"PUBREL": 2, "SUBSCRIBE": 2, "UNSUBSCRIBE": 2}

# Each property's number and how its value is written: a number of so many bytes, or 0 for one of variable length.
PROPERTIES = {
    "payload-format": (0x01, 1), "message-expiry": (0x02, 4), "content-type": (0x03, "text"), "response-topic": (0x08, "text"),
    "correlation-data": (0x09, "text"), "subscription-id": (0x0B, 0), "session-expiry": (0x11, 4), "assigned-id": (0x12, "text"),
    "server-keep-alive": (0x13, 2), "auth-method": (0x15, "text"), "auth-data": (0x16, "text"), "problem-info": (0x17, 1),
    "will-delay": (0x18, 4), "response-info-wanted": (0x19, 1), "response-info": (0x1A, "text"), "server-reference": (0x1C, "text"),
    "reason": (0x1F, "text"), "receive-maximum": (0x21, 2), "alias-maximum": (0x22, 2), "alias": (0x23, 2), "maximum-qos": (0x24, 1),
    "retain-available": (0x25, 1), "user": (0x26, "pair"), "maximum-packet": (0x27, 4), "wildcards": (0x28, 1),
    "subscription-ids": (0x29, 1), "shared": (0x2A, 1),
}
NAMES = {number: (name, form) for name, (number, form) in PROPERTIES.items()}


def variable(number):
    """An integer of variable length."""
    out = bytearray()
    while True:
        number, low = divmod(number, 128)
        out.append(low | (128 if number else 0))
        if not number:
            return bytes(out)


def text(value):
    """Text or bytes behind their length."""
    data = value.encode() if isinstance(value, str) else value
    return struct.pack(">H", len(data)) + data


def properties(pairs):
    """Properties of 5.0 behind their length, from pairs of name and value."""
    out = b""
    for name, value in pairs:
        number, form = PROPERTIES[name]
        out += bytes([number])
        if form == "text":
            out += text(value)
        elif form == "pair":
            out += b"".join(map(text, value))
        else:
            out += value.to_bytes(form, "big") if form else variable(value)
    return variable(len(out)) + out


class Reader:
    """Takes fields from a packet's bytes."""

    def __init__(self, data):
        self.rest = data

    def bytes(self, count):
        taken, self.rest = self.rest[:count], self.rest[count:]
        return taken

    def number(self, count):
        return int.from_bytes(self.bytes(count), "big")

    def variable(self):
        value = shift = 0
        while True:
            [byte] = self.bytes(1)
            value |= (byte & 127) << shift
            shift += 7
            if byte < 128:
                return value

    def text(self):
        return self.bytes(self.number(2)).decode(errors="backslashreplace")

    def properties(self):
        """In order of their names; user properties keep their own."""
        if not self.rest:
            return []
        inner, found = Reader(self.bytes(self.variable())), []
        while inner.rest:
            name, form = NAMES[inner.variable()]
            if form == "text":
                value = inner.text()
            elif form == "pair":
                value = f"{inner.text()}={inner.text()}"
            else:
                value = inner.number(form) if form else inner.variable()
            found.append((name, value))
        return sorted(found, key=lambda pair: pair[0])


class Packet:
    """A packet of a broker."""

    def __init__(self, first, body, version):
        self.kind, self.flags = KINDS[first >> 4], first & 15
        self.id, self.topic, self.payload, self.codes, self.properties = None, None, None, [], []
        # Replaces the identifier in the transcript.
        self.shown_id = None
        reader = Reader(body)
        has_properties = version == 5
        if self.kind == "PUBLISH":
            self.topic = reader.text()
            if self.qos:
                self.id = reader.number(2)
            self.properties = reader.properties() if has_properties else []
            self.payload = reader.rest
            return
        if self.kind == "CONNACK":
            self.flags, self.codes = reader.number(1), [reader.number(1)]
        elif self.kind not in ("PINGRESP", "DISCONNECT"):
            self.id = reader.number(2)
        if self.kind in ("SUBACK", "UNSUBACK"):
            self.properties = reader.properties() if has_properties else []
            self.codes = [*reader.rest]
            return
        if self.kind != "CONNACK" and has_properties:
            self.codes = [reader.number(1) if reader.rest else 0]
        self.properties = reader.properties()

    @property
    def qos(self):
        return self.flags >> 1 & 3

    def __str__(self):
        words = [self.kind]
        if self.kind == "PUBLISH":
            marks = [name for name, flag in (("dup", 8), ("retain", 1)) if self.flags & flag]
            words += [f"QoS {self.qos}", *marks, self.topic, repr(bytes(self.payload))]
        elif self.kind == "CONNACK":
            words.append("session present" if self.flags & 1 else "new session")
        if self.id is not None:
            words.append(f"id {self.shown_id or self.id}")
        words += [f"{code:#04x}" for code in self.codes]
        words += [f"{name}={value}" for name, value in self.properties]
        return " ".join(words)


class Peer:
    """A connection. `version` is the protocol level: 3, 4 or 5."""

    def __init__(self, port, version=5, host="127.0.0.1", timeout=TIMEOUT_SECONDS):
        self.version = version
        self.socket = socket.create_connection((host, port), timeout=timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = b""

    def send(self, kind, body=b"", flags=None):
        flags = FLAGS.get(kind, 0) if flags is None else flags
        self.socket.sendall(bytes([KINDS.index(kind) << 4 | flags]) + variable(len(body)) + body)

    def properties(self, pairs=()):
        return properties(pairs) if self.version == 5 else b""

    def connect(self, client_id, clean=True, keep_alive=0, will=None, login=None, given=()):
        """`will` is a topic, a payload, a QoS, whether it is retained, and properties; `login` a user and a password."""
        flags = 2 if clean else 0
        body = b""
        if will:
            topic, payload, qos, retain, of_will = will
            flags |= 4 | qos << 3 | (32 if retain else 0)
            body += self.properties(of_will) + text(topic) + text(payload)
        if login:
            flags |= 192
            body += b"".join(map(text, login))
        protocol = text("MQIsdp" if self.version == 3 else "MQTT") + bytes([self.version, flags])
        self.send("CONNECT", protocol + struct.pack(">H", keep_alive) + self.properties(given) + text(client_id) + body)

    def publish(self, topic, payload, qos=0, packet_id=1, retain=False, dup=False, given=()):
        body = text(topic) + (struct.pack(">H", packet_id) if qos else b"") + self.properties(given) + payload
        self.send("PUBLISH", body, qos << 1 | retain | (8 if dup else 0))

    def subscribe(self, *filters, packet_id=1, given=()):
        """Each of `filters` is a topic filter and its options."""
        listed = b"".join(text(topic) + bytes([options]) for topic, options in filters)
        self.send("SUBSCRIBE", struct.pack(">H", packet_id) + self.properties(given) + listed)

    def unsubscribe(self, *filters, packet_id=1):
        self.send("UNSUBSCRIBE", struct.pack(">H", packet_id) + self.properties() + b"".join(map(text, filters)))

    def answer(self, kind, packet_id, code=None):
        self.send(kind, struct.pack(">H", packet_id) + (b"" if code is None else bytes([code])))

    def receive(self):
        """The next packet; none when the connection is closed."""
        while True:
            if (found := self._take()) is not None:
                return found
            with contextlib.suppress(ConnectionResetError):
                if more := self.socket.recv(65536):
                    self.buffer += more
                    continue
            return None

    def _take(self):
        reader = Reader(self.buffer[1:])
        try:
            size = reader.variable()
        except ValueError:
            return None
        if len(reader.rest) < size:
            return None
        first, self.buffer = self.buffer[0], reader.rest[size:]
        return Packet(first, reader.rest[:size], self.version)

    def close(self):
        self.socket.close()
