"""The checker: judges what the clients of any protocol see, as they see it. Knows nothing of connections or nodes.

Only open questions are remembered: messages on their way, and those whose publisher never got an answer. So memory does
not grow with the number of messages. Any thread may call.
"""

import collections
import zlib

from checks import Failed, equal, true
from history import Book, History, Message, recorded

# How many of the latest offsets, numbers and terms are remembered.
REMEMBERED = 1000

# Queues, each with a message that it has not delivered.
Missing = set[tuple[str, Message]]


class Ledger(Book):
    """Of messages that all go to the same queues."""

    LOST = "confirmed messages are lost or stuck"

    def __init__(self, history: History, name: str, *queues: str) -> None:
        super().__init__(history, name, *queues)
        self.sent: collections.Counter[str] = collections.Counter()
        self.unconfirmed: set[Message] = set()
        self.awaited: dict[str, set[Message]] = {queue: set() for queue in queues}
        # By queue and publisher, of the deliveries that were not marked as redelivered.
        self.newest: collections.Counter[tuple[str, str]] = collections.Counter()
        self.confirmed = self.copies = 0
        # Publishers that never reconnect, so that unconfirmed messages keep their order too.
        self.of_one_connection: set[str] = set()
        self.excused: Missing = set()
        self.demanded: Missing = set()
        self.trusts_confirms = True

    @recorded
    def send(self, publisher: str, is_one_connection: bool = False) -> Message:
        if is_one_connection:
            self.of_one_connection.add(publisher)
        self.sent[publisher] += 1
        message = Message(publisher, self.sent[publisher])
        self.unconfirmed.add(message)
        for awaited in self.awaited.values():
            awaited.add(message)
        return message

    @recorded
    def confirm(self, message: Message) -> None:
        if self.trusts_confirms:
            self.confirmed += message in self.unconfirmed
            self.unconfirmed.discard(message)

    @recorded
    def trust_confirms(self, trusts: bool) -> None:
        """A backup need not have what is confirmed after it has begun."""
        self.trusts_confirms = trusts

    @recorded
    def receive(self, queue: str, message: Message, redelivered: bool, is_ordered: bool = True) -> None:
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
        self.excused.discard((queue, message))

    @recorded
    def give_up(self, client: str, reason: str) -> None:
        """A client cannot go on from what it was told before."""
        raise Failed(f"the {client} of {self.name} cannot go on: {reason}")

    @recorded
    def excuse(self, queue: str, message: Message) -> None:
        """A fault may have destroyed the only copy."""
        self.excused.add((queue, message))

    @recorded
    def demand(self, *except_of: str) -> None:
        """What is missing now must arrive before `settle`, except in these queues."""
        self.demanded = {(queue, message) for queue, message in self.missing() if queue not in except_of}

    @recorded
    def settle(self) -> None:
        lost = sorted(self.overdue())
        first = ", ".join(f"{message} in {queue}" for queue, message in lost[:10])
        true(not lost, f"{len(lost)} {self.LOST}: {first}")

    def overdue(self) -> Missing:
        return self.demanded & self.missing()

    def in_doubt(self) -> set[Message]:
        return self.unconfirmed

    def missing(self) -> Missing:
        """What is confirmed, and has not come from a queue yet."""
        with self.lock:
            doubted = self.in_doubt()
            return {(queue, it) for queue, awaited in self.awaited.items() for it in awaited - doubted} - self.excused

    def missing_before(self, queue: str, message: Message) -> set[Message]:
        """The same, of what its publisher has sent before this message."""
        earlier = (Message(message.publisher, number) for number in range(1, message.number))
        with self.lock:
            return self.awaited[queue].intersection(earlier) - self.unconfirmed


class Commits(Ledger):
    """Of transactions, each of which sends its name to all queues and acknowledges a job.

    One that is confirmed, or of which any part is seen, must be whole. The ledger of the jobs has the name of their
    queue, and a job counts as received there when its result is seen.
    """

    LOST = "parts of commits are lost or stuck"

    def __init__(self, history: History, name: str, *queues: str) -> None:
        super().__init__(history, name, *queues)
        # The jobs of transactions whose commit was asked for, until a part is seen.
        self.asked: dict[Message, tuple[str, Message, bool]] = {}
        self.uncommitted: set[Message] = set()

    @recorded
    def begin(self, publisher: str) -> Message:
        transaction = self.send(publisher)
        self.uncommitted.add(transaction)
        return transaction

    @recorded
    def commit(self, transaction: Message, jobs: str, job: Message, may_repeat: bool = False) -> None:
        """The client is about to ask for it. The answer is `confirm`."""
        self.uncommitted.remove(transaction)
        self.asked[transaction] = jobs, job, may_repeat

    @recorded
    def abort(self, transaction: Message) -> None:
        for messages in (self.unconfirmed, *self.awaited.values()):
            messages.discard(transaction)

    @recorded
    def receive(self, queue: str, message: Message, redelivered: bool, is_ordered: bool = True) -> None:
        true(message not in self.uncommitted, f"{queue} had {message}, whose transaction is aborted or open")
        super().receive(queue, message, redelivered, is_ordered)
        if message in self.asked:
            name, job, may_repeat = self.asked.pop(message)
            jobs = self.history.books[name]
            assert isinstance(jobs, Ledger)
            true(may_repeat or job in jobs.awaited[name], f"{message} is the second commit of {job} from {name}")
            jobs.receive(name, job, redelivered=True)

    def in_doubt(self) -> set[Message]:
        return {each for each in self.unconfirmed if each in self.asked or each in self.uncommitted}


def extended(checksum: int, body: str) -> int:
    return zlib.crc32(f"{body}\n".encode(), checksum)


class Offsets(Book):
    """A stream's reader gets each offset once, in order, and with the message that its publisher was told."""

    def __init__(self, history: History, name: str) -> None:
        super().__init__(history, name)
        self.next = self.checksum = 0
        self.latest: collections.deque[tuple[int, str]] = collections.deque(maxlen=REMEMBERED)
        # Offsets that only the publisher or only the reader has reported yet.
        self.unmatched: dict[str, int] = {}

    @recorded
    def read(self, offset: int, body: str) -> None:
        equal(offset, self.next, f"next of the {self.name}")
        self.next += 1
        self.checksum = extended(self.checksum, body)
        self.latest.append((offset, body))

    @recorded
    def match(self, offset: int, body: str) -> None:
        """Both ends call it, if their protocol confirms with offsets."""
        if body in self.unmatched:
            equal(offset, self.unmatched.pop(body), f"place of {body} among the {self.name}")
        else:
            self.unmatched[body] = offset

    def mark(self) -> tuple[int, int]:
        """How many messages were read, and their checksum."""
        with self.lock:
            return self.next, self.checksum

    def tail(self) -> list[tuple[int, str]]:
        with self.lock:
            return list(self.latest)


class Unique(Book):
    """Numbers that may be seen often, but always with the same value."""

    def __init__(self, history: History, name: str) -> None:
        super().__init__(history, name)
        self.values: dict[int, str] = {}

    @recorded
    def see(self, number: int, value: str) -> None:
        equal(value, self.values.setdefault(number, value), f"{self.name} {number}")
        if len(self.values) > REMEMBERED:
            del self.values[next(iter(self.values))]
