"""Brokers to test against: Posthouse, and RabbitMQ beside whatever else runs here."""

import contextlib
import functools
import os
import pathlib
import queue
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from typing import IO

import checks
from api import Api
from install import Problem

RABBITMQ_PACKAGES = {"/usr/lib/rabbitmq/bin/rabbitmq-server": "rabbitmq-server"}
LISTENING = re.compile(r"listening for AMQP 0-9-1 on (\S+:\d+)")
# Set to have every Posthouse be three nodes behind a load balancer.
IN_CLUSTER = "POSTHOUSE_TEST_CLUSTER"
POSTHOUSE_START_SECONDS = 60
RABBITMQ_START_SECONDS = 120
ACTIVEMQ_START_SECONDS = 120
ACTIVEMQ = pathlib.Path("/usr/share/activemq")
# Variables by which rabbitmqctl finds the RabbitMQ that was started last.
_rabbitmq_environment = {}
RABBITMQ_PLUGINS = (
    "rabbitmq_consistent_hash_exchange",
    "rabbitmq_jms_topic_exchange",
    "rabbitmq_random_exchange",
    "rabbitmq_recent_history_exchange",
    "rabbitmq_sharding",
    "rabbitmq_shovel",
)


@contextlib.contextmanager
def posthouse(binary, data=None, options=()):
    """A Posthouse on a free port; yields its URI.

    Without a data directory it gets a fresh one, which goes with it. Leaving the block sends
    SIGTERM, and the broker must then exit with 0 within 10 seconds.
    """
    with tempfile.TemporaryDirectory(prefix="posthouse-clients-") as directory, open(f"{directory}/log", "w+") as log:
        process, uri = start_posthouse(binary, data or f"{directory}/data", "127.0.0.1:0", log, *options)
        try:
            yield uri
        finally:
            code = stop_posthouse(process)
        if code != 0:
            raise Problem(f"the broker exited with {code} after SIGTERM; its log ends:\n{_tail(log)}")


@contextlib.contextmanager
def posthouse_with_api(binary, *options):
    """A Posthouse with a fresh data directory; yields its URI and the address of its HTTP API."""
    [port] = free_ports(1)
    api = f"127.0.0.1:{port}"
    with tempfile.TemporaryDirectory(prefix="posthouse-clients-") as directory, open(f"{directory}/log", "w+") as log:
        process, uri = start_posthouse(binary, f"{directory}/data", "127.0.0.1:0", log, "--http", api, *options)
        try:
            yield uri, api
        finally:
            stop_posthouse(process)


def start_posthouse(binary, data, address, log, *options):
    """Starts a Posthouse and waits until it listens; returns its process and its URI."""
    off = [word for flag in _default_listeners(binary) if flag not in options for word in (flag, "off")]
    arguments = [binary, "serve", "--data-dir", data, "--amqp", address, *options, *off]
    if IN_CLUSTER in os.environ:
        arguments = [sys.executable, pathlib.Path(__file__).with_name("balanced.py"), *arguments]
    directory = pathlib.Path(log.name).parent
    try:
        process = subprocess.Popen(
            arguments, cwd=directory, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, text=True
        )
    except OSError as error:
        raise Problem(f"cannot start {binary}: {error}") from None
    try:
        return process, f"amqp://guest:guest@{_address(process, log)}/"
    except Problem:
        process.kill()
        raise


@functools.cache
def _default_listeners(binary):
    """The flags of what listens unasked, on default ports, which are for programs that know no others.

    Earlier builds have fewer of them.
    """
    usage = subprocess.run([binary, "serve", "--help"], stdin=subprocess.DEVNULL, capture_output=True, text=True).stdout
    return [flag for flag in ("--mqtt", "--web-mqtt", "--http", "--metrics") if f"{flag} " in usage]


def stop_posthouse(process):
    """Sends SIGTERM; returns the exit code, which must come within 10 seconds."""
    process.send_signal(signal.SIGTERM)
    try:
        return process.wait(10)
    except subprocess.TimeoutExpired:
        process.kill()
        raise Problem("the broker did not stop within 10 s of SIGTERM") from None


def _address(process, log):
    lines = queue.Queue()

    def read():  # Also drains the pipe afterwards, so that the broker never blocks on it.
        for line in process.stdout:
            lines.put(line)
        lines.put(None)

    threading.Thread(target=read, daemon=True).start()
    while True:
        try:
            line = lines.get(timeout=POSTHOUSE_START_SECONDS)
        except queue.Empty:
            raise Problem(f"the broker did not say within {POSTHOUSE_START_SECONDS} s where it listens") from None
        if line is None:
            raise Problem(f"the broker ended before it listened; its log ends:\n{_tail(log)}")
        if found := LISTENING.search(line):
            return found[1]


def _tail(log):
    log.seek(0)
    return "".join(log.readlines()[-20:])


@contextlib.contextmanager
def rabbitmq(root=pathlib.Path("/"), settings="", plugins=RABBITMQ_PLUGINS):
    """A RabbitMQ on free ports, with its own epmd and all of its files in a temporary directory.

    `root` is the folder into which its packages are unpacked: this machine's root when they are installed.
    `settings` are lines for its rabbitmq.conf. The usual `plugins` bring further exchange types and the shovel.
    """
    with rabbitmq_cluster(1, root, settings, plugins) as uri:
        yield uri


@contextlib.contextmanager
def rabbitmq_with_api(
    root: pathlib.Path = pathlib.Path("/"), settings: str = "", plugins: Sequence[str] = ("rabbitmq_shovel",)
) -> Iterator[tuple[str, str]]:
    """A RabbitMQ with management beside these plugins; yields its URI and the address of its HTTP API."""
    [port] = free_ports(1)
    settings += f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {port}\ncollect_statistics_interval = 500\n"
    with rabbitmq(root, settings, ("rabbitmq_management", *plugins)) as uri:
        api = Api(f"127.0.0.1:{port}")
        # RabbitMQ 4 answers 500 at first.
        checks.until(
            lambda: listens(port) and api.call("GET", "overview")[0] == 200, "the API answers", RABBITMQ_START_SECONDS
        )
        yield uri, api.address


@contextlib.contextmanager
def rabbitmq_cluster(
    count: int, root: pathlib.Path = pathlib.Path("/"), settings: str = "", plugins: Sequence[str] = RABBITMQ_PLUGINS
) -> Iterator[str]:
    """Like `rabbitmq`, with several nodes; yields the URI of the first."""
    with rabbitmq_nodes(count, root, settings, plugins) as nodes:
        yield nodes[0].uri


class RabbitmqNode:
    """A node of RabbitMQ that can be killed and started again. It ends with `stack`."""

    def __init__(self, environment: dict[str, str], log: IO[str], stack: contextlib.ExitStack) -> None:
        self._environment, self._log, self._stack = environment, log, stack
        self._port = int(environment["RABBITMQ_NODE_PORT"])
        self.uri = f"amqp://guest:guest@127.0.0.1:{self._port}/"
        self.start()

    def start(self) -> None:
        self.started_at = time.monotonic()
        self._server = self._stack.enter_context(_group(["rabbitmq-server"], self._environment, self._log))
        _wait_for_amqp(self._server, self._port, self._log)
        # That of Erlang's machine, which is a child of the script.
        self.pid = int(pathlib.Path(self._environment["RABBITMQ_PID_FILE"]).read_text())

    def kill(self) -> None:
        if self._server.poll() is None:
            os.kill(self.pid, signal.SIGKILL)
            self._server.wait()


@contextlib.contextmanager
def rabbitmq_nodes(
    count: int, root: pathlib.Path, settings: str, plugins: Sequence[str]
) -> Iterator[list[RabbitmqNode]]:
    """Like `rabbitmq_cluster`; yields all nodes."""
    with tempfile.TemporaryDirectory(prefix="rabbitmq-compare-") as directory, contextlib.ExitStack() as stack:
        epmd, *ports = free_ports(1 + 2 * count)
        if count > 1:
            settings += "\ncluster_formation.peer_discovery_backend = classic_config\n"
            settings += f"cluster_formation.classic_config.nodes.1 = compare{ports[0]}@localhost\n"
        pathlib.Path(f"{directory}/rabbitmq.conf").write_text(settings)
        pathlib.Path(f"{directory}/plugins").write_text(f"[{','.join(plugins)}].")
        log = stack.enter_context(open(f"{directory}/output", "w+"))
        nodes = [_rabbitmq_node(root, directory, epmd, *ports[at : at + 2]) for at in range(0, len(ports), 2)]
        _rabbitmq_environment.update(nodes[0])
        stack.enter_context(_group(["epmd", "-port", str(epmd), "-address", "127.0.0.1"], nodes[0], log))
        yield [RabbitmqNode(environment, log, stack) for environment in nodes]


def _rabbitmq_node(root: pathlib.Path, directory: str, epmd: int, amqp: int, distribution: int) -> dict[str, str]:
    """The environment of a node with these ports."""
    [erlang] = root.glob("usr/lib/erlang/erts-*/bin")
    return {
        **os.environ,
        "PATH": f"{root / 'usr/lib/rabbitmq/bin'}:{erlang}:{os.environ['PATH']}",
        "HOME": directory,
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": str(epmd),
        "RABBITMQ_CONF_ENV_FILE": f"{directory}/none",
        "RABBITMQ_CONFIG_FILE": f"{directory}/rabbitmq.conf",
        "RABBITMQ_DIST_PORT": str(distribution),
        "RABBITMQ_ENABLED_PLUGINS_FILE": f"{directory}/plugins",
        "RABBITMQ_LOG_BASE": f"{directory}/log",
        "RABBITMQ_MNESIA_BASE": f"{directory}/mnesia",
        "RABBITMQ_NODENAME": f"compare{amqp}@localhost",
        "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
        "RABBITMQ_NODE_PORT": str(amqp),
        "RABBITMQ_PID_FILE": f"{directory}/{amqp}.pid",
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}"
        " -osiris replica_use_hostname_from_nodename true",
    }


@contextlib.contextmanager
def mosquitto(settings: str) -> Iterator[int]:
    """Debian's Mosquitto with these lines of configuration, on a free port, which it yields."""
    [port] = free_ports(1)
    with tempfile.NamedTemporaryFile("w", suffix=".conf") as file:
        file.write(f"listener {port} 127.0.0.1\n{settings}")
        file.flush()
        environment = {**os.environ, "PATH": f"{os.environ['PATH']}:/usr/sbin"}
        process = subprocess.Popen(["mosquitto", "-c", file.name], env=environment)
        try:
            checks.until(lambda: listens(port), "Mosquitto listens")
            yield port
        finally:
            process.terminate()
            process.wait()


@contextlib.contextmanager
def activemq() -> Iterator[int]:
    """Debian's ActiveMQ with its messages in memory and STOMP on a free port, which it yields."""
    [port] = free_ports(1)
    broker = f"broker:(stomp://127.0.0.1:{port})/localhost?persistent=false&useJmx=false&schedulerSupport=true"
    with tempfile.TemporaryDirectory(prefix="activemq-") as directory, open(f"{directory}/output", "w+") as log:
        places = [f"-Dactivemq.home={ACTIVEMQ}", *(f"-Dactivemq.{kind}={directory}" for kind in ("base", "conf", "data"))]
        java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", *places, "-jar", ACTIVEMQ / "bin/activemq.jar"]
        with _group([*java, "start", broker], os.environ, log) as process:
            checks.until(lambda: process.poll() is not None or listens(port), "ActiveMQ listens", ACTIVEMQ_START_SECONDS)
            if process.poll() is not None:
                raise Problem(f"ActiveMQ ended before it listened; its output ends:\n{_tail(log)}")
            yield port


def rabbitmqctl(*words, program="rabbitmqctl"):
    """What a command to the RabbitMQ that was started here says."""
    done = subprocess.run(
        [program, *words],
        env=_rabbitmq_environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    if done.returncode != 0:
        raise Problem(f"{program} {words[0]} failed with exit code {done.returncode}: {done.stdout}")
    return done.stdout


@contextlib.contextmanager
def _group(arguments, environment, log):
    """A program with all of its children in a process group of their own, which is ended with it."""
    process = subprocess.Popen(
        arguments, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
    )
    try:
        yield process
    finally:
        for signal_number, seconds in ((signal.SIGTERM, 15), (signal.SIGKILL, 5)):
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal_number)
            deadline = time.monotonic() + seconds
            while _alive(process) and time.monotonic() < deadline:
                time.sleep(0.05)


def _alive(process):
    """Whether anything of the process group is left."""
    process.poll()
    try:
        os.killpg(process.pid, 0)
    except ProcessLookupError:
        return False
    return True


def listens(port):
    """Whether something accepts connections on this port."""
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=5):
        return True
    return False


def free_ports(count):
    """Ports of the loopback interface on which nothing listened a moment ago.

    The system gives none of them to whoever asks for any port, as brokers and clients do meanwhile. Neither does this
    function in any program until the present one ends, so a broker that is stopped can start again on its ports.
    """
    free = []
    # Browsers and Node's WebSocket refuse some ports, of which 10080 is the highest.
    for port in random.sample(range(10_081, 32_768), 1_000):
        with contextlib.suppress(OSError), socket.socket() as listener:
            listener.bind(("127.0.0.1", port))
            _reserve(port)
            free.append(port)
        if len(free) == count:
            return free
    raise Problem(f"expected {count} free ports")


def _reserve(port: int) -> None:
    """Holds a name in the abstract namespace of Unix sockets. Raises OSError if any program holds it already."""
    with socket.socket(socket.AF_UNIX) as name:
        name.bind(f"\0posthouse-test-port-{port}")
        name.detach()


def _wait_for_amqp(server, port, log):
    deadline = time.monotonic() + RABBITMQ_START_SECONDS
    while time.monotonic() < deadline:
        if server.poll() is not None:
            raise Problem(f"RabbitMQ ended before it listened; its output ends:\n{_tail(log)}")
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=5) as probe:
            probe.sendall(b"AMQP\x00\x00\x09\x01")
            if probe.recv(1):
                return
        time.sleep(0.1)
    raise Problem(f"RabbitMQ did not listen within {RABBITMQ_START_SECONDS} s; its output ends:\n{_tail(log)}")
