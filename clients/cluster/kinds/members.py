"""What operators do: maintenance, upgrades, and adding and removing nodes."""

import contextlib
from collections.abc import Iterator

from checks import true
from nodes import Node
from scene import Scene


def drained(scene: Scene) -> None:
    scene.node.ctl("drain")
    scene.cluster.until(lambda: scene.cluster.groups_led(scene.node) == 0, "the drained node to lead nothing")
    scene.others_go_on(1)
    true(not scene.node.serves(), "a drained node serves clients")
    scene.node.ctl("revive")


def drained_in_turn(scene: Scene) -> None:
    """A node that has just started meets leaders that it has never called. Clients are checked after each handover,
    because the next one would free those that are stuck."""
    cluster = scene.cluster
    scene.node.stop()
    scene.node.start()
    cluster.await_members()
    for node in scene.choose.sample(cluster.members, len(cluster.members)):
        node.ctl("drain")
        cluster.until(lambda: cluster.groups_led(node) == 0, "the drained node to lead nothing")
        node.ctl("revive")
        scene.clients.await_confirms()
        scene.clients.await_deliveries(delayed_too=False)


def is_dispensable(node: Node) -> bool:
    node.ctl("check_if_node_is_quorum_critical")
    return True


def forgotten(scene: Scene) -> None:
    """Two nodes go on alone. The third exits when it is started with its data, and joins without."""
    node = scene.node
    scene.cluster.forget(node, at=scene.other())
    scene.others_go_on(1)
    node.start_in_vain("this node was removed from the cluster")
    node.wipe()
    scene.cluster.join(node)


@contextlib.contextmanager
def five_nodes(scene: Scene) -> Iterator[None]:
    cluster = scene.cluster
    for spare in cluster.spares:
        cluster.join(spare)
    cluster.await_members()
    yield
    cluster.await_members()
    for spare in cluster.spares:
        cluster.forget(spare, at=scene.choose.choice(cluster.founders))
        spare.wipe()
    for node in cluster.members:
        cluster.until(lambda: len(node.table("cluster_status", "name")) == len(cluster.members), "three members")


def grows_and_shrinks(scene: Scene) -> None:
    """Five nodes do without two founders, so the new ones have votes and messages."""
    with five_nodes(scene):
        scene.clients.await_confirms()
        remaining = scene.other()
        both = [node for node in scene.cluster.founders if node is not remaining]
        for node in both:
            node.stop()
        scene.clients.await_confirms([remaining])
        scene.clients.await_deliveries(delayed_too=False, classic_too=False)
        for node in both:
            node.start()
