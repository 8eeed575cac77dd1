"""Hosts of a test: network namespaces that are connected with each other, on a disk of their own in memory.

Everything is in namespaces of this process. So the machine's own network and mounts stay as they are, and nothing is
left of the hosts when the process has ended, however it does.
"""

import contextlib
import mmap
import os
import pathlib
import struct
import subprocess
import sys
from collections.abc import Iterator

from drives import Drive, run

# For tests of networks, by RFC 2544: no real host has such an address.
ADDRESS = "198.18.0.{}"
OWN_NUMBER = 254
NOBODY = "02:00:00:00:00:01"
ISOLATED = "POSTHOUSE_ISOLATED"
MACHINE = "machine.so"
# The `struct controls` of machine.c.
CONTROLS = struct.Struct("qq")


def isolate():
    """Begins this program anew in namespaces of its own, where it may do what only root may."""
    if ISOLATED in os.environ:
        return
    as_root = [] if os.geteuid() == 0 else ["--user", "--map-root-user"]
    command = ["unshare", *as_root, "--net", "--mount", sys.executable, *sys.argv]
    os.environ[ISOLATED] = "1"
    os.execvp(command[0], command)


def connect():
    """Makes the network that hosts are connected with, and this program with them."""
    run("mount", "--make-rprivate", "/")
    if not os.access("/run", os.W_OK):
        run("mount", "-t", "tmpfs", "run", "/run")
    pathlib.Path("/run/netns").mkdir(exist_ok=True)
    run("mount", "-t", "tmpfs", "hosts", "/run/netns")
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "switch", "type", "bridge")
    run("ip", "address", "add", f"{ADDRESS.format(OWN_NUMBER)}/24", "dev", "switch")
    run("ip", "link", "set", "switch", "up")


def build_machine(directory: pathlib.Path) -> None:
    """Compiles the library by which the hosts in this directory control clocks and syncs."""
    source = pathlib.Path(__file__).with_name("machine.c")
    run("cc", "-shared", "-fPIC", "-O2", "-Wall", "-o", directory / MACHINE, source, "-ldl")


class Host:
    """A machine with an address, a disk and a clock."""

    def __init__(self, number: int, directory: pathlib.Path) -> None:
        self.name, self.address, self.disk = f"host{number}", ADDRESS.format(number), directory / f"disk-{number}"
        self.machine, self.controls = directory / MACHINE, directory / f"controls-{number}"
        self.controls.write_bytes(CONTROLS.pack(0, 0))
        self.drive = Drive(self.disk)
        run("ip", "netns", "add", self.name)
        run("ip", "link", "add", self.name, "type", "veth", "peer", "name", "eth0", "netns", self.name)
        run("ip", "link", "set", self.name, "master", "switch", "up")
        self.run("ip", "address", "add", f"{self.address}/24", "dev", "eth0")
        self.run("ip", "link", "set", "lo", "up")
        self.run("ip", "link", "set", "eth0", "up")

    def close(self):
        """Gives up the disk, which nothing uses any more."""
        self.drive.close()

    def inside(self, *command):
        """The command that runs this one on the host."""
        return ["ip", "netns", "exec", self.name, *command]

    def run(self, *command):
        run(*self.inside(*command))

    def controlled(self, *command: str) -> list[str]:
        """The command that runs this one on the host, subject to `altered`."""
        # `inside` would copy the mounts, and so keep the disks that power cuts have replaced.
        enter = ["nsenter", f"--net=/run/netns/{self.name}"]
        return [*enter, "env", f"LD_PRELOAD={self.machine}", f"MACHINE_CONTROLS={self.controls}", *command]

    @contextlib.contextmanager
    def altered(self, clock_ahead_s: int = 0, sync_delay_ms: int = 0) -> Iterator[None]:
        """Meanwhile the host's clock is wrong, or its disk is slow."""
        self.alter(clock_ahead_s, sync_delay_ms)
        try:
            yield
        finally:
            self.alter()

    def alter(self, clock_ahead_s: int = 0, sync_delay_ms: int = 0) -> None:
        # Processes have mapped the file. A write could show them half of a number, and a store of a word cannot.
        with open(self.controls, "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
            with memoryview(mapped).cast("q") as controls:
                controls[0], controls[1] = clock_ahead_s, sync_delay_ms

    @contextlib.contextmanager
    def silent_towards(self, others):
        """Meanwhile these hosts get nothing from this one, which still hears them."""
        for other in others:  # Their packets go to a hardware address that does not exist.
            self.run("ip", "neighbour", "replace", other.address, "lladdr", NOBODY, "dev", "eth0", "nud", "permanent")
        try:
            yield
        finally:
            for other in others:
                self.run("ip", "neighbour", "delete", other.address, "dev", "eth0")

    @contextlib.contextmanager
    def slow(self, rate):
        """Meanwhile the host sends no faster than this, to anyone."""
        self.run("tc", "qdisc", "add", "dev", "eth0", "root", "handle", "1:", "htb", "default", "1")
        self.run("tc", "class", "add", "dev", "eth0", "parent", "1:", "classid", "1:1", "htb", "rate", rate)
        try:
            yield
        finally:
            self.run("tc", "qdisc", "delete", "dev", "eth0", "root")

    def reset_connections(self, other, port="*"):
        """Breaks what connects the host with another one, or with one port of it, at this moment."""
        command = self.inside("ss", "--kill", "--tcp", "dst", f"{other.address}:{port}")
        subprocess.run(command, check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
