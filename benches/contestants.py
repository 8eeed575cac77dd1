"""The servers that benches/all compares: how each is installed, started and warmed up."""

import abc
import contextlib
import functools
import json
import os
import pathlib
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from typing import Protocol

import apache_kafka
import brokers
import checks
import install
import newer
from measuring import bench, cpu_seconds, memory_bytes
from processes import PATIENCE, QUORUM, Node, Process, posthouse_cluster

# The load generator makes the queues' names from the prefix.
PREFIX, QUEUE = "load", "load-00000"
# Servers rest when each has used at most a tenth of a core for so long.
REST_SECONDS = 0.15
REST_PATIENCE = 2


class Server(Protocol):
    pid: int
    started_at: float

    def start(self) -> None: ...

    def kill(self) -> None: ...


class Contestant(abc.ABC):
    """One or three servers. They run from `start` until the stack that it was given closes."""

    nodes: Sequence[Server] = ()
    # HOST:PORT of the first node, by protocol.
    addresses: dict[str, str]
    # Of each partition, which drops an eighth at a time. Rows that read after writing stay below it.
    retention_bytes = 1 << 30

    def __init__(self, kind: str, title: str) -> None:
        self.kind, self.title = kind, title

    def start(self, count: int, stack: contextlib.ExitStack) -> None:
        self._start(count, stack)
        self.start_seconds = time.monotonic() - self.nodes[0].started_at
        self.await_rest()
        self.idle_bytes = memory_bytes(self.nodes[0].pid)

    @abc.abstractmethod
    def _start(self, count: int, stack: contextlib.ExitStack) -> None: ...

    def warm_up(self, generator: str, scale: float) -> None:
        """Brings it into the state of a server in service."""
        return

    @property
    def uri(self) -> str:
        return f"amqp://guest:guest@{self.addresses['amqp']}/"

    @contextlib.contextmanager
    def leader_first(self, generator: str) -> Iterator[Sequence[str]]:
        """The URIs of the nodes, beginning with the one that leads QUEUE."""
        yield [self.uri]

    def cpu_seconds(self) -> float:
        return sum(cpu_seconds(node.pid) for node in self.nodes)

    def await_rest(self) -> None:
        """Gives it a moment for the work that a load or a pause has left behind."""
        deadline = time.monotonic() + REST_PATIENCE
        while time.monotonic() < deadline:
            before = self.cpu_seconds()
            time.sleep(REST_SECONDS)
            if self.cpu_seconds() - before <= len(self.nodes) * REST_SECONDS / 10:
                return

    def freeze(self) -> None:
        """Keeps it off the cores while others are measured."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        for node in self.nodes:
            with contextlib.suppress(ProcessLookupError):  # Its next run fails.
                os.kill(node.pid, number)


def directory_in(stack: contextlib.ExitStack) -> str:
    return stack.enter_context(tempfile.TemporaryDirectory(prefix="posthouse-bench-"))


def await_port(server: Process, port: int, greeting: bytes = b"") -> None:
    """Waits until it accepts a connection, and answers the greeting. Polls often, because starts are timed."""
    while time.monotonic() < server.started_at + PATIENCE:
        server.check()
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), PATIENCE) as probe:
            probe.sendall(greeting)
            if not greeting or probe.recv(1):
                return
        time.sleep(max(0.001, (time.monotonic() - server.started_at) / 100))
    raise RuntimeError(f"no server answered on port {port} within {PATIENCE} s")


def serve(command: Sequence[str], port: int, directory: str, stack: contextlib.ExitStack) -> Process:
    server = Process(command, f"{directory}/{port}.out")
    stack.callback(server.kill)
    await_port(server, port)
    return server


def declare_queue(generator: str, uri: str, nodes: int) -> None:
    """Replaces QUEUE with an empty, durable one, which has a replica on each node."""
    kind = QUORUM if nodes > 1 else ["--persistent"]
    bench(generator, uri, *kind, f"--name={PREFIX}", "--confirm=1", "--messages=1", "--keep")


@functools.cache
def example(name: str) -> str:
    """The path of an example of crates/bench. It is built first, unless POSTHOUSE_EXAMPLES names their directory."""
    if directory := os.environ.get("POSTHOUSE_EXAMPLES"):
        return f"{directory}/{name}"
    build = ["cargo", "build", "--quiet", "--release", "--package=posthouse-bench", f"--example={name}"]
    output = subprocess.check_output([*build, "--message-format=json-render-diagnostics"], cwd=install.ROOT, text=True)
    [path] = filter(None, (json.loads(line).get("executable") for line in output.splitlines()))
    return str(path)


class Posthouse(Contestant):
    # Of 1 KiB. After so many the log has all its files, and reuses them.
    WARM_MESSAGES = 750_000
    # A follower that hears no leader stands for election within this time.
    ELECTION_SECONDS = 1.0
    nodes: list[Node]

    def __init__(self, kind: str, title: str, binary: str) -> None:
        super().__init__(kind, title)
        self._binary = binary
        # Another build may lack some.
        usage = install.command([binary, "serve", "--help"])
        self._protocols = [name for name in ("kafka", "mqtt", "stomp", "stream") if f"--{name} " in usage]
        # For `stored_files`.
        on_request = {"POSTHOUSE__SCRUB__EVERY": "none", "POSTHOUSE__SCRUB__RATE": "1TiB"}
        self._settings = on_request if "scrub" in install.command([binary, "ctl", "--help"]) else {}
        self._has_retention = "retention_size" in install.command([binary, "config"])

    def _start(self, count: int, stack: contextlib.ExitStack) -> None:
        retention = {"POSTHOUSE__KAFKA__RETENTION_SIZE": f"{self.retention_bytes}B"} if self._has_retention else {}
        if count > 1:
            self.nodes = stack.enter_context(posthouse_cluster(self._binary, count, retention, self._protocols))
        else:
            [port], settings = brokers.free_ports(1), self._settings | retention
            self.nodes = [Node(self._binary, directory_in(stack), port, (), settings, self._protocols)]
            stack.callback(self.nodes[0].kill)
        self.addresses = {"amqp": f"127.0.0.1:{self.nodes[0].port}", **self.nodes[0].addresses}
        self.await_answer()

    def await_answer(self) -> None:
        await_port(self.nodes[0], self.nodes[0].port, b"AMQP\x00\x00\x09\x01")

    def warm_up(self, generator: str, scale: float) -> None:
        messages = f"--messages={max(1, round(self.WARM_MESSAGES * scale))}"
        bench(generator, self.uri, *QUORUM, "--size=1024", "--confirm=5000", "--prefetch=5000", messages)

    def thaw(self) -> None:
        super().thaw()
        if len(self.nodes) > 1:
            # At first the nodes count each other as online. Then they drop their connections, and may hold elections.
            checks.until(self._is_calm, "all replicas keep their roles", PATIENCE)
            # Now, or the cluster might do it during the run.
            for node in self.nodes:
                node.ctl("rebalance")

    def _is_calm(self) -> bool:
        before = self.nodes[0].ctl("list_replicas", "state", "term")
        time.sleep(self.ELECTION_SECONDS)
        after = self.nodes[0].ctl("list_replicas", "state", "term")
        return before == after and {row[0] for row in after} == {"leader", "follower"}

    @contextlib.contextmanager
    def leader_first(self, generator: str) -> Iterator[Sequence[str]]:
        if len(self.nodes) == 1:
            yield [self.uri]
            return
        # A load declares it anew, and its name puts it into the same group.
        declare_queue(generator, self.uri, len(self.nodes))
        checks.until(self._find_leader, "the queue has a leader", PATIENCE)
        leader = self._find_leader()
        yield [node.uri for node in sorted(self.nodes, key=lambda node: node is not leader)]
        checks.true(self._find_leader() is leader, "the queue's leader has changed during the run")

    def _find_leader(self) -> Node | None:
        leaders = {queue: node for queue, node in self.nodes[0].ctl("list_queues", "name", "node")}
        return next((node for node in self.nodes if node.name == leaders[QUEUE]), None)

    def stored_files(self) -> Iterator[pathlib.Path]:
        """Those with the messages of streams. A scrub begins by moving all that only the log has into them."""
        [node] = self.nodes
        passes = node.ctl("scrub_status", "passes")
        node.ctl("scrub")
        checks.until(lambda: node.ctl("scrub_status", "passes") != passes, "the scrub has ended", PATIENCE)
        return pathlib.Path(node.data).glob("segments/*")


class Rabbitmq(Contestant):
    """Classic queues on one node. A quorum queue's leader is the node through which it was declared."""

    # The nodes share these settings, so the stream protocol has the port of AMQP at a loopback address of its own.
    SETTINGS = """
stream.listeners.tcp.1 = 127.0.0.2:$(RABBITMQ_NODE_PORT)
stream.advertised_host = 127.0.0.2
deprecated_features.permit.transient_nonexcl_queues = true
queue_leader_locator = client-local
"""
    nodes: list[brokers.RabbitmqNode]

    def __init__(self) -> None:
        self._root = newer.rabbitmq()
        [release] = self._root.glob("usr/lib/rabbitmq/lib/rabbitmq_server-*")
        super().__init__("rabbitmq", f"RabbitMQ {release.name.partition('-')[2]}")

    def _start(self, count: int, stack: contextlib.ExitStack) -> None:
        settings, plugins, [stomp] = self.SETTINGS, ["rabbitmq_stream"], brokers.free_ports(1)
        if count == 1:
            settings += f"stomp.listeners.tcp.1 = 127.0.0.1:{stomp}\n"
            plugins.append("rabbitmq_stomp")
        self.nodes = stack.enter_context(brokers.rabbitmq_nodes(count, self._root, settings, plugins))
        for node in self.nodes:
            stack.callback(node.kill)
        port = self.nodes[0].uri.rstrip("/").rpartition(":")[2]
        self.addresses = {"amqp": f"127.0.0.1:{port}", "stream": f"127.0.0.2:{port}", "stomp": f"127.0.0.1:{stomp}"}

    @contextlib.contextmanager
    def leader_first(self, generator: str) -> Iterator[Sequence[str]]:
        yield [node.uri for node in self.nodes]


class Kafka(Contestant):
    """The first node is also the controller. With `syncs`, it syncs each batch before it acknowledges it."""

    # As Kafka's start script sets them.
    JVM = ("-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35")
    # Small batches have the path of a request compiled, and large ones that of a record.
    WARM_LOADS = (("--batch-bytes=1000", "--confirm=200", "--size=100"), ("--rate=500000", "--size=100"))
    WARM_SECONDS = (10, 2)
    nodes: list[Process]

    def __init__(self, *, syncs: bool) -> None:
        install.debian_packages(apache_kafka.packages())
        apache_kafka.fetch()
        [jar] = apache_kafka.LIBRARIES.glob("kafka_2*.jar")
        self._syncs, version = syncs, jar.stem.partition("-")[2]
        super().__init__("kafka-synced" if syncs else "kafka", f"Kafka {version}{', synced' if syncs else ''}")

    def _start(self, count: int, stack: contextlib.ExitStack) -> None:
        controller, *ports = brokers.free_ports(1 + count)
        java = ["java", *self.JVM, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", apache_kafka.CLASS_PATH]
        self._directories, self.nodes = [directory_in(stack) for _ in ports], []
        for number, (port, directory) in enumerate(zip(ports, self._directories, strict=True), 1):
            settings = {
                "node.id": str(number),
                "min.insync.replicas": str(count // 2 + 1),
                # A frozen node is not to count as dead, and a deleted topic is not to be written to disk later.
                "broker.session.timeout.ms": "3600000",
                "log.initial.task.delay.ms": "0",
                "log.segment.delete.delay.ms": "100",
                "log.retention.bytes": str(self.retention_bytes),
                "log.segment.bytes": str(self.retention_bytes // 8),
                # By default it looks every five minutes, which is never during a round.
                "log.retention.check.interval.ms": "1000",
            }
            if self._syncs:
                settings["log.flush.interval.messages"] = "1"
            if number > 1:
                settings |= {"process.roles": "broker", "listeners": f"PLAINTEXT://127.0.0.1:{port}"}
            file = apache_kafka.prepare(directory, port, controller, settings)
            self.nodes.append(Process([*java, "kafka.Kafka", str(file)], f"{directory}/output"))
            stack.callback(self.nodes[-1].kill)
        for node, port in zip(self.nodes, ports, strict=True):
            await_port(node, port)
        self.addresses = {"kafka": f"127.0.0.1:{ports[0]}"}

    def warm_up(self, generator: str, scale: float) -> None:
        count, port = len(self.nodes), self.addresses["kafka"].partition(":")[2]
        # Each node leads a partition. Three compilers share the cores, and need longer.
        flags = [f"--{name}={count}" for name in ("replicas", "partitions", "producers", "consumers")]
        for load, seconds in zip(self.WARM_LOADS, self.WARM_SECONDS, strict=True):
            timing = ["--warmup=0", f"--seconds={seconds * min(count, 2) * scale}"]
            bench(generator, "amqp://127.0.0.1", f"--port={port}", *flags, *load, *timing, protocol="kafka")

    def stored_files(self) -> Iterator[pathlib.Path]:
        """Those with the messages of topics, and their indexes."""
        return pathlib.Path(self._directories[0]).glob("data/[!_]*/*")


class Nats(Contestant):
    """Core NATS for transient messages, and JetStream with files for the others."""

    def __init__(self, *, syncs: bool) -> None:
        self.syncs, self._command, self.generator = syncs, newer.nats(), example("nats")
        version = install.command([*self._command, "--version"]).strip().rpartition(" v")[2]
        super().__init__("nats-synced" if syncs else "nats", f"NATS {version}{', synced' if syncs else ''}")

    def _start(self, count: int, stack: contextlib.ExitStack) -> None:
        directory, ports = directory_in(stack), brokers.free_ports(2 * count)
        self.ports, links = ports[:count], [f"127.0.0.1:{port}" for port in ports[count:]]
        routes = ", ".join(f'"nats://{link}"' for link in links)
        self.nodes = []
        for port, link in zip(self.ports, links, strict=True):
            sync = ", sync_interval: always" if self.syncs else ""
            lines = [f'server_name: "{port}"', f'listen: "127.0.0.1:{port}"']
            lines.append(f'jetstream {{ store_dir: "{directory}/{port}"{sync} }}')
            if count > 1:
                lines.append(f'cluster {{ name: bench, listen: "{link}", routes: [{routes}] }}')
            settings = pathlib.Path(directory, f"{port}.conf")
            settings.write_text("\n".join(lines))
            self.nodes = [*self.nodes, serve([*self._command, "--config", str(settings)], port, directory, stack)]

    def freeze(self) -> None:
        # An idle cluster takes 2 % of a core. After SIGSTOP, its slow elections could reach into a run.
        if len(self.nodes) == 1:
            super().freeze()


class Mosquitto(Contestant):
    # With its default limit of queued messages, it drops some.
    SETTINGS = "allow_anonymous true\nmax_queued_messages 0\nmax_inflight_messages 0\nlog_type none\n"

    def __init__(self) -> None:
        self._command = newer.mosquitto()
        usage = subprocess.run([*self._command, "-h"], capture_output=True, text=True).stdout
        super().__init__("mosquitto", f"Mosquitto {usage.split()[2]}")

    def _start(self, count: int, stack: contextlib.ExitStack) -> None:
        directory, [port] = directory_in(stack), brokers.free_ports(1)
        pathlib.Path(directory, "settings").write_text(f"listener {port} 127.0.0.1\n{self.SETTINGS}")
        self.nodes = [serve([*self._command, "-c", f"{directory}/settings"], port, directory, stack)]
        self.addresses = {"mqtt": f"127.0.0.1:{port}"}


class Floor(Contestant):
    """The example `floor` of crates/bench. It syncs in its event loop, or with `overlaps` on a second thread."""

    def __init__(self, *, overlaps: bool, syncs_twice: bool = False) -> None:
        name = "floor" + "-overlapping" * overlaps + "-twice" * syncs_twice
        super().__init__(name, "floor, synced twice" if syncs_twice else "floor")
        self._flags = ["--sync-twice"] if syncs_twice else []
        self._overlaps, self._program = overlaps, example("floor")

    def _start(self, count: int, stack: contextlib.ExitStack) -> None:
        directory = directory_in(stack)

        def node(port: int, *flags: str) -> Process:
            command = [self._program, f"--listen=127.0.0.1:{port}", f"--log={directory}/{port}", *flags]
            return serve([*command, *self._flags], port, directory, stack)

        port, *others = brokers.free_ports(count)
        flags = [f"--follower=127.0.0.1:{other}" for other in others] + (["--overlap"] if self._overlaps else [])
        self.nodes = [*(node(other, "--follow") for other in others), node(port, *flags)]
        self.addresses = {"amqp": f"127.0.0.1:{port}"}
