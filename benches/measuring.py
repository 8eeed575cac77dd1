"""Runs the load generator, and prints medians."""

import json
import statistics
import subprocess


def show(title: str, values: list[float], digits: int) -> None:
    least, median, most = (f"{pick(values):,.{digits}f}" for pick in (min, statistics.median, max))
    print(f"{title}: {median} ({least} - {most})", flush=True)


def bench(binary: str, uri: str, *arguments: str, protocol: str = "amqp") -> dict:
    """The summary of a run. Fails if a message was lost, repeated, reordered or damaged."""
    command = [binary, "bench", protocol, "--uri", uri, "--json", *arguments]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)} failed:\n{done.stderr[-2000:]}")
    return json.loads(done.stdout)
