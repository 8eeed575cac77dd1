"""Disturbs a cluster in every way that machines and networks do, while clients publish to a quorum queue and a stream,
and consume from both. Checks that nothing confirmed is lost, that whatever comes twice says so, that a reader gets each
offset of the stream once and in order, and that nobody has to help.

    clients/cluster/faults.py [--rounds N] [--seed N] [--timed]

The broker's binary is in POSTHOUSE, and another release in POSTHOUSE_EARLIER, if there is one. Prints the seed, and
after each fault the longest time in which a publisher at one of the other nodes got no confirm. With `--timed`, for a
release build on a quiet machine, a failover must keep its promise.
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
from work import KEPT, PERSISTENT, QUEUE, QUORUM, Clients, declare, take_all  # noqa: E402

COUNT = 3
PAUSE_SECONDS = 3
# Nodes give up a link after five seconds of silence.
LONG_CUT_SECONDS = 8
FAILOVER_SECONDS = 3
LEADER_SECONDS = 60


def killed(node, others, choose):
    node.end(signal.SIGKILL)
    time.sleep(choose.uniform(0, PAUSE_SECONDS))
    node.start()


def killed_with_another(node, others, choose):
    """The third node is left without a majority."""
    both = [node, choose.choice(others)]
    for each in both:
        each.end(signal.SIGKILL)
    for each in both:
        time.sleep(choose.uniform(0, PAUSE_SECONDS))
        each.start()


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
    node.await_replicas()


def killed_while_copying(node, others, choose):
    node.begin_anew()
    for _ in range(3):
        time.sleep(choose.uniform(0.1, 1))
        node.end(signal.SIGKILL)
        node.start()
    node.await_replicas()


@contextlib.contextmanager
def isolated(node, others):
    """Clients still reach it."""
    with contextlib.ExitStack() as cuts:
        cuts.enter_context(node.host.silent_towards([other.host for other in others]))
        for other in others:
            cuts.enter_context(other.host.silent_towards([node.host]))
        yield


def cut_off(node, others, choose):
    with isolated(node, others):
        time.sleep(PAUSE_SECONDS)


def cut_off_for_long(node, others, choose):
    with isolated(node, others):
        time.sleep(LONG_CUT_SECONDS)


def misses_a_redeclaration(node, others, choose):
    """The new queue gets no message of the old one, not even one that waited at the node."""
    queue = "renewed"
    behind, ahead = (each.connect(heartbeat=0).channel() for each in (node, choose.choice(others)))
    behind.confirm_delivery()
    behind.queue_declare(queue, durable=True, arguments=QUORUM)
    behind.basic_publish("", queue, "old", PERSISTENT)
    ahead.confirm_delivery()
    ahead.queue_declare(queue, durable=True, arguments=QUORUM)
    with isolated(node, others):
        behind.connection.channel().basic_publish("", queue, "waiting", PERSISTENT)
        ahead.queue_delete(queue)
        ahead.queue_declare(queue, durable=True, arguments=QUORUM)
        ahead.basic_publish("", queue, "new", PERSISTENT)
    # Once the node knows a later definition, it knows the new queue.
    later = f"later-{choose.random()}"
    ahead.exchange_declare(later, durable=True)
    while later not in node.ctl("list_exchanges"):
        time.sleep(0.1)
    behind.basic_publish("", queue, "last", PERSISTENT)
    equal(take_all(behind, queue, last="last"), ["new", "last"], "messages of a queue that was declared again")
    ahead.exchange_delete(later)
    ahead.queue_delete(queue)
    for channel in (behind, ahead):
        channel.connection.close()


def not_heard(node, others, choose):
    with node.host.silent_towards([other.host for other in others]):
        time.sleep(PAUSE_SECONDS)


def deaf(node, others, choose):
    with contextlib.ExitStack() as cuts:
        for other in others:
            cuts.enter_context(other.host.silent_towards([node.host]))
        time.sleep(PAUSE_SECONDS)


def cut_from_one(node, others, choose):
    """The third node reaches both. It takes over, so that they go on serving their clients."""
    other = choose.choice(others)
    with node.host.silent_towards([other.host]), other.host.silent_towards([node.host]):
        time.sleep(PAUSE_SECONDS)
        for each in (node, other):
            with each.connect(heartbeat=0) as connection:
                channel, queue = connection.channel(), f"across-{choose.random()}"
                channel.confirm_delivery()
                channel.queue_declare(queue, durable=True, arguments=QUORUM)
                channel.basic_publish("", queue, "during the cut", PERSISTENT)
                equal(take_all(channel, queue, last="during the cut"), ["during the cut"], "messages during a cut")
                channel.queue_delete(queue)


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
    killed_with_another,
    power_cut,
    stopped,
    paused,
    loses_its_data,
    killed_while_copying,
    cut_off,
    cut_off_for_long,
    misses_a_redeclaration,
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
FAILOVERS = {killed, stopped, paused, cut_off, cut_off_for_long, not_heard, deaf, cut_from_one, other_release}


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
    """Returns the longest pause of the publishers at the other nodes."""
    node = choose.choice([leader(nodes, QUEUE), *nodes])
    others = [other for other in nodes if other is not node]
    clients.await_confirms()
    began = time.monotonic()
    fault(node, others, choose)
    again = ", and had to be started again" if node.start_if_ended() else ""
    clients.await_confirms()
    time.sleep(choose.uniform(0, PAUSE_SECONDS))
    name, pause = fault.__name__.replace("_", " "), clients.longest_pause(others, began)
    print(f"{time.strftime('%H:%M:%S')} {node.name} {name}{again}: longest pause {pause:.1f} s", flush=True)
    return pause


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
    parser.add_argument("--timed", action="store_true")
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
        faults, failovers = [], []
        for _ in range(options.rounds):
            # Each once, in any order, before one comes again.
            faults = faults or choose.sample(wanted, len(wanted))
            fault = faults.pop()
            pause = disturb(nodes, clients, choose, fault)
            failovers += [pause] if fault in FAILOVERS else []
    finally:
        clients.end()
    clients.check()
    check_replicas(nodes)
    if options.timed:
        equal([pause for pause in failovers if pause > FAILOVER_SECONDS], [], "seconds of failovers that took too long")


main()
