"""What a long queue's checkpoints cost the publishers of another queue."""

import argparse
import concurrent.futures
import pathlib
import socket
import statistics
import time
from collections.abc import Callable

import checks
from processes import Node
from scaling.steps import PATIENCE, judge, lone_broker, wait

# Blocks that are sent between two receipts.
BATCH = 5000
# The bystander's rest after a confirm. A pause of the broker can be so much longer than the wait that it sees.
REST_SECONDS = 0.0005
# After a checkpoint's file appears, the broker releases the log and deletes segments.
AFTER_SECONDS = 0.05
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
        # In turns, so that the machine's other work disturbs all alike.
        rounds = [one_round(node, bystander, long) for _ in range(options.rounds)]
    titles = "a checkpoint", "a checkpoint with a trickle to the long queue", "the same time without a checkpoint"
    for title, gaps in zip(titles, zip(*rounds, strict=True), strict=True):
        print(f"longest gap during {title}, ms:", *(f"{gap:.1f}" for gap in gaps))
    median = statistics.median(gap for _, gap, _ in rounds)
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


def one_round(node: Node, bystander: Client, long: Client) -> tuple[float, float, float]:
    alone, _ = during_checkpoint(node, bystander, None)
    trickled, seconds = during_checkpoint(node, bystander, long)
    end = time.monotonic() + seconds
    return alone, trickled, longest_ms(node, "scrub_status", bystander, long, lambda: time.monotonic() > end)


def during_checkpoint(node: Node, bystander: Client, trickling: Client | None) -> tuple[float, float]:
    """The longest wait for a confirm in ms, and the seconds that were watched. A pass of scrubbing begins with one."""

    def newest() -> pathlib.Path:
        return max(pathlib.Path(node.data).glob("checkpoint-*"))

    passes, before = node.ctl("scrub_status", "passes"), newest()
    began = running_at = time.monotonic()

    def has_ended() -> bool:
        nonlocal running_at
        if newest() == before:
            running_at = time.monotonic()
        return time.monotonic() > running_at + AFTER_SECONDS

    longest = longest_ms(node, "scrub", bystander, trickling, has_ended)
    seconds = time.monotonic() - began
    wait(lambda: node.ctl("scrub_status", "passes") != passes, "the pass to end")
    return longest, seconds


def longest_ms(
    node: Node, command: str, bystander: Client, trickling: Client | None, has_ended: Callable[[], bool]
) -> float:
    """Runs a command of `ctl`, and returns the longest wait for a confirm from its start until the end."""
    with concurrent.futures.ThreadPoolExecutor() as pool:
        running, longest = pool.submit(node.ctl, command), 0.0
        while not has_ended():
            if trickling:
                trickling.send(trickling.frame())
            longest = max(longest, bystander.confirm())
            time.sleep(REST_SECONDS)
            if running.done():
                running.result()
    return 1000 * longest
