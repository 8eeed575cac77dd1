"""Runs the programs in `examples/` and checks that each prints what stands at its top.

    examples/check.py               with posthouse's binary in POSTHOUSE

Starts PostgreSQL and the broker itself, with the HTTP API on a port that is known.
"""

import os
import re
import subprocess
import sys
import tempfile

import brokers
import checks
import install
import postgres
from api import Api

EXAMPLES = install.ROOT / "examples"


def scenario(path, environment):
    """The check of one example."""

    def runs():
        interpreter = [sys.executable] if path.suffix == ".py" else ["sh"]
        done = subprocess.run(
            [*interpreter, path], env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=30
        )
        checks.equal(done.returncode, 0, f"exit code, after {done.stderr!r}")
        checks.equal(done.stdout, promised(path), "output")

    runs.__name__ = path.name
    return runs


def promised(path):
    """The indented lines of its docstring, or of its first comment."""
    text = path.read_text()
    head = text.split('"""')[1] if path.suffix == ".py" else re.sub("^# ?", "", text, flags=re.MULTILINE).split("set -eu")[0]
    return "".join(re.findall(r"^    (.*\n)", head, re.MULTILINE))


def main():
    programs = sorted(path for path in EXAMPLES.iterdir() if path.suffix in {".py", ".sh"})
    checks.equal(len(programs), 11, "examples")
    with postgres.server() as database, tempfile.NamedTemporaryFile("w", suffix=".toml") as settings:
        print(f'[database.shop]\nurl = "{database}"', file=settings, flush=True)
        mqtt, kafka = (f"127.0.0.1:{port}" for port in brokers.free_ports(2))
        options = ["--config", settings.name, "--mqtt", mqtt, "--kafka", kafka]
        with brokers.posthouse_with_api(os.environ["POSTHOUSE"], *options) as (uri, api):
            checks.until(lambda: Api(api).get("databases/shop")["state"] == "running", "the database", seconds=60)
            addresses = {"AMQP_URI": uri, "POSTHOUSE_API": f"http://guest:guest@{api}/api", "DATABASE_URL": database}
            addresses |= {"MQTT_ADDRESS": mqtt, "KAFKA_ADDRESS": kafka}
            checks.run(*(scenario(path, {**os.environ, **addresses}) for path in programs))


if __name__ == "__main__":
    main()
