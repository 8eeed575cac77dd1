"""The loads of benches/all. Each measures one round of one contestant, and returns its values by name."""

import concurrent.futures
import contextlib
import dataclasses
import functools
import pathlib
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

import checks
import compiled
import install
import jetstream
from cloud_disk import Disk
from contestants import PREFIX, QUEUE, Contestant, Kafka, Nats, Posthouse, Rabbitmq, Server, declare_queue
from counting import counting
from measuring import memory_bytes, summary_of

PROGRAMS = pathlib.Path(__file__).resolve().parent / "programs"
# A load warms up for a sixth of its time, within these limits.
WARMUP_SECONDS, LONGEST_WARMUP_SECONDS = 0.5, 5
# For loads of gigabytes.
LONG_PATIENCE = 600
SCALED_FLAGS = ("--messages", "--idle-connections", "--declare-queues", "--expiring-queues", "--bindings")
# The leader is killed halfway, and a pause is awaited beyond the end.
FAILOVER_SECONDS = 3
# How soon the generator for NATS publishes again. A pause is overstated by at most this.
RETRY_MILLISECONDS = 20

Values = dict[str, float]


@dataclasses.dataclass(frozen=True)
class Turn:
    """A contestant's part of a round."""

    contestant: Contestant
    generator: str
    seconds: float
    scale: float
    has_counts: bool
    # Messages a second, in a row of latencies.
    rate: float | None

    @property
    def nodes(self) -> int:
        return len(self.contestant.nodes)

    def scaled(self, count: int) -> int:
        return max(1, round(count * self.scale))

    def timing(self) -> list[str]:
        warmup = min(max(WARMUP_SECONDS, self.seconds / 6), LONGEST_WARMUP_SECONDS, self.seconds)
        pace = [f"--rate={self.rate}", "--latency"] if self.rate else []
        return [f"--warmup={warmup}", f"--seconds={self.seconds}", *pace]

    def bench(self, protocol: str, *flags: str) -> Values:
        """Runs `posthouse bench`. Of two flags with the same name, the later one counts."""
        address = self.contestant.addresses["amqp" if protocol == "amqp10" else protocol]
        host, _, port = address.partition(":")
        if protocol in ("kafka", "stream"):
            place = [f"--uri=amqp://{host}", f"--port={port}"]
        elif protocol == "stomp":
            place = [f"--uri={self.contestant.uri}", f"--port={port}"]
        else:
            place = [f"--uri={'mqtt' if protocol == 'mqtt' else 'amqp'}://guest:guest@{address}"]
        chosen = {}
        for flag in (*place, "--json", f"--broker-pid={self.contestant.nodes[0].pid}", *self.timing(), *flags):
            name, _, value = flag.rpartition("=")
            chosen[name or flag] = f"{name}={self.scaled(int(value))}" if name in SCALED_FLAGS else flag
        return self.metered(lambda: values_of(self.generator, "bench", protocol, *chosen.values()))

    def metered(self, load: Callable[[], Values]) -> Values:
        """Adds what all nodes have spent on each of a load's `messages`."""
        pids = [node.pid for node in self.contestant.nodes]
        with counting(pids) if self.has_counts else contextlib.nullcontext(dict[str, int]()) as counts:
            before = self.contestant.cpu_seconds()
            values = load()
            micros = 1e6 * (self.contestant.cpu_seconds() - before)
        if messages := values.get("messages"):
            values |= {name: spent / messages for name, spent in {"cpu_us": micros, **counts}.items()}
        return values


Load = Callable[[Turn], Values]


def values_of(*command: str) -> Values:
    """The numbers in a generator's summary, with its `messages` and the `rate` of those confirmed and consumed."""
    values = dict(flattened(summary_of(*command, seconds=LONG_PATIENCE)))
    faults = ("refused", "verdict.lost", "verdict.duplicated", "verdict.reordered", "verdict.corrupted")
    if found := {name: values[name] for name in faults if values.get(name)}:
        raise RuntimeError(f"expected every message once and in order, got {found}")
    if rates := [values[name] for name in ("confirmed_per_s", "consumed_per_s") if name in values]:
        values["rate"] = min(rates)
    # What a consumer that lags behind has not got was half the work.
    consumed = values.get("verdict.received", values.get("consumed", 0))
    return {**values, "messages": ((values.get("confirmed") or consumed) + consumed) / 2}


def flattened(summary: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, float]]:
    for name, value in summary.items():
        if isinstance(value, dict):
            yield from flattened(value, f"{prefix}{name}.")
        elif isinstance(value, int | float):
            yield prefix + name, value


def generated(words: str) -> Load:
    """`posthouse bench` with these arguments."""
    return lambda turn: turn.bench(*words.split())


def relative(baseline: str, feature: str) -> Load:
    """Runs `posthouse bench` without the flags of a feature, and at once with them."""

    def load(turn: Turn) -> Values:
        without, values = turn.bench(*baseline.split()), turn.bench(*baseline.split(), *feature.split())
        return values | {f"relative_{name}": values[name] / without[name] for name in ("rate", "cpu_us")}

    return load


def written_then_read(protocol: str, size: int, messages: int) -> Load:
    def load(turn: Turn) -> Values:
        values = turn.bench(protocol, f"--size={size}", f"--messages={messages}", "--backlog")
        reading = values["broker.us_per_delivery"]
        return values | {"write_us": values["broker.us_per_message"] - reading, "read_us": reading}

    return load


def with_disk_bytes(load: Load, size: int) -> Load:
    """Adds the bytes that the device of TMPDIR has written for each byte of a body, if it counts them."""

    def counted(turn: Turn) -> Values:
        disk = Disk(pathlib.Path(tempfile.gettempdir()))
        if not disk.has_counters:
            return load(turn)
        before, values = disk.written_bytes(), load(turn)
        disk.sync()
        return values | {"disk_bytes": (disk.written_bytes() - before) / (values["messages"] * size)}

    return counted


@dataclasses.dataclass(frozen=True)
class Queues:
    """Publishers and consumers at the same time. On three nodes, the queue has three replicas."""

    size: int = 1024
    # Unconfirmed messages of a publisher, and the prefetch of a consumer. Without one, messages are transient.
    window: int = 0
    # Of publishers, and of consumers.
    clients: int = 1
    queues: int = 1
    protocol: str = "amqp"
    through_follower: bool = False

    def __call__(self, turn: Turn) -> Values:
        server = turn.contestant
        counts = {"size": self.size, "producers": self.clients, "consumers": self.clients, "queues": self.queues}
        flags = [f"--{name}={count}" for name, count in {**counts, "confirm": self.window}.items() if count]
        if isinstance(server, Nats):
            with self.in_jetstream(server) as leader:
                command = [server.generator, f"--server=127.0.0.1:{server.ports[leader]}", *flags, *turn.timing()]
                return turn.metered(lambda: values_of(*command))
        acknowledged = ["--persistent", f"--prefetch={self.window}", f"--ack-every={max(1, self.window // 10)}"]
        flags += acknowledged if self.window else ["--auto-ack"]
        if self.protocol == "stomp" and isinstance(server, Rabbitmq):
            # It delivers much more slowly behind a long backlog, which would flatter the comparison.
            flags.append(f"--ahead={self.window + 1000}")
        if self.protocol != "amqp":
            return turn.bench(self.protocol, *flags)
        if turn.nodes > 1:
            flags.append("--queue-args=x-queue-type=quorum")
        with server.leader_first(turn.generator) as uris:
            return turn.bench("amqp", f"--uri={uris[self.through_follower]}", f"--name={PREFIX}", "--keep", *flags)

    @contextlib.contextmanager
    def in_jetstream(self, nats: Nats) -> Iterator[int]:
        """Has the queues exist if they are durable, and yields the index of the leading node."""
        port, durable = nats.ports[0], self.queues if self.window else 0
        jetstream.create(port, durable, len(nats.nodes), self.window * self.clients // self.queues)
        yield nats.ports.index(int(jetstream.unite_leaders(port))) if len(nats.nodes) > 1 else 0
        jetstream.delete(port, durable)


def failover(turn: Turn) -> Values:
    server = turn.contestant
    if isinstance(server, Nats):
        with Queues(window=1).in_jetstream(server) as index:
            flags = ["--size=1024", "--confirm=1", "--consumers=0", f"--retry={RETRY_MILLISECONDS}"]
            flags += [f"--server=127.0.0.1:{server.ports[index - 1]}", "--warmup=0", f"--seconds={FAILOVER_SECONDS}"]
            return pause_without(server.nodes[index], server.generator, *flags)
    assert isinstance(server, Posthouse | Rabbitmq)
    with server.leader_first(turn.generator) as (leading, following, _):
        declare_queue(turn.generator, leading, turn.nodes)
    leader = server.nodes[[node.uri for node in server.nodes].index(leading)]
    return pause_without(leader, *python("longest_pause.py"), f"{following}%2f", QUEUE, "1024", str(FAILOVER_SECONDS))


def pause_without(leader: Server, *publisher: str) -> Values:
    """Kills the leader while a program publishes, and starts it again afterwards."""
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        publishing = pool.submit(values_of, *publisher)
        time.sleep(FAILOVER_SECONDS / 2)
        leader.kill()
    leader.start()
    return publishing.result()


def confirm_each(program: Callable[[], list[str]]) -> Load:
    def load(turn: Turn) -> Values:
        command = [*program(), f"{turn.contestant.uri}%2f", "1024", str(turn.seconds)]
        return turn.metered(lambda: values_of(*command))

    return load


def empty(turn: Turn) -> Values:
    return {"start_s": turn.contestant.start_seconds, "resident": turn.contestant.idle_bytes}


def restart_after(words: str) -> Load:
    def load(turn: Turn) -> Values:
        assert isinstance(turn.contestant, Posthouse)
        turn.bench(*words.split())
        [node] = turn.contestant.nodes
        node.stop()
        node.start()
        turn.contestant.await_answer()
        return {"start_s": time.monotonic() - node.started_at}

    return load


def librdkafka(turn: Turn, step: str, topic: str, *numbers: int) -> Values:
    return values_of(*python("topics.py"), turn.contestant.addresses["kafka"], step, topic, *map(str, numbers))


@contextlib.contextmanager
def new_topic(turn: Turn, partitions: int) -> Iterator[str]:
    topic = f"{PREFIX}-{time.monotonic_ns()}"
    librdkafka(turn, "create", topic, partitions, turn.nodes)
    yield topic
    librdkafka(turn, "delete", topic)


def events(turn: Turn) -> Values:
    """Writes compressed JSON, and then reads it. Bytes are multiples of those that the producer has sent."""
    server, count = turn.contestant, turn.scaled(1_000_000)
    assert isinstance(server, Posthouse | Kafka)

    def sizes() -> dict[pathlib.Path, int]:
        found = {}
        for file in server.stored_files():
            with contextlib.suppress(FileNotFoundError):  # Of the topic of an earlier round.
                found[file] = 512 * file.stat().st_blocks
        server.await_rest()
        return found

    with new_topic(turn, 1) as topic:
        old, [node] = sizes(), server.nodes
        began, written = server.cpu_seconds(), node.written_bytes()
        sent = librdkafka(turn, "write", topic, count)["bytes"]
        stored = sum(max(0, size - old.get(file, 0)) for file, size in sizes().items())
        between, written = server.cpu_seconds(), node.written_bytes() - written
        fetched = librdkafka(turn, "read", topic, count)["bytes"]
        times = {"write_s": between - began, "read_s": server.cpu_seconds() - between}
    return {"sent": sent, "stored": stored / sent, "written": written / sent, "fetched": fetched / sent, **times}


def recurring(turn: Turn) -> Values:
    """The peak includes two copies of each message, and so its moves to the next times."""
    assert isinstance(turn.contestant, Posthouse)
    node, count = turn.contestant.nodes[0], 1_000_000
    flags = "--persistent --size=16 --confirm=1000 --publish-only --every=20000"
    turn.bench("amqp", *flags.split(), f"--messages={count}")

    def has_recurred() -> bool:
        return sum(int(copies) for [copies] in node.ctl("list_queues", "messages")) >= 2 * turn.scaled(count)

    checks.until(has_recurred, "each message has come twice", LONG_PATIENCE)
    return {"broker.rss_peak": memory_bytes(node.pid, "VmHWM")}


def partitions(turn: Turn) -> Values:
    with new_topic(turn, 1000) as topic:
        librdkafka(turn, "fill", topic, 1000, turn.scaled(10_000_000))
        turn.contestant.await_rest()
        pid = turn.contestant.nodes[0].pid
        return {"resident": memory_bytes(pid), "broker.rss_peak": memory_bytes(pid, "VmHWM")}


def python(program: str) -> list[str]:
    """The command that runs a program with the client libraries."""
    install.install_python()
    return [str(install.PYTHON), str(PROGRAMS / program)]


@functools.cache
def java() -> list[str]:
    """The command that runs the program with the Java client, which is compiled first."""
    install.debian_packages(compiled.java_packages())
    classes = compiled.TARGET / "java-benches"
    path = ":".join(map(str, [classes, *compiled.JARS]))
    install.command(["javac", "-Xlint:all,-path", "-Werror", "-cp", path, "-d", classes, PROGRAMS / "ConfirmEach.java"])
    # The optimizing compiler would take a core for longer than a round lasts.
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", path, "ConfirmEach"]
