"""A broker of a cluster, on a host of its own."""

import contextlib
import os
import pathlib
import shutil
import signal
import subprocess
from collections.abc import Callable, Sequence

import hosts
import pika
from checks import Failed, equal, true
from pika.adapters.utils.connection_workflow import AMQPConnectorException

LINKS, MQTT, STOMP, OPENWIRE, STREAM, KAFKA, HTTP = 25672, 1883, 61613, 61616, 5552, 9092, 15672
LISTENERS = {"amqp": 5672, "mqtt": MQTT, "stomp": STOMP, "stream": STREAM, "kafka": KAFKA, "http": HTTP}
# After which a client gives up its node.
SILENCE_SECONDS = 5
# How long anything may take that must happen. It promises no speed: the machine may be busy.
PATIENCE_SECONDS = 120
LOG_KEEP_BYTES = 8 << 20
SETTINGS = {
    "POSTHOUSE__AUTH__LOOPBACK_USERS": "",  # Clients are on another host.
    "POSTHOUSE__METRICS__LISTENERS": "off",
    # So small that faults meet checkpoints, reused files and copies of queues.
    "POSTHOUSE__LOG__FILE_SIZE": str(2 << 20),
    "POSTHOUSE__CLUSTER__LOG_KEEP": str(LOG_KEEP_BYTES),
    # A build with fail points answers this order, and then takes others on its standard input.
    "FAILPOINTS": f"probe=off;{os.environ.get('FAILPOINTS', '')}",
}
OUTPUT_BYTES = 4 << 20
# What a client gets when its node fails.
FAILURES = (pika.exceptions.AMQPError, AMQPConnectorException, OSError)


class Refused(Failed):
    """A command to a node has failed."""


class Node:
    """Nobody starts it again when it ends by itself: that is a failure, unless a fault awaits it."""

    def __init__(self, number: int, directory: pathlib.Path, founders: int, settings: dict[str, str]) -> None:
        self.founders, self.settings = founders, settings
        self.host, self.secret = hosts.Host(number, directory), directory / "secret"
        self.name, self.data = f"rabbit@host{number}", self.host.disk / "data"
        self.log = directory / f"log-{number}"
        self.log.touch()
        self.checked_bytes = 0
        # How often its disk has lost something.
        self.losses = 0
        self.is_standalone = False
        # Whether it is being decommissioned, and whether it was sent SIGKILL.
        self.is_leaving = self.is_killed = False
        self.binary = os.environ["POSTHOUSE"]
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def life(self) -> str:
        """A name that changes whenever messages which only this node has may be gone."""
        return f"{self.host.name}-{self.losses}"

    def start(self, binary: str | None = None, name: str | None = None, flags: Sequence[str] = ()) -> None:
        self.binary = binary or os.environ["POSTHOUSE"]
        peers = ",".join(f"{hosts.ADDRESS.format(peer)}:{LINKS}" for peer in range(1, self.founders + 1))
        member = ("--cluster", self.host.address, "--cluster-peers", peers, "--cluster-secret-file", str(self.secret))
        command = self.host.controlled(
            *(self.binary, "serve", "--data-dir", str(self.data), "--node-name", name or self.name),
            *(f"--{listener}={self.host.address}:{port}" for listener, port in LISTENERS.items()),
            # Earlier releases lack OpenWire.
            *([f"--openwire={self.host.address}:{OPENWIRE}"] if self.binary == os.environ["POSTHOUSE"] else []),
            *(*flags, *(() if self.is_standalone else member)),
        )
        with open(self.log, "a") as log:
            streams = {"stdin": subprocess.PIPE, "stdout": log, "stderr": log}
            self.process = subprocess.Popen(command, bufsize=0, env=os.environ | SETTINGS | self.settings, **streams)
        self.is_killed = False

    def has_fail_points(self) -> bool:
        return "fail point probe is set" in self.logged_since(0)

    def fail_at(self, point: str, action: str) -> None:
        self.process.stdin.write(f"{point}={action}\n".encode())

    def send(self, how: signal.Signals) -> None:
        self.check_running()
        self.is_killed = how == signal.SIGKILL
        self.process.send_signal(how)

    def kill(self) -> None:
        self.send(signal.SIGKILL)
        self.await_exit(-signal.SIGKILL)

    def stop(self) -> None:
        self.send(signal.SIGTERM)
        self.await_exit(0)

    def await_exit(self, code: int) -> None:
        equal(self.process.wait(PATIENCE_SECONDS), code, f"exit code of {self.name}")
        self.process = None

    def start_in_vain(self, reason: str, name: str | None = None) -> None:
        """Starts a node that must log this reason, and exit."""
        said = self.listen_for(reason)
        self.start(name=name)
        self.await_exit(1)
        true(said(), f"expected {self.name} to say why it exits: {reason}")

    def switch_off(self) -> None:
        """Ends the node in whatever state it is."""
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process = None

    def wipe(self) -> None:
        """The next start is that of a new node."""
        shutil.rmtree(self.data)
        self.losses += 1

    def copy_data(self, to: pathlib.Path) -> None:
        shutil.copytree(self.data, to, ignore=shutil.ignore_patterns("control.sock"))

    def await_replicas(self) -> None:
        """The others must not lose their data before a new node has everything."""
        self.ctl("join_cluster", "rabbit@host1")

    def check_running(self) -> None:
        if (process := self.process) and process.poll() is not None and not (self.is_leaving or self.is_killed):
            raise Failed(f"{self.name} has ended by itself, with exit code {process.returncode}")

    def check_log(self) -> None:
        """No thread has panicked, and no replica has differed. A long log is begun anew, and its last part is kept."""
        logged = self.logged_since(self.checked_bytes)
        true("panicked at" not in logged, f"{self.name} has panicked")
        true("replicas differ" not in logged, f"{self.name} has found replicas that differ")
        if self.log.stat().st_size > OUTPUT_BYTES:
            shutil.copy(self.log, self.log.with_suffix(".before"))
            os.truncate(self.log, 0)
        self.checked_bytes = self.log.stat().st_size

    def note(self, line: str) -> None:
        with open(self.log, "a") as log:
            print(f"=== {line}", file=log)

    def logged_since(self, position: int) -> str:
        with open(self.log, "rb") as log:
            log.seek(position)
            return log.read().decode(errors="replace")

    def listen_for(self, words: str) -> Callable[[], bool]:
        """Returns a test of whether the node has logged these words since now."""
        position = self.log.stat().st_size
        return lambda: words in self.logged_since(position)

    def memory_bytes(self) -> int:
        resident_pages = pathlib.Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]
        return int(resident_pages) * os.sysconf("SC_PAGE_SIZE")

    def ctl(self, *words: str) -> str:
        """What a command to the node prints."""
        command = self.host.inside(self.binary, "ctl", "--silent", "--data-dir", str(self.data), *words)
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        if done.returncode != 0:
            raise Refused(f"{' '.join(words)} at {self.name}: {done.stderr.strip()}")
        return done.stdout

    def passes(self, check: str) -> bool:
        with contextlib.suppress(Refused):
            self.ctl(check)
            return True
        return False

    def table(self, *words: str) -> list[list[str]]:
        return [line.split("\t") for line in self.ctl(*words).splitlines()]

    def connect(self, patient: bool = False) -> pika.BlockingConnection:
        return connect(self.host.address, patient)

    def serves(self) -> bool:
        with contextlib.suppress(*FAILURES), self.connect():
            return True
        return False


def cut_power(*nodes: Node) -> None:
    """Kills them at the same moment. Their disks lose what was not synced."""
    for node in nodes:
        node.send(signal.SIGKILL)
    for node in nodes:
        node.await_exit(-signal.SIGKILL)
    for node in nodes:
        node.host.drive.cut_power()


def connect(address: str, patient: bool = False) -> pika.BlockingConnection:
    """Unless it is patient, the client gives up a node that is silent or blocks it."""
    limits = {"heartbeat": 0} if patient else {"heartbeat": SILENCE_SECONDS, "blocked_connection_timeout": 30}
    parameters = pika.ConnectionParameters(address, socket_timeout=2, stack_timeout=5, **limits)
    try:
        return pika.BlockingConnection(parameters)
    except ValueError as error:  # pika's word for a connection that is reset just after it was accepted.
        if not isinstance(error.__context__, OSError):
            raise
        raise ConnectionResetError(str(error)) from error
