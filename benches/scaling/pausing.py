"""What a long queue's checkpoints cost the publishers of another queue."""

import argparse
import concurrent.futures
import socket
import statistics
import time

import checks
from processes import Node
from scaling.steps import PATIENCE, judge, lone_broker, wait

# Blocks that are sent between two receipts.
BATCH = 5000
# The bystander's rest after a confirm. A pause of the broker can be so much longer than the wait that it sees.
REST_SECONDS = 0.0005
UNPACED = {"POSTHOUSE__SCRUB__RATE": "1GiB"}


class Client:
    """A STOMP connection that sends to one durable queue."""

    def __init__(self, node: Node, queue: str) -> None:
        host, port = node.addresses["stomp"].split(":")
        self._socket, self._queue = socket.create_connection((host, int(port)), PATIENCE), queue
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._ask(b"CONNECT\naccept-version:1.2\nhost:/\nlogin:guest\npasscode:guest\n\n\0", b"CONNECTED")

    def frame(self, headers: str = "persistent:true") -> bytes:
        return f"SEND\ndestination:/queue/{self._queue}\n{headers}\n\nx\0".encode()

    def send(self, frames: bytes) -> None:
        self._socket.sendall(frames)

    def confirm(self) -> float:
        """Sends a persistent message, and returns the seconds until it is confirmed."""
        began = time.monotonic()
        self._ask(self.frame("persistent:true\nreceipt:1"), b"RECEIPT")
        return time.monotonic() - began

    def _ask(self, frame: bytes, expected: bytes) -> None:
        self.send(frame)
        answer = b""
        while b"\0" not in answer and (more := self._socket.recv(4096)):
            answer += more
        checks.true(answer.lstrip().startswith(expected), f"expected {expected!r}, got {answer!r}")


def checkpoint(options: argparse.Namespace) -> bool:
    """A queue has so many tiny blocks and a trickle of publishes. A bystander waits for one confirm after another."""
    with lone_broker(options.binary, settings=UNPACED, protocols=("stomp",)) as node:
        fill(node, options.blocks)
        long, bystander = Client(node, "long"), Client(node, "bystander")
        long.confirm()
        bystander.confirm()
        # In turns, so that the machine's other work disturbs both alike.
        rounds = [[longest_ms(node, bystander, it) for it in (None, long)] for _ in range(options.rounds)]
    for title, passes in zip(("no publishes", "a trickle"), zip(*rounds, strict=True), strict=True):
        print(f"with {title} to the long queue, for each checkpoint")
        print("  longest gap, ms:", *(f"{gap:.1f}" for gap, _ in passes))
        print("  most CPU time of the broker within one gap, ms:", *(f"{cpu:.1f}" for _, cpu in passes))
    median = statistics.median(gap for _, (gap, _) in rounds)
    return judge("longest gap in the bystander's confirms, median checkpoint, ms", median, most=5)


def fill(node: Node, blocks: int) -> None:
    """A transient message ends a block of persistent ones, and a restart drops it."""
    node.ctl("await_startup")
    client = Client(node, "long")
    pair = client.frame("persistent:false") + client.frame()
    for sent in range(0, blocks, BATCH):
        client.send(pair * (min(BATCH, blocks - sent) - 1) + client.frame("persistent:false"))
        client.confirm()
    node.stop()
    node.start()
    node.ctl("await_startup")
    found = node.ctl("list_queues", "messages")
    checks.true(found == [[str(blocks)]], f"expected {blocks} messages, got {found}")


def longest_ms(node: Node, bystander: Client, trickling: Client | None) -> tuple[float, float]:
    """The longest wait for a confirm during a pass of scrubbing, which begins with a checkpoint.

    Also the most CPU time that the broker has used within a wait, which depends less on the machine's other work.
    """

    def scrub() -> None:
        before = node.ctl("scrub_status", "passes")
        node.ctl("scrub")
        wait(lambda: node.ctl("scrub_status", "passes") != before, "the pass to end")

    with concurrent.futures.ThreadPoolExecutor() as pool:
        scrubbing, longest, most_cpu = pool.submit(scrub), 0.0, 0.0
        while not scrubbing.done():
            if trickling:
                trickling.send(trickling.frame())
            used = node.cpu_seconds()
            longest = max(longest, bystander.confirm())
            most_cpu = max(most_cpu, node.cpu_seconds() - used)
            time.sleep(REST_SECONDS)
        scrubbing.result()
    return 1000 * longest, 1000 * most_cpu
