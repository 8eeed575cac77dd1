"""One broker or a cluster for Kafka's clients, whose nodes can be killed and started again."""

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence

import balanced
import brokers
import checks
from api import Api

# How long anything may take that must happen. It promises no speed: the machine may be busy.
PATIENCE_SECONDS = 120


class Node:
    def __init__(self, flags: dict[str, str], ports: list[int]) -> None:
        self.amqp, self.kafka, http = (f"127.0.0.1:{port}" for port in ports)
        self.api, self.data, self.name = Api(http), flags["--data-dir"], flags.get("--node-name")
        self.uri = f"amqp://guest:guest@{self.amqp}/%2f"
        self.flags = {"--amqp": self.amqp, "--kafka": self.kafka, "--http": http, **flags}
        self.flags = dict.fromkeys(("--mqtt", "--web-mqtt", "--metrics"), "off") | self.flags
        self._ports = ports
        self.start()

    def start(self) -> None:
        self._process = balanced.start(os.environ["POSTHOUSE"], self.flags)

    def await_members(self, count: int) -> None:
        checks.until(lambda: all(map(brokers.listens, self._ports)), "the node listens", PATIENCE_SECONDS)
        # Without a data directory there is no control socket.
        if self.flags.get("--storage") != "memory":
            self.ctl("await_online_nodes", str(count))

    def ctl(self, *words: str) -> str:
        command = [os.environ["POSTHOUSE"], "ctl", "--data-dir", self.flags["--data-dir"], *words]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout

    def peak_mib(self) -> int:
        """The most memory that has been resident at a time."""
        with open(f"/proc/{self._process.pid}/status", encoding="ascii") as status:
            return next(int(line.split()[1]) >> 10 for line in status if line.startswith("VmHWM:"))

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        ended = self._process.poll()
        self._process.kill()
        self._process.wait()
        checks.equal(ended, None, "the exit code of a node before it was killed")


@contextlib.contextmanager
def started(count: int, flags: dict[str, str] | None = None, listeners: Sequence[str] = ()) -> Iterator[list[Node]]:
    """Yields that many nodes, which have found each other. Each flag in `listeners` gets a free port on each."""
    ports = brokers.free_ports((4 + len(listeners)) * count)
    further = [{flag: f"127.0.0.1:{ports.pop()}" for flag in listeners} for _ in range(count)]
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        members = [{"--data-dir": f"{directory}/data"}]
        if count > 1:
            members = balanced.memberships(f"{directory}/data", ports[3 * count :])
        nodes = [Node(it | further[at] | (flags or {}), ports[3 * at : 3 * at + 3]) for at, it in enumerate(members)]
        for node in nodes:
            stack.callback(node.kill)
        for node in nodes:
            node.await_members(count)
        yield nodes


@contextlib.contextmanager
def restored(node: Node) -> Iterator[Node]:
    """Yields a standalone broker that is restored from a new backup."""
    with tempfile.TemporaryDirectory() as directory:
        node.ctl("backup", f"{directory}/backup")
        restore = [os.environ["POSTHOUSE"], "restore", f"{directory}/backup", "--data-dir", f"{directory}/data"]
        subprocess.run(restore, check=True, stdout=subprocess.DEVNULL)
        with started(1, {"--data-dir": f"{directory}/data"}) as [copy]:
            yield copy


def bootstrap(nodes: list[Node]) -> str:
    return ",".join(node.kafka for node in nodes)
