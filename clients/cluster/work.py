"""Publishers and consumers that go from node to node, and what they saw."""

import bisect
import collections
import itertools
import threading
import time

import pika
from checks import equal, true

EXCHANGE, QUEUE, STREAM = "shop", "orders", "events"
# Gets the same and has no consumer: the newest messages stay in it.
KEPT, KEPT_MESSAGES = "archive", 900
# Drops what a publisher repeats. It is read at the end.
NUMBERED = "payments"
MESSAGES_PER_VISIT = 200
RECOVERY_SECONDS = 60
PERSISTENT = pika.BasicProperties(delivery_mode=2)
QUORUM = {"x-queue-type": "quorum"}
FAILURES = (pika.exceptions.AMQPError, OSError)


def declare(channel):
    channel.exchange_declare(EXCHANGE, "fanout", durable=True)
    for queue, arguments in [(QUEUE, {}), (KEPT, {"x-max-length": KEPT_MESSAGES, "x-overflow": "drop-head"})]:
        channel.queue_declare(queue, durable=True, arguments={**QUORUM, **arguments})
        channel.queue_bind(queue, EXCHANGE)
    channel.queue_declare(STREAM, durable=True, arguments={"x-queue-type": "stream"})
    channel.queue_bind(STREAM, EXCHANGE)
    channel.queue_declare(NUMBERED, durable=True, arguments={**QUORUM, "x-publisher-deduplication": True})


def take_all(channel, queue, last):
    """The bodies in a queue, up to `last`, or until nothing more comes."""
    bodies = []
    for method, _, body in channel.consume(queue, auto_ack=True, inactivity_timeout=20):
        if not method:
            break
        bodies.append(body.decode())
        if bodies[-1] == last:
            break
    return bodies


class Clients:
    """What is published is confirmed one by one, and what is received is acknowledged one by one."""

    def __init__(self, nodes, choose):
        self.nodes, self.choose = nodes, choose
        self.attempted, self.confirmed, self.received = set(), set(), []
        # Offsets with their messages.
        self.read = []
        self.ending, self.drained = threading.Event(), threading.Event()
        # One publisher stays with each node, and one visits them all.
        homes = [[node] for node in nodes] + [nodes]
        self.publishers = [threading.Thread(target=self.publish, args=home) for home in enumerate(homes)]
        self.publishers.append(threading.Thread(target=self.publish_numbered))
        self.confirm_times = [[] for _ in homes]
        self.numbered = 0
        consumed = [(QUEUE, self.receive, dict), (STREAM, self.read_message, self.next_offset)]
        self.consumers = [threading.Thread(target=self.consume, args=queue) for queue in consumed]

    def start(self):
        for thread in self.publishers + self.consumers:
            thread.start()

    def end(self):
        """Returns when everything confirmed has arrived, or nothing more does."""
        self.ending.set()
        for thread in self.publishers:
            thread.join()
        before, since = -1, time.monotonic()
        while time.monotonic() - since < 20 and (self.missing() or self.unread()):
            if len(self.received) + len(self.read) != before:
                before, since = len(self.received) + len(self.read), time.monotonic()
            time.sleep(0.1)
        self.drained.set()
        for thread in self.consumers:
            thread.join()

    def publish(self, publisher, nodes):
        number = 0
        while not self.ending.is_set():
            try:
                channel = self.choose.choice(nodes).connect().channel()
                channel.confirm_delivery()
                until = number + MESSAGES_PER_VISIT
                while number < until and not self.ending.is_set():
                    number += 1
                    body = f"{publisher}.{number}"
                    self.attempted.add(body)
                    channel.basic_publish(EXCHANGE, "", body, PERSISTENT)
                    self.confirmed.add(body)
                    self.confirm_times[publisher].append(time.monotonic())
                channel.connection.close()
            except FAILURES:
                time.sleep(0.02)

    def publish_numbered(self):
        """Repeats a message at any node until it is confirmed. Each visit begins with a confirmed one."""
        while not self.ending.is_set():
            try:
                channel = self.choose.choice(self.nodes).connect().channel()
                channel.confirm_delivery()
                for number in range(max(self.numbered, 1), self.numbered + 11):
                    headers = {"x-stream-publisher-reference": "till", "x-stream-publishing-id": number}
                    properties = pika.BasicProperties(delivery_mode=2, headers=headers)
                    channel.basic_publish("", NUMBERED, str(number), properties)
                    self.numbered = number
                channel.connection.close()
            except FAILURES:
                time.sleep(0.02)

    def consume(self, queue, take, arguments):
        """Takes each message before it is acknowledged. `arguments` are those of the next consumer."""
        while not self.drained.is_set():
            try:
                channel = self.choose.choice(self.nodes).connect().channel()
                channel.basic_qos(prefetch_count=50)
                messages = channel.consume(queue, arguments=arguments(), inactivity_timeout=0.2)
                for method, properties, body in messages:
                    if method:
                        take(method, properties, body.decode())
                        channel.basic_ack(method.delivery_tag)
                    if self.drained.is_set():
                        break
                channel.connection.close()
            except FAILURES:
                time.sleep(0.02)

    def receive(self, method, _, body):
        self.received.append((body, method.redelivered))

    def read_message(self, _, properties, body):
        self.read.append((properties.headers["x-stream-offset"], body))

    def next_offset(self):
        return {"x-stream-offset": len(self.read)}

    def missing(self):
        return self.confirmed - {body for body, _ in self.received}

    def unread(self):
        return self.confirmed - {body for _, body in self.read}

    def await_confirms(self):
        """Returns when every publisher has had another confirm."""
        since = time.monotonic()
        while not all(times and times[-1] > since for times in self.confirm_times):
            true(time.monotonic() - since < RECOVERY_SECONDS, "expected confirms at every node after the fault")
            time.sleep(0.05)

    def longest_pause(self, nodes, since):
        """The longest time after `since` in which the publisher of one of these nodes got no confirm."""
        pauses = []
        for node in nodes:
            times = self.confirm_times[self.nodes.index(node)]
            times = [since, *times[bisect.bisect(times, since) :], time.monotonic()]
            pauses += [later - before for before, later in itertools.pairwise(times)]
        return max(pauses)

    def check(self):
        copies = collections.Counter(body for body, _ in self.received)
        first = set()
        silent = [body for body, again in self.received if body in first and not again or first.add(body)]
        repeated = sum(copies.values()) - len(copies)
        print(f"{len(self.confirmed)} confirmed, {len(copies)} received, {repeated} of them again")
        equal(sorted(self.missing())[:10], [], "confirmed messages that are lost")
        equal(sorted(set(copies) - self.attempted)[:10], [], "received messages that nobody sent")
        equal(silent[:10], [], "second copies that do not say so")
        newest = collections.Counter()
        for body, again in self.received:
            publisher, number = body.split(".")
            if not again and body in self.confirmed:
                true(int(number) > newest[publisher], f"{body} came after {publisher}.{newest[publisher]}")
                newest[publisher] = int(number)
        equal(sorted(self.unread())[:10], [], "confirmed messages that the stream has lost")
        wrong = [(number, offset) for number, (offset, _) in enumerate(self.read) if number != offset]
        equal(wrong[:10], [], "offsets of the stream that are missing or came twice")
        equal(len({body for _, body in self.read}), len(self.read), "messages that the stream has once")
        self.check_numbered()

    def check_numbered(self):
        true(self.numbered, "expected confirms of numbered messages")
        channel = self.nodes[0].connect().channel()
        bodies = take_all(channel, NUMBERED, last=str(self.numbered))
        channel.connection.close()
        wrong = [(number, body) for number, body in enumerate(bodies, 1) if body != str(number)]
        equal((wrong[:10], len(bodies)), ([], self.numbered), "numbered messages out of place, and their count")
