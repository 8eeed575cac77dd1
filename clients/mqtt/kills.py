"""QoS 2 while the broker and both of its clients are killed in turn: every message arrives exactly once, in order.

    mqtt/kills.py                              with posthouse's binary in POSTHOUSE; more often with POSTHOUSE_LONG=1
    mqtt/kills.py publisher|subscriber PORT JOURNAL     one of the clients

A client writes what it does into a journal before it does it, as one that keeps its word must, and goes on from there.
"""

import collections
import contextlib
import os
import pathlib
import random
import signal
import subprocess
import sys
import tempfile
import time

import brokers
import checks
import wire

KILLS = 51 if os.environ.get("POSTHOUSE_LONG") else 6
# Messages between two kills, at most.
PAUSE_MESSAGES = 150
WINDOW = 20
IDENTIFIERS = 60_000
TOPIC = "kills/count"


class Journal:
    """Lines that survive the process. One that was cut off does not count."""

    def __init__(self, path):
        self.file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND)
        text = pathlib.Path(path).read_bytes()
        whole = text[: text.rfind(b"\n") + 1]
        os.truncate(path, len(whole))
        self.lines = [line.split() for line in whole.decode().splitlines()]

    def add(self, *words):
        os.write(self.file, f"{' '.join(map(str, words))}\n".encode())


def connect(port, role):
    """A connection that goes on with the session; the broker may not be there yet."""
    while True:
        with contextlib.suppress(OSError):
            peer = wire.Peer(port)
            peer.connect(role, clean=False, given=[("session-expiry", 3600)])
            if answer := peer.receive():
                checks.equal(answer.codes, [0], f"the answer to the {role}")
                return peer, bool(answer.flags)
        time.sleep(0.01)


def publish(port, journal):
    """Publishes numbers until SIGTERM, and ends when all have arrived."""
    stops = []
    signal.signal(signal.SIGTERM, lambda *_: stops.append(True))
    # Numbers in flight, and whether the broker has said PUBREC.
    in_flight, following = collections.OrderedDict(), 0
    for word, number in journal.lines:
        match word:
            case "new":
                in_flight[int(number)], following = False, int(number) + 1
            case "received":
                in_flight[int(number)] = True
            case "done":
                del in_flight[int(number)]
    while in_flight or not stops:
        peer, is_present = connect(port, "publisher")
        checks.true(is_present or not following, "the publisher's session is there")
        numbers = {number % IDENTIFIERS + 1: number for number in in_flight}
        with contextlib.suppress(ConnectionError):
            for packet_id, number in numbers.items():
                if in_flight[number]:
                    peer.answer("PUBREL", packet_id)
                else:
                    peer.publish(TOPIC, b"%d" % number, 2, packet_id, dup=True)
            while in_flight or not stops:
                while len(in_flight) < WINDOW and not stops:
                    journal.add("new", following)
                    in_flight[following] = False
                    packet_id = following % IDENTIFIERS + 1
                    numbers[packet_id] = following
                    following += 1
                    peer.publish(TOPIC, b"%d" % numbers[packet_id], 2, packet_id)
                if (packet := peer.receive()) is None:
                    break
                number = numbers[packet.id]
                if packet.kind == "PUBREC":
                    journal.add("received", number)
                    in_flight[number] = True
                    peer.answer("PUBREL", packet.id)
                else:
                    journal.add("done", number)
                    del in_flight[number], numbers[packet.id]


def subscribe(port, journal):
    """Notes the numbers that arrive."""
    unreleased = set()
    for word, packet_id, *_ in journal.lines:
        if word != "subscribed":
            unreleased ^= {int(packet_id)}
    while True:
        peer, is_present = connect(port, "subscriber")
        checks.true(is_present or not journal.lines, "the subscriber's session is there")
        with contextlib.suppress(ConnectionError):
            if not journal.lines:
                peer.subscribe((TOPIC, 2))
            while packet := peer.receive():
                if packet.kind == "SUBACK":
                    journal.add("subscribed", packet.id)
                    journal.lines.append("subscribed")
                elif packet.kind == "PUBLISH":
                    if packet.id not in unreleased:
                        journal.add("got", packet.id, packet.payload.decode())
                        unreleased.add(packet.id)
                    peer.answer("PUBREC", packet.id)
                elif packet.kind == "PUBREL":
                    if packet.id in unreleased:
                        journal.add("released", packet.id)
                        unreleased.remove(packet.id)
                    peer.answer("PUBCOMP", packet.id)


class Crowd:
    """The broker and its clients as processes, any of which can be killed and started again."""

    def __init__(self, directory, log):
        self.directory, self.log = directory, log
        [self.port] = brokers.free_ports(1)
        self.processes = {}

    def start(self, name):
        if name == "broker":
            options = ["--mqtt", f"127.0.0.1:{self.port}"]
            binary, data = os.environ["POSTHOUSE"], f"{self.directory}/data"
            self.processes[name], _ = brokers.start_posthouse(binary, data, "127.0.0.1:0", self.log, *options)
        else:
            command = [sys.executable, __file__, name, str(self.port), f"{self.directory}/{name}"]
            self.processes[name] = subprocess.Popen(command)

    def kill(self, name):
        self.processes[name].kill()
        self.processes[name].wait()

    def lines(self, name):
        """What a client has written into its journal."""
        path = pathlib.Path(f"{self.directory}/{name}")
        return path.read_text().split("\n")[:-1] if path.exists() else []

    def arrived(self):
        """The numbers that the subscriber has noted."""
        return [int(line.split()[2]) for line in self.lines("subscriber") if line.startswith("got")]


def exactly_once():
    seed = random.randrange(1 << 32)
    print(f"seed {seed}", flush=True)
    chance = random.Random(seed)
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/log", "w+") as log:
        crowd = Crowd(directory, log)
        names = ("broker", "subscriber", "publisher")
        try:
            for name in names:
                crowd.start(name)
                if name == "subscriber":
                    # Messages published earlier would have no subscriber.
                    checks.until(lambda: crowd.lines(name), "the subscription is there")
            for kill in range(KILLS):
                wanted = len(crowd.arrived()) + chance.randrange(PAUSE_MESSAGES)
                checks.until(lambda: len(crowd.arrived()) >= wanted, f"messages arrive after {kill} kills", 60)
                crowd.kill(names[kill % 3])
                crowd.start(names[kill % 3])
            publisher, lines = crowd.processes["publisher"], len(crowd.lines("publisher"))
            checks.until(lambda: len(crowd.lines("publisher")) > lines, "the publisher is at work")
            publisher.terminate()
            checks.equal(publisher.wait(60), 0, "the publisher's end")
            count = sum(line.startswith("new") for line in crowd.lines("publisher"))
            checks.until(lambda: len(crowd.arrived()) >= count, f"all {count} messages arrive", 60)
            checks.equal(crowd.arrived(), list(range(count)), "the messages that arrived")
            print(f"{count} messages arrived once, over {KILLS} kills", flush=True)
        finally:
            for process in crowd.processes.values():
                process.kill()
                process.wait()


if __name__ == "__main__":
    if len(sys.argv) > 1:
        role, port, path = sys.argv[1:]
        {"publisher": publish, "subscriber": subscribe}[role](int(port), Journal(path))
    else:
        checks.run(exactly_once)
