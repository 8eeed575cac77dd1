"""Brokers that a program starts itself, to kill them or to give them settings. The binary is in POSTHOUSE."""

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator

import balanced
import brokers
import checks
from topics import PATIENCE_SECONDS


class Node:
    def __init__(self, flags: dict[str, str], amqp_port: int, kafka_port: int) -> None:
        self.uri, self.address = f"amqp://guest:guest@127.0.0.1:{amqp_port}/%2f", f"127.0.0.1:{kafka_port}"
        self._port = kafka_port
        self._flags = {"--amqp": f"127.0.0.1:{amqp_port}", "--kafka": self.address}
        self._flags |= dict.fromkeys(("--mqtt", "--web-mqtt", "--http", "--metrics"), "off") | flags
        self.start()

    def start(self) -> None:
        self._process = balanced.start(os.environ["POSTHOUSE"], self._flags)

    def ctl(self, *words: str) -> str:
        command = [os.environ["POSTHOUSE"], "ctl", "--data-dir", self._flags["--data-dir"], *words]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout

    def await_members(self, count: int) -> None:
        checks.until(lambda: brokers.listens(self._port), "the node listens", PATIENCE_SECONDS)
        self.ctl("await_online_nodes", str(count))

    def kill(self) -> None:
        ended = self._process.poll()
        self._process.kill()
        self._process.wait()
        checks.equal(ended, None, "the exit code of a node before it was killed")


@contextlib.contextmanager
def nodes(count: int, flags: dict[str, str] | None = None) -> Iterator[list[Node]]:
    """One broker, or a cluster. They have the settings of this program's environment."""
    ports = iter(brokers.free_ports(3 * count))
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        members = [{"--data-dir": f"{directory}/data"}]
        if count > 1:
            members = balanced.memberships(f"{directory}/data", [next(ports) for _ in range(count)])
        started = [Node(membership | (flags or {}), next(ports), next(ports)) for membership in members]
        for node in started:
            stack.callback(node.kill)
        for node in started:
            node.await_members(count)
        yield started
