"""Disturbs a cluster in every way that machines and networks do, while clients publish to a quorum queue and a stream,
and consume from both. Checks that nothing confirmed is lost, that whatever comes twice says so, that a reader gets each
offset of the stream once and in order, and that nobody has to help.

    clients/cluster/faults.py [--rounds N] [--seed N]     with the broker's binary in POSTHOUSE,
                                                          and another release in POSTHOUSE_EARLIER, if there is one

Prints the seed, and after each fault the longest time in which no publisher got a confirm.
"""

import argparse
import contextlib
import os
import pathlib
import random
import signal
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "lib"))
import hosts  # noqa: E402
from checks import equal, true  # noqa: E402
from nodes import Node  # noqa: E402
from work import KEPT, QUEUE, Clients, declare  # noqa: E402

COUNT = 3
PAUSE_SECONDS = 3
LEADER_SECONDS = 60


def killed(node, others, choose):
    node.end(signal.SIGKILL)
    time.sleep(choose.uniform(0, PAUSE_SECONDS))
    node.start()


def power_cut(node, others, choose):
    """Of all machines at once."""
    for each in [node, *others]:
        each.end(signal.SIGKILL)
    for each in [node, *others]:
        each.start()


def stopped(node, others, choose):
    node.end(signal.SIGTERM)
    time.sleep(choose.uniform(0, PAUSE_SECONDS))
    node.start()


def paused(node, others, choose):
    node.process.send_signal(signal.SIGSTOP)
    time.sleep(PAUSE_SECONDS)
    node.process.send_signal(signal.SIGCONT)


def loses_its_data(node, others, choose):
    node.begin_anew()


def cut_off(node, others, choose):
    """Clients still reach it."""
    with contextlib.ExitStack() as cuts:
        cuts.enter_context(node.host.silent_towards([other.host for other in others]))
        for other in others:
            cuts.enter_context(other.host.silent_towards([node.host]))
        time.sleep(PAUSE_SECONDS)


def not_heard(node, others, choose):
    with node.host.silent_towards([other.host for other in others]):
        time.sleep(PAUSE_SECONDS)


def deaf(node, others, choose):
    with contextlib.ExitStack() as cuts:
        for other in others:
            cuts.enter_context(other.host.silent_towards([node.host]))
        time.sleep(PAUSE_SECONDS)


def cut_from_one(node, others, choose):
    """The third node reaches both."""
    other = choose.choice(others)
    with node.host.silent_towards([other.host]), other.host.silent_towards([node.host]):
        time.sleep(PAUSE_SECONDS)


def loses_packets(node, others, choose):
    for _ in range(10):
        with node.host.silent_towards([other.host for other in others]):
            time.sleep(choose.uniform(0, 0.2))
        time.sleep(choose.uniform(0, 0.2))


def slow_link(node, others, choose):
    with node.host.slow("2mbit"):
        time.sleep(PAUSE_SECONDS)


def connections_reset(node, others, choose):
    for _ in range(10):
        node.host.reset_connections(choose.choice(others).host)
        time.sleep(choose.uniform(0, 0.3))


def disk_full(node, others, choose):
    with node.host.full_disk():
        time.sleep(PAUSE_SECONDS)


def other_release(node, others, choose):
    node.end(signal.SIGTERM)
    node.start(os.environ["POSTHOUSE_EARLIER"])
    time.sleep(PAUSE_SECONDS)
    node.end(signal.SIGTERM)
    node.start()


FAULTS = [
    killed,
    power_cut,
    stopped,
    paused,
    loses_its_data,
    cut_off,
    not_heard,
    deaf,
    cut_from_one,
    loses_packets,
    slow_link,
    connections_reset,
    disk_full,
]
if "POSTHOUSE_EARLIER" in os.environ:
    FAULTS.append(other_release)


def leader(nodes, queue):
    """The node that leads a queue, when there is one."""
    nodes[0].ctl("await_online_nodes", str(COUNT))
    while True:
        names = dict(line.split("\t") for line in nodes[0].ctl("list_queues", "name", "node").splitlines())
        for node in nodes:
            if node.name == names[queue]:
                return node
        time.sleep(0.1)


def disturb(nodes, clients, choose, fault):
    node = choose.choice([leader(nodes, QUEUE), *nodes])
    began = time.monotonic()
    fault(node, [other for other in nodes if other is not node], choose)
    again = ", and had to be started again" if node.start_if_ended() else ""
    time.sleep(choose.uniform(0, PAUSE_SECONDS))
    name, pause = fault.__name__.replace("_", " "), clients.longest_pause(began, time.monotonic())
    print(f"{time.strftime('%H:%M:%S')} {node.name} {name}{again}: longest pause {pause:.1f} s", flush=True)


def kept_by(node, nodes):
    """The messages in a node's own replica. It leads while the others are drained, and only a leader shows them."""
    others = [other for other in nodes if other is not node]
    for other in others:
        other.ctl("drain")
    deadline = time.monotonic() + LEADER_SECONDS
    while True:
        with contextlib.suppress(subprocess.CalledProcessError):  # Elected, but not serving yet.
            if leader(nodes, KEPT) is node:
                messages = node.ctl("get", "--count", "1000", KEPT, "payload")
                break
        true(time.monotonic() < deadline, f"expected {node.name} to lead while the others are drained")
        time.sleep(0.1)
    for other in others:
        other.ctl("revive")
    return messages


def check_replicas(nodes):
    """Every replica has the same messages in the same order."""
    nodes[0].ctl("await_online_nodes", str(COUNT))
    replicas = [kept_by(node, nodes) for node in nodes]
    print(f"the replicas have {[len(messages.splitlines()) for messages in replicas]} messages")
    true(replicas[0], "expected messages in the replicas")
    equal(len(set(replicas)), 1, "different contents of replicas")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int, default=60 if os.environ.get("POSTHOUSE_LONG") else len(FAULTS))
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--only", choices=[fault.__name__ for fault in FAULTS])
    options = parser.parse_args()
    hosts.isolate()
    print(f"seed {options.seed}", flush=True)
    choose = random.Random(options.seed)
    with tempfile.TemporaryDirectory(prefix="posthouse-cluster-") as directory:
        hosts.connect()
        pathlib.Path(directory, "secret").write_text("a secret that all nodes have")
        nodes = [Node(number, COUNT, directory) for number in range(1, COUNT + 1)]
        try:
            for node in nodes:
                node.start()
            run(nodes, choose, options)
        except BaseException:
            for node in nodes:
                print(pathlib.Path(node.log.name).read_text()[-4000:], file=sys.stderr)
            raise
        finally:
            for node in nodes:
                node.end(signal.SIGKILL)
                node.host.close()


def run(nodes, choose, options):
    nodes[0].ctl("await_online_nodes", str(COUNT))
    channel = nodes[0].connect().channel()
    declare(channel)
    channel.connection.close()
    clients = Clients(nodes, random.Random(choose.random()))
    clients.start()
    wanted = [fault for fault in FAULTS if options.only in (None, fault.__name__)]
    try:
        faults = []
        for _ in range(options.rounds):
            # Each once, in any order, before one comes again.
            faults = faults or choose.sample(wanted, len(wanted))
            disturb(nodes, clients, choose, faults.pop())
    finally:
        clients.end()
    clients.check()
    check_replicas(nodes)


main()
