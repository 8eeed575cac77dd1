"""A Posthouse that keeps its ports while it is a broker, a standby, and a broker again."""

import contextlib
import json
import pathlib
import subprocess
import time
from collections.abc import Iterator
from typing import Any

import brokers
import checks
from api import Api

PATIENCE = 120


class Site:
    """Its data, its log and the password of its primary's user are in a directory of its own."""

    def __init__(self, binary: str, directory: pathlib.Path) -> None:
        directory.mkdir()
        self.binary, self.directory, self.data = binary, directory, directory / "data"
        self._amqp, http = (f"127.0.0.1:{port}" for port in brokers.free_ports(2))
        # Without a virtual host.
        self.uri, self.api = f"amqp://guest:guest@{self._amqp}/", Api(http)
        self.pid = 0

    @contextlib.contextmanager
    def running(self, *options: str) -> Iterator[None]:
        """Runs the program until the block is left."""
        command = [self.binary, "serve", "--data-dir", str(self.data), "--amqp", self._amqp, "--http", self.api.address]
        command += ["--mqtt", "off", "--web-mqtt", "off", "--metrics", "off", *options]
        with (self.directory / "log").open("a") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.pid = process.pid
        try:
            checks.until(lambda: self._run("status").returncode == 0, f"{self.directory.name} has started", PATIENCE)
            yield
        finally:
            code = brokers.stop_posthouse(process)
        checks.equal(code, 0, f"exit code of {self.directory.name}")

    @contextlib.contextmanager
    def following(self, api: str) -> Iterator[None]:
        """Runs it as the standby of a broker that has had `allow_standby`, and waits until it has caught up."""
        password, settings = self.directory / "password", self.directory / "standby.toml"
        password.write_text("secret\n")
        settings.write_text(f"[standby]\npassword_file = {json.dumps(str(password))}\n")
        with self.running("--config", str(settings), "--standby-of", f"http://{api}"):
            self.await_caught_up()
            yield

    def allow_standby(self) -> None:
        self.ctl("add_user", "standby", "secret")
        self.ctl("set_user_tags", "standby", "standby")

    def _run(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [self.binary, "ctl", "--data-dir", str(self.data), *words]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)

    def ctl(self, *words: str) -> str:
        ended = self._run(*words)
        checks.true(ended.returncode == 0, f"ctl {words[0]} has failed: {ended.stderr}")
        return ended.stdout

    def status(self) -> dict[str, Any]:
        row: dict[str, Any] = json.loads(self.ctl("standby_status", "--formatter", "json"))[0]
        return row

    def await_caught_up(self) -> None:
        began = time.monotonic()

        def has_all() -> bool:
            waited, row = time.monotonic() - began, self.status()
            return bool(row["state"] == "following" and row["lag_seconds"] < waited)

        checks.until(has_all, f"{self.directory.name} has caught up", PATIENCE)
