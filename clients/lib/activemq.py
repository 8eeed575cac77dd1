"""ActiveMQ Classic and ActiveMQ Artemis, with AMQP 1.0 and STOMP on free ports. Both accept any login.

    lib/activemq.py activemq|artemis PROGRAM [ARGUMENT...]

The program finds the broker by the variables AMQP_URI and STOMP_ADDRESS, and Classic also by OPENWIRE_URI, as with
`listening.py`. ORIGINAL_BROKER has the first argument.
"""

import contextlib
import os
import pathlib
import subprocess
import sys
import tempfile
from collections.abc import Iterator

import apache_kafka
import brokers
import checks
import compiled
import install

SOURCES = pathlib.Path(__file__).with_name("activemq-brokers")
MAIN_CLASSES = {"activemq": "Classic", "artemis": "Artemis"}
PATIENCE_SECONDS = 300


def class_path(kind: str) -> str:
    """Fetches and compiles a broker, with `mvn` and `javac`."""
    source, libraries = SOURCES / f"{MAIN_CLASSES[kind]}.java", compiled.TARGET / f"{kind}-libraries"
    return compiled.build_class(source, source.with_suffix(".xml"), libraries)


def build(kind: str) -> list[str]:
    """Returns the command that runs a broker, which it builds first."""
    return apache_kafka.java(MAIN_CLASSES[kind], class_path(kind))


@contextlib.contextmanager
def running(kind: str, directory: str, addresses: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    """A broker with its files in the directory. The addresses are those of AMQP, STOMP and, in Classic, OpenWire."""
    log = pathlib.Path(directory, "output")
    with (
        log.open("w") as output,
        subprocess.Popen(
            [*build(kind), *addresses], cwd=directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output
        ) as process,
    ):
        try:
            checks.until(
                lambda: process.poll() is not None or "ready" in log.read_text().splitlines(),
                f"{kind} is ready",
                PATIENCE_SECONDS,
            )
            if process.poll() is not None:
                raise install.Problem(f"{kind} ended before it was ready:\n{log.read_text()[-4000:]}")
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def broker(kind: str = "activemq") -> Iterator[dict[str, str]]:
    """A broker with its files in a temporary directory. Yields the variables by which a program finds it."""
    amqp, stomp, openwire = addresses = [f"127.0.0.1:{port}" for port in brokers.free_ports(3)]
    variables = {"AMQP_URI": f"amqp://guest:guest@{amqp}", "STOMP_ADDRESS": stomp, "ORIGINAL_BROKER": kind}
    with tempfile.TemporaryDirectory(prefix=f"{kind}-") as directory, running(kind, directory, addresses):
        yield variables | ({"OPENWIRE_URI": f"tcp://{openwire}"} if kind == "activemq" else {})


def main() -> int:
    with broker(sys.argv[1]) as variables:
        return subprocess.run(sys.argv[2:], env=os.environ | variables).returncode


if __name__ == "__main__":
    sys.exit(main())
