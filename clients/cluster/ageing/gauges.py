"""Measures running nodes from the outside, so that their own accounts need not be trusted."""

import collections
import contextlib
import os
import pathlib
from collections.abc import Iterator

from ageing.growth import CHECKPOINTS, DESCRIPTORS, DISK, MEMORY, OLDEST, STORES, THREADS, Sample
from nodes import Node


def files(directory: pathlib.Path) -> Iterator[tuple[str, int]]:
    """The names and sizes of those that are not deleted meanwhile."""
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                yield name, os.stat(os.path.join(folder, name)).st_size


def checkpoint_bytes(node: Node) -> int:
    """The length in the header of the newest checkpoint, because its file is padded."""
    while paths := list(node.data.glob("checkpoint-" + "?" * 16)):
        with contextlib.suppress(FileNotFoundError), max(paths).open("rb") as file:
            return int.from_bytes(file.read(32)[24:], "little")
    return 0


def measure(nodes: list[Node], stores: pathlib.Path) -> Sample:
    """Adds up the nodes, because leaders and clients move between them. The last node has the oldest process."""
    sample = collections.defaultdict[str, float](float)
    for node in nodes:
        assert node.process
        process = pathlib.Path(f"/proc/{node.process.pid}")
        status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
        # The pages of the binary, and the disk's reserve, would make any growth look smaller.
        memory = sum(int(status[part].split()[0]) for part in ("RssAnon", "VmSwap")) * 1024 / 1e6
        sample["life"], sample[OLDEST] = node.process.pid, memory
        sample[MEMORY] += memory
        sample[THREADS] += int(status["Threads"])
        sample[DESCRIPTORS] += len(os.listdir(process / "fd"))
        sample[DISK] += sum(size for name, size in files(node.data) if name != "RESERVE") / 1e6
        sample[CHECKPOINTS] += checkpoint_bytes(node) / 1e3
    return {**sample, STORES: sum(size for _, size in files(stores)) / 1e6}
