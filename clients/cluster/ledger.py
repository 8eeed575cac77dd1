"""Judges what clients see, as they see it. Knows nothing of connections or nodes.

Only open questions are remembered: messages on their way, and those whose publisher never got an answer. So memory does
not grow with the number of messages. Any thread may call.
"""

import collections
import threading
from typing import NamedTuple

from checks import equal, true

# How many of the latest offsets, numbers and terms are remembered.
REMEMBERED = 1000


class Message(NamedTuple):
    """A publisher numbers its messages from 1."""

    publisher: str
    number: int

    def __str__(self) -> str:
        return f"{self.publisher}.{self.number}"

    @classmethod
    def parse(cls, body: str) -> "Message":
        publisher, number = body.split(".")
        return cls(publisher, int(number))


class Ledger:
    """Of messages that all go to the same queues."""

    def __init__(self, *queues: str) -> None:
        self.lock = threading.Lock()
        self.sent: collections.Counter[str] = collections.Counter()
        self.unconfirmed: set[Message] = set()
        self.awaited: dict[str, set[Message]] = {queue: set() for queue in queues}
        # By queue and publisher, of the deliveries that were not marked as redelivered.
        self.newest: collections.Counter[tuple[str, str]] = collections.Counter()
        self.confirmed = self.copies = 0
        # Publishers that never reconnect, so that unconfirmed messages keep their order too.
        self.of_one_connection: set[str] = set()

    def send(self, publisher: str, is_one_connection: bool = False) -> Message:
        with self.lock:
            if is_one_connection:
                self.of_one_connection.add(publisher)
            self.sent[publisher] += 1
            message = Message(publisher, self.sent[publisher])
            self.unconfirmed.add(message)
            for awaited in self.awaited.values():
                awaited.add(message)
            return message

    def confirm(self, message: Message) -> None:
        with self.lock:
            self.confirmed += message in self.unconfirmed
            self.unconfirmed.discard(message)

    def receive(self, queue: str, message: Message, redelivered: bool, is_ordered: bool = True) -> None:
        with self.lock:
            true(0 < message.number <= self.sent[message.publisher], f"{queue} had {message}, which nobody sent")
            if message not in self.awaited[queue]:
                true(redelivered, f"{queue} had a second copy of {message} that does not say so")
                self.copies += 1
            elif is_ordered and not redelivered:
                newest = self.newest[queue, message.publisher]
                # One without a confirm may have waited at a node that its publisher has left.
                may_be_late = message in self.unconfirmed and message.publisher not in self.of_one_connection
                true(message.number > newest or may_be_late, f"{queue} had {message} after number {newest}")
                self.newest[queue, message.publisher] = max(newest, message.number)
            self.awaited[queue].discard(message)

    def missing(self) -> set[tuple[str, Message]]:
        """What is confirmed, and has not come from a queue yet."""
        with self.lock:
            return {(queue, each) for queue, awaited in self.awaited.items() for each in awaited - self.unconfirmed}

    def missing_before(self, queue: str, message: Message) -> set[Message]:
        """The same, of what its publisher has sent before this message."""
        earlier = (Message(message.publisher, number) for number in range(1, message.number))
        with self.lock:
            return self.awaited[queue].intersection(earlier) - self.unconfirmed


class Offsets:
    """A stream's reader gets each offset once, in order."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.next = 0
        self.latest: collections.deque[tuple[int, str]] = collections.deque(maxlen=REMEMBERED)

    def read(self, offset: int, body: str) -> None:
        with self.lock:
            equal(offset, self.next, "next offset of the stream")
            self.next += 1
            self.latest.append((offset, body))

    def tail(self) -> list[tuple[int, str]]:
        with self.lock:
            return list(self.latest)


class Unique:
    """Numbers that may be seen often, but always with the same value. For one thread."""

    def __init__(self, what: str) -> None:
        self.what = what
        self.values: dict[int, str] = {}

    def see(self, number: int, value: str) -> None:
        equal(value, self.values.setdefault(number, value), f"{self.what} {number}")
        if len(self.values) > REMEMBERED:
            del self.values[next(iter(self.values))]
