"""A broker of a cluster, on a host of its own."""

import os
import shutil
import signal
import subprocess

import hosts
import pika

LINKS = 25672


class Node:
    """A node that a service manager starts again whenever it ends by itself."""

    def __init__(self, number, count, directory):
        self.host = hosts.Host(number, f"{directory}/{number}")
        self.name, self.data = f"rabbit@host{number}", str(self.host.disk / "data")
        self.log = open(f"{directory}/log-{number}", "w")
        self.process = None
        peers = ",".join(f"{hosts.ADDRESS.format(peer)}:{LINKS}" for peer in range(1, count + 1))
        self.arguments = [
            *("serve", "--data-dir", self.data, "--amqp", f"{self.host.address}:5672", "--node-name", self.name),
            *("--http", "off", "--metrics", "off", "--mqtt", "off"),
            *("--cluster", self.host.address, "--cluster-peers", peers),
            *("--cluster-secret-file", f"{directory}/secret"),
        ]

    def start(self, binary=None):
        environment = {**os.environ, "POSTHOUSE__AUTH__LOOPBACK_USERS": ""}  # Clients are on another host.
        command = self.host.inside(binary or os.environ["POSTHOUSE"], *self.arguments)
        self.process = subprocess.Popen(command, env=environment, stdout=self.log, stderr=self.log)

    def end(self, how):
        self.process.send_signal(how)
        self.process.wait()

    def start_if_ended(self):
        """Returns whether it had."""
        ended = self.process.poll() is not None
        if ended:
            self.start()
        return ended

    def begin_anew(self):
        """Loses its data, and returns as a new node."""
        self.end(signal.SIGKILL)
        shutil.rmtree(self.data)
        self.start()

    def await_replicas(self):
        """The others must not lose their data before a new node has everything."""
        self.ctl("join_cluster", "rabbit@host1")

    def ctl(self, *words):
        """What a command to the node prints."""
        command = self.host.inside(os.environ["POSTHOUSE"], "ctl", "--silent", "--data-dir", self.data, *words)
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, stderr=self.log, text=True).stdout

    def connect(self, heartbeat=5):
        parameters = pika.ConnectionParameters(
            self.host.address, socket_timeout=2, stack_timeout=5, blocked_connection_timeout=30, heartbeat=heartbeat
        )
        return pika.BlockingConnection(parameters)
