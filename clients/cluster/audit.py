"""Compares what each node has with what the clients were told. Publishers rest meanwhile."""

import itertools
import random
import shutil

import placement
from checks import Failed, equal, true
from cluster import Cluster
from drives import DISK_BYTES
from nodes import PATIENCE_SECONDS, Node
from work import KEPT, PASSING, STREAM, Clients
from workloads.tiered import TIERED, Tiered


def audit(cluster: Cluster, clients: Clients) -> None:
    cluster.await_members()
    clients.await_deliveries()
    check_definitions(cluster, clients)
    if not cluster.is_standalone:
        cluster.until(lambda: [cluster.members[0].ctl("scrub", "--replicas")], "the nodes to find their replicas equal")
    for node in cluster.members:
        node.check_log()
    check_replicas(cluster, clients)
    if clients.tiered:
        check_tiered(cluster, clients.tiered, clients.choose)
    clients.classic.declare()
    for node in cluster.members:
        used = shutil.disk_usage(node.host.disk).used
        true(used < DISK_BYTES / 2, f"{node.name} uses {used >> 20} MiB of its disk, although queues are short")


def check_definitions(cluster: Cluster, clients: Clients) -> None:
    """Declared means there, and deleted means gone, on every node."""

    def wrong(node: Node) -> list[str]:
        listed = {queue for queue in node.ctl("list_queues", "name").split() if queue.startswith(PASSING)}
        return sorted((listed - clients.in_doubt) ^ set(clients.declared))

    for node in cluster.members:
        try:  # A node may still be catching up.
            cluster.until(lambda: not wrong(node), f"the declared queues at {node.name}")
        except Failed as failure:
            raise Failed(f"{failure}: {wrong(node)} differ from {list(clients.declared)}") from None
    with cluster.channel(cluster.members[0]) as channel:
        while clients.in_doubt:
            channel.queue_delete(clients.in_doubt.pop())


def check_replicas(cluster: Cluster, clients: Clients) -> None:
    """All replicas of a queue have the same messages in the same order, and those of a stream what was read."""
    tails, kept = {STREAM: clients.offsets.tail()}, {}
    tails |= {stream: offsets.tail() for each in clients.workloads for stream, offsets in each.streams.items()}
    for node in cluster.members:
        with cluster.led_by(node, KEPT, *tails):
            messages = cluster.until(lambda: node.ctl("get", "--count", "1000", KEPT, "payload"), f"{KEPT}'s messages")
            kept[node.name] = messages.split()
            for stream, read in tails.items():
                stored = stream_at(cluster, node, stream, read[0][0], len(read))
                same(stored, read, f"{stream} at {node.name} and as it was read")
    for one, other in itertools.pairwise(kept):
        same(kept[one], kept[other], f"{KEPT} at {one} and at {other}")


def check_tiered(cluster: Cluster, tiered: Tiered, choose: random.Random) -> None:
    """Any replica knows all objects, and any node serves them."""
    tiered.await_uploads()
    voters = placement.voters_of(cluster, TIERED)
    cluster.lead(choose.choice([node for node in cluster.members if node.name in voters]), TIERED)
    tiered.read_again(choose.choice(cluster.members))


def stream_at(cluster: Cluster, node: Node, stream: str, offset: int, count: int) -> list[tuple[int, str]]:
    with cluster.channel(node) as channel:
        channel.basic_qos(prefetch_count=count)
        messages = channel.consume(stream, arguments={"x-stream-offset": offset}, inactivity_timeout=PATIENCE_SECONDS)
        arrived = itertools.takewhile(lambda message: message[0], itertools.islice(messages, count))
        return [(properties.headers["x-stream-offset"], body.decode()) for _, properties, body in arrived]


def same(one: list, other: list, what: str) -> None:
    differences = [pair for pair in itertools.zip_longest(one, other) if pair[0] != pair[1]]
    equal(differences[:5], [], f"first differences between {what}")
