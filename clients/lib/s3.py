"""SeaweedFS as an S3 server, behind a relay that delays, slows or fails its requests."""

import contextlib
import os
import pathlib
import re
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from typing import Literal

import brokers
import checks
import conda
from relay import Relay

KEY_ID, SECRET, BUCKET = "test", "a-secret-for-s3", "streams"
LOGIN = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET}
PORTS = [f"{part}.{port}" for part in ("s3", "master", "volume", "filer") for port in ("port", "port.grpc")]
REQUEST = re.compile(rb"(GET|PUT|POST|HEAD|DELETE) (/[^ ?]*)")
START_SECONDS = 120
# A limited rate makes up for so much idle time, because no sleep is exact.
BURST_SECONDS = 0.005
# Runs a server until its standard input ends, as it does when this program ends in any way.
WATCHED = '"$@" >log 2>&1 & read -r _; kill -KILL $!; wait'

# Connections are closed without an answer, or their requests arrive only afterwards.
Outage = Literal["closed", "silent"]


class Store:
    def __init__(self, address: str, port: int, watcher: int) -> None:
        self.delay_seconds = 0.0
        # Of all answers together.
        self.bytes_per_second: int | None = None
        self._watcher, self._pacing, self._busy_until = watcher, threading.Lock(), 0.0
        self.outage: Outage | None = None
        self.disturbed_requests = self.served_bytes = 0
        self.written_paths: set[str] = set()
        relay = Relay((address, 0), [("127.0.0.1", port)], lambda _: self._observe, self._pace)
        self.endpoint = f"http://{address}:{relay.address[1]}"
        # With these variables a broker tiers its streams to this server.
        self.settings = LOGIN | {
            "POSTHOUSE__S3__ENDPOINT": self.endpoint,
            "POSTHOUSE__S3__CREDENTIALS": "environment",
            "POSTHOUSE__TIERING__TO": f"s3://{BUCKET}/tiered",
        }

    def pid(self) -> int:
        return int(pathlib.Path(f"/proc/{self._watcher}/task/{self._watcher}/children").read_text())

    def _pace(self, data: bytes) -> None:
        with self._pacing:
            self.served_bytes += len(data)
        if rate := self.bytes_per_second:
            with self._pacing:
                now = time.monotonic()
                self._busy_until = due = max(self._busy_until, now - BURST_SECONDS) + len(data) / rate
            if due > now + BURST_SECONDS:
                time.sleep(due - now)

    def _observe(self, data: bytes) -> None:
        if request := REQUEST.match(data):
            self.disturbed_requests += bool(self.outage)
            if request[1] == b"PUT":
                self.written_paths.add(request[2].decode())
            time.sleep(self.delay_seconds)
        if self.outage == "closed":
            raise ConnectionResetError
        while self.outage:
            time.sleep(0.1)

    @contextlib.contextmanager
    def failing(self, outage: Outage) -> Iterator[None]:
        self.outage, self.disturbed_requests = outage, 0
        try:
            yield
        finally:
            self.outage = None


@contextlib.contextmanager
def serving(address: str = "127.0.0.1") -> Iterator[Store]:
    """An empty server, which makes a bucket when that is first written to. Its relay listens on this address."""
    ports = brokers.free_ports(len(PORTS))
    command = [
        *("sh", "-c", WATCHED, "sh", conda.seaweedfs(), "server", "-dir=.", "-ip=127.0.0.1", "-s3"),
        *("-s3.port.iceberg=0", "-master.telemetry=false", "-master.volumeSizeLimitMB=1024", "-volume.max=1000"),
        "-volume.minFreeSpace=256MiB",  # By default it refuses writes when a hundredth of the disk is left.
        *(f"-{name}={port}" for name, port in zip(PORTS, ports, strict=True)),
    ]
    with (
        tempfile.TemporaryDirectory(prefix="posthouse-s3-") as directory,
        subprocess.Popen(command, cwd=directory, env=os.environ | LOGIN, stdin=subprocess.PIPE) as watcher,
    ):
        checks.until(lambda: brokers.listens(ports[0]), "SeaweedFS listens", START_SECONDS)
        yield Store(address, ports[0], watcher.pid)
