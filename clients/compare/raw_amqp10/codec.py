"""The types and composite values of AMQP 1.0, written by hand so that a conversation can also break the rules.

Python's None, bool, str, bytes, list and dict are themselves, and an int is a uint, as most fields are.
"""

import struct
from dataclasses import dataclass
from typing import Any

from playing import brief

# The constructor and the layout of the types of fixed width.
NUMBERS = {
    "ubyte": (0x50, ">B"),
    "ushort": (0x60, ">H"),
    "uint": (0x70, ">I"),
    "ulong": (0x80, ">Q"),
    "byte": (0x51, ">b"),
    "short": (0x61, ">h"),
    "int": (0x71, ">i"),
    "long": (0x81, ">q"),
    "float": (0x72, ">f"),
    "double": (0x82, ">d"),
    "char": (0x73, ">I"),
    "timestamp": (0x83, ">q"),
    "uuid": (0x98, "16s"),
}
SHORT_NUMBERS = {0x52: ("uint", ">B"), 0x53: ("ulong", ">B"), 0x54: ("int", ">b"), 0x55: ("long", ">b")}
LAYOUTS = {code: (kind, layout) for kind, (code, layout) in NUMBERS.items()} | SHORT_NUMBERS
TERMINUS = "address durable expiry_policy timeout dynamic dynamic_node_properties"
# The descriptor and the fields of each composite type. The other sections of a message have a value instead.
COMPOSITES = {
    "open": (
        0x10,
        "container_id hostname max_frame_size channel_max idle_time_out outgoing_locales incoming_locales "
        "offered_capabilities desired_capabilities properties",
    ),
    "begin": (
        0x11,
        "remote_channel next_outgoing_id incoming_window outgoing_window handle_max offered_capabilities "
        "desired_capabilities properties",
    ),
    "attach": (
        0x12,
        "name handle role snd_settle_mode rcv_settle_mode source target unsettled incomplete_unsettled "
        "initial_delivery_count max_message_size offered_capabilities desired_capabilities properties",
    ),
    "flow": (
        0x13,
        "next_incoming_id incoming_window next_outgoing_id outgoing_window handle delivery_count link_credit "
        "available drain echo properties",
    ),
    "transfer": (
        0x14,
        "handle delivery_id delivery_tag message_format settled more rcv_settle_mode state resume aborted batchable",
    ),
    "disposition": (0x15, "role first last settled state batchable"),
    "detach": (0x16, "handle closed error"),
    "end": (0x17, "error"),
    "close": (0x18, "error"),
    "error": (0x1D, "condition description info"),
    "accepted": (0x24, ""),
    "rejected": (0x25, "error"),
    "released": (0x26, ""),
    "modified": (0x27, "delivery_failed undeliverable_here message_annotations"),
    "source": (0x28, f"{TERMINUS} distribution_mode filter default_outcome outcomes capabilities"),
    "target": (0x29, f"{TERMINUS} capabilities"),
    "sasl_mechanisms": (0x40, "mechanisms"),
    "sasl_init": (0x41, "mechanism initial_response hostname"),
    "sasl_outcome": (0x44, "code additional_data"),
    "header": (0x70, "durable priority ttl first_acquirer delivery_count"),
    "properties": (
        0x73,
        "message_id user_id to subject reply_to correlation_id content_type content_encoding absolute_expiry_time "
        "creation_time group_id group_sequence reply_to_group_id",
    ),
}
SECTIONS = {
    "delivery_annotations": 0x71,
    "annotations": 0x72,
    "application": 0x74,
    "data": 0x75,
    "sequence": 0x76,
    "value": 0x77,
    "footer": 0x78,
}
NAMES = {code: name for name, (code, _) in COMPOSITES.items()} | {code: name for name, code in SECTIONS.items()}


class Symbol(str):
    pass


class Symbols(tuple[str, ...]):
    """An array of symbols."""


@dataclass(frozen=True)
class Typed:
    kind: str
    value: Any


@dataclass
class Described:
    descriptor: Any
    value: Any


class Composite(dict[str, Any]):
    """Has the fields that are not null."""

    def __init__(self, kind: str, /, **fields: object) -> None:
        super().__init__({name: value for name, value in fields.items() if value is not None})
        self.kind = kind


CONSTANTS = {0x40: None, 0x41: True, 0x42: False, 0x43: 0, 0x44: Typed("ulong", 0)}


def section(name: str, value: object) -> Described:
    return Described(Typed("ulong", SECTIONS[name]), value)


def symbolic(entries: dict[str, Any]) -> dict[Symbol, Any]:
    return {Symbol(key): value for key, value in entries.items()}


def encode(value: object) -> bytes:
    match value:
        case None | True | False:
            return {None: b"\x40", True: b"\x41", False: b"\x42"}[value]
        case int():
            return encode(Typed("uint", value))
        case Typed(kind, number):
            return bytes([NUMBERS[kind][0]]) + struct.pack(NUMBERS[kind][1], number)
        case str():
            return _sized(0xB3 if isinstance(value, Symbol) else 0xB1, value.encode())
        case bytes():
            return _sized(0xB0, value)
        case Symbols():
            return _counted(0xF0, len(value), b"\xb3" + b"".join(encode(Symbol(item))[1:] for item in value))
        case Composite():
            code, names = COMPOSITES[value.kind]
            if unknown := value.keys() - names.split():
                raise ValueError(f"{value.kind} has no {unknown}")
            return encode(Described(Typed("ulong", code), [value.get(name) for name in names.split()]))
        case Described(descriptor, described):
            return b"\0" + encode(descriptor) + encode(described)
        case list():
            return _counted(0xD0, len(value), b"".join(map(encode, value)))
        case dict():
            return _counted(0xD1, 2 * len(value), b"".join(encode(key) + encode(item) for key, item in value.items()))
    raise TypeError(f"cannot encode {value!r}")


def _sized(code: int, content: bytes) -> bytes:
    return struct.pack(">BI", code, len(content)) + content


def _counted(code: int, count: int, content: bytes) -> bytes:
    return _sized(code, struct.pack(">I", count) + content)


class Reader:
    def __init__(self, octets: bytes) -> None:
        self._octets, self._at = octets, 0

    def rest(self) -> bytes:
        return self._take(len(self._octets) - self._at)

    def values(self) -> list[Any]:
        values = []
        while self._at < len(self._octets):
            values.append(self.value())
        return values

    def value(self) -> object:
        return self._after(self._take(1)[0])

    def _take(self, count: int) -> bytes:
        self._at += count
        if self._at > len(self._octets):
            raise ValueError(f"the broker sent a value that is cut short: {self._octets[:200]!r}")
        return self._octets[self._at - count : self._at]

    def _after(self, code: int) -> object:
        if code == 0:
            return _described(self.value(), self.value())
        if code in CONSTANTS:
            return CONSTANTS[code]
        if code == 0x45:
            return []
        if code == 0x56:
            return self._take(1) != b"\0"
        if code in LAYOUTS:
            kind, layout = LAYOUTS[code]
            [number] = struct.unpack(layout, self._take(struct.calcsize(layout)))
            return number if kind == "uint" else Typed(kind, number)
        width = 4 if code & 0x10 else 1
        inner = Reader(self._take(int.from_bytes(self._take(width))))
        return inner._content(code & ~0x10, width)

    def _content(self, code: int, width: int) -> object:
        if code == 0xA0:
            return self.rest()
        if code in (0xA1, 0xA3):
            return (str if code == 0xA1 else Symbol)(self.rest().decode())
        count = int.from_bytes(self._take(width))
        if code == 0xE0:
            constructor = self._take(1)[0]
            return tuple(self._after(constructor) for _ in range(count))
        items = self.values()
        if code not in (0xC0, 0xC1) or len(items) != count:
            raise ValueError(f"the broker sent the constructor {code:#x} with {len(items)} of {count} items")
        return items if code == 0xC0 else dict(zip(items[::2], items[1::2], strict=True))


def _described(descriptor: object, value: object) -> object:
    name = NAMES.get(descriptor.value, "") if isinstance(descriptor, Typed) else ""
    if name in COMPOSITES and isinstance(value, list):
        return Composite(name, **dict(zip(COMPOSITES[name][1].split(), value, strict=False)))
    return Described(descriptor, value)


def show(value: object, left_out: frozenset[str] = frozenset()) -> str:
    """A value with its type, whatever its encoding. `left_out` has `composite.field`s and keys of maps."""
    match value:
        case Composite():
            fields = [(name, item) for name, item in value.items() if f"{value.kind}.{name}" not in left_out]
            return f"{value.kind}({', '.join(f'{name}={show(item, left_out)}' for name, item in fields)})"
        case Described(Typed("ulong", code), inner):
            return f"{NAMES.get(code, hex(code))}({show(inner, left_out)})"
        case Described(descriptor, inner):
            return f"{descriptor}({show(inner, left_out)})"
        case Typed(kind, number):
            return f"{kind}:{number.hex() if kind == 'uuid' else number}"
        case Symbol():
            return f":{value}"
        case bytes():
            return brief(value)
        case list() | tuple():
            return f"{'' if isinstance(value, list) else 'array'}[{', '.join(show(item, left_out) for item in value)}]"
        case dict():
            pairs = (f"{show(key)}: {show(item, left_out)}" for key, item in value.items() if key not in left_out)
            return f"{{{', '.join(sorted(pairs))}}}"
    return repr(value)
