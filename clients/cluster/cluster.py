"""The nodes together: who is a member, and who leads."""

import contextlib
import pathlib
import time
from collections.abc import Callable, Iterator
from typing import TypeVar

import hosts
from checks import true
from nodes import FAILURES, FOUNDERS, PATIENCE_SECONDS, Node, Refused
from pika.adapters.blocking_connection import BlockingChannel

SPARES = 2
GROUPS = 6
# Nodes compact the log of definitions every 5,000 entries, and keep as many.
CHANGES_UNTIL_COMPACTED = 10_200

T = TypeVar("T")


class Cluster:
    """Between two faults its members are the founders. The spare hosts have no data then."""

    def __init__(self, directory: pathlib.Path) -> None:
        hosts.connect()
        hosts.build_machine(directory)
        (directory / "secret").write_text("a secret that all nodes have")
        self.all = [Node(number, directory) for number in range(1, FOUNDERS + SPARES + 1)]
        self.founders, self.spares = self.all[:FOUNDERS], self.all[FOUNDERS:]
        # Replaced and never changed, because clients' threads read it.
        self.members = self.founders
        # What other threads have found wrong.
        self.violations: list[Exception] = []

    def start(self) -> None:
        for node in self.members:
            node.start()
        self.await_members()

    def check(self) -> None:
        for node in self.all:
            node.check_running()
        if self.violations:
            raise self.violations[0]

    def until(self, attempt: Callable[[], T | None], what: str) -> T:
        """Returns the first true result. Meanwhile nodes may refuse commands and clients."""
        deadline, refusal = time.monotonic() + PATIENCE_SECONDS, ""
        while True:
            self.check()
            try:
                if result := attempt():
                    return result
            except (Refused, *FAILURES) as error:
                refusal = f"; the last error was {error!r}"
            true(time.monotonic() < deadline, f"expected {what} within {PATIENCE_SECONDS} s{refusal}")
            time.sleep(0.1)

    def await_members(self) -> None:
        """Returns when each member knows that all serve clients."""
        for node in self.members:
            node.ctl("await_online_nodes", str(len(self.members)))

    def others(self, node: Node) -> list[Node]:
        return [other for other in self.members if other is not node]

    def leader(self, queue: str) -> Node:
        """The node that leads a queue, when there is one."""

        def find() -> Node | None:
            name = dict(self.members[0].table("list_queues", "name", "node")).get(queue)
            return next((node for node in self.members if node.name == name), None)

        return self.until(find, f"a leader of {queue}")

    def groups_led(self, node: Node) -> int:
        return node.table("list_replicas", "node", "state").count([node.name, "leader"])

    @contextlib.contextmanager
    def led_by(self, node: Node) -> Iterator[None]:
        """Meanwhile clients get what the node's own replicas have, because the others are drained."""
        for other in self.others(node):
            other.ctl("drain")
        self.until(lambda: self.groups_led(node) == GROUPS, f"{node.name} to lead while the others are drained")
        yield
        for other in self.others(node):
            other.ctl("revive")

    @contextlib.contextmanager
    def channel(self, node: Node) -> Iterator[BlockingChannel]:
        """A channel with confirms that waits for as long as the node lets it."""
        connection = self.until(lambda: node.connect(patient=True), f"a connection to {node.name}")
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel
        connection.close()

    def compact_definitions(self) -> None:
        """From now on a new node gets the definitions as a snapshot, as in any cluster that has run for a while."""
        with self.channel(self.members[0]) as channel:
            for _ in range(CHANGES_UNTIL_COMPACTED // 2):
                channel.exchange_declare("passing", durable=True)
                channel.exchange_delete("passing")

    def join(self, node: Node) -> None:
        node.start()
        node.await_replicas()
        self.members = [each for each in self.all if each is node or each in self.members]

    def forget(self, node: Node, at: Node) -> None:
        """Stops a node and removes it. It keeps its data."""
        node.stop()
        self.members = self.others(node)
        self.until(lambda: [node.name, "true"] not in at.table("cluster_status", "name", "running"), "a stop to show")
        at.ctl("forget_cluster_node", node.name)
