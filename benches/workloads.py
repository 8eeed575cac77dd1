"""The rows of benches/ordinary, and the programs that make their loads."""

import dataclasses
import functools
import json
import pathlib
import subprocess
from typing import Any, Literal

import compiled
import install
from measuring import summary_of

PROGRAMS = pathlib.Path(__file__).resolve().parent / "programs"
# The load generator makes the queues' names from the prefix.
PREFIX, QUEUE = "load", "load-00000"
WARMUP_SECONDS = 0.5
# Of a run, beyond its own time.
PATIENCE = 120
IDLE_CONNECTIONS = 5000
# Of the bodies that a row of the stream protocol writes, however long that takes.
STREAM_BYTES = 500_000_000


@dataclasses.dataclass(frozen=True)
class Row:
    name: str
    title: str
    size: int = 1024
    # Unconfirmed messages of a publisher, and the prefetch of a consumer. Without one, messages are transient.
    window: int = 0
    # Of publishers, and of consumers.
    clients: int = 1
    queues: int = 1
    nodes: int = 1
    through_follower: bool = False
    library: Literal["pika", "java"] | None = None
    # Measures the longest pause of confirms instead of a rate.
    kills_leader: bool = False
    # Instead of AMQP 0-9-1.
    protocol: Literal["stream", "stomp", "amqp10"] | None = None
    # Measures the memory of an idle connection instead of a rate.
    is_idle: bool = False
    # Measures how fast a stream is read after it was written.
    reads: bool = False

    @property
    def is_rate(self) -> bool:
        return not self.kills_leader and not self.is_idle

    def flags(self) -> list[str]:
        """Those that the generators for AMQP, STOMP and NATS have in common."""
        counts = {"size": self.size, "producers": self.clients, "consumers": self.clients, "queues": self.queues}
        if self.window:
            counts["confirm"] = self.window
        return [f"--{name}={count}" for name, count in counts.items()]


ROWS = (
    Row("transient-16", "16 B transient", size=16),
    Row("transient-1k", "1 KiB transient"),
    Row("durable", "durable, window 1,000", window=1000),
    Row("many-clients", "durable, window 1, 50 to 50 over 10 queues", window=1, clients=50, queues=10),
    Row("one-by-one", "durable, window 1", window=1),
    Row("pika", "the same with pika", window=1, library="pika"),
    Row("java", "the same with the Java client", window=1, library="java"),
    Row("stream-write-100", "stream protocol: writing 100 B", size=100, window=10_000, protocol="stream"),
    Row("stream-write-1k", "stream protocol: writing 1 KiB", window=10_000, protocol="stream"),
    Row("stream-read-100", "stream protocol: reading 100 B", size=100, window=10_000, protocol="stream", reads=True),
    Row("stream-read-1k", "stream protocol: reading 1 KiB", window=10_000, protocol="stream", reads=True),
    Row("stomp-16", "STOMP, 16 B transient", size=16, protocol="stomp"),
    Row("stomp-durable", "STOMP, durable, window 1,000", window=1000, protocol="stomp"),
    Row("stomp-idle", "STOMP: memory of an idle connection, bytes", protocol="stomp", is_idle=True),
    Row("amqp10-16", "AMQP 1.0, 16 B transient", size=16, protocol="amqp10"),
    Row("amqp10-durable", "AMQP 1.0, durable, window 1,000", window=1000, protocol="amqp10"),
    Row("amqp10-idle", "AMQP 1.0: memory of an idle connection, bytes", protocol="amqp10", is_idle=True),
    Row("replicated", "three replicas, window 1,000", window=1000, nodes=3),
    Row("replicated-one-by-one", "three replicas, window 1", window=1, nodes=3),
    Row("through-follower", "the same through a follower's node", window=1, nodes=3, through_follower=True),
    Row("failover", "the leader is killed: longest pause of confirms, ms", window=1, nodes=3, kills_leader=True),
)


@dataclasses.dataclass(frozen=True)
class Outcome:
    # Messages a second that were both confirmed and consumed, milliseconds of a pause, or bytes.
    figure: float
    # Of the whole run, with its warm-up.
    messages: int = 0

    @staticmethod
    def of_rates(summary: dict[str, Any], messages: int) -> "Outcome":
        rates = (summary["confirmed_per_s"], summary["consumed_per_s"])
        if not messages:
            raise RuntimeError(f"no message got through: {summary}")
        return Outcome(min(rate for rate in rates if rate is not None), messages)


def timing(seconds: float) -> list[str]:
    return [f"--warmup={WARMUP_SECONDS}", f"--seconds={seconds}"]


def delivery_flags(row: Row) -> list[str]:
    if row.window:
        return ["--persistent", f"--prefetch={row.window}", f"--ack-every={max(1, row.window // 10)}"]
    return ["--auto-ack"]


def load_amqp(generator: str, uri: str, row: Row, seconds: float) -> Outcome:
    """Empties the queues first, and leaves them behind."""
    if row.library:
        program = pika("confirm_each.py") if row.library == "pika" else java()
        summary = summary_of(*program, f"{uri}%2f", str(row.size), str(seconds), seconds=seconds + PATIENCE)
        return Outcome.of_rates(summary, summary["consumed"])
    flags = delivery_flags(row)
    if row.nodes > 1:
        flags.append("--queue-args=x-queue-type=quorum")
    command = [generator, "bench", "amqp", f"--uri={uri}", "--json", f"--name={PREFIX}", "--keep"]
    summary = summary_of(*command, *row.flags(), *flags, *timing(seconds), seconds=seconds + PATIENCE)
    return Outcome.of_rates(summary, summary["verdict"]["received"])


@dataclasses.dataclass(frozen=True)
class Listening:
    """A single broker that speaks AMQP 1.0, STOMP and the stream protocol."""

    uri: str
    stomp_port: int
    stream_port: int
    pid: int
    # The most messages that may wait for a STOMP consumer, beyond the window.
    stomp_backlog: int | None = None

    def load(self, generator: str, row: Row, seconds: float) -> Outcome:
        command = [generator, "bench", str(row.protocol), f"--uri={self.uri}", "--json", *timing(seconds)]
        if row.protocol == "stream":
            count = STREAM_BYTES // row.size
            command += [f"--port={self.stream_port}", f"--size={row.size}", f"--confirm={row.window}"]
            flags = [f"--messages={count}", "--backlog" if row.reads else "--consumers=0"]
            summary = summary_of(*command, *flags, seconds=PATIENCE)
            return Outcome(summary["consumed_per_s" if row.reads else "confirmed_per_s"], count)
        if row.protocol == "stomp":
            command.append(f"--port={self.stomp_port}")
            if self.stomp_backlog:
                command.append(f"--ahead={row.window + self.stomp_backlog}")
        if row.is_idle:
            flags = [f"--idle-connections={IDLE_CONNECTIONS}", f"--broker-pid={self.pid}"]
            return Outcome(summary_of(*command, *flags, seconds=seconds + PATIENCE)["rss_bytes_each"])
        summary = summary_of(*command, *row.flags(), *delivery_flags(row), seconds=seconds + PATIENCE)
        return Outcome.of_rates(summary, summary["verdict"]["received"])


def pika(program: str) -> list[str]:
    """The command that runs a program with pika."""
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


@functools.cache
def example(name: str) -> str:
    """The path of an example of crates/bench, which is built first."""
    build = ["cargo", "build", "--quiet", "--release", "--package=posthouse-bench", f"--example={name}"]
    output = subprocess.check_output([*build, "--message-format=json-render-diagnostics"], cwd=install.ROOT, text=True)
    [path] = filter(None, (json.loads(line).get("executable") for line in output.splitlines()))
    return str(path)
