"""Plays the conversations beside to Mosquitto and to Posthouse, and compares what they answer.

    mqtt/compare.py [NAME] [--show]     only those whose name contains NAME; with what Mosquitto answers

With posthouse's binary in POSTHOUSE. Where the two differ, differences.toml must say why.
"""

import contextlib
import functools
import os
import pathlib
import sys
import tempfile
import tomllib
import traceback

import brokers
import install

sys.path.append(str(install.CLIENTS / "compare"))
from comparing import SCRIPT_FAILED  # noqa: E402
from conversations import CONVERSATIONS, Talk  # noqa: E402
from playing import play  # noqa: E402

DECLARED = pathlib.Path(__file__).parent / "differences.toml"
# Overlapping subscriptions bring a message once, as the specifications want.
SETTINGS = "allow_anonymous true\nallow_duplicate_messages false\nlog_type none\n"


@contextlib.contextmanager
def posthouse():
    """Posthouse on a free port, which it yields."""
    [port] = brokers.free_ports(1)
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/log", "w+") as log:
        options = ["--mqtt", f"127.0.0.1:{port}", "--storage", "memory"]
        process, _ = brokers.start_posthouse(os.environ["POSTHOUSE"], f"{directory}/data", "127.0.0.1:0", log, *options)
        try:
            yield port
        finally:
            brokers.stop_posthouse(process)


def transcript(name, port):
    """Holds one conversation and returns its lines; a script that fails is a line too."""
    script, version = CONVERSATIONS[name]
    talk = Talk(name, port, version)
    try:
        script(talk)
    except Exception:
        talk.lines.append(f"{SCRIPT_FAILED} {traceback.format_exc()}")
    return talk.lines


def main():
    differences = tomllib.loads(DECLARED.read_text())["difference"]
    with brokers.mosquitto(SETTINGS) as known, posthouse() as other:
        answers = (functools.partial(transcript, port=port) for port in (known, other))
        # One after the other: the topics are the same for all versions.
        return 1 if play(CONVERSATIONS, "Mosquitto", *answers, differences) else 0


sys.exit(main())
