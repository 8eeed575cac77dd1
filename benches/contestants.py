"""The servers that benches/ordinary compares: how each is started, loaded, and deprived of its leader."""

import abc
import concurrent.futures
import contextlib
import os
import pathlib
import signal
import tempfile
import time
from collections.abc import Iterator, Sequence
from typing import Protocol

import brokers
import checks
import install
import jetstream
import newer
from measuring import bench, summary_of
from processes import QUORUM, Node, Process, posthouse_cluster
from workloads import PATIENCE, PREFIX, QUEUE, Listening, Outcome, Row, example, load_amqp, pika, timing

# The leader is killed halfway, and a pause is awaited beyond the end.
FAILOVER_SECONDS = 3
# For each node, until the log has all its files and reuses them, as that of a broker in service does.
WARM_LOG_SECONDS = 4
# How soon the generator for NATS publishes again. A pause is overstated by at most this.
RETRY_MILLISECONDS = 20


class Server(Protocol):
    pid: int

    def start(self) -> None: ...

    def kill(self) -> None: ...


class Contestant(abc.ABC):
    """One or three servers. They run from `start` until the stack that it was given closes."""

    nodes: Sequence[Server] = ()

    def __init__(self, title: str) -> None:
        self.title = title

    @abc.abstractmethod
    def start(self, count: int, stack: contextlib.ExitStack) -> None: ...

    @abc.abstractmethod
    def takes_part(self, row: Row) -> bool: ...

    @abc.abstractmethod
    def run(self, row: Row, seconds: float) -> Outcome: ...

    @contextlib.contextmanager
    def prepared(self, row: Row) -> Iterator[None]:
        """Does before and after a run what is not to count as its work."""
        yield

    def freeze(self) -> None:
        """Keeps it off the cores while others are measured."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        for node in self.nodes:
            with contextlib.suppress(ProcessLookupError):  # Its next run fails.
                os.kill(node.pid, number)


def pause_without(leader: Server, *publisher: str) -> Outcome:
    """Kills the leader while a program publishes, and starts it again afterwards."""
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        publishing = pool.submit(summary_of, *publisher, seconds=PATIENCE)
        time.sleep(FAILOVER_SECONDS / 2)
        leader.kill()
    leader.start()
    return Outcome(1000 * publishing.result()["longest_pause_s"])


def amqp_pause_without(leader: Server, uri: str, row: Row) -> Outcome:
    return pause_without(leader, *pika("longest_pause.py"), f"{uri}%2f", QUEUE, str(row.size), str(FAILOVER_SECONDS))


def declare_quorum_queue(generator: str, uri: str) -> None:
    bench(generator, uri, *QUORUM, "--name", PREFIX, "--confirm", "1", "--messages", "1", "--keep")


def directory_in(stack: contextlib.ExitStack) -> str:
    return stack.enter_context(tempfile.TemporaryDirectory(prefix="posthouse-bench-"))


def await_port(server: Process, port: int, stack: contextlib.ExitStack) -> None:
    stack.callback(server.kill)
    checks.until(lambda: server.listens(port), f"a server listens on port {port}", PATIENCE)


class Broker(Contestant):
    """A contestant whose single server also speaks AMQP 1.0, STOMP and the stream protocol."""

    _listening: Listening

    def __init__(self, title: str, generator: str) -> None:
        super().__init__(title)
        self._generator = generator

    @abc.abstractmethod
    def _start_alone(self, stack: contextlib.ExitStack) -> tuple[Server, Listening]: ...

    def _run_protocol(self, row: Row, seconds: float) -> Outcome:
        with contextlib.ExitStack() as stack:
            # In a server that has been used, connections would take memory that it has freed, and so seem smaller.
            listening = self._start_alone(stack)[1] if row.is_idle else self._listening
            return listening.load(self._generator, row, seconds)


class Posthouse(Broker):
    nodes: list[Node]

    def __init__(self, title: str, binary: str, generator: str) -> None:
        super().__init__(title, generator)
        self._binary = binary
        # Another build may be older than the other protocols.
        self._has_protocols = binary == generator

    def _start_alone(self, stack: contextlib.ExitStack) -> tuple[Node, Listening]:
        port, stomp, stream = brokers.free_ports(3)
        ports = {"STOMP": stomp, "STREAM": stream} if self._has_protocols else {}
        settings = {f"POSTHOUSE__{name}__LISTENERS": f"127.0.0.1:{own}" for name, own in ports.items()}
        node = Node(self._binary, directory_in(stack), port, settings=settings)
        await_port(node, port, stack)
        for own in ports.values():
            await_port(node, own, stack)
        return node, Listening(node.uri, stomp, stream, node.pid)

    def start(self, count: int, stack: contextlib.ExitStack) -> None:
        if count > 1:
            self.nodes = stack.enter_context(posthouse_cluster(self._binary, count))
        else:
            node, self._listening = self._start_alone(stack)
            self.nodes = [node]
        warm_up = Row("warm-up", "", window=1000, nodes=count)
        load_amqp(self._generator, self.nodes[0].uri, warm_up, WARM_LOG_SECONDS * count)

    def takes_part(self, row: Row) -> bool:
        return self._has_protocols or not row.protocol

    @contextlib.contextmanager
    def prepared(self, row: Row) -> Iterator[None]:
        self._leader = self.nodes[0]
        if row.nodes == 1:
            yield
            return
        self.nodes[0].ctl("await_online_nodes", str(row.nodes))
        # The generator declares it anew, and its name puts it into the same group.
        declare_quorum_queue(self._generator, self.nodes[0].uri)
        # Now, or the cluster might do it during the run.
        for node in self.nodes:
            node.ctl("rebalance")
        # Nodes that were frozen may still be electing.
        checks.until(self._find_leader, "the queue has a leader", PATIENCE)
        self._leader = self._find_leader() or self._leader
        yield
        if not row.kills_leader:
            checks.true(self._find_leader() is self._leader, "the queue's leader has changed during the run")

    def _find_leader(self) -> Node | None:
        leaders = {queue: node for queue, node in self.nodes[0].ctl("list_queues", "name", "node")}
        return next((node for node in self.nodes if node.name == leaders[QUEUE]), None)

    def run(self, row: Row, seconds: float) -> Outcome:
        if row.protocol:
            return self._run_protocol(row, seconds)
        followers = [node for node in self.nodes if node is not self._leader]
        if row.kills_leader:
            return amqp_pause_without(self._leader, followers[0].uri, row)
        return load_amqp(self._generator, (followers[0] if row.through_follower else self._leader).uri, row, seconds)


class Rabbitmq(Broker):
    """Classic queues on one node. A quorum queue's leader is the node through which it was declared."""

    nodes: list[brokers.RabbitmqNode]

    def __init__(self, generator: str) -> None:
        self._root = newer.rabbitmq()
        [release] = self._root.glob("usr/lib/rabbitmq/lib/rabbitmq_server-*")
        super().__init__(f"RabbitMQ {release.name.partition('-')[2]}", generator)

    def _start_nodes(
        self, count: int, stack: contextlib.ExitStack, settings: str = "", plugins: Sequence[str] = ()
    ) -> list[brokers.RabbitmqNode]:
        settings += "deprecated_features.permit.transient_nonexcl_queues = true\nqueue_leader_locator = client-local\n"
        nodes = stack.enter_context(brokers.rabbitmq_nodes(count, self._root, settings, plugins))
        for node in nodes:
            stack.callback(node.kill)
        return nodes

    def _start_alone(self, stack: contextlib.ExitStack) -> tuple[brokers.RabbitmqNode, Listening]:
        stomp, stream = brokers.free_ports(2)
        settings = f"stomp.listeners.tcp.1 = 127.0.0.1:{stomp}\nstream.listeners.tcp.1 = 127.0.0.1:{stream}\n"
        settings += "stream.advertised_host = 127.0.0.1\n"
        [node] = self._start_nodes(1, stack, settings, ["rabbitmq_stomp", "rabbitmq_stream"])
        checks.until(lambda: brokers.listens(stomp) and brokers.listens(stream), "RabbitMQ's plugins listen", PATIENCE)
        # Its STOMP delivers much more slowly behind a long backlog, which would flatter the comparison.
        return node, Listening(node.uri, stomp, stream, node.pid, stomp_backlog=1000)

    def start(self, count: int, stack: contextlib.ExitStack) -> None:
        if count > 1:
            self.nodes = self._start_nodes(count, stack)
        else:
            node, self._listening = self._start_alone(stack)
            self.nodes = [node]

    def takes_part(self, row: Row) -> bool:
        return not row.through_follower

    def run(self, row: Row, seconds: float) -> Outcome:
        if row.protocol:
            return self._run_protocol(row, seconds)
        leader = self.nodes[-1]
        if row.kills_leader:
            declare_quorum_queue(self._generator, leader.uri)
            return amqp_pause_without(leader, self.nodes[0].uri, row)
        return load_amqp(self._generator, leader.uri, row, seconds)


class Nats(Contestant):
    """Core NATS for transient messages, and JetStream with files for the others."""

    def __init__(self, *, syncs: bool) -> None:
        self._syncs, self._command, self._generator = syncs, newer.nats(), example("nats")
        version = install.command([*self._command, "--version"]).strip().rpartition(" v")[2]
        super().__init__(f"NATS {version}{', synced' if syncs else ''}")

    def start(self, count: int, stack: contextlib.ExitStack) -> None:
        directory, ports = directory_in(stack), brokers.free_ports(2 * count)
        self._ports, links = ports[:count], [f"127.0.0.1:{port}" for port in ports[count:]]
        routes = ", ".join(f'"nats://{link}"' for link in links)
        self.nodes = []
        for port, link in zip(self._ports, links, strict=True):
            sync = ", sync_interval: always" if self._syncs else ""
            lines = [f'server_name: "{port}"', f'listen: "127.0.0.1:{port}"']
            lines.append(f'jetstream {{ store_dir: "{directory}/{port}"{sync} }}')
            if count > 1:
                lines.append(f'cluster {{ name: bench, listen: "{link}", routes: [{routes}] }}')
            settings = pathlib.Path(directory, f"{port}.conf")
            settings.write_text("\n".join(lines))
            server = Process([*self._command, "--config", str(settings)], f"{directory}/{port}.log")
            await_port(server, port, stack)
            self.nodes = [*self.nodes, server]

    def freeze(self) -> None:
        # An idle cluster takes 2 % of a core. After SIGSTOP, its slow elections could reach into a run.
        if len(self.nodes) == 1:
            super().freeze()

    def takes_part(self, row: Row) -> bool:
        return not (row.library or row.through_follower or row.protocol) and bool(row.window or not self._syncs)

    @contextlib.contextmanager
    def prepared(self, row: Row) -> Iterator[None]:
        port, self._leader = self._ports[0], 0
        if not row.window:
            yield
            return
        jetstream.create(port, row)
        try:
            if row.nodes > 1:
                self._leader = self._ports.index(int(jetstream.unite_leaders(port)))
            yield
        finally:
            jetstream.delete(port, row)

    def run(self, row: Row, seconds: float) -> Outcome:
        if row.kills_leader:
            flags = [f"--size={row.size}", "--confirm=1", "--consumers=0", f"--retry={RETRY_MILLISECONDS}"]
            flags += [f"--server=127.0.0.1:{self._ports[self._leader - 1]}", *timing(FAILOVER_SECONDS)]
            return pause_without(self.nodes[self._leader], self._generator, *flags)
        server = f"--server=127.0.0.1:{self._ports[self._leader]}"
        summary = summary_of(self._generator, server, *row.flags(), *timing(seconds), seconds=seconds + PATIENCE)
        # What a consumer that lags behind has not got was half the work.
        published = summary["confirmed"] or summary["consumed"]
        return Outcome.of_rates(summary, (published + summary["consumed"]) // 2)


class Floor(Contestant):
    """The example `floor` of crates/bench. It syncs in its event loop, or with `overlaps` on a second thread."""

    def __init__(self, generator: str, *, overlaps: bool) -> None:
        super().__init__("floor")
        self._overlaps, self._program, self._generator = overlaps, example("floor"), generator

    def start(self, count: int, stack: contextlib.ExitStack) -> None:
        directory = directory_in(stack)

        def serve(port: int, *flags: str) -> Process:
            command = [self._program, f"--listen=127.0.0.1:{port}", f"--log={directory}/{port}", *flags]
            server = Process(command, f"{directory}/{port}.out")
            await_port(server, port, stack)
            return server

        port, *others = brokers.free_ports(count)
        flags = [f"--follower=127.0.0.1:{other}" for other in others] + (["--overlap"] if self._overlaps else [])
        self.nodes = [*(serve(other, "--follow") for other in others), serve(port, *flags)]
        self._uri = f"amqp://guest:guest@127.0.0.1:{port}/"

    def takes_part(self, row: Row) -> bool:
        has_work_during_sync = row.window * row.clients > 1
        is_served = not (row.kills_leader or row.through_follower or row.protocol)
        return is_served and (has_work_during_sync or not self._overlaps)

    def run(self, row: Row, seconds: float) -> Outcome:
        return load_amqp(self._generator, self._uri, row, seconds)
